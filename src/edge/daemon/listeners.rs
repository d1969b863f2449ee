//! Collects the process's listening sockets, whether inherited or opened here.

use std::io;
use std::net::SocketAddr;

use crate::base::service::zone::DNS_PORT;
use crate::config::Config;
use crate::server::io::Listener;

use crate::edge::event_loop::upgrade;
use crate::edge::net::listener::{self, ListenSocket};
use crate::edge::sys::systemd;

/// Number of ports that are tried for `listen.dns` with port 0, since a free TCP port may be taken for UDP.
const DNS_PORT_TRIES: usize = 8;

/// Returns the sockets inherited from a predecessor or the service manager, and opens the configured ones that are
/// still missing.
pub(super) fn open_listeners(config: &Config) -> Result<Vec<(Listener, ListenSocket)>, String> {
    let (mut listeners, is_handed_over) = match upgrade::inherited()? {
        Some(_) if config.relay.is_none() => return Err("a relay cannot hand over to a server: see role".to_owned()),
        Some(handed_over) => {
            warn_of_kept_addresses(config, &handed_over);
            (handed_over, true)
        }
        None => (systemd::inherited_listeners()?, false),
    };
    let always =
        [(Listener::Rpc, config.listen_rpc, "listen.rpc"), (Listener::Http, config.listen_http, "listen.http")];
    for (listener, address, key) in always {
        if listeners.iter().all(|(held, _)| *held != listener) {
            let socket = listener::listen(address).map_err(|error| format!("{key} = \"{address}\": {error}"))?;
            listeners.push((listener, socket.into()));
        }
    }
    let has_further = addresses_of(&listeners, Listener::Rpc).len() > 1;
    for (key, address) in [("listen.join", config.listen_join), ("listen.join_wan", config.listen_join_wan)] {
        let Some(address) = address.filter(|_| !has_further) else { continue };
        let socket = listener::listen(address).map_err(|error| format!("{key} = \"{address}\": {error}"))?;
        listeners.push((Listener::Rpc, socket.into()));
    }
    for (listener, key, configured) in [
        (Listener::Consul, "listen.consul", config.listen_consul.clone()),
        (Listener::ConsulHttps, "listen.consul_https", config.listen_consul_https.clone()),
    ] {
        for address in to_open(key, configured, &addresses_of(&listeners, listener), is_handed_over) {
            let socket = listener::listen_early(address).map_err(|error| format!("{key} = \"{address}\": {error}"))?;
            listeners.push((listener, socket.into()));
        }
    }
    if let Some(path) = &config.listen_unix
        && listeners.iter().all(|(held, _)| *held != Listener::Local)
    {
        let socket = listener::listen_at(path).map_err(|error| format!("listen.unix = {path:?}: {error}"))?;
        listeners.push((Listener::Local, ListenSocket::Unix(socket)));
    }
    let inherited = addresses_of(&listeners, Listener::Dns);
    for address in to_open("listen.dns", config.listen_dns.clone(), &inherited, is_handed_over) {
        let opened = (1..DNS_PORT_TRIES).fold(open_dns(address), |last, _| last.or_else(|_| open_dns(address)));
        let sockets = opened.map_err(|error| format!("listen.dns = \"{address}\": {error}"))?;
        listeners.extend(sockets.map(|socket| (Listener::Dns, socket)));
    }
    Ok(listeners)
}

/// Returns the configured addresses that inherited sockets do not replace. Warns of each address that will get no
/// callers for now.
///
/// The sockets of a predecessor replace all. Those of a socket unit replace the addresses with their ports and, unless
/// they only add port 53, the first one: the machine's resolver may forward to it.
fn to_open(
    key: &str,
    mut configured: Vec<SocketAddr>,
    inherited: &[SocketAddr],
    is_handed_over: bool,
) -> Vec<SocketAddr> {
    let first = configured.first().copied();
    configured.retain(|address| {
        let replaces = |held: &SocketAddr| {
            is_handed_over || held.port() == address.port() || (held.port() != DNS_PORT && Some(*address) == first)
        };
        let is_opened = !inherited.iter().any(replaces);
        if !is_opened && address.port() != 0 && !inherited.contains(address) {
            log::warn!("{key}: {address} is not served, because inherited sockets take its place");
        } else if listener::is_absent(*address) {
            log::warn!("{key}: this machine has no address {} yet; it is served once it appears", address.ip());
        }
        is_opened
    });
    configured
}

fn open_dns(address: SocketAddr) -> io::Result<[ListenSocket; 2]> {
    let tcp = listener::listen_early(address)?;
    Ok([ListenSocket::Udp(listener::bind_udp_early(tcp.local_addr()?)?), tcp.into()])
}

/// Warns of each socket from a predecessor that is not at the configured address.
fn warn_of_kept_addresses(config: &Config, listeners: &[(Listener, ListenSocket)]) {
    for (listener, socket) in listeners {
        let is_at = |wanted: SocketAddr| wanted.port() == 0 || systemd::address_of(socket).is_ok_and(|at| at == wanted);
        let (key, is_current) = match (listener, socket) {
            (_, ListenSocket::Unix(socket)) => {
                let is_configured =
                    |at: std::os::unix::net::SocketAddr| at.as_pathname() == config.listen_unix.as_deref();
                ("listen.unix", socket.local_addr().is_ok_and(is_configured))
            }
            (Listener::Http, _) => ("listen.http", is_at(config.listen_http)),
            (Listener::Consul, _) => ("listen.consul", config.listen_consul.iter().copied().any(is_at)),
            (Listener::ConsulHttps, _) => {
                ("listen.consul_https", config.listen_consul_https.iter().copied().any(is_at))
            }
            (Listener::Dns, _) if systemd::address_of(socket).is_ok_and(|at| at.port() == DNS_PORT) => continue,
            (Listener::Dns, _) => ("listen.dns", config.listen_dns.iter().copied().any(is_at)),
            _ => (
                "listen.rpc",
                [Some(config.listen_rpc), config.listen_join, config.listen_join_wan].into_iter().flatten().any(is_at),
            ),
        };
        if !is_current {
            log::warn!("{key} differs from the socket that was handed over, which stays until a restart");
        }
    }
}

/// Returns the addresses of the TCP listeners, for the log.
pub(super) fn addresses(listeners: &[(Listener, ListenSocket)]) -> Result<String, String> {
    let (rpc, http) = (address_of(listeners, Listener::Rpc)?, address_of(listeners, Listener::Http)?);
    let mut text = format!("rpc={rpc} http={http}");
    for listener in [Listener::Consul, Listener::ConsulHttps, Listener::Dns] {
        let name = systemd::name_of(listener);
        text.extend(addresses_of(listeners, listener).iter().map(|address| format!(" {name}={address}")));
    }
    Ok(text)
}

/// Returns the addresses of a listener's sockets. A pair for UDP and TCP counts once.
pub(super) fn addresses_of(listeners: &[(Listener, ListenSocket)], wanted: Listener) -> Vec<SocketAddr> {
    let sockets = listeners.iter().filter(|(listener, _)| *listener == wanted);
    let mut addresses: Vec<SocketAddr> = sockets.filter_map(|(_, socket)| systemd::address_of(socket).ok()).collect();
    addresses.dedup();
    addresses
}

pub(in crate::edge) fn address_of(
    listeners: &[(Listener, ListenSocket)],
    wanted: Listener,
) -> Result<SocketAddr, String> {
    let (_, socket) = listeners
        .iter()
        .find(|(listener, _)| *listener == wanted)
        .ok_or_else(|| format!("no socket for {wanted:?}"))?;
    systemd::address_of(socket).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_unit_leaves_the_further_ports_open() {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        for (held, is_handed_over, opened) in [
            (4650, false, &[8500][..]),
            (9, false, &[8500]),
            (8500, false, &[]),
            (53, false, &[4650, 8500]),
            (53, true, &[]),
        ] {
            let addresses = to_open("key", vec![at(4650), at(8500)], &[at(held)], is_handed_over);
            assert_eq!(addresses.iter().map(SocketAddr::port).collect::<Vec<_>>(), opened, "{held}");
        }
    }
}
