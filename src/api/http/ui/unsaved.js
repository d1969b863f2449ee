// Keeps typed text from being lost in silence. The text stays in memory, since it may be a secret.

import { ask, copier, h } from './dom.js';

/** @typedef {{ message: string, needsToken?: boolean }} Failure */

/**
 * The edits whose text is in this tab: the one that is shown, and those that the user left while they were being saved.
 * @type {Set<Edit>}
 */
const open = new Set();

/** The text in the fields of one editor. */
export class Edit {
	/** Whether the editor is no longer shown. */
	isLeft = false;
	isSaving = false;
	/** @type {HTMLElement} */
	#el;
	/** @type {() => string} */
	#name;
	#saved = '';
	/**
	 * The saves that have failed. One whose answer was lost may have been applied.
	 * @type {{ name: string, index: number, isMine: (theirs: any) => boolean }[]}
	 */
	#unanswered = [];

	/**
	 * @param {HTMLElement} el The form, with its fields filled in.
	 * @param {() => string} name Names the object in a sentence.
	 */
	constructor(el, name) {
		[this.#el, this.#name] = [el, name];
		// Text that is typed during a save would be in neither the request nor the editor, which closes afterwards.
		el.addEventListener('beforeinput', event => { if (this.isSaving) event.preventDefault(); });
		leaveEdits();
		open.add(this);
		this.markSaved();
	}

	#fields() {
		const all = /** @type {HTMLInputElement[]} */ ([...this.#el.querySelectorAll('input, textarea')]);
		return all.map(one => one.value).filter(Boolean);
	}

	get isChanged() {
		return JSON.stringify(this.#fields()) !== this.#saved;
	}

	markSaved() {
		this.#saved = JSON.stringify(this.#fields());
	}

	/** Ends the edit without a question. */
	end() {
		this.isLeft = true;
		open.delete(this);
	}

	/**
	 * Runs a write, which resolves to null if it has saved the text and otherwise to what was in its way. `then` gets
	 * that result, unless the user has moved on. In that case a dialog shows the text that was not saved.
	 * @template T
	 * @param {() => Promise<T | null>} write
	 * @param {(conflict: T | null) => unknown} then
	 */
	async save(write, then) {
		let conflict;
		this.isSaving = true;
		try {
			conflict = await write();
		} catch (error) {
			const failure = /** @type {Failure} */ (error);
			if (this.isLeft) return this.#giveBack(failure.message);
			if (failure.needsToken) document.dispatchEvent(new Event('expired'));
			throw error;
		} finally {
			this.isSaving = false;
		}
		if (!this.isLeft) return then(conflict);
		return conflict ? this.#giveBack('The server has another version of it.') : this.end();
	}

	/**
	 * Like `save`, for a write by check-and-set, which resolves to the version on the server unless it has saved `mine`.
	 * @template {{ ModifyIndex: number }} V
	 * @param {{ write: (index: number) => Promise<{ theirs: V | null } | null>, base: V | null | undefined,
	 *   isBase: (theirs: V) => boolean, isMine: (theirs: V) => boolean }} order
	 * @param {(conflict: { theirs: V | null } | null) => unknown} then
	 */
	saveOver({ write, base, isBase, isMine }, then) {
		const index = base?.ModifyIndex ?? 0;
		/** @param {V} theirs */
		const isHarmless = theirs => (base && isBase(theirs)) || (!isMine(theirs) && this.#sent(theirs).some(one => one.index === index));
		return this.save(async () => {
			const attempt = { name: this.#name(), index, isMine };
			this.#unanswered.push(attempt);
			let found = await write(index);
			// A lock that came and went has changed only the index, and an earlier attempt may have succeeded.
			if (found?.theirs && isHarmless(found.theirs)) found = await write(found.theirs.ModifyIndex);
			const conflict = found?.theirs && isMine(found.theirs) ? null : found;
			this.#unanswered = conflict ? this.#unanswered.filter(one => one !== attempt) : [];
			return conflict;
		}, then);
	}

	/**
	 * Returns the failed saves that would have written this version.
	 * @param {object} theirs
	 */
	#sent(theirs) {
		return this.#unanswered.filter(one => one.name === this.#name() && one.isMine(theirs));
	}

	/**
	 * Returns the notice that the server has another version than the one with which the edit began.
	 * @param {object | null | undefined} theirs
	 * @param {string} noun
	 */
	news(theirs, noun) {
		if (this.isSaving) return '';
		if (theirs && this.#sent(theirs).length) return 'Your last save has arrived, although its answer was lost.';
		return `Somebody else has ${theirs ? 'changed' : 'deleted'} this ${noun} meanwhile. When you save, you see both versions.`;
	}

	/** @param {string} reason */
	async #giveBack(reason) {
		const texts = this.#fields().map((text, at) => h('div', { class: 'secret' }, h('pre', null, text), copier(text, `Copy field ${at + 1}`)));
		await ask({
			title: `Saving ${this.#name()} did not succeed`, text: `${reason} This is what you typed. Closing this dialog discards it.`,
			body: h('div', { class: 'typed' }, texts), action: 'Discard', danger: true, dismiss: '',
		});
		this.end();
	}
}

/** Whether the editor that is shown has text that is neither saved nor being saved. */
export const hasUnsaved = () => [...open].some(one => !one.isLeft && !one.isSaving && one.isChanged);

/** Whether a reload would lose any text. */
export const holdsText = () => [...open].some(one => one.isChanged);

/** Notes that no editor is shown any more. One that is being saved keeps its text until the answer. */
export function leaveEdits() {
	for (const one of open) {
		if (one.isSaving) one.isLeft = true;
		else if (!one.isLeft) one.end();
	}
}

/** Asks whether to discard the unsaved text. Resolves to whether it was discarded. */
export const askToDiscard = async () => Boolean(await ask({
	title: 'Discard your changes?', text: 'What you typed is not saved.', body: null,
	action: 'Discard', dismiss: 'Keep editing', danger: true, send: leaveEdits,
}));

addEventListener('beforeunload', event => { if (holdsText()) event.preventDefault(); });
