// Creates or changes one of Consul's keys, always by check-and-set.

import { blankNote } from '../blanks.js';
import { conflict } from '../conflict.js';
import { exactly, field, form, h, submit } from '../dom.js';
import { Edit } from '../unsaved.js';
import { keyWriter } from './entry.js';
import { decode, encode, hasUniformLines } from './value.js';

/**
 * @typedef {import('./entry.js').Entry} Entry
 * @typedef {import('./entry.js').Version} Version
 */

const FLAGS_MAX = 2n ** 64n - 1n;

/**
 * Returns the field for a value, and a function that reads it in base64. A value that a field would alter opens in base64.
 * @param {string} initial The value in base64.
 */
function valueField(initial) {
	const area = h('textarea', { rows: 12 });
	const [label, note] = [h('span'), h('p', { class: 'hint', role: 'status' })];
	const toggle = h('button', { class: 'plain', onclick: convert });
	let isText = false;
	let typed = () => '';

	/**
	 * @param {string} base64
	 * @param {boolean} wantsText
	 */
	function show(base64, wantsText) {
		const [, text] = decode(base64);
		isText = wantsText && text !== null;
		typed = exactly(area, isText ? text : base64);
		area.dispatchEvent(new Event('input'));
		label.textContent = isText ? 'Value' : 'Value in base64';
		toggle.textContent = isText ? 'Edit in base64' : 'Edit as text';
		note.textContent = text === null ? 'The value is binary, so it is edited in base64.'
			: hasUniformLines(text) ? '' : 'The value has mixed line endings. An edit as text changes them all to LF.';
	}

	function read() {
		try {
			return isText ? encode(typed()) : btoa(atob(typed()));
		} catch {
			throw new Error('The value is not valid base64.');
		}
	}

	function convert() {
		try {
			show(read(), !isText);
		} catch (error) {
			note.textContent = /** @type {Error} */ (error).message;
		}
	}

	show(initial, hasUniformLines(decode(initial)[1] ?? ''));
	return { area, read, parts: [note, field(label, area), blankNote({ value: area }), toggle] };
}

/**
 * @param {Version | undefined} a
 * @param {Version | undefined} b
 */
const isSame = (a, b) => Boolean(a && b && (a.Value ?? '') === (b.Value ?? '') && String(a.Flags) === String(b.Flags));

/** @param {Entry | undefined} entry */
const lockHint = entry => entry?.Session && h('p', { class: 'hint' }, 'A session holds this key. It keeps the lock, and may overwrite your change.');

/**
 * Shows the editor in `box`. Returns the function that tells it of the version on the server.
 * @param {HTMLElement} box
 * @param {{ old?: Entry, prefix?: string, leave: (saved?: string) => void }} edit `old` is absent for a new key.
 */
export function keyEditor(box, { old, prefix = '', leave }) {
	const news = h('p', { class: 'hint', role: 'status' });
	const name = h('input', { name: 'key', required: true, value: prefix, placeholder: 'app/config' });
	const flags = h('input', { name: 'flags', required: true, inputmode: 'numeric', value: String(old?.Flags ?? 0) });
	const value = valueField(old?.Value ?? '');

	/**
	 * Writes the key, unless it is no longer `base`: then both versions are shown.
	 * @param {Version} mine
	 * @param {Entry | undefined} base
	 */
	async function save(mine, base) {
		const key = old?.Key ?? name.value;
		if (!old && key.startsWith('/')) throw new Error('A key must not start with a slash, which Consul’s clients remove.');
		/** @param {number} index */
		const write = index => keyWriter(key)(index, mine);
		await edit.saveOver({ write, base, isBase: theirs => !theirs.Session && isSame(theirs, base), isMine: theirs => isSame(theirs, mine) },
			found => (found ? compare(key, found.theirs ? mine : typed(), base, found.theirs ?? undefined) : close(key)));
	}

	function typed() {
		if (!/^\d+$/.test(flags.value.trim()) || BigInt(flags.value) > FLAGS_MAX) throw new Error(`The flags must be a whole number from 0 to ${FLAGS_MAX}.`);
		return { Value: value.read(), Flags: String(BigInt(flags.value)) };
	}

	/** @param {string} [saved] */
	function close(saved) {
		edit.end();
		leave(saved);
	}

	/**
	 * @param {string} key
	 * @param {Version} mine
	 * @param {Entry | undefined} base
	 * @param {Entry | undefined} theirs
	 */
	function compare(key, mine, base, theirs) {
		const isText = [mine, theirs].every(one => decode(one?.Value ?? '')[1] !== null);
		const row = isText ? 'Value' : 'Value in base64';
		/** @param {Version} one */
		const items = one => ({ [row]: isText ? decode(one.Value ?? '')[1] : one.Value ?? '', Flags: String(one.Flags) });
		/** @param {Record<string, string | undefined>} chosen */
		function saveChoice({ [row]: shown, Flags = '0' }) {
			if (shown === undefined) throw new Error('Choose your value to create the key again.');
			return save({ Value: isText ? encode(shown) : shown, Flags }, theirs);
		}
		box.replaceChildren(conflict({
			path: key, base: base && items(base), defaults: { Flags: '0' }, mine: items(mine), theirs: theirs && { ...theirs, Items: items(theirs) },
			save: saveChoice, back: () => { box.replaceChildren(el); value.area.focus(); },
		}));
		box.querySelector('.conflict')?.before(lockHint(theirs) || '');
		box.querySelector('h1')?.focus();
	}

	const el = form(() => save(typed(), old),
		lockHint(old), !old && [field('Key', name), blankNote({ key: name })], value.parts, field('Flags', flags),
		h('div', { class: 'row' }, submit(old ? 'Save' : 'Create'), h('button', { onclick: () => close() }, 'Cancel')));
	// Above the buttons, the notice would move them during a click.
	el.append(news);
	const edit = new Edit(el, () => old?.Key ?? name.value);
	box.replaceChildren(el);
	value.area.focus();

	return (/** @type {Entry | undefined} */ now) => {
		news.textContent = isSame(now, old) ? '' : edit.news(now, 'key');
	};
}
