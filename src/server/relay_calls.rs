//! Calls that a relay answers itself.

use crate::forward::servers::Neighbour;
use crate::wire::body::operator::{RelayMoveRequest, RelayResponse, RelayServer};
use crate::wire::msgpack::Msg;

use super::conns::Connections;
use super::forwarding::Forwarding;
use super::park::Query;
use super::sources::Sources;
use super::stand_ins::StandIns;

/// Calls that a relay answers itself: they are about this process. All but the last are for whoever is on its machine.
const OWN_METHODS: [&str; 5] =
    ["Holdfast.Connections", "Holdfast.Drain", "Holdfast.Relay", "Holdfast.RelayMove", "Status.Ping"];

/// Streams in one list of them.
const LISTED_MAX: usize = 10_000;

/// What a caller wants of the relay.
pub(super) enum Wish {
    /// What any server answers of itself.
    Run,
    /// The [`table`].
    Table,
    /// That this server is left.
    Leave(String),
}

/// Reads a call that is about this relay; `None` for another one.
pub(super) fn wish_of(query: &Query) -> Option<Result<Wish, String>> {
    let is_here = query.caller.peer.ip().to_canonical().is_loopback();
    OWN_METHODS.contains(&query.method.name).then(|| match query.method.name {
        "Status.Ping" => Ok(Wish::Run),
        _ if !is_here => Err("RPC Error:: 403,a relay is asked this on its own machine alone".to_owned()),
        "Holdfast.Relay" => Ok(Wish::Table),
        "Holdfast.RelayMove" => match RelayMoveRequest::from_bytes(&query.body) {
            Ok(request) => Ok(Wish::Leave(request.server)),
            Err(error) => Err(error.to_string()),
        },
        _ => Ok(Wish::Run),
    })
}

/// What goes on here.
pub(super) fn table(
    forwarding: &Forwarding,
    stand_ins: &StandIns,
    sources: &Sources,
    conns: &Connections,
) -> RelayResponse {
    let streams = sources.carried(conns);
    let row = |server: &Neighbour| RelayServer {
        address: server.address.to_string(),
        name: server.name.clone(),
        alive: server.is_alive,
        leader: server.leads,
        calls: forwarding.outbound.under_way().filter(|(_, to, _)| **to == server.address).count() as u64,
        streams: streams.iter().filter(|stream| *stream.server == *server.address).count() as u64,
        nodes: stand_ins.at(&server.address) as u64,
    };
    let mut servers: Vec<RelayServer> = forwarding.servers.neighbours().iter().map(row).collect();
    servers.sort_by(|one, other| one.address.cmp(&other.address));
    let total = streams.len() as u64;
    RelayResponse { servers, streams: streams.into_iter().take(LISTED_MAX).collect(), total }
}
