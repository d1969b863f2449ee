//! Makes the simulated database lose the end of its log, and models the checks and files by which servers notice.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::consensus::Input;
use crate::consensus::lease::history::{Memory, Position, floor_after_loss};
use crate::consensus::lease::io::{Input as LeaseInput, Output as LeaseOutput};
use crate::sim::context::SimContext;
use crate::sim::host::machine::HostNumber;
use crate::sim::mutants::fault::Mutant;
use crate::wire::raft::Timeline;

use super::Database;

/// Maximum number of entries lost at once.
const LOST_MAX: u64 = 60;

/// The table `history`, and the servers' files about the database.
#[derive(Debug, Default)]
pub(super) struct Losses {
    count: u64,
    promotions: u64,
    floor: u64,
    /// The highest API index that each host has stored.
    seen: BTreeMap<HostNumber, u64>,
    /// The last entry of the current log that each host is known to have applied.
    applied: BTreeMap<HostNumber, u64>,
}

impl Database {
    /// Whether the log has lost an entry.
    pub(super) fn has_lost(&self, last: Position) -> bool {
        let next = self.log.range(last.index.0..).next();
        last.is_lost(next.map(|(_, entry)| Position::of(entry.index, entry.term, &entry.data)))
    }
}

impl SimContext {
    /// Whether the database has ever lost entries.
    pub(in crate::sim) fn has_lost_entries(&self) -> bool {
        self.database.losses.count > 0
    }

    /// Returns the first input of a host's replica, if the host has stored an index.
    pub(in crate::sim) fn recall(&self, host: HostNumber) -> Option<Input> {
        let memory = Memory { index: *self.database.losses.seen.get(&host)?, ..Memory::default() };
        Some(Input::Lease(LeaseInput::Recalled(memory)))
    }

    /// Performs a request that concerns the data directory. Returns `false` for any other.
    pub(super) fn remember(&mut self, host: HostNumber, what: LeaseOutput) -> bool {
        let forgets = self.options.fault == Some(Mutant::ReuseIndexes);
        match what {
            LeaseOutput::RememberIndex(index) if !forgets => drop(self.database.losses.seen.insert(host, index)),
            LeaseOutput::RememberIndex(_) | LeaseOutput::RememberTimeline(_) => {}
            LeaseOutput::Claim { last, .. } if !self.database.has_lost(last) => {
                self.database.losses.applied.insert(host, last.index.0);
                return false;
            }
            _ => return false,
        }
        true
    }

    /// Runs the checks that precede a claim. Returns `None` if the log has lost the entry `last`.
    pub(super) fn survey(&mut self, last: Position, lost: u64) -> Option<LeaseInput> {
        self.record_loss(lost);
        let Losses { promotions, floor, .. } = self.database.losses;
        let timeline = Some(Timeline { system: 1, number: promotions + 1 });
        (!self.database.has_lost(last)).then_some(LeaseInput::Surveyed { timeline, floor })
    }

    /// Raises the floor above an index that a server reports as lost.
    pub(super) fn record_loss(&mut self, lost: u64) {
        if lost > self.database.losses.floor {
            self.raise_floor(lost);
        }
    }

    fn raise_floor(&mut self, lost: u64) {
        if !self.fault(Mutant::ReuseIndexes, 100) {
            // The database's clock is that of no host.
            let micros = self.wall(self.hosts.len()).unix_nanos().unsigned_abs() / 1_000;
            self.database.losses.floor = self.database.losses.floor.max(floor_after_loss(micros, lost));
        }
    }

    /// Drops the last entries, with the epochs, the snapshot and the transactions that followed them.
    pub(super) fn lose_end_of_log(&mut self) {
        let end = self.database.kept.last_key_value().map_or(0, |(index, _)| *index);
        // The entries by which the servers became members stay, since the simulated servers have no key ring to show.
        let settled = self.database.kept.values().filter(|entry| entry.kind != 0).map(|entry| entry.index.0 + 10).max();
        let last = end.saturating_sub(1 + self.rng.below(LOST_MAX)).max(settled.unwrap_or(end));
        if last >= end {
            return;
        }
        self.inject("ends of the log lost");
        self.record_fault(Duration::from_secs(10));
        self.oracle.truncate(last);
        let database = &mut self.database;
        let lost = database.kept.split_off(&(last + 1));
        database.log = database.kept.clone();
        database.snapshot.take_if(|(meta, _)| meta.index.0 > last);
        database.last_epoch = database.kept.get(&last).map_or(0, |entry| entry.term.0);
        if database.row.as_ref().is_none_or(|row| row.epoch != database.last_epoch) {
            (database.row, database.noted) = (None, None);
        }
        // Without a promotion, only a server that has seen a lost entry can tell. Each of them may lead next.
        let (servers, losses) = (self.options.servers, &mut database.losses);
        let have_all_seen = (0..servers).all(|host| losses.applied.get(&host).is_some_and(|at| lost.contains_key(at)));
        losses.applied.clear();
        losses.count += 1;
        // A floor is rolled back with the log, which the model leaves out: only the first loss goes without a promotion.
        if !have_all_seen || losses.count > 1 {
            losses.promotions += 1;
            self.raise_floor(0);
        }
        let aborted = std::mem::take(&mut self.database.open).into_values();
        let again: Vec<_> = aborted.map(|open| super::Step::Append(open.requester, open.append)).collect();
        for step in again.into_iter().chain(std::mem::take(&mut self.database.waiting)) {
            self.database(step);
        }
    }
}
