// Builds elements. Data only ever becomes text or an attribute, never markup.

const SVG = new Set(['svg', 'path', 'line']);
const DEFAULTS = {
	button: { type: 'button' },
	input: { autocomplete: 'off', spellcheck: 'false' },
	textarea: { spellcheck: 'false' },
	// So that the focus can go there when the view changes.
	h1: { tabindex: -1 },
};

const there = kids => kids.flat(Infinity).filter(kid => kid != null && kid !== false);

/** The namespace that the address names: after a variable's path as in Nomad's links (`app/db@staging`), or in the query. */
export function namedNamespace() {
	const [, suffix] = location.pathname.match(/^\/ui\/variables\/.*?(?:@|%40)([^/]+)/) ?? [];
	const name = suffix ? decoded(suffix) : new URLSearchParams(location.search).get('namespace');
	// Nomad's links to lists say “*”, but the page shows one namespace at a time.
	return name && name !== '*' ? name : '';
}

export function decoded(part) {
	try { return decodeURIComponent(part); } catch { return part; }
}

/** An address of the page that leads to a namespace, by default to that of the current address. */
export function inNamespace(href, namespace = namedNamespace() || 'default') {
	const url = new URL(href, location.href);
	url.searchParams.delete('namespace');
	const path = url.pathname.startsWith('/ui/variables/') ? url.pathname.replace(/(@|%40).*$/, '') : url.pathname;
	// A variable's address names even the default namespace, so that it means the same variable to every token.
	if (path.startsWith('/ui/variables/var/')) return `${path}@${encodeURIComponent(namespace)}${url.search}`;
	if (namespace !== 'default') url.searchParams.set('namespace', namespace);
	return path + url.search;
}

/** An element: h('a', {href, onclick}, 'text', child, [children]). Null and false are left out. */
export function h(tag, props, ...kids) {
	const el = SVG.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
	for (const [name, value] of Object.entries({ ...DEFAULTS[tag], ...props })) {
		if (value == null || value === false) continue;
		if (name.startsWith('on')) el.addEventListener(name.slice(2), value);
		else if (name === 'value') el.value = value;
		else if (name === 'href') el.setAttribute(name, inNamespace(value));
		else el.setAttribute(name, value === true ? '' : value);
	}
	el.append(...there(kids));
	return el;
}

/**
 * Returns a link that leads to a namespace, by default to the one that is shown.
 * @param {string} href
 * @param {string | undefined} namespace
 * @param {string} text
 */
export function linkTo(href, namespace, text) {
	const link = h('a', { 'data-namespace': namespace }, text);
	link.setAttribute('href', inNamespace(href, namespace));
	return link;
}

/** Replaces the children, but not when nothing changed: focus, selection and the screen reader stay where they are. */
export function fill(el, key, build) {
	const now = JSON.stringify(key);
	if (el.filledWith === now) return;
	const inside = () => [...el.querySelectorAll('a, button, h1')];
	const held = inside().indexOf(document.activeElement);
	el.filledWith = now;
	el.replaceChildren(...there([build()]));
	if (held >= 0) inside()[held]?.focus();
}

/** Brings a list of rows up to date, row by row. `sign` says what of an item is shown. */
export function rows(body, items, keyOf, cells, sign = item => item) {
	const old = new Map([...body.children].map(row => [row.rowKey, row]));
	const next = items.map(item => {
		const row = old.get(keyOf(item)) ?? h(body.tagName === 'UL' ? 'li' : 'tr');
		row.rowKey = keyOf(item);
		fill(row, sign(item), () => cells(item));
		return row;
	});
	if (next.length !== body.children.length || next.some((row, at) => body.children[at] !== row)) {
		const held = document.activeElement;
		body.replaceChildren(...next);
		if (held !== document.activeElement) (held.isConnected ? held : document.querySelector('h1')).focus({ preventScroll: true });
	}
}

export const rowHead = (...kids) => h('th', { scope: 'row' }, kids);

/** A table. `heads` are texts, or [text, class of the column]; `show` takes what `rows` does, and `cells` gives contents. */
export function table(label, heads) {
	const columns = heads.map(one => [one].flat());
	const body = h('tbody');
	const head = columns.map(([text, kind]) => (text ? h('th', { scope: 'col', class: kind }, text) : h('td')));
	const show = (items, keyOf, cells, sign) => rows(body, items, keyOf,
		item => cells(item).map((cell, at) => (at ? h('td', { class: columns[at][1], 'data-of': columns[at][0] }, cell) : rowHead(cell))), sign);
	return { show, body, el: h('div', { class: 'scroll cards' }, h('table', { 'aria-label': label }, h('thead', null, h('tr', null, head)), body)) };
}

export const facts = (kind, list) => h('dl', { class: kind }, list.map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value))));

export const command = text => h('span', { class: 'cmd' }, h('code', null, text), copier(text, `Copy the command ${text}`));

export function copier(text, label) {
	const button = h('button', { class: 'copy', 'aria-label': label, async onclick() {
		// Without TLS browsers offer no clipboard, but on localhost.
		const done = await navigator.clipboard?.writeText(text).then(() => true, () => false) || byHand(text);
		button.ariaLabel = button.textContent = done ? 'Copied' : 'Not copied';
		setTimeout(() => { button.textContent = 'Copy'; button.ariaLabel = label; }, 1500);
	} }, 'Copy');
	return button;
}

function byHand(text) {
	const held = document.activeElement;
	const area = h('textarea', { value: text, class: 'away' });
	(held.closest('dialog') ?? document.body).append(area);
	area.select();
	const done = document.execCommand('copy');
	area.remove();
	held.focus();
	return done;
}

/** A word with a mark before it: good, warn or bad. The word says it all; colour and form only help. */
export const mark = (kind, text) => h('span', { class: `mark ${kind}` }, text);

/** A text that depends on the time, such as “3 s ago”. It is kept current. */
export const ticking = text => Object.assign(h('span', { class: 'ticking' }, text()), { currentText: text });

setInterval(() => {
	for (const el of document.querySelectorAll('.ticking')) {
		const text = el.currentText();
		if (el.textContent !== text) el.textContent = text;
	}
}, 1000);

/** A form that sends by `send`, and tells what went wrong before its last child. */
export function form(send, ...kids) {
	const fault = h('p', { class: 'fault', role: 'alert' });
	const el = h('form', { async onsubmit(event) {
		event.preventDefault();
		const { submitter } = event;
		// A disabled button would lose the focus. A form that only shows has none.
		if (submitter?.ariaDisabled !== null) return;
		fault.textContent = '';
		submitter.ariaDisabled = 'true';
		await Promise.resolve(el).then(send).catch(error => { fault.textContent = error.message; });
		submitter.ariaDisabled = null;
	} }, kids);
	el.lastChild.before(fault);
	return el;
}

export const submit = (text, kind = 'main') => h('button', { type: 'submit', class: kind }, text);

export const field = (name, input) => h('label', { class: 'field' }, name, input);

/**
 * Puts a text into a field, and returns a function that reads it back. Browsers change the line endings in a field, so an
 * unedited text is returned as it was given, and an edited one keeps CRLF if all of its lines had that.
 */
export function exactly(input, text) {
	input.value = text;
	const shown = input.value;
	const isCrlf = text.includes('\r\n') && !/[\r\n]/.test(text.replaceAll('\r\n', ''));
	return () => (input.value === shown ? text : isCrlf ? input.value.replaceAll('\n', '\r\n') : input.value);
}

/** Asks in a window of its own. Says what `send` gave, or undefined when the user went back. */
export function ask({ title, text, body, action, dismiss = 'Cancel', danger, send = /** @type {(form: HTMLFormElement) => unknown} */ (() => true) }) {
	return new Promise(resolve => {
		let result;
		const onclose = () => {
			dialog.remove();
			// The button that opened it may be gone.
			if (document.activeElement === document.body) document.querySelector('h1')?.focus();
			resolve(result);
		};
		const dialog = h('dialog', { 'aria-label': title, onclose },
			form(async el => { result = await send(el) ?? true; dialog.close(); },
				h('h2', null, title), text && h('p', null, text), body,
				h('div', { class: 'row end' }, dismiss ? h('button', { onclick: () => dialog.close() }, dismiss) : null, submit(action, danger ? 'danger' : 'main'))));
		document.body.append(dialog);
		dialog.showModal();
	});
}

/** Goes to another address of the page, unless the user stays with unsaved text. */
export function goTo(href, replace, namespace) {
	document.dispatchEvent(new CustomEvent('go', { detail: { address: inNamespace(href, namespace), replace } }));
}

/**
 * Puts a setting of the view into the address, or takes an empty one out.
 * @param {string} name
 * @param {string} value
 */
export function remember(name, value) {
	const url = new URL(location.href);
	if (value) url.searchParams.set(name, value);
	else url.searchParams.delete(name);
	history.replaceState(null, '', url);
	document.dispatchEvent(new Event('remembered'));
}

/** The way back to the list that a thing is in. */
export const crumbs = (href, text, kind = '') => h('nav', { class: `crumbs ${kind}`, 'aria-label': 'Breadcrumb' }, h('a', { href }, text));
