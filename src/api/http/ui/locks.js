// Locks: who holds each, how long it lasts without a renewal, and how many wait.

import { call, get, serverNow, watch } from './api.js';
import { ask, command, h, mark, table } from './dom.js';
import { refuse, session, spaced } from './session.js';
import { clock, duration, plural, span, time } from './words.js';

export function locks({ root, signal }) {
	const list = table('Locks', ['Path', 'Holder', ['Since', 'num'], ['Time left', 'num'], ['Fence', 'num'], ['Waiters', 'num'], ['', 'end']]);
	const summary = h('p', { class: 'found', role: 'status' });
	const body = h('div', null, list.el);
	let held = [];
	root.append(h('div', { class: 'title' }, h('h1', null, 'Locks'), summary), body,
		h('p', { class: 'shell' }, 'To run a command under a lock: ', command('holdfast var lock --once-per 24h jobs/nightly -- /usr/local/bin/nightly')));

	const release = one => ask({
		title: `Break the lock ${one.Path}?`, danger: true, action: 'Break the lock',
		text: `${one.Owner || 'The holder'} is not asked, and may go on as if it still held the lock. Writes that check the fence are refused once another client has the lock.`,
		async send() {
			const api = spaced(`/v1/holdfast/lock/${one.Path}`);
			if ((await get(api)).Fence !== one.Fence) throw new Error('The lock has another holder by now, so it was not broken. Look at it again first.');
			await call('DELETE', api);
		},
	});

	const cells = one => [
		h('a', { href: `/ui/variables/var/${one.Path}`}, one.Path),
		one.Held ? one.Owner || '(unnamed)' : mark('warn', 'expired, free after its delay'),
		clock(time(one.Since)),
		[h('span', { class: 'meter' }, h('i')), h('span')],
		one.Fence, one.Waiters,
		h('button', { 'aria-label': `Break the lock ${one.Path}`, onclick: () => release(one) }, 'Break …'),
	];

	// The seconds run here; the servers are not asked for them.
	function tick() {
		held.forEach((one, at) => {
			const bar = list.body.children[at].querySelector('.meter');
			const left = Math.max(0, time(one.Deadline) - serverNow());
			bar.nextSibling.textContent = span(left);
			bar.firstChild.style.width = `${Math.min(100, (left / duration(one.Held ? one.TTL : one.LockDelay)) * 100)}%`;
		});
	}

	const timer = setInterval(tick, 1000);
	signal.addEventListener('abort', () => clearInterval(timer));
	watch(spaced('/v1/holdfast/locks'), {
		signal,
		// A renewal writes nothing that would end a waiting query: so none waits long.
		wait: 5000,
		rest: 250,
		onData(items) {
			held = items;
			list.show(items, one => one.Path, cells, ({ Deadline, ...one }) => one);
			list.el.hidden = !items.length;
			const waiting = items.reduce((sum, one) => sum + one.Waiters, 0);
			const text = items.length ? `${plural(items.length, 'lock')}${waiting ? `, ${waiting} waiting` : ''}` : `Nobody holds a lock in the namespace ${session.namespace}.`;
			if (summary.textContent !== text) summary.textContent = text;
			tick();
		},
		onError: refuse(body),
	});
	return 'Locks';
}
