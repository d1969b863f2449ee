// The list of services, and the instances of one service.

import { command, crumbs, h, mark, table } from '../dom.js';
import { matching } from '../list.js';
import { session, spaced } from '../session.js';
import { count, plural } from '../words.js';
import { addressOf, instanceTable, isNomad, serviceLink, tagList, watchList } from './instances.js';

/**
 * @typedef {import('./instances.js').Instance} Instance
 * @typedef {{ ServiceName: string, Namespace: string, Tags: string[] | null, Listed?: number, Unlisted?: number }} Service
 * @typedef {{ root: Element, parts: string[], signal: AbortSignal }} View
 */

/** The number of rows that a table shows at most. The search finds the others. */
const ROWS_MAX = 500;

const order = new Intl.Collator('en', { numeric: true });

/** @param {View} view */
export const services = view => (view.parts[0] ? oneService(view) : allServices(view));

/**
 * Adds a search field and a table to the view. Returns the arguments for `watchList`, and `show`, which takes all rows.
 * @template T
 * @param {View} view
 * @param {{ el: HTMLElement, show: (rows: T[]) => void }} list
 * @param {{ noun: string, placeholder: string, empty: string, textOf: (row: T) => unknown[] }} words
 */
function searchable({ root, signal }, list, { noun, placeholder, empty, textOf }) {
	/** @type {{ row: T, text: string }[] | null} */
	let all = null;
	const field = h('input', { type: 'search', placeholder, 'aria-label': `Search ${noun}s`, oninput: draw });
	const status = h('p', { class: 'found', role: 'status' }, 'Loading …');
	const none = h('p', { class: 'empty', hidden: true });
	const box = h('div', null, list.el, none);
	list.el.hidden = true;
	root.append(h('div', { class: 'tools' }, field, status), box);

	function draw() {
		if (!all) return;
		/** @type {typeof all} */
		const found = matching(all, field.value);
		list.show(found.slice(0, ROWS_MAX).map(one => one.row));
		list.el.hidden = !found.length;
		none.hidden = found.length > 0;
		none.textContent = all.length ? `No matching ${noun}s.` : empty;
		const text = `${count(found.length)} of ${plural(all.length, noun)}${found.length > ROWS_MAX ? `, the first ${ROWS_MAX} shown` : ''}`;
		if (status.textContent !== text) status.textContent = text;
	}

	/** @param {T[]} rows */
	function show(rows) {
		all = rows.map(row => ({ row, text: textOf(row).flat().join('\n').toLowerCase() }));
		draw();
	}
	return { signal, box, status, show };
}

/** @param {Service} service */
function health({ Listed: listed, Unlisted: unlisted }) {
	if (listed === undefined) return 'unknown';
	return !listed ? mark('bad', 'unavailable') : unlisted ? mark('warn', 'degraded') : mark('good', 'healthy');
}

/** @param {View} view */
function allServices(view) {
	const list = table('Services', ['Service', 'Status', ['Healthy', 'num'], ['Unhealthy', 'num'], ['Tags', 'wide']]);
	/** @param {Service} one */
	const cells = one => [serviceLink(one), health(one), ...[one.Listed, one.Unlisted].map(n => (n === undefined ? '–' : count(n))), tagList(one.Tags)];
	/** @param {Service} one */
	const keyOf = one => one.ServiceName;
	/** @param {Service[]} rows */
	const show = rows => list.show(rows, keyOf, cells, undefined);
	view.root.append(h('h1', null, 'Services'));
	const shown = searchable(view, { el: list.el, show }, {
		noun: 'service',
		placeholder: 'Name or tag',
		empty: `No services in the namespace ${session.namespace}. Nodes publish them: see holdfast-services(7).`,
		textOf: one => [one.ServiceName, one.Tags],
	});
	/** @param {{ Namespace: string, Services: Service[] }[]} groups */
	const fromNomad = groups => shown.show(groups.flatMap(({ Namespace, Services }) => Services.map(one => ({ ...one, Namespace })))
		.sort((a, b) => order.compare(a.ServiceName, b.ServiceName)));
	if (isNomad()) watchList(spaced('/v1/services'), shown, fromNomad);
	else watchList(spaced('/v1/holdfast/services'), shown, shown.show);
	return 'Services';
}

/** @param {View} view */
function oneService(view) {
	const [name] = view.parts;
	const list = instanceTable('Instances', 'Node', one => h('a', { href: `/ui/clients/${encodeURIComponent(one.NodeID)}` }, one.NodeName || one.NodeID.slice(0, 8)));
	view.root.append(crumbs('/ui/services', 'Services'), h('div', { class: 'title' }, h('h1', null, name)));
	const shown = searchable(view, list, {
		noun: 'instance',
		placeholder: 'Node, address, status or tag',
		empty: `The namespace ${session.namespace} has no service of this name.`,
		textOf: one => [one.NodeName, one.NodeID, addressOf(one), one.Status, one.Reason, one.Tags],
	});
	// The name comes from the address, which a stranger may have sent: offer only a command that is safe to paste.
	const words = session.namespace === 'default' ? [name] : [`--namespace ${session.namespace}`, name];
	if ([name, session.namespace].every(word => /^\w[\w-]*$/.test(word))) {
		view.root.append(h('p', { class: 'shell' }, 'From a shell: ', command(`holdfast service info ${words.join(' ')}`)));
	}
	/** @param {Instance} one */
	const rank = one => (one.Status === 'passing' ? 1 : 0);
	/** @param {Instance[]} rows */
	const onData = rows => shown.show(rows.sort((a, b) => rank(a) - rank(b) || order.compare(a.NodeName ?? '', b.NodeName ?? '') || a.Port - b.Port));
	const key = encodeURIComponent(name);
	watchList(spaced(isNomad() ? `/v1/service/${key}` : `/v1/holdfast/service-instances?name=${key}`), shown, onData);
	return name;
}
