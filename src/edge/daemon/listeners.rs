//! Collects the process's listening sockets, whether inherited or opened here.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use crate::config::Config;
use crate::server::io::Listener;

use crate::edge::event_loop::upgrade;
use crate::edge::net::listener::{self, ListenSocket};
use crate::edge::sys::systemd;

const LOG_TARGET: &str = "holdfast::edge::daemon";
/// Number of ports that are tried for `listen.dns` with port 0, since a free TCP port may be taken for UDP.
const DNS_PORT_TRIES: usize = 8;

/// Returns the sockets inherited from a predecessor or the service manager, and opens the configured ones that are
/// still missing.
pub(super) fn open_listeners(config: &Config) -> Result<Vec<(Listener, ListenSocket)>, String> {
    let mut listeners = match upgrade::inherited()? {
        Some(_) if config.relay.is_none() => return Err("a relay cannot hand over to a server: see role".to_owned()),
        Some(handed_over) => {
            warn_of_kept_addresses(config, &handed_over);
            handed_over
        }
        None => systemd::inherited_listeners()?,
    };
    let always =
        [(Listener::Rpc, config.listen_rpc, "listen.rpc"), (Listener::Http, config.listen_http, "listen.http")];
    let consul = config.listen_consul.map(|address| (Listener::Consul, address, "listen.consul"));
    for (listener, address, key) in always.into_iter().chain(consul) {
        if listeners.iter().all(|(held, _)| *held != listener) {
            let socket = listener::listen(address).map_err(|error| format!("{key} = \"{address}\": {error}"))?;
            listeners.push((listener, socket.into()));
        }
    }
    if let Some(path) = &config.listen_unix
        && listeners.iter().all(|(held, _)| *held != Listener::Local)
    {
        let socket = listener::listen_at(path).map_err(|error| format!("listen.unix = {path:?}: {error}"))?;
        listeners.push((Listener::Local, ListenSocket::Unix(socket)));
    }
    match (address_of(&listeners, Listener::Dns), config.listen_dns) {
        (Ok(inherited), _) if inherited.ip().is_unspecified() => {
            return Err(format!("the socket named dns must have one address, not {inherited}"));
        }
        (Err(_), Some(address)) => {
            let opened = (1..DNS_PORT_TRIES).fold(open_dns(address), |last, _| last.or_else(|_| open_dns(address)));
            let sockets = opened.map_err(|error| format!("listen.dns = \"{address}\": {error}"))?;
            listeners.extend(sockets.map(|socket| (Listener::Dns, socket)));
        }
        _ => {}
    }
    if listeners.iter().filter(|(_, socket)| matches!(socket, ListenSocket::Udp(_))).count() > 1 {
        return Err("only one UDP socket may be named dns".to_owned());
    }
    Ok(listeners)
}

fn open_dns(address: SocketAddr) -> io::Result<[ListenSocket; 2]> {
    let tcp = listener::listen(address)?;
    Ok([ListenSocket::Udp(UdpSocket::bind(tcp.local_addr()?)?), tcp.into()])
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
            (Listener::Consul, _) => ("listen.consul", config.listen_consul.is_some_and(is_at)),
            (Listener::Dns, _) => ("listen.dns", config.listen_dns.is_some_and(is_at)),
            _ => ("listen.rpc", is_at(config.listen_rpc)),
        };
        if !is_current {
            log::warn!(target: LOG_TARGET, "{key} differs from the socket that was handed over, which stays until a restart");
        }
    }
}

/// Returns the addresses of the TCP listeners, for the log.
pub(super) fn addresses(listeners: &[(Listener, ListenSocket)]) -> Result<String, String> {
    let (rpc, http) = (address_of(listeners, Listener::Rpc)?, address_of(listeners, Listener::Http)?);
    let consul = address_of(listeners, Listener::Consul).map(|address| format!(" consul={address}"));
    let dns = address_of(listeners, Listener::Dns).map(|address| format!(" dns={address}"));
    Ok(format!("rpc={rpc} http={http}{}{}", consul.unwrap_or_default(), dns.unwrap_or_default()))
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
