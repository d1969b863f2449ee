// Variables: the tree on one side, the variable that was chosen on the other.

import { follow, pause, read, serverNow } from './api.js';
import { ask, command, crumbs, fill, goTo, h, ticking } from './dom.js';
import { editor } from './editor.js';
import { deletedList } from './history/deleted.js';
import { variableStore } from './history/stores.js';
import { Versions } from './history/versions.js';
import { itemTable } from './items.js';
import { Panel } from './panel.js';
import { nameSearch, withSearch } from './search.js';
import { session, spaced, varPath } from './session.js';
import { tree } from './tree.js';
import { clock, span, time } from './words.js';
import { refuseConflict, writerOf } from './write.js';

/** The pause between two readings of a list that no stream keeps current. */
const POLL_MS = 5000;
const LISTED = { what: 'variables', only: 'for which you have the permission variables:list' };

const TITLES = new Map([['new', 'New variable'], ['deleted', 'Deleted variables']]);

/** How far the side with the tree is scrolled. */
let sideTop = 0;

/** Nomad servers keep no versions. */
const hasHistory = () => !session.relay?.FrontsNomad;

export function variables({ root, parts: [kind, ...rest], signal }) {
	// Nomad's links end in @NAMESPACE.
	const named = rest.join('/').replace(/@.*$/, '');
	const path = kind === 'var' ? named : '';
	const chosen = path || TITLES.get(kind);
	const detail = h('section', { class: 'detail', 'aria-label': 'Variable' });
	const side = tree({ signal, none: certain => panel.none(certain), onError: () => panel.restart() });
	const panel = new Panel({ signal, ...LISTED, draw: side.draw }, side.el);
	const found = nameSearch({
		...LISTED, path: spaced('/v1/vars'), field: 'Path', nameOf: one => one.Path, placeholder: 'Part of a path',
		link: one => h('a', { href: withSearch(`/ui/variables/var/${one}`), 'aria-current': one === path && 'true' }, one),
	}, panel, signal);
	const column = h('div', { class: 'side' }, h('div', { class: 'title' }, h(chosen ? 'h2' : 'h1', null, 'Variables'), h('a', { class: 'button', href: '/ui/variables/new' }, 'New')),
		found.field, found.el, panel.el, hasHistory() && h('p', null, h('a', { href: '/ui/variables/deleted' }, 'Deleted variables')));
	root.classList.toggle('chosen', Boolean(chosen));
	root.append(column, detail);
	side.select(kind === 'path' ? `${named}/` : path);
	if (side.isKept) panel.keep();
	column.scrollTop = sideTop;
	signal.addEventListener('abort', () => { sideTop = column.scrollTop; });

	if (kind === 'new') editor(detail, null);
	else if (kind === 'deleted') detail.append(crumbs('/ui/variables', 'Variables', 'narrow'), h('div', { class: 'view' }, h('h1', null, chosen), deletedList(variableStore, '', signal)));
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

/** Shows a variable, and follows its changes. */
function viewer(section, path, signal) {
	let tell = null;
	let now = null;
	let revealed = false;
	const box = h('div');
	const panel = new Panel({ signal }, box);
	// The editor is outside the panel, so that no refusal hides what was typed.
	const editing = h('div');
	const versions = hasHistory() ? new Versions(variableStore, path, signal, () => now && !tell && draw()) : null;
	const reveal = h('button', { onclick: () => { revealed = !revealed; draw(); } }, 'Show values');
	const title = h('h1', null, path);
	const head = h('div', null, crumbs(withSearch('/ui/variables'), 'Variables', 'narrow'), h('div', { class: 'title' }, title,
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
		box.hidden = true;
		tell = editor(editing, now, () => {
			tell = null;
			editing.replaceChildren();
			box.hidden = false;
			draw();
			section.prepend(head);
			section.append(versions?.el ?? '');
			title.focus();
			panel.restart();
		});
	}

	async function remove() {
		// The view goes on following the variable behind the dialog.
		const [index, write] = [now.ModifyIndex, writerOf(path)];
		const done = await ask({
			title: `Delete ${path}?`, danger: true, action: 'Delete',
			text: `${versions?.fate ?? 'Its items are deleted permanently.'} If somebody has changed it since you read it, it stays.`,
			body: versions?.keepsDeleted ? h('p', { class: 'quiet' }, 'To erase the versions too, open it there afterwards.') : null,
			send: () => write(index, null).then(refuseConflict),
		});
		if (done && !signal.aborted) goTo(withSearch('/ui/variables'), true);
	}

	function draw() {
		// A lock changes the variable's own time and index too, so only its history knows the last write.
		const written = versions?.written;
		const at = time(written?.Time ?? now.ModifyTime);
		const space = session.namespace === 'default' ? '' : `--namespace ${session.namespace} `;
		reveal.textContent = revealed ? 'Hide values' : 'Show values';
		fill(box, [now, revealed, written], () => [
			h('p', { class: 'quiet' }, `In the namespace ${now.Namespace}. ${written ? 'Written' : 'Changed'} ${clock(at)}, `, ticking(() => span(serverNow() - at)), ' ago, ',
				written && ['by ', h('bdi', null, written.Author), ', '], `at index ${written?.Version ?? now.ModifyIndex}`),
			now.Lock && h('p', { class: 'hint' }, 'It is locked: only the holder of the lock can change it. ', h('a', { href: '/ui/locks' }, 'See who holds it')),
			itemTable('Items', now.Items, revealed),
			// The names come from the address, which a stranger may have sent.
			[session.namespace, path].every(word => /^\w[\w/~-]*$/.test(word))
				&& h('p', { class: 'shell' }, 'From a shell: ', command(`holdfast var get ${space}${path}`)),
		]);
	}

	section.append(head, editing, panel.el, versions?.el ?? '');
	panel.watch(varPath(path), onData, { accept: [404], rest: 100 });
}
