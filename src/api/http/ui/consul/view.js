// The view of Consul's keys and sessions, and its table of sessions.

import { call, isAtConsul, serverNow } from '../api.js';
import { ask, h, table, ticking } from '../dom.js';
import { Panel } from '../panel.js';
import { caller } from '../rights.js';
import { count, plural, span, time } from '../words.js';
import { deletedKeys, keyList, newKey, oneKey } from './keys.js';

/**
 * @typedef {{ ID: string, Name: string, Node: string, NodeID: string | null, TTL: string, LockDelay: string,
 *   Behavior: string, Deadline: number, HeldKeys: number }} Session
 */

/** The number of sessions that the table shows at most. */
const ROWS_MAX = 500;

/** @param {Session} one */
const nameOf = one => one.Name || one.ID.slice(0, 8);

/** @param {Session} one */
const end = one => ask({
	title: `End the session ${nameOf(one)}?`, danger: true, action: 'End the session', body: null,
	text: `Its keys are ${one.Behavior === 'delete' ? 'deleted' : 'released'}. Its owner is not asked, and may go on as if it still held them.`,
	send: () => call('DELETE', `/v1/holdfast/consul/session/${encodeURIComponent(one.ID)}`),
});

/** @param {AbortSignal} signal */
function sessionList(signal) {
	/** @type {Session[]} */
	let all = [];
	const list = table('Sessions', ['Session', 'Node', ['Keys held', 'num'], ['Ends', 'num'], ['TTL', 'num wide'], ['Lock delay', 'num wide'], ['Then its keys are', 'wide'], ['', 'end']]);
	const summary = h('p', { class: 'quiet' });
	const only = caller.isConsul ? 'that Consul’s rules session and session_prefix let you read' : 'that you may use, unless you have the permission operator:read';
	const panel = new Panel({ signal, what: 'sessions', only, draw }, list.el, summary);

	/** @param {Session} one */
	function ends(one) {
		if (!one.Deadline) return one.NodeID ? 'with its node' : 'never';
		// No session ends without a leader, and renewals may be missing.
		return panel.state === 'stale' ? 'unknown' : ticking(() => `in ${span(Number(time(one.Deadline)) - serverNow())}`);
	}

	/** @param {Session} one */
	const cells = one => [
		[one.Name || '(unnamed)', h('small', { class: 'quiet' }, one.ID)],
		one.NodeID ? h('a', { href: `/ui/clients/${encodeURIComponent(one.NodeID)}` }, one.Node) : one.Node || '–',
		count(one.HeldKeys), ends(one), one.Deadline ? one.TTL : '–', one.LockDelay || 'none', one.Behavior === 'delete' ? 'deleted' : 'released',
		h('button', { 'aria-label': `End the session ${nameOf(one)}`, onclick: () => end(one) }, 'End …'),
	];

	function draw() {
		list.show(all.slice(0, ROWS_MAX), (/** @type {Session} */ one) => one.ID, cells, (/** @type {Session} */ one) => [one, panel.state === 'stale']);
		list.el.hidden = !all.length;
		summary.hidden = all.length > 0 && all.length <= ROWS_MAX;
		summary.textContent = all.length ? `The first ${ROWS_MAX} of ${plural(all.length, 'session')}. holdfast kv sessions lists all.` : panel.none('No sessions.');
	}

	/** @param {Session[]} sessions */
	const onData = sessions => { all = sessions.sort((a, b) => b.HeldKeys - a.HeldKeys || nameOf(a).localeCompare(nameOf(b))); };
	// A renewal does not end a waiting query, so none waits long.
	panel.watch('/v1/holdfast/consul/sessions', onData, { wait: 5000, rest: 500 });
	return h('section', null, h('h2', null, 'Sessions'), panel.el);
}

/** @param {{ root: Element, query: URLSearchParams, signal: AbortSignal }} view */
export function consul({ root, query, signal }) {
	const [key, title] = [query.get('key'), isAtConsul ? 'Keys and sessions' : 'Consul'];
	if (query.has('new')) {
		root.append(h('h1', null, title), newKey(query.get('new') ?? ''));
		return 'New key';
	}
	if (query.has('deleted')) {
		root.append(h('h1', null, title), deletedKeys(query.get('deleted') ?? '', signal));
		return 'Deleted keys';
	}
	root.append(h('h1', null, title),
		key ? oneKey(key, signal) : keyList(query.get('prefix') ?? '', query.get('from') ?? '', signal), sessionList(signal));
	return key || title;
}
