// What happens, as it happens: the newest first.

import { follow, read, serverNow } from './api.js';
import { h, remember } from './dom.js';
import { matching, virtual } from './list.js';
import { Panel } from './panel.js';
import { searchField } from './search.js';
import { addressOf } from './services/instances.js';
import { seesAll, session, spaced } from './session.js';
import { clock, count, time } from './words.js';

const KEEP = 5000;
const TOPICS = [['*', 'All topics'], ['Node', 'Nodes'], ['Service', 'Services'], ['Variable', 'Variables and locks'], ['ACLToken', 'Tokens'], ['ACLPolicy', 'Policies']];
/** For each topic, a list whose index is at least that of its last event. */
const LISTS = { Node: '/v1/nodes', Service: '/v1/services', Variable: '/v1/vars', ACLToken: '/v1/acl/tokens', ACLPolicy: '/v1/acl/policies' };
const WORDS = {
	NodeRegistration: 'Node registered', NodeDeregistration: 'Node removed', NodeEligibility: 'Eligibility changed', NodeDrain: 'Drain changed',
	ServiceRegistration: 'Instance available', ServiceDeregistration: 'Instance unhealthy or removed',
	ACLTokenUpserted: 'Token written', ACLTokenDeleted: 'Token removed', ACLPolicyUpserted: 'Policy written', ACLPolicyDeleted: 'Policy removed',
};

let serial = 0;

/**
 * When an event happened, if its object says so. An event has no time, and its object may have one of an earlier change:
 * that of a removed variable is of its last write.
 */
function ownTime({ Index, Payload: { Node: node, Metadata: variable, ACLToken: token } }) {
	const last = node?.Events?.at(-1);
	if (last && (last.CreateIndex === Index || node.CreateIndex === Index)) return time(last.Timestamp);
	if (variable?.ModifyIndex === Index) return time(variable.ModifyTime);
	return token?.CreateIndex === Index ? time(token.CreateTime) : null;
}

/** The index after which events of a topic are news, and whether no leader has confirmed it. */
async function newestOf(topic, signal) {
	const topics = topic === '*' ? Object.keys(LISTS) : [topic];
	// The stream says what is refused. Without ACLs there are no tokens and policies.
	const wanted = topics.filter(one => session.acl || !one.startsWith('ACL'));
	const replies = await Promise.all(wanted.map(one => read(spaced(`${LISTS[one]}?per_page=1`), { signal, accept: [400, 403] })));
	return { index: Math.max(0, ...replies.map(one => one.index)), isStale: replies.some(one => one.isStale) };
}

/** An event as a row: when, what, and whom it is about. One that `isNews` has just happened. */
function entry(event, isNews) {
	const { Node: node, Service: service, Metadata: variable, ACLToken: token, ACLPolicy: policy, Deleted } = event.Payload;
	const at = ownTime(event);
	const one = { id: serial += 1, event, at: at ?? serverNow(), isUndated: !at && !isNews, what: WORDS[event.Type] ?? event.Type, name: event.Key, more: '' };
	if (node) {
		const last = node.Events?.at(-1);
		if (event.Type === 'NodeStreamEvent') one.what = last?.Message ?? 'Node changed';
		Object.assign(one, { name: node.Name, href: `/ui/clients/${node.ID}`, more: [node.Status, node.SchedulingEligibility].join(', ') });
	} else if (service) {
		Object.assign(one, { name: service.ServiceName, href: `/ui/services/${encodeURIComponent(service.ServiceName)}`, more: addressOf(service) });
	} else if (variable) {
		one.what = Deleted ? 'Variable removed' : 'Variable changed';
		Object.assign(one, { name: variable.Path, href: `/ui/variables/var/${variable.Path}`, more: variable.Lock ? 'locked' : '' });
	} else if (token) {
		Object.assign(one, { name: token.Name, href: `/ui/access/token/${token.AccessorID}`, more: token.Type });
	} else if (policy) {
		Object.assign(one, { name: policy.Name, href: `/ui/access/policy/${encodeURIComponent(policy.Name)}`, more: policy.Description });
	}
	one.text = [one.name, one.what, event.Type, one.more, event.Key].join('\n').toLowerCase();
	return one;
}

export function events({ root, query, signal }) {
	let topic = TOPICS.find(([value]) => value === query.get('topic'))?.[0] ?? (seesAll() ? '*' : 'Node');
	let [all, waiting] = [[], []];
	let timer = 0;
	let opener = null;
	let panel;
	/** The reply that the open stream continues, until the panel has been told of it. */
	let opened = null;
	let stop = new AbortController();
	const text = searchField('Search events', 'Name, path or event', draw);
	const choice = h('select', { 'aria-label': 'Topic', onchange: () => { topic = choice.value; remember('topic', topic); begin(); } }, TOPICS.map(([value, title]) => h('option', { value, selected: value === topic }, title)));
	const held = h('button', { 'aria-pressed': 'false', onclick: () => { held.ariaPressed = !isHeld(); flush(); } }, 'Pause');
	const isHeld = () => held.ariaPressed === 'true';
	const found = h('p', { class: 'found' });
	const whole = h('pre', { class: 'whole', tabindex: 0, 'aria-label': 'The event as JSON' });
	const drawer = h('section', { class: 'drawer', hidden: true, 'aria-label': 'One event', onkeydown: event => event.key === 'Escape' && close() }, h('button', { onclick: close }, 'Close'), whole);
	const list = virtual({
		label: 'Events, the newest first',
		heads: [['Time', 'e-time'], ['Event', 'e-what'], ['Name', 'e-name'], ['Details', 'e-more quiet'], ['Index', 'e-index']],
		keyOf: one => one.id,
		cells: one => [one.isUndated ? h('span', { class: 'quiet', title: 'The exact time is not known.' }, `by ${clock(one.at)}`) : clock(one.at), one.what, one.href ? h('a', { href: one.href }, one.name || '(unnamed)') : one.name, one.more,
			h('button', { class: 'plain', 'aria-label': `Show event ${one.event.Index}`, onclick: () => reveal(one) }, one.event.Index)],
	});
	const body = h('div', { class: 'fill' });
	root.append(h('h1', null, 'Events'), h('div', { class: 'tools' }, text, choice, held, found), body, drawer);

	function close() {
		drawer.hidden = true;
		(opener.isConnected ? opener : list.el).focus();
	}

	function reveal(one) {
		opener = document.activeElement;
		whole.textContent = JSON.stringify(one.event, null, 2);
		drawer.hidden = false;
		whole.focus();
	}

	function draw() {
		const match = matching(all, text.value);
		found.textContent = `${count(match.length)} shown${waiting.length ? `, ${count(waiting.length)} waiting` : ''}`;
		list.show(match, all.length ? 'No matching events.' : panel.none('No events yet. Events appear here as they happen.'));
	}

	function flush() {
		timer = 0;
		if (signal.aborted) return;
		if (!isHeld() && waiting.length) {
			// Whoever reads further down keeps the place.
			list.keep(text.value ? 0 : waiting.length);
			// An event without a time is no later than the next one that the servers have dated. Nodes date their own.
			let latest = Infinity;
			for (const one of waiting.reverse()) {
				if (one.isUndated) one.at = Math.min(one.at, latest);
				else if (one.at && !one.event.Payload.Node) latest = one.at;
			}
			all = [...waiting, ...all].slice(0, KEEP);
			waiting = [];
		}
		draw();
		if (opened) panel.loaded(opened);
		opened = null;
	}

	function begin() {
		stop.abort();
		stop = new AbortController();
		[all, waiting] = [[], []];
		opened = null;
		const only = topic === 'Variable' ? 'of variables for which you have the permission variables:list or variables:read' : '';
		panel = new Panel({ signal: AbortSignal.any([signal, stop.signal]), what: 'events', only, draw }, h('div', { class: 'fill' }, list.el));
		panel.govern(found);
		body.replaceChildren(panel.el);
		let index = 0;
		panel.run(async turn => {
			const newest = await newestOf(topic, turn);
			// The server may keep very many: the last of them are enough to begin with.
			index ||= Math.max(1, newest.index - KEEP / 2);
			await follow(spaced(`/v1/event/stream?topic=${encodeURIComponent(topic)}`), {
				signal: turn,
				index,
				onOpen() {
					opened = newest;
					timer ||= setTimeout(flush, 100);
				},
				onLines(lines) {
					for (const { Index, Events = [], Gap } of lines) {
						if (Gap) waiting.push({ id: serial += 1, event: { Index, Gap }, at: null, what: 'Gap', name: `Events ${Gap.From} to ${Gap.To}`, more: 'the server no longer has them', text: 'gap' });
						for (const event of Events) waiting.push(entry(event, Index > newest.index && event.Topic in LISTS));
						index = Math.max(index, Index + 1);
					}
					waiting = waiting.slice(-KEEP);
					timer ||= setTimeout(flush, 100);
				},
			}).finally(() => { opened = null; });
		});
	}

	begin();
	return 'Events';
}
