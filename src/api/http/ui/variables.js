// Variables: the tree on one side, the variable that was chosen on the other.

import { call, follow, pause, read, serverNow } from './api.js';
import { ask, command, crumbs, fill, goTo, h, ticking } from './dom.js';
import { editor } from './editor.js';
import { deleted } from './history/deleted.js';
import { Versions } from './history/versions.js';
import { itemTable } from './items.js';
import { Panel } from './panel.js';
import { session, spaced, varPath } from './session.js';
import { tree } from './tree.js';
import { clock, span, time } from './words.js';

/** The pause between two readings of a list that no stream keeps current. */
const POLL_MS = 5000;
const LISTED = { what: 'variables', only: 'for which you have the permission variables:list' };

const TITLES = new Map([['new', 'New variable'], ['deleted', 'Deleted variables']]);

let revealed = false;

/** Nomad servers keep no versions. */
const hasHistory = () => !session.relay?.FrontsNomad;

export function variables({ root, parts: [kind, ...rest], signal }) {
	// Nomad's links end in @NAMESPACE.
	const named = rest.join('/').replace(/@.*$/, '');
	const path = kind === 'var' ? named : '';
	const chosen = path || TITLES.get(kind);
	const detail = h('section', { class: 'detail', 'aria-label': 'Variable' });
	const found = h('div');
	const side = tree({ signal, none: certain => panel.none(certain), onError: () => panel.restart() });
	const panel = new Panel({ signal, ...LISTED, draw: side.draw }, side.el);
	const text = h('input', { type: 'search', placeholder: 'Part of a path', 'aria-label': 'Search variables', oninput: search });
	root.classList.toggle('chosen', Boolean(chosen));
	root.append(
		h('div', { class: 'side' }, h('div', { class: 'title' }, h(chosen ? 'h2' : 'h1', null, 'Variables'), h('a', { class: 'button', href: '/ui/variables/new' }, 'New')), text, found, panel.el,
			hasHistory() && h('p', null, h('a', { href: '/ui/variables/deleted' }, 'Deleted variables'))),
		detail);
	side.select(kind === 'path' ? `${named}/` : path);
	if (side.isKept) panel.keep();

	let searching = new AbortController();
	function search() {
		searching.abort();
		searching = new AbortController();
		const wanted = text.value.trim();
		panel.el.hidden = wanted !== '';
		found.replaceChildren(wanted && matches(wanted, AbortSignal.any([signal, searching.signal])));
	}

	if (kind === 'new') editor(detail, null);
	else if (kind === 'deleted') deleted(detail, signal);
	else if (path) viewer(detail, path, signal);
	else detail.append(h('p', { class: 'empty' }, 'Choose a variable.'));

	// Each turn reads all that is shown, since a hidden tab or a lost connection misses events. One stream then tells of
	// the changes.
	const probe = spaced('/v1/vars?per_page=1');
	let mayFollow = true;
	panel.run(async turn => {
		const reply = await read(probe, { signal: turn });
		await side.refresh();
		turn.throwIfAborted();
		panel.loaded(reply);
		if (!mayFollow) return pause(POLL_MS, turn);
		return follow(spaced('/v1/event/stream?topic=Variable'), {
			signal: turn,
			index: reply.index + 1,
			probe,
			async onLines(lines) {
				if (lines.some(line => line.Gap)) await side.refresh();
				for (const { Payload: { Metadata: one, Deleted } } of lines.flatMap(line => line.Events ?? [])) side.changed(one.Path, Deleted);
			},
		}).catch(error => {
			// A token without any rule for variables may list them, but not follow them.
			if (error.status !== 403) throw error;
			mayFollow = false;
		});
	});
	return chosen || 'Variables';
}

/** Lists the variables whose paths contain a text. */
function matches(wanted, signal) {
	let reply;
	const box = h('div');
	const panel = new Panel({ signal, ...LISTED, what: 'matching variables', draw }, box);
	function draw() {
		const paths = reply.data.map(one => one.Path);
		const summary = paths.length ? `${paths.length}${reply.next ? ' or more' : ''} found` : panel.none('No matching paths.');
		fill(box, [summary, paths], () => [h('p', { class: 'quiet', role: 'status' }, summary),
			h('ul', { class: 'tree' }, paths.map(path => h('li', null, h('a', { href: `/ui/variables/var/${path}` }, path))))]);
	}
	const query = new URLSearchParams({ filter: `Path contains ${JSON.stringify(wanted)}`, per_page: 200 });
	panel.run(async turn => {
		// The user may still be typing.
		await pause(150, turn);
		reply = await read(spaced(`/v1/vars?${query}`), { signal: turn });
		panel.loaded(reply);
		await pause(POLL_MS, turn);
	});
	return panel.el;
}

/** Shows a variable, and follows its changes. */
function viewer(section, path, signal) {
	let tell = null;
	let now = null;
	const box = h('div');
	const panel = new Panel({ signal }, box);
	const versions = hasHistory() ? new Versions(path, signal, () => now && !tell && draw()) : null;
	const reveal = h('button', { onclick: () => { revealed = !revealed; draw(); } }, 'Show values');
	const title = h('h1', null, path);
	const head = h('div', null, crumbs('/ui/variables', 'Variables', 'narrow'), h('div', { class: 'title' }, title,
		panel.govern(h('div', { class: 'row' }, reveal, h('button', { onclick: edit }, 'Edit'), h('button', { onclick: remove }, 'Delete …')))));

	function onData(data) {
		versions?.follow(data);
		if (!data && !tell) return now ? 'This variable was removed.' : `The namespace ${session.namespace} has no variable of this name.`;
		now = data ?? now;
		if (tell) tell(data);
		else draw();
		return '';
	}

	function edit() {
		head.remove();
		versions?.el.remove();
		tell = editor(box, now, () => {
			tell = null;
			box.filledWith = '';
			draw();
			section.prepend(head);
			section.append(versions?.el ?? '');
			title.focus();
			panel.restart();
		});
	}

	async function remove() {
		// The view goes on following the variable behind the dialog.
		const index = now.ModifyIndex;
		const done = await ask({
			title: `Delete ${path}?`, danger: true, action: 'Delete',
			text: `${versions && !versions.isOff ? 'Its versions are kept for a limited time, and “Deleted variables” leads to them.' : 'Its items are deleted permanently.'} `
				+ 'If somebody has changed it since you read it, it stays.',
			body: versions && !versions.isOff && h('p', { class: 'quiet' }, 'To erase the versions too, use ', h('code', null, 'holdfast var history --erase'), ' afterwards.'),
			async send() {
				const { status } = await call('DELETE', varPath(path, index), { accept: [409] });
				if (status !== 409) return;
				throw new Error(now.Lock ? 'It is locked, so it stays.' : 'It was changed meanwhile. Look at it again first.');
			},
		});
		if (done) goTo('/ui/variables', true);
	}

	function draw() {
		const at = time(now.ModifyTime);
		const space = session.namespace === 'default' ? '' : `--namespace ${session.namespace} `;
		reveal.textContent = revealed ? 'Hide values' : 'Show values';
		fill(box, [now, revealed, versions?.writer], () => [
			h('p', { class: 'quiet' }, `In the namespace ${now.Namespace}. Written ${clock(at)}, `, ticking(() => span(serverNow() - at)), ' ago, ',
				versions?.writer && ['by ', h('bdi', null, versions.writer), ', '], `at index ${now.ModifyIndex}`),
			now.Lock && h('p', { class: 'hint' }, 'It is locked: only the holder of the lock can change it. ', h('a', { href: '/ui/locks' }, 'See who holds it')),
			itemTable('Items', now.Items, revealed),
			// The names come from the address, which a stranger may have sent.
			[session.namespace, path].every(word => /^\w[\w/~-]*$/.test(word))
				&& h('p', { class: 'shell' }, 'From a shell: ', command(`holdfast var get ${space}${path}`)),
		]);
	}

	section.append(head, panel.el, versions?.el ?? '');
	panel.watch(varPath(path), onData, { accept: [404], rest: 100 });
}
