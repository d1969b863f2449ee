// Calls the server. All requests of the page go through here: the token, refusals, and whether the server answers.

import { refusal } from './rights.js';
import { holdPermit } from './windows.js';

/** The start of every path. Consul's port serves the API below the page. */
const API = document.documentElement.dataset.api ?? '';
export const isAtConsul = API !== '';
const KEY = 'holdfast-token';
let token = sessionStorage.getItem(KEY) ?? '';

/**
 * The connection, as link.js keeps it. `fault` is '' while all is well, `goodAt` the last time at which it was.
 * Fires 'health' after each answer, 'change' when the status changes, and 'doubt' when some request has failed.
 */
export const link = Object.assign(new EventTarget(), { status: 'connecting', fault: '', goodAt: 0, health: /** @type {object | null} */ (null) });

const LEADERLESS = 'No leader can be reached.';
const SILENT = 'The server does not answer.';
const UNSURE = 'The change may have been made: check before you retry.';

/** The longest wait for the head of a response, beyond the wait of a blocking query. */
const TIMEOUT_MS = 60000;
/** The pause between the requests of a window that may keep none open, and the time for which it reads a stream. */
const POLL_MS = 2500;
const READ_MS = 400;

/** The server's clock minus the browser's, in ms; 0 when they agree about as well as a header can tell. */
let skew = 0;
export const serverNow = () => Date.now() + skew;

export const hasToken = () => token !== '';

/** Keeps the token for this tab only. */
export function setToken(secret) {
	token = secret;
	if (secret) sessionStorage.setItem(KEY, secret);
	else sessionStorage.removeItem(KEY);
}

/** An answer that is no success. `message` is for people. */
export class Refused extends Error {
	constructor(status, message, more) {
		super(message);
		Object.assign(this, { status }, more);
	}
}

/** Whether asking again would only fill the server's log. */
export const isFinal = error => (error.status >= 400 && error.status < 500 && error.status !== 429) || error.status === 501;

const doubt = () => link.dispatchEvent(new Event('doubt'));

/** As in Nomad, some calls answer an expired token with a 500. A malformed node ID is a 400, and a 500 from Nomad. */
const statusOf = (reply, text) => (reply.ok ? reply.status : /ACL token expired$/.test(text) ? 403 : /^node lookup failed/.test(text) ? 404 : reply.status);

/** The error for a 403. A token that has ended gets the same answer as one that lacks a permission, so this asks which it is. */
async function denial(method, path, secret) {
	const status = !secret && token && await request('GET', '/v1/acl/token/self?stale').then(async own => statusOf(own, await own.text())).catch(() => 0);
	return status === 403 ? new Refused(403, 'Your token has expired or was deleted.', { needsToken: true })
		: new Refused(403, refusal(method, path, secret || token));
}

async function request(method, path, { body, signal, secret = token, timeout = TIMEOUT_MS, isConsuls = false } = {}) {
	// A browser resolves dots: a name in an address could send the request, and the token, to another call.
	if (/\/\.\.?([/?]|$)/.test(path)) throw new Refused(400, 'No name may be “.” or “..”.');
	// A browser sends no such header, which would look like a server that does not answer.
	const [odd] = secret.match(/[^ -~]/u) ?? [];
	if (odd) throw new Refused(400, `No token has the character ${odd} (U+${odd.codePointAt(0).toString(16).toUpperCase().padStart(4, '0')}). Copy the token again.`);
	const headers = secret ? { [isConsuls ? 'X-Consul-Token' : 'X-Nomad-Token']: secret } : {};
	const late = new AbortController();
	const timer = setTimeout(() => late.abort(), timeout);
	let reply;
	try {
		reply = await fetch(isConsuls ? path : API + path, {
			method, headers, body: body === undefined || body instanceof Uint8Array ? body : JSON.stringify(body), cache: 'no-store',
			signal: signal ? AbortSignal.any([signal, late.signal]) : late.signal,
		});
	} catch (error) {
		if (!signal?.aborted) doubt();
		throw signal?.aborted ? error : new Refused(0, method === 'GET' ? SILENT : `${SILENT} ${UNSURE}`);
	} finally {
		clearTimeout(timer);
	}
	const date = Date.parse(reply.headers.get('Date'));
	if (date) skew = Math.abs(date - Date.now()) > 2500 ? date - Date.now() : 0;
	return reply;
}

/** The flags of Consul's keys have 64 bits. Those that a number cannot hold stay text. */
const exactFlags = path => (/^\/v1\/holdfast\/consul\/(key|history)\?/.test(path)
	? (name, value, context) => (name === 'Flags' && !Number.isSafeInteger(value) ? context?.source ?? `about ${value}` : value) : undefined);

/** One call. Says {data, index, next, status, isStale}; `accept` lists codes that are no errors here. */
export async function call(method, path, options = {}) {
	const reply = await request(method, path, options);
	const text = await reply.text().catch(() => { throw new Refused(0, SILENT); });
	let data = null;
	if (reply.headers.get('Content-Type')?.startsWith('application/json') && text) data = JSON.parse(text, exactFlags(path));
	const status = statusOf(reply, text);
	if (!reply.ok && !options.accept?.includes(status)) {
		const leaderless = status >= 500 && /no cluster leader|not ready to serve|no leader|not the leader/i.test(text);
		const isUnknownMethod = /can't find method/.test(text);
		if (status >= 500) doubt();
		// Without ACLs no token helps, and the server's text has the remedy.
		if (status === 403 && !text.includes('without ACLs')) throw await denial(method, path, options.secret);
		const message = status === 404 ? 'Not found. It may have been removed.'
			: data?.Code === 'outcome_unknown' ? `The leader was lost before it answered. ${UNSURE}`
				: leaderless ? `${LEADERLESS}${method === 'GET' ? '' : ' Nothing was changed.'}`
					: isUnknownMethod ? 'The servers run a version that lacks this. Upgrade them.'
						: `The server answered: ${(data?.Error ?? (text || `status ${status}`)).replace(/\.?\s*$/, '.')}`;
		throw new Refused(status, message, { data, isLeaderless: leaderless });
	}
	const header = name => reply.headers.get(`X-Nomad-${name}`);
	const hasStandIn = reply.headers.has('X-Holdfast-Stand-In');
	return { data, status, hasStandIn, index: Number(header('Index')) || 0, next: header('NextToken') ?? '', isStale: header('KnownLeader') === 'false' };
}

export const get = async (path, options) => (await call('GET', path, options)).data;

const withQuery = (path, query) => `${path}${path.includes('?') ? '&' : '?'}${query}`;

/** Reads for a panel: from the leader, or from the server's own state while it has none. */
export async function read(path, options) {
	const isStale = needsStale();
	const reply = await call('GET', isStale ? withQuery(path, 'stale') : path, options);
	return { ...reply, isStale: isStale || reply.isStale };
}

/** Whether the server answers only those who accept stale data. */
const needsStale = () => link.status === 'leaderless' || link.status === 'unavailable';

export function pause(ms, signal) {
	return new Promise((resolve, reject) => {
		const stop = () => { clearTimeout(timer); reject(signal.reason); };
		const timer = setTimeout(() => { signal?.removeEventListener('abort', stop); resolve(); }, ms);
		if (signal?.aborted) stop();
		signal?.addEventListener('abort', stop, { once: true });
	});
}

/**
 * Runs a loop for as long as a view is shown, and only while its tab is: a browser allows six connections to a server,
 * and tabs in the background would take them all. `step` gets the signal that ends its requests, which also ends them
 * when the link changes. `onError` gets every failure; a final one ends the loop.
 */
export async function whileShown(signal, step, onError) {
	let wait = 500;
	while (!signal.aborted) {
		if (document.hidden) await new Promise(done => document.addEventListener('visibilitychange', done, { once: true }));
		const ending = new AbortController();
		const turn = AbortSignal.any([signal, ending.signal]);
		const end = () => ending.abort();
		const hide = () => { if (document.hidden) end(); };
		document.addEventListener('visibilitychange', hide);
		link.addEventListener('change', end);
		try {
			await step(turn);
			wait = 500;
		} catch (error) {
			if (turn.aborted) continue;
			if (!(error instanceof Refused)) console.error(error);
			onError?.(error);
			if (isFinal(error)) return;
			await pause(wait, turn).catch(() => {});
			wait = Math.min(wait * 2, 5000);
		} finally {
			document.removeEventListener('visibilitychange', hide);
			link.removeEventListener('change', end);
		}
	}
}

/** Keeps up with a list or an item: by blocking queries of `wait` ms, or by polling if this window may keep no request open. */
export function watch(path, { signal, onReply, onError, accept = /** @type {number[]} */ ([]), wait = 60000, rest = 0 }) {
	let seen = 0;
	whileShown(signal, async turn => {
		const permit = holdPermit();
		// After a turn that did not end well, the next one reads at once.
		const index = permit.aborted ? 0 : seen;
		seen = 0;
		let reply;
		try {
			reply = await (index
				? read(withQuery(path, `index=${index}&wait=${wait}ms`), { accept, signal: AbortSignal.any([turn, permit]), timeout: wait + TIMEOUT_MS })
				: read(path, { accept, signal: turn }));
		} catch (error) {
			if (index && permit.aborted) return;
			throw error;
		}
		turn.throwIfAborted();
		onReply(reply);
		// No change of the link would end a query that waits after such a stale answer.
		const polls = permit.aborted || !reply.index || (reply.isStale && !link.fault);
		await pause(polls ? Math.max(rest, POLL_MS) : rest, turn);
		// After a restore from a snapshot the index may be lower than before.
		if (!polls && reply.index >= index) seen = reply.index;
	}, onError);
}

/**
 * Follows the event stream from `index` on, until it fails. `onLines` gets many of its JSON documents at once.
 *
 * A window that may keep no request open reads the stream briefly and closes it again. `probe` names a list whose index
 * changes with every event of interest: while it stays the same, such a window does not open the stream at all.
 */
export async function follow(path, { signal, index, probe, onOpen, onLines }) {
	let [next, probed, hadEvents] = [index, null, false];
	for (;;) {
		const before = probed;
		probed = probe && holdPermit().aborted ? (await read(probe, { signal })).index : null;
		if (probed === null || probed !== before || hadEvents) {
			hadEvents = false;
			await readStream(`${path}&index=${next}${needsStale() ? '&stale' : ''}`, signal, onOpen, lines => {
				next = Math.max(next, (lines.findLast(line => line.Index)?.Index ?? 0) + 1);
				hadEvents ||= lines.some(line => line.Events?.length);
				return onLines(lines);
			});
		}
		await pause(POLL_MS, signal);
	}
}

/** Reads a stream of JSON documents, one a line. Returns once this window must close it, and throws if it ends otherwise. */
async function readStream(path, signal, onOpen, onLines) {
	const closing = new AbortController();
	const reply = await request('GET', path, { signal: AbortSignal.any([signal, closing.signal]) });
	if (reply.status === 403) throw await denial('GET', path);
	if (!reply.ok) throw new Refused(reply.status, `The server answered: ${await reply.text()}.`);
	onOpen?.();
	const close = () => setTimeout(() => closing.abort(), READ_MS);
	if (holdPermit().aborted) close();
	else holdPermit().addEventListener('abort', close, { signal: closing.signal });
	const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
	let rest = '';
	try {
		for (;;) {
			const { value, done } = await reader.read().catch(() => ({ done: true }));
			if (done) break;
			const lines = (rest + value).split('\n');
			rest = lines.pop();
			const documents = lines.filter(line => line.length > 2).map(line => JSON.parse(line));
			if (documents.length) await onLines(documents);
		}
		if (closing.signal.aborted) return;
		if (!signal.aborted) doubt();
		throw new Refused(0, 'The stream of changes has ended.');
	} finally {
		closing.abort();
	}
}
