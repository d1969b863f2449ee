// The deleted variables of which versions are kept.

import { get } from '../api.js';
import { crumbs, h, table } from '../dom.js';
import { Panel } from '../panel.js';
import { findRows, searchField } from '../search.js';
import { spaced } from '../session.js';
import { clock, time } from '../words.js';
import { historyPath, restore } from './restore.js';

/** @typedef {{ Path: string, Time: number, Author: string }} Deleted */

/**
 * @param {Element} section
 * @param {AbortSignal} signal
 */
export function deleted(section, signal) {
	/** @type {Deleted[]} */
	let all = [];
	const list = table('Deleted variables', ['Path', 'Deleted', ['Who', 'long'], ['', 'end']]);
	const [none, fault] = [h('p', { class: 'empty' }), h('p', { class: 'fault', role: 'alert' })];
	const panel = new Panel({ signal, what: 'deleted variables', only: 'for which you have the permission variables:history', draw }, list.el, none);
	const field = searchField('Search deleted variables', 'Part of a path', () => panel.restart(), 'path');
	section.append(crumbs('/ui/variables', 'Variables', 'narrow'), h('div', { class: 'view' }, h('h1', null, 'Deleted variables'),
		h('p', { class: 'quiet' }, 'The latest deletion comes first. Open a variable to see or erase its versions.'), h('div', { class: 'tools' }, field), fault, panel.el));

	/** @param {string} path */
	async function bringBack(path) {
		fault.textContent = '';
		/** @type {import('./versions.js').History} */
		const { Versions: versions, Off: off } = await get(historyPath(path));
		const version = versions?.find(one => one.Change !== 'deleted');
		if (!version) throw new Error(`No version of ${path} is kept any more.`);
		if (!signal.aborted && await restore({ path, version, shown: null, title: `Restore ${path}?`, action: 'Restore', isKept: !off, signal })) panel.restart();
	}

	/** @param {Deleted} one */
	const cells = ({ Path: path, Time, Author }) => [
		h('a', { href: `/ui/variables/var/${path}` }, path), clock(time(Time)), h('bdi', null, Author || 'unknown'),
		h('button', { 'aria-label': `Restore ${path}`, onclick: () => bringBack(path).catch(error => { fault.textContent = error.message; }) }, 'Restore …'),
	];

	function draw() {
		list.show(all, (/** @type {Deleted} */ one) => one.Path, cells, undefined);
		list.el.hidden = !all.length;
		none.hidden = all.length > 0;
		none.textContent = panel.none(field.value.trim() ? 'No matching paths.' : 'No versions of deleted variables are kept.');
	}

	/** @type {import('../search.js').Source<Deleted>} */
	const source = { path: spaced('/v1/holdfast/history?newest'), field: 'Path', nameOf: one => one.Path };
	panel.run(async turn => {
		const { rows, hasMore, isStale, untilChanged } = await findRows(source, field.value.trim(), turn);
		all = rows;
		panel.loaded({ isStale, gaps: hasMore ? [`Only ${rows.length} are shown. The search finds the others.`] : [] });
		await untilChanged();
	});
}
