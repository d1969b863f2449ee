// Changes a variable, or makes one.

import { blankNote } from './blanks.js';
import { conflict } from './conflict.js';
import { crumbs, exactly, field, form, goTo, h, submit } from './dom.js';
import { session } from './session.js';
import { Edit } from './unsaved.js';
import { sorted } from './words.js';
import { sameItems, writerOf } from './write.js';

/** `old` is null for a new variable. `leave` goes back to looking at it. */
export function editor(box, old, leave = () => goTo('/ui/variables')) {
	const news = h('p', { class: 'hint', role: 'status' });
	const path = h('input', { required: true, pattern: '[A-Za-z0-9_~\\/\\-]+', title: 'Letters, digits and - _ ~ /', placeholder: 'app/db' });
	const list = h('div');

	function add(name = '', value = '') {
		const item = h('div', { class: 'edit-item' },
			h('input', { 'aria-label': 'Name of the item', placeholder: 'Name' }),
			h('textarea', { rows: 1, 'aria-label': `Value of ${name || 'the item'}`, placeholder: 'Value' }),
			h('button', { 'aria-label': `Remove the item ${name}`, onclick: () => item.remove() }, 'Remove'));
		item.readers = [exactly(item.children[0], name), exactly(item.children[1], value)];
		item.append(blankNote({ name: item.children[0], value: item.children[1] }));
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

	const pathNow = () => old?.Path ?? path.value.trim().split('/').filter(Boolean).join('/');

	/** Writes it, unless it is no longer `base`, which is null for none: then both versions are shown. */
	async function save(items, base) {
		if (!Object.keys(items).length) throw new Error('A variable needs at least one item.');
		const at = pathNow();
		const write = writerOf(at);
		await edit.saveOver({
			write: index => write(index, items), base, isBase: theirs => sameItems(theirs.Items, base.Items), isMine: theirs => sameItems(theirs.Items, items),
		}, found => {
			if (!found) return close(old ? leave : () => goTo(`/ui/variables/var/${at}`, true));
			const { theirs } = found;
			// What the user took from a version that has been deleted since is not the user's.
			box.replaceChildren(conflict({ path: at, base: base?.Items, mine: theirs ? items : read(), theirs, save: chosen => save(chosen, theirs), back: () => box.replaceChildren(el) }));
			box.querySelector('h1').focus();
		});
	}

	function close(then) {
		edit.end();
		then();
	}

	const el = form(() => save(read(), old), crumbs('/ui/variables', 'Variables', 'narrow'),
		h('h1', null, old ? `Edit ${old.Path}` : 'New variable'), h('p', { class: 'quiet' }, `In the namespace ${session.namespace}`),
		!old && field('Path', path), list,
		h('button', { class: 'plain', onclick: () => add().firstChild.focus() }, 'Add an item'),
		h('div', { class: 'row' }, submit(old ? 'Save' : 'Create'), h('button', { onclick: () => close(leave) }, 'Cancel')));
	sorted(old?.Items ?? { '': '' }).forEach(item => add(...item));
	// Above the buttons, the notice would move them during a click.
	el.append(news);
	const edit = new Edit(el, pathNow);
	box.replaceChildren(el);
	(old ? list.querySelector('textarea') : path).focus();

	/** Somebody has written the variable meanwhile. */
	return now => {
		news.textContent = sameItems(now?.Items, old?.Items) ? '' : edit.news(now, 'variable');
	};
}
