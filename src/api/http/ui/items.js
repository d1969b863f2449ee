// The items of a variable or of one of its versions.

import { withBlanks } from './blanks.js';
import { copier, h, rowHead } from './dom.js';
import { sorted } from './words.js';

/** @typedef {Record<string, string>} Items */

/**
 * Returns a table of items. Their values are in the page only if they are revealed.
 * @param {string} label
 * @param {Items | null} items
 * @param {boolean} isRevealed
 */
export const itemTable = (label, items, isRevealed) => h('table', { class: 'items', 'aria-label': label },
	h('tbody', null, sorted(items).map(([name, value]) => h('tr', null, rowHead(withBlanks(name)),
		h('td', null, isRevealed ? h('pre', null, withBlanks(value)) : h('span', { class: 'quiet' }, '••••••••')),
		h('td', { class: 'end' }, copier(value, `Copy the value of ${name}`))))));
