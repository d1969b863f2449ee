// Writes an earlier version of a variable or a key as a new one, after a confirmation.

import { ask, h } from '../dom.js';
import { refuseConflict, sameItems } from '../write.js';

/**
 * @typedef {import('../items.js').Items} Items
 * @typedef {import('../write.js').Variable} Variable
 * @typedef {import('./stores.js').Store} Store
 * @typedef {{ Added?: string[] | null, Changed?: string[] | null, Removed?: string[] | null }} Names
 * @typedef {Names & { Version: number, Time: number, Author: string, Change: string, Current: boolean,
 *   Compared: boolean, MoreNames: number }} Version
 */

/**
 * Reads the items of a version.
 * @param {Store} store
 * @param {string} path
 * @param {Version} version
 */
export async function itemsOf(store, path, { Version: number }) {
	const items = await store.readVersion(store.historyPath(path, { version: String(number) }));
	if (!items) throw new Error(`Version ${number} is no longer kept.`);
	return items;
}

/**
 * Returns a text such as "changed PASSWORD; removed HOST, USER".
 * @param {Names} names
 * @param {string[]} verbs For the changed, the added and the removed items.
 */
export const inWords = ({ Changed, Added, Removed }, verbs) => [Changed, Added, Removed]
	.flatMap((names, at) => (names?.length ? `${verbs[at]} ${names.join(', ')}` : [])).join('; ');

/**
 * @param {Items} from
 * @param {Items} to
 */
const difference = (from, to) => ({
	Changed: Object.keys(to).filter(name => Object.hasOwn(from, name) && from[name] !== to[name]).sort(),
	Added: Object.keys(to).filter(name => !Object.hasOwn(from, name)).sort(),
	Removed: Object.keys(from).filter(name => !Object.hasOwn(to, name)).sort(),
});

/**
 * Asks, and then gives a variable or a key the items of `version`, or deletes it if that version is a deletion. Resolves
 * to whether it did. The write is refused unless it is still `shown`, which is null if it does not exist.
 * @param {{ store: Store, path: string, version: Version, shown: Variable | null, title: string, action: string,
 *   isKept: boolean, signal: AbortSignal }} order
 */
export async function restore({ store, path, version, shown, title, action, isKept, signal }) {
	// The user may choose another namespace while the version is read.
	const write = store.writerOf(path);
	const items = version.Change === 'deleted' ? null : await itemsOf(store, path, version);
	if (signal.aborted) return false;
	const effect = items && (inWords(difference(shown?.Items ?? {}, items), ['changes', 'adds', 'removes']) || 'changes nothing');
	return Boolean(await ask({
		title, action, danger: !items,
		text: items ? `The ${store.content} of version ${version.Version} are written as a new version. This ${effect}.`
			: `The ${store.noun} did not exist before that change, so it is deleted.`,
		body: h('p', null, isKept ? 'You can undo this too. ' : `The present ${store.content} are not kept. `,
			`If somebody has changed the ${store.noun} since you read it, nothing is written.`),
		async send() {
			const conflict = await write(shown?.ModifyIndex ?? 0, items);
			// An earlier attempt may have succeeded although its answer was lost.
			if (!items || !conflict?.theirs || !sameItems(conflict.theirs.Items, items)) refuseConflict(conflict);
		},
	}));
}
