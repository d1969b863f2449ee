// A table of any length: only the rows that can be seen exist. Arrow keys, Page Up, Page Down, Home and End move.

import { h } from './dom.js';

/** The items whose `text` has all words. Its first line is the name, and an item with exactly that name comes first. */
export function matching(items, text) {
	const name = text.trim().toLowerCase();
	const words = name.split(/\s+/);
	const [exact, others] = [[], []];
	for (const one of items) if (words.every(word => one.text.includes(word))) (name && one.text.split('\n', 1)[0] === name ? exact : others).push(one);
	return exact.concat(others);
}

/** `cells(item)` gives what stands in a row's cells, `heads` are [title, class]. */
export function virtual({ label, heads, cells, keyOf }) {
	const space = h('div', { class: 'v-space', role: 'rowgroup' });
	const head = h('div', { class: 'v-row v-head', role: 'row' }, heads.map(([title, kind]) => h('div', { role: 'columnheader', class: kind }, title)));
	const nothing = h('p', { class: 'empty', hidden: true });
	const box = h('div', { class: 'v-box', tabindex: 0, role: 'table', 'aria-label': label, onscroll: later, onkeydown: move }, head, space, nothing);
	const rows = new Map();
	let items = [];
	let high = 0;
	let frame = 0;

	function later() {
		frame ||= requestAnimationFrame(() => { frame = 0; draw(); });
	}

	function draw() {
		high ||= parseFloat(getComputedStyle(box).getPropertyValue('--row')) || 30;
		space.style.height = `${items.length * high}px`;
		const from = Math.max(0, Math.floor(box.scrollTop / high) - 8);
		const to = Math.min(items.length, Math.ceil((box.scrollTop + box.clientHeight) / high) + 8);
		const wanted = new Map();
		for (let at = from; at < to; at += 1) wanted.set(keyOf(items[at]), at);
		for (const [key, row] of rows) {
			if (!wanted.has(key)) { row.remove(); rows.delete(key); }
		}
		let last = null;
		for (const [key, at] of wanted) {
			let row = rows.get(key);
			if (row?.item !== items[at]) {
				const held = row?.contains(document.activeElement);
				row ??= h('div', { class: 'v-row', role: 'row' });
				row.item = items[at];
				row.replaceChildren(...cells(items[at]).map((cell, nth) => h('div', { role: 'cell', class: heads[nth][1] }, cell)));
				rows.set(key, row);
				if (held) row.querySelector('a, button')?.focus({ preventScroll: true });
			}
			row.style.transform = `translateY(${at * high}px)`;
			row.ariaRowIndex = at + 2;
			// The order of the elements is the order of the Tab key.
			if (!row.parentNode || row.previousSibling !== last) space.insertBefore(row, last ? last.nextSibling : space.firstChild);
			last = row;
		}
	}

	function move(event) {
		const page = Math.floor(box.clientHeight / high) - 2;
		const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
		const step = steps[event.key];
		if (step === undefined || !items.length || event.ctrlKey || event.metaKey) return;
		event.preventDefault();
		const held = document.activeElement.closest('.v-row');
		const now = held && space.contains(held) ? items.indexOf(held.item) : step > 0 ? -1 : items.length;
		const at = Math.min(items.length - 1, Math.max(0, now + step));
		const top = at * high;
		const room = box.clientHeight - head.offsetHeight;
		if (top < box.scrollTop) box.scrollTop = top;
		else if (top + high > box.scrollTop + room) box.scrollTop = top + high - room;
		draw();
		rows.get(keyOf(items[at]))?.querySelector('a, button')?.focus({ preventScroll: true });
	}

	new ResizeObserver(() => { high = 0; draw(); }).observe(box);

	return {
		el: box,
		/** So many rows are about to come on top: what is being read stays where it is. */
		keep(added) {
			if (box.scrollTop > high) { space.style.height = `${(items.length + added) * high}px`; box.scrollTop += added * high; }
		},
		show(next, why) {
			items = next;
			box.ariaRowCount = next.length + 1;
			nothing.hidden = next.length > 0;
			nothing.textContent = why;
			draw();
		},
	};
}
