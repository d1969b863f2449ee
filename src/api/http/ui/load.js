// Load: the heaviest clients of the last minutes, as `holdfast operator top` shows them.

import { get, pause } from './api.js';
import { command, h, table } from './dom.js';
import { Panel } from './panel.js';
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
	const none = h('p', { class: 'quiet' });
	/**
	 * @param {Row[]} clients
	 * @param {boolean} isComplete
	 */
	function show(clients, isComplete) {
		none.textContent = `No ${name}${isComplete ? '' : ' at the servers that answered'}.`;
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
	const panel = new Panel({ signal, isLocal: true }, rankings.map(one => one.el));
	const summary = h('p', { class: 'found' }, 'The heaviest clients of the last five minutes');
	root.append(h('div', { class: 'title' }, h('h1', null, 'Load'), summary), panel.el,
		h('p', { class: 'quiet' }, 'Requests that a relay answers or refuses itself, such as unfinished uploads, appear only on that relay’s page.'),
		h('p', { class: 'shell' }, 'From a shell: ', command('holdfast operator top')));
	panel.run(async turn => {
		const { Clients, Missing } = await get('/v1/holdfast/top', { signal: turn });
		/** @param {{ Address: string, Error: string }} server */
		const gap = server => `Without the server ${server.Address}: ${server.Error}`;
		const gaps = (Missing ?? []).map(gap);
		for (const one of rankings) one.show(Clients ?? [], !gaps.length);
		panel.loaded({ gaps });
		await pause(EVERY_MS, turn);
	});
	return 'Load';
}
