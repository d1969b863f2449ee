// The tables of checks and of agents' conditions, which the views of a service and of a node share.

import { h, table } from '../dom.js';
import { stateMark } from '../panel.js';

/**
 * @typedef {{ ID: string, Name: string, Type: string, Target: string, Status: string, Output: string, OfNode: boolean,
 *   isUnheard?: boolean }} Check
 * @typedef {{ Name: string, Severity: string, Cause: string, Remedy: string }} Condition
 */

/**
 * An item with the key and the words for the instance or node that it belongs to.
 * @template T
 * @typedef {{ key: string, owner: string, item: T }} Owned
 */

/** @type {Record<string, string>} */
const MARKS = { passing: 'good', warning: 'warn', notice: 'warn', maintenance: 'planned' };
/** The number of checks that a table shows at most. Those that do not pass come first. */
const ROWS_MAX = 1000;

/**
 * Returns a titled table that is hidden while it is empty.
 * @template T
 * @param {string} title
 * @param {(string | string[])[]} heads
 * @param {(row: Owned<T>) => unknown[]} cells
 */
function titled(title, heads, cells) {
	const list = table(title, heads);
	const el = h('div', { hidden: true }, h('h2', null, title), list.el);
	/** @param {Owned<T>[]} rows */
	const show = rows => {
		el.hidden = !rows.length;
		list.show(rows, (/** @type {Owned<T>} */ row) => row.key, cells, undefined);
	};
	return { el, show };
}

/**
 * Returns the word for a check's status. A maintenance is stored as a critical check.
 * @param {Check} check
 */
const statusOf = check => (check.Type === 'maintenance' && check.Status === 'critical' ? 'maintenance' : check.Status);

/**
 * Returns the checks of a machine. If the servers do not hear from it, they are only its last report.
 * @param {Check[] | null | undefined} checks
 * @param {boolean} isUnheard
 * @returns {Check[]}
 */
export const reported = (checks, isUnheard) => (checks ?? []).map(check => ({ ...check, isUnheard }));

/** @param {string} text */
export const output = text => h('bdi', { class: 'output' }, text.trimEnd() || '–');

/** @param {string} title */
export function checkTable(title) {
	/** @param {Owned<Check>} row */
	const cells = ({ owner, item }) => [
		item.Name, owner, item.Target || '–',
		item.isUnheard && item.Status === 'passing' ? stateMark('planned', 'unknown, last passing') : stateMark(MARKS[statusOf(item)] ?? 'bad', statusOf(item)),
		output(item.Output),
	];
	const list = titled(title, ['Check', 'Of', ['Target', 'long'], 'Status', ['Output', 'long']], cells);
	/** @param {Owned<Check>} row */
	const rank = row => Number(row.item.Status === 'passing');
	return { el: list.el, show: (/** @type {Owned<Check>[]} */ rows) => list.show(rows.sort((a, b) => rank(a) - rank(b)).slice(0, ROWS_MAX)) };
}

export function conditionTable() {
	/** @param {Owned<Condition>} row */
	const cells = ({ owner, item }) => [item.Name, owner, stateMark(MARKS[item.Severity] ?? 'bad', item.Severity), item.Cause, item.Remedy];
	return titled('Agent conditions', ['Condition', 'Of', 'Severity', ['Cause', 'long'], ['Remedy', 'long']], cells);
}

/**
 * @template T
 * @param {string} key
 * @param {string} owner
 * @param {T[] | null | undefined} items
 * @returns {Owned<T>[]}
 */
export const owned = (key, owner, items) => (items ?? []).map((item, nth) => ({ key: `${key}/${nth}`, owner, item }));
