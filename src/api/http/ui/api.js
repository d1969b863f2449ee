// Calls the server. All requests of the page go through here: the token, refusals, and whether the server answers.

import { refusal } from './rights.js';
import { holdPermit } from './windows.js';

const KEY = 'holdfast-token';
let token = sessionStorage.getItem(KEY) ?? '';

/** How the connection is: fires 'change'. `fault` is '' while all is well. */
export const link = Object.assign(new EventTarget(), { fault: '', since: 0 });

const LEADERLESS = 'The servers have no leader.';
const SILENT = 'The server does not answer.';
const UNSURE = 'The change may have been made: check before you retry.';

/** The longest wait for the head of a response, beyond the wait of a blocking query. */
const TIMEOUT_MS = 60000;
/** The pause between the requests of a window that may keep none open, and the time for which it reads a stream. */
const POLL_MS = 2500;
const READ_MS = 400;

// What a server answers by itself does not say that there is a leader again.
const isLocal = path => /^\/v1\/(metrics|agent|holdfast\/health)|[?&]stale/.test(path);

function report(fault, path = '') {
	if (link.fault === fault || (!fault && link.fault === LEADERLESS && isLocal(path))) return;
	if (fault && !link.fault) link.since = Date.now();
	link.fault = fault;
	link.dispatchEvent(new Event('change'));
}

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
	constructor(status, message, data) {
		super(message);
		Object.assign(this, { status, data });
	}
}

async function request(method, path, { body, signal, secret = token, timeout = TIMEOUT_MS } = {}) {
	// A browser resolves dots: a name in an address could send the request, and the token, to another call.
	if (/\/\.\.?([/?]|$)/.test(path)) throw new Refused(400, 'No name may be “.” or “..”.');
	const headers = secret ? { 'X-Nomad-Token': secret } : {};
	const late = new AbortController();
	const timer = setTimeout(() => late.abort(), timeout);
	let reply;
	try {
		reply = await fetch(path, {
			method, headers, body: body === undefined ? undefined : JSON.stringify(body), cache: 'no-store',
			signal: signal ? AbortSignal.any([signal, late.signal]) : late.signal,
		});
	} catch (error) {
		if (!signal?.aborted) report(SILENT);
		throw signal?.aborted ? error : new Refused(0, method === 'GET' ? SILENT : `${SILENT} ${UNSURE}`);
	} finally {
		clearTimeout(timer);
	}
	const date = Date.parse(reply.headers.get('Date'));
	if (date) skew = Math.abs(date - Date.now()) > 2500 ? date - Date.now() : 0;
	return reply;
}

/** One call. Says {data, index, next, status}; `accept` lists codes that are no errors here. */
export async function call(method, path, options = {}) {
	const reply = await request(method, path, options);
	const text = await reply.text().catch(() => { throw new Refused(0, SILENT); });
	let data = null;
	if (reply.headers.get('Content-Type')?.startsWith('application/json') && text) data = JSON.parse(text);
	// A malformed node ID is a 400, and a 500 from Nomad.
	const status = /^node lookup failed/.test(text) ? 404 : reply.status;
	if (!reply.ok && !options.accept?.includes(status)) {
		const leaderless = status >= 500 && /no cluster leader|not ready to serve|no leader|not the leader/i.test(text);
		report(leaderless ? LEADERLESS : status === 502 ? SILENT : '', path);
		const message = status === 403 ? refusal(method, path, options.secret || token)
			: status === 404 ? 'Not found. It may have been removed.'
				: data?.Code === 'outcome_unknown' ? `The leader was lost before it answered. ${UNSURE}`
					: leaderless ? `${LEADERLESS} Nothing was changed.`
						: `The server answered: ${data?.Error ?? (text || `status ${status}`)}`;
		throw new Refused(status, message, data);
	}
	report('', path);
	return { data, status, index: Number(reply.headers.get('X-Nomad-Index')) || 0, next: reply.headers.get('X-Nomad-NextToken') ?? '' };
}

export const get = async (path, options) => (await call('GET', path, options)).data;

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
 * and tabs in the background would take them all. `step` gets the signal that ends its requests.
 */
export async function whileShown(signal, step, onError) {
	let wait = 500;
	while (!signal.aborted) {
		if (document.hidden) await new Promise(done => document.addEventListener('visibilitychange', done, { once: true }));
		const turn = new AbortController();
		const hide = () => { if (document.hidden) turn.abort(); };
		document.addEventListener('visibilitychange', hide);
		try {
			await step(AbortSignal.any([signal, turn.signal]));
			wait = 500;
		} catch (error) {
			if (signal.aborted) return;
			if (!turn.signal.aborted) {
				// What is refused stays refused: asking again would only fill the server's log.
				if (error.status >= 400 && error.status < 500 && error.status !== 429) { onError?.(error); return; }
				if (!(error instanceof Refused)) console.error(error);
				await pause(wait, signal).catch(() => {});
				wait = Math.min(wait * 2, 5000);
			}
		} finally {
			document.removeEventListener('visibilitychange', hide);
		}
	}
}

/** Asks for a leader while there is none, since a view without requests of its own would never learn of the next one. */
export function awaitLeaders() {
	whileShown(new AbortController().signal, async turn => {
		if (link.fault === LEADERLESS) await call('GET', '/v1/namespaces?per_page=1', { signal: turn, accept: [403] });
		await pause(POLL_MS, turn);
	});
}

/**
 * Keeps up with a list or an item: by blocking queries of `wait` ms, or by polling if this window may keep no request open.
 * `onError` gets the refusal that ends the watch, `onFailure` every failed request.
 */
export function watch(path, { signal, onData, onError, onFailure = /** @type {(error: Error) => void} */ (() => {}), wait = 60000, rest = 0 }) {
	let index = 0;
	whileShown(signal, async turn => {
		const permit = holdPermit();
		const blocks = index > 0 && !permit.aborted;
		let reply;
		try {
			reply = await (blocks
				? call('GET', `${path}${path.includes('?') ? '&' : '?'}index=${index}&wait=${wait}ms`, { signal: AbortSignal.any([turn, permit]), timeout: wait + TIMEOUT_MS })
				: call('GET', path, { signal: turn }));
		} catch (error) {
			index = 0;
			if (blocks && permit.aborted) return;
			if (!turn.aborted) onFailure(error);
			throw error;
		}
		// After a restore from a snapshot the index may be lower than before.
		index = reply.index < index ? 0 : reply.index;
		onData(reply.data);
		await pause(permit.aborted ? Math.max(rest, POLL_MS) : rest, turn);
	}, onError);
}

/**
 * Follows the event stream from `index` on, until it fails. `onLines` gets many of its JSON documents at once.
 *
 * A window that may keep no request open reads the stream briefly and closes it again. `probe` names a list whose index
 * changes with every event of interest: while it stays the same, such a window does not open the stream at all.
 */
export async function follow(path, { signal, index, probe, onLines }) {
	let [next, probed, hadEvents] = [index, null, false];
	for (;;) {
		const before = probed;
		probed = probe && holdPermit().aborted ? (await call('GET', probe, { signal })).index : null;
		if (probed === null || probed !== before || hadEvents) {
			hadEvents = false;
			await readStream(`${path}&index=${next}`, signal, lines => {
				next = Math.max(next, (lines.findLast(line => line.Index)?.Index ?? 0) + 1);
				hadEvents ||= lines.some(line => line.Events?.length);
				return onLines(lines);
			});
		}
		await pause(POLL_MS, signal);
	}
}

/** Reads a stream of JSON documents, one a line. Returns once this window must close it, and throws if it ends otherwise. */
async function readStream(path, signal, onLines) {
	const closing = new AbortController();
	const reply = await request('GET', path, { signal: AbortSignal.any([signal, closing.signal]) });
	if (!reply.ok) throw new Refused(reply.status, reply.status === 403 ? refusal('GET', path, token) : `The server answered: ${await reply.text()}`);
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
			const read = lines.filter(line => line.length > 2).map(line => JSON.parse(line));
			if (read.length) await onLines(read);
		}
		if (!closing.signal.aborted) throw new Refused(0, 'The stream ended.');
	} finally {
		closing.abort();
	}
}
