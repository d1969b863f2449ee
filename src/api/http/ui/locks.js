// Locks: who holds each, how long it lasts without a renewal, and how many wait.

import { call, get, serverNow } from './api.js';
import { ask, command, h, mark, table } from './dom.js';
import { Panel } from './panel.js';
import { session, spaced } from './session.js';
import { clock, duration, plural, span, time } from './words.js';

export function locks({ root, signal }) {
	const list = table('Locks', ['Path', 'Holder', ['Since', 'num'], ['Time left', 'num'], ['Fence', 'num'], ['Waiters', 'num'], ['', 'end']]);
	const summary = h('p', { class: 'found', role: 'status' });
	const panel = new Panel({ signal, what: 'locks', only: 'for which you have the permission variables:lock-read', draw }, list.el);
	let held = [];
	root.append(h('div', { class: 'title' }, h('h1', null, 'Locks'), panel.govern(summary)), panel.el,
		h('p', { class: 'quiet' }, 'These are the locks on variables. Consul’s clients hold theirs by ', h('a', { href: '/ui/consul' }, 'sessions'), '.'),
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

	// Only a leader knows the waiters, and no lock expires without one.
	const isStale = () => panel.state === 'stale';
	const cells = one => [
		h('a', { href: `/ui/variables/var/${one.Path}`}, one.Path),
		one.Held ? one.Owner || '(unnamed)' : mark('warn', 'expired, free after its delay'),
		clock(time(one.Since)),
		isStale() ? 'unknown' : [h('span', { class: 'meter' }, h('i')), h('span')],
		one.Fence, isStale() ? 'unknown' : one.Waiters,
		h('button', { 'aria-label': `Break the lock ${one.Path}`, onclick: () => release(one) }, 'Break …'),
	];

	// The seconds run here; the servers are not asked for them.
	function tick() {
		held.forEach((one, at) => {
			const bar = list.body.children[at].querySelector('.meter');
			if (!bar) return;
			const left = Math.max(0, time(one.Deadline) - serverNow());
			bar.nextSibling.textContent = span(left);
			bar.firstChild.style.width = `${Math.min(100, (left / duration(one.Held ? one.TTL : one.LockDelay)) * 100)}%`;
		});
	}

	function draw() {
		list.show(held, one => one.Path, cells, ({ Deadline, ...one }) => [one, isStale()]);
		list.el.hidden = !held.length;
		const waiting = isStale() ? 0 : held.reduce((sum, one) => sum + one.Waiters, 0);
		const text = held.length ? `${plural(held.length, 'lock')}${waiting ? `, ${waiting} waiting` : ''}` : panel.none(`Nobody holds a lock on a variable in the namespace ${session.namespace}.`);
		if (summary.textContent !== text) summary.textContent = text;
		tick();
	}

	const timer = setInterval(tick, 1000);
	signal.addEventListener('abort', () => clearInterval(timer));
	// A renewal writes nothing that would end a waiting query: so none waits long.
	panel.watch(spaced('/v1/holdfast/locks'), items => { held = items; }, { wait: 5000, rest: 250 });
	return 'Locks';
}
