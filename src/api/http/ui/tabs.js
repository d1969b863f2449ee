// Lends the stand-in of `holdfast ui --serve` to the other tabs of the same port. No token is ever lent.
//
// A cookie would not do, because a browser sends it to every port of the host.

import { call } from './api.js';

const SIGNED_OUT = 'holdfast-signed-out';
const channel = new BroadcastChannel('holdfast-stand-in');

/** The stand-in that this tab has, or ''. */
let own = '';

const offer = () => own && channel.postMessage({ standIn: own });
channel.addEventListener('message', ({ data }) => data.isWanted && offer());

/**
 * Offers a secret that the proxy has marked as its stand-in, now and to each tab that asks.
 * @param {string} standIn Empty for none.
 */
export function lend(standIn) {
	own = standIn;
	offer();
}

/**
 * Asks the other tabs, and goes on listening, unless the user has signed this one out.
 * @param {(standIn: string) => void} take Gets each offer that the proxy accepts. A tab may have outlived its proxy.
 */
export function borrow(take) {
	if (sessionStorage.getItem(SIGNED_OUT)) return;
	channel.onmessage = async ({ data: { standIn } }) => {
		const reply = standIn && await call('GET', '/v1/acl/token/self?stale', { secret: standIn, accept: [403] }).catch(() => null);
		if (reply?.hasStandIn) take(standIn);
	};
	channel.postMessage({ isWanted: true });
}

export const stopBorrowing = () => sessionStorage.setItem(SIGNED_OUT, 'true');
