// A panel shows data from the servers, and says how far it can be trusted. Every view puts its data into panels.
//
// loading  No answer yet. The content is hidden, or dimmed if it is left from before.
// live     The content is current and complete.
// partial  The content is current, but may lack rows. A note says why.
// stale    The content may be out of date. A note says why, and states read "was healthy".
// failed   No answer could be had yet, and the request is repeated. The content is hidden.
// refused  The servers will not answer this request. The content is hidden.
// missing  The object does not exist. The content is hidden.

import { isFinal, link, serverNow, watch, whileShown } from './api.js';
import { fill, h, mark } from './dom.js';
import { seesAll, session, signIn } from './session.js';
import { clock } from './words.js';

/**
 * @typedef {'loading' | 'live' | 'partial' | 'stale' | 'failed' | 'refused' | 'missing'} State
 * @typedef {{ message: string, status?: number, needsToken?: boolean }} Failure
 * @typedef {object} Options
 * @property {AbortSignal} signal Ends the panel and its requests.
 * @property {string} [what] The plural noun for the rows.
 * @property {string} [only] The rows that the token is shown, if the servers filter the list: "for which you have …".
 * @property {boolean} [isLocal] Whether the data is current even without a leader.
 * @property {() => void} [draw] Called when there is new data, and when the state of shown data changes.
 */

/** The panels of the view that is shown. Fires 'change' when one of them has changed. */
export const panels = Object.assign(new EventTarget(), { all: /** @type {Set<Panel>} */ (new Set()) });

/**
 * Returns a mark for the state of something, which a stale panel puts into the past tense.
 * @param {string} kind
 * @param {string} word
 */
export const stateMark = (kind, word) => mark(kind, [h('span', { class: 'was' }, 'was '), word]);

/** One part of a view, with the requests that keep it current. */
export class Panel {
	/** @type {State} */
	state = 'loading';
	/** @type {Options} */
	#options;
	#notes = h('div', { class: 'notes', role: 'status' });
	/** @type {Element[]} */
	#contents = [];
	/** @type {Failure | null} */
	#failure = null;
	/** @type {string[]} */
	#gaps = [];
	#hasData = false;
	/** Whether the data is from before the panel, or its tab, was last shown. */
	#isRefreshing = false;
	/** Whether no leader has confirmed the data since it was read, or since the connection was last bad. */
	#isUnconfirmed = false;
	/** When the data was last known to be current, in ms; 0 for never. */
	#currentAt = 0;
	#requests = new AbortController();
	/** @type {(signal: AbortSignal) => void} */
	#start = () => {};

	/**
	 * @param {Options} options
	 * @param {unknown[]} children
	 */
	constructor(options, ...children) {
		const { signal } = options;
		this.#options = options;
		/** @type {HTMLElement} */
		this.el = h('div', { class: 'panel' }, this.#notes, this.govern(h('div', { class: 'content' }, children)));
		panels.all.add(this);
		signal.addEventListener('abort', () => { panels.all.delete(this); panels.dispatchEvent(new Event('change')); });
		link.addEventListener('change', () => this.#update(), { signal });
		// A hidden tab makes no requests.
		document.addEventListener('visibilitychange', () => { if (document.hidden) this.#refresh(); }, { signal });
		this.#update();
	}

	/**
	 * Makes an element outside the panel hide and go stale with the content, and returns it.
	 * @template {Element} T
	 * @param {T} el
	 */
	govern(el) {
		this.#contents.push(el);
		el.toggleAttribute('hidden', !this.#hasData);
		return el;
	}

	/**
	 * Repeats a step, which calls `loaded`, while the panel is shown. The step's errors become the panel's state.
	 * @param {(turn: AbortSignal) => Promise<void>} step
	 */
	run(step) {
		this.#begin(signal => whileShown(signal, step, (/** @type {Failure} */ error) => this.failed(error)));
	}

	/**
	 * Keeps the panel current by blocking queries. `onData` may return the message for a missing object.
	 * @param {string} path
	 * @param {(data: any, next: string) => string | void} onData
	 * @param {{ wait?: number, rest?: number, accept?: number[] }} [options]
	 */
	watch(path, onData, options = {}) {
		/** @param {{ data: unknown, next: string, isStale: boolean }} reply */
		const onReply = reply => {
			const message = onData(reply.data, reply.next);
			if (message) this.failed({ status: 404, message });
			else this.loaded(reply);
		};
		this.#begin(signal => watch(path, { ...options, signal, onReply, onError: (/** @type {Failure} */ error) => this.failed(error) }));
	}

	/** Drops the request that is under way, and reads again. */
	restart() {
		this.#begin(this.#start);
		this.#refresh();
	}

	/** Shows content that is left from an earlier visit until the first answer. */
	keep() {
		this.#hasData = true;
		this.#refresh();
	}

	/**
	 * Notes that the content shows this reply. `gaps` are sentences about what it lacks.
	 * @param {{ isStale?: boolean, gaps?: string[] }} [reply]
	 */
	loaded({ isStale = false, gaps = [] } = {}) {
		this.#hasData = true;
		this.#isRefreshing = false;
		this.#isUnconfirmed = isStale && !this.#options.isLocal;
		this.#failure = null;
		this.#gaps = gaps;
		this.#currentAt = this.#isUnconfirmed || this.#isCutOff() ? 0 : serverNow();
		this.#update(true);
	}

	/**
	 * Notes that a request has failed.
	 * @param {Failure} failure
	 */
	failed(failure) {
		this.#failure = failure;
		if (isFinal(failure)) this.#hasData = false;
		this.#update();
	}

	/**
	 * Returns the sentence for an empty list. That is `certain` only if the list is current and nothing may be omitted.
	 * @param {string} certain
	 */
	none(certain) {
		const [seen, known] = [this.#isFiltered() ? ' that you may see' : '', this.state === 'stale' ? ' are known to this server' : ''];
		return seen || known ? `No ${this.#options.what}${seen}${known}.` : certain;
	}

	/** @param {(signal: AbortSignal) => void} start */
	#begin(start) {
		this.#requests.abort();
		this.#requests = new AbortController();
		this.#start = start;
		start(AbortSignal.any([this.#options.signal, this.#requests.signal]));
	}

	#refresh() {
		this.#isRefreshing = true;
		this.#update();
	}

	#isFiltered() {
		return Boolean(this.#options.only) && !seesAll();
	}

	#isCutOff() {
		return this.#options.isLocal ? link.status === 'silent' : link.fault !== '';
	}

	/** @returns {State} */
	#decide() {
		const failure = this.#failure;
		if (failure && isFinal(failure)) return failure.status === 404 ? 'missing' : 'refused';
		if (!this.#hasData) return failure ? 'failed' : 'loading';
		if (failure || this.#isUnconfirmed) return 'stale';
		if (this.#isRefreshing) return 'loading';
		return this.#gaps.length || this.#isFiltered() ? 'partial' : 'live';
	}

	#update(isNew = false) {
		if (this.#options.signal.aborted) return;
		const before = this.state;
		this.#isUnconfirmed ||= this.#isCutOff();
		this.state = this.#decide();
		// A waiting query confirms the data for as long as the server answers.
		if (this.state === 'stale' && ['live', 'partial'].includes(before) && this.#currentAt) this.#currentAt = Math.max(this.#currentAt, link.goodAt);
		this.el.dataset.state = this.state;
		for (const el of this.#contents) {
			el.toggleAttribute('hidden', !this.#hasData);
			el.classList.toggle('stale', this.state === 'stale');
			el.ariaBusy = String(this.state === 'loading');
		}
		this.#drawNotes();
		if (this.#hasData && (isNew || this.state !== before)) this.#options.draw?.();
		if (isNew || this.state !== before || !this.#hasData) panels.dispatchEvent(new Event('change'));
	}

	#drawNotes() {
		const { state } = this;
		const { what, only } = this.#options;
		const message = this.#failure?.message ?? '';
		/** @type {[string, string, string][]} */
		const notes = [];
		if (state === 'failed') notes.push(['bad', 'Not loaded', `${message} The page keeps trying.`]);
		if (state === 'stale') {
			const age = this.#currentAt ? `As of ${clock(this.#currentAt)}.` : link.status === 'leaderless' ? 'No leader has confirmed this.' : 'Its age is unknown.';
			// The banner has the cause of a bad connection.
			notes.push(['warn old', 'May be out of date', link.status === 'silent' ? age : `${age} ${message}`]);
		}
		if (this.#hasData) {
			const gaps = this.#isFiltered() ? [`You see only the ${what} ${only}.`, ...this.#gaps] : this.#gaps;
			for (const gap of gaps) notes.push(['gap', 'May be incomplete', gap]);
		}
		fill(this.#notes, [state, this.#hasData, message, notes], () => {
			if (state === 'loading' && !this.#hasData) return h('p', { class: 'empty' }, 'Loading …');
			if (state !== 'refused' && state !== 'missing') return notes.map(([kind, title, text]) => h('p', { class: `note ${kind}` }, h('strong', null, `${title}.`), ' ', text));
			const needsToken = this.#failure?.needsToken || (this.#failure?.status === 403 && session.acl && !session.name);
			return h('div', { class: 'refused' }, h('p', null, message), needsToken && h('button', { class: 'main', onclick: () => signIn() }, 'Sign in'));
		});
	}
}
