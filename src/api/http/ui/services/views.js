// The list of services, and the instances of one service.

import { command, crumbs, h, remember, table } from '../dom.js';
import { matching } from '../list.js';
import { Panel, stateMark } from '../panel.js';
import { caller } from '../rights.js';
import { searchField } from '../search.js';
import { session, spaced } from '../session.js';
import { count, plural } from '../words.js';
import { checkTable, conditionTable, owned } from './checks.js';
import { groupsOf, healthOf, infoCommand, shareOf, stateOf } from './health.js';
import { BY_CONSUL, addressOf, checksOf, failingFirst, idOf, instanceTable, isNomad, metaOf, ownChecks, reasonOf, serviceLink, tagList } from './instances.js';
import { SERVERS, watchServers, withServers } from './servers.js';

/**
 * @typedef {import('./instances.js').Instance} Instance
 * @typedef {import('./health.js').Service} Service
 * @typedef {import('./health.js').Group} Group
 * @typedef {{ root: Element, parts: string[], query: URLSearchParams, signal: AbortSignal }} View
 */

/** The number of rows that a table shows at most. The search finds the others. */
const ROWS_MAX = 500;

/**
 * The filters, by their names in the address.
 * @type {[Group | '', string][]}
 */
const FILTERS = [['', 'All'], ['failing', 'Failing'], ['warning', 'Warning'], ['planned', 'Maintenance or drain']];

const order = new Intl.Collator('en', { numeric: true });

/** @param {View} view */
export const services = view => (view.parts[0] ? oneService(view) : allServices(view));

/**
 * Adds a search field, filters and a table to the view. Returns a function that keeps them current from a path, whose
 * answer `rowsOf` converts, together with the servers if the view shows them.
 * @template T
 * @param {View} view
 * @param {{ el: HTMLElement, show: (rows: T[]) => void }} list
 * @param {{ noun: string, placeholder: string, empty: string, textOf: (row: T) => unknown[], hasServers: boolean,
 *   share: (row: T, group: Group) => number }} words `share` is the part of a row that is in a group.
 */
function searchable({ root, query, signal }, list, { noun, placeholder, empty, textOf, hasServers, share }) {
	/** @type {{ row: T, text: string }[]} */
	let all = [];
	const field = searchField(`Search ${noun}s`, placeholder, draw);
	let chosen = FILTERS.find(([group]) => group === query.get('state') && !isNomad())?.[0] ?? '';
	const chips = FILTERS.map(([group, title]) => h('button', { class: 'chip', onclick: () => choose(group) }, title, h('span', { class: 'quiet' })));
	const filters = !isNomad() && h('div', { class: 'chips', role: 'group', 'aria-label': 'State of the instances' }, chips);
	const status = h('p', { class: 'found', role: 'status' });
	const none = h('p', { class: 'empty' });
	const panel = new Panel({ signal, what: `${noun}s`, only: caller.isConsul ? BY_CONSUL : '', draw }, h('div', { class: 'tools' }, field, filters, status), list.el, none);
	root.append(panel.el);

	/** @param {Group | ''} group */
	function choose(group) {
		chosen = group;
		remember('state', group);
		draw();
	}

	function draw() {
		/** @type {typeof all} */
		const matched = matching(all, field.value);
		/** @param {Group | ''} group */
		const within = group => matched.filter(one => !group || share(one.row, group) > 0);
		FILTERS.forEach(([group], at) => {
			chips[at].ariaPressed = String(group === chosen);
			chips[at].lastChild.textContent = ` ${count(within(group).length)}`;
		});
		const [found, group] = [within(chosen), chosen];
		if (group) found.sort((a, b) => share(b.row, group) - share(a.row, group));
		list.show(found.slice(0, ROWS_MAX).map(one => one.row));
		list.el.hidden = !found.length;
		none.hidden = found.length > 0;
		none.textContent = all.length ? `No matching ${noun}s.` : panel.none(empty);
		const text = `${count(found.length)} of ${plural(all.length, noun)}${found.length > ROWS_MAX ? `, the first ${ROWS_MAX} shown` : ''}`;
		if (status.textContent !== text) status.textContent = text;
	}

	// A token of Consul cannot list the namespaces, but reads only in the one of Consul's catalog.
	const scoped = (/** @type {string} */ path) => (caller.isConsul || query.has('any') ? `${path}${path.includes('?') ? '&' : '?'}namespace=*` : spaced(path));
	return (/** @type {string} */ path, /** @type {(data: any, servers: Instance[]) => T[]} */ rowsOf) => {
		const known = { data: [], servers: /** @type {Instance[]} */ ([]) };
		const convert = () => { all = rowsOf(known.data, known.servers).map(row => ({ row, text: textOf(row).flat().join('\n').toLowerCase() })); };
		panel.watch(scoped(path), data => { known.data = data; convert(); }, { rest: 500 });
		if (hasServers) watchServers(session.namespace, signal, servers => { known.servers = servers; convert(); draw(); });
	};
}

/** @param {View} view */
function allServices(view) {
	const list = table('Services', ['Service', 'Status', ['Passing', 'num'], ['Warning', 'num'], ['Failing', 'num'], ['Maintenance or drain', 'num'], ['Tags', 'wide']]);
	/** @param {Service} one */
	function cells(one) {
		const { warning, failing, planned } = groupsOf(one);
		const numbers = [(one.Listed ?? 0) - warning, warning, failing, planned].map(number => (one.Listed === undefined ? '–' : count(number)));
		return [[serviceLink(one), one.Namespace !== session.namespace && h('small', { class: 'quiet' }, one.Namespace)], one.Listed === undefined ? 'unknown' : stateMark(...healthOf(one)), ...numbers, tagList(one.Tags)];
	}
	/** @param {Service} one */
	const keyOf = one => `${one.Namespace}/${one.ServiceName}`;
	/** @param {Service[]} rows */
	const show = rows => list.show(rows, keyOf, cells, undefined);
	view.root.append(h('h1', null, 'Services'));
	const follow = searchable(view, { el: list.el, show }, {
		noun: 'service',
		placeholder: 'Name or tag',
		empty: `No services in the namespace ${session.namespace}. Nodes publish them: see holdfast-services(7).`,
		textOf: one => [one.ServiceName, one.Tags],
		hasServers: !isNomad(),
		share: shareOf,
	});
	/** @param {{ Namespace: string, Services: Service[] }[]} groups */
	const fromNomad = groups => groups.flatMap(({ Namespace, Services }) => Services.map(one => ({ ...one, Namespace })))
		.sort((a, b) => order.compare(a.ServiceName, b.ServiceName));
	if (isNomad()) follow('/v1/services', fromNomad);
	else follow('/v1/holdfast/services', withServers);
	return 'Services';
}

/** @param {View} view */
function oneService(view) {
	const [name] = view.parts;
	const list = instanceTable('Instances', 'Node', one => h('a', { href: one.isServer ? '/ui/' : `/ui/clients/${encodeURIComponent(one.NodeID)}` }, one.NodeName || one.NodeID.slice(0, 8)));
	view.root.append(crumbs('/ui/services', 'Services'), h('div', { class: 'title' }, h('h1', null, name)));
	const [checks, conditions] = [checkTable('Checks'), conditionTable()];
	/** @param {Instance[]} rows */
	function show(rows) {
		const nodes = [...new Map(rows.map(one => [one.NodeID, one])).values()];
		const ofNodes = nodes.flatMap(one => owned(one.NodeID, `node ${one.NodeName}`, checksOf(one).filter(check => check.OfNode)));
		list.show(rows);
		checks.show([...ofNodes, ...rows.flatMap(one => ownChecks(one, one.NodeName ?? ''))]);
		conditions.show(nodes.flatMap(one => owned(one.NodeID, `node ${one.NodeName}`, one.Conditions)));
	}
	const follow = searchable(view, { el: h('div', null, list.el, conditions.el, checks.el), show }, {
		noun: 'instance',
		placeholder: 'Node, ID, address, status, tag or metadata',
		empty: `The namespace ${session.namespace} has no service of this name.`,
		textOf: one => [one.NodeName, one.NodeID, idOf(one), addressOf(one), stateOf(one).word, reasonOf(one), one.Tags, metaOf(one)],
		hasServers: name === SERVERS && !isNomad(),
		share: (one, group) => Number(stateOf(one).group === group),
	});
	// The name comes from the address, which a stranger may have sent.
	const line = name !== SERVERS && infoCommand(name, session.namespace);
	if (line) view.root.append(h('p', { class: 'shell' }, 'From a shell: ', command(line)));
	/** @type {(rows: Instance[], servers: Instance[]) => Instance[]} */
	const inOrder = (rows, servers) => [...rows, ...servers].sort((a, b) => failingFirst(a, b) || order.compare(a.NodeName ?? '', b.NodeName ?? '') || a.Port - b.Port);
	const key = encodeURIComponent(name);
	follow(isNomad() ? `/v1/service/${key}` : `/v1/holdfast/service-instances?name=${key}`, inOrder);
	return name;
}
