// The versions of one variable or key, below its items.

import { call, pause, read } from '../api.js';
import { ask, fill, h, table } from '../dom.js';
import { Panel } from '../panel.js';
import { clock, count, time } from '../words.js';
import { refuseConflict } from '../write.js';
import { inWords, itemsOf, restore } from './restore.js';

/**
 * @typedef {import('./restore.js').Version} Version
 * @typedef {import('./restore.js').Variable} Variable
 * @typedef {import('./stores.js').Store} Store
 * @typedef {{ ModifyIndex: number, Versions: Version[] | null, MayRead: boolean, Off: string, Restored?: number,
 *   RestoredTime?: number, Held?: boolean }} History
 */

/** The pause between two readings while the variable stays the same. Versions expire, or are erased. */
const POLL_MS = 30000;
/** That pause while the items of a version are open. */
const OPEN_POLL_MS = 2000;

/** @param {Version} version */
function changeOf(version) {
	if (version.Change !== 'changed' || !version.Compared) return version.Change;
	const more = version.MoreNames ? `, and ${count(version.MoreNames)} more` : '';
	return (inWords(version, ['changed', 'added', 'removed']) || 'wrote the same items') + more;
}

/**
 * Returns the sentence that says whether a deletion can be undone.
 * @param {Store} store
 * @param {History | null} history Null if it is not known.
 * @param {boolean} isMany
 */
export function fateOf(store, history, isMany = false) {
	const [its, it] = isMany ? ['Their', 'them'] : ['Its', 'it'];
	if (history?.Off || history?.Held) return `${its} ${store.content} are deleted permanently.`;
	if (history?.MayRead) return `${its} versions are kept for a limited time, and “Deleted ${store.noun}s” leads to them.`;
	return `You ${history ? 'cannot' : 'may be unable to'} bring ${it} back: that needs the permission ${store.permission}.`;
}

/** The section with the history. It keeps no request open, since the view above it tells it of each change. */
export class Versions {
	/** @type {History | null} */
	#history = null;
	/**
	 * The variable or key as the view shows it: null if it does not exist, and undefined until that is known.
	 * @type {Variable | null | undefined}
	 */
	#shown;
	/** @type {{ version: Version, items: import('../items.js').Items, isRevealed: boolean } | null} */
	#opened = null;
	#store;
	#path;
	#signal;
	#panel;
	#list = table('Versions', ['Version', 'When', ['Who', 'long'], ['Change', 'long'], ['', 'end']]);
	#undo = h('button', { onclick: () => this.#attempt(() => this.#undoLast()) }, 'Undo the last change …');
	#erase = h('button', { onclick: () => this.#eraseAll() }, 'Erase the history …');
	#notes = h('div', { class: 'quiet' });
	#fault = h('p', { class: 'fault', role: 'alert' });
	#detail = h('div', { class: 'version' });

	/**
	 * @param {Store} store
	 * @param {string} path
	 * @param {AbortSignal} signal
	 * @param {() => void} [onLoaded]
	 */
	constructor(store, path, signal, onLoaded) {
		this.#store = store;
		this.#path = path;
		this.#signal = signal;
		const panel = new Panel({ signal, what: 'versions', draw: () => this.#draw() }, this.#list.el, this.#notes, this.#fault, this.#detail);
		this.#panel = panel;
		this.#undo.hidden = this.#erase.hidden = true;
		/** @type {HTMLElement} */
		this.el = h('section', { class: 'history' }, h('div', { class: 'title' }, h('h2', null, 'History'), panel.govern(h('div', { class: 'row' }, this.#undo, this.#erase))), panel.el);
		panel.run(async turn => {
			const reply = await read(store.historyPath(path), { signal: turn });
			turn.throwIfAborted();
			this.#history = reply.data;
			panel.loaded(reply);
			onLoaded?.();
			await pause(this.#opened ? OPEN_POLL_MS : POLL_MS, turn);
		});
	}

	/** The sentence that says whether a deletion can be undone. */
	get fate() {
		return fateOf(this.#store, this.#history);
	}

	/** Whether it is known that the token can read what a deletion leaves. */
	get keepsDeleted() {
		return Boolean(this.#history?.MayRead && !this.#history.Off);
	}

	/** The version that is shown, if its write was recorded. */
	get written() {
		return this.#isCurrent() ? this.#history?.Versions?.find(one => one.Current && one.Author) : undefined;
	}

	/**
	 * Notes the variable or key that the view shows now.
	 * @param {Variable | null} variable
	 */
	follow(variable) {
		const hasChanged = this.#shown === undefined || this.#shown?.ModifyIndex !== variable?.ModifyIndex;
		this.#shown = variable;
		if (hasChanged && !this.#isCurrent()) this.#panel.restart();
	}

	/** Whether the list belongs to what is shown. */
	#isCurrent() {
		return this.#shown !== undefined && this.#history?.ModifyIndex === (this.#shown?.ModifyIndex ?? 0);
	}

	#draw() {
		if (!this.#history) return;
		const { MayRead: mayRead, Off: off, Restored: restored = 0, RestoredTime: restoredTime = 0, Held: isHeld } = this.#history;
		const versions = this.#history.Versions ?? [];
		/** @param {Version} one */
		const cells = one => [
			[String(one.Version), one.Current && h('span', { class: 'tag' }, 'current')], clock(time(one.Time)), h('bdi', null, one.Author || 'unknown'), changeOf(one),
			mayRead && !one.Current && one.Change !== 'deleted'
				&& h('button', { class: 'plain', 'aria-label': `View version ${one.Version}`, onclick: () => this.#attempt(() => this.#open(one)) }, 'View'),
		];
		this.#list.show(versions, (/** @type {Version} */ one) => one.Version, cells, (/** @type {Version} */ one) => [one, mayRead]);
		this.#list.el.hidden = !versions.length;
		// After a restore, the newest version need not be the last change.
		// Neither is it after a change under a session.
		const isLast = versions[0]?.Version >= restored && (versions[0].Current || (versions[0].Change === 'deleted' && !this.#history.ModifyIndex));
		this.#undo.hidden = !mayRead || versions.length < 2 || !isLast;
		this.#erase.hidden = !mayRead || versions.every(one => one.Current);
		const notes = [
			off ? off.replace(/^./, first => first.toUpperCase()).replace(/\.?$/, '.') : !versions.length && this.#panel.none('No versions are kept.'),
			restored > 0 && `A snapshot was restored at ${new Date(restoredTime / 1e6).toLocaleString()}. The versions before ${restored} come from it, and the writes between the snapshot and the restore are missing.`,
			isHeld && 'A session holds this key. Until it lets go, writes make no versions, and no version can be restored.',
			!mayRead && versions.length > 0 && `To see what changed, view an earlier version or undo a change, a token needs the permission ${this.#store.permission} for this ${this.#store.name.toLowerCase()}.`,
		];
		fill(this.#notes, notes, () => notes.map(text => text && h('p', null, text)));
		if (!mayRead || !versions.some(one => one.Version === this.#opened?.version.Version)) this.#opened = null;
		this.#drawOpened();
	}

	#drawOpened() {
		const [opened, isHeld] = [this.#opened, this.#history?.Held];
		fill(this.#detail, [opened?.version.Version, opened?.isRevealed, isHeld], () => {
			if (!opened) return null;
			const { version, items, isRevealed } = opened;
			const title = `Restore version ${version.Version} of ${this.#path}?`;
			return [
				h('div', { class: 'title' }, h('h3', { tabindex: -1 }, `Version ${version.Version}`), h('div', { class: 'row' },
					h('button', { onclick: () => { opened.isRevealed = !isRevealed; this.#drawOpened(); } }, isRevealed ? 'Hide its values' : 'Show its values'),
					!isHeld && h('button', { onclick: () => this.#attempt(() => this.#restore(version, title, 'Restore')) }, 'Restore …'),
					h('button', { onclick: () => this.#close() }, 'Close'))),
				this.#store.table(`Items of version ${version.Version}`, items, isRevealed),
			];
		});
	}

	/** @param {Version} version */
	async #open(version) {
		this.#opened = { version, items: await itemsOf(this.#store, this.#path, version), isRevealed: false };
		this.#drawOpened();
		this.#detail.querySelector('h3').focus();
		this.#panel.restart();
	}

	async #eraseAll() {
		// The servers refuse to erase a version that is current now, or is still to come.
		const api = this.#store.historyPath(this.#path, { 'up-to': String(this.#history?.Versions?.find(one => !one.Current)?.Version) });
		const isDone = await ask({
			title: `Erase the history of ${this.#path}?`, danger: true, action: 'Erase',
			text: `Its earlier versions are erased for everybody, and ${this.#shown ? `no change so far can be undone. Its present ${this.#store.content} stay` : 'it cannot be brought back'}.`,
			body: h('p', { class: 'quiet' }, 'Snapshots that were saved before still have them. If somebody has replaced or deleted a value since you read it, nothing is erased.'),
			send: async () => refuseConflict((await call('DELETE', api, { accept: [404, 409] })).status === 409),
		});
		if (!isDone) return;
		this.#close();
		this.#panel.restart();
	}

	#close() {
		this.#opened = null;
		this.#drawOpened();
		this.#undo.focus();
	}

	async #undoLast() {
		const [last, before] = this.#history?.Versions ?? [];
		const what = last?.Author === 'snapshot restore' ? 'what the restore of a snapshot did to' : 'the last change of';
		if (before) await this.#restore(before, `Undo ${what} ${this.#path}?`, 'Undo');
	}

	/**
	 * @param {Version} version
	 * @param {string} title
	 * @param {string} action
	 */
	async #restore(version, title, action) {
		if (!this.#isCurrent()) throw new Error(`The ${this.#store.noun} has just changed. Look at it again first.`);
		if (await restore({ store: this.#store, path: this.#path, version, shown: this.#shown ?? null, title, action, isKept: !this.#history?.Off, signal: this.#signal })) this.#close();
	}

	/**
	 * Runs what a button does, and shows its error.
	 * @param {() => Promise<void>} action
	 */
	async #attempt(action) {
		this.#fault.textContent = '';
		await action().catch(error => { this.#fault.textContent = error.message; });
	}
}
