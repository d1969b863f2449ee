// Load: the heaviest clients of the last minutes, as `holdfast operator top` shows them.

import { get, pause, whileShown } from './api.js';
import { command, fill, h, mark, table } from './dom.js';
import { refuse } from './session.js';
import { count, size } from './words.js';

/**
 * @typedef {{ Address: string, Relay: string, ClaimedAddress: string, Token: string, AccessorID: string, Method: string,
 *   Calls: number, BytesIn: number, BytesOut: number, Refusals: number }} Row
 */

const EVERY_MS = 5000;
const ROWS = 10;
/** @type {Record<string, (row: Row) => number>} */
const MEASURES = { calls: row => row.Calls, bytes: row => row.BytesIn + row.BytesOut, refusals: row => row.Refusals };
const HEADS = ['Address', 'Token', 'Method', ...['Calls', 'In', 'Out', 'Refusals'].map(head => [head, 'num'])];

/** @param {Row} row */
function address(row) {
	if (row.Relay) return `${row.Address} via ${row.Relay}`;
	return row.ClaimedAddress ? `${row.Address} for ${row.ClaimedAddress} (unverified)` : row.Address;
}

/** @param {Row} row */
const token = row => (row.AccessorID ? `${row.Token} (${row.AccessorID.slice(0, 8)})` : row.Token || '–');
/** @param {Row} row */
const label = row => [address(row), token(row), row.Method];
/** @param {Row} row */
const cells = row => [...label(row), count(row.Calls), size(row.BytesIn), size(row.BytesOut), count(row.Refusals)];

/**
 * Returns the section for one measure, and the function that fills it.
 * @param {[string, (row: Row) => number]} entry
 */
function ranking([name, measure]) {
	const list = table(`Clients by ${name}`, HEADS);
	const none = h('p', { class: 'quiet', hidden: true }, `No ${name}.`);
	/** @param {Row[]} clients */
	function show(clients) {
		const rows = clients.filter(measure).sort((a, b) => measure(b) - measure(a)).slice(0, ROWS);
		list.show(rows, (/** @type {Row} */ row) => label(row).join('\n'), cells);
		list.el.hidden = !rows.length;
		none.hidden = rows.length > 0;
	}
	return { show, el: h('section', null, h('h2', null, `By ${name}`), list.el, none) };
}

/** @param {{ root: HTMLElement, signal: AbortSignal }} view */
export function load({ root, signal }) {
	const rankings = Object.entries(MEASURES).map(ranking);
	const missing = h('div', { role: 'status' });
	const body = h('div', { class: 'view' }, missing, rankings.map(one => one.el));
	const summary = h('p', { class: 'found' }, 'The heaviest clients of the last five minutes');
	root.append(h('div', { class: 'title' }, h('h1', null, 'Load'), summary), body,
		h('p', { class: 'shell' }, 'From a shell: ', command('holdfast operator top')));
	whileShown(signal, async (/** @type {AbortSignal} */ turn) => {
		const { Clients, Missing } = await get('/v1/holdfast/top', { signal: turn });
		/** @param {{ Address: string, Error: string }} server */
		const warning = server => h('p', null, mark('warn', 'Incomplete'), ` Without the server ${server.Address}: ${server.Error}`);
		fill(missing, Missing, () => (Missing ?? []).map(warning));
		for (const one of rankings) one.show(Clients ?? []);
		await pause(EVERY_MS, turn);
	}, refuse(body));
	return 'Load';
}
