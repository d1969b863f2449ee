// Variables as folders. The API lists paths in order; whatever lies deeper in a folder is skipped, so that a folder opens
// at once however much is below it.

import { pause, read } from './api.js';
import { h, rows } from './dom.js';
import { session, spaced } from './session.js';

const PAGE = 200;
const TURNS = 25;
/** Up to so many folders that deletions may have emptied are checked one by one. For more, their parents are listed again. */
const CHECKS = 8;
const RETRY_MS = 5000;

/** What lies just below a prefix: {folders, vars, next}; `next` is where to go on, '' at the end. */
async function below(prefix, from, turns, signal) {
	const [folders, vars] = [new Set(), []];
	let next = from;
	for (let turn = 0; turn < turns; turn += 1) {
		const query = new URLSearchParams({ prefix, per_page: PAGE, next_token: next });
		const reply = await read(spaced(`/v1/vars?${query}`), { signal });
		for (const { Path } of reply.data) {
			const slash = Path.indexOf('/', prefix.length);
			if (slash < 0) vars.push(Path);
			else folders.add(Path.slice(0, slash + 1));
		}
		next = reply.next;
		if (!next) break;
		const last = reply.data.at(-1)?.Path ?? '';
		const slash = last.indexOf('/', prefix.length);
		// "0" is the character after "/".
		const behind = slash < 0 ? '' : `${session.namespace}.${last.slice(0, slash)}0`;
		if (behind > next) next = behind;
	}
	return { folders: [...folders], vars, next };
}

/** Adds a name to a sorted list or removes it. Says whether the list changed. */
function setListed(names, name, isListed) {
	const found = names.findIndex(one => one >= name);
	const at = found < 0 ? names.length : found;
	if ((names[at] === name) === isListed) return false;
	if (isListed) names.splice(at, 0, name);
	else names.splice(at, 1);
	return true;
}

/** The folders that contain a path, from the top down. */
const parents = path => ['', ...[...path.matchAll(/\//g)].map(found => path.slice(0, found.index + 1))];

// Folders stay open while one looks at other views.
const kept = { namespace: '', open: new Set(), lists: new Map() };

/**
 * The tree; `select(path)` marks the variable that is shown, `refresh` lists the open folders, and `changed` takes an event.
 * `none` gives the sentence for an empty folder.
 */
export function tree({ signal, none, onError }) {
	if (kept.namespace !== session.namespace) Object.assign(kept, { namespace: session.namespace, open: new Set(), lists: new Map() });
	const root = h('ul', { class: 'tree', 'aria-label': 'Variables by path' });
	let chosen = '';

	// Listings and events are applied one after the other, so that a slow listing cannot undo a later event.
	let work = Promise.resolve();
	const inTurn = job => (work = work.catch(() => {}).then(job));
	const fail = error => { if (!signal.aborted) onError(error); };
	const shownFolders = () => ['', ...[...kept.open].filter(prefix => parents(prefix).slice(1).every(one => kept.open.has(one))).sort()];

	async function load(prefix, more) {
		const old = more && kept.lists.get(prefix);
		if (more && !old?.next) return;
		// A list that “Show more” has extended is read as far again.
		const turns = kept.lists.get(prefix)?.turns ?? TURNS;
		const list = { ...await below(prefix, more ? old.next : '', more ? TURNS : turns, signal), turns: more ? turns + TURNS : turns };
		if (more) Object.assign(list, { folders: [...new Set([...old.folders, ...list.folders])], vars: [...old.vars, ...list.vars] });
		kept.lists.set(prefix, list);
		draw();
	}

	/** Lists the open folders at and below a prefix. */
	const refresh = top => inTurn(async () => {
		const shown = shownFolders();
		for (const prefix of kept.lists.keys()) if (!shown.includes(prefix)) kept.lists.delete(prefix);
		for (const prefix of shown) if (prefix.startsWith(top)) await load(prefix);
	});

	function toggle(prefix) {
		if (!kept.open.delete(prefix)) {
			kept.open.add(prefix);
			refresh(prefix).catch(fail);
		}
		draw();
	}

	/** Paths that were written or deleted and are not in the lists yet, each with whether it exists. */
	const changes = new Map();
	/** Folders that deletions may have emptied. */
	const doubtful = new Set();
	let isQueued = false;

	function queueChanges() {
		if (isQueued || signal.aborted) return;
		isQueued = true;
		inTurn(() => { isQueued = false; applyChanges(); return dropEmptyFolders(); }).catch(() => setTimeout(queueChanges, RETRY_MS));
	}

	/** Enters the changes into the lists, without any request. */
	function applyChanges() {
		let isChanged = false;
		for (const [path, exists] of changes) {
			parents(path).forEach((prefix, at, all) => {
				const [list, folder] = [kept.lists.get(prefix), all[at + 1]];
				// A path beyond the listed part appears with “Show more”.
				if (!list || (exists && list.next && `${session.namespace}.${path}` >= list.next)) return;
				if (folder && !exists) doubtful.add(folder);
				else if (setListed(folder ? list.folders : list.vars, folder ?? path, exists)) isChanged = true;
			});
		}
		changes.clear();
		if (isChanged) draw();
	}

	async function dropEmptyFolders() {
		const parentOf = folder => parents(folder).at(-2);
		for (const folder of doubtful) if (kept.lists.get(folder)?.vars.length) doubtful.delete(folder);
		if (!doubtful.size) return;
		if (doubtful.size > CHECKS) {
			for (const prefix of new Set([...doubtful].map(parentOf))) await load(prefix);
		} else {
			for (const folder of doubtful) {
				const { data, next } = await read(spaced(`/v1/vars?${new URLSearchParams({ prefix: folder, per_page: 1 })}`), { signal });
				if (!data.length && !next) setListed(kept.lists.get(parentOf(folder))?.folders ?? [], folder, false);
			}
			draw();
		}
		doubtful.clear();
		// Further deletions gather meanwhile.
		await pause(500, signal);
	}

	function branch(ul, prefix) {
		const list = kept.lists.get(prefix);
		const items = [...list?.folders ?? [], ...list?.vars ?? []];
		// No path has the character “…”.
		if (!list) items.push('…');
		else if (list.next) items.push('…more');
		else if (!items.length) items.push('…none');
		rows(ul, items, one => one, one => leaf(one, prefix), one => [one, one === chosen, kept.open.has(one), one === '…none' && none('')]);
		for (const li of ul.children) {
			const inner = li.querySelector(':scope > ul');
			if (inner) branch(inner, li.rowKey);
		}
	}

	function leaf(one, prefix) {
		if (one === '…') return h('span', { class: 'quiet' }, 'Loading …');
		if (one === '…none') return h('span', { class: 'quiet' }, none(prefix ? 'Nothing here.' : 'No variables yet.'));
		if (one === '…more') return h('button', { class: 'plain', onclick: () => inTurn(() => load(prefix, true)).catch(fail) }, 'Show more');
		const name = one.slice(prefix.length);
		// A variable whose path ends with a slash is listed in the folder of that name.
		if (!name || !one.endsWith('/')) return h('a', { href: `/ui/variables/var/${one}`, 'aria-current': one === chosen && 'true'}, name || one);
		const open = kept.open.has(one);
		return [h('button', { class: 'folder', 'aria-expanded': String(open), onclick: () => toggle(one) }, name), open && h('ul')];
	}

	const draw = () => branch(root, '');

	return {
		el: root,
		isKept: kept.lists.has(''),
		draw,
		select(path) {
			chosen = path;
			for (const prefix of parents(path).slice(1)) kept.open.add(prefix);
			draw();
		},
		refresh: () => refresh(''),
		changed(path, isDeleted) {
			changes.set(path, !isDeleted);
			queueChanges();
		},
	};
}
