// One node: what it is, what happened to it, and whether it takes work.

import { call, get, pause, serverNow, watch, whileShown } from './api.js';
import { ask, command, copier, crumbs, facts, field, fill, h, mark } from './dom.js';
import { stateOf } from './nodes.js';
import { refuse } from './session.js';
import { clock, duration, sorted, span, time } from './words.js';

export function node({ root, parts: [id], signal }) {
	const title = h('h1', null, id.slice(0, 8));
	const state = h('span', { role: 'status' });
	const actions = h('div', { class: 'row' });
	const fault = h('p', { class: 'fault', role: 'alert' });
	const body = h('div');
	const heard = h('span');
	root.append(crumbs('/ui/clients', 'Nodes'),
		h('div', { class: 'title' }, title, state, actions), fault, body);

	const key = encodeURIComponent(id);
	const api = `/v1/node/${key}`;

	async function put(path, body) {
		fault.textContent = '';
		await call('PUT', `${api}/${path}`, { body }).catch(error => { fault.textContent = error.message; });
	}

	function drain(one) {
		const deadline = h('input', { name: 'deadline', value: '1h', required: true, pattern: '([0-9.]+(h|m|s))+' });
		return ask({
			title: `Drain ${one.Name}?`,
			text: 'The node takes no new work, and what runs on it is to move away.',
			body: field('Deadline, such as 30m or 1h', deadline),
			action: 'Drain',
			send: () => call('PUT', `${api}/drain`, { body: { DrainSpec: { Deadline: Math.round(duration(deadline.value) * 1e6) } } }),
		});
	}

	function buttons(one) {
		const eligible = one.SchedulingEligibility !== 'ineligible';
		const button = (text, onclick) => h('button', { onclick }, text);
		return [
			one.Drain ? button('Cancel drain', () => put('drain', { DrainSpec: null, MarkEligible: true })) : button('Drain …', () => drain(one)),
			!one.Drain && button(eligible ? 'Mark ineligible' : 'Mark eligible', () => put('eligibility', { Eligibility: eligible ? 'ineligible' : 'eligible' })),
		];
	}

	function show(one) {
		if (!one) return;
		heard.on ||= whileShown(signal, async turn => {
			const { LastHeartbeat: at } = await get(`/v1/holdfast/heartbeat/${key}`, { signal: turn });
			heard.textContent = at ? `${span(serverNow() - at / 1e6)} ago` : '–';
			await pause(2000, turn);
		});
		title.textContent = one.Name || one.ID;
		document.title = `${one.Name || one.ID} · holdfast`;
		fill(state, stateOf(one), () => mark(...stateOf(one)));
		fill(actions, [one.Drain, one.SchedulingEligibility], () => buttons(one));
		fill(body, one, () => details(one, heard));
	}

	watch(api, { signal, onData: show, onError: refuse(body) });
	return 'Node';
}

function details(one, heard) {
	const since = time(one.StatusUpdatedAt);
	const up = one.Status === 'ready';
	const deadline = time(one.DrainStrategy?.ForceDeadline);
	const list = [
		['Last heartbeat', heard],
		[up ? 'Up since' : 'Down since', since ? `${clock(since)} (${span(serverNow() - since)})` : '–'],
		['Address', one.HTTPAddr],
		['Class', one.NodeClass || '–'],
		['Pool', one.NodePool],
		['Datacenter', one.Datacenter],
		['ID', [one.ID.slice(0, 8), copier(one.ID, 'Copy the ID')]],
		one.Drain && ['Drain deadline', deadline ? clock(deadline) : 'none'],
		one.LastDrain && ['Last drain', `${one.LastDrain.Status}, ${clock(time(one.LastDrain.UpdatedAt))}`],
	].filter(Boolean);
	const events = [...one.Events ?? []].reverse();
	return [
		facts('facts', list),
		h('div', { class: 'columns' },
			h('section', null, h('h2', null, 'Attributes'), pairs(one.Attributes)),
			h('section', null, h('h2', null, 'Metadata'), pairs(one.Meta),
				h('h2', null, 'Events'),
				h('ol', { class: 'log' }, events.map(event => h('li', null, h('time', null, clock(time(event.Timestamp))), ' ', event.Message, event.Subsystem !== 'Cluster' && h('span', { class: 'quiet' }, ` ${event.Subsystem}`)))))),
		h('p', { class: 'shell' }, 'From a shell: ', command(`holdfast node status ${one.ID}`)),
	];
}

function pairs(values) {
	const list = sorted(values);
	return list.length ? facts('pairs', list) : h('p', { class: 'empty' }, 'None.');
}
