//! Status.*, Region.List and Holdfast.Servers: read-only queries about the cluster's members and leader.
//!
//! Source: Nomad `nomad/status_endpoint.go`, `nomad/regions_endpoint.go`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ring::hmac;

use crate::base::time::format_duration;
use crate::state::watch::WatchKey;
use crate::state::{State, fnv};
use crate::wire::body::node::{go_time, go_zero_time};
use crate::wire::body::status::PAGES_ONLY;
use crate::wire::body::status::{
    DataFill, DataFillResponse, Member, NodeConnQueryResponse, RaftStatsResponse, ServerMembersResponse, ServerRow,
    ServersResponse,
};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::methods::{
    HoldfastServers, RegionList, StatusHasNodeConn, StatusLeader, StatusMembers, StatusPeers, StatusPing,
    StatusRaftStats,
};
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::patch::has_field;
use crate::wire::raft::KeyFile;

use super::raft::{full_name, members as members_of};
use crate::api::answer::{Call, HandlerResult, body, query_meta};
use crate::api::auth::access::{Identity, access};
use crate::api::memory::{data_bytes, smallest_limit};
use crate::api::outcome::{Outcome, Park, Reply};
use crate::api::portions;
use crate::api::{Ctx, ServerEntry, ServerStatus};

/// The Nomad release whose behaviour holdfast implements; the `nomad` CLI shows it as a server's build.
pub(crate) const NOMAD_BUILD: &str = "2.0.5";

pub(in crate::api) fn ping(request: &Call<'_, StatusPing>, _: &State, _: &Ctx) -> HandlerResult {
    request.arguments()?;
    Ok(Outcome::Reply(Reply::default()))
}

/// Status.Leader: `ip:port`, empty when nobody is known to lead.
pub(in crate::api) fn leader(request: &Call<'_, StatusLeader>, _: &State, ctx: &Ctx) -> HandlerResult {
    request.arguments()?;
    Ok(body(&ctx.leader_rpc_addr))
}

/// Status.Peers: `ip:port` of every member, with or without a vote.
pub(in crate::api) fn peers(request: &Call<'_, StatusPeers>, _: &State, ctx: &Ctx) -> HandlerResult {
    request.arguments()?;
    Ok(request.reply(&members_of(ctx).map(|server| server.rpc_addr.clone()).collect::<Vec<_>>()))
}

/// Status.Members. A caller that asks only for the places of the web page needs any token.
pub(in crate::api) fn members(request: &Call<'_, StatusMembers>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let asks_for_pages = has_field(request.body, PAGES_ONLY) && matches!(access.identity, Identity::Token(_));
    access.require(access.acl.node_read() || asks_for_pages)?;
    let shown = |mut member: Member| {
        member.tags.retain(|name, _| !asks_for_pages || matches!(&**name, "region" | "http_addr"));
        member
    };
    Ok(request.reply(&ServerMembersResponse {
        server_name: ctx.server.name.clone(),
        server_region: ctx.server.region.clone(),
        server_dc: ctx.server.datacenter.clone(),
        members: ctx.servers.iter().map(|server| shown(member(server, ctx))).collect(),
    }))
}

/// A server as a member. There is no gossip port, so the RPC port stands in its place.
fn member(server: &ServerEntry, ctx: &Ctx) -> Member {
    let addr = server.rpc_addr.parse::<SocketAddr>().ok();
    let (host, port) = server.rpc_addr.rsplit_once(':').unwrap_or((&server.rpc_addr, ""));
    let ip = addr.map_or_else(|| host.to_owned(), |addr| addr.ip().to_string());
    let port = addr.map_or_else(|| port.parse().unwrap_or(0), |addr| addr.port());
    let mut tags: BTreeMap<String, String> = [
        ("role", "nomad".to_owned()),
        ("region", ctx.server.region.clone()),
        ("dc", server.datacenter.clone()),
        ("build", NOMAD_BUILD.to_owned()),
        ("revision", String::new()),
        ("vsn", "1".to_owned()),
        ("raft_vsn", "3".to_owned()),
        ("id", server.id.clone()),
        ("rpc_addr", ip),
        ("port", port.to_string()),
        ("holdfast", server.build.clone()),
        ("http_addr", server.http_addr.clone()),
        ("expect", ctx.server.bootstrap_expect.to_string()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into();
    if ctx.server.bootstrap_expect == 1 && !ctx.server.is_enrolled {
        tags.insert("bootstrap".to_owned(), "1".to_owned());
    }
    if ctx.server.is_enrolled {
        tags.insert("enrolled".to_owned(), "1".to_owned());
    }
    tags.retain(|name, value| !value.is_empty() || name == "revision");
    if !server.voter {
        tags.insert("nonvoter".to_owned(), "1".to_owned());
    }
    Member {
        name: full_name(server, ctx),
        addr: Bytes(match addr.map(|addr| addr.ip()) {
            Some(IpAddr::V4(ip)) => ip.octets().to_vec(),
            Some(IpAddr::V6(ip)) => ip.octets().to_vec(),
            None => Vec::new(),
        }),
        port,
        tags,
        status: word(server.status).to_owned(),
        protocol_min: 1,
        protocol_max: 5,
        protocol_cur: 2,
        delegate_min: 2,
        delegate_max: 5,
        delegate_cur: 4,
    }
}

/// Returns the name that Nomad's gossip layer (Serf) uses for a status.
fn word(status: ServerStatus) -> &'static str {
    match status {
        ServerStatus::Alive => "alive",
        ServerStatus::Failed => "failed",
        ServerStatus::Left => "left",
    }
}

/// Status.RaftStats. Like the metrics, it tells the size of the data without a token.
pub(in crate::api) fn raft_stats(request: &Call<'_, StatusRaftStats>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let last_contact = match ctx.last_contact {
        _ if ctx.is_leader => "0".to_owned(),
        Duration::MAX => "never".to_owned(),
        since => format_duration(since),
    };
    let raft = RaftStatsResponse { last_contact, last_term: ctx.raft.last_term, last_index: ctx.raft.last_index };
    Ok(if args.wants_data {
        request.reply(&DataFillResponse { data: Some(data_fill(state, ctx)), raft })
    } else {
        body(&raft)
    })
}

/// Returns the size of the data, and its room at the member that has least memory.
pub(crate) fn data_fill(state: &State, ctx: &Ctx) -> DataFill {
    let (limit, server) = smallest_limit(ctx);
    let [bytes, room_bytes, limit_bytes] = [data_bytes(state), portions::DATA.of(limit), limit].map(|it| it as u64);
    DataFill { bytes, room_bytes, limit_bytes, server: server.to_owned() }
}

/// Status.HasNodeConn, which other servers ask when a call for a node came to them (R1.61).
pub(in crate::api) fn has_node_conn(request: &Call<'_, StatusHasNodeConn>, _: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    if args.node_id.is_empty() {
        return Err("Must provide the NodeID".into());
    }
    Ok(request.reply(&NodeConnQueryResponse {
        connected: ctx.node_conn_established.is_some(),
        established: ctx.node_conn_established.map_or_else(go_zero_time, |at| go_time(at.unix_nanos())),
        meta: query_meta(ctx, 0),
    }))
}

/// Holdfast.Servers: the servers and the leader, for clients that choose among servers. A caller that presents the hash
/// of the current list is parked until the list changes, so that nobody has to poll.
pub(in crate::api) fn servers(request: &Call<'_, HoldfastServers>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let rows = ctx.servers.iter().filter(|server| !server.rpc_addr.is_empty() && (server.is_member || server.voter));
    // The state of a follower without its database is stalled, although its links work. While nobody leads, that is
    // true of every server, and stale reads are the best that callers can get.
    let leader = &*ctx.leader_rpc_addr;
    let is_cut_off = |server: &ServerEntry| server.lacks_database() && !leader.is_empty() && server.rpc_addr != leader;
    let mut reply = ServersResponse {
        mark: 0,
        term: ctx.raft.last_term,
        leader: ctx.leader_rpc_addr.to_string(),
        servers: rows
            .filter(|server| !server.may_be_foreign)
            .map(|server| ServerRow {
                id: server.id.clone(),
                name: server.name.clone(),
                address: server.rpc_addr.clone(),
                alive: server.status == ServerStatus::Alive && !is_cut_off(server),
                behind: server.is_behind && server.rpc_addr != leader && !leader.is_empty(),
            })
            .collect(),
        cluster: ctx.cluster_id.to_string(),
        datacenter: ctx.server.datacenter.clone(),
        sites: state.site_names(),
        ..ServersResponse::default()
    };
    reply.mark = fnv::extend(fnv::OFFSET_BASIS, &reply.to_bytes());
    let generation = state.authorities().filter(|_| ctx.server.is_enrolled).map(|present| present.generation);
    if let Some(generation) = generation {
        reply.mark = fnv::extend(reply.mark, &generation.to_be_bytes());
    }
    if reply.mark == args.known && !request.last_run {
        let max_query_time = Duration::from_nanos(u64::try_from(args.query.max_query_time).unwrap_or(0));
        let keys = generation.map(|_| WatchKey::authority()).into_iter().chain([WatchKey::sites()]).collect();
        return Ok(Outcome::Park(Park { keys, max_query_time, ..Park::default() }));
    }
    if !args.challenge.is_empty() && !ctx.server.gossip_secret.0.is_empty() {
        reply.proof = gossip_proof(&ctx.server.gossip_secret, &args.challenge, &reply.cluster);
    }
    let Some(generation) = generation else { return Ok(request.reply(&reply)) };
    let voters = ctx.servers.iter().filter(|server| server.voter).map(|server| server.rpc_addr.clone()).collect();
    let asked = Some(&*args.enrolment).filter(|start| !start.is_empty());
    let row = asked.and_then(|start| state.enrolments_from(start).next().filter(|row| row.id.starts_with(start)));
    let holder =
        row.filter(|row| row.role == EnrolledRole::Server).map(|row| row.machine_id.clone()).unwrap_or_default();
    Ok(request.reply(&ServersResponse { generation, voters, holder, index: state.api_index().0, ..reply }))
}

/// Returns the proof of a gossip key for an agent. Its text differs from those that servers sign for each other.
pub(crate) fn gossip_proof(secret: &KeyFile, challenge: &str, cluster: &str) -> String {
    let text = format!("holdfast: a server for an agent, {cluster} {challenge}");
    hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret.0), text.as_bytes()))
}

/// Region.List: a bare list of names.
pub(in crate::api) fn regions(request: &Call<'_, RegionList>, _: &State, ctx: &Ctx) -> HandlerResult {
    request.arguments()?;
    Ok(request.reply(&ctx.server.regions))
}
