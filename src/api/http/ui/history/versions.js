// The versions of one variable, below its items.

import { call, pause, read } from '../api.js';
import { ask, fill, h, table } from '../dom.js';
import { itemTable } from '../items.js';
import { Panel } from '../panel.js';
import { clock, count, time } from '../words.js';
import { historyPath, inWords, itemsOf, restore } from './restore.js';

/**
 * @typedef {import('./restore.js').Version} Version
 * @typedef {import('./restore.js').Variable} Variable
 * @typedef {{ ModifyIndex: number, Versions: Version[] | null, MayRead: boolean, Off: string, Restored?: number,
 *   RestoredTime?: number }} History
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

/** The section with the history. It keeps no request open, since the view of the variable tells it of each change. */
export class Versions {
	/** @type {History | null} */
	#history = null;
	/**
	 * The variable as the view shows it: null if it does not exist, and undefined until that is known.
	 * @type {Variable | null | undefined}
	 */
	#shown;
	/** @type {{ version: Version, items: import('../items.js').Items, isRevealed: boolean } | null} */
	#opened = null;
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
	 * @param {string} path
	 * @param {AbortSignal} signal
	 * @param {() => void} onLoaded
	 */
	constructor(path, signal, onLoaded) {
		this.#path = path;
		this.#signal = signal;
		const panel = new Panel({ signal, what: 'versions', draw: () => this.#draw() }, this.#list.el, this.#notes, this.#fault, this.#detail);
		this.#panel = panel;
		this.#undo.hidden = this.#erase.hidden = true;
		/** @type {HTMLElement} */
		this.el = h('section', { class: 'history' }, h('div', { class: 'title' }, h('h2', null, 'History'), panel.govern(h('div', { class: 'row' }, this.#undo, this.#erase))), panel.el);
		panel.run(async turn => {
			const reply = await read(historyPath(path), { signal: turn });
			turn.throwIfAborted();
			this.#history = reply.data;
			panel.loaded(reply);
			onLoaded();
			await pause(this.#opened ? OPEN_POLL_MS : POLL_MS, turn);
		});
	}

	/** Whether it is known that a write keeps no earlier items. */
	get isOff() {
		return Boolean(this.#history?.Off);
	}

	/** Whether the token may read earlier items; undefined until that is known. */
	get mayRead() {
		return this.#history?.MayRead;
	}

	/** The version that is shown, if its write was recorded. */
	get written() {
		return this.#isCurrent() ? this.#history?.Versions?.find(one => one.Current && one.Author) : undefined;
	}

	/**
	 * Notes the variable that the view shows now.
	 * @param {Variable | null} variable
	 */
	follow(variable) {
		const hasChanged = this.#shown === undefined || this.#shown?.ModifyIndex !== variable?.ModifyIndex;
		this.#shown = variable;
		if (hasChanged && !this.#isCurrent()) this.#panel.restart();
	}

	/** Whether the list belongs to the variable that is shown. */
	#isCurrent() {
		return this.#shown !== undefined && this.#history?.ModifyIndex === (this.#shown?.ModifyIndex ?? 0);
	}

	#draw() {
		if (!this.#history) return;
		const { MayRead: mayRead, Off: off, Restored: restored = 0, RestoredTime: restoredTime = 0 } = this.#history;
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
		this.#undo.hidden = !mayRead || versions.length < 2 || versions[0].Version < restored;
		this.#erase.hidden = !mayRead || versions.every(one => one.Current);
		const notes = [
			off ? off.replace(/^./, first => first.toUpperCase()).replace(/\.?$/, '.') : !versions.length && this.#panel.none('No versions are kept.'),
			restored > 0 && `A snapshot was restored at ${new Date(restoredTime / 1e6).toLocaleString()}. The versions before ${restored} come from it, and the writes between the snapshot and the restore are missing.`,
			!mayRead && versions.length > 0 && 'To see what changed, view an earlier version or undo a change, a token needs the permission variables:history for this path.',
		];
		fill(this.#notes, notes, () => notes.map(text => text && h('p', null, text)));
		if (!mayRead || !versions.some(one => one.Version === this.#opened?.version.Version)) this.#opened = null;
		this.#drawOpened();
	}

	#drawOpened() {
		const opened = this.#opened;
		fill(this.#detail, [opened?.version.Version, opened?.isRevealed], () => {
			if (!opened) return null;
			const { version, items, isRevealed } = opened;
			const title = `Restore version ${version.Version} of ${this.#path}?`;
			return [
				h('div', { class: 'title' }, h('h3', { tabindex: -1 }, `Version ${version.Version}`), h('div', { class: 'row' },
					h('button', { onclick: () => { opened.isRevealed = !isRevealed; this.#drawOpened(); } }, isRevealed ? 'Hide its values' : 'Show its values'),
					h('button', { onclick: () => this.#attempt(() => this.#restore(version, title, 'Restore')) }, 'Restore …'),
					h('button', { onclick: () => this.#close() }, 'Close'))),
				itemTable(`Items of version ${version.Version}`, items, isRevealed),
			];
		});
	}

	/** @param {Version} version */
	async #open(version) {
		this.#opened = { version, items: await itemsOf(this.#path, version), isRevealed: false };
		this.#drawOpened();
		this.#detail.querySelector('h3').focus();
		this.#panel.restart();
	}

	async #eraseAll() {
		const api = historyPath(this.#path);
		const isDone = await ask({
			title: `Erase the history of ${this.#path}?`, danger: true, action: 'Erase',
			text: `Its earlier versions are erased for everybody, and ${this.#shown ? 'no change so far can be undone. Its present items stay' : 'it cannot be brought back'}.`,
			body: h('p', { class: 'quiet' }, 'Snapshots that were saved before still have them.'),
			send: () => call('DELETE', api),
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
		if (!this.#isCurrent()) throw new Error('The variable has just changed. Look at it again first.');
		if (await restore({ path: this.#path, version, shown: this.#shown ?? null, title, action, isKept: !this.isOff, signal: this.#signal })) this.#close();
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
