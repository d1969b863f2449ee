// The list of services, and the instances of one service.

import { command, crumbs, h, table } from '../dom.js';
import { matching } from '../list.js';
import { Panel, stateMark } from '../panel.js';
import { session, spaced } from '../session.js';
import { count, plural } from '../words.js';
import { checkTable, conditionTable, owned } from './checks.js';
import { addressOf, instanceTable, isNomad, ownChecks, serviceLink, tagList } from './instances.js';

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
 * Adds a search field and a table to the view. Returns a function that keeps them current from a path, whose answer
 * `rowsOf` converts.
 * @template T
 * @param {View} view
 * @param {{ el: HTMLElement, show: (rows: T[]) => void }} list
 * @param {{ noun: string, placeholder: string, empty: string, textOf: (row: T) => unknown[] }} words
 */
function searchable({ root, signal }, list, { noun, placeholder, empty, textOf }) {
	/** @type {{ row: T, text: string }[]} */
	let all = [];
	const field = h('input', { type: 'search', placeholder, 'aria-label': `Search ${noun}s`, oninput: draw });
	const status = h('p', { class: 'found', role: 'status' });
	const none = h('p', { class: 'empty' });
	const panel = new Panel({ signal, what: `${noun}s`, draw }, h('div', { class: 'tools' }, field, status), list.el, none);
	root.append(panel.el);

	function draw() {
		/** @type {typeof all} */
		const found = matching(all, field.value);
		list.show(found.slice(0, ROWS_MAX).map(one => one.row));
		list.el.hidden = !found.length;
		none.hidden = found.length > 0;
		none.textContent = all.length ? `No matching ${noun}s.` : panel.none(empty);
		const text = `${count(found.length)} of ${plural(all.length, noun)}${found.length > ROWS_MAX ? `, the first ${ROWS_MAX} shown` : ''}`;
		if (status.textContent !== text) status.textContent = text;
	}

	return (/** @type {string} */ path, /** @type {(data: any) => T[]} */ rowsOf) => panel.watch(spaced(path), data => {
		all = rowsOf(data).map(row => ({ row, text: textOf(row).flat().join('\n').toLowerCase() }));
	}, { rest: 500 });
}

/** @param {Service} service */
function health({ Listed: listed, Unlisted: unlisted }) {
	if (listed === undefined) return 'unknown';
	return !listed ? stateMark('bad', 'unavailable') : unlisted ? stateMark('warn', 'degraded') : stateMark('good', 'healthy');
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
	const follow = searchable(view, { el: list.el, show }, {
		noun: 'service',
		placeholder: 'Name or tag',
		empty: `No services in the namespace ${session.namespace}. Nodes publish them: see holdfast-services(7).`,
		textOf: one => [one.ServiceName, one.Tags],
	});
	/** @param {{ Namespace: string, Services: Service[] }[]} groups */
	const fromNomad = groups => groups.flatMap(({ Namespace, Services }) => Services.map(one => ({ ...one, Namespace })))
		.sort((a, b) => order.compare(a.ServiceName, b.ServiceName));
	if (isNomad()) follow('/v1/services', fromNomad);
	else follow('/v1/holdfast/services', rows => rows);
	return 'Services';
}

/** @param {View} view */
function oneService(view) {
	const [name] = view.parts;
	const list = instanceTable('Instances', 'Node', one => h('a', { href: `/ui/clients/${encodeURIComponent(one.NodeID)}` }, one.NodeName || one.NodeID.slice(0, 8)));
	view.root.append(crumbs('/ui/services', 'Services'), h('div', { class: 'title' }, h('h1', null, name)));
	const [checks, conditions] = [checkTable('Checks'), conditionTable()];
	/** @param {Instance[]} rows */
	function show(rows) {
		const nodes = [...new Map(rows.map(one => [one.NodeID, one])).values()];
		const ofNodes = nodes.flatMap(one => owned(one.NodeID, `node ${one.NodeName}`, one.Checks?.filter(check => check.OfNode)));
		list.show(rows);
		checks.show([...ofNodes, ...rows.flatMap(one => ownChecks(one, one.NodeName ?? ''))]);
		conditions.show(nodes.flatMap(one => owned(one.NodeID, `node ${one.NodeName}`, one.Conditions)));
	}
	const follow = searchable(view, { el: h('div', null, list.el, conditions.el, checks.el), show }, {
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
	const inOrder = rows => rows.sort((a, b) => rank(a) - rank(b) || order.compare(a.NodeName ?? '', b.NodeName ?? '') || a.Port - b.Port);
	const key = encodeURIComponent(name);
	follow(isNomad() ? `/v1/service/${key}` : `/v1/holdfast/service-instances?name=${key}`, inOrder);
	return name;
}
