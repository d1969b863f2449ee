// Translates the addresses of Consul's web page, which people have in bookmarks and runbooks.

import { decoded } from '../dom.js';

/** The datacenter of Consul's port; undefined at any other port. */
const OWN = document.documentElement.dataset.datacenter;

/** @type {Record<string, string>} */
const STATES = { critical: 'failing', warning: 'warning' };

/**
 * @param {string} screen
 * @param {string} rest
 * @param {URLSearchParams} given
 * @returns {[string, Record<string, string>]} The path and the query.
 */
function translate(screen, rest, given) {
	const [name, id] = rest.split('/');
	const key = decoded(rest);
	// The page does not know which namespace holds Consul's catalog.
	if (screen === 'services') return [`services${name && `/${name}`}`, { any: 'true', q: given.get('filter') ?? '', state: STATES[given.get('status') ?? ''] ?? '' }];
	if (screen === 'nodes') return ['clients', name ? { q: decoded(name), open: 'true' } : { q: given.get('filter') ?? '' }];
	if (screen === 'acls') return [name === 'tokens' && id && id !== 'create' ? `access/token/${id}` : 'access', {}];
	if (key.endsWith('/edit')) return ['consul', { key: key.slice(0, -'/edit'.length) }];
	return ['consul', /(^|\/)create$/.test(key) ? { new: key.slice(0, -'create'.length) } : { prefix: key.replace(/[^/]$/, '$&/') }];
}

/**
 * Returns the address of the matching screen, or why there is none. Returns neither for an address that is not Consul's.
 * @param {Location} location
 * @returns {{ address?: string, refusal?: string }}
 */
export function fromConsul({ pathname, search }) {
	// The first part is the datacenter, unless it is a view with addresses of its own.
	const [, datacenter, screen, rest = ''] = pathname.match(/^\/ui\/(?!(?:clients|services|variables|access)\/)([^/]+)\/(kv|services|nodes|acls|intentions)(?:\/(.*))?$/) ?? [];
	if (OWN === undefined || !screen) return {};
	if (decoded(datacenter).toLowerCase() !== decoded(OWN).toLowerCase()) return { refusal: `This address is for the datacenter ${decoded(datacenter)}, but this page shows only ${decoded(OWN)}.` };
	if (screen === 'intentions') return { refusal: 'holdfast has no service mesh, and so no intentions.' };
	const [path, query] = translate(screen, rest, new URLSearchParams(search));
	return { address: `/ui/${path}?${new URLSearchParams(Object.entries(query).filter(([name, value]) => value || name === 'new'))}` };
}
