// What a token may do. The servers judge: the page sends them requests with that token which can change nothing, so that
// the answer is never a guess.

import { call } from './api.js';
import { form, h, mark, table } from './dom.js';
import { variableStore } from './history/stores.js';
import { session, spaced, varPath } from './session.js';

// No variable ever has this index, and no node this ID.
const NEVER = Number.MAX_SAFE_INTEGER;
const NOBODY = '00000000-0000-0000-0000-000000000000';

const DEEDS = [
	['Read the variable', 'variables:read', path => ['GET', varPath(path)]],
	['Read its earlier versions', 'variables:history', path => ['GET', variableStore.historyPath(path, { version: NEVER })]],
	['Write the variable', 'variables:write', path => ['PUT', varPath(path, NEVER), { Items: { check: 'check' } }]],
	['Delete the variable, break its lock', 'variables:destroy', path => ['DELETE', varPath(path, NEVER)]],
	['See the services', 'read-job', () => ['GET', spaced('/v1/services')]],
	['See the nodes', 'node:read', () => ['GET', '/v1/nodes?per_page=1']],
	['Drain and remove nodes', 'node:write', () => ['PUT', `/v1/node/${NOBODY}/eligibility`, { Eligibility: 'eligible' }]],
	['See the health of the servers', 'operator:read', () => ['GET', '/v1/operator/autopilot/configuration']],
	['See the configuration of a server', 'agent:read', () => ['GET', '/v1/agent/self']],
	['Manage tokens and policies', 'management', () => ['GET', '/v1/acl/tokens']],
];

/** Says [kind of mark, verdict, reason]. Only an answer that the servers give after checking the right is a verdict. */
async function judge([method, address, body], options) {
	try {
		const { status } = await call(method, address, { ...options, body, accept: [403, 404, 409] });
		return status === 403 ? ['bad', 'denied'] : ['good', 'permitted'];
	} catch (error) {
		// An unknown node is a 500, as in Nomad.
		return error.status === 500 && error.message.endsWith('node not found.') ? ['good', 'permitted'] : ['warn', 'unknown', error.message];
	}
}

/** A form that asks, for the token with this secret. */
export function check(secret, signal) {
	const path = h('input', { value: 'app/db', required: true, pattern: '[A-Za-z0-9_~\\/\\-]+' });
	const list = table('Permissions of the token', ['Action', 'Result', ['Permission', 'mono']]);
	list.el.hidden = true;

	async function send() {
		list.el.hidden = true;
		const found = await Promise.all(DEEDS.map(async ([text, right, request]) => [text, right, await judge(request(path.value), { secret, signal })]));
		list.el.hidden = false;
		list.show(found, one => one[1], ([text, right, [kind, verdict, reason]]) => [text, [mark(kind, verdict), reason && h('small', { class: 'quiet' }, ` ${reason}`)], right]);
	}

	return h('section', { class: 'check-token' }, h('h2', null, 'Permissions'),
		h('p', { class: 'quiet' }, 'The server is asked with this token. Nothing is changed; the audit log shows the requests.'),
		form(send, h('div', { class: 'row' }, h('label', null, 'For the variable ', path, ` in the namespace ${session.namespace}`), h('button', { type: 'submit' }, 'Check')), list.el));
}
