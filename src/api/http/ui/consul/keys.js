// Consul's keys: the names under a prefix, the deleted ones, or one key.

import { withBlanks } from '../blanks.js';
import { command, copier, facts, fill, goTo, h, table } from '../dom.js';
import { deletedList } from '../history/deleted.js';
import { keyStore } from '../history/stores.js';
import { Versions } from '../history/versions.js';
import { Panel } from '../panel.js';
import { caller } from '../rights.js';
import { nameSearch } from '../search.js';
import { count, size } from '../words.js';
import { keyEditor } from './editor.js';
import { asItems, keyAddress as address, keyPath } from './entry.js';
import { removeKey, removePrefix } from './removal.js';
import { decode } from './value.js';

/** @typedef {import('./entry.js').Entry} Entry */

const PAGE = 200;
/** The page of names that was shown last, which Back shows at once and so at the same position. */
let last = { query: '', names: /** @type {string[]} */ ([]), next: '' };

/** @param {string} name */
const parentOf = name => name.replace(/[^/]*\/?$/, '');

/**
 * Returns links to the prefixes that lead to a name.
 * @param {string} name
 */
function trail(name) {
	const parts = name.match(/[^/]*\//g) ?? [];
	return h('nav', { class: 'trail', 'aria-label': 'Prefixes' }, h('a', { href: '/ui/consul' }, 'All keys'),
		parts.map((part, at) => h('a', { href: address({ prefix: parts.slice(0, at + 1).join('') }) }, part)));
}

/**
 * Returns the section that lists one page of the names under a prefix.
 * @param {string} prefix
 * @param {string} from The token of the page; empty for the first.
 * @param {AbortSignal} signal
 */
export function keyList(prefix, from, signal) {
	/** @type {string[]} */
	let names = [];
	let next = '';
	const list = table('Keys', ['Name', ['Kind', 'end']]);
	const [none, more, fault] = [h('p', { class: 'quiet' }), h('p'), h('p', { class: 'fault', role: 'alert' })];
	const removal = h('button', { hidden: true, onclick: () => remove().catch(error => { fault.textContent = error.message; }) }, 'Delete this prefix …');
	const listed = { what: 'keys', only: caller.isConsul ? 'that Consul’s rules key and key_prefix let you read' : 'for which you have the permission keys:list' };
	const panel = new Panel({ signal, ...listed, draw }, list.el, none, more);
	const found = nameSearch({
		...listed, path: '/v1/holdfast/consul/keys', field: 'Key', nameOf: (/** @type {string} */ key) => key, placeholder: 'Part of any key',
		link: key => h('a', { href: address({ key }) }, withBlanks(key)),
	}, panel, signal);

	/** @param {string} name */
	function cells(name) {
		// A key may end with a slash, and is then listed under itself.
		const isPrefix = name.endsWith('/') && name !== prefix;
		return [h('a', { class: 'mono', href: address(isPrefix ? { prefix: name } : { key: name }) }, withBlanks(name)), isPrefix ? 'prefix' : 'key'];
	}

	async function remove() {
		fault.textContent = '';
		const done = await removePrefix(prefix, signal);
		if (done && !signal.aborted) goTo(address(done.canUndo ? { deleted: prefix } : { prefix: parentOf(prefix) }), true);
	}

	function draw() {
		removal.hidden = !prefix || !names.length;
		list.show(names, (/** @type {string} */ name) => name, cells);
		list.el.hidden = !names.length;
		none.hidden = names.length > 0;
		none.textContent = panel.none(from ? 'No further keys.' : prefix ? 'No key starts with this.' : 'No keys. Consul’s clients write them: see holdfast-variables(7).');
		more.hidden = !next && !from;
		fill(more, next, () => [from && h('a', { class: 'button', href: address({ prefix }) }, 'First page'), ' ',
			next && h('a', { class: 'button', href: address({ prefix, from: next }) }, 'Next page')]);
	}

	const query = new URLSearchParams({ prefix, separator: '/', per_page: String(PAGE), next_token: from });
	if (last.query === String(query)) {
		({ names, next } = last);
		panel.keep();
		draw();
	}
	panel.watch(`/v1/holdfast/consul/keys?${query}`, (data, token) => {
		[names, next] = [data, token];
		last = { query: String(query), names, next };
	}, { rest: 500 });
	return h('section', null, h('div', { class: 'title' }, h('h2', null, 'Keys'), prefix && trail(prefix),
		h('div', { class: 'row' }, found.field, h('a', { class: 'button', href: address({ new: prefix }) }, 'New key'),
			h('a', { class: 'button', href: address({ deleted: prefix }) }, 'Deleted keys'), removal)), fault, found.el, panel.el);
}

/**
 * Returns the section that lists the deleted keys under a prefix.
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
export const deletedKeys = (prefix, signal) => h('section', { class: 'view' },
	h('div', { class: 'title' }, h('h2', null, 'Deleted keys'), trail(prefix)), deletedList(keyStore, prefix, signal));

/**
 * Returns the section that creates a key.
 * @param {string} prefix
 */
export function newKey(prefix) {
	const box = h('div');
	keyEditor(box, { prefix, leave: key => goTo(address(key ? { key } : { prefix }), true) });
	return h('section', null, h('div', { class: 'title' }, h('h2', null, 'New key'), trail(prefix)), box);
}

/**
 * Returns the section that shows one key. Its value stays hidden until the user asks for it.
 * @param {string} key
 * @param {AbortSignal} signal
 */
export function oneKey(key, signal) {
	/** @type {Entry} */
	let entry;
	let isRevealed = false;
	const box = h('div', { class: 'view' });
	const panel = new Panel({ signal, draw }, box);
	// The editor is outside the panel, so that no refusal or removal hides what was typed.
	const editing = h('div');
	const versions = new Versions(keyStore, key, signal);
	const actions = h('div', { class: 'row' }, panel.govern(h('div', { class: 'row' },
		h('button', { onclick: edit }, 'Edit'), h('button', { onclick: remove }, 'Delete …'))));
	/** @type {ReturnType<typeof keyEditor> | null} */
	let tell = null;

	function edit() {
		panel.el.hidden = actions.hidden = versions.el.hidden = true;
		tell = keyEditor(editing, { old: entry, leave() {
			tell = null;
			editing.replaceChildren();
			panel.el.hidden = actions.hidden = versions.el.hidden = false;
			actions.querySelector('button').focus();
			panel.restart();
		} });
	}

	async function remove() {
		if (await removeKey(entry, versions.fate) && !signal.aborted) goTo(address({ prefix: parentOf(key) }), true);
	}

	function content() {
		const base64 = entry.Value ?? '';
		const [bytes, text] = decode(base64);
		return [
			facts('facts', [
				['Size', size(bytes)], ['Held by the session', entry.Session?.slice(0, 8) || 'none'], ['Times acquired', count(entry.LockIndex)],
				['Flags', entry.Flags], ['Created at index', entry.CreateIndex], ['Changed at index', entry.ModifyIndex],
			]),
			bytes > 0 && h('div', { class: 'row' },
				h('button', { onclick: () => { isRevealed = !isRevealed; draw(); } }, isRevealed ? 'Hide the value' : 'Show the value'),
				copier(text ?? base64, 'Copy the value'), text === null && h('span', { class: 'quiet' }, 'The value is binary, and is given in base64.')),
			bytes > 0 && isRevealed && h('pre', { class: 'secret' }, withBlanks(text ?? base64)),
			// A stranger may have chosen the key: offer only a command that is safe to paste.
			/^\w[\w./-]*$/.test(key) && h('p', { class: 'shell' }, 'From a shell: ', command(`holdfast kv get ${key}`)),
		];
	}

	function draw() {
		fill(box, [entry.ModifyIndex, entry.Session, isRevealed], content);
	}

	panel.watch(keyPath({ key }), (/** @type {Entry[]} */ entries) => {
		tell?.(entries[0]);
		versions.follow(entries.length ? asItems(entries[0]) : null);
		if (!entries.length) return entry ? 'This key was removed.' : 'There is no key of this name.';
		[entry] = entries;
		return '';
	}, { rest: 500 });
	return h('section', null, h('div', { class: 'title' }, h('h2', { class: 'mono' }, withBlanks(key)), trail(key), actions), editing, panel.el, versions.el);
}
