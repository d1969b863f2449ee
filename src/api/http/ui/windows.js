// Decides which windows may keep a request open. A browser has six connections to a server for all of its windows, and a
// view keeps up to two open. The two visible windows that were used last may do so; the others poll.

const HOLDERS = 2;
const HEARTBEAT_MS = 2000;
/** A window that has been silent for so long has crashed or is frozen. */
const EXPIRY_MS = 10000;

/**
 * @typedef {object} Announcement
 * @property {number} id Identifies the window.
 * @property {number} usedAt When the window was last opened, shown or focused, in ms since the epoch; 0 while it is hidden.
 */

// Web Locks would be simpler, but browsers withhold them from pages that are served without TLS.
const channel = new BroadcastChannel('holdfast-windows');

/** @type {Announcement} */
const own = { id: Math.random(), usedAt: 0 };

/** @type {Map<number, Announcement & {heardAt: number}>} */
const others = new Map();

let permit = new AbortController();

/**
 * Returns a signal that aborts when this window must close its open requests. It is aborted already if the window may
 * keep none open.
 * @returns {AbortSignal}
 */
export const holdPermit = () => permit.signal;

/** Grants or withdraws this window's permit, by its rank among the visible windows. */
function rank() {
	for (const [id, other] of others) {
		if (performance.now() - other.heardAt > EXPIRY_MS) others.delete(id);
	}
	const ahead = [...others.values()].filter(other => (other.usedAt - own.usedAt || other.id - own.id) > 0);
	if (ahead.length >= HOLDERS) permit.abort();
	else if (permit.signal.aborted) permit = new AbortController();
}

/** Tells the other windows about this one. */
function announce() {
	channel.postMessage(own);
	rank();
}

/** Moves this window to the front of the ranking, or out of it if it is hidden. */
function noteUse() {
	own.usedAt = document.hidden ? 0 : Date.now();
	announce();
}

channel.addEventListener('message', (/** @type {MessageEvent<Announcement>} */ { data }) => {
	if (data.usedAt) others.set(data.id, { ...data, heardAt: performance.now() });
	else others.delete(data.id);
	rank();
});
document.addEventListener('visibilitychange', noteUse);
addEventListener('focus', noteUse);
setInterval(() => { if (own.usedAt) announce(); }, HEARTBEAT_MS);
noteUse();
