// Lends the stand-in of `holdfast ui --serve` to the other tabs of the same port. No token is ever lent.
//
// A cookie would not do, because a browser sends it to every port of the host.

import { call } from './api.js';

const SIGNED_OUT = 'holdfast-signed-out';
const channel = new BroadcastChannel('holdfast-stand-in');

/**
 * Answers the tabs that ask, for as long as this page is open.
 * @param {() => string} standIn Returns '' unless the proxy has marked a secret as the stand-in.
 */
export function lend(standIn) {
	channel.addEventListener('message', ({ data }) => { if (data.isWanted && standIn()) channel.postMessage({ standIn: standIn() }); });
}

/**
 * Asks the other tabs, unless the user has signed this one out.
 * @param {(standIn: string) => void} take Gets each offer that the proxy accepts. A tab may have outlived its proxy.
 */
export function borrow(take) {
	if (sessionStorage.getItem(SIGNED_OUT)) return;
	channel.addEventListener('message', async ({ data: { standIn } }) => {
		const reply = standIn && await call('GET', '/v1/acl/token/self?stale', { secret: standIn, accept: [403] }).catch(() => null);
		if (reply?.hasStandIn) take(standIn);
	});
	channel.postMessage({ isWanted: true });
}

export const stopBorrowing = () => sessionStorage.setItem(SIGNED_OUT, 'true');
