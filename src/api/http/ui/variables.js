// Variables: the tree on one side, the variable that was chosen on the other.

import { call, follow, get, pause, serverNow, whileShown } from './api.js';
import { ask, command, copier, crumbs, fill, goTo, h, rowHead } from './dom.js';
import { editor } from './editor.js';
import { refuse, session, spaced, varPath } from './session.js';
import { tree } from './tree.js';
import { clock, sorted, span, time } from './words.js';

const RETRY_MS = 5000;

let revealed = false;

export function variables({ root, parts: [kind, ...rest], signal }) {
	// Nomad's links end in @NAMESPACE.
	const named = rest.join('/').replace(/@.*$/, '');
	const path = kind === 'var' ? named : '';
	const detail = h('section', { class: 'detail', 'aria-label': 'Variable' });
	const found = h('div', { role: 'status' });
	const side = tree({ signal, onError: refuse(found) });
	const text = h('input', { type: 'search', placeholder: 'Part of a path', 'aria-label': 'Search variables', oninput: search });
	root.classList.toggle('chosen', Boolean(path || kind === 'new'));
	root.append(
		h('div', { class: 'side' }, h('div', { class: 'title' }, h(path || kind === 'new' ? 'h2' : 'h1', null, 'Variables'), h('a', { class: 'button', href: '/ui/variables/new' }, 'New')), text, found, side.el),
		detail);
	side.select(kind === 'path' ? `${named}/` : path);

	let searching = new AbortController();
	async function search() {
		searching.abort();
		searching = new AbortController();
		const turn = AbortSignal.any([signal, searching.signal]);
		const wanted = text.value.trim();
		side.el.hidden = wanted !== '';
		found.replaceChildren();
		if (!wanted) return;
		try {
			await pause(150, turn);
			const query = new URLSearchParams({ filter: `Path contains ${JSON.stringify(wanted)}`, per_page: 200 });
			const { data, next } = await call('GET', spaced(`/v1/vars?${query}`), { signal: turn });
			found.replaceChildren(h('p', { class: 'quiet' }, data.length ? `${data.length}${next ? ' or more' : ''} found` : 'No matching paths.'),
				h('ul', { class: 'tree' }, data.map(one => h('li', null, h('a', { href: `/ui/variables/var/${one.Path}` }, one.Path)))));
		} catch (error) {
			refuse(found, turn)(error);
		}
	}

	let changed = () => {};
	if (kind === 'new') editor(detail, null);
	else if (path) changed = viewer(detail, path, signal);
	else detail.append(h('p', { class: 'empty' }, 'Choose a variable.'));

	async function refresh() {
		changed();
		await side.refresh();
		if (!text.value.trim()) found.replaceChildren();
	}

	// Each turn reads all that is shown, since a hidden tab or a lost connection misses events. One stream then tells of
	// the changes, to the tree and to the variable that is shown.
	const probe = spaced('/v1/vars?per_page=1');
	let isListed = false;
	whileShown(signal, async turn => {
		isListed = false;
		const { index } = await call('GET', probe, { signal: turn });
		await refresh();
		isListed = true;
		await follow(spaced('/v1/event/stream?topic=Variable'), {
			signal: turn,
			index: index + 1,
			probe,
			async onLines(lines) {
				if (lines.some(line => line.Gap)) await refresh();
				for (const { Payload: { Metadata: one, Deleted } } of lines.flatMap(line => line.Events ?? [])) {
					side.changed(one.Path, Deleted);
					if (one.Path === path) changed();
				}
			},
		});
	}, error => {
		// A token without any rule for variables may list them, but not follow them.
		if (isListed) return;
		refuse(found)(error);
		changed();
	});
	return path || (kind === 'new' ? 'New variable' : 'Variables');
}

/** Shows a variable. Gives what reads it again. */
function viewer(box, path, signal) {
	let tell = null;
	let now = null;
	const head = () => [crumbs('/ui/variables', 'Variables', 'narrow'), h('h1', null, path)];

	let reading = null;
	let isOutdated = false;

	/** Reads one at a time, so that an older answer never replaces a newer one, and until a read has succeeded or is refused. */
	function read() {
		isOutdated = true;
		reading ??= (async () => {
			while (isOutdated && !signal.aborted) {
				isOutdated = false;
				await readOnce();
			}
			reading = null;
		})();
		return reading;
	}

	async function readOnce() {
		try {
			now = await get(varPath(path), { signal });
			if (tell) tell(now);
			else draw();
		} catch (error) {
			if (signal.aborted) return;
			const isGone = error.status === 404;
			if (!tell) {
				box.filledWith = '';
				refuse(box)(isGone ? new Error(now ? 'This variable was removed.' : `The namespace ${session.namespace} has no variable of this name.`) : error);
				box.prepend(...head());
			} else if (isGone) tell(null);
			if (error.status === 0 || error.status >= 500) {
				isOutdated = true;
				await pause(RETRY_MS, signal).catch(() => {});
			}
		}
	}

	function edit() {
		tell = editor(box, now, () => { tell = null; box.filledWith = ''; read().then(() => box.querySelector('h1').focus()); });
	}

	async function remove() {
		// The view goes on following the variable behind the dialog.
		const index = now.ModifyIndex;
		const done = await ask({
			title: `Delete ${path}?`, danger: true, action: 'Delete',
			text: 'Its items are deleted permanently. If somebody has changed it since you read it, it stays.',
			async send() {
				const { status } = await call('DELETE', varPath(path, index), { accept: [409] });
				if (status !== 409) return;
				read();
				throw new Error(now.Lock ? 'It is locked, so it stays.' : 'It was changed meanwhile. Look at it again first.');
			},
		});
		if (done) goTo('/ui/variables', true);
	}

	function draw() {
		const at = time(now.ModifyTime);
		const space = session.namespace === 'default' ? '' : `--namespace ${session.namespace} `;
		const [way, title] = head();
		fill(box, [now, revealed], () => [
			way,
			h('div', { class: 'title' }, title, h('div', { class: 'row' },
				h('button', { onclick: () => { revealed = !revealed; draw(); } }, revealed ? 'Hide values' : 'Show values'),
				h('button', { onclick: edit }, 'Edit'),
				h('button', { onclick: remove }, 'Delete …'))),
			h('p', { class: 'quiet' }, `In the namespace ${now.Namespace}. Written ${clock(at)}, ${span(serverNow() - at)} ago, at index ${now.ModifyIndex}`),
			now.Lock && h('p', { class: 'hint' }, 'It is locked: only the holder of the lock can change it. ', h('a', { href: '/ui/locks' }, 'See who holds it')),
			h('table', { class: 'items', 'aria-label': 'Items' }, h('tbody', null, sorted(now.Items).map(([name, value]) => h('tr', null, rowHead(name),
				h('td', null, revealed ? h('pre', null, value) : h('span', { class: 'quiet' }, '••••••••')),
				h('td', { class: 'end' }, copier(value, `Copy the value of ${name}`)))))),
			h('p', { class: 'shell' }, 'From a shell: ', command(`holdfast var get ${space}${path}`)),
		]);
	}

	box.append(...head());
	return read;
}
