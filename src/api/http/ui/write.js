// Writes or deletes a variable by check-and-set, and finds out why the servers refused that.

import { call, get } from './api.js';
import { varPath } from './session.js';

/**
 * @typedef {import('./items.js').Items} Items
 * @typedef {{ Items: Items | null, ModifyIndex: number }} Variable
 */

/**
 * @param {Items | null | undefined} a
 * @param {Items | null | undefined} b
 */
export const sameItems = (a, b) => Object.keys(a ?? {}).length === Object.keys(b ?? {}).length
	&& Object.entries(a ?? {}).every(([name, value]) => b?.[name] === value);

/**
 * Returns the error for a write that met a version which cannot be read.
 * @param {string} name
 * @param {number} index The index that the write expected; 0 for a new object.
 * @param {{ status?: number, needsToken?: boolean, message: string }} error
 */
export function unreadable(name, index, error) {
	const what = index ? `${name} was changed meanwhile` : `${name} exists already`;
	const why = error.status === 403 && !error.needsToken ? 'Your token may not read it, so the page does not replace it.' : error.message;
	return Object.assign(new Error(`Nothing was saved: ${what}. ${why}`), { needsToken: error.needsToken });
}

/**
 * Returns a function that gives a variable these items, or deletes it without any, if it still has the index. That
 * resolves to null if it did, and otherwise to the version on the server, which is null if there is none.
 * @param {string} path In the namespace that is shown now.
 * @returns {(index: number, items: Items | null) => Promise<{ theirs: Variable | null } | null>}
 */
export function writerOf(path) {
	const api = varPath(path);
	return async (index, items) => {
		const target = `${api}${api.includes('?') ? '&' : '?'}cas=${index}&check-namespace`;
		const { status, data } = await call(items ? 'PUT' : 'DELETE', target, { body: items ? { Items: items } : undefined, accept: [409] });
		if (status !== 409) return null;
		// The answer lacks the items for a token that may not read them.
		const theirs = await get(api, { accept: [404] }).catch(error => { throw unreadable(path, index, error); });
		// An earlier attempt may have succeeded although its answer was lost.
		if (!theirs?.ModifyIndex) return items && { theirs: null };
		// It is empty for a variable that is locked. Only a management token sees the lock itself.
		if (!data?.ModifyIndex || theirs.ModifyIndex === index) throw new Error('It is locked: only the holder of the lock can change it.');
		return { theirs };
	};
}

/**
 * Throws if the result of a write is a conflict.
 * @param {object | boolean | null} conflict
 */
export function refuseConflict(conflict) {
	if (conflict) throw new Error('It was changed meanwhile. Look at it again first.');
}
