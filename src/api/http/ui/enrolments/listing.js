// A searchable table in pages, for a list that the servers send whole and without blocking queries.

import { Refused, pause, read } from '../api.js';
import { h, table } from '../dom.js';
import { matching } from '../list.js';
import { Panel } from '../panel.js';
import { searchField } from '../search.js';
import { count } from '../words.js';

const PAGE = 50;
/** The pause between two readings, and its increase for each row, which keeps a long list from loading the leader. */
const POLL_MS = 5000;
const POLL_MS_PER_ROW = 2;

/**
 * @template Row
 * @typedef {object} Listing
 * @property {string} title
 * @property {string} path
 * @property {string} parameter The name of its search in the address.
 * @property {(string | string[])[]} heads
 * @property {(row: Row) => unknown[]} cells
 * @property {(row: Row) => string[]} words The words by which a row is found, beginning with its name.
 * @property {(a: Row, b: Row) => number} order
 * @property {(row: Row) => string} revocable The row's name in the label of its button; empty for no button.
 * @property {(row: Row) => Promise<unknown>} revoke
 */

/**
 * Returns the section for a list.
 * @template {{ ID: string }} Row
 * @param {Listing<Row>} kind
 * @param {AbortSignal} signal
 */
export function listing({ title, path, parameter, heads, cells, words, order, revocable, revoke }, signal) {
	/** @type {(Row & { text: string })[]} */
	let all = [];
	let from = 0;
	const what = title.toLowerCase();
	const list = table(title, [...heads, ['', 'end']]);
	const summary = h('p', { class: 'quiet', role: 'status' });
	const search = searchField(`Search the ${what}`, 'Search', () => turn(-from), parameter);
	const previous = h('button', { onclick: () => turn(-PAGE) }, 'Previous page');
	const next = h('button', { onclick: () => turn(PAGE) }, 'Next page');
	const panel = new Panel({ signal, what, draw }, list.el, h('div', { class: 'row' }, summary, previous, next));

	/** @param {number} rows */
	function turn(rows) {
		from += rows;
		draw();
	}

	/** @param {Row} row */
	const withButton = row => [...cells(row), revocable(row)
		&& h('button', { 'aria-label': `Revoke ${revocable(row)}`, onclick: async () => { if (await revoke(row)) panel.restart(); } }, 'Revoke …')];

	function draw() {
		/** @type {typeof all} */
		const found = matching(all, search.value);
		from = Math.max(0, Math.min(from, Math.floor((found.length - 1) / PAGE) * PAGE));
		const to = Math.min(found.length, from + PAGE);
		list.show(found.slice(from, to), (/** @type {Row} */ row) => row.ID, withButton);
		list.el.hidden = !found.length;
		previous.hidden = next.hidden = found.length <= PAGE;
		previous.ariaDisabled = from ? null : 'true';
		next.ariaDisabled = to < found.length ? null : 'true';
		const text = found.length ? `${count(from + 1)} to ${count(to)} of ${count(found.length)}` : all.length ? 'Nothing matches.' : panel.none(`No ${what}.`);
		if (summary.textContent !== text) summary.textContent = text;
	}

	panel.run(async shown => {
		const reply = await read(path, { signal: shown }).catch(error => {
			throw /no CA of its own/.test(error.message) ? new Refused(404, `Only a cluster from “holdfast init” lists its ${what}: see holdfast-cluster(7).`) : error;
		});
		shown.throwIfAborted();
		all = reply.data.map((/** @type {Row} */ row) => ({ ...row, text: words(row).join('\n').toLowerCase() })).sort(order);
		panel.loaded(reply);
		await pause(POLL_MS + all.length * POLL_MS_PER_ROW, shown);
	});
	return h('section', null, h('div', { class: 'title' }, h('h2', null, title), panel.govern(h('div', { class: 'row' }, search))), panel.el);
}
