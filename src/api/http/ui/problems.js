// What is wrong now, in words, with the command that mends it. Pure: facts in, sentences out.

import { serviceProblems } from './services/health.js';
import { LINK_CONDITIONS, linkProblems } from './sites/links.js';
import { count, plural, size, span } from './words.js';

const DAY = 86400e3;
const LOG = 'journalctl -u holdfastd';

// Metrics of the asked server that are no good when they grow, or when they are above a number.
const GROWING = [
	[['handler.overload'], 'This server is overloaded and refuses calls.', 'Add CPUs, or make fewer large reads.', 'holdfast doctor'],
	[['http.reject_conn', 'rpc.reject_conn'], 'This server refuses connections: a client has too many.', 'The log names the client and the option.', LOG],
	[['log.lost'], 'This server loses lines of its log.', 'Nothing reads its standard error.', 'holdfast doctor'],
];
const ABOVE = [
	['backup.damaged', 0, 'warn', 'A backup is damaged.', 'The log names it. Its disk may be failing.', LOG],
	['namespace.fullest', 0.9, 'warn', 'A namespace is close to its variable quota.', 'Once it is full, new variables are refused.', 'holdfast var list'],
];

/**
 * Returns the conditions without the notices, which are no problems.
 * @param {import('./link.js').Condition[] | null | undefined} conditions
 * @returns {any[]}
 */
const faultsOf = conditions => (conditions ?? []).filter(one => one.Severity !== 'notice');

/** The number of nodes with a failing check that get a row of their own. */
const NAMED_NODES_MAX = 3;

/**
 * Returns the problems of the nodes whose own checks fail. A maintenance is none.
 * @param {import('./silence.js').FailingNode[]} nodes
 * @param {boolean} isMany Whether there may be more.
 */
function checkProblems(nodes, isMany) {
	const critical = nodes.filter(node => node.Status === 'critical');
	const all = [...critical, ...nodes.filter(node => node.Status === 'warning')];
	const found = all.slice(0, NAMED_NODES_MAX).map(({ ID, Name, Check, Status }) => ({
		level: 'warn', text: `Node ${Name || ID}: its check ${Check} ${Status === 'critical' ? 'is critical' : 'has a warning'}.`,
		hint: Status === 'critical' ? 'No instance on this node gets traffic.' : 'Instances on this node still get traffic.',
		command: /^\w[\w-]*$/.test(ID) ? `holdfast node status ${ID}` : 'holdfast node list', href: `/ui/clients/${encodeURIComponent(ID)}`, action: 'Show the output',
	}));
	const more = all.length - found.length;
	const text = `${isMany ? 'At least ' : ''}${plural(more, 'more node has', 'more nodes have')} a check that does not pass.`;
	return more ? [...found, { level: 'warn', text, hint: 'Only the worst are named here.', command: 'holdfast node list', href: '/ui/clients?state=checks' }] : found;
}

/** Each is {level, text, hint, command, href}, the worst first. `servers` are as their leader sees them, `reports` as they see themselves. */
export function problems({ relay, own, reports, health, servers, members, reading, before, down, silent, failing, isMany, services, sites, hasNamespaces, now }) {
	const found = [];
	const say = (level, text, hint, command, href) => found.push({ level, text, hint, command, href });
	// The metrics are those of the process that serves the page.
	const sayOwn = (level, ...texts) => say(level, ...texts.map(text => (relay
		? text.replace(/(This|the) server\b/, `$1 ${relay.Agent ? 'agent' : 'relay'}`).replace('holdfastd', 'holdfast-relay').replace('doctor', 'doctor -c /etc/holdfast/relay.toml') : text)));

	// A link that is not up is named once, and not for each server that reports it.
	const ofLinks = linkProblems(sites?.Links ?? []);
	const isUnsaid = one => !ofLinks.length || !LINK_CONDITIONS.includes(one.Name);
	for (const one of faultsOf(own?.Conditions).filter(isUnsaid)) sayOwn(one.Severity === 'unavailable' ? 'bad' : 'warn', `This server is ${one.Severity}: ${one.Cause}.`, `Remedy: ${one.Remedy}.`, LOG);
	for (const { Name, Conditions } of reports) {
		for (const one of faultsOf(Conditions).filter(isUnsaid)) say(one.Severity === 'unavailable' ? 'bad' : 'warn', `${Name} is ${one.Severity}: ${one.Cause}.`, `Remedy: ${one.Remedy}.`, 'holdfast server health');
	}
	for (const one of servers) {
		const name = one.Name.replace(/\.[^.]*$/, '');
		const behind = Math.max(...servers.map(each => each.LastIndex)) - one.LastIndex;
		if (one.SerfStatus !== 'alive') say('bad', `Server ${name} does not answer.`, 'Check it on its machine.', 'systemctl status holdfastd');
		else if (one.Healthy === false && !reports.some(each => each.Name === name && faultsOf(each.Conditions).length)) say('warn', `Server ${name} is not healthy${behind > 0 ? `: it is ${plural(behind, 'entry', 'entries')} behind` : ''}.`, 'A server that has just started needs a moment. Otherwise ask on its machine:', 'holdfast doctor');
		else if (one.FreeBytes && one.FreeBytes < 2 * one.MinFreeBytes) say('warn', `Server ${name} has ${size(one.FreeBytes)} of disk left.`, `Below ${size(one.MinFreeBytes)} it refuses writes.`, 'df -h');
	}
	if (health?.FailureTolerance === 0 && health.Voters.length > 1) say('warn', 'One more server failure would stop all writes.', 'Bring back the server that is missing, or replace it: holdfast-cluster(7).', 'holdfast server health');
	const versions = new Set(members?.filter(one => one.Status === 'alive').map(one => one.Tags.holdfast));
	if (versions.size > 1) say('warn', `The servers run different versions: ${[...versions].sort().join(', ')}.`, 'Finish the upgrade.', 'holdfast server members');

	if (reading) {
		for (const [name, most, level, ...rest] of ABOVE) if (reading.value(name) > most) say(level, ...rest);
		for (const [names, ...rest] of GROWING) if (names.some(name => reading.value(name) > before.value(name))) sayOwn('warn', ...rest);
		for (const { Value, Labels } of reading.all('tls.certificate_expiry')) {
			const left = Value * 1000 - now;
			if (left < 14 * DAY) sayOwn(left < 2 * DAY ? 'bad' : 'warn', `${Labels.file ?? 'A certificate'} ${left < 0 ? 'has expired' : `expires in ${span(left)}`}.`, 'Put a new one in its place, then reload the server.', 'systemctl reload holdfastd');
		}
	}
	// The two lists are read at different times, so a node that has just gone down may be in both.
	const lost = [...new Map([...silent ?? [], ...down ?? []].map(node => [node.ID, node])).values()];
	const cause = lost.length && lost.every(node => !node.Silence) ? 'The servers received no heartbeat in time.' : 'The servers no longer hear from the agent.';
	const stranded = services?.NodeDown ? `, with ${plural(services.NodeDown, 'instance')}` : '';
	if (lost.length) {
		const nameOf = node => node.Name || node.ID;
		const names = lost.slice(0, 3).map(node => (node.Silence ? `${nameOf(node)} (${node.Silence})` : nameOf(node))).join(', ');
		say('warn', lost.length === 1 ? `Node ${nameOf(lost[0])} is ${lost[0].Silence ?? 'down'}${stranded}.` : `${count(lost.length)}${isMany(down, silent) ? ' or more' : ''} nodes are down${stranded}: ${names}${lost.length > 3 ? ' …' : ''}`,
			cause, 'holdfast node list', '/ui/clients?state=down');
	} else if ((!down || !silent) && !relay && reading?.nodesDown()) {
		// Without the right to list nodes, the metrics still tell their number.
		say('warn', `${plural(reading.nodesDown(), 'node is', 'nodes are')} down${stranded}.`, cause, 'holdfast node list');
	} else if (stranded) {
		say('warn', `${plural(services.NodeDown, 'instance is on a node that is', 'instances are on nodes that are')} down.`, 'The servers no longer hear from the agent.', 'holdfast service list', '/ui/services?any=true&state=failing');
	}
	const lostIds = new Set(lost.map(node => node.ID));
	found.push(...checkProblems((failing ?? []).filter(node => !lostIds.has(node.ID)), isMany(failing)));
	found.push(...ofLinks);
	if (services) found.push(...serviceProblems(services, hasNamespaces));
	return found.sort((a, b) => (b.level === 'bad') - (a.level === 'bad'));
}
