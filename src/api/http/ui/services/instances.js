// Instances of services with their health: the table that the views of a service and of a node share.

import { call } from '../api.js';
import { ask, h, linkTo, table } from '../dom.js';
import { Panel, stateMark } from '../panel.js';
import { caller } from '../rights.js';
import { session } from '../session.js';
import { clock, sorted, time } from '../words.js';
import { checkTable, conditionTable, output, owned, reported } from './checks.js';
import { stateOf } from './health.js';

/**
 * An instance. One from Nomad servers has no node name and no health.
 * @typedef {{ ID: string, ServiceName: string, Namespace: string, NodeID: string, Address: string, Port: number,
 *   Tags: string[] | null, NodeName?: string, Status?: string, State?: string, Reason?: string, Since?: number,
 *   GivenID?: string, isServer?: boolean, Meta?: Record<string, string> | null,
 *   Checks?: import('./checks.js').Check[], Conditions?: import('./checks.js').Condition[] }} Instance
 */

/** Whether the page is served by a relay in front of Nomad, which knows neither health nor counts. */
export const isNomad = () => Boolean(/** @type {{ FrontsNomad: boolean } | null} */ (session.relay)?.FrontsNomad);

/** @param {Instance} one */
export const addressOf = one => (one.Port ? `${one.Address.includes(':') ? `[${one.Address}]` : one.Address}:${one.Port}` : one.Address);

/** Describes the services that Consul's rules show. */
export const BY_CONSUL = 'that Consul’s rules service and node let you read';

/** @param {Instance} one */
export const checksOf = one => reported(one.Checks, [one.State, one.Status].some(word => word === 'node-down' || word === 'unconfirmed'));

/**
 * Returns the checks of an instance without those of its node.
 * @param {Instance} one
 * @param {string} owner
 */
export const ownChecks = (one, owner) => owned(`${one.Namespace}/${one.ID}`, `${owner} ${addressOf(one)}`, checksOf(one).filter(check => !check.OfNode));

/** @param {string[] | null} tags */
export const tagList = tags => (tags?.length ? h('span', { class: 'tags' }, tags.map(tag => h('bdi', { class: 'tag' }, tag))) : '–');

/** @param {Instance} one */
export const idOf = one => one.GivenID || one.ID;

/** @param {Instance} one */
export const metaOf = one => sorted(one.Meta).map(([name, value]) => `${name}=${value}`);

/**
 * Returns the reason for an instance's state: the whole output of the checks that cause it, if there is any.
 * @param {Instance} one
 */
export function reasonOf(one) {
	const status = { failing: 'critical', warning: 'warning' }[stateOf(one).word];
	const causes = one.Checks?.filter(check => check.Status === status && (check.Output || !one.Reason)) ?? [];
	/** @param {import('./checks.js').Check} check */
	const nameOf = check => `${check.OfNode ? 'node check ' : ''}${check.Name}`;
	const texts = causes.map(check => (check.Output && !check.OfNode && causes.length === 1 ? check.Output : [nameOf(check), check.Output.trimEnd()].filter(Boolean).join(': ')));
	return texts.join('\n') || (one.Reason ?? '');
}

/**
 * Returns the time since which an instance has its state. The servers do not know when a warning began.
 * @param {Instance} one
 */
const sinceOf = one => (stateOf(one).group === 'warning' ? null : time(one.Since));

/** @param {Instance} one */
const rank = one => ['failing', 'warning', 'planned', ''].indexOf(stateOf(one).group);

/** @type {(a: Instance, b: Instance) => number} */
export const failingFirst = (a, b) => rank(a) - rank(b);

/**
 * Returns a link to a service, which may be in another namespace than the one shown.
 * @param {{ ServiceName: string, Namespace: string }} service
 */
export const serviceLink = ({ ServiceName: name, Namespace: namespace }) => linkTo(`/ui/services/${encodeURIComponent(name)}`, namespace, name);

/** @param {Instance} one */
const remove = one => ask({
	title: `Remove ${one.ServiceName} at ${addressOf(one)}?`, danger: true, action: 'Remove', body: null,
	text: 'The instance and its checks are removed. Its node has no agent, so it returns only if it is registered again.',
	send: () => call('DELETE', `/v1/service/${[one.ServiceName, one.ID].map(encodeURIComponent).join('/')}?namespace=${encodeURIComponent(one.Namespace)}`),
});

/**
 * Returns a table of instances, whose first column is `heading` with the content that `first` returns.
 * @param {string} label
 * @param {string} heading
 * @param {(one: Instance) => unknown} first
 * @param {boolean} removable
 */
export function instanceTable(label, heading, first, removable = false) {
	const list = table(label, [
		heading, ['ID', 'mono long'], ['Address', 'mono'], 'Status', ['Since', 'num'], ['Reason', 'long'], ['Tags', 'wide'], 'Metadata',
		...(removable ? [''] : []),
	]);
	/** @param {Instance} one */
	const cells = one => [
		first(one), h('bdi', null, idOf(one)), addressOf(one), one.Status ? stateMark(stateOf(one).kind, stateOf(one).word) : 'unknown',
		clock(sinceOf(one)), output(reasonOf(one)), tagList(one.Tags), tagList(metaOf(one)),
		...(removable ? [h('button', { onclick: () => remove(one) }, 'Remove …')] : []),
	];
	/** @param {Instance} one */
	const keyOf = one => `${one.Namespace}/${one.ID}`;
	/** @param {Instance[]} instances */
	const show = instances => list.show(instances, keyOf, cells, undefined);
	return { el: list.el, show };
}

/**
 * Returns the section that lists a node's instances, in all namespaces that the token may read. Those of a node without
 * an agent are `removable`.
 * @param {string} id
 * @param {AbortSignal} signal
 * @param {boolean} removable
 */
export function nodeServices(id, signal, removable) {
	if (isNomad()) return '';
	const list = instanceTable('Services of this node', 'Service',
		one => [serviceLink(one), one.Namespace !== session.namespace && h('small', { class: 'quiet' }, one.Namespace)], removable);
	/** @type {Instance[]} */
	let all = [];
	const none = h('p', { class: 'quiet' });
	const checks = checkTable('Checks of services');
	const only = caller.isConsul ? BY_CONSUL : 'in namespaces where you have the permission read-job';
	const panel = new Panel({ signal, what: 'services', only, draw }, list.el, none, checks.el);
	function draw() {
		list.show(all);
		checks.show(all.flatMap(one => ownChecks(one, one.ServiceName)));
		list.el.hidden = !all.length;
		none.hidden = all.length > 0;
		none.textContent = panel.none('None.');
	}
	panel.watch(`/v1/holdfast/service-instances?namespace=*&node=${encodeURIComponent(id)}`, instances => { all = instances.sort(failingFirst); }, { rest: 500 });
	return h('section', { class: 'node-services' }, h('h2', null, 'Services'), panel.el);
}

/**
 * Returns the section with the checks of a node itself and the conditions of its agent, which is empty without any.
 * `tell` takes whether the servers have stopped hearing from the node.
 * @param {string} id
 * @param {AbortSignal} signal
 * @returns {{ el: Element | string, tell: (isUnheard: boolean) => void }}
 */
export function nodeHealth(id, signal) {
	if (isNomad()) return { el: '', tell() {} };
	const [checks, conditions] = [checkTable('Checks of the node'), conditionTable()];
	const panel = new Panel({ signal, what: 'checks' }, checks.el, conditions.el);
	const known = { checks: [], isUnheard: false };
	const draw = () => checks.show(owned(id, 'this node', reported(known.checks, known.isUnheard)));
	panel.watch(`/v1/holdfast/node-checks/${encodeURIComponent(id)}`, health => {
		known.checks = health.Checks;
		draw();
		conditions.show(owned(id, 'this node', health.Conditions));
	}, { rest: 500 });
	return { el: h('section', null, panel.el), tell(isUnheard) { known.isUnheard = isUnheard; draw(); } };
}
