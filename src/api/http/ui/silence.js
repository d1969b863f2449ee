// The nodes that are ready although their agent is silent or stopped. That changes without an event, so it is polled.

import { pause, read, whileShown } from './api.js';
import { isNomad } from './services/instances.js';

/** @typedef {{ ID: string, Name: string, Silence: string, Since: number }} SilentNode */

const POLL_MS = 2000;

/**
 * Keeps up with the silent nodes. A poll asks for one row, and for the others only if the index has changed.
 * @param {AbortSignal} signal
 * @param {{ prefix?: string, most?: number }} limits The start of the IDs, and the number of rows; 0 for all.
 * @param {(nodes: SilentNode[] | null) => void} onNodes Gets null while the nodes cannot be had.
 */
export function watchSilence(signal, { prefix = '', most = 0 }, onNodes) {
	if (isNomad()) {
		onNodes([]);
		return;
	}
	let seen = -1;
	whileShown(signal, async (/** @type {AbortSignal} */ turn) => {
		/** @param {number} rows */
		const page = rows => read(`/v1/holdfast/silent-nodes?prefix=${encodeURIComponent(prefix)}&per_page=${rows}`, { signal: turn });
		const first = await page(1);
		if (first.index !== seen) {
			const reply = first.next ? await page(most) : first;
			turn.throwIfAborted();
			seen = reply.index;
			onNodes(reply.data ?? []);
		}
		await pause(POLL_MS, turn);
	}, () => {
		seen = -1;
		onNodes(null);
	});
}
