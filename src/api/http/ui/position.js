// Returns to the position in a list on Back and Forward. The browser cannot, since the rows come after the address.

import { panels } from './panel.js';

const ADDRESSES_MAX = 100;

/**
 * For each address, how far the window was scrolled, and how far a list that scrolls by itself.
 * @type {Map<string, [number, number]>}
 */
const positions = new Map();
history.scrollRestoration = 'manual';

const ownScroller = () => document.querySelector('.v-box');

/** @param {string} address The address of the view that is about to be replaced. */
export function keepPosition(address) {
	positions.delete(address);
	positions.set(address, [scrollY, ownScroller()?.scrollTop ?? 0]);
	if (positions.size > ADDRESSES_MAX) positions.delete([...positions.keys()][0]);
}

/**
 * Scrolls to the kept position, and again whenever a panel changes, until it is reached or the user acts.
 * @param {string} address
 * @param {AbortSignal} shown
 */
export function restorePosition(address, shown) {
	const [top, inner] = positions.get(address) ?? [0, 0];
	const done = new AbortController();
	const signal = AbortSignal.any([shown, done.signal]);
	function scroll() {
		const list = ownScroller();
		scrollTo(0, top);
		if (list) list.scrollTop = inner;
		if (scrollY >= top - 1 && (list?.scrollTop ?? 0) >= inner - 1) done.abort();
	}
	for (const type of ['wheel', 'pointerdown', 'keydown']) addEventListener(type, () => done.abort(), { signal });
	panels.addEventListener('change', scroll, { signal });
	scroll();
}
