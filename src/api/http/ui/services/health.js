// The states of instances and services, and what the overview says about them.

import { caller } from '../rights.js';
import { count, plural } from '../words.js';

/**
 * The numbers of instances. Nomad servers send none.
 * @typedef {{ Listed?: number, Unlisted?: number, Warning?: number, Failing?: number, NodeDown?: number,
 *   Maintenance?: number, Draining?: number, Unconfirmed?: number }} Counts
 * @typedef {Counts & { ServiceName: string, Namespace: string, Tags: string[] | null }} Service
 * @typedef {Required<Omit<Counts, 'Unlisted'>> & { Services: number, Unavailable: number, Paused: number,
 *   WithoutHealthy: Service[] | null, Degraded?: Service[] | null, Partial: boolean }} Summary
 * @typedef {{ level: string, text: string, hint: string, command: string, href?: string, action?: string,
 *   namespace?: string }} Problem
 * @typedef {'failing' | 'warning' | 'planned'} Group
 */

/**
 * The kind of mark and the group of an instance's state. Any other state is a failure.
 * @type {Record<string, [string, Group | '']>}
 */
const STATES = { passing: ['good', ''], warning: ['warn', 'warning'], maintenance: ['planned', 'planned'], draining: ['planned', 'planned'],
	unconfirmed: ['warn', 'failing'] };

/** @param {{ State?: string, Status?: string }} instance */
export function stateOf({ State, Status }) {
	const word = State || Status || 'unknown';
	const [kind, group] = word === 'unknown' ? ['', ''] : STATES[word] ?? ['bad', 'failing'];
	return { word, kind, group };
}

/**
 * Returns the number of a service's instances in each group.
 * @param {Counts} service
 * @returns {Record<Group, number>}
 */
export function groupsOf({ Unlisted = 0, Warning = 0, Maintenance = 0, Draining = 0 }) {
	return { failing: Unlisted - Maintenance - Draining, warning: Warning, planned: Maintenance + Draining };
}

/** @param {Counts} service */
const instancesOf = ({ Listed = 0, Unlisted = 0 }) => Listed + Unlisted;

/**
 * Returns the share of a service's instances that are in a group.
 * @param {Counts} service
 * @param {Group} group
 */
export const shareOf = (service, group) => groupsOf(service)[group] / instancesOf(service);

/**
 * Returns the kind of mark and the word for a service.
 * @param {Counts} service
 * @returns {[string, string]}
 */
export function healthOf(service) {
	const { failing, warning } = groupsOf(service);
	if (service.Unconfirmed) return ['warn', 'unconfirmed'];
	if (failing) return service.Listed ? ['warn', 'degraded'] : ['bad', 'unavailable'];
	if (!service.Listed) return ['planned', service.Maintenance ? 'maintenance' : 'draining'];
	return warning ? ['warn', 'warning'] : ['good', 'healthy'];
}

/**
 * Returns the command that shows a service, or '' if its name is not safe to paste into a shell.
 * @param {string} name
 * @param {string} namespace
 */
export const infoCommand = (name, namespace) => ([name, namespace].every(word => /^\w[\w-]*$/.test(word))
	? `holdfast service info ${namespace === 'default' ? '' : `--namespace ${namespace} `}${name}` : '');

/** @param {[number | undefined, string][]} parts */
const listed = parts => parts.filter(([number]) => number).map(([number, what]) => `${count(number)} ${what}`).join(', ');

/** @param {Counts} of */
const absent = of => listed([[of.Failing, 'failing'], [of.NodeDown, 'on a node that is down'], [of.Maintenance, 'in maintenance'], [of.Draining, 'draining']]);

/**
 * Returns the sentences about the services below the overview's heading. `summary` is null if it cannot be had.
 * @param {Summary | null | undefined} summary
 */
export function serviceSentence(summary) {
	if (!summary) return summary === null ? 'The health of the services is unknown.' : '';
	const others = absent(summary);
	return [
		summary.Services && `${plural(summary.Services, 'service')}: ${plural(summary.Listed, 'instance gets', 'instances get')} traffic${others && `, ${others}`}.`,
		summary.Unconfirmed && 'All agents have fallen silent, so lookups still return their unconfirmed instances.',
		summary.Partial && (caller.isConsul ? 'Services that Consul’s rules hide from you are not counted.' : 'Services in namespaces where you lack the permission read-job are not counted.'),
	].filter(Boolean).join(' ');
}

/** More services than this that are lost only with their nodes share a row, so that they do not bury other problems. */
const STRANDED_MAX = 3;
const WARNS = 'An instance with a warning still gets traffic.';
const FAILS = 'A failing instance gets no traffic.';

/**
 * Returns the problems of the services in all namespaces, in the servers' order, which is the worst first.
 * @param {Summary} summary
 * @param {boolean} hasNamespaces Whether there are several.
 * @returns {Problem[]}
 */
export function serviceProblems(summary, hasNamespaces) {
	const command = `holdfast service list${hasNamespaces ? " --namespace '*'" : ''}`;
	const [without, degraded] = [summary.WithoutHealthy ?? [], summary.Degraded ?? []];
	/** @type {Problem[]} */
	const found = [];
	/** @param {Service} one */
	const place = one => (one.Namespace === 'default' ? '' : ` in ${one.Namespace}`);
	/** @type {(one: Service, level: string, text: string, hint: string, group?: Group) => unknown} */
	const name = (one, level, text, hint, group) => found.push({
		level, text, hint, command: infoCommand(one.ServiceName, one.Namespace) || command, namespace: one.Namespace,
		href: `/ui/services/${encodeURIComponent(one.ServiceName)}${group ? `?state=${group}` : ''}`,
		// An instance on a node that is down has no output.
		action: group === 'warning' || (group && one.Failing) ? 'Show the output' : 'Show its instances',
	});
	/** @type {(level: string, number: number, text: string, hint: string, group: Group) => unknown} */
	const sumUp = (level, number, text, hint, group) => number > 0
		&& found.push({ level, text, hint, command, href: `/ui/services?any=true&state=${group}`, action: 'Show the services' });

	const stranded = without.filter(one => one.NodeDown && !one.Failing);
	const named = without.filter(one => stranded.length <= STRANDED_MAX || !stranded.includes(one));
	for (const one of named) name(one, one.Failing || one.NodeDown ? 'bad' : 'warn', `Service ${one.ServiceName}${place(one)} has no healthy instance.`, `Instances: ${absent(one)}.`);
	const failed = named.filter(one => one.Failing || one.NodeDown).length;
	const [unavailable, paused] = [summary.Unavailable - failed, summary.Paused - (named.length - failed)];
	/** @type {(number: number, isMore: boolean) => string} */
	const lacking = (number, isMore) => `${plural(number, `${isMore ? 'more ' : ''}service has`, `${isMore ? 'more ' : ''}services have`)} no healthy instance`;
	if (named.length === without.length) sumUp('bad', unavailable, `${lacking(unavailable, true)}.`, 'Only the worst are named here.', 'failing');
	else sumUp('bad', unavailable, `${lacking(unavailable, failed > 0)}: ${stranded.slice(0, STRANDED_MAX).map(one => one.ServiceName + place(one)).join(', ')} …`, 'Their nodes are down.', 'failing');

	/** @type {(one: Service, number: number, what: string) => string} */
	const part = (one, number, what) => `${one.ServiceName}: ${count(number)} of ${plural(instancesOf(one), 'instance')} ${what}${place(one)}`;
	for (const one of degraded) {
		// The row of the nodes counts their instances, unless the service has lost most of its own.
		const lost = shareOf(one, 'failing') > 0.5 ? groupsOf(one).failing : one.Failing;
		const what = [one.Failing && 'failing', lost !== one.Failing && 'on nodes that are down'].filter(Boolean).join(' or ');
		if (lost) name(one, 'warn', part(one, lost, what), one.Failing ? FAILS : 'They get no traffic.', 'failing');
	}
	/** @type {(field: 'Failing' | 'Warning', states: string[], hint: string, group: Group) => unknown} */
	function remainder(field, [one, many], hint, group) {
		const rest = [...without, ...degraded].reduce((left, each) => left - (each[field] ?? 0), summary[field]);
		const noun = rest < summary[field] ? 'more instance' : 'instance';
		return sumUp('warn', rest, plural(rest, `${noun} ${one}.`, `${noun}s ${many}.`), hint, group);
	}
	remainder('Failing', ['is failing', 'are failing'], FAILS, 'failing');
	for (const one of degraded) if (one.Warning) name(one, 'warn', part(one, one.Warning, 'with a warning'), WARNS, 'warning');
	remainder('Warning', ['has a warning', 'have a warning'], WARNS, 'warning');
	sumUp('warn', paused, `${lacking(paused, named.length > failed)}.`, 'All their instances are in maintenance or draining.', 'planned');
	return found;
}
