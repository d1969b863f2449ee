// How the servers are, what is wrong, and the last minutes.

import { get, isFinal, link, pause, serverNow, watch, whileShown } from './api.js';
import { command, facts, fill, h, linkTo, mark, rows, table } from './dom.js';
import { roleOf } from './link.js';
import { metrics } from './metrics.js';
import { Panel, stateMark } from './panel.js';
import { plot } from './plot.js';
import { problems } from './problems.js';
import { serviceSentence } from './services/health.js';
import { seesAll, session } from './session.js';
import { watchFailing, watchSilence } from './silence.js';
import { linkTable } from './sites/links.js';
import { count, duration, plural, size, span, time } from './words.js';

const MANY = 500;
const UNKNOWN = 'unknown';
/** LastContact of a server that was never heard is Go's longest duration, 292 years. */
const NEVER_MS = 9e12;
/** A fact whose answer takes longer is no longer current. A server holds a request for seconds while it seeks a leader. */
const LATE_MS = 3000;
/** The facts from which the problems follow. */
const PARTS = ['health', 'reports', 'down', 'silent', 'failing', 'services'];

/**
 * Whether a failure leaves a fact unknown, rather than hidden from this token for good.
 * @param {import('./panel.js').Failure | null | undefined} failure
 */
const isOutage = failure => Boolean(failure && (failure.needsToken || !isFinal(failure)));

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
	const sites = linkTable();
	const own = h('div');
	const activity = new Panel({ signal }, h('div', { class: 'plots' }, plots.map(one => one.el)));
	const cluster = new Panel({ signal }, view.el, sites.el);
	const itself = new Panel({ signal }, own);
	const findings = new Panel({ signal }, list);
	root.append(
		h('section', { class: 'findings' }, verdict, summary, findings.el),
		h('section', { 'aria-label': 'Recent activity' }, activity.el),
		h('section', null, h('h2', null, 'Servers'), cluster.el),
		h('section', null, h('h2', null, `This ${roleOf(relay)}`), itself.el));

	// A polled fact is undefined until the first answer, and null while it cannot be had.
	const known = {};
	// Nomad knows no conditions, and no health of services.
	const parts = PARTS.filter(fact => !relay?.FrontsNomad || !['reports', 'services'].includes(fact));
	/** Why a fact cannot be had. */
	const failures = {};
	/** The last answer for each fact, unless it was refused since. A problem stays listed until it is known to be gone. */
	const last = {};
	/** The facts that no leader has confirmed. */
	const unconfirmed = new Set();

	function learn(fact, value, failure) {
		[known[fact], failures[fact]] = [value, failure];
		if (value || (failure && !isOutage(failure))) last[fact] = value;
		if (!signal.aborted) draw();
	}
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
		// The members are known without a leader, so they are newer than a health that is left from before.
		const statusOf = one => members?.find(each => each.Name === one.Name)?.Status ?? one.SerfStatus;
		const judged = health || !last.health ? servers : last.health.Servers.map(one => ({ ...one, SerfStatus: statusOf(one) }));
		// A server that may not report on the others reports on itself.
		const itsOwn = link.health && !relay ? [link.health] : [];
		const reports = known.reports?.Servers ?? [...itsOwn, ...last.reports?.Servers.filter(one => one.Name !== itsOwn[0]?.Name) ?? []];
		const isMany = (...lists) => lists.some(nodes => nodes?.length === MANY);
		const found = problems({ ...last, health, isMany, own: relay && link.health, reports, members, relay, servers: judged, reading, before, hasNamespaces: session.namespaces.length > 1, now });
		const outage = [...parts.map(fact => failures[fact]), metrics.failure].find(isOutage);
		const isLoading = parts.some(fact => known[fact] === undefined) || !(reading || metrics.failure);
		if (found.length && (outage || isLoading)) findings.keep();
		if (outage) findings.failed(outage);
		else if (!isLoading) findings.loaded({ isStale: unconfirmed.size > 0 });
		const isWhole = parts.every(fact => known[fact]) && !known.services?.Partial && !metrics.failure;
		const [level, said] = isSilent ? ['bad', link.fault]
			: found.length ? [found[0].level, `${plural(found.length, 'problem needs', 'problems need')} attention`]
				: link.fault ? ['bad', link.fault]
					: isLoading && !outage ? ['', 'Loading …']
						: outage || unconfirmed.size || !health?.Healthy ? ['', 'The health of the cluster is unknown']
							: isWhole ? ['good', 'Healthy'] : ['', 'No problem that you can see'];
		if (verdict.textContent !== said) verdict.textContent = said;
		verdict.className = `verdict ${level}`;
		const up = activity.state === 'live' ? metrics.samples.at(-1)?.up : null;
		const number = health?.Servers.length;
		summary.textContent = [
			relay && !relay.Agent && `This is a relay to ${relay.FrontsNomad ? 'Nomad' : 'holdfast'} servers.`,
			number === 1 ? 'One server, no fault tolerance.' : number && `${number} servers, of which ${health.FailureTolerance || 'none'} may fail.`,
			health === null && !link.fault && link.health?.Status === 'ok' && `This ${roleOf(relay)} reports nothing wrong with itself.`,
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
		sites.show((known.sites !== null && last.sites?.Links) || []);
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
				const late = isWanted() && setTimeout(() => known[fact] && learn(fact, null, { message: 'The servers are slow to answer.' }), LATE_MS);
				learn(fact, late ? await get(path, { signal: turn, accept }).finally(() => clearTimeout(late)) : null);
				await pause(every, turn);
			} catch (error) {
				// The last answer says nothing about the present, after a failure or once the tab was hidden.
				if (turn.aborted) learn(fact, undefined);
				else learn(fact, null, error);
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
	if (!relay?.FrontsNomad) poll('sites', '/v1/holdfast/sites', 4000, { isWanted: mayAskLeader });
	// Any other token may see only some of the locks.
	if (!relay && seesAll()) {
		poll('waiters', `/v1/holdfast/locks?namespace=*&filter=${encodeURIComponent('Waiters != 0')}`, 4000, { isWanted: () => mayAskLeader() && !metrics.latest?.value('raft.leader') });
	}

	const follow = (fact, path, rest) => watch(path, {
		signal,
		rest,
		onReply({ data, isStale }) {
			unconfirmed[isStale ? 'add' : 'delete'](fact);
			learn(fact, data);
		},
		onError: failure => learn(fact, null, failure),
	});
	follow('down', `/v1/nodes?per_page=${MANY}&filter=${encodeURIComponent('Status != "ready"')}`, 3000);
	if (!relay?.FrontsNomad) follow('services', '/v1/holdfast/service-health?namespace=*', 1000);
	watchSilence(signal, { most: MANY }, (nodes, failure) => learn('silent', nodes, failure));
	watchFailing(signal, { most: MANY, filter: 'Status != "maintenance"' }, (nodes, failure) => learn('failing', nodes, failure));
	return 'Overview';
}
