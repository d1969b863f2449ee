// The two stores that have a history, variables and Consul's keys, in the one form that its views need.
// The paths of variables are in the namespace that is shown at the time of the call.

import { get } from '../api.js';
import { asItems, keyAddress, keyWriter, valueTable } from '../consul/entry.js';
import { itemTable } from '../items.js';
import { spaced } from '../session.js';
import { writerOf } from '../write.js';

/**
 * @typedef {import('../items.js').Items} Items
 * @typedef {import('../write.js').Variable} Variable
 * @typedef {object} Store A key is a variable with the items `value`, in base64, and `flags`.
 * @property {string} noun
 * @property {string} content The plural noun for the items.
 * @property {string} name The word for a name.
 * @property {string} permission The permission to read earlier items.
 * @property {(query: Record<string, string>) => string} deletedPath The list of the deleted names in the API.
 * @property {(name: string, query?: Record<string, string>) => string} historyPath
 * @property {(name: string) => string} address
 * @property {(path: string) => Promise<Items | undefined>} readVersion
 * @property {(name: string) => ReturnType<typeof writerOf>} writerOf
 * @property {typeof itemTable} table
 */

/** @type {(path: string, query?: Record<string, string>) => string} */
const withQuery = (path, query) => (query ? `${path}?${new URLSearchParams(query)}` : path);

/** @type {Store} */
export const variableStore = {
	noun: 'variable', content: 'items', name: 'Path', permission: 'variables:history',
	deletedPath: query => spaced(withQuery('/v1/holdfast/history', query)),
	historyPath: (path, query) => spaced(withQuery(`/v1/holdfast/history/${path.split('/').map(encodeURIComponent).join('/')}`, query)),
	address: path => `/ui/variables/var/${path}`,
	readVersion: async path => (await get(path, { accept: [404] }))?.Items ?? undefined,
	writerOf,
	table: itemTable,
};

/** @type {Store} */
export const keyStore = {
	noun: 'key', content: 'value and flags', name: 'Key', permission: 'keys:history',
	deletedPath: query => withQuery('/v1/holdfast/consul/deleted', query),
	historyPath: (key, query) => withQuery('/v1/holdfast/consul/history', { key, ...query }),
	address: key => keyAddress({ key }),
	readVersion: async path => (await get(path)).map(asItems)[0]?.Items,
	writerOf: key => async (index, items) => {
		const found = await keyWriter(key)(index, items && { Value: items.value, Flags: items.flags });
		return found && { theirs: found.theirs && asItems(found.theirs) };
	},
	table: valueTable,
};
