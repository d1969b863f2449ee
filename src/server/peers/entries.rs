//! Builds the list of servers that handlers and operators see: one entry per server, rebuilt after each change.

use std::time::Duration;

use crate::api::{ServerEntry, ServerStatus};
use crate::base::health::STARTING;
use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::wire::body::health::HealthCondition;
use crate::wire::entry::server::ServerRecord;
use crate::wire::entry::server::{recorded_memory, split_build};
use crate::wire::raft::Beat;

use super::Peers;
use super::links::LinkTiming;
use super::table::Peer;

/// A server that was not heard for so long counts as failed, or longer with a long election timeout.
const FAILED_AFTER: Duration = Duration::from_secs(2);
/// Time for which a refusal by another server counts. A refused server dials again sooner.
const REFUSAL_LINGER: Duration = Duration::from_secs(30);

impl Peers {
    /// Whether no other server is known, and none is a member.
    pub(in crate::server) fn is_alone(&self) -> bool {
        !self.shares_keys() && self.machine.links.is_empty() && self.machine.peer_table.peers().next().is_none()
    }

    /// Returns an entry for every server, including this one. Cheap enough for each heartbeat, since servers are few.
    pub(in crate::server) fn entries(&self, cx: &ServerContext<'_>) -> Vec<ServerEntry> {
        let state = cx.current_state.load_full();
        let mut entries = vec![self.own_entry(cx)];
        let cluster_id = self.machine.cluster_id();
        for (id, peer) in self.machine.peer_table.peers() {
            if self.is_member(peer.server.replica) || state.server(id).is_some() || peer.belongs_to(cluster_id) {
                entries.push(self.peer_entry(cx, peer));
            }
        }
        for record in state.servers() {
            if entries.iter().all(|entry| entry.id != record.id) {
                entries.push(self.record_entry(cx, record));
            }
        }
        entries.sort_by(|a, b| a.id.cmp(&b.id));
        entries
    }

    /// Returns the leader's RPC address, from the peer table or else from the consensus engine. Empty if unknown.
    pub(in crate::server) fn leader_rpc_addr(&self, cx: &ServerContext<'_>) -> String {
        let known = &cx.leader.known;
        if known.is_self {
            return cx.settings.advertise_rpc.clone();
        }
        if cx.leader.awaits_admission || self.machine.is_removed() {
            return String::new();
        }
        let peer = known.leader.and_then(|leader| self.machine.peer_table.by_replica(leader.0));
        // A server without a vote starts no election, so it would keep a dead leader for good.
        let is_lost = |id: &str| !self.is_voter(cx.settings.replica.0) && !self.machine.links.is_linked(id);
        match peer {
            Some(peer) if is_lost(&peer.server.id) => String::new(),
            Some(peer) => peer.server.rpc_addr.clone(),
            None => known.address.clone(),
        }
    }

    /// Returns the last heartbeat of the leader, if another server leads and said so in it.
    pub(in crate::server) fn leader_beat(&self, cx: &ServerContext<'_>) -> Option<&Beat> {
        let leader = cx.leader.known.leader.filter(|_| cx.leader.is_another())?;
        let beat = &self.machine.peer_table.by_replica(leader.0)?.beat;
        (beat.leader == leader.0).then_some(beat)
    }

    /// Returns `Some` if another server has lately refused this one: `true` if for lack of the cluster's secret.
    pub(in crate::server) fn recent_refusal(&self, now: Instant) -> Option<bool> {
        self.machine
            .last_refusal
            .filter(|(at, _)| now.since(*at) < REFUSAL_LINGER)
            .map(|(_, lacks_secret)| lacks_secret)
    }

    /// Whether this server has a usable link to the leader.
    pub(in crate::server) fn is_linked_to_leader(&self, cx: &ServerContext<'_>) -> bool {
        cx.leader.known.leader.is_some_and(|leader| self.machine.links.to_replica(leader.0).is_some())
    }

    /// Whether a server is listed as a voter. Operators conclude from this list how many servers may fail, and a joint
    /// configuration also needs a majority of the old voters. So until a change is complete, a new voter does not count
    /// yet, and one that is being removed still counts if it is down.
    fn counts_as_voter(&self, replica: u64, status: ServerStatus) -> bool {
        match self.members.as_ref().map(|members| &members.voters_outgoing).filter(|old| !old.is_empty()) {
            Some(old) => old.contains(&ReplicaId(replica)) && (self.is_voter(replica) || status != ServerStatus::Alive),
            None => self.is_voter(replica),
        }
    }

    fn own_entry(&self, cx: &ServerContext<'_>) -> ServerEntry {
        let own = cx.settings.replica;
        // A server that knows of no configuration yet is shown as a voter, as a lone one is.
        let knows = self.members.as_ref().is_some_and(|members| !members.voters.is_empty());
        let index = cx.notified_index;
        ServerEntry {
            name: cx.settings.name.clone(),
            id: cx.settings.server_id.clone(),
            rpc_addr: cx.settings.advertise_rpc.clone(),
            datacenter: cx.settings.datacenter.clone(),
            voter: !knows || self.counts_as_voter(own.0, ServerStatus::Alive),
            is_member: !knows || self.is_member(own.0),
            replica: own.0,
            http_addr: cx.settings.advertise_http.clone(),
            build: cx.settings.version.clone(),
            status: match self.machine.is_removed() || cx.shutdown.is_going() {
                true => ServerStatus::Left,
                false => ServerStatus::Alive,
            },
            last_heard: Some(Duration::ZERO),
            timeout: LinkTiming::of(cx.settings.election_timeout).beat * 2,
            last_index: index,
            last_term: cx.leader.known.term.0,
            // Use the same report as for the others, up to a second old; otherwise they would all seem to lag.
            matched: match self.progress.get(&own.0) {
                _ if !cx.leader.known.is_self => 0,
                Some(progress) => progress.matched.0,
                None => index,
            },
            stable_since: cx.leader.since,
            disk: cx.space.own,
            memory_bytes: self.machine.memory_bytes,
            lax: None,
            conditions: Vec::new(),
            is_behind: cx.leader.is_behind,
            may_be_foreign: false,
        }
    }

    fn peer_entry(&self, cx: &ServerContext<'_>, peer: &Peer) -> ServerEntry {
        let server = &peer.server;
        let progress = self.progress.get(&server.replica).filter(|_| cx.leader.known.is_self);
        let heard = peer.heard.max(progress.and_then(|progress| progress.heard)).map(|heard| cx.now.since(heard));
        let limit = FAILED_AFTER.max(cx.settings.election_timeout * 3);
        // A server that answers this leader has started, although its last heartbeat may be from before that.
        let answered = progress.and_then(|progress| progress.heard).is_some_and(|at| cx.now.since(at) < limit);
        let conditions = peer.beat.conditions.iter().filter(|condition| !answered || condition.name != STARTING);
        let has_left = peer.beat.leaving || peer.hello.as_ref().is_some_and(|hello| hello.removed);
        let status = match heard {
            _ if has_left => ServerStatus::Left,
            Some(silence) if silence < limit => ServerStatus::Alive,
            _ => ServerStatus::Failed,
        };
        ServerEntry {
            name: server.name.clone(),
            id: server.id.clone(),
            rpc_addr: server.rpc_addr.clone(),
            datacenter: server.datacenter.clone(),
            voter: self.counts_as_voter(server.replica, status),
            is_member: self.is_member(server.replica),
            replica: server.replica,
            http_addr: server.http_addr.clone(),
            build: server.build.clone(),
            status,
            last_heard: heard,
            timeout: LinkTiming::of(cx.settings.election_timeout).beat * 2,
            last_index: peer.beat.last_index.max(progress.map_or(0, |progress| progress.matched.0)),
            last_term: peer.beat.term,
            matched: progress.map_or(0, |progress| progress.matched.0),
            stable_since: peer.stable.map(|(_, wall)| wall),
            disk: peer.beat.disk,
            is_behind: peer.beat.is_behind,
            memory_bytes: self.memory_of(&cx.current_state.load(), peer),
            lax: None,
            conditions: HealthCondition::bounded(&conditions.cloned().collect::<Vec<_>>()),
            may_be_foreign: false,
        }
    }

    /// Whether a change of the key may have shut this server out, since no other has linked to it yet. Agents rely on
    /// this server's key, so it must not lead them to the others.
    fn may_be_shut_out(&self) -> bool {
        self.machine.proofs.admits_by_key() && self.machine.peer_table.peers().all(|(_, peer)| peer.hello.is_none())
    }

    fn record_entry(&self, cx: &ServerContext<'_>, record: &ServerRecord) -> ServerEntry {
        ServerEntry {
            name: record.name.clone(),
            id: record.id.clone(),
            rpc_addr: record.rpc_addr.clone(),
            datacenter: record.datacenter.clone(),
            voter: self.counts_as_voter(record.replica, ServerStatus::Failed),
            is_member: self.is_member(record.replica),
            replica: record.replica,
            http_addr: record.http_addr.clone(),
            build: split_build(&record.build).0.to_owned(),
            status: ServerStatus::Failed,
            memory_bytes: recorded_memory(&record.build),
            // Nothing tells a database from its copy, except that the original's servers have never accepted a link.
            may_be_foreign: self.machine.ignores_former_peers
                || self.may_be_shut_out()
                || (cx.settings.shares_log && cx.settings.cluster.known.iter().all(|(id, _)| *id != record.id)),
            ..ServerEntry::default()
        }
    }
}
