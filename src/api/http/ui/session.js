// Who uses the page: the token of this tab, its name, and the namespaces it may see.

import { call, get, hasToken, setToken } from './api.js';
import { ask, field, h } from './dom.js';

/** `acl` is false while the servers ask nobody for a token, `isBlind` true for who would be refused everything, `relay` set at a relay. */
export const session = { acl: false, isManager: false, isBlind: false, relay: null, name: '', namespace: 'default', namespaces: ['default'] };

/** Once, when the page opens. Any server may answer, so that the page opens without a leader too. */
export async function start() {
	session.relay = await get('/v1/holdfast/health').then(own => own.Relay ?? null, () => null);
	if (hasToken()) {
		Object.assign(session, { acl: true, name: 'Token' });
		try {
			const own = await get('/v1/acl/token/self?stale');
			session.name = own.Name || own.AccessorID.slice(0, 8);
			session.isManager = own.Type === 'management';
		} catch (error) {
			// 403: it has expired. 400: the servers have no ACLs.
			if (error.status === 400 || error.status === 403) forget();
		}
	}
	const names = (await get('/v1/namespaces?stale')).map(one => one.Name).sort();
	// Without ACLs everybody sees the default namespace.
	if (!hasToken()) session.acl = !names.length || await get('/v1/agent/self').then(own => own.config.ACL.Enabled, error => error.status === 403);
	session.isBlind = session.acl && !hasToken() && !(await get('/v1/acl/policies?stale')).length;
	// A token with rules only for variables is shown no namespace, but its variables name theirs.
	if (hasToken() && !session.isManager) {
		const variables = await get('/v1/vars?stale&namespace=*&per_page=200').catch(() => []);
		names.push(...new Set(variables.map(one => one.Namespace).filter(name => !names.includes(name))));
	}
	if (names.length) session.namespaces = names.sort();
}

function forget() {
	setToken('');
	session.name = '';
}

/** `nomad ui -authenticate` sends a secret that counts once. It does not stay in the address. Says what went wrong. */
export async function exchange() {
	const secret = new URLSearchParams(location.search).get('ott');
	if (!secret) return '';
	const url = new URL(location.href);
	url.searchParams.delete('ott');
	history.replaceState(null, '', url);
	// A stranger may have sent the link.
	if (hasToken() && !await ask({ title: 'Use the token of this link?', text: 'This tab forgets its own.', action: 'Use it' })) return '';
	try {
		const { data } = await call('PUT', '/v1/acl/token/onetime/exchange', { body: { OneTimeSecretID: secret }, secret: '' });
		setToken(data.Token.SecretID);
		return '';
	} catch {
		return 'The link has been used or is too old. Make a new one, or sign in with a token.';
	}
}

/** Signs in, or out. The page begins anew, so that nothing of one token is shown to the next. */
export async function signIn(text) {
	const secret = h('input', { type: 'password', required: true, autofocus: true });
	const done = await ask(session.name ? {
		title: 'Sign out?', text: `This tab forgets the token “${session.name}”. The token stays valid.`, action: 'Sign out', send: forget,
	} : {
		title: 'Sign in', text: text.type ? 'The token is kept for this tab only. Closing the tab forgets it.' : text, action: 'Sign in',
		body: field('Secret ID of the token', secret),
		async send() {
			const { status } = await call('GET', '/v1/acl/token/self', { secret: secret.value.trim(), accept: [403] });
			if (status === 403) throw new Error('The servers do not know this token. It may have expired.');
			setToken(secret.value.trim());
		},
	});
	if (done) location.reload();
}

/** Shows in a box, in place of its content, why there is none. */
export const refuse = (box, signal) => error => {
	if (signal?.aborted) return;
	box.replaceChildren(h('div', { class: 'refused', role: 'alert' }, h('p', null, error.message),
		session.acl && !session.name && h('button', { class: 'main', onclick: signIn }, 'Sign in')));
};

/** A path of the API with the namespace that is shown. */
export const spaced = path => (session.namespace === 'default' ? path : `${path}${path.includes('?') ? '&' : '?'}namespace=${encodeURIComponent(session.namespace)}`);

/** A variable in the API. With an index, a write is refused when the variable has another one. */
export const varPath = (path, index) => spaced(`/v1/var/${path.split('/').map(encodeURIComponent).join('/')}${index === undefined ? '' : `?cas=${index}`}`);
