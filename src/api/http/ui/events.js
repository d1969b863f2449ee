// What happens, as it happens: the newest first.

import { follow, whileShown } from './api.js';
import { h } from './dom.js';
import { matching, virtual } from './list.js';
import { metrics } from './metrics.js';
import { addressOf } from './services/instances.js';
import { refuse, session, spaced } from './session.js';
import { clock, count, time } from './words.js';

const KEEP = 5000;
const TOPICS = [['*', 'All topics'], ['Node', 'Nodes'], ['Service', 'Services'], ['Variable', 'Variables and locks'], ['ACLToken', 'Tokens'], ['ACLPolicy', 'Policies']];
const WORDS = {
	NodeRegistration: 'Node registered', NodeDeregistration: 'Node removed', NodeEligibility: 'Eligibility changed', NodeDrain: 'Drain changed',
	ServiceRegistration: 'Instance listed', ServiceDeregistration: 'Instance unlisted',
	ACLTokenUpserted: 'Token written', ACLTokenDeleted: 'Token removed', ACLPolicyUpserted: 'Policy written', ACLPolicyDeleted: 'Policy removed',
};

let serial = 0;

/** An event as a row: when, what, and whom it is about. */
function entry(event, now) {
	const { Node: node, Service: service, Metadata: variable, ACLToken: token, ACLPolicy: policy, Deleted } = event.Payload;
	const one = { id: serial += 1, event, at: now, what: WORDS[event.Type] ?? event.Type, name: event.Key, more: '' };
	if (node) {
		const last = node.Events?.at(-1);
		if (event.Type === 'NodeStreamEvent') one.what = last?.Message ?? 'Node changed';
		Object.assign(one, { name: node.Name, href: `/ui/clients/${node.ID}`, more: [node.Status, node.SchedulingEligibility].join(', '), at: now ?? time(last?.Timestamp) });
	} else if (service) {
		Object.assign(one, { name: service.ServiceName, href: `/ui/services/${encodeURIComponent(service.ServiceName)}`, more: addressOf(service) });
	} else if (variable) {
		one.what = Deleted ? 'Variable removed' : 'Variable written';
		Object.assign(one, { name: variable.Path, href: `/ui/variables/var/${variable.Path}`, more: variable.Lock ? 'locked' : '', at: now ?? time(variable.ModifyTime) });
	} else if (token) {
		Object.assign(one, { name: token.Name, href: `/ui/access/token/${token.AccessorID}`, more: token.Type });
	} else if (policy) {
		Object.assign(one, { name: policy.Name, href: `/ui/access/policy/${encodeURIComponent(policy.Name)}`, more: policy.Description });
	}
	one.text = [one.what, event.Type, one.name, one.more, event.Key].join('\n').toLowerCase();
	return one;
}

export function events({ root, signal }) {
	let topic = !session.acl || session.isManager ? '*' : 'Node';
	let [all, waiting] = [[], []];
	let timer = 0;
	let opener = null;
	let stop = new AbortController();
	const text = h('input', { type: 'search', placeholder: 'Name, path or event', 'aria-label': 'Search events', oninput: draw });
	const choice = h('select', { 'aria-label': 'Topic', onchange: () => { topic = choice.value; begin(); } }, TOPICS.map(([value, title]) => h('option', { value, selected: value === topic }, title)));
	const held = h('button', { 'aria-pressed': 'false', onclick: () => { held.ariaPressed = !isHeld(); flush(); } }, 'Pause');
	const isHeld = () => held.ariaPressed === 'true';
	const found = h('p', { class: 'found' });
	const whole = h('pre', { class: 'whole', tabindex: 0, 'aria-label': 'The event as JSON' });
	const drawer = h('section', { class: 'drawer', hidden: true, 'aria-label': 'One event', onkeydown: event => event.key === 'Escape' && close() }, h('button', { onclick: close }, 'Close'), whole);
	const list = virtual({
		label: 'Events, the newest first',
		heads: [['Time', 'e-time'], ['Event', 'e-what'], ['Name', 'e-name'], ['Details', 'e-more quiet'], ['Index', 'e-index']],
		keyOf: one => one.id,
		cells: one => [clock(one.at), one.what, one.href ? h('a', { href: one.href }, one.name || '(unnamed)') : one.name, one.more,
			h('button', { class: 'plain', 'aria-label': `Show event ${one.event.Index}`, onclick: () => reveal(one) }, one.event.Index)],
	});
	const body = h('div', { class: 'fill' }, list.el);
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
		list.show(match, all.length ? 'No matching events.' : 'No events yet. Events appear here as they happen.');
	}

	function flush() {
		timer = 0;
		if (signal.aborted) return;
		if (!isHeld() && waiting.length) {
			// Whoever reads further down keeps the place.
			list.keep(text.value ? 0 : waiting.length);
			all = [...waiting.reverse(), ...all].slice(0, KEEP);
			waiting = [];
		}
		draw();
	}

	function begin() {
		stop.abort();
		stop = new AbortController();
		[all, waiting] = [[], []];
		body.replaceChildren(list.el);
		draw();
		let index = 0;
		whileShown(AbortSignal.any([signal, stop.signal]), async turn => {
			if (!metrics.latest) await new Promise(done => { metrics.addEventListener('sample', done, { once: true }); });
			// The server may keep very many: the last of them are enough to begin with.
			const newest = metrics.latest.value('raft.applied_index');
			index ||= Math.max(1, newest - KEEP / 2);
			await follow(spaced(`/v1/event/stream?topic=${encodeURIComponent(topic)}`), {
				signal: turn,
				index,
				onLines(lines) {
					for (const { Index, Events = [], Gap } of lines) {
						if (Gap) waiting.push({ id: serial += 1, event: { Index, Gap }, at: null, what: 'Gap', name: `Events ${Gap.From} to ${Gap.To}`, more: 'the server no longer has them', text: 'gap' });
						// An event does not say when it happened: for those of before, what it is about may.
						for (const event of Events) waiting.push(entry(event, Index > newest ? Date.now() : null));
						index = Math.max(index, Index + 1);
					}
					waiting = waiting.slice(-KEEP);
					timer ||= setTimeout(flush, 100);
				},
			});
		}, refuse(body));
	}

	begin();
	return 'Events';
}
