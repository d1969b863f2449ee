//! Applies entries and tells what came of it: the state, the time stamps, who waits for which entry, the order of
//! notices, and when a snapshot is due. The same for every engine, so that the same entries give the same state and
//! the same answers.
//!
//! The engine decides what is agreed, and hands it in by index and term. Never knows how that was agreed, and asks for
//! nothing itself: what is to be published is fetched with [`Applying::publish`], once an input.

use std::sync::Arc;

use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::time::{Instant, SteadyTime, WallTime};
use crate::consensus::proposals::{Proposals, Waiting, command_kind, resolved};
use crate::consensus::{Limits, Notice, Output, Proposal, Resolution};
use crate::state::State;
use crate::wire::entry::{Command, Entry};

/// Bytes that an entry costs in a log beside its data, about.
pub(crate) const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Bytes of snapshots that are written for each byte of log at most, until [`Limits::snapshot_bytes`] are reached: a large
/// state is not written anew for a few entries.
const SNAPSHOT_PER_LOG: u64 = 4;

/// The bytes of a state that cost nothing to write.
const SMALL_STATE_BYTES: u64 = 4 * 1024 * 1024;

/// Notices of each kind that room is kept for between two rounds.
const NOTICES_KEPT: usize = 128;

/// The state, and all that is told of it.
pub(crate) struct Applying {
    state: State,
    /// The time of the last entry stamped or applied.
    last_time_unix_nanos: i64,
    time: SteadyTime,
    waiting: Proposals,
    limits: Limits,
    snapshots: Snapshots,
    round: Round,
}

/// A proposal on its way into the log.
#[derive(Debug, PartialEq)]
pub(crate) struct Stamped {
    /// Names it in [`Notice::Resolved`].
    pub(crate) id: CallId,
    /// The entry's bytes, its time in them.
    pub(crate) data: Vec<u8>,
    /// The entry itself, which need not be read from its bytes once it is agreed on, where [`is_kept`] says so.
    pub(crate) entry: Option<Box<Entry>>,
}

/// Bytes of the largest entry that is kept beside its bytes: it takes its memory twice.
const KEPT_BYTES_MAX: usize = 16 * 1024;

/// Whether to keep the entry of a proposal. Only writes of variables, which are by far the most: they are read exactly as
/// they were written. Others may hold fields that were left empty and are nil once they are read, and whoever applied
/// them so would have another state than the other servers.
fn is_kept(command: &Command, bytes: usize) -> bool {
    matches!(command, Command::VarApply(_)) && bytes <= KEPT_BYTES_MAX
}

/// When to take a snapshot, and which there are.
struct Snapshots {
    /// The one whose writing is under way.
    writing: Option<Index>,
    /// The last one written, or found when the process began.
    last: Index,
    /// Where counting for the next one began: the last one asked for.
    counted_from: Index,
    bytes_since: u64,
    /// Fewer bytes of log are not worth the next one, however many entries they are.
    bytes_worth: u64,
}

impl Snapshots {
    /// The last one is of this state.
    fn from(state: &State) -> Snapshots {
        let last = state.index();
        let bytes_worth = state.bytes_about().saturating_sub(SMALL_STATE_BYTES) / SNAPSHOT_PER_LOG;
        Snapshots { writing: None, last, counted_from: last, bytes_since: 0, bytes_worth }
    }
}

/// What one input brought about, for one [`Output::Publish`].
#[derive(Default)]
struct Round {
    root_changed: bool,
    /// First of all: a lease that ends must be over before anything rests on its end.
    lease: Option<Instant>,
    applied: Vec<Notice>,
    resolved: Vec<Notice>,
    others: Vec<Notice>,
}

impl Applying {
    /// Goes on from this state, which is in a snapshot (or empty).
    pub(crate) fn new(state: State, limits: &Limits) -> Applying {
        Applying {
            last_time_unix_nanos: state.time_unix_nanos(),
            time: SteadyTime::default(),
            waiting: Proposals::new(limits.max_waiting_proposals),
            limits: limits.clone(),
            snapshots: Snapshots::from(&state),
            round: Round::default(),
            state,
        }
    }

    /// The state as it is now.
    pub(crate) fn root(&self) -> Arc<State> {
        Arc::new(self.state.clone())
    }

    /// The last entry applied.
    pub(crate) fn index(&self) -> Index {
        self.state.index()
    }

    /// Where a server is reached, as the log has it; empty when it says nothing.
    pub(crate) fn address_of(&self, replica: ReplicaId) -> String {
        let record = self.state.servers().find(|record| record.replica == replica.0);
        record.map(|record| record.rpc_addr.clone()).unwrap_or_default()
    }

    // Proposals.

    /// Gives proposals their time and their form in the log. Answers those that cannot be taken.
    ///
    /// Each part comes with the time when it was taken up, which is its time in the log too.
    pub(crate) fn stamp(
        &mut self,
        now: Instant,
        wall: WallTime,
        batches: Vec<(Instant, Vec<Proposal>)>,
    ) -> Vec<Stamped> {
        let mut taken = Vec::with_capacity(batches.iter().map(|(_, proposals)| proposals.len()).sum());
        let mut taken_bytes = 0;
        // While a lock is held its end must not come nearer or go away because somebody sets the calendar.
        let follows = self.state.lock_count() == 0 && self.waiting.is_empty();
        let time_now = self.time.read(now, wall, self.last_time_unix_nanos, follows);
        for (since, proposal) in
            batches.into_iter().flat_map(|(since, all)| all.into_iter().map(move |one| (since, one)))
        {
            let waited = if follows { 0 } else { i64::try_from(now.since(since).as_nanos()).unwrap_or(0) };
            let time_unix_nanos = time_now.saturating_sub(waited).max(self.last_time_unix_nanos);
            let Proposal { id, session, command } = proposal;
            let kind = command_kind(&command);
            let entry = Entry { time_unix_nanos, session, command };
            let data = entry.encode();
            let bytes = data.len();
            if let Some(why) = self.refuse(bytes, taken.len(), taken_bytes) {
                self.resolve(id, Resolution::Rejected(why));
                continue;
            }
            if bytes > self.limits.warn_entry_bytes {
                self.tell(Notice::LargeEntry { kind, bytes });
            }
            self.last_time_unix_nanos = time_unix_nanos;
            taken_bytes += bytes;
            taken.push(Stamped { id, data, entry: is_kept(&entry.command, bytes).then(|| Box::new(entry)) });
        }
        taken
    }

    /// Nobody leads here: all of these proposals end so.
    pub(crate) fn turn_away(&mut self, batches: &[(Instant, Vec<Proposal>)]) {
        for proposal in batches.iter().flat_map(|(_, proposals)| proposals) {
            self.resolve(proposal.id, Resolution::NotLeader);
        }
    }

    fn refuse(&self, bytes: usize, more: usize, more_bytes: usize) -> Option<String> {
        if bytes > self.limits.max_entry_bytes {
            return Some(format!("entry of {bytes} bytes is over the limit of {}", self.limits.max_entry_bytes));
        }
        self.waiting.refuse(bytes, more, more_bytes)
    }

    /// A proposal of so many bytes has this place in the log: what is applied there says how it ends.
    pub(crate) fn wait(&mut self, index: Index, term: Term, waiting: Waiting) {
        self.waiting.insert(index, term, waiting);
    }

    /// Entries from this one on are surely not in the log: others take their places.
    pub(crate) fn withdraw(&mut self, from: Index, resolution: &Resolution) {
        self.waiting.withdraw(from, resolution, &mut self.round.resolved);
    }

    /// Whether a proposal waits for its entry.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Leadership was lost, or is given up: proposals that are not settled by then end as unknown.
    pub(crate) fn settle_until(&mut self, deadline: Instant) {
        self.waiting.leadership_lost(deadline);
    }

    /// Ends the wait of proposals whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.round.resolved.extend(self.waiting.expire(now));
    }

    /// When [`Applying::expire`] is wanted.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.waiting.poll_timeout()
    }

    /// The log holds an entry of this time: none is stamped before it.
    pub(crate) fn note_time(&mut self, time_unix_nanos: i64) {
        self.last_time_unix_nanos = self.last_time_unix_nanos.max(time_unix_nanos);
    }

    // Entries.

    /// Applies the next entry that is agreed on. One without data is a barrier of the engine's own.
    ///
    /// # Errors
    /// It cannot be read: an invariant is broken, and nothing may be applied after it.
    pub(crate) fn apply(&mut self, index: Index, term: Term, data: &[u8]) -> Result<(), String> {
        if data.is_empty() {
            self.pass(index, term, 0);
            return Ok(());
        }
        let read = || Entry::decode(data).map_err(|error| error.to_string());
        let entry = match self.waiting.entry_at(index, term) {
            Some(entry) => {
                debug_assert_eq!(read().as_ref(), Ok(&*entry), "another server reads another entry");
                entry
            }
            None => Box::new(read()?),
        };
        self.apply_entry(index, term, &entry, data.len());
        Ok(())
    }

    /// The next entry is the engine's own, of so many bytes: to the state an index passes, and no time.
    pub(crate) fn pass(&mut self, index: Index, term: Term, bytes: usize) {
        let entry = Entry { time_unix_nanos: self.state.time_unix_nanos(), session: None, command: Command::Noop };
        self.apply_entry(index, term, &entry, bytes);
    }

    fn apply_entry(&mut self, index: Index, term: Term, entry: &Entry, bytes: usize) {
        let done = self.state.apply(index, term, entry);
        if matches!(entry.command, Command::DigestMark) {
            self.round.applied.push(Notice::Marked { index, state: self.root() });
        }
        self.note_time(entry.time_unix_nanos);
        self.snapshots.bytes_since += bytes as u64 + ENTRY_OVERHEAD_BYTES;
        self.round.root_changed = true;
        self.round.applied.push(Notice::Applied { index, touched: done.touched, events: done.events });
        self.waiting.settle(index, term, done.result, &mut self.round.resolved);
    }

    /// A snapshot takes the place of all entries up to its end.
    pub(crate) fn install(&mut self, state: &State) {
        self.state = state.clone();
        let index = self.index();
        self.note_time(self.state.time_unix_nanos());
        self.snapshots = Snapshots { writing: self.snapshots.writing, ..Snapshots::from(&self.state) };
        self.round.root_changed = true;
        self.waiting.skip_to(index, &mut self.round.resolved);
    }

    // Notices.

    /// A proposal, or another wish with an id, has come to its end.
    pub(crate) fn resolve(&mut self, id: CallId, resolution: Resolution) {
        self.round.resolved.push(resolved(id, resolution));
    }

    /// Something else is to be told.
    pub(crate) fn tell(&mut self, notice: Notice) {
        self.round.others.push(notice);
    }

    /// The lease ends then.
    pub(crate) fn tell_lease(&mut self, until: Instant) {
        self.round.lease = Some(until);
    }

    /// All that the last input brought about, in order: the lease, what was applied, what ended, the rest.
    pub(crate) fn publish(&mut self) -> Option<Output> {
        let round = &mut self.round;
        let count =
            usize::from(round.lease.is_some()) + round.applied.len() + round.resolved.len() + round.others.len();
        let mut notices = Vec::with_capacity(count);
        notices.extend(round.lease.take().map(Notice::Lease));
        notices.append(&mut round.applied);
        notices.append(&mut round.resolved);
        notices.append(&mut round.others);
        for list in [&mut round.applied, &mut round.resolved, &mut round.others] {
            list.shrink_to(NOTICES_KEPT);
        }
        let root = std::mem::take(&mut round.root_changed).then(|| self.root());
        (root.is_some() || !notices.is_empty()).then_some(Output::Publish { root, notices })
    }

    // Snapshots.

    /// Whether enough was applied since the last snapshot for another one.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        let (index, snapshots) = (self.index(), &self.snapshots);
        let entries = index.0.saturating_sub(snapshots.counted_from.0);
        let is_long = snapshots.bytes_since >= self.limits.snapshot_bytes
            || (entries >= self.limits.snapshot_entries && snapshots.bytes_since >= snapshots.bytes_worth);
        is_long && snapshots.writing.is_none() && index != snapshots.last
    }

    /// The state as it is now is being written.
    pub(crate) fn begin_snapshot(&mut self) -> Arc<State> {
        let index = self.index();
        self.snapshots = Snapshots { writing: Some(index), last: self.snapshots.last, ..Snapshots::from(&self.state) };
        self.root()
    }

    /// A snapshot is written. Gives the one before: the log is kept back to that, so that this one may turn out
    /// damaged. `None` when this one is not waited for.
    pub(crate) fn snapshot_written(&mut self, index: Index) -> Option<Index> {
        let snapshots = &mut self.snapshots;
        snapshots.writing.take_if(|writing| *writing == index)?;
        (index > snapshots.last).then(|| std::mem::replace(&mut snapshots.last, index))
    }
}

#[cfg(test)]
pub(super) mod tests;
