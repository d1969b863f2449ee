//! Collects the process's listening sockets, whether inherited or opened here.

use std::net::SocketAddr;

use crate::config::Config;
use crate::server::io::Listener;

use crate::edge::event_loop::upgrade;
use crate::edge::net::listener::{self, ListenSocket};
use crate::edge::sys::systemd;

/// Returns the sockets inherited from a predecessor or the service manager, and opens the configured ones that are
/// still missing.
pub(super) fn open_listeners(config: &Config) -> Result<Vec<(Listener, ListenSocket)>, String> {
    let mut listeners = match upgrade::inherited()? {
        Some(handed_over) => handed_over,
        None => systemd::inherited_listeners()?,
    };
    for (listener, address, key) in
        [(Listener::Rpc, config.listen_rpc, "listen.rpc"), (Listener::Http, config.listen_http, "listen.http")]
    {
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
    Ok(listeners)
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
