// A small plot of the last minutes: the newest value in large, the line below it. Pointing at it shows the value there.

import { h } from './dom.js';
import { clock, short, span } from './words.js';

const [WIDE, HIGH] = [300, 56];

/** `lines` are [key, name, class]; the first is the large one. */
export function plot(title, lines) {
	const values = lines.map(([, , kind]) => h('b', { class: kind }));
	const paths = lines.map(([, , kind = '']) => h('path', { class: `line ${kind}` }));
	const area = h('path', { class: 'area' });
	const cursor = h('line', { class: 'cursor', y2: HIGH });
	const svg = h('svg', { viewBox: `0 0 ${WIDE} ${HIGH}`, preserveAspectRatio: 'none', role: 'img' }, area, paths, cursor);
	const [top, left, right] = [h('span'), h('span'), h('span')];
	const el = h('figure', { class: 'plot', onpointermove: point, onpointerleave: () => point(null) },
		h('figcaption', null, title, top), h('div', { class: 'value' }, lines.map(([, name], at) => [values[at], ` ${name} `])),
		svg, h('div', { class: 'axis' }, left, right));
	let samples = [];
	let [from, to] = [0, 1];
	let at = Infinity;

	const x = one => ((one.t - from) / (to - from)) * WIDE;

	function point(event) {
		const box = svg.getBoundingClientRect();
		at = event ? from + ((event.clientX - box.left) / box.width) * (to - from) : Infinity;
		label();
	}

	function label() {
		lines.forEach(([key], nth) => { values[nth].textContent = short(samples.findLast(one => one[key] != null && one.t <= at)?.[key]); });
		const here = at < Infinity && samples.findLast(one => one.t <= at);
		['x1', 'x2'].forEach(end => cursor.setAttribute(end, here ? x(here) : -9));
		right.textContent = here ? `at ${clock(here.t)}` : Date.now() - to < 10e3 ? 'now' : `until ${clock(to)}`;
	}

	function draw(given) {
		samples = given;
		to = samples.at(-1)?.t ?? Date.now();
		from = Math.min(samples[0]?.t ?? to, to - 60e3);
		const most = Math.max(0, ...lines.flatMap(([key]) => samples.map(one => one[key] ?? 0)));
		const y = value => HIGH - 1.5 - (value / (most || 1)) * (HIGH - 6);
		lines.forEach(([key], nth) => {
			const points = samples.filter(one => one[key] != null).map(one => `${x(one).toFixed(1)} ${y(one[key]).toFixed(1)}`);
			const path = points.length ? `M${points.join('L')}` : '';
			paths[nth].setAttribute('d', path);
			if (nth === 0) area.setAttribute('d', path && `${path}V${HIGH}H${points[0].split(' ')[0]}Z`);
		});
		top.textContent = most ? `up to ${short(most)}` : '';
		left.textContent = `${span(to - from)} ago`;
		label();
		svg.ariaLabel = `${title}: ${lines.map(([, name], nth) => `${values[nth].textContent} ${name}`).join(', ')}; highest ${short(most)}`;
	}

	return { el, draw };
}
