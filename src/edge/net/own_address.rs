//! Finds the address to advertise for a listener that is bound to all interfaces.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::config::Config;

/// Returns `bound` or, if its IP address is unspecified, the source address of the default route with the same port.
/// Returns `None` if there is no such route.
pub(in crate::edge) fn dialable(bound: SocketAddr) -> Option<SocketAddr> {
    if !bound.ip().is_unspecified() {
        return Some(bound);
    }
    // Connecting a UDP socket only looks up the route and sends nothing. Both addresses are reserved for documentation
    // (RFC 5737, RFC 3849).
    let far: IpAddr = match bound.ip() {
        IpAddr::V4(_) => Ipv4Addr::new(198, 51, 100, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    let socket = UdpSocket::bind((bound.ip(), 0)).ok()?;
    socket.connect((far, 9)).ok()?;
    let own = socket.local_addr().ok()?.ip();
    (!own.is_unspecified() && !own.is_loopback()).then(|| SocketAddr::new(own, bound.port()))
}

/// Lists the listeners that are bound to all interfaces and have no advertised address configured, each as the key, the
/// bound address and the address that would be advertised. For checks before the server runs.
pub(crate) fn implicit_advertised(config: &Config) -> Vec<(&'static str, SocketAddr, Option<SocketAddr>)> {
    let ports = [
        ("advertise.rpc", config.listen_rpc, &config.advertise_rpc),
        ("advertise.http", config.listen_http, &config.advertise_http),
    ];
    let open = ports.into_iter().filter(|(_, bound, given)| bound.ip().is_unspecified() && given.is_none());
    open.map(|(key, bound, _)| (key, bound, dialable(bound))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_told_to_dial_all_addresses() {
        let one: SocketAddr = "127.0.0.1:4647".parse().unwrap();
        assert_eq!(dialable(one), Some(one));
        for all in ["0.0.0.0:4647", "[::]:4647"] {
            // A machine without a route has none to tell.
            let told = dialable(all.parse().unwrap());
            assert!(told.is_none_or(|told| !told.ip().is_unspecified() && told.port() == 4647), "{told:?}");
        }
    }
}
