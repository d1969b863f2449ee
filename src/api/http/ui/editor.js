// Changes a variable, or makes one.

import { call, get } from './api.js';
import { conflict } from './conflict.js';
import { crumbs, exactly, field, form, goTo, h, submit } from './dom.js';
import { session, varPath } from './session.js';
import { sorted } from './words.js';

/** `old` is null for a new variable. `leave` goes back to looking at it. */
export function editor(box, old, leave = () => goTo('/ui/variables')) {
	const news = h('p', { class: 'hint', role: 'status' });
	const path = h('input', { required: true, pattern: '[A-Za-z0-9_~\\/\\-]+', title: 'Letters, digits and - _ ~ /', placeholder: 'app/db' });
	const list = h('div');

	function add(name = '', value = '') {
		const item = h('div', { class: 'edit-item' },
			h('input', { 'aria-label': 'Name of the item', placeholder: 'Name' }),
			h('textarea', { rows: Math.min(12, value.split('\n').length), 'aria-label': `Value of ${name || 'the item'}`, placeholder: 'Value' }),
			h('button', { 'aria-label': `Remove the item ${name}`, onclick: () => item.remove() }, 'Remove'));
		item.readers = [exactly(item.children[0], name), exactly(item.children[1], value)];
		list.append(item);
		return item;
	}

	function read() {
		// Even “__proto__” may be a name.
		const items = { __proto__: null };
		for (const { readers } of list.children) {
			const [name, value] = readers.map(reader => reader());
			if (!name && !value) continue;
			if (!name) throw new Error('An item has a value but no name.');
			if (Object.hasOwn(items, name)) throw new Error(`Two items are named ${name}.`);
			items[name] = value;
		}
		return items;
	}

	/** Writes it, unless it is no longer at the index that was read: then both versions are shown. */
	async function save(items, index) {
		if (!Object.values(items).some(value => value !== undefined)) throw new Error('A variable needs at least one item.');
		const at = old?.Path ?? path.value.trim().split('/').filter(Boolean).join('/');
		const { status, data } = await call('PUT', varPath(at, index), { body: { Items: items }, accept: [409] });
		if (status !== 409) {
			if (old) leave();
			else goTo(`/ui/variables/var/${at}`, true);
			return;
		}
		// The answer is empty for a variable that is locked or was removed. Reading it tells which of the two it is.
		const theirs = data.ModifyIndex ? data : await get(varPath(at)).catch(error => { if (error.status !== 404) throw error; return null; });
		if (theirs?.Lock && theirs.ModifyIndex === index) throw new Error('It is locked: only the holder of the lock can change it.');
		box.replaceChildren(conflict({ path: at, base: old?.Items, mine: items, theirs, save, back: () => box.replaceChildren(el) }));
		box.querySelector('h1').focus();
	}

	const el = form(() => save(read(), old?.ModifyIndex ?? 0), crumbs('/ui/variables', 'Variables', 'narrow'),
		h('h1', null, old ? `Edit ${old.Path}` : 'New variable'), h('p', { class: 'quiet' }, `In the namespace ${session.namespace}`),
		!old && field('Path', path), list,
		h('button', { class: 'plain', onclick: () => add().firstChild.focus() }, 'Add an item'),
		h('div', { class: 'row' }, submit(old ? 'Save' : 'Create'), h('button', { onclick: leave }, 'Cancel')));
	sorted(old?.Items ?? { '': '' }).forEach(item => add(...item));
	// Above the buttons, the notice would move them during a click.
	el.append(news);
	box.replaceChildren(el);
	(old ? list.querySelector('textarea') : path).focus();

	/** Somebody has written the variable meanwhile. */
	return now => {
		if (now?.ModifyIndex !== old?.ModifyIndex) news.textContent = 'Somebody else has changed this variable meanwhile. When you save, you see both versions.';
	};
}
