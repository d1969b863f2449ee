// Search fields. Their text is in the address, so that it survives a click and Back, and a link starts without it.

import { pause, read } from './api.js';
import { fill, h, remember } from './dom.js';
import { Panel } from './panel.js';

const ROWS_MAX = 200;
const POLL_MS = 5000;

/**
 * A list that the servers search.
 * @template Row
 * @typedef {{ path: string, field: string, nameOf: (row: Row) => string }} Source
 */

/**
 * @param {string} label
 * @param {string} placeholder
 * @param {() => void} onChange
 * @param {string} name The parameter of the address.
 * @returns {HTMLInputElement}
 */
export function searchField(label, placeholder, onChange, name = 'q') {
	const value = new URLSearchParams(location.search).get(name) ?? '';
	const field = h('input', { type: 'search', value, placeholder, 'aria-label': label, oninput() { remember(name, field.value); onChange(); } });
	return field;
}

/**
 * Returns an address that keeps the search which is shown.
 * @param {string} href An address without a query.
 */
export function withSearch(href) {
	const q = new URLSearchParams(location.search).get('q');
	return q ? `${href}?${new URLSearchParams({ q })}` : href;
}

/**
 * Reads the rows whose names contain a text in any letter case. First comes the whole name, and then those names whose
 * last part it is.
 * @template Row
 * @param {Source<Row>} source
 * @param {string} wanted
 * @param {AbortSignal} signal
 * @returns {Promise<{ rows: Row[], hasMore: boolean, isStale: boolean, untilChanged: () => Promise<void> }>} The last waits
 *   for a change of the list, since a search costs the servers a pass over all of it.
 */
export async function findRows({ path, field, nameOf }, wanted, signal) {
	const literal = wanted.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');
	/** @param {string} pattern */
	function page(pattern) {
		const query = new URLSearchParams({ per_page: String(ROWS_MAX + 1), ...wanted && { filter: `${field} matches ${JSON.stringify(`(?i)${pattern}`)}` } });
		return read(`${path}${path.includes('?') ? '&' : '?'}${query}`, { signal });
	}
	// The user may still be typing.
	await pause(wanted ? 150 : 0, signal);
	const reply = await page(literal);
	/** @type {Row[]} */
	let rows = reply.data ?? [];
	const hasMore = Boolean(reply.next) || rows.length > ROWS_MAX;
	if (hasMore && wanted) {
		const exact = await Promise.all([`^${literal}$`, `/${literal}$`].map(page));
		rows = [...new Map([...exact.flatMap(one => one.data ?? []), ...rows].map(row => [nameOf(row), row])).values()];
	}
	signal.throwIfAborted();
	const lower = wanted.toLowerCase();
	/** @param {Row} row */
	const rank = row => (nameOf(row).toLowerCase() === lower ? 0 : nameOf(row).toLowerCase().endsWith(`/${lower}`) ? 1 : 2);
	if (wanted) rows.sort((a, b) => rank(a) - rank(b));
	async function untilChanged() {
		const probe = new URL(path, location.href);
		probe.searchParams.delete('newest');
		probe.searchParams.set('per_page', '1');
		do await pause(POLL_MS, signal); while (!reply.isStale && (await read(probe.pathname + probe.search, { signal })).index === reply.index);
	}
	return { rows: rows.slice(0, ROWS_MAX), hasMore, isStale: reply.isStale, untilChanged };
}

/** The last result, which the next view shows at once, so that the list does not move when one of its links is clicked. */
let last = { key: '', names: /** @type {string[]} */ ([]), hasMore: false };

/**
 * Returns a search field and the place of its results, which replace a panel while the field has a text.
 * @template Row
 * @param {Source<Row> & { what: string, only: string, placeholder: string, link: (name: string) => Element }} source
 * @param {Panel} whole
 * @param {AbortSignal} signal
 */
export function nameSearch(source, whole, signal) {
	const field = searchField(`Search ${source.what}`, source.placeholder, search);
	const el = h('div');
	let searching = new AbortController();

	function search() {
		searching.abort();
		searching = new AbortController();
		const wanted = field.value.trim();
		whole.el.hidden = wanted !== '';
		el.replaceChildren(wanted && matches(wanted, AbortSignal.any([signal, searching.signal])));
	}

	/**
	 * @param {string} wanted
	 * @param {AbortSignal} ended
	 */
	function matches(wanted, ended) {
		const key = JSON.stringify([source.path, wanted]);
		const box = h('div');
		const panel = new Panel({ signal: ended, what: `matching ${source.what}`, only: source.only, draw }, box);
		function draw() {
			const { names, hasMore } = last;
			const summary = names.length ? `${names.length}${hasMore ? ' or more' : ''} found` : panel.none(`No matching ${source.what}.`);
			fill(box, [summary, names], () => [h('p', { class: 'quiet', role: 'status' }, summary),
				h('ul', { class: 'tree' }, names.map(name => h('li', null, source.link(name))))]);
		}
		if (last.key === key) {
			panel.keep();
			draw();
		}
		panel.run(async turn => {
			const { rows, hasMore, isStale, untilChanged } = await findRows(source, wanted, turn);
			last = { key, names: rows.map(source.nameOf), hasMore };
			panel.loaded({ isStale });
			await untilChanged();
		});
		return panel.el;
	}

	search();
	return { field, el };
}
