//! Membership management on the leader: keeps the server records in the log current, adds and promotes joining servers,
//! lets a new server replace a missing one (`members/replacement.rs`), and removes those that are dead or
//! leave (`members/leaving.rs`).
//!
//! The leader makes one change at a time. Anything left undone is found again by the next periodic check.

mod leaving;
mod replacement;

use std::collections::BTreeMap;
use std::time::Duration;

use log::Level;

use crate::api::memory::smallest_limit;
use crate::base::id::ReplicaId;
use crate::base::time::{Instant, WallTime};
use crate::conn::report::Cause;
use crate::consensus::Membership;
use crate::consensus::raft::{MemberChange, Progress};
use crate::server::context::ServerContext;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::io::Settings;
use crate::state::State;
use crate::wire::class::server::REMOVED;
use crate::wire::entry::server::{ServerRecord, recorded_build};
use crate::wire::entry::{Command, NEWEST_COMMAND};
use crate::wire::raft::{RaftFrame, ServerHello};

use super::PeerEvent;
use super::Peers;
use super::memory::{is_too_small, needed_to_join};
use super::table::Peer;

/// Interval between the leader's membership checks.
pub(super) const MEMBER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Silence after which `holdfastd agent` removes a voter that exceeds the expected number of servers.
const SURPLUS_AFTER: Duration = Duration::from_secs(10);

/// The leader's bookkeeping for membership changes.
#[derive(Debug, Default)]
pub(in crate::server) struct Changes {
    /// Time of the next membership check; `None` while there is nothing to check.
    pub(super) look_at: Option<Instant>,
    /// Earliest time for another change, while one is in progress or has just been rejected.
    pub(super) under_way: Option<Instant>,
    /// Records that were proposed and not settled.
    writing: usize,
    /// Start of this server's leadership. Members not heard since then count as silent from that time.
    leads_since: Option<Instant>,
    /// Replicas that this leader removed. For one that an operator removed, the start of the process that must stay out.
    pub(super) removed: BTreeMap<u64, Option<i64>>,
    /// Replicas that wait to be added and have too little memory, and the bytes that they need (0 if there are none).
    pub(super) too_small: Vec<u64>,
    pub(super) needed_memory_bytes: u64,
}

impl Changes {
    /// Restarts the silence timers after this server has stalled, as if its leadership began now.
    pub(in crate::server) fn on_stall(&mut self, now: Instant) {
        self.leads_since = self.leads_since.map(|_| now);
    }
}

/// The condition of a member, used to decide whether to remove it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Health {
    pub(super) replica: u64,
    pub(super) voter: bool,
    /// Time since the member was last heard.
    pub(super) silence: Duration,
    /// Whether the member announced a shutdown, and could not return after a removal.
    pub(super) leaving: bool,
}

/// Returns the member to remove, if any: the one that has been silent longest, for at least `after`. A voter is removed
/// only if a majority of the remaining voters is alive, and they still number a majority of the original `expect`
/// servers.
pub(super) fn dead_member(members: &[Health], after: Duration, alive_below: Duration, expect: u64) -> Option<u64> {
    if after.is_zero() {
        return None;
    }
    let dead = members.iter().filter(|member| member.silence >= after && !member.leaving);
    let gone = dead.max_by_key(|member| (member.silence, member.replica))?;
    if !gone.voter {
        return Some(gone.replica);
    }
    let rest = || members.iter().filter(|member| member.voter && member.replica != gone.replica);
    let alive = rest().filter(|member| member.silence < alive_below).count();
    let enough = alive * 2 > rest().count() && rest().count() as u64 > expect / 2;
    enough.then_some(gone.replica)
}

/// Whether a server's build can read a state.
fn can_read(peer: &Peer, state: &State) -> bool {
    peer.hello.as_ref().is_some_and(|hello| hello.newest_command >= state.newest_command())
}

fn record_of(server: &ServerHello, newest_command: u64, memory_bytes: u64) -> ServerRecord {
    ServerRecord {
        id: server.id.clone(),
        replica: server.replica,
        name: server.name.clone(),
        datacenter: server.datacenter.clone(),
        rpc_addr: server.rpc_addr.clone(),
        http_addr: server.http_addr.clone(),
        build: recorded_build(&server.build, newest_command, memory_bytes),
        ..ServerRecord::default()
    }
}

fn is_same(known: &ServerRecord, new: &ServerRecord) -> bool {
    let bare = ServerRecord { create_index: 0, modify_index: 0, ..known.clone() };
    bare == *new
}

/// The inputs of one membership check.
struct MemberCheck<'a> {
    now: Instant,
    wall: WallTime,
    state: &'a State,
    settings: &'a Settings,
    /// Whether a server that is removed for its silence could return.
    lets_return: bool,
    /// Whether this server leaves or stops itself.
    is_leaving: bool,
}

/// A change to raft's configuration that a check has found necessary.
struct Needed {
    change: MemberChange,
    /// A description for the log.
    what: String,
    /// The ID of the server that goes for its silence, if one does.
    absent: Option<String>,
}

impl Peers {
    /// Updates the time since which each server has been reachable and caught up.
    fn note_stability(&mut self, at: &MemberCheck<'_>) {
        let (now, wall, own_index) = (at.now, at.wall, self.progress_index);
        let (config, limit) = (at.state.autopilot_config(), at.settings.election_timeout * 2);
        let links = &self.machine.links;
        let progress = &self.progress;
        self.machine.peer_table.each(|peer| {
            let known = progress.get(&peer.server.replica);
            let heard = peer.heard.max(known.and_then(|known| known.heard));
            let matched = known.map_or(0, |known| known.matched.0);
            let fine = links.to_server(&peer.server.id).is_some()
                && !peer.hello.as_ref().is_some_and(|hello| hello.removed)
                && heard.is_some_and(|heard| now.since(heard) < limit)
                && matched > 0
                && matched.saturating_add(config.max_trailing_logs) >= own_index;
            peer.stable = if fine { peer.stable.or(Some((now, wall))) } else { None };
        });
    }

    /// Notifies removed servers of their removal. A non-member of this cluster with a non-empty log was once a member.
    fn tell_removed(&mut self, at: &MemberCheck<'_>) {
        let machine = &self.machine;
        let gone = machine.peer_table.peers().filter(|(_, peer)| {
            let was_member = peer.beat.last_index > 0 && !self.is_member(peer.server.replica);
            peer.belongs_to(machine.cluster_id()) && was_member && !self.may_return(at, peer)
        });
        let links: Vec<_> = gone.filter_map(|(id, _)| machine.links.to_server(id)).collect();
        for conn in links {
            // The heartbeat shows that the notice comes from the leader of this term.
            self.machine.send_beat(conn, 0);
            self.machine.send(conn, RaftFrame::Refused { reason: REMOVED.to_owned() });
        }
    }

    /// Returns the commands that update the server records: upserts for linked members, and removals for non-members
    /// that are not joining.
    fn records(&self, state: &State) -> Vec<Command> {
        let machine = &self.machine;
        let mut commands = Vec::new();
        let heard = machine.peer_table.peers().filter(|(id, peer)| {
            let is_ours = peer.hello.as_ref().is_some_and(|hello| hello.cluster_id == machine.cluster_id());
            is_ours && machine.links.to_server(id).is_some()
        });
        let servers = heard.filter_map(|(_, peer)| {
            peer.hello.as_ref().map(|hello| (&peer.server, hello.newest_command, hello.memory_bytes))
        });
        let servers = servers.chain([(machine.peer_table.own(), NEWEST_COMMAND, machine.memory_bytes)]);
        for (server, newest_command, memory_bytes) in servers.filter(|(server, ..)| self.is_member(server.replica)) {
            let record = record_of(server, newest_command, memory_bytes);
            if state.server(&record.id).is_none_or(|known| !is_same(known, &record)) {
                commands.push(Command::ServerUpsert(record));
            }
        }
        for record in state.servers() {
            let joins = machine.peer_table.hello_of(&record.id).is_some_and(|hello| !hello.removed)
                && machine.links.to_server(&record.id).is_some();
            if !self.is_member(record.replica) && (!joins || self.changes.removed.contains_key(&record.replica)) {
                commands.push(Command::ServerRemove { id: record.id.clone() });
            }
        }
        commands
    }

    /// Returns the next change to raft's configuration, if any.
    fn next_change(&self, at: &MemberCheck<'_>) -> Option<Needed> {
        let config = at.state.autopilot_config();
        let is_fit = |peer: &&Peer| can_read(peer, at.state) && !self.changes.too_small.contains(&peer.server.replica);
        let joining = self.joining(at).find(is_fit).map(|peer| {
            let what = format!("adding a server: name={} id={}", peer.server.name, peer.server.id);
            Needed { change: MemberChange::AddLearner(ReplicaId(peer.server.replica)), what, absent: None }
        });
        self.departure(at)
            .or(joining)
            .or_else(|| self.promotion(at, &config))
            .or_else(|| self.superseded(at))
            .or_else(|| if config.cleanup_dead_servers { self.removal(at) } else { None })
    }

    /// Returns the servers that wait to be added.
    fn joining(&self, at: &MemberCheck<'_>) -> impl Iterator<Item = &Peer> {
        let (machine, settings) = (&self.machine, at.settings);
        let waiting = machine.peer_table.peers().filter(move |(id, peer)| {
            let replica = peer.server.replica;
            let joins = peer.belongs_to(machine.cluster_id());
            let is_new = peer.beat.last_index == 0 && !self.changes.removed.contains_key(&replica);
            let waits = peer.beat.number > 0 && !self.is_member(replica) && (is_new || self.may_return(at, peer));
            // A server on a copy of the database never sees this leader renew its lease, and so does not follow it.
            let shares_database = !settings.shares_log || peer.beat.leader == settings.replica.0;
            joins && waits && shares_database && machine.may_join(id)
        });
        waiting.map(|(_, peer)| peer)
    }

    /// Finds the joining servers whose memory would not hold the state.
    fn note_too_small(&mut self, at: &MemberCheck<'_>, smallest_bytes: u64) {
        let needed_bytes = needed_to_join(at.state, smallest_bytes);
        let small = self.joining(at).filter(|peer| is_too_small(peer, needed_bytes));
        self.changes.too_small = small.map(|peer| peer.server.replica).collect();
        self.changes.needed_memory_bytes = if self.changes.too_small.is_empty() { 0 } else { needed_bytes };
    }

    /// Returns the time for which a member has not been heard in this leadership.
    fn silence(&self, at: &MemberCheck<'_>, replica: u64) -> Duration {
        let beat = self.machine.peer_table.by_replica(replica).and_then(|peer| peer.heard);
        let progress = self.progress.get(&replica).and_then(|progress| progress.heard);
        let heard = beat.max(progress).max(self.changes.leads_since);
        heard.filter(|_| replica != at.settings.replica.0).map_or(Duration::ZERO, |heard| at.now.since(heard))
    }

    fn removal(&self, at: &MemberCheck<'_>) -> Option<Needed> {
        let members = self.members.as_ref()?;
        let health = |&ReplicaId(replica): &ReplicaId, voter: bool| {
            let has_stopped = self.machine.peer_table.by_replica(replica).is_some_and(|peer| peer.beat.leaving);
            Health { replica, voter, silence: self.silence(at, replica), leaving: has_stopped && !at.lets_return }
        };
        let voters = members.voters.iter().map(|replica| health(replica, true));
        let all: Vec<Health> = voters.chain(members.learners.iter().map(|replica| health(replica, false))).collect();
        let alive = at.settings.election_timeout * 2;
        // A missing voter counts against the majority, and nobody will replace one that was scaled away.
        let has_surplus = at.lets_return
            && at.settings.like_consul.has_consul_membership
            && members.voters.len() > (at.settings.bootstrap_expect as usize).max(3)
            && all.iter().all(|member| member.voter || member.silence >= alive);
        let after = at.settings.dead_server_after.min(if has_surplus { SURPLUS_AFTER } else { Duration::MAX });
        let dead = dead_member(&all, after, alive, at.settings.bootstrap_expect)?;
        let record = at.state.servers().find(|record| record.replica == dead);
        let name = record.map_or("", |record| &record.name);
        let what = format!("removing a server that is not responding: name={name} replica={dead} limit={after:?}");
        Some(Needed {
            change: MemberChange::Remove(ReplicaId(dead)),
            what,
            absent: record.map(|record| record.id.clone()),
        })
    }
}

impl Peers {
    pub(in crate::server) fn on_members(&mut self, cx: &mut ServerContext<'_>, members: Membership) {
        let now = cx.now;
        let own = cx.settings.replica;
        let was = self.is_member(own.0);
        self.machine.on_members(now, &members);
        self.members = Some(members);
        // With its own log, a server that returns applies its removal too. So only the leader tells it that it is out.
        if was && !self.is_member(own.0) && cx.settings.shares_log {
            self.machine.set_removed(now, "the log");
        }
        self.perform(cx);
        self.news.push_back(PeerEvent::Servers);
        self.schedule_member_check(cx);
        self.exchange(cx, |keys, ring, _| keys.look(ring));
    }

    pub(in crate::server) fn on_progress(&mut self, cx: &mut ServerContext<'_>, progress: Vec<Progress>) {
        // Entries written after this report do not count as lag.
        self.progress_index = cx.notified_index;
        // A member's entries are certain to stay only as far as they are committed.
        self.machine.peer_table.each(|peer| {
            let matched =
                progress.iter().find(|one| one.replica.0 == peer.server.replica).map_or(0, |one| one.matched.0);
            peer.acknowledged = peer.acknowledged.max(matched.min(cx.notified_index));
        });
        self.progress = progress.into_iter().map(|one| (one.replica.0, one)).collect();
        self.news.push_back(PeerEvent::Servers);
    }

    /// Resets the membership bookkeeping when this server gains or loses leadership.
    pub(in crate::server) fn on_leading(&mut self, cx: &mut ServerContext<'_>) {
        let leads = cx.leader.known.is_self;
        self.changes = Changes { leads_since: leads.then_some(cx.now), ..Changes::default() };
        if !leads {
            self.progress.clear();
            self.look_at_secret(cx);
        }
        self.machine.peer_table.each(|peer| peer.stable = None);
        self.schedule_member_check(cx);
    }

    /// Schedules an immediate membership check if this server is the leader.
    pub(super) fn schedule_member_check(&mut self, cx: &mut ServerContext<'_>) {
        if cx.leader.known.is_self && !self.is_alone() {
            self.changes.look_at = Some(cx.now);
        }
    }

    /// Runs the membership check on the leader, if it is due.
    pub(super) fn check_members(&mut self, cx: &mut ServerContext<'_>) {
        let now = cx.now;
        if self.changes.look_at.is_none_or(|at| now < at) {
            return;
        }
        self.changes.look_at = None;
        if !cx.leader.known.is_self || self.is_alone() {
            return;
        }
        self.changes.look_at = Some(now + MEMBER_CHECK_INTERVAL);
        if !cx.leader.known.ready {
            return;
        }
        let state = cx.current_state.load_full();
        // With a shared log, a server that reads of its removal stays out.
        let lets_return = !cx.settings.shares_log;
        let (wall, is_leaving) = (cx.ctx.wall, cx.shutdown.is_going());
        let look = MemberCheck { now, wall, state: &state, settings: cx.settings, lets_return, is_leaving };
        self.note_stability(&look);
        self.note_too_small(&look, smallest_limit(cx.ctx).0 as u64);
        let change = self.next_change(&look);
        if let Some(peer) = self.joining(&look).find(|peer| !can_read(peer, &state)) {
            let text = format!("a server is not added until it is upgraded to this version: name={}", peer.server.name);
            cx.outputs.log_limited(now, Cause::RaftLink, Level::Warn, text);
        }
        // With a shared log, a new member may read of its addition before this server learns that it was written.
        if self.unsettled.is_empty() {
            self.tell_removed(&look);
        }
        // The list of absent servers must have a server before its removal.
        let absences = self.absences(&look, change.as_ref().and_then(|change| change.absent.as_ref()));
        let change = change.filter(|change| change.absent.is_none() || absences.is_none());
        self.look_at_secret(cx);
        if self.changes.writing == 0 {
            let mut commands = self.records(&state);
            commands.extend(absences);
            self.changes.writing = commands.len();
            commands.into_iter().for_each(|command| cx.writes.propose_own(command, OwnProposal::ServerWritten));
        }
        if self.changes.under_way.is_some_and(|until| now < until) || cx.shutdown.is_draining() {
            return;
        }
        self.changes.under_way = None;
        if let Some(Needed { change, what, .. }) = change {
            self.start_automatic_change(cx, change, what);
        }
    }

    /// Handles the resolution of a proposed server record, successful or not.
    pub(in crate::server) fn on_server_written(&mut self) {
        self.changes.writing = self.changes.writing.saturating_sub(1);
        self.news.push_back(PeerEvent::Servers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_member_is_removed_only_if_enough_voters_remain() {
        let s = Duration::from_secs;
        let member = |replica, silence| Health { replica, voter: true, silence: s(silence), leaving: false };
        let learner = |replica, silence| Health { voter: false, ..member(replica, silence) };
        let leaving = |replica, silence| Health { leaving: true, ..member(replica, silence) };
        type Case = (&'static str, Vec<Health>, u64, Option<u64>);
        let cases: Vec<Case> = vec![
            ("all alive", vec![member(1, 0), member(2, 0), member(3, 1)], 3, None),
            ("one of three", vec![member(1, 0), member(2, 0), member(3, 99)], 3, Some(3)),
            ("two of three", vec![member(1, 0), member(2, 99), member(3, 99)], 3, None),
            ("it only restarts", vec![member(1, 0), member(2, 0), leaving(3, 99)], 3, None),
            ("one of two that are left of three", vec![member(1, 0), member(2, 99)], 3, None),
            (
                "two of five, one after the other",
                vec![member(1, 0), member(2, 0), member(3, 0), member(4, 70), member(5, 99)],
                5,
                Some(5),
            ),
            ("below the majority of five", vec![member(1, 0), member(2, 0), member(3, 99)], 5, None),
            ("a learner", vec![member(1, 0), member(2, 99), learner(3, 100)], 3, Some(3)),
        ];
        for (name, members, expect, gone) in cases {
            assert_eq!(dead_member(&members, s(60), s(1), expect), gone, "{name}");
        }
        let members = [member(1, 0), member(2, 0), member(3, 99)];
        assert_eq!(dead_member(&members, s(0), s(1), 3), None, "never, when it is so configured");
    }
}
