// Asks the server for its health, and says in the bar and the banner how far the page can be trusted.

import { get, link, pause, serverNow, whileShown } from './api.js';
import { fill, h } from './dom.js';
import { panels } from './panel.js';

/** @typedef {{ Name: string, Severity: string, Cause: string }} Condition */

const EVERY_MS = 2000;
/** The least pause between two requests, when other requests fail. */
const SOON_MS = 250;
/** A server answers this from memory. One that takes longer counts as not answering. */
const TIMEOUT_MS = 10000;
/** The wait for that answer after which the page no longer calls itself live. */
const LATE_MS = 2000;
let isLate = false;

/** @type {Record<string, [string, string]>} */
const OF_LINK = {
	connecting: ['', 'Loading …'], silent: ['bad', 'Not connected'], leaderless: ['bad', 'No leader'],
	unavailable: ['bad', 'Unavailable'], behind: ['warn', 'Out of date'],
};

/**
 * Returns the word for the process that serves the page.
 * @param {{ Agent?: boolean } | null | undefined} relay
 */
export const roleOf = relay => (!relay ? 'server' : relay.Agent ? 'agent' : 'relay');

/**
 * Returns the link's status and fault for the reply of Holdfast.Health.
 * @param {{ Conditions: Condition[] | null, Relay?: { Agent?: boolean } }} health
 * @returns {[string, string]}
 */
function statusOf({ Conditions: conditions, Relay: relay }) {
	const subject = `This ${roleOf(relay)}`;
	const worst = conditions?.find(one => one.Severity === 'unavailable');
	if (worst?.Name === 'no_leader') return ['leaderless', `${subject} knows no leader. Nothing can be changed until it does.`];
	if (worst) return ['unavailable', `${subject} is unavailable: ${worst.Cause}.`];
	const behind = conditions?.find(one => one.Name === 'behind');
	return behind ? ['behind', `${subject} is degraded: ${behind.Cause}.`] : ['good', ''];
}

/** @param {AbortSignal} turn */
async function probe(turn) {
	const before = link.status;
	const timer = setTimeout(() => { isLate = true; link.dispatchEvent(new Event('late')); }, LATE_MS);
	try {
		const health = await get('/v1/holdfast/health', { signal: turn, timeout: TIMEOUT_MS });
		link.health = health;
		[link.status, link.fault] = statusOf(health);
		if (!link.fault) link.goodAt = serverNow();
	} catch (error) {
		if (turn.aborted) throw error;
		Object.assign(link, { health: null, status: 'silent', fault: /** @type {Error} */ (error).message });
	} finally {
		clearTimeout(timer);
	}
	isLate = false;
	if (link.status !== before) link.dispatchEvent(new Event('change'));
	link.dispatchEvent(new Event('health'));
}

/**
 * Returns the kind of mark and the word for the whole page. It is "Live" only if every panel is.
 * @returns {[string, string]}
 */
function summary() {
	const states = [...panels.all].map(one => one.state);
	if (link.status !== 'good') return OF_LINK[link.status];
	if (isLate) return ['warn', 'No answer yet'];
	if (states.includes('failed')) return ['bad', 'Not loaded'];
	if (states.includes('stale')) return ['warn', 'Out of date'];
	if (states.includes('loading')) return ['', 'Loading …'];
	if (states.includes('missing')) return ['warn', 'Not found'];
	if (states.every(state => state === 'live')) return ['good', 'Live'];
	return states.every(state => state === 'refused') ? ['warn', 'Refused'] : ['warn', 'Partial'];
}

/**
 * Keeps the word in the bar and the banner current. Resolves once the server has answered or failed to.
 * @param {HTMLElement} word
 * @param {HTMLElement} banner
 * @returns {Promise<unknown>}
 */
export function watchLink(word, banner) {
	function draw() {
		const [kind, text] = summary();
		word.className = `mark ${kind}`;
		if (word.textContent !== text) word.textContent = text;
		fill(banner, link.fault, () => link.fault && h('p', null, link.fault, link.status === 'silent' && ' Reconnecting automatically.'));
	}
	link.addEventListener('health', draw);
	link.addEventListener('late', draw);
	// Between two views there is no panel, which does not make the page live.
	panels.addEventListener('change', () => queueMicrotask(draw));
	draw();
	whileShown(new AbortController().signal, async (/** @type {AbortSignal} */ turn) => {
		await probe(turn);
		const doubt = new AbortController();
		link.addEventListener('doubt', () => doubt.abort(), { signal: doubt.signal });
		// A change of the link ends the turn, but must not shorten the pause.
		await pause(EVERY_MS - SOON_MS, doubt.signal).catch(() => {});
		doubt.abort();
		await pause(SOON_MS, undefined);
	});
	return new Promise(resolve => { link.addEventListener('health', resolve, { once: true }); });
}
