// Creates, changes and deletes one of Consul's keys, always by check-and-set.

import { call, get } from '../api.js';
import { blankNote } from '../blanks.js';
import { conflict } from '../conflict.js';
import { ask, exactly, field, form, h, submit } from '../dom.js';
import { Edit } from '../unsaved.js';
import { refuseConflict, unreadable } from '../write.js';
import { bytesOf, decode, encode, hasUniformLines } from './value.js';

/**
 * @typedef {import('./keys.js').Entry} Entry
 * @typedef {Pick<Entry, 'Value' | 'Flags'>} Version
 */

/** @param {Record<string, string>} query */
export const keyPath = query => `/v1/holdfast/consul/key?${new URLSearchParams(query)}`;

/**
 * Writes a version, or deletes the key if there is none. Returns false if the key no longer has the index.
 * @param {string} key
 * @param {number} index
 * @param {Version} [version]
 * @returns {Promise<boolean>}
 */
async function apply(key, index, version) {
	const path = keyPath({ key, cas: String(index), ...version && { flags: String(version.Flags) } });
	return (await call(version ? 'PUT' : 'DELETE', path, { body: version && bytesOf(version.Value ?? '') })).data.Applied;
}

/**
 * Asks whether to delete this version of a key. Returns whether it was deleted.
 * @param {Entry} entry
 */
export const removeKey = entry => ask({
	title: `Delete ${entry.Key}?`, danger: true, action: 'Delete',
	text: `Its value is deleted permanently${entry.Key.endsWith('/') ? ', but the keys below it stay' : ''}. If somebody has changed it since you read it, it stays.`,
	body: entry.Session && h('p', { class: 'hint' }, 'A session holds this key. It loses the lock, and another can take it at once.'),
	send: async () => refuseConflict(await apply(entry.Key, entry.ModifyIndex) ? null : entry),
});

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
	const flags = h('input', { name: 'flags', required: true, pattern: '[0-9]{1,20}', title: 'A whole number', value: String(old?.Flags ?? 0) });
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
		async function write(index) {
			if (await apply(key, index, mine)) return null;
			/** @type {Entry[]} */
			const [theirs] = await get(keyPath({ key })).catch(error => { throw unreadable(key, index, error); });
			// The servers say of a key that may not be read that there is none.
			if (!theirs && !index) throw unreadable(key, 0, { status: 403, message: '' });
			return { theirs: theirs ?? null };
		}
		await edit.saveOver({ write, base, isBase: theirs => !theirs.Session && isSame(theirs, base), isMine: theirs => isSame(theirs, mine) },
			found => (found ? compare(key, found.theirs ? mine : typed(), base, found.theirs ?? undefined) : close(key)));
	}

	const typed = () => ({ Value: value.read(), Flags: flags.value });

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
			path: key, base: base && items(base), mine: items(mine), theirs: theirs && { ...theirs, Items: items(theirs) },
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
		news.textContent = edit.isSaving || isSame(now, old) ? '' : `Somebody else has ${now ? 'changed' : 'deleted'} this key meanwhile. When you save, you see both versions.`;
	};
}
