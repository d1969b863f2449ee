// The view of enrolments and join tokens, which a management token can revoke.

import { call, serverNow } from '../api.js';
import { ask, command, h, ticking } from '../dom.js';
import { stateMark } from '../panel.js';
import { session } from '../session.js';
import { clock, count, span } from '../words.js';
import { listing } from './listing.js';

/**
 * Times are in seconds since the Unix epoch.
 * @typedef {{ ID: string, Role: 'server' | 'agent' | 'profile', Expires: number, Policies?: string[] | null,
 *   Roles?: string[] | null, AgentMay?: string[] | null, Management?: boolean, Ephemeral?: boolean }} Common
 * @typedef {Common & { Name: string, AccessorID: string, JoinToken: string, PresentCA: boolean, Member: boolean,
 *   Running: boolean, Revoked: boolean, LacksToken: boolean, LastContact?: number, Ends?: number,
 *   MachineProfile?: { AccessorID: string, PresentCA: boolean } | null }} Enrolment
 * @typedef {Common & { Reusable: boolean, Uses: number, Status: string }} JoinToken
 */

const byName = new Intl.Collator('en', { numeric: true }).compare;

/** @param {string} text */
const tag = text => h('span', { class: 'tag' }, text);

/** @param {number} seconds */
const relative = seconds => h('span', { title: clock(seconds * 1000) }, ticking(() => {
	const left = seconds * 1000 - serverNow();
	return left > 0 ? `in ${span(left)}` : `${span(-left)} ago`;
}));

/** @param {Common} one */
function permissions(one) {
	// A server's key gets an administrator's profile.
	if (one.Management || one.Role === 'server') return 'everything';
	if (one.Policies === undefined) return 'unknown';
	const ofProfile = [...one.Policies ?? [], ...(one.Roles ?? []).map(name => `role ${name}`)].join(', ');
	if (one.Role !== 'agent') return ofProfile || 'none';
	const ofAgent = one.AgentMay?.join(', ');
	return [ofAgent && `agent: ${ofAgent}`, ofProfile && `profile: ${ofProfile}`].filter(Boolean).join('; ') || 'none';
}

/** @param {Common} one */
const commonWords = one => [one.ID, one.Role, permissions(one), one.Ephemeral ? 'ephemeral' : ''];

/**
 * Returns the kind of an enrolment's mark, and its word.
 * @param {Enrolment} one
 * @returns {[string, string]}
 */
function status(one) {
	if (one.Revoked) return ['quiet', 'revoked'];
	if (one.Ends && one.Ends * 1000 <= serverNow()) return ['quiet', 'expired'];
	if (one.LacksToken) return ['bad', 'without a token'];
	if (one.Role === 'profile') return ['good', 'valid'];
	return one.Running ? ['good', 'running'] : ['warn', 'away'];
}

/** @param {Enrolment} one */
const hasOldCA = one => one.Expires > 0 && !one.Revoked && (!one.PresentCA || one.MachineProfile?.PresentCA === false);

/** @param {Enrolment} one */
function revokeEnrolment(one) {
	if (one.Member) {
		return ask({
			title: `${one.Name} is a member of the cluster`, action: 'Done', danger: false,
			text: 'The page cannot revoke it, since it would still count towards the majority. This command removes the server first:',
			body: h('p', null, command(`holdfast enrolment revoke ${one.ID}`)),
		});
	}
	const isOwn = [one.AccessorID, one.MachineProfile?.AccessorID].includes(session.accessor);
	return ask({
		title: `Revoke the ${one.Role} ${one.Name}?`, danger: true, action: 'Revoke',
		text: `Its access ends at once, and this cannot be undone. ${one.Role === 'profile' ? 'Its user needs a new profile.' : 'To return, the machine must join again.'}`
			+ (one.Role === 'server' ? ` Its profiles admin@${one.Name} end too; "holdfast profile admin" makes another on any other server.` : ''),
		body: isOwn && h('p', { class: 'hint' }, 'You are signed in with its token, and will lose your own access.'),
		send: () => call('DELETE', `/v1/holdfast/enrolment/${encodeURIComponent(one.ID)}`),
	});
}

/** @type {import('./listing.js').Listing<Enrolment>} */
const ENROLMENTS = {
	title: 'Machines and profiles',
	path: '/v1/holdfast/enrolments',
	parameter: 'q',
	heads: ['Name', 'Role', 'Status', ['Permissions', 'long'], ['Last contact', 'num'], ['Certificate expires', 'num'], ['Join token', 'wide mono']],
	cells: one => [
		[one.Name, h('small', { class: 'quiet' }, one.ID)], [one.Role, one.Ephemeral && tag('ephemeral')],
		[stateMark(...status(one)), one.Ends && !one.Revoked ? tag(`until ${clock(one.Ends * 1000)}`) : null],
		one.Revoked ? '–' : permissions(one), one.LastContact ? clock(one.LastContact * 1000) : '–',
		[one.Expires ? relative(one.Expires) : 'none yet', hasOldCA(one) && tag('old CA')], one.JoinToken || '–',
	],
	words: one => [one.Name, ...commonWords(one), one.JoinToken, status(one)[1], hasOldCA(one) ? 'old CA' : ''],
	order: (a, b) => Number(a.Revoked) - Number(b.Revoked) || byName(b.Role, a.Role) || byName(a.Name, b.Name),
	revocable: one => (session.isManager && !one.Revoked ? `the ${one.Role} ${one.Name}` : ''),
	revoke: revokeEnrolment,
};

/** @type {import('./listing.js').Listing<JoinToken>} */
const JOIN_TOKENS = {
	title: 'Join tokens',
	path: '/v1/holdfast/join-tokens',
	parameter: 'join',
	heads: ['ID', 'Role', 'Status', ['Permissions', 'long'], ['Uses', 'num'], ['Expires', 'num']],
	cells: one => [
		h('code', null, one.ID), [one.Role, one.Reusable && tag('reusable'), one.Ephemeral && tag('ephemeral')],
		stateMark(one.Status === 'valid' ? 'good' : 'quiet', one.Status), permissions(one), count(one.Uses), relative(one.Expires),
	],
	words: one => [...commonWords(one), one.Status, one.Reusable ? 'reusable' : ''],
	order: (a, b) => Number(b.Status === 'valid') - Number(a.Status === 'valid') || b.Expires - a.Expires,
	revocable: one => (session.isManager && one.Status === 'valid' ? `the join token ${one.ID}` : ''),
	revoke: one => ask({
		title: `Revoke the join token ${one.ID}?`, danger: true, action: 'Revoke', body: null,
		text: 'No further machine can join with it. Those that have joined keep their access.',
		send: () => call('DELETE', `/v1/holdfast/join-token/${encodeURIComponent(one.ID)}`),
	}),
};

/** @param {{ root: Element, signal: AbortSignal }} view */
export function enrolments({ root, signal }) {
	root.append(h('h1', null, 'Enrolments'), listing(ENROLMENTS, signal), listing(JOIN_TOKENS, signal),
		h('p', { class: 'shell' }, 'From a shell: ', command('holdfast enrolment list'), ' ', command('holdfast join-token list')));
	return 'Enrolments';
}
