//! The raft engine: drives the raft crate and turns its `Ready` batches into outputs. It uses no connection, file or
//! clock.
//!
//! The recent log is in memory (`log.rs`), so the crate never blocks. Writes accumulate while one disk request is in
//! flight and go out with the next, so that they share a sync. A single-member group elects itself immediately and
//! needs no ticks, so when idle it has no timeout.
//!
//! **Invariants:** nothing is applied and no message is sent before the data it depends on is durable (except for the
//! initial voters of a new group, which are identical whenever they are written); at most one disk request is in
//! flight; the crate's random election timeout is overridden before each tick, so that a run replays from its seed; no
//! message from a peer reaches the crate until `check.rs` has validated it. (Raft dissertation, chapters 3, 4, 6.4 and
//! 9.6; raft crate 0.7.)
//!
//! The file exceeds 500 lines because it declares all of the replica's state, which the modules below share.

mod apply;
mod catch_up;
pub(crate) mod changes;
mod check;
mod commit_broadcast;
mod disk;
mod elections;
pub(crate) mod io;
mod leading;
pub(crate) mod log;
mod log_capture;
mod lost;
mod members;
mod messages;
mod proposing;
mod purge;
mod reads;
mod replay;
mod space;
mod spare_followers;
mod stalls;
pub(crate) mod stored_members;
mod window;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use raft::{Config, RawNode, StateRole};

use crate::base::id::{Index, ReplicaId, Term};
use crate::base::time::{Instant, WallTime};
use crate::consensus::applier::Applier;
use crate::consensus::applier::background::LARGE_RESTORE_BYTES;
use crate::consensus::{self, Leadership, Limits, Membership, Recovered, Replica};
use crate::state::State;
use crate::wire::entry::Entry;

use self::log::MemoryLog;
use catch_up::CatchUp;
use commit_broadcast::CommitBroadcast;
use disk::Disk;
use leading::LeaderTransfer;
use log_capture::LogCapture;
use lost::Loss;
use members::PendingChange;
use purge::Purge;
use reads::Reads;
use space::Space;
use spare_followers::SpareFollowers;
use window::Window;

pub(crate) use io::{Disks, HardState, Input, MemberChange, Notice, Progress};
pub use io::{Log, Output, Persist};
pub(crate) use replay::Replayed;

/// Bytes of entries in one message to another replica.
const MESSAGE_BYTES: u64 = 1024 * 1024;

/// Maximum unacknowledged append messages to one replica.
const MESSAGES_IN_FLIGHT: usize = 256;

/// Bytes of entries applied in one step. The rest waits until ticks and messages have been handled (R8.23).
const COMMITTED_BYTES: u64 = 2 * 1024 * 1024;

/// Election timeouts after a loss of leadership until pending proposals resolve as unknown.
const SETTLE_ELECTIONS: u32 = 10;

/// Time after a loss of leadership until pending proposals resolve as unknown, if the disk is stalled.
const SETTLE_STALLED: Duration = Duration::from_millis(500);

/// Interval at which a leader reports the members' replication progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// One server's part in a raft group.
pub struct RaftReplica {
    node: RawNode<MemoryLog>,
    id: ReplicaId,
    seed: u64,
    limits: Limits,
    applier: Applier,
    leadership: Leadership,
    /// The membership that was last reported.
    members: Membership,
    changing: Option<PendingChange>,
    /// The disk conditions from the last [`Input::Disks`].
    disks: Disks,
    space: Space,
    purge: Purge,
    catch_up: CatchUp,
    /// Deadline for a membership change that was pending when leadership was lost.
    change_until: Option<Instant>,
    handing_over: Option<LeaderTransfer>,
    /// The lease expiry that was last reported; zero if there is no lease.
    lease: Instant,
    /// Whether leases are suspended, because another replica may be entitled to take over leadership at once.
    lease_barred: bool,
    /// The last term whose leader this replica has known, or the term in which it started.
    last_led_term: u64,
    beats: u64,
    ticks_since_beat: usize,
    commit_news: CommitBroadcast,
    spare: SpareFollowers,
    reads: Reads,
    /// On a leader: when each member was heard last.
    last_contact: BTreeMap<u64, Instant>,
    /// On a leader: the unacknowledged appends to each member.
    windows: BTreeMap<u64, Window>,
    /// Members that counted as active in the last progress report.
    active: BTreeSet<u64>,
    progress_at: Option<Instant>,
    /// Earliest time to grant a vote. Before a restart, this replica may have acknowledged a leader whose lease lasts
    /// until then.
    votes_from: Instant,
    /// Set while this replica lacks entries that it had acknowledged.
    loss: Option<Loss>,
    /// State that the crate may send as a snapshot to a replica that is too far behind.
    offer: Option<Arc<State>>,
    /// The state of the snapshot that is being handed to the crate.
    arriving: Option<Arc<State>>,
    disk: Disk,
    outputs: VecDeque<consensus::Output>,
    steps: LogCapture,
    next_tick: Option<Instant>,
    /// Time at which applying was paused with committed entries remaining.
    unapplied_since: Option<Instant>,
    /// Committed entries, of which the first is being applied in the background. `None` during the replay at startup,
    /// which applies every entry at once.
    deferred: Option<Vec<raft::eraftpb::Entry>>,
    stopping: bool,
    failed: bool,
}

impl RaftReplica {
    /// Starts a replica from the recovered data. The caller must poll its outputs immediately.
    ///
    /// On an empty disk, `bootstrap` lists the initial voters and must be the same on each of them. With `None` the
    /// replica has no configuration, and waits for `Input::Bootstrap` or for a leader to add it. Otherwise the disk's
    /// contents decide. `seed` determines all randomness and must differ between processes.
    ///
    /// # Errors
    /// Fails with a description if the recovered data is inconsistent or the raft crate rejects the limits.
    pub fn new(
        id: ReplicaId,
        seed: u64,
        limits: Limits,
        recovered: Recovered,
        bootstrap: Option<Vec<ReplicaId>>,
        now: Instant,
    ) -> Result<RaftReplica, String> {
        let log = MemoryLog::recover(&recovered)?;
        drop(recovered.entries);
        let is_new = log.is_empty();
        let (meta, state) = recovered.snapshot.unwrap_or_default();
        let applied = meta.index.0;
        let steps = LogCapture::default();
        let mut applier = Applier::new(state, &limits);
        recovered.replayed.iter().for_each(|replayed| replayed.inform(&mut applier));
        let mut replica = RaftReplica {
            node: start_node(id, &limits, applied, log, &steps)?,
            id,
            seed,
            applier,
            limits,
            leadership: Leadership::default(),
            members: Membership::default(),
            disks: Disks::default(),
            space: Space::default(),
            purge: Purge::default(),
            catch_up: CatchUp::default(),
            changing: None,
            change_until: None,
            handing_over: None,
            lease: Instant::ZERO,
            lease_barred: false,
            last_led_term: recovered.hard_state.term.0,
            beats: 0,
            ticks_since_beat: 0,
            commit_news: CommitBroadcast::default(),
            spare: SpareFollowers::default(),
            reads: Reads::default(),
            last_contact: BTreeMap::new(),
            windows: BTreeMap::new(),
            active: BTreeSet::new(),
            progress_at: None,
            votes_from: Instant::ZERO,
            loss: None,
            offer: None,
            arriving: None,
            disk: Disk::new(recovered.hard_state.term),
            outputs: VecDeque::new(),
            steps,
            next_tick: None,
            unapplied_since: None,
            deferred: None,
            stopping: false,
            failed: false,
        };
        if !is_new {
            replica.votes_from = now + replica.election_timeout();
        }
        replica.bootstrap_group(&bootstrap.unwrap_or_default())?;
        replica.note_members();
        if is_new && replica.members == Membership::default() {
            // Report the empty membership too: the server bootstraps a group only once it knows that there is none.
            replica.applier.notify(consensus::Notice::Members(Membership::default()));
        }
        replica.advance(now);
        while replica.unapplied_since.is_some() {
            replica.advance(now);
        }
        replica.deferred = Some(Vec::new());
        replica.finish_round(now);
        Ok(replica)
    }

    /// Bootstraps the group with `voters`, if this replica is empty.
    fn bootstrap_group(&mut self, voters: &[ReplicaId]) -> Result<(), String> {
        let raft = &self.node.raft;
        let is_empty = raft.term == 0 && raft.raft_log.last_index() == 0;
        if voters.is_empty() || !is_empty || self.stopping {
            return Ok(());
        }
        let mut log = MemoryLog::recover(&Recovered::default())?;
        let (entries, hard_state) = log.bootstrap(voters)?;
        self.node = start_node(self.id, &self.limits, 0, log, &self.steps)?;
        self.disk.pending = Persist { ticket: 0, entries, hard_state: Some(hard_state) };
        self.disk.pending_must_sync = true;
        Ok(())
    }

    /// Processes the crate's `Ready` batches, and campaigns if this replica is the only member.
    fn advance(&mut self, now: Instant) {
        self.unapplied_since = None;
        let mut applied_bytes = 0;
        loop {
            while self.node.has_ready() && !self.failed {
                if applied_bytes >= COMMITTED_BYTES && !self.is_alone() {
                    self.unapplied_since = Some(now);
                    return;
                }
                applied_bytes += self.handle_ready(now);
            }
            let leads = self.node.raft.state == StateRole::Leader;
            if self.failed || !self.is_alone() || leads || !self.may_campaign() {
                return;
            }
            // With no other voter there is no one to wait for.
            if self.node.campaign().is_err() || !self.node.has_ready() {
                return;
            }
        }
    }

    /// Processes one `Ready` batch. Returns the bytes of entries applied.
    fn handle_ready(&mut self, now: Instant) -> u64 {
        let mut ready = self.node.ready();
        let number = ready.number();
        // Only a leader sends before its writes are durable. Its messages are published with the entries applied below.
        let mut messages = ready.take_messages();
        // The end of a large restore is applied later. Its beginning is always in an earlier batch.
        const { assert!(COMMITTED_BYTES < LARGE_RESTORE_BYTES) };
        let last = ready.committed_entries().last().filter(|_| !self.applier.has_large_restore());
        let applied = last.map_or(self.applier.index().0, |entry| entry.index);
        commit_broadcast::limit_to_applied(&mut messages, applied, self.is_of_current_term(applied));
        self.fit_windows(&mut messages);
        let messages = self.batch_appends(now, messages);
        self.send(messages);
        self.hold(number, ready.take_persisted_messages());
        let hard_state = ready.hs().map(|stored| HardState {
            term: Term(stored.term),
            vote: ReplicaId(stored.vote),
            commit: Index(stored.commit),
        });
        let installs = !ready.snapshot().is_empty();
        if installs {
            self.begin_install(ready.snapshot(), number);
        }
        // A snapshot comes in a batch of its own: nothing else of it must be on disk.
        let must_sync = ready.must_sync() && !installs;
        self.store(hard_state, &ready.take_entries(), must_sync, number);
        let committed = ready.take_committed_entries();
        let applied_bytes = committed.iter().map(|entry| entry.data.len() as u64).sum();
        let read_states = ready.take_read_states();
        self.node.advance_append_async(ready);
        self.mark_durable_if_idle(number);
        self.note_leadership(now);
        self.apply(committed);
        self.take_read_states(now, read_states);
        self.note_leadership(now);
        applied_bytes
    }

    /// Reports a change of leadership. Pending proposals are not failed here: applied entries or their deadline resolve
    /// them (R2.17).
    fn note_leadership(&mut self, now: Instant) {
        let raft = &self.node.raft;
        let is_self = raft.state == StateRole::Leader;
        let leader = (raft.leader_id != raft::INVALID_ID).then_some(ReplicaId(raft.leader_id));
        let known = Leadership {
            term: Term(raft.term),
            leader,
            address: leader.map(|leader| self.applier.address_of(leader)).unwrap_or_default(),
            is_self,
            // The crate writes an empty entry when it wins: the barrier (R1.66).
            ready: is_self && self.is_of_current_term(self.applier.index().0),
        };
        if known == self.leadership {
            return;
        }
        let led = self.leadership.is_self;
        if led && (!is_self || known.term != self.leadership.term) {
            self.leadership_changed(now, false);
        }
        if is_self && (!led || known.term != self.leadership.term) {
            self.leadership_changed(now, true);
        }
        let begins = known.ready && !self.leadership.ready;
        self.leadership = known.clone();
        self.fit_lease();
        self.applier.notify(consensus::Notice::Leadership(known));
        if begins && !self.is_alone() {
            // The lease need not wait for the next round.
            self.beat(now);
        }
    }

    fn is_of_current_term(&self, index: u64) -> bool {
        self.node.raft.raft_log.term(index).is_ok_and(|term| term == self.node.raft.term)
    }

    /// Returns the index and timestamp of the last command in the log, unless it has been applied.
    fn last_unapplied(&self) -> Option<(Index, i64)> {
        let unapplied = self.node.store().after(self.applier.index().0);
        unapplied.filter_map(|entry| Some((Index(entry.index), Entry::decode(&entry.data).ok()?.time_unix_nanos))).max()
    }

    fn settle_wait(&self) -> Duration {
        // A replica applies nothing while its disk is stalled, so its callers learn more by asking the next leader.
        if self.disk.is_stalled() {
            return SETTLE_STALLED;
        }
        self.election_timeout().saturating_mul(SETTLE_ELECTIONS)
    }

    fn has_configuration(&self) -> bool {
        self.node.raft.prs().iter().next().is_some()
    }

    fn fail(&mut self, why: String) {
        self.failed = true;
        self.applier.notify(consensus::Notice::Fatal(why));
    }

    /// Fails the replica and drops all queued outputs except publications.
    fn stop_at_once(&mut self, now: Instant, why: String) {
        self.outputs.retain(|output| matches!(output, consensus::Output::Publish { .. }));
        self.fail(why);
        self.finish_round(now);
    }

    /// Queues the outputs of the current input: first the publication, then disk requests.
    fn finish_round(&mut self, now: Instant) {
        self.fit_lease();
        self.check_repaired();
        self.advance_purge();
        let may_snapshot = self.plan_snapshot(now);
        self.outputs.extend(self.applier.publish(now));
        if self.failed {
            self.next_tick = None;
            return;
        }
        self.ask_disk(now);
        self.page_log();
        if may_snapshot {
            self.ask_snapshot();
        }
        let ticking = self.has_configuration() && !self.is_alone() && (!self.stopping || self.has_unsettled());
        self.next_tick = ticking.then(|| self.next_tick.unwrap_or(now + self.limits.tick));
    }

    /// Handles a raft-specific input.
    fn take(&mut self, now: Instant, input: Input) {
        match input {
            Input::Messages(messages) => self.take_messages(now, messages),
            Input::Unreachable(replica) => self.node.report_unreachable(replica.0),
            Input::SnapshotSent { to, ok } => self.snapshot_sent(to, ok),
            Input::SnapshotReceived { message, state } => self.take_snapshot(now, *message, state),
            Input::Bootstrap(voters) => {
                if let Err(why) = self.bootstrap_group(&voters) {
                    self.fail(why);
                }
            }
            Input::ChangeMember { id, change } => self.change_member(now, id, change),
            Input::LinkChanged(replica) => self.forget_progress(now, replica),
            Input::Acknowledged(index) => self.check_acknowledged(now, index.0),
            Input::LostEntries(index) => self.lose_entries(now, index.0),
            Input::SnapshotSynced => self.disk.on_snapshot_synced(now),
            Input::Read(entries) => self.on_read(entries),
            Input::SecretsMarked => self.begin_purge(),
            Input::Disks(disks) => self.disks = disks,
            Input::Space(disk) => self.note_space(now, disk),
            Input::SnapshotDidNotFit { index } => self.snapshot_did_not_fit(now, index),
        }
    }

    /// Whether a transfer, membership change or proposal is pending, which needs other replicas to finish.
    fn has_unsettled(&self) -> bool {
        self.handing_over.is_some() || self.changing.is_some() || self.applier.is_awaited()
    }
}

impl Replica for RaftReplica {
    fn handle_input(&mut self, now: Instant, wall: WallTime, input: consensus::Input) {
        if self.failed {
            return;
        }
        self.renew_offer();
        match input {
            consensus::Input::Propose(proposals) => self.propose(now, wall, vec![(now, proposals)]),
            consensus::Input::ProposeSince(batches) => self.propose(now, wall, batches),
            consensus::Input::Persisted { ticket } => self.persisted(now, ticket),
            // The in-memory log already contains the entries, so the replica cannot continue after any kind of failure.
            consensus::Input::AppendFailed { error, .. } => return self.stop_at_once(now, error.to_string()),
            consensus::Input::SnapshotWritten { index } => self.snapshot_written(now, index),
            consensus::Input::Applied(result) => self.on_applied(now, result),
            consensus::Input::ReadIndex { id } => self.read(now, id),
            consensus::Input::Transfer { id, to } => self.transfer(now, id, to),
            consensus::Input::Timeout => {
                self.release_appends(now);
                self.tick(now);
                self.expire(now);
            }
            consensus::Input::Stop => self.stop(now),
            consensus::Input::Raft(input) => self.take(now, input),
            consensus::Input::Lease(_) => return,
        }
        self.ask_reads(now);
        self.advance(now);
        self.watch_hand_over(now);
        self.broadcast_commit(now);
        self.advance(now);
        self.finish_round(now);
    }

    fn poll_output(&mut self) -> Option<consensus::Output> {
        self.outputs.pop_front().or_else(|| Some(Output::Step(self.steps.poll()?).into()))
    }

    fn poll_timeout(&self) -> Option<Instant> {
        if self.failed {
            return None;
        }
        self.next_deadline()
    }

    fn state(&self) -> Arc<State> {
        self.applier.current_state()
    }

    fn leadership(&self) -> &Leadership {
        &self.leadership
    }
}

fn start_node(
    id: ReplicaId,
    limits: &Limits,
    applied: u64,
    log: MemoryLog,
    steps: &LogCapture,
) -> Result<RawNode<MemoryLog>, String> {
    let config = Config {
        id: id.0,
        election_tick: limits.election_ticks,
        max_election_tick: limits.election_ticks.saturating_mul(elections::WAIT_ELECTIONS_MAX),
        // The replica sends heartbeats itself, each as a lease renewal, so the crate's own are made rare.
        heartbeat_tick: limits.election_ticks.saturating_sub(1),
        applied,
        max_size_per_msg: MESSAGE_BYTES,
        max_inflight_msgs: MESSAGES_IN_FLIGHT,
        max_committed_size_per_ready: COMMITTED_BYTES,
        // `CommitBroadcast` decides when to send the commit index.
        skip_bcast_commit: true,
        check_quorum: true,
        pre_vote: true,
        ..Config::default()
    };
    RawNode::new(&config, log, &steps.logger()).map_err(|e| format!("raft cannot start: {e}"))
}

#[cfg(test)]
mod tests;
