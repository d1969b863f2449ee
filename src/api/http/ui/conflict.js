// Two versions of a variable side by side: one takes each item from the one or the other.

import { withBlanks } from './blanks.js';
import { form, h, rowHead, submit } from './dom.js';

const isLong = value => value.length > 500 || value.split('\n', 13).length > 12;

/** Says where two long values begin to differ. */
function difference(a = '', b = '') {
	if (!isLong(a) || !isLong(b)) return null;
	const [ours, theirs] = [a, b].map(value => value.split('\n'));
	const at = ours.findIndex((line, nth) => line !== theirs[nth]);
	return h('small', { class: 'quiet' }, `The first difference is in line ${(at < 0 ? ours.length : at) + 1}.`);
}

/**
 * `base` is what both versions began with: what only one side has changed is chosen already. Without it, the user meant to
 * create the variable, and began with `defaults`. `theirs` is the variable on the server, null when it was removed:
 * then all of `mine` is chosen. `save(items)` writes the choice.
 */
export function conflict({ path, base, defaults, mine, theirs, save, back }) {
	const there = { __proto__: null, ...theirs?.Items };
	const before = { __proto__: null, ...theirs && (base ?? defaults) };
	const names = [...new Set([...Object.keys(mine), ...Object.keys(there)])].sort();
	const picks = new Map();

	const version = value => (value === undefined ? h('em', { class: 'quiet' }, 'absent') : h('pre', { tabindex: isLong(value) && 0 }, withBlanks(value)));

	/** @type {Map<Element, string>} The stored values that a creation has met. Its user has not asked to see them. */
	const hidden = new Map();
	const show = h('button', { onclick() {
		hidden.forEach((value, dots) => dots.replaceWith(version(value)));
		show.hidden = true;
	} }, 'Show values');

	function side(name, items, who, checked) {
		const radio = h('input', { type: 'radio', name, checked, 'aria-label': `${name}: ${who}` });
		picks.set(radio, [items, name]);
		const dots = items === there && !base && name in there && h('span', { class: 'quiet' }, 'hidden');
		if (dots) hidden.set(dots, there[name]);
		return h('td', null, h('label', { class: 'pick' }, radio, dots || version(items[name])));
	}

	const body = names.map(name => {
		if (mine[name] === there[name]) return h('tr', { class: 'quiet' }, rowHead(withBlanks(name)), h('td', { colspan: 2 }, version(mine[name])));
		const isTheirs = mine[name] === before[name];
		return h('tr', null, rowHead(withBlanks(name), !isTheirs && there[name] !== before[name] && h('small', { class: 'mark warn' }, 'both changed'), difference(mine[name], there[name])),
			side(name, mine, 'yours', !isTheirs), side(name, there, 'on the server', isTheirs));
	});

	const all = (text, items) => h('th', { scope: 'col' }, text, ' ',
		h('button', { class: 'plain', onclick: () => picks.forEach(([from], radio) => { if (from === items) radio.checked = true; }) }, 'Choose all'));

	async function send() {
		const items = { __proto__: null, ...mine };
		for (const [radio, [from, name]] of picks) if (radio.checked) items[name] = from[name];
		for (const name in items) if (items[name] === undefined) delete items[name];
		await save(items);
	}

	return form(send, h('h1', null, theirs ? 'Two versions' : 'It was removed'),
		h('p', null, theirs && !base ? `${path} exists already. ` : `Somebody else has ${theirs ? 'written' : 'removed'} ${path} since you read it. `,
			theirs ? 'Nothing of yours is saved yet. Choose what to keep.' : 'Saving creates it again.'),
		h('div', { class: 'scroll conflict' }, h('table', { class: 'items', 'aria-label': 'Both versions' },
			h('thead', null, h('tr', null, h('th', { scope: 'col' }, 'Item'), all('Yours', mine), all('On the server', there))), h('tbody', null, body))),
		h('div', { class: 'row' }, submit('Save this choice'), h('button', { onclick: back }, 'Edit again'), hidden.size > 0 && show));
}
