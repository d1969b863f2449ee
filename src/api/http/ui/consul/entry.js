// One of Consul's keys: its addresses, its write by check-and-set, and its form in the history.

import { call, get } from '../api.js';
import { itemTable } from '../items.js';
import { unreadable } from '../write.js';
import { bytesOf, decode } from './value.js';

/**
 * `Value` is in base64. `Flags` is a string if it is too large for a number.
 * @typedef {{ Key: string, Value: string | null, Flags: number | string, LockIndex: number, Session: string | null,
 *   CreateIndex: number, ModifyIndex: number }} Entry
 * @typedef {Pick<Entry, 'Value' | 'Flags'>} Version
 */

/** @param {Record<string, string>} query */
export const keyPath = query => `/v1/holdfast/consul/key?${new URLSearchParams(query)}`;

/**
 * Returns an address of the view. A key is in the query, since a browser would remove its dots from a path.
 * @param {Record<string, string>} query
 */
export const keyAddress = query => `/ui/consul?${new URLSearchParams(query)}`;

/**
 * Returns a function that writes a version, or deletes the key without one, if the key still has the index. That
 * resolves to null if it did, and otherwise to the entry on the server, which is null if there is none.
 * @param {string} key
 * @returns {(index: number, version: Version | null) => Promise<{ theirs: Entry | null } | null>}
 */
export const keyWriter = key => async (index, version) => {
	const path = keyPath({ key, cas: String(index), ...version && { flags: String(version.Flags) } });
	if ((await call(version ? 'PUT' : 'DELETE', path, { body: version ? bytesOf(version.Value ?? '') : undefined })).data.Applied) return null;
	/** @type {Entry[]} */
	const [theirs] = await get(keyPath({ key })).catch(error => { throw unreadable(key, index, error); });
	// An earlier attempt may have succeeded although its answer was lost.
	if (!theirs && !version) return null;
	// The servers say of a key that may not be read that there is none.
	if (!theirs && !index) throw unreadable(key, 0, { status: 403, message: '' });
	return { theirs: theirs ?? null };
};

/** @param {Entry} entry */
export const asItems = ({ Value, Flags, ModifyIndex }) => ({ ModifyIndex, Items: { value: Value ?? '', flags: String(Flags) } });

/** @type {typeof itemTable} */
export function valueTable(label, items, isRevealed) {
	const { value = '', flags = '' } = items ?? {};
	const [, text] = decode(value);
	return itemTable(label, { ...text === null ? { 'value in base64': value } : { value: text }, flags }, isRevealed);
}
