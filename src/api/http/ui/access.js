// Tokens and policies: who may call, and what may be done.

import { Refused, call, get, isAtConsul, pause, serverNow } from './api.js';
import { check } from './check.js';
import { ask, command, copier, crumbs, exactly, facts, field, fill, form, goTo, h, submit, table, ticking } from './dom.js';
import { Panel } from './panel.js';
import { session } from './session.js';
import { Edit, hasUnsaved } from './unsaved.js';
import { clock, span, time } from './words.js';

export function access({ root, parts: [kind, ...rest], signal }) {
	const name = rest.join('/');
	if (session.acl && session.name && !session.failure) {
		if (kind === 'token') return token(root, name, signal);
		if (kind === 'policy' || kind === 'new-policy') return policy(root, name, signal);
		return lists(root, signal);
	}
	const panel = new Panel({ signal, isLocal: true }, h('p', null,
		'ACLs are disabled: everyone who reaches the servers may do everything. To require tokens, set acl.enabled in holdfastd.toml ',
		'on each server and restart them. Then create the first token: ', command('holdfast acl bootstrap')));
	root.append(h('h1', null, 'Access'), panel.el);
	if (session.failure) panel.failed(session.failure);
	else if (session.acl) panel.failed({ status: 403, message: 'Tokens and policies are shown to those who have a token.' });
	else {
		// The servers may have been restarted with ACLs, and then refuse this.
		panel.run(async turn => {
			if ((await get('/v1/agent/self', { signal: turn })).config.ACL.Enabled) throw new Refused(403, 'The servers require a token now.', { needsToken: true });
			panel.loaded();
			await pause(60000, turn);
		});
	}
	return 'Access';
}

const policyLink = name => h('a', { href: `/ui/access/policy/${encodeURIComponent(name)}` }, name);

/** A token of holdfast's own has a policy or a role. */
const isConsuls = one => one.Type !== 'management' && one.Name.startsWith('Consul') && !one.Policies?.length && !one.Roles?.length;

function grants(one) {
	if (isConsuls(one)) return 'see “consul acl token read”';
	const list = [...(one.Policies ?? []).map(policyLink), ...(one.Roles ?? []).map(role => `role ${role.Name}`)];
	return one.Type === 'management' ? 'everything' : list.length ? list.map((each, at) => [at > 0 && ', ', each]) : 'nothing';
}

function lists(root, signal) {
	let names = [];
	root.append(h('h1', null, 'Access'));

	function part(title, button, path, heads, cells, order, seen) {
		const list = table(title, heads);
		const none = h('p', { class: 'quiet' });
		let items = [];
		const panel = new Panel({ signal, what: title.split(' ').at(-1).toLowerCase(), only: 'that your token has', draw }, list.el, none);
		function draw() {
			list.show(items, one => one.AccessorID ?? one.Name, cells);
			list.el.hidden = !items.length;
			none.hidden = items.length > 0;
			none.textContent = panel.none('None yet.');
		}
		root.append(h('section', null, h('div', { class: 'title' }, h('h2', null, title), button), panel.el));
		panel.watch(path, data => { seen?.(data); items = data.sort(order); }, { rest: 500 });
	}

	if (session.isManager) {
		part('Tokens', h('button', { onclick: () => newToken(names) }, 'New token …'), '/v1/acl/tokens',
			['Name', 'Type', 'Grants', ['Created', 'num wide'], ['Expires', 'num'], ['Accessor ID', 'wide mono']],
			one => {
				const ends = time(one.ExpirationTime);
				return [
					h('a', { href: `/ui/access/token/${one.AccessorID}`}, one.Name || '(unnamed)'),
					one.Type, grants(one), clock(time(one.CreateTime)),
					ends ? ticking(() => (ends > serverNow() ? `in ${span(ends - serverNow())}` : 'expired')) : 'never', one.AccessorID.slice(0, 8),
				];
			}, (a, b) => b.CreateIndex - a.CreateIndex);
	} else {
		root.append(h('p', null, 'Your token is ', h('a', { href: '/ui/access/token/self' }, session.name), '. To see others you need a management token.'));
	}
	part(session.isManager ? 'Policies' : 'Your policies', session.isManager && h('a', { class: 'button', href: '/ui/access/new-policy' }, 'New policy'), '/v1/acl/policies',
		['Name', 'Description'], one => [policyLink(one.Name), one.Description || '–'],
		(a, b) => (a.Name < b.Name ? -1 : 1), items => { names = items.map(one => one.Name).sort(); });
	if (isAtConsul) root.append(h('p', { class: 'shell' }, 'Consul’s policies and roles are not shown here: ', command('consul acl policy list')));
	return 'Access';
}

async function newToken(names) {
	const made = await ask({
		title: 'New token', action: 'Create',
		body: [
			field('Name', h('input', { name: 'name', required: true })),
			h('fieldset', null, h('legend', null, 'Policies'),
				names.map(name => h('label', { class: 'check' }, h('input', { type: 'checkbox', name: 'policy', value: name }), name)),
				h('label', { class: 'check' }, h('input', { type: 'checkbox', name: 'manager' }), 'Management: may do everything')),
			field('Expires after, such as 8h; empty for never', h('input', { name: 'ttl', pattern: '([0-9.]+(h|m|s))*' })),
		],
		async send(el) {
			const given = new FormData(el);
			const [policies, isManager] = [given.getAll('policy'), given.has('manager')];
			if (!isManager && !policies.length) throw new Error('Choose at least one policy.');
			const body = { Name: given.get('name'), Type: isManager ? 'management' : 'client', Policies: isManager ? [] : policies, ExpirationTTL: given.get('ttl') };
			return (await call('PUT', '/v1/acl/token', { body })).data;
		},
	});
	if (!made) return;
	await ask({
		title: `The token ${made.Name}`, text: 'Give this secret to whoever is to use it. Whoever has it may do all that the token grants.', action: 'Done',
		body: h('p', { class: 'secret' }, h('code', null, made.SecretID), ' ', copier(made.SecretID, 'Copy the secret')),
	});
}

async function remove(title, text, send) {
	const done = await ask({ title, text, danger: true, action: 'Delete', send });
	if (done) goTo('/ui/access');
}

function token(root, id, signal) {
	const title = h('h1', null, 'Token');
	const [summary, checks, actions] = [h('div'), h('div'), h('div')];
	const panel = new Panel({ signal }, h('div', null, summary, checks, actions));
	root.append(crumbs('/ui/access', 'Access'), title, panel.el);
	// A query for one's own token does not wait.
	panel.watch(`/v1/acl/token/${encodeURIComponent(id)}`, one => {
		const ends = time(one.ExpirationTime);
		title.textContent = one.Name || 'Unnamed token';
		fill(summary, one, () => facts('facts', [['Type', one.Type], ['Grants', grants(one)], ['Created', clock(time(one.CreateTime))], ['Expires', ends ? clock(ends) : 'never'],
			['Accessor ID', [one.AccessorID.slice(0, 8), copier(one.AccessorID, 'Copy the accessor ID')]], ['Secret ID', one.SecretID === session.standIn ? 'stays in the profile' : ['••••••••', copier(one.SecretID, 'Copy the secret ID')]]]));
		fill(checks, one.ModifyIndex, () => !isConsuls(one) && check(one.SecretID, signal));
		fill(actions, one.Name, () => session.isManager
			&& h('button', { onclick: () => remove(`Delete the token ${one.Name}?`, 'Whoever uses it is refused at once.', () => call('DELETE', `/v1/acl/token/${one.AccessorID}`)) }, 'Delete the token …'));
	}, { rest: 5000 });
	return 'Token';
}

const EXAMPLE = `namespace "default" {
	variables {
		path "app/*" { capabilities = ["read", "list"] }
	}
}
node { policy = "read" }
`;

const readPolicy = name => get(`/v1/acl/policy/${encodeURIComponent(name)}`, { accept: [404] });

/** Writes or deletes a policy by check-and-set. Says the reply, or null if it no longer has `index`. */
async function writePolicy(method, name, index, body) {
	const reply = await call(method, `/v1/holdfast/policy/${encodeURIComponent(name)}?cas=${index}`, { body, accept: [409] });
	return reply.status === 409 ? null : reply;
}

function policy(root, old, signal) {
	const box = h('div');
	root.append(crumbs('/ui/access', 'Access'), h('h1', null, old || 'New policy'));
	if (!old) {
		root.append(box);
		policyEditor(box, { Name: '', Description: '', Rules: EXAMPLE, ModifyIndex: 0 });
		return 'New policy';
	}
	const panel = new Panel({ signal });
	// An editor is outside the panel, so that no refusal hides what was typed.
	root.append(session.isManager ? box : panel.govern(box), panel.el);
	panel.watch(`/v1/acl/policy/${encodeURIComponent(old)}`, one => {
		// An edit is never replaced, but it is told of the other version.
		if (box.tell && (session.isManager || hasUnsaved())) box.tell(one);
		else if (!one) return 'There is no policy of this name.';
		else if (one.ModifyIndex !== box.shownIndex) policyEditor(box, one);
		return '';
	}, { accept: [404], rest: 500 });
	return old;
}

/** `base` is the version that the edit begins with. A new policy has no name yet. */
function policyEditor(box, base) {
	const readonly = !session.isManager;
	const isNew = !base.Name;
	const said = h('p', { class: 'hint', role: 'status' });
	const other = h('div');
	const name = h('input', { required: true, value: base.Name });
	const about = h('input', { readonly });
	const rules = h('textarea', { rows: 16, required: true, readonly });
	const [readAbout, readRules] = [exactly(about, base.Description), exactly(rules, base.Rules)];
	const news = h('p', { class: 'hint', role: 'status' });
	let { ModifyIndex: index, JobACL: job } = base;
	box.shownIndex = index;
	box.tell = theirs => {
		news.textContent = theirs && theirs.ModifyIndex <= index ? '' : edit.news(theirs, 'policy');
	};

	async function send() {
		const at = name.value.trim();
		said.textContent = '';
		other.replaceChildren();
		let warnings = [];
		const mine = { Name: at, Description: readAbout(), Rules: readRules(), JobACL: job };
		const isMine = theirs => theirs.Description === mine.Description && theirs.Rules === mine.Rules;
		async function write(expected) {
			const written = await writePolicy('PUT', at, expected, mine);
			const theirs = written ? null : await readPolicy(at);
			index = written?.index ?? (theirs && isMine(theirs) ? theirs.ModifyIndex : index);
			warnings = written?.data?.Warnings ?? [];
			return written ? null : { theirs };
		}
		await edit.saveOver({ write, base: { ModifyIndex: index }, isBase: () => false, isMine }, async isRefused => {
			if (isRefused && isNew) throw new Error(`A policy named ${at} exists already, and was not changed. Choose another name.`);
			if (isRefused) {
				await showOther();
				throw new Error('Nothing was saved.');
			}
			edit.markSaved();
			news.textContent = '';
			if (isNew) goTo('/ui/access');
			else said.textContent = ['Saved.', ...warnings.map(text => `Warning: ${text}.`)].join(' ');
		});
	}

	/** Shows the version on the server. Saving stays refused until the user has chosen between the two. */
	async function showOther() {
		const theirs = await readPolicy(base.Name);
		function keepMine() {
			[index, job] = theirs ? [theirs.ModifyIndex, theirs.JobACL] : [0, job];
			el.requestSubmit(save);
		}
		other.replaceChildren(h('section', { class: 'hint other-version', tabindex: -1, 'aria-label': 'The version on the server' },
			h('p', null, `Somebody else has ${theirs ? 'changed' : 'deleted'} this policy since you opened it.`, theirs && ' The server now has:'),
			theirs && [h('p', { class: 'quiet' }, theirs.Description), h('pre', null, theirs.Rules)],
			h('div', { class: 'row' },
				theirs && h('button', { onclick: () => { policyEditor(box, theirs); box.querySelector('textarea').focus(); } }, 'Discard mine and edit this'),
				h('button', { onclick: keepMine }, theirs ? 'Replace it with mine' : 'Create it again'))));
		news.textContent = '';
		other.firstChild.focus();
	}

	const drop = () => remove(`Delete the policy ${base.Name}?`, 'Tokens that have it lose what it grants, at once.', async () => {
		if (await writePolicy('DELETE', base.Name, index) !== null || !await readPolicy(base.Name)) return edit.end();
		await showOther();
		throw new Error('Somebody else has changed it meanwhile. Look at it again first.');
	});

	const save = submit(isNew ? 'Create' : 'Save');
	const el = form(send, isNew && field('Name', name), field('Description', about), field('Rules', rules), said, other,
		h('div', { class: 'row' }, !readonly && [save, !isNew && h('button', { onclick: drop }, 'Delete …')]));
	// Above the buttons, the notice would move them during a click.
	el.append(news);
	const edit = new Edit(el, () => `the policy ${name.value}`);
	box.replaceChildren(el);
}
