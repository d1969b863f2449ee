// Calls the server. All requests of the page go through here: the token, refusals, and whether the server answers.

import { refusal } from './rights.js';

const KEY = 'holdfast-token';
let token = sessionStorage.getItem(KEY) ?? '';

/** How the connection is: fires 'change'. `fault` is '' while all is well. */
export const link = Object.assign(new EventTarget(), { fault: '', since: 0 });

const LEADERLESS = 'The servers have no leader.';
const SILENT = 'The server does not answer.';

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

async function request(method, path, { body, signal, secret = token } = {}) {
	// A browser resolves dots: a name in an address could send the request, and the token, to another call.
	if (/\/\.\.?([/?]|$)/.test(path)) throw new Refused(400, 'No name may be “.” or “..”.');
	const headers = secret ? { 'X-Nomad-Token': secret } : {};
	let reply;
	try {
		reply = await fetch(path, { method, headers, signal, body: body === undefined ? undefined : JSON.stringify(body), cache: 'no-store' });
	} catch (error) {
		if (!signal?.aborted) report(SILENT);
		throw signal?.aborted ? error : new Refused(0, SILENT);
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
			: status === 404 ? 'There is nothing of this name. It may have been removed.'
				: leaderless ? `${LEADERLESS} Nothing was changed.`
					: data?.Code === 'outcome_unknown' ? 'The leader was lost before it answered. The change may have been made: look before you repeat it.'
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

/** Keeps up with a list or an item by blocking queries. */
export function watch(path, { signal, onData, onError, wait = '60s', rest = 0 }) {
	let index = 0;
	whileShown(signal, async turn => {
		const query = index ? `${path.includes('?') ? '&' : '?'}index=${index}&wait=${wait}` : '';
		let reply;
		try {
			reply = await call('GET', path + query, { signal: turn });
		} catch (error) {
			if (!turn.aborted) index = 0;
			throw error;
		}
		// After a restore from a snapshot the index may be lower than before.
		index = reply.index < index ? 0 : reply.index;
		onData(reply.data);
		if (rest) await pause(rest, turn);
	}, onError);
}

/** Reads the event stream, a JSON document a line, until it ends. `onLines` gets many at once. */
export async function stream(path, { signal, onOpen, onLines }) {
	const reply = await request('GET', path, { signal });
	if (!reply.ok) throw new Refused(reply.status, reply.status === 403 ? refusal('GET', path, token) : `The server answered: ${await reply.text()}`);
	onOpen?.();
	const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
	let rest = '';
	for (;;) {
		const { value, done } = await reader.read().catch(() => ({ done: true }));
		if (done) break;
		const lines = (rest + value).split('\n');
		rest = lines.pop();
		const read = lines.filter(line => line.length > 2).map(line => JSON.parse(line));
		if (read.length) onLines(read);
	}
	throw new Refused(0, 'The stream ended.');
}
