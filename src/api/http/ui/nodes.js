// All nodes: found as one types, kept up to date by the event stream.

import { follow, isFinal, pause, read } from './api.js';
import { goTo, h, remember } from './dom.js';
import { matching, virtual } from './list.js';
import { Panel, stateMark } from './panel.js';
import { caller } from './rights.js';
import { searchField } from './search.js';
import { watchFailing, watchSilence } from './silence.js';
import { count, plural } from './words.js';

const order = new Intl.Collator('en', { numeric: true });

const POLL_MS = 5000;

const isUp = one => one.Status === 'ready' && !one.Silence;

const STATES = {
	all: ['All', () => true],
	up: ['Up', isUp],
	down: ['Down', one => !isUp(one)],
	checks: ['Check fails', one => isUp(one) && ['critical', 'warning'].includes(one.Check)],
	draining: ['Draining', one => one.isDrained],
	ineligible: ['Ineligible', one => one.SchedulingEligibility === 'ineligible'],
};

// The list stays while one looks at a node, and so does its position for the same search.
const kept = { nodes: new Map(), Silence: new Map(), Check: new Map(), sorted: [], search: '', top: 0 };

/** Whether a drain is running, or has ended and left the node ineligible. A node without allocations drains at once. */
export function isDrained(one) {
	if (one.Drain || one.SchedulingEligibility !== 'ineligible') return Boolean(one.Drain);
	// Nomad does not say, so there the last drain counts.
	return one.HoldfastDrained ?? one.LastDrain?.Status === 'complete';
}

/** A node of the list or of an event, as this view needs it. */
function entry(node) {
	const address = node.Address ?? node.HTTPAddr.replace(/:\d+$/, '');
	const { ID, Name, Status, Drain, SchedulingEligibility, NodeClass, NodePool, Datacenter } = node;
	return withHealth({ ID, Name, Status, Drain, SchedulingEligibility, isDrained: isDrained(node), shown: [address, NodeClass || '–', NodePool || '–', Datacenter, ID.slice(0, 8)] });
}

/**
 * Returns a copy of an entry with its present silence and worst check, and with the text that the search looks at.
 * @param {{ ID: string, Name: string, shown: string[] }} old
 */
function withHealth(old) {
	const one = { ...old, Silence: kept.Silence.get(old.ID), Check: kept.Check.get(old.ID) };
	return { ...one, text: [one.Name, stateOf(one)[1], ...one.shown, one.ID].join('\n').toLowerCase() };
}

export function stateOf(node) {
	if (node.Status !== 'ready') return ['bad', node.Status || 'unknown'];
	if (node.Silence) return ['bad', node.Silence];
	if (node.Check === 'critical') return ['bad', 'check critical'];
	if (node.Check === 'warning') return ['warn', 'check warning'];
	if (node.Check) return ['planned', node.Check];
	if (node.Drain) return ['warn', 'draining'];
	if (node.isDrained) return ['warn', 'drained'];
	return node.SchedulingEligibility === 'ineligible' ? ['warn', 'ineligible'] : ['good', 'up'];
}

export function nodes({ root, query, signal }) {
	let state = Object.hasOwn(STATES, query.get('state')) ? query.get('state') : 'all';
	const field = searchField('Search nodes', 'Name, address, class, pool or ID', search);
	const chips = Object.entries(STATES).map(([key, [title]]) => h('button', { class: 'chip', onclick: () => choose(key) }, title, h('span', { class: 'quiet' })));
	const found = h('p', { class: 'found', role: 'status' });
	const list = virtual({
		label: 'Nodes',
		heads: [['Name', 'c-name'], ['State', 'c-state'], ['Address', 'c-addr'], ['Class', 'c-class'], ['Pool', 'c-pool'], ['Datacenter', 'c-dc'], ['ID', 'c-id']],
		keyOf: one => one.ID,
		cells: one => [h('a', { href: `/ui/clients/${one.ID}` }, one.Name || one.ID), stateMark(...stateOf(one)), ...one.shown],
	});
	const panel = new Panel({ signal, what: 'nodes', only: caller.isConsul ? 'that Consul’s rules node and node_prefix let you read' : '', draw },
		h('div', { class: 'tools' }, field, h('div', { class: 'chips', role: 'group', 'aria-label': 'State' }, chips), found), h('div', { class: 'fill' }, list.el));
	root.append(h('h1', null, 'Nodes'), panel.el);

	function search() {
		list.el.scrollTop = 0;
		draw();
	}

	function choose(key) {
		state = key;
		remember('state', key === 'all' ? '' : key);
		list.el.scrollTop = 0;
		draw();
	}

	function draw() {
		const match = matching(kept.sorted, field.value);
		Object.entries(STATES).forEach(([key, [, fits]], at) => {
			chips[at].ariaPressed = key === state;
			chips[at].lastChild.textContent = ` ${count(match.filter(fits).length)}`;
		});
		const fitting = match.filter(STATES[state][1]);
		found.textContent = `${count(fitting.length)} of ${plural(kept.sorted.length, 'node')}`;
		list.show(fitting, kept.sorted.length ? 'No matching nodes.' : panel.none('No nodes yet. A node appears here when its agent registers with a server.'));
	}

	let waiting = 0;
	function change() {
		kept.sorted = [...kept.nodes.values()].sort((a, b) => order.compare(a.Name, b.Name) || (a.ID < b.ID ? -1 : 1));
		waiting = 0;
		if (!signal.aborted) draw();
	}

	/** @type {Map<string, string>} For each kind of health that cannot be had, the reason. */
	const unknown = new Map();
	let lastReply = null;
	const showGaps = () => lastReply && panel.loaded({ ...lastReply, gaps: [...new Set(unknown.values())].map(why => `A node that is shown as up may be silent, or fail a check. ${why}`) });

	// The first list waits for these, so that no silent or failing node is shown as up.
	const hasHealth = [[watchSilence, 'Silence', 'Silence'], [watchFailing, 'Check', 'Status']].map(([watch, name, from]) => new Promise(done => watch(signal, {}, (rows, failure) => {
		done();
		const hasChanged = failure && !isFinal(failure) ? unknown.set(name, failure.message) : unknown.delete(name);
		if (hasChanged && ['live', 'partial'].includes(panel.state)) showGaps();
		if (!rows) return;
		kept[name] = new Map(rows.map(one => [one.ID, one[from]]));
		const changed = [...kept.nodes.values()].filter(one => one[name] !== kept[name].get(one.ID));
		for (const one of changed) kept.nodes.set(one.ID, withHealth(one));
		if (changed.length) change();
	})));

	async function load(turn) {
		const [reply] = await Promise.all([read('/v1/nodes', { signal: turn }), ...hasHealth]);
		kept.nodes = new Map(reply.data.map(one => [one.ID, entry(one)]));
		change();
		lastReply = { isStale: reply.isStale };
		showGaps();
		return reply.index;
	}

	if (kept.sorted.length) {
		panel.keep();
		draw();
		if (kept.search === `${state} ${field.value}`) list.el.scrollTop = kept.top;
	}
	signal.addEventListener('abort', () => { [kept.search, kept.top] = [`${state} ${field.value}`, list.el.scrollTop]; });
	panel.run(async turn => {
		const index = await load(turn);
		// Consul's addresses name a node, and not its ID.
		const named = query.has('open') && kept.sorted.find(one => one.Name === query.get('q'));
		if (named) return goTo(`/ui/clients/${named.ID}`, true);
		// No rule of Consul grants the stream.
		if (caller.isConsul) return pause(POLL_MS, turn);
		// A list of 10,000 nodes is long: after the first time only changes come.
		await follow('/v1/event/stream?topic=Node', {
			signal: turn,
			index: index + 1,
			probe: '/v1/nodes?per_page=1',
			async onLines(lines) {
				for (const line of lines) {
					// The server had to leave events out.
					if (line.Gap) await load(turn);
					for (const { Type, Key, Payload } of line.Events ?? []) {
						if (Type === 'NodeDeregistration') kept.nodes.delete(Key);
						// An event does not say whether a drain is the reason why its node is ineligible.
						else kept.nodes.set(Key, entry({ ...Payload.Node, HoldfastDrained: Type === 'NodeDrain' ? undefined : Boolean(kept.nodes.get(Key)?.isDrained) }));
					}
				}
				// Many at once are sorted once.
				waiting ||= setTimeout(change, 250);
			},
		});
	});
	return 'Nodes';
}
