// How the servers are, what is wrong, and the last minutes.

import { get, link, pause, serverNow, watch, whileShown } from './api.js';
import { command, facts, fill, h, mark, rows, table } from './dom.js';
import { metrics } from './metrics.js';
import { plot } from './plot.js';
import { problems } from './problems.js';
import { session } from './session.js';
import { count, duration, plural, size, span, time } from './words.js';

const MANY = 500;

export function overview({ root, signal }) {
	const { relay } = session;
	// A relay has no log and no nodes of its own.
	const plots = relay ? [plot('Requests', [['requests', 'a second']])] : [
		plot('Requests', [['requests', 'a second']]),
		plot('Writes', [['writes', 'a second']]),
		plot('Latency, ms', [['write', 'writes'], ['read', 'reads', 'two']]),
		plot('Nodes', [['up', 'up'], ['down', 'down', 'down']]),
	];
	const verdict = h('h1', { class: 'verdict' }, 'Looking …');
	const summary = h('p', { class: 'summary' });
	const list = h('ul', { class: 'problems', 'aria-label': 'What is wrong' });
	const view = table('Servers', ['Server', 'Role', 'Health', ['Behind', 'num'], ['Last contact', 'num'], ['Disk free', 'num wide'], ['Version', 'wide'], ['Stable for', 'num wide']]);
	const note = h('p', { class: 'quiet' });
	const own = h('div');
	root.append(
		h('section', null, verdict, summary, list),
		h('section', { class: 'plots', 'aria-label': 'The last minutes' }, plots.map(one => one.el)),
		h('section', null, h('h2', null, 'Servers'), view.el, note),
		h('section', null, h('h2', null, relay ? 'This relay' : 'This server'), own));

	const known = { reports: [], own: null, health: null, members: null, down: null, isMany: false };
	let [name, leader, refusal] = ['', '', ''];
	let before = null;

	function draw() {
		const now = serverNow();
		const { health } = known;
		const reading = metrics.latest;
		// What has grown is told for a minute.
		if (!before || now - before.t > 60e3) before = reading;
		// Who may not see the health, or gets none without a leader, sees at least the members.
		const servers = health?.Servers ?? known.members?.map(one => ({ Name: one.Name, Address: `${one.Addr}:${one.Port}`, SerfStatus: one.Status, Healthy: one.Status === 'alive', Voter: true })) ?? [];
		const found = problems({ ...known, relay, servers, reading, before, now });
		const [level, said] = found.length ? [found[0].level, `${plural(found.length, 'thing needs', 'things need')} attention`]
			: link.fault ? ['bad', link.fault]
				: health || refusal ? ['good', 'All is well'] : ['', 'Looking …'];
		if (verdict.textContent !== said) verdict.textContent = said;
		verdict.className = `verdict ${level}`;
		const up = metrics.samples.at(-1)?.up;
		const number = health?.Servers.length;
		summary.textContent = [
			relay && `This is a relay to ${relay.FrontsNomad ? 'Nomad' : 'holdfast'} servers.`,
			number === 1 ? 'One server: if it fails, nothing answers.' : number && `${number} servers, of which ${health.FailureTolerance || 'none'} may fail.`,
			!relay && up != null && `${plural(up, 'node')} up.`,
		].filter(Boolean).join(' ');
		rows(list, found, one => one.text, one => [
			h('div', null, mark(one.level, one.text), ' ', one.href && h('a', { href: one.href }, 'Show them')),
			h('div', { class: 'mend' }, one.hint, command(one.command)),
		]);
		note.textContent = refusal;
		drawServers(servers, now);
		if (reading) drawOwn(reading);
	}

	function drawServers(all, now) {
		const newest = Math.max(...all.map(one => one.LastIndex));
		const items = all.map(one => {
			const isLeader = one.Leader ?? one.Address === leader;
			const contact = duration(one.LastContact);
			return {
				name: one.Name,
				address: one.Address,
				role: isLeader ? 'leader' : one.Voter ? 'follower' : 'no vote',
				health: one.Healthy ? ['good', 'healthy'] : one.SerfStatus === 'alive' ? ['warn', 'not healthy'] : ['bad', one.SerfStatus],
				behind: isLeader || !one.LastIndex ? '–' : one.LastIndex < newest ? plural(newest - one.LastIndex, 'entry', 'entries') : 'nothing',
				contact: isLeader || !one.LastContact ? '–' : contact < 1000 ? `${Math.round(contact)} ms` : span(contact),
				disk: one.FreeBytes ? size(one.FreeBytes) : '–',
				version: known.members?.find(each => each.Name === one.Name)?.Tags.holdfast ?? '–',
				since: one.StableSince ? span(now - time(one.StableSince)) : '–',
			};
		}).sort((a, b) => (a.name < b.name ? -1 : 1));
		view.show(items, one => one.name, one => [
			[one.name.replace(/\.[^.]*$/, ''), !relay && one.name === name && h('span', { class: 'tag' }, 'this one'), h('small', { class: 'quiet' }, one.address)],
			one.role === 'leader' ? h('strong', null, 'leader') : one.role,
			mark(...one.health), one.behind, one.contact, one.disk, one.version, one.since,
		]);
	}

	function drawOwn(reading) {
		const value = of => count(reading.value(of));
		const items = relay ? [
			['Connections', value('connections')], ['Nodes behind it', value('relay.nodes')], ['Memory', size(reading.value('process.resident'))],
		] : [
			['Variables', value('variables'), '/ui/variables'], ['Locks held', value('locks'), '/ui/locks'], ['Lock waiters', value('locks.waiters')],
			['Nodes', value('nodes'), '/ui/clients'], ['Connections', value('connections')], ['Event streams', value('events.subscribers'), '/ui/events'],
			['Memory', size(reading.value('process.resident'))], ['Log index', value('raft.applied_index')], ['Term', value('raft.term')],
		];
		fill(own, items, () => facts('facts', items.map(([title, text, href]) => [title, href ? h('a', { href}, text) : text])));
	}

	const drawAll = () => { plots.forEach(one => one.draw(metrics.samples)); draw(); };
	metrics.addEventListener('sample', drawAll, { signal });
	link.addEventListener('change', draw, { signal });
	drawAll();

	whileShown(signal, async turn => {
		const options = { signal: turn };
		const seen = await get('/v1/agent/members', options);
		known.members = seen.Members;
		name = `${seen.ServerName}.${seen.ServerRegion}`;
		try {
			// 429 says that not all is well.
			if (!refusal) known.health = await get('/v1/operator/autopilot/health', { ...options, accept: [429] });
			else leader = await get('/v1/status/leader', options);
		} catch (error) {
			if (turn.aborted) throw error;
			known.health = null;
			if (error.status === 403) refusal = error.message;
		}
		draw();
		await pause(refusal && !leader ? 0 : 4000, turn);
	}, error => { refusal = error.message; draw(); });

	// A loop of its own, since the one above may wait for a leader.
	let seesAll = !relay;
	whileShown(signal, async turn => {
		const data = await get(`/v1/holdfast/health${seesAll ? '/servers' : ''}`, { signal: turn, accept: seesAll ? [403] : [] });
		if (!data) return seesAll = false;
		if (relay) known.own = data;
		else known.reports = data.Servers ?? [data];
		draw();
		await pause(2000, turn);
	});
	if (relay && !relay.FrontsNomad) {
		whileShown(signal, async turn => {
			known.reports = (await get('/v1/holdfast/health/servers', { signal: turn, accept: [403] }))?.Servers ?? [];
			await pause(4000, turn);
		});
	}

	watch(`/v1/nodes?stale&per_page=${MANY}&filter=${encodeURIComponent('Status != "ready"')}`, {
		signal,
		rest: 3000,
		onData(nodes) {
			known.down = nodes;
			known.isMany = nodes.length === MANY;
			metrics.nodesDown = known.isMany ? null : nodes.length;
			draw();
		},
	});
	signal.addEventListener('abort', () => { metrics.nodesDown = null; });
	return 'Overview';
}
