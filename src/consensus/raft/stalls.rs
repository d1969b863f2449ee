//! Times the replica's syncs, and acts on one that does not finish (R8.4).
//!
//! There are three limits. A leader hands over after [`OVERTAKEN_MAX`] if its followers have stored what it has not,
//! because any of them would serve better. Any replica counts as stalled after `stalled_sync`, and ends the process
//! after [`STALLS_TO_END`] times that. A single-member group is exempt, since no other replica could lead.

use std::time::Duration;

use raft::StateRole;

use super::{RaftReplica, io};
use crate::base::time::Instant;

/// Time for which a leader's sync may lag behind those of a majority, in addition to twice the time that a commit takes.
/// If all disks are slow, commits are slow too, and the leader stays.
const OVERTAKEN_MAX: Duration = Duration::from_millis(1500);

/// A sync that lasts this many times `stalled_sync` ends the process.
const STALLS_TO_END: u32 = 3;

/// Gap between two checks that indicates a stall of the whole process, including the writing thread. Normally checks
/// are at most one tick apart.
const PROCESS_STALL: Duration = Duration::from_secs(1);

/// The timing of the sync in flight, and of recent ones.
#[derive(Default)]
pub(super) struct SyncTimer {
    in_flight: Option<Sync>,
    /// The recent sync time of this replica's own disk, for timeouts. Followers and new leaders have no `commit_time`.
    usual: Duration,
    /// On a leader: the time from append to commit of the entry that was measured last. It reflects the disks
    /// of a majority. An allowance based on `usual` would grow with a disk that degrades gradually.
    commit_time: Duration,
    /// Index of the entry that is being measured, and the time of its append.
    measured: Option<(u64, Instant)>,
    /// Time of the last call to [`RaftReplica::watch_disk`].
    checked_at: Option<Instant>,
}

struct Sync {
    since: Instant,
    /// Time since which a majority of other members has stored entries that wait for this sync.
    overtaken_since: Option<Instant>,
    is_stalled: bool,
}

impl SyncTimer {
    pub(super) fn begin(&mut self, now: Instant) {
        self.in_flight = Some(Sync { since: now, overtaken_since: None, is_stalled: false });
    }

    /// Like [`SyncTimer::begin`], unless the timer runs already.
    pub(super) fn begin_once(&mut self, now: Instant) {
        if self.in_flight.is_none() {
            self.begin(now);
        }
    }

    pub(super) fn end(&mut self, now: Instant) {
        if let Some(sync) = self.in_flight.take() {
            self.usual = now.since(sync.since).max(self.usual / 2);
        }
    }

    /// Starts measuring the commit of the entry at `index`, unless another one is being measured.
    pub(super) fn on_append(&mut self, now: Instant, index: u64) {
        self.measured.get_or_insert((index, now));
    }

    /// Returns the duration of the slowest recent sync. Each later sync halves its weight.
    pub(super) fn usual(&self) -> Duration {
        self.usual
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|sync| sync.is_stalled)
    }

    /// Returns the time at which [`RaftReplica::watch_disk`] must be called, given `stalled_sync`. A leader also calls
    /// it with every tick.
    pub(super) fn poll_timeout(&self, stalled_sync: Duration) -> Option<Instant> {
        let sync = self.in_flight.as_ref()?;
        Some(sync.since + if sync.is_stalled { stalled_sync.saturating_mul(STALLS_TO_END) } else { stalled_sync })
    }
}

impl RaftReplica {
    /// Checks the sync in flight against the limits.
    pub(super) fn watch_disk(&mut self, now: Instant) {
        let since_last = self.disk.timer.checked_at.replace(now).map_or(Duration::ZERO, |last| now.since(last));
        if self.is_alone() {
            return;
        }
        let (raft, timer, limit) = (&self.node.raft, &mut self.disk.timer, self.limits.stalled_sync);
        let leads = raft.state == StateRole::Leader && !raft.prs().is_singleton();
        if let Some((_, since)) = timer.measured.take_if(|(index, _)| !leads || *index <= raft.raft_log.committed) {
            timer.commit_time = now.since(since);
        }
        let Some(sync) = timer.in_flight.as_mut() else { return };
        if since_last >= PROCESS_STALL.max(self.limits.tick * 2) {
            // The process stalled, not the disk.
            sync.since = now.min(sync.since + since_last);
            sync.overtaken_since = None;
        }
        let is_overtaken = leads && raft.raft_log.committed > raft.raft_log.persisted;
        sync.overtaken_since = is_overtaken.then(|| sync.overtaken_since.unwrap_or(now));
        let lags = sync.overtaken_since.is_some_and(|since| now.since(since) >= OVERTAKEN_MAX + timer.commit_time * 2);
        let took = now.since(sync.since);
        if took >= limit.saturating_mul(STALLS_TO_END) {
            let fault = if self.lacks_space() { "had no space for the log" } else { "not finished a sync" };
            self.fail(format!("the disk has {fault} for {} s", took.as_secs()));
        } else if (took >= limit || lags) && !sync.is_stalled {
            sync.is_stalled = true;
            if leads {
                self.resign(now);
            }
            self.applier.notify(io::Notice::DiskStalled { took }.into());
        }
    }
}
