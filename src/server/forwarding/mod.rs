//! Forwards calls and streams to other servers and to nodes: picks the destination, sends through [`Outbound`], and
//! retries or reroutes after a failure.

mod batching;
mod body;
mod callers;
mod calls;
mod confirmation;
mod deadlines;
mod errors;
mod merged_writes;
mod node_calls;
pub(super) mod node_proof;
mod node_search;
pub(super) mod own_cluster;
mod own_sessions;
mod pace;
mod probes;
mod query_moves;
mod read_batches;
mod routing;
mod shared_queries;
mod sites;
mod streams;
#[cfg(test)]
mod tests;
mod trust;
mod write_batches;

use std::sync::Arc;
use std::time::Duration;

use crate::api::ServerStatus;
use crate::base::id::{CallId, ConnId};
use crate::base::metric::{Id, Metrics};
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{Outbound, OutboundRequest, OutboundResult, Ticket, WaitLimits};
use crate::forward::servers::site_server;
use crate::forward::servers::{Neighbour, Servers};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;
use crate::wire::patch::{Patch, patched};

use self::confirmation::Confirmation;
use self::merged_writes::MergedWrites;
use self::node_search::NodeSearches;
use self::query_moves::QueryMoves;
use self::read_batches::ReadBatches;
use self::shared_queries::SharedQueries;
use self::streams::PendingStreams;
use self::write_batches::WriteBatches;
use super::conns::ConnInfo;
use super::context::{Next, ServerContext};
use super::io::{Settings, Token};

pub(super) use self::callers::{early_effects, with_shown_secret};
pub(super) use self::calls::is_repeatable;
pub(super) use self::confirmation::quiet_limit;
pub(super) use self::node_search::{SearchOwner, SearchResult};
pub(super) use self::own_cluster::OwnCluster;
pub(super) use self::own_sessions::{OwnSessions, SequenceGrant, SessionOpenResult};
pub(super) use self::shared_queries::SHARED_A_STEP;
pub(super) use self::streams::StreamNext;
pub(super) use self::trust::{
    caller_of_stream, count_node_session, effective_caller, is_cluster_server, is_on_loopback,
};

/// Interval at which the server lists of other regions are refreshed.
const REFRESH: Duration = Duration::from_secs(60);
/// Delay before the next refresh after one has failed.
const REFRESH_AGAIN: Duration = Duration::from_secs(5);

/// The state of everything that is being forwarded to other servers and to nodes.
#[derive(Debug)]
pub(super) struct Forwarding {
    pub(super) outbound: Outbound<Purpose>,
    pub(super) servers: Servers,
    pub(super) sites: sites::Sites,
    pub(super) searches: NodeSearches,
    streams: PendingStreams,
    queries: QueryMoves,
    pub(super) shared: SharedQueries,
    batches: ReadBatches,
    write_batches: WriteBatches,
    pub(super) merged: MergedWrites,
    pub(super) stamps: OwnSessions,
    /// The last token of this relay that the servers have accepted. Sessions use it until they accept a reloaded one.
    pub(super) accepted_token: Option<Token>,
    refresh_at: Option<Instant>,
    /// Time since which this region is known to have no leader.
    pub(super) leaderless_since: Option<Instant>,
    confirmation: Confirmation,
    own_cluster: Option<OwnCluster>,
    /// Time at which to look for late answers, and for calls that nobody can serve.
    check_at: Option<Instant>,
}

/// The purpose of an outbound call, which determines where its result goes.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Purpose {
    /// A client's call, forwarded to another server.
    Call(CallId),
    /// A client's call, forwarded to its target node.
    NodeCall(CallId),
    /// A client's streaming call, forwarded to another server.
    Stream(Key),
    /// A query whether a node is connected to a server, with the ID of the search.
    NodeSearch(u64),
    /// A query for a server's counts of its clients, for this call of Holdfast.Top.
    Top(CallId),
    /// A query for the servers of the named region.
    Peers(String),
    /// This relay's query for the server table, with the number of the discovery slot that sent it.
    Table(usize),
    /// A starting relay's query for the server table, beside those of its discovery slots.
    Search,
    /// A query for the table of the server that this call of `agent/join` names.
    Join(CallId),
    /// A call that tells a server which node a relay's connection represents.
    NodeSession(Arc<str>, ConnId),
    /// This relay's inquiry about the rules of its servers.
    Rules,
    /// A stale read for a lookup of services, or a relay's query about the lookup's token.
    Lookup,
    /// A ping that shows whether the server that blocking queries have moved to answers.
    MovePing,
    /// A request to the leader to open a session for this server.
    Session,
    /// A keepalive or close request for this server's session with this ID.
    SessionUpkeep(u64),
    /// A request to close a session of this process, which is about to exit.
    LastClose,
    /// A call that finds out whether the leader serves the calls that are forwarded to it.
    Probe,
    /// A call that finds out whether there is still a leader for the reads that wait.
    Confirmation,
    /// A call that finds out whether this connection to this address leads to the own cluster.
    ClusterCheck(Arc<str>, ConnId),
    /// The same for the connection of this node's session.
    NodeSessionCheck(Arc<str>, ConnId),
    /// A call that finds out whether a server answers.
    Liveness,
    /// A call that watches or makes a link to another site.
    Site(sites::SiteCall),
    /// A call of this relay's node agent.
    Agent,
}

impl Forwarding {
    pub(super) fn new(settings: &Settings) -> Forwarding {
        let servers = Servers::new(&settings.region, &settings.regions);
        let refresh_at = (servers.names().len() > 1).then_some(Instant::ZERO);
        let wait_limits = WaitLimits { conns: settings.wait_conns_max, streams: settings.conn.mux.max_streams };
        Forwarding {
            outbound: Outbound::new(settings.pool_idle_timeout, wait_limits),
            servers,
            sites: sites::Sites::new(settings),
            searches: NodeSearches::default(),
            streams: PendingStreams::default(),
            queries: QueryMoves::default(),
            shared: SharedQueries::default(),
            batches: ReadBatches::default(),
            write_batches: WriteBatches::default(),
            merged: MergedWrites::default(),
            stamps: OwnSessions::default(),
            accepted_token: None,
            refresh_at,
            leaderless_since: None,
            confirmation: Confirmation::default(),
            own_cluster: None,
            check_at: None,
        }
    }

    /// Returns the earliest deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        let times = [self.outbound.poll_timeout(), self.refresh_at, self.streams.next(), self.stamps.next()];
        let waits = [self.queries.next(), self.shared.next(), self.batches.next(), self.write_batches.next()];
        let checks = [self.confirmation.next(), self.check_at, self.servers.reachability.next(), self.sites.next()];
        times.into_iter().chain(waits).chain(checks).flatten().min()
    }

    /// Whether this is a relay whose servers are Nomad's.
    pub(super) fn fronts_nomad(&self) -> bool {
        self.servers.are_nomad
    }

    /// Notes that the leader has changed or was lost.
    pub(super) fn leader_changed(&mut self) {
        self.stamps.leader_changed();
    }

    /// Makes a call of this process to another server. Without a deadline, it lasts as long as its connection at most.
    pub(super) fn call(
        &mut self,
        cx: &mut ServerContext<'_>,
        to: &Arc<str>,
        purpose: Purpose,
        outgoing: OutboundRequest,
        deadline: Option<Deadline>,
    ) -> Ticket {
        let ticket = self.outbound.call(cx.now, &mut cx.conns.table, to, purpose, outgoing);
        self.outbound.set_deadline(ticket, deadline);
        ticket
    }

    /// Ends the outbound calls and connections whose time is up, and asks other regions for their servers.
    pub(super) fn on_outbound_due(&mut self, cx: &mut ServerContext<'_>) {
        let now = cx.now;
        self.servers.reachability.forget_failures(now);
        self.outbound.on_due(now, &mut cx.conns.table, ConnInfo::is_busy);
        while let Some(ticket) = self.outbound.pop_overdue(now, |to| cx.conns.received_at(to)) {
            self.outbound.time_out(now, &mut cx.conns.table, ticket);
        }
        self.ask_regions(cx);
    }

    /// Forwards the reads and writes that have waited long enough for each other, or all during the drain.
    pub(super) fn forward_due_batches(&mut self, cx: &mut ServerContext<'_>) {
        while let Some((id, next)) = self.pop_due_read(cx) {
            cx.calls.resume(id, next);
        }
        let mut groups = Vec::new();
        while let Some(id) = self.write_batches.pop_due(cx) {
            if !self.group_write(cx, id, &mut groups) {
                cx.calls.resume(id, Next::Route);
            }
        }
        groups.into_iter().for_each(|group| self.send_group(cx, group));
    }

    /// Notes what the result of an outbound call shows about its server, for the choice of servers and for moves.
    pub(super) fn note_result(&mut self, cx: &mut ServerContext<'_>, to: &str, how: &OutboundResult) {
        match how {
            // The links have their own watch.
            _ if site_server(to).is_some() => {}
            OutboundResult::Answered(_) => {
                self.servers.reachability.note_success(to);
                self.confirm_queries(cx, to);
            }
            OutboundResult::Lost | OutboundResult::Unsent { .. } => {
                self.servers.note_failure(cx.now, to);
                self.servers.reachability.suspect(cx.now, to, cx.now);
            }
            OutboundResult::Opened(..) => self.expect_answer(cx.now),
            // A working server may be slow to answer, as when it waits for a leader or a node.
            OutboundResult::TimedOut | OutboundResult::Full => {}
        }
    }

    /// Copies the current list of this region's other servers into the routing table. Returns whether it changed.
    ///
    /// No server leads in that table unless `is_admitted`, which says that the leader accepts this server.
    pub(super) fn note_neighbours(&mut self, cx: &mut ServerContext<'_>, is_admitted: bool) -> bool {
        let known = &cx.leader.known;
        let leader = known.leader.map(|leader| leader.0).filter(|_| is_admitted);
        let others = cx.ctx.servers.iter().filter(|server| server.id != cx.settings.server_id);
        let neighbours = others.filter(|server| !server.rpc_addr.is_empty()).map(|server| Neighbour {
            address: server.rpc_addr.as_str().into(),
            id: server.id.clone(),
            name: server.name.clone(),
            leads: leader == Some(server.replica),
            is_alive: server.status == ServerStatus::Alive,
        });
        let mut neighbours: Vec<Neighbour> = neighbours.collect();
        if is_admitted && !known.is_self && !known.address.is_empty() && !neighbours.iter().any(|server| server.leads) {
            // Only the consensus engine knows this leader, and only by its address.
            let (address, id, name) = (known.address.as_str().into(), known.address.clone(), known.address.clone());
            neighbours.push(Neighbour { address, id, name, leads: true, is_alive: true });
        }
        let servers = cx.ctx.servers.iter().map(|server| server.id.clone()).collect();
        let own = OwnCluster { id: cx.ctx.cluster_id.to_string(), servers };
        let is_self = known.is_self;
        self.set_own_cluster(cx, Some(own).filter(|own| !own.id.is_empty()));
        self.note_leader(cx.now, is_self || neighbours.iter().any(|server| server.leads));
        self.servers.set_neighbours(neighbours)
    }

    /// Records whether this region has a leader.
    pub(super) fn note_leader(&mut self, now: Instant, has_leader: bool) {
        if has_leader && self.leaderless_since.is_some() {
            self.confirmation.confirm(now);
        } else if !has_leader && self.leaderless_since.is_none() {
            self.expect_answer(now);
        }
        self.leaderless_since = if has_leader { None } else { self.leaderless_since.or(Some(now)) };
    }

    // Regions.

    /// Merges the regions that another server reported. Returns whether any region is new.
    pub(super) fn learn(&mut self, reported: &[(String, Vec<String>)]) -> bool {
        let is_new = self.servers.learn(reported);
        if is_new {
            self.refresh_at.get_or_insert(Instant::ZERO);
        }
        is_new
    }

    /// Asks a server of each other region for its peers, when that is due.
    fn ask_regions(&mut self, cx: &mut ServerContext<'_>) {
        if self.refresh_at.is_none_or(|at| at > cx.now) {
            return;
        }
        self.refresh_at = Some(cx.now + REFRESH);
        for (region, _) in self.servers.table() {
            let Some(address) = self.servers.drawn(&region, cx.rng).pop() else { continue };
            let patch = Patch { forwarded: true, region: Some(&region), ..Patch::default() };
            let outgoing =
                OutboundRequest::call(methods::StatusPeers::NAME, patched(&[], &patch).unwrap_or_default().into());
            self.call(cx, &address, Purpose::Peers(region), outgoing, None);
        }
    }

    /// Stores a region's reply with its servers. On failure, schedules an early retry and returns the error.
    pub(super) fn on_peers(
        &mut self,
        now: Instant,
        region: &str,
        result: Result<Box<[u8]>, String>,
    ) -> Result<(), String> {
        let addresses = result.and_then(|body| Vec::<String>::from_bytes(&body).map_err(|error| error.to_string()));
        if addresses.is_err() {
            let at = now + REFRESH_AGAIN;
            self.refresh_at = Some(self.refresh_at.map_or(at, |before| before.min(at)));
        }
        self.servers.replace(region, addresses?);
        Ok(())
    }

    // Metrics.

    /// Sets the pool's gauges, and returns the number of client calls in flight at other servers or at nodes.
    pub(super) fn count(&self, metrics: &mut Metrics) -> usize {
        let (open, idle) = self.outbound.connections();
        metrics.set(Id::PoolOpen, open as f64);
        metrics.set(Id::PoolIdle, idle as f64);
        metrics.set(Id::PoolWaiting, self.outbound.waiting() as f64);
        let is_callers = |purpose: &Purpose| matches!(purpose, Purpose::Call(_) | Purpose::NodeCall(_));
        self.outbound.under_way().filter(|(purpose, ..)| is_callers(purpose)).count()
    }
}
