//! Applies committed entries and reports the results. This module owns the state, entry timestamps, pending proposals,
//! the order of notices and the snapshot schedule. All engines share it, so that the same entries give the same state
//! and the same answers.
//!
//! The engine decides what is committed and passes it in by index and term. This module emits no output itself: the
//! engine calls [`Applier::publish`] once per input.

pub(super) mod background;
mod calendar;
mod clock;

use std::sync::Arc;

use self::background::Background;
use self::calendar::Calendar;
use self::clock::EntryClock;
use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::time::{Instant, WallTime};
use crate::consensus::proposals::{PendingProposal, Proposals, resolved};
use crate::consensus::{Limits, Notice, Output, Proposal, Resolution};
use crate::state::State;
use crate::state::secret::commands::has_secret;
use crate::wire::class::ErrorKind;
use crate::wire::entry::{Command, Entry};

/// Approximate bytes that an entry occupies in the log in addition to its data.
pub(crate) const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Maximum bytes of snapshot written per byte of log, until the log reaches [`Limits::snapshot_bytes`]. This keeps a
/// large state from being rewritten after a few entries.
const SNAPSHOT_PER_LOG: u64 = 4;

/// Size up to which a snapshot counts as free to write.
const SMALL_STATE_BYTES: u64 = 4 * 1024 * 1024;

/// Capacity that each list of notices retains between rounds.
const NOTICES_KEPT: usize = 128;

/// ID of the entries that set the calendar. Nobody waits for their resolution.
const CALENDAR_ID: CallId = CallId(u64::MAX);

/// The replicated state, with its pending proposals and unpublished notices.
pub(crate) struct Applier {
    state: State,
    clock: EntryClock,
    calendar: Calendar,
    /// Index of the last entry in the leader's log that may acquire a lock. Until it is applied, the state does not show
    /// whether a lock is held.
    log_end: Index,
    waiting: Proposals,
    limits: Limits,
    snapshots: Snapshots,
    /// This server's position among the members, which staggers their snapshots.
    rank: u32,
    round: Round,
    background: Option<Background>,
    /// Whether an entry or the state has had a readable secret since [`Applier::take_exposure`].
    is_exposed: bool,
}

/// A timestamped, encoded proposal that is ready to be appended.
#[derive(Debug, PartialEq)]
pub(crate) struct Stamped {
    /// ID that identifies the proposal in [`Notice::Resolved`].
    pub(crate) id: CallId,
    /// The encoded entry, including its timestamp.
    pub(crate) data: Vec<u8>,
    /// The decoded entry, if [`is_kept`] allows it. Saves decoding once the entry is committed.
    pub(crate) entry: Option<Box<Entry>>,
}

/// Size of the largest entry that is also kept in decoded form, which doubles its memory use.
const KEPT_BYTES_MAX: usize = 16 * 1024;

/// Whether to keep a proposal's decoded entry. Only writes of variables and keys qualify: they are by far the most
/// common, and they decode to exactly what was encoded. Other commands may have empty fields that decode as nil, so
/// applying the original would make this server's state diverge.
fn is_kept(command: &Command, bytes: usize) -> bool {
    let command = if let Command::KvVersioned(write) = command { &*write.command } else { command };
    matches!(
        command,
        Command::VarApply(_)
            | Command::Versioned(_)
            | Command::VersionedFairly(_)
            | Command::KvApply(_)
            | Command::KvBatch { .. }
    ) && bytes <= KEPT_BYTES_MAX
}

/// Whether a state has readable secrets. A converted cluster converts the archive of a restore before it stages it.
fn exposes_secrets(state: &State) -> bool {
    if state.stores_digests() {
        return state.has_unencrypted_copies();
    }
    state.has_readable_secrets() || state.restore_under_way().is_some()
}

/// Bookkeeping that decides when to take a snapshot.
struct Snapshots {
    /// Index of the snapshot being written.
    writing: Option<Index>,
    /// Index of the last snapshot written, or recovered at startup.
    last: Index,
    /// Index of the last snapshot requested, from which entries are counted towards the next.
    counted_from: Index,
    bytes_since: u64,
    /// Minimum bytes of log that justify another snapshot, regardless of the number of entries.
    bytes_worth: u64,
    /// Estimated size of the snapshot at `counted_from`.
    state_bytes: u64,
}

impl Snapshots {
    /// Starts counting from a snapshot of `state`.
    fn from(state: &State) -> Snapshots {
        let last = state.index();
        let state_bytes = state.bytes_about();
        let bytes_worth = state_bytes.saturating_sub(SMALL_STATE_BYTES) / SNAPSHOT_PER_LOG;
        Snapshots { writing: None, last, counted_from: last, bytes_since: 0, bytes_worth, state_bytes }
    }
}

/// The effects of one input, collected for one [`Output::Publish`].
#[derive(Default)]
struct Round {
    state_changed: bool,
    /// New expiry of the lease. Published first, so that the lease has ended before anything that relies on its end.
    lease: Option<Instant>,
    applied: Vec<Notice>,
    resolved: Vec<Notice>,
    others: Vec<Notice>,
}

impl Applier {
    /// Starts from `state`, which is empty or comes from a snapshot.
    pub(crate) fn new(state: State, limits: &Limits) -> Applier {
        Applier {
            clock: EntryClock::new(state.time_unix_nanos()),
            calendar: Calendar::default(),
            log_end: state.index(),
            waiting: Proposals::new(limits.max_waiting_proposals, limits.max_waiting_bytes),
            limits: limits.clone(),
            snapshots: Snapshots::from(&state),
            rank: 0,
            background: None,
            round: Round::default(),
            is_exposed: exposes_secrets(&state),
            state,
        }
    }

    /// Notes that the initial state is `bytes` of log ahead of the newest snapshot, which is at `index`.
    pub(crate) fn resume_after(&mut self, index: Index, bytes: u64, was_exposed: bool) {
        self.snapshots = Snapshots { last: index, counted_from: index, bytes_since: bytes, ..self.snapshots };
        self.is_exposed |= was_exposed;
    }

    /// Returns the current state.
    pub(crate) fn current_state(&self) -> Arc<State> {
        Arc::new(self.state.clone())
    }

    /// Returns the current state without cloning it.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn index(&self) -> Index {
        self.state.index()
    }

    /// Returns a server's RPC address from the state, or an empty string if none is recorded.
    pub(crate) fn address_of(&self, replica: ReplicaId) -> String {
        let record = self.state.servers().find(|record| record.replica == replica.0);
        record.map(|record| record.rpc_addr.clone()).unwrap_or_default()
    }

    // Proposals.

    /// Timestamps and encodes proposals, and rejects those that exceed a limit. If their dates would differ from `wall`,
    /// an entry that sets the calendar precedes them.
    ///
    /// Each batch carries the time at which it was accepted, which becomes its timestamp in the log.
    pub(crate) fn stamp(
        &mut self,
        now: Instant,
        wall: WallTime,
        batches: Vec<(Instant, Vec<Proposal>)>,
    ) -> Vec<Stamped> {
        let mut taken = Vec::with_capacity(batches.iter().map(|(_, proposals)| proposals.len()).sum());
        let mut taken_bytes = 0;
        // While a lock is held, a change of the wall clock must not move its expiry, nor that of a Consul session.
        let follows = self.state.lock_count() == 0
            && self.state.next_kv_due().is_none()
            && self.index() >= self.log_end
            && self.calendar.lets_log_time_jump(&self.state, wall, self.clock.read(now, wall, false));
        let time_now = self.clock.read(now, wall, follows);
        for (since, proposal) in
            batches.into_iter().flat_map(|(since, all)| all.into_iter().map(move |one| (since, one)))
        {
            let waited = if follows { 0 } else { i64::try_from(now.since(since).as_nanos()).unwrap_or(0) };
            let time_unix_nanos = time_now.saturating_sub(waited).max(self.clock.latest());
            let Proposal { id, session, command } = proposal;
            let kind = command.nomad_name();
            let entry = Entry { time_unix_nanos, session, command };
            let data = entry.encode();
            let bytes = data.len();
            if let Some((kind, why)) = self.refuse(bytes, taken.len(), taken_bytes) {
                self.resolve(id, Resolution::Rejected(kind, why));
                continue;
            }
            if bytes > self.limits.warn_entry_bytes {
                self.notify(Notice::LargeEntry { kind, bytes });
            }
            if taken.is_empty()
                && let Some(offset) = self.calendar.correct(&self.state, wall, time_now)
            {
                let entry = Entry { time_unix_nanos, session: None, command: Command::CalendarSet { offset } };
                taken.push(Stamped { id: CALENDAR_ID, data: entry.encode(), entry: None });
            }
            self.clock.on_stamped(time_unix_nanos);
            taken_bytes += bytes;
            taken.push(Stamped { id, data, entry: is_kept(&entry.command, bytes).then(|| Box::new(entry)) });
        }
        taken
    }

    /// Resolves all the proposals as [`Resolution::NotLeader`].
    pub(crate) fn reject_not_leader(&mut self, batches: &[(Instant, Vec<Proposal>)]) {
        for proposal in batches.iter().flat_map(|(_, proposals)| proposals) {
            self.resolve(proposal.id, Resolution::NotLeader);
        }
    }

    fn refuse(&self, bytes: usize, more: usize, more_bytes: usize) -> Option<(ErrorKind, String)> {
        if bytes > self.limits.max_entry_bytes {
            let why = format!("entry of {bytes} bytes is over the limit of {}", self.limits.max_entry_bytes);
            return Some((ErrorKind::EntryTooLarge, why));
        }
        self.waiting.refuse(bytes, more, more_bytes).map(|why| (ErrorKind::Overloaded, why))
    }

    /// Resolves a stamped proposal that the engine could not append as [`Resolution::NotLeader`].
    pub(crate) fn drop_stamped(&mut self, id: CallId) {
        self.calendar.forget_written();
        self.resolve(id, Resolution::NotLeader);
    }

    /// Registers a proposal at its index and term. The entry applied at that index decides its outcome.
    pub(crate) fn wait(&mut self, index: Index, term: Term, waiting: PendingProposal) {
        self.log_end = self.log_end.max(index);
        self.waiting.insert(index, term, waiting);
    }

    /// Resolves the proposals at `from` and later, which are known not to be in the log. Their indexes will be reused.
    pub(crate) fn withdraw(&mut self, from: Index, resolution: &Resolution) {
        self.log_end = self.log_end.min(Index(from.0.saturating_sub(1)));
        self.calendar.forget_written();
        self.waiting.withdraw(from, resolution, &mut self.round.resolved);
    }

    /// Whether a proposal waits for its entry.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Sets the deadline after which pending proposals resolve as unknown. Called when leadership is lost or given up.
    pub(crate) fn settle_until(&mut self, deadline: Instant) {
        self.waiting.leadership_lost(deadline);
    }

    /// Ends the wait of proposals whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.round.resolved.extend(self.waiting.expire(now));
    }

    /// Returns the time at which [`Applier::expire`] must be called.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.waiting.poll_timeout()
    }

    /// Prepares to timestamp entries as the leader of a new term. `unapplied` is the index and timestamp of the last
    /// command in the log, unless it has been applied.
    pub(crate) fn begin_term(&mut self, now: Instant, unapplied: Option<(Index, i64)>) {
        self.log_end = unapplied.map_or(self.index(), |(index, _)| index);
        self.calendar.forget_written();
        self.clock.begin_term(now, self.state.time_unix_nanos(), unapplied.map(|(_, time)| time));
    }

    // Entries.

    /// Applies the next committed entry. An entry without data is an engine-internal barrier.
    ///
    /// # Errors
    /// Fails if the entry cannot be decoded. This breaks an invariant, and no later entry may be applied.
    pub(crate) fn apply(&mut self, index: Index, term: Term, data: &[u8]) -> Result<(), String> {
        if data.is_empty() {
            self.apply_internal(index, term, 0);
            return Ok(());
        }
        let read = || Entry::decode(data).map_err(|error| error.to_string());
        let kept = self.waiting.entry_at(index, term);
        let entry = match kept.as_deref() {
            Some(entry) => {
                debug_assert_eq!(read().as_ref(), Ok(entry), "another server reads another entry");
                entry
            }
            None => &read()?,
        };
        self.clock.on_applied(entry.time_unix_nanos);
        self.apply_entry(index, term, entry, data.len());
        Ok(())
    }

    /// Applies an engine-internal entry of `bytes` bytes as a no-op: advances the index but not the state's clock.
    pub(crate) fn apply_internal(&mut self, index: Index, term: Term, bytes: usize) {
        let entry = Entry { time_unix_nanos: self.state.time_unix_nanos(), session: None, command: Command::Noop };
        self.apply_entry(index, term, &entry, bytes);
    }

    fn apply_entry(&mut self, index: Index, term: Term, entry: &Entry, bytes: usize) {
        let offset = self.state.index_offset();
        let done = self.advance_state(index, term, entry);
        self.is_exposed = self.is_exposed || has_secret(&entry.command) || exposes_secrets(&self.state);
        self.notify_offset(offset);
        if matches!(entry.command, Command::DigestMark) {
            self.round.applied.push(Notice::Marked { index, state: self.current_state() });
        }
        self.snapshots.bytes_since += bytes as u64 + ENTRY_OVERHEAD_BYTES;
        self.round.state_changed = true;
        self.round.applied.push(Notice::Applied { index, touched: done.touched, events: done.events });
        if matches!(entry.command, Command::IndexRaise { .. } | Command::IndexSkip { .. })
            && self.state.index_offset() > offset
        {
            self.round.applied.push(Notice::SkippedIndexes(index.0 + offset..self.state.api_index().0));
        }
        let applied = Resolution::Applied { index: self.state.api_index(), result: done.result };
        self.waiting.settle(index, term, applied, &mut self.round.resolved);
    }

    /// Queues the state's index offset if it is no longer `before`.
    fn notify_offset(&mut self, before: u64) {
        let offset = self.state.index_offset();
        self.round.applied.extend((offset != before).then_some(Notice::IndexOffset(offset)));
    }

    /// Replaces the state with a snapshot, skipping all entries up to its index.
    pub(crate) fn install(&mut self, state: &State) {
        let offset = std::mem::replace(&mut self.state, state.clone()).index_offset();
        self.background = None;
        self.is_exposed |= exposes_secrets(state);
        self.notify_offset(offset);
        let index = self.index();
        self.clock.on_applied(self.state.time_unix_nanos());
        self.snapshots = Snapshots { writing: self.snapshots.writing, ..Snapshots::from(&self.state) };
        self.round.state_changed = true;
        self.waiting.skip_to(index, &mut self.round.resolved);
    }

    /// Returns whether an entry or the state has had a readable secret since the last call.
    pub(crate) fn take_exposure(&mut self) -> bool {
        std::mem::take(&mut self.is_exposed)
    }

    // Notices.

    /// Queues the outcome of a proposal or of another request with an ID.
    pub(crate) fn resolve(&mut self, id: CallId, resolution: Resolution) {
        self.round.resolved.push(resolved(id, resolution));
    }

    /// Queues a notice, to be published after the applied entries and resolutions.
    pub(crate) fn notify(&mut self, notice: Notice) {
        self.round.others.push(notice);
    }

    /// Queues the lease's new expiry time.
    pub(crate) fn notify_lease(&mut self, until: Instant) {
        self.round.lease = Some(until);
    }

    /// Returns the effects of the input that was handled at `now`, if any. Notices are ordered: lease, applied entries,
    /// resolutions, others.
    pub(crate) fn publish(&mut self, now: Instant) -> Option<Output> {
        self.clock.on_input_handled(now);
        let round = &mut self.round;
        let count =
            usize::from(round.lease.is_some()) + round.applied.len() + round.resolved.len() + round.others.len();
        let mut notices = Vec::with_capacity(count);
        notices.extend(round.lease.take().map(Notice::Lease));
        notices.append(&mut round.applied);
        round.resolved.retain(|notice| !matches!(notice, Notice::Resolved { id: CALENDAR_ID, .. }));
        notices.append(&mut round.resolved);
        notices.append(&mut round.others);
        for list in [&mut round.applied, &mut round.resolved, &mut round.others] {
            list.shrink_to(NOTICES_KEPT);
        }
        let state = std::mem::take(&mut round.state_changed).then(|| self.current_state());
        (state.is_some() || !notices.is_empty()).then_some(Output::Publish { state, notices })
    }

    // Snapshots.

    /// Whether enough was applied since the last snapshot for another one.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        let (index, snapshots) = (self.index(), &self.snapshots);
        let entries = index.0.saturating_sub(snapshots.counted_from.0);
        let has_logged = |bytes| snapshots.bytes_since >= self.staggered(bytes);
        let is_long = has_logged(self.limits.snapshot_bytes)
            || (entries >= self.staggered(self.limits.snapshot_entries) && has_logged(snapshots.bytes_worth));
        is_long && self.can_snapshot()
    }

    /// Whether no snapshot is being written and the state has changed since the last one.
    pub(crate) fn can_snapshot(&self) -> bool {
        self.snapshots.writing.is_none() && self.index() != self.snapshots.last
    }

    /// Whether a snapshot is being written.
    pub(crate) fn is_writing_snapshot(&self) -> bool {
        self.snapshots.writing.is_some()
    }

    /// Returns the bytes of log that were applied since the last snapshot began.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.snapshots.bytes_since
    }

    /// Sets this server's position among the members.
    pub(crate) fn set_rank(&mut self, rank: usize) {
        self.rank = u32::try_from(rank % 8).unwrap_or(0);
    }

    /// Returns this server's position among the members, from 0 to 7.
    pub(crate) fn rank(&self) -> u32 {
        self.rank
    }

    /// Shortens a snapshot interval to 31, 29, 27, ... 31sts, by rank. Intervals without a common factor keep the
    /// servers from writing their snapshots at the same index.
    fn staggered(&self, interval: u64) -> u64 {
        interval - interval / 31 * 2 * u64::from(self.rank)
    }

    /// Returns the index of the newest snapshot on disk.
    pub(crate) fn last_snapshot(&self) -> Index {
        self.snapshots.last
    }

    /// Estimates the bytes gained by replacing the last snapshot and the log after it with a new snapshot.
    pub(crate) fn reclaimable_bytes(&self) -> u64 {
        (self.snapshots.state_bytes + self.snapshots.bytes_since).saturating_sub(self.state.bytes_about())
    }

    /// Records that the snapshot in progress was not written. Returns false if a newer one has made it obsolete.
    pub(crate) fn snapshot_abandoned(&mut self, index: Index) -> bool {
        self.snapshots.writing.take_if(|writing| *writing == index).is_some() && index > self.snapshots.last
    }

    /// Marks a snapshot as in progress and returns the state to write.
    pub(crate) fn begin_snapshot(&mut self) -> Arc<State> {
        let index = self.index();
        self.snapshots = Snapshots { writing: Some(index), last: self.snapshots.last, ..Snapshots::from(&self.state) };
        self.current_state()
    }

    /// Records that a snapshot is on disk, and returns the previous snapshot's index. The log is kept back to that
    /// index in case the new snapshot turns out to be damaged. Returns `None` if the snapshot was not expected or is
    /// obsolete.
    pub(crate) fn snapshot_written(&mut self, index: Index) -> Option<Index> {
        let snapshots = &mut self.snapshots;
        snapshots.writing.take_if(|writing| *writing == index)?;
        (index > snapshots.last).then(|| std::mem::replace(&mut snapshots.last, index))
    }
}

#[cfg(test)]
pub(super) mod tests;
