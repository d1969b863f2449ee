// How the servers are, what is wrong, and the last minutes.

import { get, isFinal, link, pause, serverNow, watch, whileShown } from './api.js';
import { command, facts, fill, h, linkTo, mark, rows, table } from './dom.js';
import { metrics } from './metrics.js';
import { Panel, stateMark } from './panel.js';
import { plot } from './plot.js';
import { problems } from './problems.js';
import { serviceSentence } from './services/health.js';
import { seesAll, session } from './session.js';
import { watchSilence } from './silence.js';
import { count, duration, plural, size, span, time } from './words.js';

const MANY = 500;
const UNKNOWN = 'unknown';
/** LastContact of a server that was never heard is Go's longest duration, 292 years. */
const NEVER_MS = 9e12;

export function overview({ root, signal }) {
	const { relay } = session;
	// A relay has no log and no nodes of its own.
	const plots = relay ? [plot('Requests', [['requests', 'per second']])] : [
		plot('Requests', [['requests', 'per second']]),
		plot('Log entries', [['writes', 'per second']]),
		plot('Latency, ms', [['write', 'writes'], ['read', 'reads', 'two']]),
		plot('Nodes', [['up', 'up'], ['down', 'down', 'down']]),
	];
	const verdict = h('h1', { class: 'verdict' }, 'Loading …');
	const summary = h('p', { class: 'summary' });
	const list = h('ul', { class: 'problems', 'aria-label': 'Problems' });
	const view = table('Servers', ['Server', 'Role', 'Health', ['Lag', 'num'], ['Last contact', 'num'], ['Disk free', 'num wide'], ['Version', 'wide'], ['Stable for', 'num wide']]);
	const own = h('div');
	const activity = new Panel({ signal }, h('div', { class: 'plots' }, plots.map(one => one.el)));
	const cluster = new Panel({ signal }, view.el);
	const itself = new Panel({ signal }, own);
	root.append(
		h('section', null, verdict, summary, list),
		h('section', { 'aria-label': 'Recent activity' }, activity.el),
		h('section', null, h('h2', null, 'Servers'), cluster.el),
		h('section', null, h('h2', null, relay ? 'This relay' : 'This server'), itself.el));

	// A polled fact is undefined until the first answer, and null while it cannot be had.
	const known = { reports: relay?.FrontsNomad ? null : undefined, health: undefined, seen: undefined, leader: undefined, waiters: undefined, down: undefined, silent: undefined, services: undefined };
	/** Why a fact cannot be had. */
	const failures = {};
	let before = null;

	function draw() {
		const now = serverNow();
		const { health } = known;
		const isSilent = link.status === 'silent';
		const reading = metrics.latest;
		// What has grown is told for a minute.
		if (!before || now - before.t > 60e3) before = reading;
		// Who may not see the health, or gets none without a leader, sees at least the members.
		const members = known.seen?.Members;
		const servers = health?.Servers ?? members?.map(one => ({ Name: one.Name, Address: `${one.Addr}:${one.Port}`, SerfStatus: one.Status })) ?? [];
		// A server that may not report on the others reports on itself.
		const reports = known.reports?.Servers ?? (link.health && !relay ? [link.health] : []);
		const isMany = [known.down, known.silent].some(nodes => nodes?.length === MANY);
		const found = isSilent ? [] : problems({ ...known, isMany, own: relay && link.health, reports, members, relay, servers, reading, before, hasNamespaces: session.namespaces.length > 1, now });
		// Nomad knows no health of services.
		const services = relay?.FrontsNomad ? { Partial: false } : known.services;
		const [level, said] = found.length ? [found[0].level, `${plural(found.length, 'problem needs', 'problems need')} attention`]
			: link.fault ? ['bad', link.fault]
				: [health, known.reports, known.down, known.silent, services].includes(undefined) ? ['', 'Loading …']
					: !health?.Healthy ? ['', 'The health of the cluster is unknown']
						: services && !services.Partial ? ['good', 'Healthy'] : ['', 'No problem that you can see'];
		if (verdict.textContent !== said) verdict.textContent = said;
		verdict.className = `verdict ${level}`;
		const up = activity.state === 'live' ? metrics.samples.at(-1)?.up : null;
		const number = health?.Servers.length;
		summary.textContent = [
			relay && `This is a relay to ${relay.FrontsNomad ? 'Nomad' : 'holdfast'} servers.`,
			number === 1 ? 'One server, no fault tolerance.' : number && `${number} servers, of which ${health.FailureTolerance || 'none'} may fail.`,
			health === null && link.health?.Status === 'ok' && `This ${relay ? 'relay' : 'server'} reports nothing wrong with itself.`,
			!relay && up != null && `${plural(up, 'node')} up.`,
			!link.fault && serviceSentence(known.services),
			...(link.health?.Conditions ?? []).filter(one => one.Severity === 'notice').map(one => `Notice: ${one.Cause}. Remedy: ${one.Remedy}.`),
		].filter(Boolean).join(' ');
		rows(list, found, one => one.text, one => [
			h('div', null, mark(one.level, one.text), ' ', one.href && linkTo(one.href, one.namespace, one.action ?? (one.text.startsWith('Node ') ? 'Show it' : 'Show them'))),
			h('div', { class: 'mend' }, one.hint, command(one.command)),
		]);
		if (servers.length && !isSilent) {
			drawServers(servers, now);
			if (health !== undefined) cluster.loaded({ gaps: failures.health ? [`The health of the servers is unknown. ${failures.health.message}`] : [] });
		} else if (health === null && known.seen === null) cluster.failed(failures.health ?? failures.seen);
		if (reading) drawOwn(reading);
	}

	function drawServers(all, now) {
		const newest = Math.max(...all.map(one => one.LastIndex));
		const items = all.map(one => {
			const isLeader = one.Leader ?? one.Address === known.leader;
			const isAlive = one.SerfStatus === 'alive';
			const contact = one.LastContact ? duration(one.LastContact) : null;
			const since = time(one.StableSince);
			return {
				name: one.Name,
				address: one.Address,
				role: isLeader ? 'leader' : one.Voter === undefined ? UNKNOWN : one.Voter ? 'follower' : 'non-voter',
				health: !isAlive ? ['bad', one.SerfStatus] : one.Healthy === undefined ? ['', 'alive, health unknown'] : one.Healthy ? ['good', 'healthy'] : ['warn', 'unhealthy'],
				behind: isLeader ? '–' : !one.LastIndex ? UNKNOWN : one.LastIndex < newest ? plural(newest - one.LastIndex, 'entry', 'entries') : isAlive ? 'none' : UNKNOWN,
				contact: isLeader ? '–' : contact === null ? UNKNOWN : contact > NEVER_MS ? 'never' : contact < 1000 ? `${Math.round(contact)} ms` : span(contact),
				disk: one.FreeBytes && isAlive ? size(one.FreeBytes) : UNKNOWN,
				version: known.seen?.Members.find(each => each.Name === one.Name)?.Tags.holdfast || UNKNOWN,
				since: one.Healthy === false ? 'not stable' : since ? span(now - since) : UNKNOWN,
			};
		}).sort((a, b) => (a.name < b.name ? -1 : 1));
		view.show(items, one => one.name, one => [
			[one.name.replace(/\.[^.]*$/, ''), !relay && one.name === `${known.seen?.ServerName}.${known.seen?.ServerRegion}` && h('span', { class: 'tag' }, 'this server'), h('small', { class: 'quiet' }, one.address)],
			one.role === 'leader' ? h('strong', null, 'leader') : one.role,
			stateMark(...one.health), one.behind, one.contact, one.disk, one.version, one.since,
		]);
	}

	function drawOwn(reading) {
		const value = of => count(reading.value(of));
		// Callers wait for a lock at the leader.
		const waiters = reading.value('raft.leader') ? value('locks.waiters') : known.waiters ? count(known.waiters.reduce((sum, one) => sum + one.Waiters, 0)) : UNKNOWN;
		const data = `${Math.floor(100 * reading.value('data.fill'))} % full`;
		// The numbers cover all namespaces, and a screen shows what the token sees of one.
		const whole = href => seesAll() && session.namespaces.length === 1 && href;
		const items = relay ? [
			['Connections', value('connections')], ['Nodes', value('relay.nodes')], ['Memory', size(reading.value('process.resident'))],
		] : [
			['Variables', value('variables'), whole('/ui/variables')], ['Locks held', value('locks'), whole('/ui/locks')], ['Lock waiters', waiters],
			['Nodes', value('nodes'), '/ui/clients'], ['Connections', value('connections')], ['Event streams', value('events.subscribers')],
			['Data', data], ['Memory', size(reading.value('process.resident'))], ['Log index', value('raft.applied_index')], ['Term', value('raft.term')],
		];
		fill(own, items, () => facts('facts', items.map(([title, text, href]) => [title, href ? h('a', { href}, text) : text])));
	}

	function drawAll() {
		plots.forEach(one => one.draw(metrics.samples));
		for (const panel of [activity, itself]) {
			if (metrics.failure) panel.failed(metrics.failure);
			else if (metrics.latest) panel.loaded();
		}
		draw();
	}
	metrics.addEventListener('sample', drawAll, { signal });
	link.addEventListener('health', () => { plots.forEach(one => one.draw(metrics.samples)); draw(); }, { signal });
	drawAll();

	/** Keeps a fact current. Each has a loop of its own, since some wait for a leader and some are refused. */
	function poll(fact, path, every, { accept, onRefused, isWanted = () => true } = {}) {
		whileShown(signal, async turn => {
			try {
				known[fact] = isWanted() ? await get(path, { signal: turn, accept }) : null;
				failures[fact] = null;
				draw();
				await pause(every, turn);
			} catch (error) {
				// The last answer says nothing about the present, after a failure or once the tab was hidden.
				[known[fact], failures[fact]] = turn.aborted ? [undefined, null] : [null, error];
				if (!signal.aborted) draw();
				throw error;
			}
		}, error => isFinal(error) && onRefused?.());
	}

	// Only a leader answers these.
	const mayAskLeader = () => link.status !== 'leaderless';
	poll('seen', '/v1/agent/members', 4000);
	if (!relay?.FrontsNomad) poll('reports', '/v1/holdfast/health/servers', 2000);
	// 429 says that not all is well.
	poll('health', '/v1/operator/autopilot/health', 4000, { accept: [429], isWanted: mayAskLeader, onRefused: () => poll('leader', '/v1/status/leader', 4000) });
	// Any other token may see only some of the locks.
	if (!relay && seesAll()) {
		poll('waiters', `/v1/holdfast/locks?namespace=*&filter=${encodeURIComponent('Waiters != 0')}`, 4000, { isWanted: () => mayAskLeader() && !metrics.latest?.value('raft.leader') });
	}

	watch(`/v1/nodes?per_page=${MANY}&filter=${encodeURIComponent('Status != "ready"')}`, {
		signal,
		rest: 3000,
		onReply({ data: nodes }) {
			known.down = nodes;
			draw();
		},
		onError() {
			known.down = null;
			draw();
		},
	});
	watchSilence(signal, { most: MANY }, nodes => { known.silent = nodes; draw(); });
	if (!relay?.FrontsNomad) {
		const show = summary => { known.services = summary; draw(); };
		watch('/v1/holdfast/service-health?namespace=*', { signal, rest: 1000, onReply: ({ data }) => show(data), onError: () => show(null) });
	}
	return 'Overview';
}
