//! The simulated consensus thread of a process. It takes its inputs through the daemon's `consensus::driver`, and
//! performs the replica's outputs on the simulated disk.
//!
//! During a sync the thread either blocks or continues with work that needs no disk, depending on the simulation's
//! options.

use std::collections::VecDeque;
use std::iter::from_fn;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{CallId, Index};
use crate::base::time::Instant;
use crate::consensus::driver::intake::Intake;
use crate::consensus::engine::StartParams;
use crate::consensus::raft::{self, HardState, Persist};
use crate::consensus::{
    Append, AppendError, Input, Leadership, Notice, Output, Proposal, Recovered, Replica, Resolution, SnapshotMeta,
};
use crate::state::State;
use crate::state::watch::Touched;

use super::channels::Channels;
use super::disk::snapshot_bytes;
use super::process::Process;
use crate::sim::context::{Event, Nemesis, ProcessEvent, SimContext};
use crate::sim::database::Requester;
use crate::sim::mutants;
use crate::sim::mutants::fault::Mutant;
use crate::sim::options::Options;

/// The bit set in the IDs of proposals that a mutant duplicates.
const DOUBLED: u64 = 1 << 63;

/// `RaftMessage::kind` of a follower's acknowledgement of the entries up to an index.
const APPENDED: u8 = 4;

/// The state of the consensus thread.
pub(crate) struct ConsensusThread {
    replica: Box<dyn Replica + Send>,
    pub(super) channels: Channels,
    intake: Intake,
    pending_notices: Vec<Notice>,
    /// Replica outputs that a mutant has deferred.
    put_off: VecDeque<Output>,
    /// Whether the thread blocks during a sync.
    blocks: bool,
    /// The ticket of the sync under way, and whether the replica knows of its end already.
    syncing: Option<(u64, bool)>,
    /// A snapshot that replaces the log once it is synced.
    installing: Option<Installing>,
    snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    snapshot_done: Option<Index>,
    ended: bool,
}

struct Installing {
    meta: SnapshotMeta,
    bytes: Vec<u8>,
    hard_state: HardState,
}

impl ConsensusThread {
    pub(in crate::sim) fn new(
        options: &Options,
        identity: usize,
        seed: u64,
        recovered: Recovered,
        now: Instant,
    ) -> Result<ConsensusThread, String> {
        let (id, limits, founds_alone) =
            (options.replica_id(identity), options.replica(), options.founds_alone(identity));
        let replica = options.engine.start(StartParams {
            id,
            seed,
            limits,
            recovered,
            founds_alone,
            lease: options.lease,
            now,
        })?;
        Ok(ConsensusThread {
            replica,
            blocks: options.disk_blocks,
            channels: Channels::default(),
            intake: Intake::default(),
            installing: None,
            pending_notices: Vec::new(),
            put_off: VecDeque::new(),
            syncing: None,
            snapshot: None,
            snapshot_done: None,
            ended: false,
        })
    }

    pub(in crate::sim) fn replica_state(&self) -> Arc<State> {
        self.replica.state()
    }

    /// Bytes of the snapshot that is being written.
    pub(super) fn snapshot_file_bytes(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |(_, bytes)| bytes.len() as u64)
    }

    /// Returns the replica's view of the leadership.
    pub(in crate::sim) fn leadership(&self) -> &Leadership {
        self.replica.leadership()
    }

    /// Returns whether the thread is blocked on the disk.
    fn waits(&self) -> bool {
        self.blocks && self.syncing.is_some()
    }

    /// Passes the work that is ready to the intake. Returns false if there is none.
    fn select(&mut self, cx: &mut SimContext, now: Instant) -> bool {
        let Channels { inputs, commands, .. } = &mut self.channels;
        let takes_command = !commands.is_empty() && self.intake.gathers_until(now).is_none();
        // The order of a snapshot and a command is random, as in a real select.
        if let Some(index) = self.snapshot_done.take_if(|_| !takes_command || cx.rng.chance(1, 2)) {
            inputs.push_back(vec![Input::SnapshotWritten { index }]);
        }
        let is_ready = takes_command || !inputs.is_empty();
        let inputs = from_fn(|| inputs.pop_front());
        if takes_command && let Some(command) = commands.pop_front() {
            self.intake.on_command(command, inputs);
        } else {
            self.intake.on_inputs(inputs);
        }
        is_ready
    }

    fn next_output(&mut self) -> Option<Output> {
        self.put_off.pop_front().or_else(|| self.replica.poll_output())
    }

    /// Returns the thread's next deadline, or `None` if it is blocked or has ended.
    pub(in crate::sim) fn next_at(&self) -> Option<Instant> {
        if self.waits() || self.ended {
            return None;
        }
        let next_batch = self.intake.poll_timeout().filter(|_| !self.channels.commands.is_empty());
        self.replica.poll_timeout().into_iter().chain(next_batch).min()
    }
}

impl Process {
    /// The state that the replica has reached.
    pub(crate) fn replica_state(&self) -> Arc<State> {
        self.writer.replica_state()
    }

    /// Whether nothing is under way on the disk.
    pub(crate) fn is_disk_idle(&self) -> bool {
        self.writer.syncing.is_none() && self.writer.snapshot.is_none() && self.writer.channels.command_count() == 0
    }

    pub(super) fn turn_writer_timeout(&mut self, cx: &mut SimContext) {
        if !self.writer.waits() && !self.writer.ended {
            self.writer.intake.on_timeout();
            self.hand_in(cx, Input::Timeout);
            self.turn_writer(cx);
        }
    }

    /// Performs the replica's outputs and feeds it queued inputs, until none are left or the thread blocks on the disk.
    pub(super) fn turn_writer(&mut self, cx: &mut SimContext) {
        // A relay takes no part in consensus.
        while !self.writer.waits() && !self.writer.ended && !cx.options.is_relay(self.host) {
            if !self.follow_outputs(cx) {
                return;
            }
            let (now, writer) = (cx.clock(self.host), &mut self.writer);
            let commands = from_fn(|| writer.channels.commands.pop_front());
            if let Some(mut input) = writer.intake.poll_input(|| now, commands, &mut writer.pending_notices) {
                mutate_proposals(cx, now, &mut input);
                self.hand_in(cx, input);
            } else if writer.pending_notices.is_empty() && !writer.select(cx, now) {
                return;
            }
        }
    }

    fn hand_in(&mut self, cx: &mut SimContext, input: Input) {
        let is_set = cx.hosts.get(self.host).is_some_and(|host| host.calendar_offset != 0);
        let wall = if is_set && cx.fault(Mutant::KeepCalendar, 100) { cx.true_wall() } else { cx.wall(self.host) };
        self.writer.replica.handle_input(cx.clock(self.host), wall, input);
    }

    /// Performs the replica's outputs. Returns false if the thread blocks on the disk or has ended.
    fn follow_outputs(&mut self, cx: &mut SimContext) -> bool {
        let (requester, is_shared) =
            (Requester { incarnation: self.incarnation, host: self.host }, cx.options.has_database());
        while let Some(output) = self.writer.next_output() {
            match output {
                Output::Publish { state, notices } => self.publish(cx, state, notices),
                // Compaction leaves nothing behind on the simulated disk.
                Output::Raft(raft::Output::MarkSecrets(_) | raft::Output::EraseSecrets(_)) => {}
                Output::Raft(raft::Output::Step(text)) => cx.note(&text),
                Output::Raft(raft::Output::Persist(persist)) => {
                    self.send_notices(cx);
                    self.persist(cx, &persist);
                    if self.writer.blocks {
                        return false;
                    }
                }
                Output::Append(append) if is_shared => {
                    self.send_notices(cx);
                    cx.append_to_database(requester, append);
                }
                Output::Lease(output) => {
                    self.send_notices(cx);
                    cx.ask_database(requester, output);
                }
                Output::Append(Append { ticket, entries }) => {
                    self.send_notices(cx);
                    self.persist(cx, &Persist { ticket, entries, hard_state: None });
                    if self.writer.blocks {
                        return false;
                    }
                }
                Output::WriteSnapshot(meta, state) => self.write_snapshot(cx, meta, snapshot_bytes(&state)),
                Output::Raft(raft::Output::Install { ticket, meta, state, hard_state }) => {
                    self.send_notices(cx);
                    self.install(cx, ticket, Installing { meta, bytes: snapshot_bytes(&state), hard_state });
                    if self.writer.blocks {
                        return false;
                    }
                }
                Output::Raft(raft::Output::Read(range)) => {
                    let entries = cx.host(self.host).disk.entries_in(&range);
                    self.hand_in(cx, raft::Input::Read(entries).into());
                }
                Output::Apply(entry) => self.hand_in(cx, entry.apply()),
                Output::Compact(index) => {
                    self.send_notices(cx);
                    cx.trace.step("compact", &[index.0]);
                    if is_shared {
                        cx.prune_database(index);
                        continue;
                    }
                    let end = Index(cx.host(self.host).log.last());
                    let index = if cx.fault(Mutant::CompactTooFar, 100) { end } else { index };
                    self.compact_disk(cx, index);
                }
            }
        }
        self.send_notices(cx);
        !self.writer.ended
    }

    fn write_snapshot(&mut self, cx: &mut SimContext, meta: SnapshotMeta, bytes: Vec<u8>) {
        cx.trace.step("snapshot", &[meta.index.0]);
        if self.admit_snapshot(cx, meta.index, bytes.len()) {
            let wait = Duration::from_millis(5) + cx.a_while(Duration::from_secs(4));
            cx.after(wait, Event::Process(self.incarnation, ProcessEvent::SnapshotWritten(meta.index)));
            self.writer.snapshot = Some((meta, bytes));
        }
    }

    fn publish(&mut self, cx: &mut SimContext, state: Option<Arc<State>>, notices: Vec<Notice>) {
        let now = cx.now;
        for notice in &notices {
            cx.watch_notice(self.host, self.incarnation, notice);
            if let Notice::Applied { index, .. } | Notice::Installed { index } = notice
                && let Some(incarnation) = cx.history.incarnations.get_mut(self.incarnation)
            {
                incarnation.applied.entry(index.0).or_insert(now);
            }
            if matches!(notice, Notice::Installed { .. }) {
                cx.inject("snapshots installed");
            }
        }
        if let Some(state) = state {
            cx.trace.step("publish", &[state.index().0]);
            let state = self.cluster_mutants.published_state(cx, state);
            let state = self.session_mutants.published_state(cx, self.host, state);
            cx.watch_state(self.host, &state);
            if cx.fault(Mutant::NotifyBeforePublish, 50) {
                self.writer.pending_notices.extend(notices);
                self.send_notices(cx);
                self.late_state = Some(state);
                cx.after(Duration::from_millis(300), Event::Process(self.incarnation, ProcessEvent::LateState));
                return;
            }
            self.jobs.published(&state);
            self.late_state = None;
            self.current_state.store(state);
        }
        self.writer.pending_notices.extend(notices);
    }

    /// Writes to the log and starts a sync.
    fn persist(&mut self, cx: &mut SimContext, persist: &Persist) {
        cx.trace.step("persist", &[persist.ticket, persist.entries.len() as u64]);
        let mut written = persist.clone();
        if cx.fault(Mutant::ForgetHardState, 100) {
            written.hard_state = None;
        }
        self.cluster_mutants.persist(cx, &mut written);
        let host = cx.host(self.host);
        host.disk.write(&written);
        host.log.write(&persist.entries);
        let sync_time = host.sync_time;
        cx.witness_written(self.host);
        self.on_disk_written(cx);
        let delay = cx.options.sync_delays.get(self.host).copied().unwrap_or_default();
        let wait = delay + sync_time + cx.a_while((sync_time * 20).min(Duration::from_secs(1)));
        cx.after(wait, Event::Process(self.incarnation, ProcessEvent::Synced));
        let early = cx.fault(Mutant::AckBeforeSync, 50);
        self.writer.syncing = Some((persist.ticket, early));
        if early {
            // Mutant: the replica continues without waiting for the sync.
            self.hand_in(cx, Input::Persisted { ticket: persist.ticket });
            while let Some(output) = self.writer.replica.poll_output() {
                match output {
                    Output::Publish { state, notices } => self.publish(cx, state, notices),
                    other => self.writer.put_off.push_back(other),
                }
            }
            self.send_notices(cx);
        }
    }

    /// Starts writing and syncing a leader's snapshot, which then replaces the log.
    fn install(&mut self, cx: &mut SimContext, ticket: u64, installing: Installing) {
        cx.trace.step("install", &[installing.meta.index.0]);
        self.writer.installing = Some(installing);
        self.writer.syncing = Some((ticket, false));
        let wait = 2 * cx.host(self.host).sync_time + cx.a_while(Duration::from_millis(500));
        cx.after(wait, Event::Process(self.incarnation, ProcessEvent::Synced));
    }

    fn put_in_place(&mut self, cx: &mut SimContext, installing: Installing) {
        let host = cx.host(self.host);
        host.disk.install(installing.meta, installing.bytes, installing.hard_state);
        host.log.clear();
    }

    /// Decides at random whether a snapshot installation that the process's end interrupted has completed.
    pub(super) fn end_writer(&mut self, cx: &mut SimContext) {
        if let Some(installing) = self.writer.installing.take()
            && cx.rng.chance(1, 2)
        {
            self.put_in_place(cx, installing);
        }
    }

    pub(in crate::sim) fn synced(&mut self, cx: &mut SimContext) {
        let Some((ticket, early)) = self.writer.syncing.take() else { return };
        // In a cluster, the daemon's takeover thread passes on the readings that arrive during a slow sync.
        if cx.options.servers > 1
            && let Some(reading) = self.writer.channels.take_disk_reading()
        {
            self.hand_in(cx, reading);
        }
        if let Some(installing) = self.writer.installing.take() {
            if !cx.fault(Mutant::ForgetInstall, 100) {
                self.put_in_place(cx, installing);
            }
            self.hand_in(cx, Input::Persisted { ticket });
            return self.turn_writer(cx);
        }
        if std::mem::take(&mut cx.host(self.host).disk_fails) {
            cx.inject("failed syncs");
            let ignored = cx.fault(Mutant::IgnoreDiskError, 100);
            // Any part of what was written may have come to the disk.
            let reached = cx.torn_at(self.host);
            cx.host(self.host).disk.fail_sync(reached);
            if !ignored {
                return self.fail(cx, ticket, "writing the log: input/output error");
            }
            // The missing data shows only after a power cut.
            let at = cx.now + cx.rng.jitter(Duration::from_millis(20));
            cx.queue.push(at, Event::Nemesis(self.host, Nemesis::CutPower));
        } else if !cx.fault(Mutant::SkipSync, 30) {
            let host = cx.host(self.host);
            host.disk.sync();
            host.log.synced();
        }
        if !early {
            self.hand_in(cx, Input::Persisted { ticket });
        }
        if let Some(input) = self.commit_early(cx) {
            self.writer.channels.inputs.push_back(vec![input]);
        }
        self.turn_writer(cx);
    }

    fn fail(&mut self, cx: &mut SimContext, ticket: u64, why: &str) {
        // Mutant: the next process trusts the page cache.
        let trusts = cx.options.fault == Some(Mutant::TrustMemory);
        cx.faults_done += u64::from(trusts);
        cx.host(self.host).disk.trusts_memory = trusts;
        self.writer.put_off.clear();
        self.hand_in(cx, Input::AppendFailed { ticket, error: AppendError::Broken(why.to_owned()) });
        self.follow_outputs(cx);
    }

    pub(super) fn snapshot_written(&mut self, cx: &mut SimContext, index: Index) {
        let Some((meta, bytes)) = self.writer.snapshot.take_if(|(meta, _)| meta.index == index) else { return };
        if cx.options.has_database() {
            cx.put_snapshot_in_database(Requester { incarnation: self.incarnation, host: self.host }, meta, bytes);
        } else {
            cx.host(self.host).disk.put_snapshot(meta, bytes);
        }
        self.writer.snapshot_done = Some(index);
        self.turn_writer(cx);
    }

    /// Checks that a replica acknowledges no entries that a failed sync left off its disk. Acknowledging entries before
    /// their sync is also a bug, but that shows at a power cut.
    fn check_acked_entries(&self, cx: &mut SimContext, notices: &[Notice]) {
        let Some(last) = cx.host(self.host).disk.last_on_disk() else { return };
        for notice in notices {
            if let Notice::Raft(raft::Notice::Send(message)) = notice
                && message.kind == APPENDED
                && !message.reject
                && message.index > last.0
            {
                let (host, index) = (self.host, message.index);
                cx.violation(format!("server {host} vouches for entry {index}, and its disk ends at entry {last}"));
            }
        }
    }

    /// Sends the pending notices to the event loop.
    fn send_notices(&mut self, cx: &mut SimContext) {
        let mut notices = std::mem::take(&mut self.writer.pending_notices);
        if notices.is_empty() {
            return;
        }
        if notices.iter().any(Notice::is_last) {
            self.writer.ended = true;
        }
        notices.iter().for_each(|notice| self.writer.intake.on_notice(notice));
        mutate_notices(cx, &mut notices);
        self.cluster_mutants.notices(cx, &mut notices);
        self.session_mutants.notices(&mut notices);
        if let Some(forged) = self.cluster_mutants.forged() {
            self.writer.channels.send_inputs(cx, self.incarnation, vec![forged]);
        }
        for notice in &notices {
            cx.watch_lease(self.host, notice);
        }
        self.check_acked_entries(cx, &notices);
        for notice in &mut notices {
            if let Notice::Resolved { id, resolution } = notice {
                self.var_mutants.resolution(*id, resolution);
            }
        }
        let wait = cx.a_while(cx.options.thread_delay);
        let at = (cx.now + wait).max(self.last_notices_at);
        self.last_notices_at = at;
        cx.queue.push(at, Event::Process(self.incarnation, ProcessEvent::Notices(notices)));
    }
}

/// Applies the mutant that proposes a batch twice.
fn mutate_proposals(cx: &mut SimContext, now: Instant, input: &mut Input) {
    if let Input::ProposeSince(batches) = input
        && cx.fault(Mutant::ProposeTwice, 20)
    {
        // A duplicate with a session ID and sequence number would be harmless.
        let double = |one: &Proposal| Proposal { id: CallId(one.id.0 | DOUBLED), session: None, ..one.clone() };
        let doubled = batches.iter().flat_map(|(_, proposals)| proposals).map(double).collect();
        batches.push((now, doubled));
    }
}

/// Applies the mutants that alter, drop or duplicate notices to the event loop.
fn mutate_notices(cx: &mut SimContext, notices: &mut Vec<Notice>) {
    let mut kept = Vec::with_capacity(notices.len());
    for mut notice in std::mem::take(notices) {
        match &mut notice {
            Notice::Applied { touched, events, .. } => {
                if cx.fault(Mutant::DropWakeUp, 20) {
                    *touched = Touched::default();
                }
                if cx.fault(Mutant::LoseTouchedKey, 50) {
                    touched.keys.truncate(1);
                }
                mutants::vars::touched(cx, touched);
                if !events.is_empty() && cx.fault(Mutant::DropEvent, 10) {
                    events.clear();
                }
            }
            Notice::Resolved { resolution: Resolution::Applied { .. }, .. } if cx.fault(Mutant::LoseResolution, 10) => {
                continue;
            }
            _ => {}
        }
        if matches!(&notice, Notice::Applied { events, .. } if !events.is_empty())
            && cx.fault(Mutant::DuplicateEvent, 10)
        {
            kept.push(notice.clone());
        }
        kept.push(notice);
    }
    *notices = kept;
}
