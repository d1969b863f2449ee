//! The other servers of the region: discovery, the raft links to them, and cluster membership.
//!
//! [`machine::PeerMachine`] makes the decisions about links, handshakes and bootstrap. This module connects it to the
//! connection table and the consensus thread.

mod bootstrap;
mod change;
mod clocks;
mod database;
mod digest;
mod entries;
mod floor;
mod forks;
mod handshake;
mod identity;
pub(super) mod key_files;
pub(crate) mod keyring;
mod keys;
mod link_sender;
mod links;
mod machine;
mod members;
mod memory;
mod proof;
mod rules;
mod secret;
mod snapshots;
mod support;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::VariableCipher;
use crate::base::health::Condition;
use crate::base::id::{CallId, ConnId, Index, ReplicaId};
use crate::base::time::{Instant, WallTime};
use crate::consensus::raft::{self, Progress};
use crate::consensus::{self, Leadership, Membership};
use crate::state::State;
use crate::wire::body::health::HealthCondition;
use crate::wire::raft::{Beat, KeyFile, LockWaiter, RaftFrame, RaftMessage};

use self::change::Change;
use self::digest::Digests;
use self::keys::{KeyContext, KeyExchange};
use self::link_sender::ServerLinkSender;
use self::machine::{FrameOutcome, PeerAction, PeerMachine};
use self::members::Changes;
use self::secret::Rotation;
use self::snapshots::Transfers;
use super::conns::ConnOrigin;
use super::context::ServerContext;
use super::io::{ClusterOutput, Output, Settings};

pub(super) use self::keys::FreshKey;
pub(crate) use self::proof::is_made_under;

/// Interval between checks of servers, keys and digests while other servers exist.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Silence after which a server may be stalled. Servers send several heartbeats a second.
const SERVER_SILENCE: Duration = Duration::from_secs(2);

/// An event for the rest of the server.
pub(super) enum PeerEvent {
    /// The result of [`Peers::entries`] may have changed.
    Servers,
    /// A link to the server with this RPC address has come up.
    Linked(String),
    /// A member has reported the callers that wait for locks there, as the leader of this term.
    LockWaiters(u64, Vec<LockWaiter>),
    /// Another server reported these regions and their servers.
    Regions(Vec<(String, Vec<String>)>),
    /// The cluster has not been bootstrapped, for the given reason.
    Waits(String),
    /// A message from the leader arrived.
    LeaderContact,
    /// Keys that are on enough disks to be used.
    Keys(Arc<Signer>, Arc<VariableCipher>),
    /// The key files that were found for the restore with this ID.
    KeyFiles(u64, Vec<(String, KeyFile)>),

    /// A leadership transfer to a server with free disk space has ended, successfully or not.
    SpaceTransferEnded,
    /// This server's state differs from the others'.
    Diverged,
}

/// This server's knowledge of the other servers, and the operations in progress with them.
pub(super) struct Peers {
    pub(super) machine: PeerMachine,
    /// The membership, once consensus has reported it.
    pub(super) members: Option<Membership>,
    /// Replication progress of each member. Empty except on the leader.
    pub(super) progress: BTreeMap<u64, Progress>,
    /// This server's applied index when `progress` was reported.
    pub(super) progress_index: u64,
    pub(super) changes: Changes,
    pub(super) keys: KeyExchange,
    pub(super) transfers: Transfers,
    pub(super) digests: Digests,
    /// This server's health conditions, for its heartbeats.
    pub(super) conditions: Vec<HealthCondition>,
    /// Cluster changes that the consensus thread has not resolved yet.
    unsettled: BTreeMap<CallId, Change>,
    news: VecDeque<PeerEvent>,
    rotations: Vec<Rotation>,
    /// Replicas already reported to the consensus thread as unreachable. A successful send, a new link or the periodic
    /// check clears the mark.
    unreachable: BTreeSet<u64>,
    /// Time of the next periodic check; `None` while this server is alone.
    look_at: Option<Instant>,
    /// Whether the warning about unencrypted keys has been logged.
    warned_of_clear_keys: bool,
}

impl Peers {
    pub(super) fn new(settings: &Settings, state: &State, now: Instant, wall: WallTime) -> Peers {
        let recorded = state.servers().map(|record| (record.id.clone(), record.rpc_addr.clone())).collect();
        Peers {
            machine: PeerMachine::new(settings, recorded, now, wall),
            members: None,
            progress: BTreeMap::new(),
            progress_index: 0,
            changes: Changes::default(),
            keys: KeyExchange::default(),
            transfers: Transfers::default(),
            digests: Digests::default(),
            conditions: Vec::new(),
            unsettled: BTreeMap::new(),
            news: VecDeque::new(),
            rotations: Vec::new(),
            unreachable: BTreeSet::new(),
            look_at: None,
            warned_of_clear_keys: false,
        }
    }

    /// Whether another server could lead.
    pub(super) fn has_other_voters(&self) -> bool {
        self.members.as_ref().is_some_and(|members| members.voters.len() > 1)
    }

    /// Whether there are other members, which must store the keys too.
    pub(super) fn shares_keys(&self) -> bool {
        self.members.as_ref().is_some_and(|members| members.voters.len() + members.learners.len() > 1)
    }

    /// Returns the next deadlines for links, the periodic check, members, keys and snapshots.
    pub(super) fn deadlines(&self) -> [Option<Instant>; 5] {
        [self.machine.next(), self.look_at, self.changes.look_at, self.keys.next(), self.transfers.next()]
    }

    /// Returns the earliest of the [`Peers::deadlines`].
    pub(super) fn next(&self) -> Option<Instant> {
        self.deadlines().into_iter().flatten().min()
    }

    /// Returns the health conditions that concern this server's identity and membership.
    pub(super) fn identity_conditions(&self) -> Vec<Condition> {
        let remedy = match self.machine.bootstrap.expect() {
            _ if self.machine.asking.has_consul_membership => "restart it to add it again",
            0 => "run \"holdfast join --reset\" on it, which sets its data aside",
            _ => "empty its data directory and start it again",
        };
        let removed = || Condition::unavailable("removed", "this server was removed from the cluster", remedy);
        let lost = || {
            let cause = "this server has lost log entries that it had acknowledged, because its data directory was put \
                         back or its log deleted; it does not vote until it has them again";
            let remedy = "none while the other servers have a leader; otherwise start them, or see \"An older copy of a \
                          data directory\" in holdfastd(8)";
            Condition::unavailable("lost_entries", cause, remedy)
        };
        let machine = &self.machine;
        let all = [
            machine.identity.condition(),
            machine.identity.other_cluster(),
            machine.removed.then(removed),
            (machine.lost_entries > 0).then(lost),
            self.memory_condition(),
        ];
        all.into_iter().flatten().collect()
    }

    /// Whether a replica has a vote.
    pub(in crate::server) fn is_voter(&self, replica: u64) -> bool {
        self.members.as_ref().is_some_and(|members| members.voters.contains(&ReplicaId(replica)))
    }

    /// Returns the links that other servers of the cluster have dialled.
    pub(in crate::server) fn inbound_links(&self) -> Vec<ConnId> {
        self.machine.links.inbound()
    }

    /// Whether a replica is a voter or a learner. A member that is being removed counts until the change completes,
    /// because in a group of two the removal needs its acknowledgement.
    pub(in crate::server) fn is_member(&self, replica: u64) -> bool {
        let replica = ReplicaId(replica);
        self.members.as_ref().is_some_and(|members| {
            [&members.voters, &members.learners, &members.voters_outgoing].iter().any(|all| all.contains(&replica))
        })
    }
}

// Links, and what travels on them.
impl Peers {
    /// Returns the next event for the rest of the server.
    pub(super) fn poll_event(&mut self) -> Option<PeerEvent> {
        self.news.pop_front()
    }

    /// Handles due deadlines. Link timeouts are measured against `read_until`, up to which all input is read.
    pub(super) fn on_due(&mut self, cx: &mut ServerContext<'_>, read_until: Instant) {
        let now = cx.now;
        if self.next().is_none_or(|due| read_until < due) {
            return;
        }
        self.refresh_own_beat(cx);
        self.machine.on_due(read_until);
        self.perform(cx);
        self.transfers(cx, |transfers, links| transfers.on_due(now, links));
        self.exchange(cx, |keys, ring, links| keys.on_due(ring, links));
        self.check_members(cx);
        if self.look_at.is_some_and(|at| at <= now) {
            self.look_at = None;
            self.unreachable.clear();
            self.exchange(cx, |keys, ring, _| keys.look(ring));
            self.look_at_digests(cx);
            self.inform_lease_replica(cx);
            self.attend_to_leavers(cx);
            self.news.push_back(PeerEvent::Servers);
        }
        self.perform(cx);
    }

    /// Updates the status that this server sends in its heartbeats.
    fn refresh_own_beat(&mut self, cx: &mut ServerContext<'_>) {
        let (known, own) = (&cx.leader.known, cx.settings.replica.0);
        let (digest_index, digest) = self.digests.own();
        self.machine.own_beat = Beat {
            number: 0,
            term: known.term.0,
            applied: cx.notified_index,
            // With a shared log, having applied entries does not imply having been a member.
            last_index: if cx.settings.shares_log && !self.is_member(own) { 0 } else { cx.notified_index },
            leader: known.leader.map_or(0, |leader| leader.0),
            leaving: cx.shutdown.is_going(),
            gives_up_vote: cx.shutdown.is_leaving() && !cx.shutdown.is_stopping(),
            digest_index,
            digest,
            disk: cx.space.own,
            conditions: self.conditions.clone(),
            wall: cx.ctx.wall.unix_nanos(),
            timeline: cx.leader.database.timeline,
            too_small: self.changes.too_small.clone(),
            needed_memory_bytes: self.changes.needed_memory_bytes,
            is_behind: cx.leader.is_behind,
        };
    }

    /// Performs the state machine's pending actions.
    fn perform(&mut self, cx: &mut ServerContext<'_>) {
        if self.look_at.is_none() && !self.is_alone() {
            self.look_at = Some(cx.now + CHECK_INTERVAL);
        }
        while let Some(action) = self.machine.poll_action() {
            match action {
                PeerAction::Dial(address) => cx.dial(ConnOrigin::Raft(address)),
                PeerAction::Admit(conn) => {
                    cx.with_conn(conn, |now, c| c.admit(now));
                }
                PeerAction::Send(conn, frame) => {
                    cx.with_conn(conn, |now, c| c.send_raft(now, &frame));
                }
                PeerAction::Close(conn) => {
                    cx.with_conn(conn, |now, c| c.close(now));
                }
                PeerAction::Keep(file) => cx.outputs.output(ClusterOutput::KeepCluster(file)),
                PeerAction::KeepSecret(file) => cx.outputs.output(ClusterOutput::KeepSecret(file)),
                PeerAction::BootstrapGroup(voters) => cx.writes.send_input(raft::Input::Bootstrap(voters).into()),
                // A log in a database is not this server's to lose.
                PeerAction::Acknowledged(_) | PeerAction::LostEntries(_) if cx.settings.shares_log => {}
                PeerAction::Acknowledged(index) => cx.writes.send_input(raft::Input::Acknowledged(Index(index)).into()),
                PeerAction::LostEntries(index) => cx.writes.send_input(raft::Input::LostEntries(Index(index)).into()),
                PeerAction::StopReplica => cx.writes.send_input(consensus::Input::Stop),
                PeerAction::Regions(regions) => self.news.push_back(PeerEvent::Regions(regions)),
                PeerAction::Log(level, text) => cx.outputs.log(level, text),
                // A relay never has data.
                PeerAction::Waits(_) if cx.settings.is_relay() => {}
                PeerAction::Waits(text) => self.news.push_back(PeerEvent::Waits(text)),
            }
        }
    }

    /// Keeps a link to an address from now on, as if `cluster.join` had it.
    pub(super) fn join(&mut self, cx: &mut ServerContext<'_>, address: &str) {
        self.machine.links.add_target(cx.now, address, None, true);
        self.perform(cx);
    }

    /// Handles an incoming raft link from a peer that is not authenticated yet. Its frames arrive once it is admitted.
    pub(super) fn on_raft_accepted(&mut self, cx: &mut ServerContext<'_>, id: ConnId) {
        self.machine.on_accepted(cx.now, id);
        self.perform(cx);
    }

    /// Starts the handshake on an outbound link that has become ready.
    pub(super) fn on_raft_ready(&mut self, cx: &mut ServerContext<'_>, id: ConnId, address: &Arc<str>) {
        self.machine.on_ready(cx.now, id, address);
        self.perform(cx);
    }

    pub(super) fn on_raft_dial_failed(&mut self, cx: &mut ServerContext<'_>, address: &Arc<str>, error: &str) {
        self.machine.on_dial_failed(cx.now, address, error);
        self.perform(cx);
    }

    /// Handles the end of a link. `address` is set if we dialled it.
    pub(super) fn on_raft_closed(&mut self, cx: &mut ServerContext<'_>, id: ConnId, address: Option<&Arc<str>>) {
        let now = cx.now;
        let server = self.machine.on_closed(now, id, address);
        let replica = server.and_then(|id| Some(self.machine.peer_table.peer(&id)?.server.replica));
        if let Some(replica) = replica {
            cx.writes.send_input(raft::Input::LinkChanged(ReplicaId(replica)).into());
            self.transfers(cx, |transfers, _| transfers.pause(replica));
        }
        self.perform(cx);
    }

    /// Whether entries or snapshots are queued on every link. A link that does not move them is closed within seconds.
    pub(super) fn is_sending_bulk(&self, cx: &ServerContext<'_>) -> bool {
        let links = self.machine.links.usable();
        !links.is_empty() && links.iter().all(|id| cx.conns.table.conn(*id).is_some_and(|c| c.has_queued_bulk()))
    }

    /// Handles the arrival of part of a frame, which shows that the link is alive.
    pub(super) fn on_raft_bytes(&mut self, cx: &mut ServerContext<'_>, id: ConnId) {
        self.refresh_own_beat(cx);
        self.machine.on_bytes(cx.now, id);
        self.perform(cx);
    }

    pub(super) fn on_raft_frame(&mut self, cx: &mut ServerContext<'_>, id: ConnId, frame: RaftFrame) {
        let now = cx.now;
        self.refresh_own_beat(cx);
        let passed = self.machine.on_frame(now, id, frame);
        if matches!(passed, Some(FrameOutcome::Up(_) | FrameOutcome::Changed)) {
            cx.with_conn(id, |_, c| c.trust_link());
        }
        self.perform(cx);
        match passed {
            None => {}
            Some(FrameOutcome::Changed) => {
                self.news.push_back(PeerEvent::Servers);
                self.schedule_member_check(cx);
            }
            Some(FrameOutcome::Up(replica)) => {
                cx.writes.send_input(raft::Input::LinkChanged(ReplicaId(replica)).into());
                self.unreachable.remove(&replica);
                self.transfers(cx, |transfers, links| transfers.begin(links, replica));
                self.warn_of_clear_keys(cx);
                let peer = self.machine.peer_table.by_replica(replica);
                self.news.extend(peer.map(|peer| PeerEvent::Linked(peer.server.rpc_addr.clone())));
                self.news.push_back(PeerEvent::Servers);
                self.schedule_member_check(cx);
            }
            Some(FrameOutcome::Frame { replica, incoming, frame }) => match frame {
                RaftFrame::Message(message) if incoming => self.take_message(cx, replica, *message),
                RaftFrame::KeysWanted { .. } | RaftFrame::Key { .. } | RaftFrame::KeyKept { .. } => {
                    // Keys are for members alone.
                    if self.is_member(replica) {
                        self.exchange(cx, |keys, ring, links| keys.on_frame(ring, links, id, replica, frame));
                    }
                }
                RaftFrame::LockWaiters { term, waiters } => {
                    if self.is_member(replica) {
                        self.news.push_back(PeerEvent::LockWaiters(term, waiters));
                    }
                }
                _ => self.transfers(cx, |transfers, links| transfers.on_frame(now, links, id, replica, frame)),
            },
        }
    }

    /// Runs `work` on the snapshot transfers, then performs the resulting actions.
    pub(super) fn transfers(
        &mut self,
        cx: &mut ServerContext<'_>,
        work: impl FnOnce(&mut Transfers, &mut ServerLinkSender<'_>),
    ) {
        let now = cx.now;
        let has_space = cx.space.takes_snapshots();
        self.transfers.lacks_space = !cx.space.fits_leader_snapshot();
        let Peers { transfers, machine, .. } = self;
        work(transfers, &mut ServerLinkSender { now, links: &machine.links, conns: &mut cx.conns.table, has_space });
        while let Some(action) = self.transfers.poll_action() {
            match action {
                snapshots::TransferAction::File(output) => cx.outputs.output(output),
                snapshots::TransferAction::Consensus(input) => cx.writes.send_input(input.into()),
                snapshots::TransferAction::Log(level, text) => cx.outputs.log(level, text),
            }
        }
    }

    /// Runs `work` on the key exchange, then performs the resulting actions.
    pub(super) fn exchange(
        &mut self,
        cx: &mut ServerContext<'_>,
        work: impl FnOnce(&mut KeyExchange, &KeyContext<'_>, &mut ServerLinkSender<'_>),
    ) {
        let now = cx.now;
        let (state, is_shared, has_space) =
            (cx.current_state.load_full(), self.shares_keys(), cx.space.takes_snapshots());
        let (replica, shares_log, waits) = (cx.settings.replica.0, cx.settings.shares_log, cx.leader.lacks_keys());
        let Peers { keys, machine, members, .. } = self;
        let voters = members.as_ref().map_or(&[][..], |members| &members.voters);
        let mut links = ServerLinkSender { now, links: &machine.links, conns: &mut cx.conns.table, has_space };
        let ring = KeyContext { now, state: &state, replica, voters, is_shared, shares_log, waits };
        work(keys, &ring, &mut links);
        while let Some(action) = self.keys.poll_action() {
            match action {
                keys::KeyAction::File(output) => cx.outputs.output(output),
                keys::KeyAction::Load(key_id) => {
                    cx.outputs.output(Output::MakeSigningKey { key_id: Some(key_id), fresh: false })
                }
                keys::KeyAction::Propose(command, internal) => cx.writes.propose_own(command, internal),
                keys::KeyAction::Use(signer, cipher) => self.news.push_back(PeerEvent::Keys(signer, cipher)),
                keys::KeyAction::Found(id, files) => self.news.push_back(PeerEvent::KeyFiles(id, files)),
                keys::KeyAction::Log(level, text) => cx.outputs.log(level, text),
            }
        }
    }

    /// Sends a heartbeat to all servers immediately, to announce a change of its status.
    pub(super) fn broadcast_status(&mut self, cx: &mut ServerContext<'_>) {
        self.refresh_own_beat(cx);
        self.machine.beat_now(cx.now);
        self.perform(cx);
    }

    /// Tells the other members the order of the callers that wait for locks.
    pub(super) fn send_lock_waiters(&mut self, cx: &mut ServerContext<'_>, term: u64, waiters: Vec<LockWaiter>) {
        let frame = RaftFrame::LockWaiters { term, waiters };
        for (_, peer) in self.machine.peer_table.peers() {
            let replica = peer.server.replica;
            if let Some(conn) = self.machine.links.to_replica(replica).filter(|_| self.is_member(replica)) {
                cx.with_conn(conn, |now, c| c.send_raft(now, &frame));
            }
        }
    }

    /// Warns once if links do not use TLS, because an eavesdropper can then read the keys.
    fn warn_of_clear_keys(&mut self, cx: &mut ServerContext<'_>) {
        if cx.settings.dial_tls.is_none() && !std::mem::replace(&mut self.warned_of_clear_keys, true) {
            let text = "the servers connect without TLS: they send each other the keys of the key ring unencrypted";
            cx.outputs.log(Level::Warn, text.to_owned());
        }
    }

    /// Hands a message to the consensus thread.
    fn take_message(&mut self, cx: &mut ServerContext<'_>, from: u64, message: RaftMessage) {
        if cx.leader.known.leader == Some(ReplicaId(from)) {
            self.news.push_back(PeerEvent::LeaderContact);
        }
        cx.writes.send_message(message);
    }

    /// Sends a raft message, or reports its recipient as unreachable.
    pub(super) fn on_raft_send(&mut self, cx: &mut ServerContext<'_>, message: RaftMessage) {
        let to = message.to;
        let link = self.machine.links.to_replica(to);
        let link = link.filter(|_| !self.machine.removed);
        let frame = RaftFrame::Message(Box::new(message));
        if link.and_then(|conn| cx.with_conn(conn, |now, c| c.send_raft(now, &frame))) == Some(true) {
            self.unreachable.remove(&to);
        } else if self.unreachable.insert(to) {
            cx.writes.send_input(consensus::Input::Raft(raft::Input::Unreachable(ReplicaId(to))));
        }
    }

    /// Records, also on disk, that the replica has lost acknowledged entries up to an index, or has them again.
    pub(super) fn on_lost_entries(&mut self, cx: &mut ServerContext<'_>, through: Option<Index>) {
        let through = through.map_or(0, |index| index.0);
        if std::mem::replace(&mut self.machine.lost_entries, through) == 0 {
            let text =
                "this server has lost entries that it had acknowledged, and does not vote until it has them again";
            cx.outputs.log(Level::Error, format!("{text}: applied={} acknowledged={through}", cx.notified_index));
        } else if through == 0 {
            cx.outputs.log(Level::Info, "this server has its lost entries again, and votes".to_owned());
        }
        self.machine.step(cx.now);
        self.perform(cx);
    }

    pub(super) fn on_cluster_kept(&mut self, cx: &mut ServerContext<'_>) {
        self.machine.on_kept(cx.now);
        self.perform(cx);
        self.news.push_back(PeerEvent::Servers);
        self.schedule_member_check(cx);
    }

    /// Returns the latest time at which any currently silent member was heard, or `None` if no member is silent.
    pub(super) fn silent_server(&self, read_until: Instant) -> Option<Instant> {
        let peers = self.machine.peer_table.peers().map(|(_, peer)| peer);
        let members = peers.filter(|peer| self.is_member(peer.server.replica));
        members.filter_map(|peer| peer.heard).filter(|word| read_until.since(*word) > SERVER_SILENCE).max()
    }

    /// Dials the leader at the address that the database reports, so that servers need not be configured with each
    /// other's addresses.
    pub(super) fn link_to_leader(&mut self, now: Instant, known: &Leadership) {
        // The engine reports no leader while the lease is held under this server's own ID.
        let is_unnamed = known.leader.is_none() && !known.address.is_empty();
        self.machine.on_lease_holder(now, is_unnamed.then_some(&known.address));
        let links = &mut self.machine.links;
        if !known.is_self && known.leader.is_some_and(|leader| links.to_replica(leader.0).is_none()) {
            links.add_target(now, &known.address, None, false);
        }
    }
}
