//! Operator handlers that list connections, and read and change the raft configuration.
//!
//! Source: Nomad `nomad/operator_endpoint.go`.

use crate::state::State;
use crate::wire::body::catalog::{FOR_CONSUL, RaftConfigurationRequest};
use crate::wire::body::operator::{
    ConnectionsResponse, LeadershipTransferResponse, RaftConfigurationResponse, RaftIdAddress, RaftPeerRequest,
    RaftServer, WriteOnly,
};
use crate::wire::class::{ErrorKind, NO_LEADER, with_status};
use crate::wire::methods::{
    HoldfastConnections, OperatorRaftGetConfiguration, OperatorRaftRemovePeerByAddress, OperatorRaftRemovePeerById,
    OperatorTransferLeadershipToPeer, SecretRotate,
};
use crate::wire::msgpack::Msg;
use crate::wire::patch::has_field;

use crate::api::answer::{Call, HandlerError, HandlerResult, arguments, coded};
use crate::api::auth::access::{access, consul_access};
use crate::api::outcome::{ClusterChange, Outcome, Reply, ReplyResult};
use crate::api::{Ctx, ServerEntry, ServerStatus};

/// The raft protocol version that is reported to clients.
const RAFT_PROTOCOL: &str = "3";

/// Holdfast.Connections (R1.3). The list is the server's own; it comes with the context.
pub(in crate::api) fn connections(request: &Call<'_, HoldfastConnections>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    Ok(match &ctx.connections {
        Some(connections) => request.reply(&**connections),
        None => request.reply(&ConnectionsResponse::default()),
    })
}

/// Operator.RaftGetConfiguration: who is a member, with a vote or without.
pub(in crate::api) fn raft_configuration(
    request: &Call<'_, OperatorRaftGetConfiguration>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let is_for_consul = RaftConfigurationRequest::from_bytes(request.body).is_ok_and(|it| it.is_for_consul);
    if is_for_consul {
        let access = consul_access(&args.query.auth_token, state, ctx)?;
        access.require(access.acl.reads_consul_raft())?;
    } else {
        access(&args.query.auth_token, state, ctx)?.require_management()?;
    }
    Ok(request.reply(&RaftConfigurationResponse {
        servers: members(ctx).map(|server| raft_server(server, is_for_consul, ctx)).collect(),
        index: 0,
    }))
}

/// Describes a member. One whose name is unknown here is shown as Nomad shows it.
fn raft_server(server: &ServerEntry, is_for_consul: bool, ctx: &Ctx) -> RaftServer {
    let is_known = !server.name.is_empty();
    RaftServer {
        id: server.id.clone(),
        node: if is_known { full_name(server, ctx) } else { "(unknown)".to_owned() },
        address: server.rpc_addr.clone(),
        leader: is_leader(server, ctx),
        voter: server.voter,
        raft_protocol: if is_known { RAFT_PROTOCOL } else { "unknown" }.to_owned(),
        last_index: if is_for_consul { last_index(server, ctx) } else { 0 },
    }
}

/// Returns the last index of a member's log, as far as this server knows.
pub(super) fn last_index(server: &ServerEntry, ctx: &Ctx) -> u64 {
    if server.id == ctx.server.id { ctx.raft.last_index } else { server.last_index.max(server.matched) }
}

/// The servers that raft's configuration names.
pub(in crate::api) fn members(ctx: &Ctx) -> impl Iterator<Item = &ServerEntry> {
    ctx.servers.iter().filter(|server| server.is_member)
}

/// Operator.RaftRemovePeerByID. Consul's route may give an address instead.
pub(in crate::api) fn raft_remove_peer(
    request: &Call<'_, OperatorRaftRemovePeerById>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let RaftPeerRequest { id, address, write } = arguments(request)?;
    let resolve = if has_field(request.body, FOR_CONSUL) { consul_access } else { access };
    resolve(&write.auth_token, state, ctx)?.require_management()?;
    let peer = if id.is_empty() && !address.is_empty() {
        // A replacement may have the address of the dead server, and a repeated call must not remove that.
        let there = members(ctx).filter(|server| server.rpc_addr == address).min_by_key(|server| server.answers());
        if let Some(ServerEntry { id, .. }) = there.filter(|server| server.answers()) {
            return Err(coded(409, format_args!("the server at {address} answers: to remove it, give its ID, {id}")));
        }
        there.ok_or_else(|| not_found("address", &address))
    } else {
        members(ctx).find(|server| server.id == id).ok_or_else(|| not_found("id", &id))
    };
    remove_peer(peer?, Reply::default(), ctx)
}

/// Removes a member, if the others can continue without it, and then gives the reply.
pub(in crate::api) fn remove_peer(peer: &ServerEntry, reply: Reply, ctx: &Ctx) -> HandlerResult {
    check_removable(peer, ctx).map_err(|why| coded(400, format!("server {:?} cannot be removed: {why}", peer.id)))?;
    Ok(Outcome::Cluster { change: ClusterChange::RemovePeer { id: peer.id.clone() }, reply: Box::new(reply) })
}

/// Returns the number of the other voters, and of those among them that are alive.
pub(in crate::api) fn voters_without(peer: &ServerEntry, ctx: &Ctx) -> (usize, usize) {
    let staying = || members(ctx).filter(|server| server.voter && server.id != peer.id);
    (staying().count(), staying().filter(|server| server.status == ServerStatus::Alive).count())
}

/// Holdfast.SecretRotate. The reply never contains the secret, which can be read only on a member's host.
pub(in crate::api) fn rotate_secret(request: &Call<'_, SecretRotate>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    Ok(Outcome::Cluster { change: ClusterChange::RotateSecret, reply: Box::default() })
}

/// Checks that the remaining voters can continue without `peer`. A membership change needs both the old and the new
/// majority, so one that leaves no live majority would block the cluster until a dead server returns. With the
/// log in a database, one live server is enough.
fn check_removable(peer: &ServerEntry, ctx: &Ctx) -> Result<(), String> {
    if !peer.voter {
        return Ok(());
    }
    let (left, alive) = voters_without(peer, ctx);
    if left == 0 {
        return Err("it is the only one with a vote, and all there is would be lost".to_owned());
    }
    if alive < if ctx.server.shares_log { 1 } else { left / 2 + 1 } {
        return Err(format!("of the {left} voters that would be left {alive} are alive, too few to agree on anything"));
    }
    Ok(())
}

/// Operator.RaftRemovePeerByAddress. Always fails, since the method has been removed.
pub(in crate::api) fn raft_remove_peer_by_address(
    request: &Call<'_, OperatorRaftRemovePeerByAddress>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args: WriteOnly = arguments(request)?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    Err(coded(400, "Operator.RaftRemovePeerByAddress has been removed"))
}

/// Operator.TransferLeadershipToPeer. A transfer to the current leader is a no-op. Consul's route may name no server.
pub(in crate::api) fn transfer_leadership(
    request: &Call<'_, OperatorTransferLeadershipToPeer>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let is_for_consul = has_field(request.body, FOR_CONSUL);
    if is_for_consul {
        let access = consul_access(&args.write.auth_token, state, ctx)?;
        access.require(access.acl.management || access.acl.writes_consul_operator())?;
    } else {
        access(&args.write.auth_token, state, ctx)?.require_management()?;
    }
    let Some(leader) = ctx.servers.iter().find(|server| is_leader(server, ctx)) else {
        return Err(HandlerError::new(ErrorKind::NoLeader, with_status(503, NO_LEADER)));
    };
    let wanted = if args.id.is_empty() && args.address.is_empty() {
        if !is_for_consul {
            return Err(coded(400, "must provide peer id or address"));
        }
        let able = members(ctx).filter(|server| server.id != leader.id && check_can_lead(server).is_ok());
        let best = able.max_by_key(|server| (server.answers(), last_index(server, ctx)));
        best.ok_or_else(|| coded(400, "cannot find peer: no other server can lead"))?
    } else if args.id.is_empty() {
        let known = members(ctx).find(|server| server.rpc_addr == args.address);
        known.ok_or_else(|| coded(400, not_found("address", &args.address)))?
    } else {
        let known = members(ctx).find(|server| server.id == args.id);
        known.ok_or_else(|| coded(400, not_found("id", &args.id)))?
    };
    let noop = wanted.id == leader.id;
    let response = LeadershipTransferResponse {
        from: named(leader),
        to: named(wanted),
        noop,
        ..LeadershipTransferResponse::default()
    };
    if noop {
        return Ok(request.reply(&response));
    }
    check_can_lead(wanted).map_err(|why| coded(400, format!("server {:?} cannot lead: {why}", wanted.id)))?;
    let result = ReplyResult::Body(response.to_shared());
    Ok(Outcome::Cluster {
        change: ClusterChange::TransferLeadership { to: Some(wanted.id.clone()) },
        reply: Box::new(Reply::of(result)),
    })
}

/// Checks in advance that a server can lead, because a failing transfer blocks all writes while it lasts.
fn check_can_lead(server: &ServerEntry) -> Result<(), String> {
    match server.status {
        _ if !server.voter => Err("it has no vote".to_owned()),
        ServerStatus::Alive => server.gives_way().map_or(Ok(()), Err),
        ServerStatus::Failed => Err("it does not answer".to_owned()),
        ServerStatus::Left => Err("it has left".to_owned()),
    }
}

fn named(server: &ServerEntry) -> RaftIdAddress {
    RaftIdAddress { address: server.rpc_addr.clone(), id: server.id.clone() }
}

fn not_found(what: &str, value: &str) -> String {
    format!("{what} {value:?} was not found in the Raft configuration")
}

/// The name with the region, as members have it.
pub(super) fn full_name(server: &ServerEntry, ctx: &Ctx) -> String {
    format!("{}.{}", server.name, ctx.server.region)
}

/// Whether this is the server that leads.
pub(in crate::api) fn is_leader(server: &ServerEntry, ctx: &Ctx) -> bool {
    !ctx.leader_rpc_addr.is_empty() && server.rpc_addr == *ctx.leader_rpc_addr
}
