// The links to other sites, as the overview shows them.

import { h, table } from '../dom.js';
import { stateMark } from '../panel.js';
import { short } from '../words.js';

/**
 * `RoundTrip` is in nanoseconds.
 * @typedef {{ Name: string, Status: string, RoundTrip: number, Fault: string }} SiteLink
 */

/** The conditions by which every server reports a link that is not up. */
export const LINK_CONDITIONS = ['site_unreachable', 'site_link_off'];

/**
 * What each status but `up` says about a link.
 * @type {Record<string, string>}
 */
const STATES = { down: 'is down', off: 'is off', ended: 'has ended', joining: 'is not made yet', refused: 'was refused' };

/**
 * Returns a problem for each link that is not up.
 * @param {SiteLink[]} links
 * @returns {import('../services/health.js').Problem[]}
 */
export const linkProblems = links => links.filter(one => one.Status !== 'up').map(({ Name, Status, Fault }) => ({
	level: 'warn', text: `The link to the site ${Name} ${STATES[Status] ?? `is ${Status}`}.`,
	hint: Fault && `Cause: ${Fault}.`, command: 'holdfast site list',
}));

/** Returns the table of the links with its heading. Both are hidden while there is no link. */
export function linkTable() {
	const view = table('Linked sites', ['Site', 'Status', ['Round trip', 'num'], ['Fault', 'long']]);
	const el = h('section', { class: 'sites', hidden: true }, h('h2', null, 'Linked sites'), view.el);
	/** @param {SiteLink} one */
	const cells = ({ Name, Status, RoundTrip, Fault }) => (Status === 'up'
		? [Name, stateMark('good', Status), `${short(RoundTrip / 1e6)} ms`, '–']
		: [Name, stateMark('warn', Status), '–', Fault || '–']);
	/** @param {SiteLink[]} links */
	function show(links) {
		el.hidden = !links.length;
		// A site may be listed twice: with its link, and with an invitation that is in use.
		view.show(links, (/** @type {SiteLink} */ one) => `${one.Name} ${one.Status}`, cells, undefined);
	}
	return { el, show };
}
