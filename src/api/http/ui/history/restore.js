// Writes an earlier version of a variable as a new one, after a confirmation.

import { get } from '../api.js';
import { ask, h } from '../dom.js';
import { spaced } from '../session.js';
import { refuseConflict, writerOf } from '../write.js';

/**
 * @typedef {import('../items.js').Items} Items
 * @typedef {import('../write.js').Variable} Variable
 * @typedef {{ Added?: string[] | null, Changed?: string[] | null, Removed?: string[] | null }} Names
 * @typedef {Names & { Version: number, Time: number, Author: string, Change: string, Current: boolean,
 *   Compared: boolean, MoreNames: number }} Version
 */

/**
 * Returns the path of a variable's history in the API.
 * @param {string} path
 * @param {string} query
 */
export const historyPath = (path, query = '') => spaced(`/v1/holdfast/history/${path.split('/').map(encodeURIComponent).join('/')}${query}`);

/**
 * Reads the items of a version.
 * @param {string} path
 * @param {Version} version
 * @returns {Promise<Items>}
 */
export async function itemsOf(path, { Version: number }) {
	const variable = await get(historyPath(path, `?version=${number}`), { accept: [404] });
	if (!variable?.Items) throw new Error(`Version ${number} is no longer kept.`);
	return variable.Items;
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
 * Asks, and then gives the variable the items of `version`, or deletes it if that version is a deletion. Resolves to
 * whether it did. The write is refused unless the variable is still `shown`, which is null if it does not exist.
 * @param {{ path: string, version: Version, shown: Variable | null, title: string, action: string, isKept: boolean,
 *   signal: AbortSignal }} order
 */
export async function restore({ path, version, shown, title, action, isKept, signal }) {
	// The user may choose another namespace while the version is read.
	const write = writerOf(path);
	const items = version.Change === 'deleted' ? null : await itemsOf(path, version);
	if (signal.aborted) return false;
	const effect = items && (inWords(difference(shown?.Items ?? {}, items), ['changes', 'adds', 'removes']) || 'changes no item');
	return Boolean(await ask({
		title, action, danger: !items,
		text: items ? `The items of version ${version.Version} are written as a new version. This ${effect}.`
			: 'The variable did not exist before that change, so it is deleted.',
		body: h('p', null, isKept ? 'You can undo this too. ' : 'The present items are not kept. ',
			'If somebody has changed the variable since you read it, nothing is written.'),
		send: () => write(shown?.ModifyIndex ?? 0, items).then(refuseConflict),
	}));
}
