// One node: its facts, services and events, and the actions that drain and remove it.

import { call, get, link, pause, serverNow, whileShown } from './api.js';
import { ask, command, copier, crumbs, facts, field, fill, goTo, h, ticking } from './dom.js';
import { isDrained, stateOf } from './nodes.js';
import { Panel, stateMark } from './panel.js';
import { caller } from './rights.js';
import { isNomad, nodeHealth, nodeServices } from './services/instances.js';
import { watchFailing, watchSilence } from './silence.js';
import { clock, duration, sorted, span, time } from './words.js';

export function node({ root, parts: [id], signal }) {
	const title = h('h1', null, id.slice(0, 8));
	const state = h('span', { role: 'status' });
	const actions = h('div', { class: 'row' });
	const fault = h('p', { class: 'fault', role: 'alert' });
	const body = h('div');
	const [summary, details] = [h('div'), h('div')];
	const heard = h('span', null, '…');
	const panel = new Panel({ signal }, body);
	root.append(crumbs('/ui/clients', 'Nodes'),
		h('div', { class: 'title' }, title, panel.govern(state), panel.govern(actions)), fault, panel.el);

	const key = encodeURIComponent(id);
	const api = `/v1/node/${key}`;

	async function put(path, body) {
		fault.textContent = '';
		await call('PUT', `${api}/${path}`, { body }).catch(error => { fault.textContent = error.message; });
	}

	function drain(one) {
		// Only Nomad has allocations to move, so only there does the deadline matter.
		const deadline = h('input', { name: 'deadline', value: '1h', required: true, pattern: '([0-9.]+(h|m|s))+' });
		return ask({
			title: `Drain ${one.Name}?`,
			text: `The node becomes ineligible, and ${isNomad() ? 'its allocations move to other nodes' : 'its services are unhealthy until you cancel the drain'}.`,
			body: isNomad() && field('Deadline, such as 30m or 1h', deadline),
			action: 'Drain',
			send: () => call('PUT', `${api}/drain`, { body: { DrainSpec: { Deadline: Math.round(duration(deadline.value) * 1e6) } } }),
		});
	}

	const cancelDrain = one => ask({
		title: `Cancel the drain of ${one.Name}?`,
		text: 'The node becomes eligible, and its instances whose checks pass are healthy again.',
		action: 'Cancel drain',
		dismiss: 'Keep drained',
		send: () => call('PUT', `${api}/drain`, { body: { DrainSpec: null, MarkEligible: true } }),
	});

	async function remove(one) {
		const isDone = await ask({
			title: `Remove ${one.Name}?`,
			text: `The node and its services are removed.${isAgentless(one) ? '' : ' If its agent is still running, it registers again.'}`,
			action: 'Remove',
			danger: true,
			send: () => call('PUT', `${api}/purge`),
		});
		if (isDone && !signal.aborted) goTo('/ui/clients');
	}

	function buttons(one) {
		const eligible = one.SchedulingEligibility !== 'ineligible';
		const button = (text, onclick) => h('button', { onclick }, text);
		return [
			isDrained(one) ? button('Cancel drain …', () => cancelDrain(one)) : button('Drain …', () => drain(one)),
			!isDrained(one) && button(eligible ? 'Mark ineligible' : 'Mark eligible', () => put('eligibility', { Eligibility: eligible ? 'ineligible' : 'eligible' })),
			button('Remove …', () => remove(one)),
		];
	}

	/** The node, and its row among the silent nodes: undefined until the first answer, and null for none. */
	const known = { node: undefined, silent: undefined, check: undefined };

	let health;

	function show() {
		if (!known.node || known.silent === undefined) return;
		const silent = known.node.Status === 'ready' ? known.silent : null;
		const one = { ...known.node, Silence: silent?.Silence, SilentSince: silent?.Since, Check: known.check };
		heard.on ||= caller.isConsul || whileShown(signal, async turn => {
			// Only the leader hears the nodes.
			if (link.fault) heard.textContent = 'unknown';
			const { LastHeartbeat: at } = await get(`/v1/holdfast/heartbeat/${key}`, { signal: turn });
			heard.textContent = at ? `${span(serverNow() - at / 1e6)} ago` : '–';
			await pause(2000, turn);
		}, () => { heard.textContent = 'unknown'; });
		if (!summary.parentNode) {
			health = nodeHealth(one.ID, signal);
			body.replaceChildren(summary, health.el, nodeServices(one.ID, signal, isAgentless(one)), details);
		}
		health.tell(one.Status !== 'ready' || Boolean(silent));
		title.textContent = one.Name || one.ID;
		document.title = `${one.Name || one.ID} · holdfast`;
		const shown = stateOf({ ...one, isDrained: isDrained(one) });
		fill(state, shown, () => stateMark(...shown));
		fill(actions, [isDrained(one), one.SchedulingEligibility], () => buttons(one));
		fill(summary, one, () => summaryOf(one, heard));
		fill(details, one, () => detailsOf(one));
	}

	panel.watch(api, one => { known.node = one; show(); });
	watchSilence(signal, { prefix: id }, nodes => {
		known.silent = nodes ? nodes[0] ?? null : known.silent ?? null;
		show();
	});
	watchFailing(signal, { prefix: id }, nodes => {
		if (nodes) known.check = nodes[0]?.Status;
		show();
	});
	return 'Node';
}

/** Whether the node was registered through Consul's catalog. */
function isAgentless(one) {
	return Boolean(one.Attributes?.['holdfast.agentless']);
}

/** When the node came up or went down, or null. A drain and a change of eligibility set StatusUpdatedAt too. */
function statusSince({ Status, StatusUpdatedAt, Events }) {
	const last = Events?.findLast(event => /^Node (registered|re-?registered|heartbeat missed)/.test(event.Message));
	if (last && last.Message.endsWith('missed') === (Status === 'down')) return time(last.Timestamp);
	const isLast = event => time(event.Timestamp) >= time(StatusUpdatedAt) - 1000;
	return Events?.length && !Events.some(event => /drain|eligible/.test(event.Message) && isLast(event)) ? time(StatusUpdatedAt) : null;
}

function summaryOf(one, heard) {
	const since = one.SilentSince ? time(one.SilentSince) : statusSince(one);
	const state = { silent: 'Silent', stopped: 'Stopped' }[one.Silence] ?? (one.Status === 'ready' ? 'Up' : 'Down');
	const deadline = time(one.DrainStrategy?.ForceDeadline);
	const list = [
		!caller.isConsul && (isAgentless(one) ? ['Agent', 'none'] : ['Last heartbeat', heard]),
		(since || !caller.isConsul) && [`${state} since`, since ? ticking(() => `${clock(since)} (${span(serverNow() - since)})`) : '–'],
		['Address', one.Attributes?.['unique.network.ip-address'] || one.HTTPAddr?.replace(/:0$/, '') || '–'],
		['Class', one.NodeClass || '–'],
		['Pool', one.NodePool || '–'],
		['Datacenter', one.Datacenter],
		['ID', [one.ID.slice(0, 8), copier(one.ID, 'Copy the ID')]],
		one.Drain && ['Drain deadline', deadline ? clock(deadline) : 'none'],
		one.LastDrain && ['Last drain', `${one.LastDrain.Status}, ${clock(time(one.LastDrain.UpdatedAt))}`],
	].filter(Boolean);
	return facts('facts', list);
}

function detailsOf(one) {
	if (caller.isConsul) return h('section', null, h('h2', null, 'Metadata'), pairs(one.Meta), h('p', { class: 'shell' }, 'A token of Consul’s is not shown a node’s attributes and events.'));
	const events = [...one.Events ?? []].reverse();
	return [
		h('div', { class: 'columns' },
			h('section', null, h('h2', null, 'Attributes'), pairs(one.Attributes)),
			h('section', null, h('h2', null, 'Metadata'), pairs(one.Meta),
				h('h2', null, 'Events'),
				h('ol', { class: 'log' }, events.map(event => h('li', null, h('time', null, clock(time(event.Timestamp))), ' ', event.Message, event.Subsystem !== 'Cluster' && h('span', { class: 'quiet' }, ` ${event.Subsystem}`)))))),
		// The agent chooses the ID: offer only a command that is safe to paste.
		/^\w[\w-]*$/.test(one.ID) && h('p', { class: 'shell' }, 'From a shell: ', command(`holdfast node status ${one.ID}`)),
	];
}

function pairs(values) {
	const list = sorted(values);
	return list.length ? facts('pairs', list) : h('p', { class: 'empty' }, 'None.');
}
