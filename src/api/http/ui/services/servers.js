// The service `consul`, as which Consul's catalog lists the servers. No node publishes it.

import { isAtConsul, pause, read, whileShown } from '../api.js';

/**
 * @typedef {import('./instances.js').Instance} Instance
 * @typedef {{ Node: { ID: string, Node: string, Address: string }, Service: { ID: string, Port: number },
 *   Checks: { CheckID: string, Status: string, Output: string }[] }} CatalogRow
 */

export const SERVERS = 'consul';
const POLL_MS = 5000;

/**
 * Keeps up with the servers as instances, if the page is at Consul's port.
 * @param {string} namespace The namespace that is shown. The servers are in none.
 * @param {AbortSignal} signal
 * @param {(servers: Instance[]) => void} onServers
 */
export function watchServers(namespace, signal, onServers) {
	/** @param {CatalogRow} row */
	function instance({ Node: node, Service: service, Checks: checks }) {
		const failed = checks.find(check => check.Status === 'critical');
		return {
			ID: `server ${node.Node}`, GivenID: SERVERS, ServiceName: SERVERS, Namespace: namespace, NodeID: node.ID, NodeName: node.Node, isServer: true,
			Address: node.Address, Port: service.Port, Tags: null, Status: failed ? 'failing' : 'passing', Reason: failed?.Output,
		};
	}
	if (!isAtConsul) return;
	whileShown(signal, async (/** @type {AbortSignal} */ turn) => {
		/** @type {{ data: CatalogRow[] }} */
		const { data } = await read(`/v1/health/service/${SERVERS}`, { signal: turn, isConsuls: true });
		onServers(data.filter(row => row.Service.ID === SERVERS).map(instance));
		await pause(POLL_MS, turn);
	}, undefined);
}

/**
 * Returns the services with the servers among them.
 * @param {import('./health.js').Service[]} services
 * @param {Instance[]} servers
 */
export function withServers(services, servers) {
	if (!servers.length) return services;
	const [{ Namespace }, failing] = [servers[0], servers.filter(one => one.Status === 'failing').length];
	const own = services.find(one => one.ServiceName === SERVERS && one.Namespace === Namespace) ?? { ServiceName: SERVERS, Namespace, Tags: null };
	return [{ ...own, Listed: (own.Listed ?? 0) + servers.length - failing, Unlisted: (own.Unlisted ?? 0) + failing }, ...services.filter(one => one !== own)];
}
