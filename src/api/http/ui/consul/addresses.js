// Translates the addresses of Consul's web page, which people have in bookmarks and runbooks.

import { decoded } from '../dom.js';

/**
 * Returns the address of the matching screen, or '' if the path is none of Consul's.
 * @param {string} path
 */
export function fromConsul(path) {
	// The first part is the datacenter, unless it is a view with addresses of its own.
	const [, screen, rest = ''] = path.match(/^\/ui\/(?!(?:clients|services|variables|access)\/)[^/]+\/(kv|services|nodes|acls)(?:\/(.*))?$/) ?? [];
	const [name] = rest.split('/');
	if (screen === 'services') return `/ui/services${name && `/${name}`}`;
	if (screen === 'nodes') return `/ui/clients${name && `?${new URLSearchParams({ q: decoded(name), open: '' })}`}`;
	if (screen !== 'kv') return screen ? '/ui/access' : '';
	const key = decoded(rest);
	/** @type {Record<string, string>} */
	const query = key.endsWith('/edit') ? { key: key.slice(0, -'/edit'.length) }
		: /(^|\/)create$/.test(key) ? { new: key.slice(0, -'create'.length) } : { prefix: key.replace(/[^/]$/, '$&/') };
	return `/ui/consul?${new URLSearchParams(query)}`;
}
