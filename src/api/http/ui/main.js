// Which view an address shows, and what all views share: navigation, the state of the connection, who is signed in.

import { access } from './access.js';
import { hasToken, isAtConsul, link, whileShown } from './api.js';
import { fromConsul } from './consul/addresses.js';
import { consul } from './consul/view.js';
import { decoded, goTo, h, inNamespace, namedNamespace } from './dom.js';
import { enrolments } from './enrolments/view.js';
import { events } from './events.js';
import { watchLink } from './link.js';
import { load } from './load.js';
import { locks } from './locks.js';
import { collect } from './metrics.js';
import { node } from './node.js';
import { nodes } from './nodes.js';
import { overview } from './overview.js';
import { Panel, panels } from './panel.js';
import { keepPosition, restorePosition } from './position.js';
import { services } from './services/views.js';
import { exchange, joinTabs, session, signIn, signOut, start } from './session.js';
import { askToDiscard, hasUnsaved, holdsText, leaveEdits } from './unsaved.js';
import { variables } from './variables.js';

const VIEWS = [
	['', 'Overview', overview],
	['clients', 'Nodes', given => (given.parts[0] ? node(given) : nodes(given))],
	['services', 'Services', services],
	['variables', 'Variables', variables],
	['locks', 'Locks', locks],
	['consul', isAtConsul ? 'Keys' : 'Consul', consul],
	['events', 'Events', events],
	['load', 'Load', load],
	['enrolments', 'Enrolments', enrolments],
	['access', 'Access', access],
];

const byId = id => document.getElementById(id);
const main = byId('main');
const nav = byId('nav');
const who = byId('who');
const space = byId('space');
const choice = space.querySelector('select');
let shown = new AbortController();
let place = null;
const addressNow = () => location.pathname + location.search;
let shownAddress = '';

nav.append(...VIEWS.map(([name, title]) => h('a', { href: `/ui/${name}` }, title)));

/** Takes the namespace from the address. Without one there it is the default namespace, or else the token's first. */
function enterNamespace() {
	const { namespaces } = session;
	const namespace = namedNamespace() || (namespaces.includes('default') ? 'default' : namespaces[0]);
	session.namespace = namespace;
	if (namespace !== 'default') history.replaceState(null, '', inNamespace(location.href, namespace));
	for (const a of document.querySelectorAll('header a')) a.href = inNamespace(a.pathname);
	const names = [...new Set([...namespaces, namespace])];
	choice.replaceChildren(...names.map(name => h('option', { selected: name === namespace }, name)));
	space.hidden = names.length < 2 && namespace === 'default';
}

/** Shows what the address says. What the last view had under way ends first. */
function show(isFirst, isReturn) {
	keepPosition(shownAddress);
	shown.abort();
	shown = new AbortController();
	// A question that the last view asked must not be answered in another namespace.
	document.querySelector('dialog:not(:has(.typed))')?.close();
	leaveEdits();
	const { address: translated, refusal } = fromConsul(location);
	if (translated) history.replaceState(null, '', translated);
	enterNamespace();
	shownAddress = addressNow();
	const [name, ...parts] = location.pathname.replace(/^\/ui\/?/, '').split('/').map(decoded);
	const at = Math.max(0, VIEWS.findIndex(([view]) => view === name));
	[...nav.children].forEach((one, nth) => { one.ariaCurrent = nth === at ? 'page' : null; });
	nav.children[at].scrollIntoView({ block: 'nearest', inline: 'nearest' });
	// Consul's keys are in no namespace that the user could choose.
	if (name === 'consul') space.hidden = true;
	if (name === 'enrolments') space.hidden = true;
	const root = h('div', { class: `view ${name || 'overview'}` });
	main.replaceChildren(root);
	const isSame = place === name;
	place = name;
	const view = refusal ? refused(404, refusal, 'Not found')
		: session.isBlind && name !== 'access' ? refused(403, 'The servers require a token.', 'Sign in') : VIEWS[at][2];
	const title = view({ root, parts: parts.filter(Boolean), query: new URLSearchParams(location.search), signal: shown.signal });
	document.title = `${title} · holdfast`;
	if (isFirst) return;
	if (!isSame) scrollTo(0, 0);
	if (isReturn) restorePosition(shownAddress, shown.signal);
	// The screen reader goes on at the new heading.
	root.querySelector('h1').focus({ preventScroll: isSame || isReturn });
}

/** In place of any view that would only be refused. */
const refused = (status, message, title) => ({ root, signal }) => {
	const panel = new Panel({ signal });
	root.append(h('h1', null, 'holdfast'), panel.el);
	panel.failed({ status, message });
	return title;
};

document.addEventListener('click', event => {
	const a = event.target.closest?.('a[href^="/ui/"]');
	if (!a || event.button || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey || event.defaultPrevented) return;
	event.preventDefault();
	goTo(a.getAttribute('href'), false, a.dataset.namespace);
});
document.addEventListener('go', async ({ detail: { address, replace } }) => {
	choice.value = session.namespace;
	if (hasUnsaved() && !await askToDiscard()) return;
	history[replace ? 'replaceState' : 'pushState'](null, '', address);
	show();
});
document.addEventListener('remembered', () => { shownAddress = addressNow(); });
addEventListener('popstate', async () => {
	// The link that skips to the content changes only the fragment.
	if (addressNow() === shownAddress) return;
	if (!hasUnsaved()) return show(false, true);
	// The browser has left the editor's address already.
	history.pushState(null, '', shownAddress);
	if (!document.querySelector('dialog') && await askToDiscard()) history.back();
});

// "/" goes to the search field of a view.
document.addEventListener('keydown', event => {
	if (event.key !== '/' || event.ctrlKey || event.metaKey || event.target.closest('input, textarea, select, dialog')) return;
	const field = main.querySelector('input[type=search]');
	if (field) { event.preventDefault(); field.focus(); field.select(); }
});

// Until the first view is shown, the page is loading.
new Panel({ signal: shown.signal });
await watchLink(byId('link'), byId('notice'));
const fault = await exchange();
who.addEventListener('click', () => (session.name ? signOut() : signIn()));
choice.addEventListener('change', () => goTo(location.href, false, choice.value));
collect();

// A view is shown even if the user is not known yet, since it may say what is wrong. It is shown anew once that is known.
function enter(failure) {
	const isFirst = place === null;
	session.failure = failure;
	who.hidden = !session.acl;
	who.textContent = session.name || 'Sign in';
	if (failure && !isFirst) return;
	if (holdsText()) return panels.all.forEach(panel => panel.restart());
	show(true);
	if (fault) signIn(fault);
}

function identify() {
	const starting = new AbortController();
	whileShown(starting.signal, async () => {
		await start();
		starting.abort();
		enter(null);
		if (session.acl && !hasToken()) joinTabs();
	}, enter);
}
document.addEventListener('signedin', () => {
	for (const fault of main.querySelectorAll('.fault')) fault.textContent = '';
	identify();
});
document.addEventListener('expired', () => {
	signIn('Your token has expired or was deleted. What you typed is still there: sign in, and save it again.');
	joinTabs();
});
// A relay without servers holds every request for seconds.
if (link.status === 'unavailable') enter({ message: link.fault });
identify();
