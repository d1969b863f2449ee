// The nodes that are ready although their agent is silent or stopped, or a check of their own fails. Neither has an
// event, so both are polled.

import { pause, read, whileShown } from './api.js';
import { isNomad } from './services/instances.js';

/**
 * @typedef {{ ID: string, Name: string, Silence: string, Since: number }} SilentNode
 * @typedef {{ ID: string, Name: string, Check: string, Status: string }} FailingNode
 */

const POLL_MS = 2000;

/**
 * Returns a function that keeps up with a list. A poll asks for one row, and for the others only if the index has
 * changed. The function takes the start of the IDs, the number of rows, which is 0 for all, and a filter. `onNodes` gets
 * null and the reason while the nodes cannot be had.
 * @template Row
 * @param {string} path
 * @returns {(signal: AbortSignal, limits: { prefix?: string, most?: number, filter?: string },
 *   onNodes: (nodes: Row[] | null, failure?: import('./panel.js').Failure) => void) => void}
 */
const watcherOf = path => (signal, { prefix = '', most = 0, filter = '' }, onNodes) => {
	if (isNomad()) {
		onNodes([]);
		return;
	}
	let seen = -1;
	whileShown(signal, async (/** @type {AbortSignal} */ turn) => {
		/** @param {number} rows */
		const page = rows => read(`${path}?${new URLSearchParams({ prefix, per_page: String(rows), filter })}`, { signal: turn });
		const first = await page(1);
		if (first.index !== seen) {
			const reply = first.next ? await page(most) : first;
			turn.throwIfAborted();
			seen = reply.index;
			onNodes(reply.data ?? []);
		}
		await pause(POLL_MS, turn);
	}, (/** @type {import('./panel.js').Failure} */ failure) => {
		seen = -1;
		onNodes(null, failure);
	});
};

/** @type {ReturnType<typeof watcherOf<SilentNode>>} */
export const watchSilence = watcherOf('/v1/holdfast/silent-nodes');

/** @type {ReturnType<typeof watcherOf<FailingNode>>} */
export const watchFailing = watcherOf('/v1/holdfast/failing-node-checks');
