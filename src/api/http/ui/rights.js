// Which right each call of this page needs: tests/rights.txt, the tables METHODS and PATHS. First fit counts.

const RIGHTS = [
	['GET', '/v1/var/', 'variables:read'],
	['PUT', '/v1/var/', 'variables:write'],
	['DELETE', '/v1/var/', 'variables:destroy'],
	['GET', '/v1/holdfast/history', 'variables:history'],
	['DELETE', '/v1/holdfast/history', 'variables:history together with variables:destroy'],
	['DELETE', '/v1/holdfast/lock/', 'variables:destroy'],
	['GET', '/v1/holdfast/lock/', 'variables:lock-read'],
	['GET', '/v1/holdfast/consul/key?', 'keys:read for this key'],
	['PUT', '/v1/holdfast/consul/key?', 'keys:write for this key'],
	['DELETE', '/v1/holdfast/consul/key?', 'keys:destroy for this key'],
	['DELETE', '/v1/holdfast/consul/keys?', 'keys:destroy for all keys with this prefix'],
	['GET', '/v1/holdfast/consul/history?', 'keys:read for this key, and keys:history for its earlier values'],
	['DELETE', '/v1/holdfast/consul/history?', 'keys:history together with keys:destroy for this key'],
	['GET', '/v1/holdfast/enrolments', 'operator:read'],
	['GET', '/v1/holdfast/join-tokens', 'operator:read'],
	['DELETE', '/v1/holdfast/enrolment/', 'management'],
	['DELETE', '/v1/holdfast/join-token/', 'management'],
	['DELETE', '/v1/holdfast/consul/session/', 'keys:write for all keys of this session'],
	['GET', '/v1/holdfast/service', 'read-job'],
	['GET', '/v1/service', 'read-job'],
	['DELETE', '/v1/service/', 'submit-job together with node:write'],
	['GET', '/v1/event/stream?topic=Service', 'read-job'],
	['PUT', '/v1/node/', 'node:write'],
	['GET', '/v1/node', 'node:read'],
	['GET', '/v1/holdfast/silent-nodes', 'node:read'],
	['GET', '/v1/holdfast/failing-node-checks', 'node:read'],
	['GET', '/v1/agent/members', 'node:read'],
	['GET', '/v1/agent/self', 'agent:read'],
	['GET', '/v1/holdfast/sites', 'operator:read'],
	['GET', '/v1/holdfast/top', 'operator:read'],
	['GET', '/v1/operator/autopilot/', 'operator:read'],
	['GET', '/v1/event/stream?topic=Node', 'node:read'],
	['GET', '/v1/event/stream?topic=Variable', 'variables:list or variables:read'],
	['GET', '/v1/event/stream', 'management'],
	['', '/v1/acl/', 'management'],
	['', '/v1/holdfast/policy/', 'management'],
];

/** The rules of Consul that grant a call of this page. They grant no other. */
const CONSUL_RULES = [
	['GET', '/v1/holdfast/consul/key?', 'key "…" { policy = "read" }'],
	['GET', '/v1/holdfast/consul/keys', 'key_prefix "…" { policy = "read" }'],
	['DELETE', '/v1/holdfast/consul/keys?', 'key_prefix "…" { policy = "write" }'],
	['GET', '/v1/holdfast/consul/history?', 'key "…" { policy = "read" }'],
	['', '/v1/holdfast/consul/key?', 'key "…" { policy = "write" }'],
	['DELETE', '/v1/holdfast/consul/session/', 'session "…" { policy = "write" }'],
	['GET', '/v1/holdfast/service', 'service "…" { policy = "read" }'],
	['GET', '/v1/node', 'node "…" { policy = "read" }'],
	['GET', '/v1/holdfast/node-checks', 'node "…" { policy = "read" }'],
];

/** Whether the token of this tab has only Consul's policies, and is used at Consul's port. */
export const caller = { isConsul: false };

/** That a call was refused, and which right is missing. */
export function refusal(method, path, hasToken) {
	const [right, rule] = [RIGHTS, CONSUL_RULES].map(list => list.find(([verb, start]) => (!verb || verb === method) && path.startsWith(start))?.[2]);
	const more = /^\/v1\/node\/[^/]+\/(purge|drain|eligibility)/.test(path) ? ' For a node without an agent, the token must also be allowed to publish the services.' : '';
	const [, name] = path.match(/^\/v1\/(?:holdfast\/(?:lock|history)|var)\/([^?]+)/) ?? [];
	if (right === 'management') return 'The server refused this. Only a management token may do it.';
	const key = new URLSearchParams(path.split('?')[1]).get('key');
	if (caller.isConsul && rule) return `The server refused this. Your token lacks Consul’s rule ${key ? rule.replace('"…"', () => JSON.stringify(key)) : rule}.`;
	if (caller.isConsul) return `The server refused this. On this page it needs a token of holdfast with the permission ${right ?? 'for it'}.`;
	return `The server refused this. ${hasToken ? 'Your token lacks' : 'Without a token you lack'} the permission ${right ?? 'for it'}${name ? ` for ${decodeURIComponent(name)}` : ''}.${more}`;
}
