// Who uses the page: the token of this tab, its name, and the namespaces it may see.

import { call, get, hasToken, isAtConsul, isFinal, link, setToken } from './api.js';
import { ask, command, field, h } from './dom.js';
import { caller } from './rights.js';
import { borrow, lend, stopBorrowing } from './tabs.js';
import { hasUnsaved, holdsText, leaveEdits } from './unsaved.js';

/**
 * `acl` is false while the servers ask nobody for a token, `isBlind` true for who would be refused everything, `relay` set at a relay.
 * `failure` says why none of this is known yet.
 */
export const session = {
	acl: false, isManager: false, isBlind: false, relay: null, name: '', accessor: '', standIn: '', namespace: 'default', namespaces: ['default'],
	failure: { message: 'The servers have not answered yet.' },
};

/** Whether it is certain that the servers omit no row from a list. */
export const seesAll = () => !session.failure && (!session.acl || session.isManager);

/** Finds out who uses the page. Any server may answer, so that the page opens without a leader too. */
export async function start() {
	session.relay = link.health?.Relay ?? null;
	const list = path => get(path, { accept: [403] }).then(rows => rows ?? []);
	if (hasToken()) {
		Object.assign(session, { acl: true, name: 'Token' });
		try {
			const { data: own, hasStandIn } = await call('GET', '/v1/acl/token/self?stale');
			session.standIn = hasStandIn ? own.SecretID : '';
			lend(session.standIn);
			session.name = own.Name || own.AccessorID.slice(0, 8);
			session.accessor = own.AccessorID;
			session.isManager = own.Type === 'management';
			caller.isConsul = isAtConsul && !session.isManager && !own.Policies?.length && !own.Roles?.length;
		} catch (error) {
			// 403: it has expired. 400: the servers have no ACLs.
			if (error.status !== 400 && error.status !== 403) throw error;
			forget();
		}
	}
	const names = (await list('/v1/namespaces?stale&with-variables')).map(one => one.Name).sort();
	// Without ACLs everybody sees the default namespace.
	if (!hasToken()) session.acl = !names.length || await get('/v1/agent/self').then(own => own.config.ACL.Enabled, error => {
		if (error.status !== 403) throw error;
		return true;
	});
	session.isBlind = session.acl && !hasToken() && !(await list('/v1/acl/policies?stale')).length;
	// Nomad and earlier servers show no namespace to a token with rules only for variables.
	const asksVariables = hasToken() && !session.isManager && (session.relay?.FrontsNomad || !names.length);
	while (asksVariables) {
		const filter = names.map(name => `Namespace != ${JSON.stringify(name)}`).join(' and ');
		const found = await get(`/v1/vars?${new URLSearchParams({ stale: '', namespace: '*', per_page: 200, filter })}`).catch(() => []);
		const others = new Set(found.map(one => one.Namespace).filter(name => !names.includes(name)));
		if (!others.size) break;
		names.push(...others);
	}
	if (names.length) session.namespaces = names.sort();
}

function forget() {
	setToken('');
	Object.assign(session, { name: '', standIn: '' });
	lend('');
}

/** The page begins anew, so that nothing of one token is shown to the next. Only typed text keeps it from that. */
function signedIn() {
	if (holdsText()) document.dispatchEvent(new Event('signedin'));
	else location.reload();
}

/** Under `holdfast ui --serve`, signs this tab in as soon as another one is, if it has no token or a stand-in that has ended. */
export const joinTabs = () => borrow(standIn => {
	if (hasToken() && (!session.standIn || session.standIn === standIn)) return;
	setToken(standIn);
	session.standIn = standIn;
	document.querySelector('dialog:has(.sources)')?.close();
	signedIn();
});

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
	} catch (error) {
		const isDown = error.isLeaderless || (link.fault && !isFinal(error)) || !error.status;
		return isDown ? 'The link cannot be used while the servers are unavailable. Sign in with a token.'
			: 'The link has been used or is too old, or a newer link for the same token has cancelled it. '
				+ 'Open the newest link, run “holdfast ui” again, or sign in with a token.';
	}
}

export async function signIn(text = 'The token is kept for this tab only. Closing the tab forgets it.') {
	const secret = h('input', { type: 'password', required: true, autofocus: true });
	const sources = h('div', { class: 'sources' },
		isAtConsul && h('p', null, 'A token of Consul’s works here. The page needs one even where Consul’s API does not.'),
		h('p', null, 'On a machine with a profile, this command opens the page and signs you in: ', command('holdfast ui --serve')),
		h('p', null, 'Otherwise ask an administrator for a token, which is the Secret that ', h('code', null, 'holdfast acl token create'),
			' prints. A cluster without profiles gets its first token from ', h('code', null, 'holdfast acl bootstrap'), '.'));
	const done = await ask({
		title: 'Sign in', text, action: 'Sign in', body: [field('Secret ID of the token', secret), sources],
		async send() {
			// Mails and chats put quotes around a token.
			const typed = secret.value.replace(/^[\s"'`\p{Quotation_Mark}\p{Cf}]+|[\s"'`\p{Quotation_Mark}\p{Cf}]+$/gu, '');
			// A server needs a leader only for a token that it does not know, since that may be new.
			const { status } = await call('GET', '/v1/acl/token/self?stale', { secret: typed, accept: [403] }).catch(error => {
				throw error.isLeaderless ? new Error('This token cannot be checked without a leader: it is wrong, or too new for this server.') : error;
			});
			if (status === 403) throw new Error('The servers do not know this token. It may have expired.');
			setToken(typed);
		},
	});
	if (done) signedIn();
}

export async function signOut() {
	const text = `This tab forgets the token “${session.name}”${hasUnsaved() ? ', and what you typed but did not save' : ''}. The token stays valid.`;
	if (!await ask({ title: 'Sign out?', text, action: 'Sign out', send: forget })) return;
	stopBorrowing();
	leaveEdits();
	location.reload();
}

/** A path of the API with the namespace that is shown. */
export const spaced = path => (session.namespace === 'default' ? path : `${path}${path.includes('?') ? '&' : '?'}namespace=${encodeURIComponent(session.namespace)}`);

/** A variable in the API. With an index, a write is refused when the variable has another one. */
export const varPath = (path, index) => spaced(`/v1/var/${path.split('/').map(encodeURIComponent).join('/')}${index === undefined ? '' : `?cas=${index}`}`);
