// The deleted variables of which versions are kept.

import { pause, read } from '../api.js';
import { crumbs, h, table } from '../dom.js';
import { Panel } from '../panel.js';
import { spaced } from '../session.js';
import { clock, time } from '../words.js';

/** @typedef {{ Path: string, Time: number, Author: string }} Deleted */

const POLL_MS = 5000;
const ROWS_MAX = 200;

/**
 * @param {Element} section
 * @param {AbortSignal} signal
 */
export function deleted(section, signal) {
	/** @type {Deleted[]} */
	let all = [];
	const list = table('Deleted variables', ['Path', 'Deleted', ['Who', 'long']]);
	const none = h('p', { class: 'empty' });
	const panel = new Panel({ signal, what: 'deleted variables', only: 'for which you have the permission variables:history', draw }, list.el, none);
	const field = h('input', { type: 'search', placeholder: 'Start of a path', 'aria-label': 'Search deleted variables', oninput: () => panel.restart() });
	section.append(crumbs('/ui/variables', 'Variables', 'narrow'), h('div', { class: 'view' }, h('h1', null, 'Deleted variables'),
		h('p', { class: 'quiet' }, 'Open a variable to see its versions, or to undo its deletion.'), h('div', { class: 'tools' }, field), panel.el));

	function draw() {
		/** @param {Deleted} one */
		const cells = one => [h('a', { href: `/ui/variables/var/${one.Path}` }, one.Path), clock(time(one.Time)), h('bdi', null, one.Author || 'unknown')];
		list.show(all, (/** @type {Deleted} */ one) => one.Path, cells, undefined);
		list.el.hidden = !all.length;
		none.hidden = all.length > 0;
		none.textContent = panel.none(field.value.trim() ? 'No matching paths.' : 'No versions of deleted variables are kept.');
	}

	panel.run(async turn => {
		// The user may still be typing.
		await pause(field.value ? 150 : 0, turn);
		const query = new URLSearchParams({ prefix: field.value.trim(), per_page: String(ROWS_MAX) });
		const reply = await read(spaced(`/v1/holdfast/history?${query}`), { signal: turn });
		turn.throwIfAborted();
		all = reply.data ?? [];
		panel.loaded({ ...reply, gaps: reply.next ? [`Only the first ${ROWS_MAX} are shown. The search finds the others.`] : [] });
		await pause(POLL_MS, turn);
	});
}
