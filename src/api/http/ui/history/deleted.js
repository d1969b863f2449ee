// The deleted variables or keys of which versions are kept.

import { call, get, isFinal } from '../api.js';
import { withBlanks } from '../blanks.js';
import { ask, h, table } from '../dom.js';
import { Panel } from '../panel.js';
import { findRows, searchField } from '../search.js';
import { clock, count, plural, time } from '../words.js';
import { itemsOf, restore } from './restore.js';

/**
 * @typedef {{ Path: string, Version: number, Time: number, Author: string }} Deleted
 * @typedef {import('./stores.js').Store} Store
 * @typedef {import('./versions.js').History} History
 */

const PAGE = 1000;
/** The number of restores that run at once. A browser has six connections to a server. */
const PARALLEL = 3;

/** @param {History} history */
const lastWritten = history => history.Versions?.find(one => one.Change !== 'deleted');

/**
 * Asks, and then restores all that one deletion removed. Closing the dialog stops that, and a repetition goes on.
 * @param {Store} store
 * @param {number} deletion The version of the deletion.
 * @param {AbortSignal} signal
 */
async function restoreAll(store, deletion, signal) {
	/** @type {string[]} */
	const paths = [];
	let next = '';
	do {
		const reply = await call('GET', store.deletedPath({ filter: `Version == ${deletion}`, per_page: String(PAGE), next_token: next }), { signal });
		paths.push(...reply.data.map((/** @type {Deleted} */ one) => one.Path));
		({ next } = reply);
	} while (next);
	if (signal.aborted) return;
	const [left, progress] = [new Set(paths), h('p', { role: 'status' })];
	/** @type {string[]} */
	const skipped = [];

	/** @param {string} path */
	async function isRestored(path) {
		const write = store.writerOf(path);
		/** @type {History} */
		const history = await get(store.historyPath(path, { brief: '' }), { signal });
		const version = history.Versions?.[0]?.Version === deletion && lastWritten(history);
		return Boolean(version && !await write(0, await itemsOf(store, path, version)));
	}

	/** @param {string} path */
	async function restoreOne(path) {
		// A refusal would be the same at every repetition, and keep the rest from being restored.
		const isDone = await isRestored(path).catch(error => (isFinal(error) && !error.needsToken ? false : Promise.reject(error)));
		if (!isDone) skipped.push(path);
		left.delete(path);
		progress.textContent = `${count(paths.length - left.size - skipped.length)} of ${count(paths.length)} restored.`;
	}

	const isDone = await ask({
		title: `Restore ${plural(paths.length, store.noun)}?`, action: 'Restore', danger: false, body: progress,
		text: `They were deleted together. This restores those whose versions are still kept and that you may see, and replaces no ${store.noun} that exists again.`,
		async send(form) {
			// The workers share one iterator, which has no `return`: a failure of one leaves it to the others.
			const queue = [...left].values();
			const work = async () => { for (const path of queue) if (form.isConnected && !signal.aborted) await restoreOne(path); };
			const failed = (await Promise.allSettled(Array.from({ length: PARALLEL }, work))).find(one => one.status === 'rejected');
			if (failed) throw failed.reason;
		},
	});
	if (isDone && skipped.length) throw new Error(`Left alone, since they exist again, were erased, or may not be written: ${count(skipped.length)} of ${count(paths.length)}, such as ${skipped[0]}.`);
}

/**
 * Returns the elements of the list.
 * @param {Store} store
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
export function deletedList(store, prefix, signal) {
	/** @type {Deleted[]} */
	let all = [];
	const [what, name] = [`deleted ${store.noun}s`, store.name.toLowerCase()];
	const list = table(`Deleted ${store.noun}s`, [store.name, 'Deleted', ['Who', 'long'], ['', 'end']]);
	const [none, fault] = [h('p', { class: 'empty' }), h('p', { class: 'fault', role: 'alert' })];
	const panel = new Panel({ signal, what, only: `for which you have the permission ${store.permission}`, draw }, list.el, none);
	const field = searchField(`Search ${what}`, `Part of a ${name}`, () => panel.restart(), 'path');

	/** @param {string} path */
	async function bringBack(path) {
		/** @type {History} */
		const history = await get(store.historyPath(path));
		const version = lastWritten(history);
		if (!version) throw new Error(`No version of ${path} is kept any more.`);
		if (!signal.aborted) await restore({ store, path, version, shown: null, title: `Restore ${path}?`, action: 'Restore', isKept: !history.Off, signal });
	}

	/** @param {() => Promise<void>} action */
	async function attempt(action) {
		fault.textContent = '';
		await action().catch(error => { fault.textContent = error.message; });
		if (!signal.aborted) panel.restart();
	}

	/** @param {Deleted & { leads: boolean }} one */
	const cells = ({ Path: path, Version: version, Time, Author, leads }) => [
		h('a', { href: store.address(path) }, withBlanks(path)), clock(time(Time)), h('bdi', null, Author || 'unknown'),
		h('div', { class: 'row end' }, leads && h('button', { onclick: () => attempt(() => restoreAll(store, version, signal)) }, 'Restore all of this deletion …'),
			h('button', { 'aria-label': `Restore ${path}`, onclick: () => attempt(() => bringBack(path)) }, 'Restore …')),
	];

	function draw() {
		const rows = all.map((one, at) => ({ ...one, leads: all[at + 1]?.Version === one.Version && all[at - 1]?.Version !== one.Version }));
		list.show(rows, (/** @type {Deleted} */ one) => one.Path, cells, undefined);
		list.el.hidden = !all.length;
		none.hidden = all.length > 0;
		none.textContent = panel.none(field.value.trim() ? `No matching ${name}s.` : `No versions of ${what} are kept${prefix && ' under this prefix'}.`);
	}

	/** @type {import('../search.js').Source<Deleted>} */
	const source = { path: store.deletedPath({ newest: '', ...prefix && { prefix } }), field: 'Path', nameOf: one => one.Path };
	panel.run(async turn => {
		const { rows, hasMore, isStale, untilChanged } = await findRows(source, field.value.trim(), turn);
		all = rows;
		panel.loaded({ isStale, gaps: hasMore ? [`Only ${rows.length} are shown. The search finds the others.`] : [] });
		await untilChanged();
	});
	return [h('p', { class: 'quiet' }, `The latest deletion comes first. Open a ${store.noun} to see or erase its versions.`), h('div', { class: 'tools' }, field), fault, panel.el];
}
