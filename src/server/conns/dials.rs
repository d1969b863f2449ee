//! Tracks outbound connection attempts by ticket until they succeed or fail, and sets up the resulting connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;

use crate::base::network::names_no_other_host;
use crate::base::time::Instant;
use crate::conn::Conn;
use crate::forward::servers::Servers;
use crate::forward::servers::site_server;
use crate::wire::proxy;

use super::{ConnOrigin, Connections};
use crate::server::io::{ClusterOutput, Settings};
use crate::server::outputs::Outputs;

/// A dial is given up after this (R1.76).
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Shorter timeout for Raft links and other sites, because the kernel's own retries become ever rarer during a network partition.
const LINK_DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Dials under way.
#[derive(Debug, Default)]
pub(in crate::server) struct Dials {
    by_ticket: BTreeMap<u64, ConnOrigin>,
    last: u64,
    /// See `Config::own_server`. A container often cannot reach the address that it advertises.
    own_server: Option<(String, SocketAddr)>,
}

impl Dials {
    pub(in crate::server) fn new(settings: &Settings) -> Dials {
        Dials { own_server: settings.own_server.clone(), ..Dials::default() }
    }

    /// Requests a connection for the purpose `via`. The connection itself later reports when it is ready and when it
    /// ends.
    pub(in crate::server) fn dial(&mut self, outputs: &mut Outputs, via: ConnOrigin) {
        let (ConnOrigin::Raft(address) | ConnOrigin::Pool(address) | ConnOrigin::Node(_, address)) = &via else {
            return;
        };
        let of_site = site_server(address).map(|(_, address)| address);
        let is_link = matches!(via, ConnOrigin::Raft(_)) || of_site.is_some();
        self.last += 1;
        let own = self.own_server.as_ref().filter(|(advertised, _)| **advertised == **address);
        let (ticket, address) =
            (self.last, own.map_or_else(|| of_site.unwrap_or(address).to_owned(), |(_, bound)| bound.to_string()));
        log_dial(outputs, &via, "dialling");
        self.by_ticket.insert(ticket, via);
        let timeout = if is_link { LINK_DIAL_TIMEOUT } else { DIAL_TIMEOUT };
        outputs.output(ClusterOutput::Dial { ticket, address, timeout });
    }

    /// Returns the address of a dial for a Raft link.
    pub(in crate::server) fn link_address(&self, ticket: u64) -> Option<&str> {
        let ConnOrigin::Raft(address) = self.by_ticket.get(&ticket)? else { return None };
        Some(address)
    }

    /// Ends a dial, with `error` if it failed, and returns its purpose.
    pub(in crate::server) fn end(
        &mut self,
        outputs: &mut Outputs,
        ticket: u64,
        error: Option<&str>,
    ) -> Option<ConnOrigin> {
        let via = self.by_ticket.remove(&ticket)?;
        match error {
            None => log_dial(outputs, &via, "dialled"),
            Some(error) => log_dial(outputs, &via, &format!("dial failed, {error}")),
        }
        Some(via)
    }
}

/// Logs a dial at debug level, to help find out why servers cannot reach each other.
fn log_dial(outputs: &mut Outputs, via: &ConnOrigin, what: &str) {
    let (what_for, address) = match via {
        ConnOrigin::Raft(address) => ("raft", address),
        ConnOrigin::Pool(address) => ("calls", address),
        ConnOrigin::Node(_, address) => ("a node", address),
        ConnOrigin::Accepted(_) => return,
    };
    if outputs.log_enabled(Level::Debug) {
        outputs.log(Level::Debug, format!("{what}: address={address} for={what_for:?}"));
    }
}

/// Creates the protocol state machine for a dialled socket.
pub(in crate::server) fn open(
    now: Instant,
    settings: &Settings,
    conns: &mut Connections,
    servers: &Servers,
    via: &ConnOrigin,
    peer: SocketAddr,
) -> Option<Conn> {
    let limits = conns.limits();
    if let ConnOrigin::Pool(address) = via
        && let Some((key, _)) = site_server(address)
    {
        return Some(Conn::dial_site(now, limits, conns.site_tls.as_ref()?, key));
    }
    let region = match via {
        ConnOrigin::Raft(_) | ConnOrigin::Accepted(_) => None,
        ConnOrigin::Pool(address) | ConnOrigin::Node(_, address) => servers.region_of(address),
    };
    let name = settings.tls.server_name(region.unwrap_or(&settings.region));
    let tls = settings.dial_tls.as_ref().map(|tls| (tls, name.as_str()));
    let conn = match via {
        ConnOrigin::Raft(_) => Conn::dial_raft(now, limits, tls),
        ConnOrigin::Pool(_) => Conn::dial_mux(now, limits, tls),
        ConnOrigin::Node(..) => Conn::dial_for_node(now, limits, tls),
        ConnOrigin::Accepted(_) => return None,
    };
    let conn = match settings.introduction() {
        Some(introduction) => conn.introduced_as(introduction),
        None => conn,
    };
    let conn = if settings.relay.as_ref().is_some_and(|relay| relay.keys.proxy_protocol) {
        let client = match via {
            ConnOrigin::Node(node_id, _) => conns.client_of_node(node_id),
            _ => None,
        };
        // Without a client in the header, the server attributes the connection to this relay.
        let client = client.filter(|client| !names_no_other_host(client.ip(), peer.ip()));
        conn.beginning_with(&proxy::relay_header(client, peer))
    } else {
        conn
    };
    Some(conn)
}
