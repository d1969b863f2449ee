// Deletes one of Consul's keys, or all keys with a prefix, after a confirmation.

import { call, get } from '../api.js';
import { withBlanks } from '../blanks.js';
import { ask, h } from '../dom.js';
import { keyStore } from '../history/stores.js';
import { fateOf } from '../history/versions.js';
import { count, plural } from '../words.js';
import { refuseConflict } from '../write.js';
import { keyWriter } from './entry.js';

/** The numbers of keys that the question counts, and that it names. */
const COUNTED_MAX = 10000;
const NAMED_MAX = 5;

/**
 * Asks whether to delete this version of a key. Resolves to whether it was deleted.
 * @param {import('./entry.js').Entry} entry
 * @param {string} fate The sentence about the way back.
 */
export const removeKey = ({ Key: key, Session: session, ModifyIndex: index }, fate) => ask({
	title: `Delete ${key}?`, danger: true, action: 'Delete',
	text: `${fate}${key.endsWith('/') ? ' The keys below it stay.' : ''} If somebody has changed it since you read it, it stays.`,
	body: session && h('p', { class: 'hint' }, 'A session holds this key. It loses the lock, and another can take it at once.'),
	send: () => keyWriter(key)(index, null).then(refuseConflict),
});

/**
 * Asks whether to delete all keys with a prefix. Resolves to null unless they were deleted, and otherwise to whether
 * the token can bring them back.
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
export async function removePrefix(prefix, signal) {
	const path = `/v1/holdfast/consul/keys?${new URLSearchParams({ prefix })}`;
	/** @type {[{ data: string[], next: string }, import('../history/versions.js').History | null]} */
	const [{ data: keys, next }, history] = await Promise.all([
		call('GET', `${path}&per_page=${COUNTED_MAX}`, { signal }), get(keyStore.historyPath(prefix, { brief: '' }), { signal }).catch(() => null)]);
	if (signal.aborted) return null;
	const isDone = await ask({
		title: `Delete all keys that start with ${prefix}?`, danger: true, action: 'Delete them all',
		text: `You see ${next ? `more than ${count(keys.length)} such keys` : plural(keys.length, 'such key')} now. Those that are written until you confirm are deleted too.`,
		body: [
			h('ul', { class: 'secret mono' }, keys.slice(0, NAMED_MAX).map(key => h('li', null, withBlanks(key))), keys.length > NAMED_MAX && h('li', null, '…')),
			h('p', null, fateOf(keyStore, history && { ...history, Held: false }, true), ' A key that a session holds loses its lock, and is deleted permanently.'),
		],
		send: () => call('DELETE', path),
	});
	return isDone ? { canUndo: Boolean(history?.MayRead && !history.Off) } : null;
}
