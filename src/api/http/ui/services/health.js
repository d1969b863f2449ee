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

/** @type {{ group: Group, field: 'Failing' | 'Warning', what: string, states: string[], hint: string }[]} */
const TROUBLES = [
	{ group: 'failing', field: 'Failing', what: 'failing', states: ['is failing', 'are failing'], hint: 'A failing instance gets no traffic.' },
	{ group: 'warning', field: 'Warning', what: 'with a warning', states: ['has a warning', 'have a warning'], hint: 'An instance with a warning still gets traffic.' },
];

/**
 * Returns the problems of the services in all namespaces.
 * @param {Summary} summary
 * @param {boolean} hasNamespaces Whether there are several.
 * @returns {Problem[]}
 */
export function serviceProblems(summary, hasNamespaces) {
	const command = `holdfast service list${hasNamespaces ? " --namespace '*'" : ''}`;
	const [lost, degraded] = [summary.WithoutHealthy ?? [], summary.Degraded ?? []];
	/** @param {Service} one */
	const place = one => (one.Namespace === 'default' ? '' : ` in ${one.Namespace}`);
	/** @type {(one: Service, query: string) => Pick<Problem, 'command' | 'href' | 'namespace'>} */
	const leading = (one, query) => ({
		command: infoCommand(one.ServiceName, one.Namespace) || command, href: `/ui/services/${encodeURIComponent(one.ServiceName)}${query}`, namespace: one.Namespace,
	});
	/** @type {Problem[]} */
	const found = lost.map(one => ({
		level: one.Failing || one.NodeDown ? 'bad' : 'warn', text: `Service ${one.ServiceName}${place(one)} has no healthy instance.`,
		hint: `Instances: ${absent(one)}.`, action: 'Show its instances', ...leading(one, ''),
	}));
	// No screen lists exactly what a remainder counts, so it has no link.
	/** @type {(level: string, number: number, noun: string, states: string[], hint: string, isMore: boolean) => void} */
	function remainder(level, number, noun, [one, many], hint, isMore) {
		const name = `${isMore ? 'more ' : ''}${noun}`;
		if (number > 0) found.push({ level, text: plural(number, `${name} ${one}.`, `${name}s ${many}.`), hint, command });
	}
	remainder(summary.Unavailable > lost.length ? 'bad' : 'warn', summary.Unavailable + summary.Paused - lost.length, 'service',
		['has no healthy instance', 'have no healthy instance'], 'Only the first are named here.', true);
	for (const { group, field, what, states, hint } of TROUBLES) {
		for (const one of degraded.filter(each => groupsOf(each)[group] > 0)) {
			const text = `${one.ServiceName}: ${count(groupsOf(one)[group])} of ${plural((one.Listed ?? 0) + (one.Unlisted ?? 0), 'instance')} ${what}${place(one)}`;
			found.push({ level: 'warn', text, hint, action: 'Show the output', ...leading(one, `?state=${group}`) });
		}
		const named = [...lost, ...degraded].reduce((sum, one) => sum + (one[field] ?? 0), 0);
		remainder('warn', summary[field] - named, 'instance', states, hint, named > 0);
	}
	return found;
}
