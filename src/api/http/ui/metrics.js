// Asks for the metrics every few seconds and keeps the last minutes of them, whichever view is shown.

import { get, pause, whileShown } from './api.js';

const EVERY = 3000;
const KEEP = 200;
/** A server answers this from memory. One that takes longer counts as not answering. */
const TIMEOUT_MS = 10000;
const KEY = 'holdfast-samples';

/** Fires 'sample', also after a `failure`. `samples` are rates and levels over time, `latest` reads the newest values by name. */
export const metrics = Object.assign(new EventTarget(), { samples: restored(), latest: null, failure: null });

// A reload of the page keeps the plots.
function restored() {
	try {
		return (JSON.parse(sessionStorage.getItem(KEY)) ?? []).filter(one => Date.now() - one.t < KEEP * EVERY);
	} catch {
		return [];
	}
}
addEventListener('pagehide', () => sessionStorage.setItem(KEY, JSON.stringify(metrics.samples)));

class Reading {
	constructor(data) {
		this.t = Date.now();
		this.byName = new Map();
		for (const one of [...data.Counters, ...data.Gauges, ...data.Samples]) {
			const list = this.byName.get(one.Name) ?? [];
			list.push(one);
			this.byName.set(one.Name, list);
		}
	}

	all(name) {
		return this.byName.get(`holdfast.${name}`) ?? [];
	}

	value(name) {
		return this.all(name).reduce((sum, one) => sum + (one.Value ?? one.Count), 0);
	}

	/** How many nodes are not ready, or are silent or stopped; null if the server does not say. */
	nodesDown() {
		return this.all('nodes.ready').length ? this.value('nodes') - this.value('nodes.ready') + this.value('nodes.silent') : null;
	}

	/** How many calls of a class there were, and their time in ms. */
	calls(kind) {
		const found = this.all('rpc.call_time').find(one => one.Labels.class === kind);
		return { count: found?.Count ?? 0, sum: found?.Sum ?? 0 };
	}
}

function sample(now, before) {
	const seconds = (now.t - before.t) / 1000;
	const rate = name => (now.value(name) - before.value(name)) / seconds;
	const mean = kind => {
		const [a, b] = [now.calls(kind), before.calls(kind)];
		return b.count > a.count || a.count === b.count ? null : (a.sum - b.sum) / (a.count - b.count);
	};
	const requests = rate('rpc.request') + rate('http.request');
	const down = now.nodesDown();
	return {
		t: now.t,
		// A server that was started again counts from zero.
		requests: requests < 0 ? null : requests,
		writes: Math.max(0, rate('raft.applied_index')),
		read: mean('read'),
		write: mean('write'),
		up: down == null ? null : now.value('nodes') - down,
		down,
	};
}

export function collect() {
	const { signal } = new AbortController();
	whileShown(signal, async turn => {
		const now = new Reading(await get('/v1/metrics', { signal: turn, timeout: TIMEOUT_MS }));
		const before = metrics.latest;
		Object.assign(metrics, { latest: now, failure: null });
		if (before && now.t - before.t < 5 * EVERY) metrics.samples = [...metrics.samples, sample(now, before)].slice(-KEEP);
		metrics.dispatchEvent(new Event('sample'));
		// The first rate needs two readings: the second comes soon.
		await pause(before ? EVERY : 1000, turn);
	}, failure => {
		metrics.failure = failure;
		metrics.dispatchEvent(new Event('sample'));
	});
}
