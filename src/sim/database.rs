//! The simulated database of the lease engine: a lease row, a log table, and transactions that lock the row while they
//! run. It has its own clock, loses replies, and may commit a transaction of a dead server.
//!
//! The statements of `edge::database::postgres` are modelled step by step, so that any event can occur in between. The mutants
//! are bugs that those statements could have.

mod losses;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{Index, Term};
use crate::base::time::Instant;
use crate::consensus::lease::history::Position;
use crate::consensus::lease::io::{Claim, Input as LeaseInput, Output as LeaseOutput};
use crate::consensus::{Append, AppendError, Input, LogEntry, SnapshotMeta};
use crate::state::snapshot;

use self::losses::Losses;
use super::context::{Event, ProcessEvent, SimContext};
use super::host::machine::{HostNumber, address, replica_id};
use super::mutants::fault::Mutant;

/// Entries that are read at once.
const PAGE: usize = 16;

/// The sender of a database request: a process and its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requester {
    /// Number of the process.
    pub(crate) incarnation: usize,
    /// The host that the process runs on.
    pub(crate) host: HostNumber,
}

/// An event in the database.
#[derive(Clone, Debug)]
pub enum Step {
    /// A lease or read request, with its start time on the sender's clock and, if it had to wait, its arrival time.
    Lease(Requester, LeaseOutput, Instant, Option<Instant>),
    /// Entries for the log.
    Append(Requester, Append),
    /// The transaction with this number commits.
    Commit(u64),
    /// The lease row is deleted from outside.
    DeleteRow,
    /// The database loses the end of its log.
    LoseEnd,
}

/// The row of the lease.
#[derive(Clone, Debug)]
struct Row {
    holder: Requester,
    expires_at: Instant,
    epoch: u64,
    heir: Option<HostNumber>,
}

/// An open transaction that appends entries. It locks the lease row against changes.
#[derive(Clone, Debug)]
struct Open {
    requester: Requester,
    append: Append,
    locks: bool,
}

/// The state of the simulated database.
#[derive(Debug, Default)]
pub struct Database {
    row: Option<Row>,
    /// The highest epoch issued; epochs are never reused.
    last_epoch: u64,
    /// The last lease holder and its expiry time, kept even if the row is deleted.
    noted: Option<(Requester, Instant)>,
    log: BTreeMap<u64, LogEntry>,
    /// A copy of the log that is never pruned.
    pub(crate) kept: BTreeMap<u64, LogEntry>,
    snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    open: BTreeMap<u64, Open>,
    last_transaction: u64,
    /// Statements that wait for the lock on the row.
    waiting: VecDeque<Step>,
    /// Hosts that cannot reach the database, with the end of each outage.
    cut: BTreeMap<HostNumber, Instant>,
    losses: Losses,
}

impl SimContext {
    /// Sends a replica's lease or read request to the database.
    pub(super) fn ask_database(&mut self, requester: Requester, what: LeaseOutput) {
        if self.remember(requester.host, what) {
            return;
        }
        self.trace.step("database", &[requester.incarnation as u64]);
        let shown = self.clock(requester.host);
        let wait = self.way();
        self.after(wait, Event::Database(Step::Lease(requester, what, shown, None)));
    }

    /// Sends a replica's log entries to the database.
    pub(super) fn append_to_database(&mut self, requester: Requester, append: Append) {
        self.trace.step("append", &[append.ticket, append.entries.len() as u64]);
        let wait = self.way();
        self.after(wait, Event::Database(Step::Append(requester, append)));
    }

    /// Cuts a host off from the database for `time`.
    pub(super) fn cut_database(&mut self, host: HostNumber, time: Duration) {
        self.injected_long("databases cut off");
        let until = self.now + time;
        self.database.cut.insert(host, until);
    }

    fn way(&mut self) -> Duration {
        let latency = self.options.latency;
        latency + self.a_while(latency * 20)
    }

    fn is_cut(&self, host: HostNumber) -> bool {
        self.database.cut.get(&host).is_some_and(|until| self.now < *until)
    }

    /// Delivers `answer` to the sender or, if the reply is lost, `lost` after a timeout.
    fn answer(&mut self, to: Requester, answer: Input, lost: Input) {
        self.answer_all(to, vec![answer], lost);
    }

    fn answer_all(&mut self, to: Requester, answers: Vec<Input>, lost: Input) {
        let is_lost = self.is_cut(to.host) || (!self.quiet && self.rng.chance(self.options.bad_wires, 1000));
        let (inputs, wait) =
            if is_lost { (vec![lost], self.options.lease.duration / 2) } else { (answers, self.way()) };
        self.after(wait, Event::Process(to.incarnation, ProcessEvent::Inputs(inputs)));
    }

    /// Handles an event in the database.
    pub(super) fn database(&mut self, step: Step) {
        match step {
            Step::Lease(requester, what, shown, came) => {
                // The time of a transaction is that of its beginning, however long it waits for a lock.
                let came = came.unwrap_or(self.now);
                if self.is_cut(requester.host) {
                    return self.answer(requester, lost(what), lost(what));
                }
                let takes = !matches!(what, LeaseOutput::Read { .. });
                if takes && self.database.open.values().any(|open| open.locks) {
                    return self.database.waiting.push_back(Step::Lease(requester, what, shown, Some(came)));
                }
                let answers = match what {
                    LeaseOutput::Claim { takes, last, lost } => match self.survey(last, lost) {
                        Some(surveyed) => vec![surveyed, self.claim_lease(requester, takes, came, shown)],
                        None => vec![LeaseInput::Claimed { began: shown, claim: Claim::Replaced }],
                    },
                    LeaseOutput::Release { heir, lost } => {
                        self.record_loss(lost);
                        vec![self.release_lease(requester, heir.map(|heir| heir.0))]
                    }
                    LeaseOutput::Read { after, epoch, sum } => {
                        vec![self.read_database(Position { index: after, epoch, sum }, shown)]
                    }
                    LeaseOutput::RememberIndex(_) | LeaseOutput::RememberTimeline(_) => return,
                };
                self.answer_all(requester, answers.into_iter().map(Input::Lease).collect(), lost(what));
            }
            Step::Append(requester, append) => self.begin_append(requester, append),
            Step::Commit(number) => self.commit(number),
            Step::LoseEnd => self.lose_end_of_log(),
            Step::DeleteRow => {
                self.inject("leases deleted");
                self.record_fault(Duration::from_secs(3));
                self.database.row = None;
            }
        }
    }

    fn claim_lease(&mut self, requester: Requester, takes: bool, came: Instant, shown: Instant) -> LeaseInput {
        // Mutants: use the server's wall clock, or take over a lease before it expires.
        let mut time = came;
        if self.fault(Mutant::OwnClock, 100) {
            let offset = self.hosts.get(requester.host).map_or(0, |host| host.calendar_offset).max(0).unsigned_abs();
            time += Duration::from_nanos(offset);
        }
        let early = if self.fault(Mutant::EarlyTakeover, 100) { self.options.lease.duration } else { Duration::ZERO };
        let last_epoch = if self.fault(Mutant::ReuseEpoch, 100) { 0 } else { self.database.last_epoch };
        let grace = self.options.lease.refresh * 2;
        let expires_at = time + self.options.lease.duration;
        let database = &mut self.database;
        let claim = match &mut database.row {
            None if !takes || database.noted.is_some_and(|(by, until)| by != requester && until >= time) => {
                Claim::Nobody
            }
            None => {
                let epoch = last_epoch + 1;
                database.row = Some(Row { holder: requester, expires_at, epoch, heir: None });
                Claim::Held(Term(epoch))
            }
            Some(row) => {
                let is_over = row.expires_at < time + early;
                let waits = row.heir.is_some_and(|heir| heir != requester.host) && time < row.expires_at + grace;
                if takes && (row.holder == requester || is_over && !waits) {
                    if row.holder != requester || is_over {
                        row.epoch = row.epoch.max(last_epoch) + 1;
                    }
                    (row.holder, row.expires_at, row.heir) = (requester, expires_at, None);
                    Claim::Held(Term(row.epoch))
                } else {
                    let host = row.holder.host;
                    let (epoch, replica) = (Term(row.epoch), replica_id(host));
                    let (is_valid, expiry) = (row.expires_at >= time, row.expires_at.as_nanos());
                    Claim::Others { epoch, replica, address: address(host), is_valid, expiry }
                }
            }
        };
        if let Claim::Held(epoch) = &claim {
            database.last_epoch = database.last_epoch.max(epoch.0);
            database.noted = Some((requester, expires_at));
        }
        LeaseInput::Claimed { began: shown, claim }
    }

    fn release_lease(&mut self, requester: Requester, heir: Option<u64>) -> LeaseInput {
        let heir = (0..self.hosts.len()).find(|host| heir == Some(replica_id(*host).0));
        let now = self.now;
        if let Some(row) = self.database.row.as_mut().filter(|row| row.holder == requester && row.expires_at > now) {
            (row.expires_at, row.heir) = (now, heir);
            self.database.noted = Some((requester, now));
            self.notify_followers(requester, true);
        }
        LeaseInput::Released
    }

    fn read_database(&mut self, last: Position, shown: Instant) -> LeaseInput {
        let (database, after) = (&self.database, last.index);
        if database.has_lost(last) {
            return LeaseInput::Replaced;
        }
        if let Some((meta, bytes)) = database.snapshot.as_ref().filter(|(meta, _)| meta.index > after)
            && !database.log.contains_key(&after.0.max(1))
        {
            return match snapshot::read(bytes) {
                Ok(state) => LeaseInput::Snapshot(meta.clone(), Arc::new(state)),
                Err(_) => LeaseInput::NotRead,
            };
        }
        let entries: Vec<LogEntry> =
            database.log.range(after.0 + 1..).take(PAGE).map(|(_, entry)| entry.clone()).collect();
        let is_end = entries.len() < PAGE;
        LeaseInput::Read { began: shown, entries, is_end }
    }

    fn begin_append(&mut self, requester: Requester, append: Append) {
        let lost = |append: &Append| Input::AppendFailed {
            ticket: append.ticket,
            error: AppendError::Unknown("no answer".to_owned()),
        };
        if self.is_cut(requester.host) {
            return self.answer(requester, lost(&append), lost(&append));
        }
        let first = append.entries.first().map_or(0, |entry| entry.index.0);
        let overlaps = |open: &Open| open.append.entries.iter().any(|entry| entry.index.0 >= first);
        if self.database.open.values().any(overlaps) {
            // A key that another transaction is about to use.
            return self.database.waiting.push_back(Step::Append(requester, append));
        }
        let epoch = append.entries.first().map_or(0, |entry| entry.term.0);
        let is_its = self.database.row.as_ref().is_some_and(|row| row.holder == requester && row.epoch == epoch);
        // Mutants: trust the server's belief that it leads, or check the lease without a lock that blocks a takeover.
        let unfenced = !is_its && self.fault(Mutant::FenceInMemory, 100);
        if !is_its && !unfenced {
            let fenced = Input::AppendFailed { ticket: append.ticket, error: AppendError::Fenced };
            // Mutant: any reply counts as a success.
            let says_well = self.fault(Mutant::TakeForSuccess, 100);
            let reply = if says_well { Input::Persisted { ticket: append.ticket } } else { fenced };
            return self.answer(requester, reply, lost(&append));
        }
        if self.options.loses_log && first > 1 && !self.database.kept.contains_key(&(first - 1)) {
            let error = AppendError::Broken("the entry before is missing".to_owned());
            return self.answer(requester, Input::AppendFailed { ticket: append.ticket, error }, lost(&append));
        }
        let locks = !self.fault(Mutant::ShareKeyOnly, 100);
        self.database.last_transaction += 1;
        let number = self.database.last_transaction;
        self.database.open.insert(number, Open { requester, append, locks });
        let sync = self.options.sync_time;
        let wait = sync + self.a_while(sync * 20);
        self.after(wait, Event::Database(Step::Commit(number)));
    }

    fn commit(&mut self, number: u64) {
        let Some(Open { requester, append, .. }) = self.database.open.remove(&number) else { return };
        let incarnations =
            self.hosts.get(requester.host).is_some_and(|host| host.incarnation == Some(requester.incarnation));
        // A dead server's transaction may be rolled back.
        if incarnations || self.rng.chance(1, 2) {
            for entry in &append.entries {
                self.put_entry(entry);
            }
            self.notify_followers(requester, false);
            let ticket = append.ticket;
            let lost = Input::AppendFailed { ticket, error: AppendError::Unknown("no answer".to_owned()) };
            self.answer(requester, Input::Persisted { ticket }, lost);
        }
        for step in std::mem::take(&mut self.database.waiting) {
            self.database(step);
        }
    }

    fn put_entry(&mut self, entry: &LogEntry) {
        let (index, last) = (entry.index.0, self.database.kept.last_key_value());
        let (end, term) = last.map_or((0, Term(0)), |(index, last)| (*index, last.term));
        match self.database.kept.get(&index) {
            Some(there) if there == entry => return,
            Some(there) => {
                let text = format!("entry {index} of epoch {} comes where one of {} is", entry.term, there.term);
                return self.violation(text);
            }
            None if index != end + 1 || entry.term < term => {
                let text = format!("entry {index} of epoch {} follows entry {end} of epoch {term}", entry.term);
                return self.violation(text);
            }
            None => {}
        }
        self.database.kept.insert(index, entry.clone());
        self.database.log.insert(index, entry.clone());
    }

    /// Notifies the other servers of new entries or a released lease. Notifications may be lost.
    fn notify_followers(&mut self, by: Requester, is_free: bool) {
        let incarnations: Vec<usize> = self.hosts.iter().filter_map(|host| host.incarnation).collect();
        for incarnation in incarnations.into_iter().filter(|incarnation| *incarnation != by.incarnation) {
            if !self.rng.chance(1, 5) {
                let wait = self.way();
                let news = Input::Lease(LeaseInput::News { is_free });
                self.after(wait, Event::Process(incarnation, ProcessEvent::Inputs(vec![news])));
            }
        }
    }

    /// Stores a snapshot, if it is newer than the stored one and its sender still holds the lease.
    pub(super) fn put_snapshot_in_database(&mut self, requester: Requester, meta: SnapshotMeta, bytes: Vec<u8>) {
        let is_its = self.database.row.as_ref().is_some_and(|row| row.holder == requester && row.epoch == meta.term.0);
        let is_newer = self.database.snapshot.as_ref().is_none_or(|(held, _)| held.index < meta.index);
        if is_its && is_newer && self.database.kept.contains_key(&meta.index.0) {
            self.database.snapshot = Some((meta, bytes));
        }
    }

    /// Deletes log entries up to `up_to`, but only those that the snapshot covers.
    pub(super) fn prune_database(&mut self, up_to: Index) {
        let held = self.database.snapshot.as_ref().map_or(0, |(meta, _)| meta.index.0);
        self.database.log = self.database.log.split_off(&(up_to.0.min(held) + 1));
    }
}

/// Returns the input that a replica gets when its request times out.
fn lost(what: LeaseOutput) -> Input {
    Input::Lease(match what {
        LeaseOutput::Claim { .. } => LeaseInput::Claimed { began: Instant::ZERO, claim: Claim::Failed },
        LeaseOutput::Release { .. } => LeaseInput::Released,
        LeaseOutput::Read { .. } | LeaseOutput::RememberIndex(_) | LeaseOutput::RememberTimeline(_) => {
            LeaseInput::NotRead
        }
    })
}
