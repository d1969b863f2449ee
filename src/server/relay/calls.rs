//! Calls that a relay answers itself.

use crate::forward::servers::Neighbour;
use crate::wire::body::operator::{RelayMoveRequest, RelayResponse, RelayServer};
use crate::wire::msgpack::Msg;

use super::discovery::Discovery;
use super::node_sessions::NodeSessions;
use crate::server::conns::Connections;
use crate::server::forwarding::Forwarding;
use crate::server::streams::ServedStreams;
use crate::server::tables::parked::Query;

/// Methods that a relay answers itself, because they concern its own process. All but the last two are restricted to
/// callers on its host.
const OWN_METHODS: [&str; 6] = [
    "Holdfast.Connections",
    "Holdfast.Drain",
    "Holdfast.Relay",
    "Holdfast.RelayMove",
    "Holdfast.Health",
    "Status.Ping",
];

/// Maximum number of streams in a listing.
const LISTED_MAX: usize = 10_000;

/// A request that a relay serves itself.
pub(in crate::server) enum RelayRequest {
    /// Run the method's ordinary handler, which reports on this process.
    Run,
    /// Return the relay's status [`table`].
    Table,
    /// Move traffic off this server.
    Leave(String),
}

/// Parses a call that concerns this relay. Returns `None` for any other call.
pub(in crate::server) fn parse_request(query: &Query) -> Option<Result<RelayRequest, String>> {
    let is_here = query.caller.peer.ip().to_canonical().is_loopback();
    OWN_METHODS.contains(&query.method.name).then(|| match query.method.name {
        "Holdfast.Health" | "Status.Ping" => Ok(RelayRequest::Run),
        _ if !is_here => Err("RPC Error:: 403,a relay is asked this on its own machine alone".to_owned()),
        "Holdfast.Relay" => Ok(RelayRequest::Table),
        "Holdfast.RelayMove" => match RelayMoveRequest::from_bytes(&query.body) {
            Ok(request) => Ok(RelayRequest::Leave(request.server)),
            Err(error) => Err(error.to_string()),
        },
        _ => Ok(RelayRequest::Run),
    })
}

/// Returns the relay's status: its servers with their load, and its streams.
pub(in crate::server) fn table(
    forwarding: &Forwarding,
    discovery: &Discovery,
    node_sessions: &NodeSessions,
    sources: &ServedStreams,
    conns: &Connections,
) -> RelayResponse {
    let streams = sources.list_bridged(conns);
    let row = |server: &Neighbour| RelayServer {
        address: server.address.to_string(),
        name: server.name.clone(),
        alive: server.is_alive && !discovery.is_silent(&server.address),
        leader: server.leads,
        calls: forwarding.outbound.under_way().filter(|(_, to, _)| **to == server.address).count() as u64,
        streams: streams.iter().filter(|stream| *stream.server == *server.address).count() as u64,
        nodes: node_sessions.at(&server.address) as u64,
    };
    let mut servers: Vec<RelayServer> = forwarding.servers.neighbours().iter().map(row).collect();
    servers.sort_by(|one, other| one.address.cmp(&other.address));
    let total = streams.len() as u64;
    RelayResponse { servers, streams: streams.into_iter().take(LISTED_MAX).collect(), total }
}
