//! The inputs and outputs between a lease replica and the database that holds its lease and log.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{Index, ReplicaId, Term};
use crate::base::time::Instant;
use crate::consensus::{LogEntry, SnapshotMeta};
use crate::state::State;
use crate::wire::raft::Timeline;

use super::history::{Fault, Memory, Position};

/// Kind of an entry that lists the members instead of changing the state.
pub(crate) const MEMBERS: u8 = 1;

/// Timing of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTimes {
    /// Time for which a claim is valid.
    pub(crate) duration: Duration,
    /// Interval between renewals, or between a standby's claims.
    pub(crate) refresh: Duration,
}

/// Number of [`LeaseTimes::news_gap`] intervals in one refresh interval.
const NEWS_GAP_PARTS: u32 = 50;

impl LeaseTimes {
    /// Returns the minimum interval at which followers are notified of new entries and read them.
    pub(crate) fn news_gap(self) -> Duration {
        self.refresh / NEWS_GAP_PARTS
    }

    /// Returns the interval at which a server that has released the lease asks who holds it now.
    pub(crate) fn successor_gap(self) -> Duration {
        self.refresh / 10
    }
}

impl Default for LeaseTimes {
    fn default() -> LeaseTimes {
        LeaseTimes { duration: Duration::from_secs(10), refresh: Duration::from_secs(1) }
    }
}

/// A request to the database. A claim, a release and a read are each answered exactly once, with no time limit, and
/// made one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Take or renew the lease, or only report its holder.
    Claim {
        /// Whether to take the lease rather than only query it.
        takes: bool,
        /// The replica's last entry. If the database has lost it, the lease is left alone.
        last: Position,
        /// An API index that this server has seen and the log does not reach, or 0. It is recorded first.
        lost: u64,
    },
    /// Give the lease back.
    Release {
        /// Preferred next holder, if any.
        heir: Option<ReplicaId>,
        /// As in a claim.
        lost: u64,
    },
    /// Read the entries that follow `after`.
    Read {
        /// Index of the last entry that this replica has.
        after: Index,
        /// Epoch of that entry, used to check that the database still has it.
        epoch: Term,
        /// Checksum of that entry, unless it came in a snapshot.
        sum: Option<u32>,
    },
    /// Store this API index for the next process, before the state that has it is published. Not answered.
    RememberIndex(u64),
    /// Store this timeline, which another server has seen, and refuse older ones from now on. Not answered.
    RememberTimeline(Timeline),
}

/// A result or notification for a lease replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// The contents of the data directory. This is the first input.
    Recalled(Memory),
    /// The database has passed the checks that precede a claim.
    Surveyed {
        /// The database's timeline, if it tells.
        timeline: Option<Timeline>,
        /// The API index above which the log must continue.
        floor: u64,
    },
    /// The key ring has these keys now. A server gets them from others before it becomes a member.
    KeysLoaded(Vec<String>),
    /// Another server has seen this timeline.
    PeerTimeline(Timeline),
    /// The leader has told this server that it was removed from the cluster.
    Removed,
    /// A claim was answered.
    Claimed {
        /// Time at which the claim started, before the database received it.
        began: Instant,
        /// Result of the claim.
        claim: Claim,
    },
    /// The release has completed, or its outcome is unknown.
    Released,
    /// Entries were read.
    Read {
        /// Time at which the read started.
        began: Instant,
        /// Consecutive entries that directly follow the requested index.
        entries: Vec<LogEntry>,
        /// Whether the read reached the end of the log.
        is_end: bool,
    },
    /// The requested entries have been compacted; this snapshot covers them.
    Snapshot(SnapshotMeta, Arc<State>),
    /// The read failed.
    NotRead,
    /// The replica's last entry is missing from the database or differs: the database has lost confirmed writes.
    Replaced,
    /// Another process has written to the log or released the lease.
    News {
        /// Whether the holder released the lease.
        is_free: bool,
    },
    /// The server has seen that its lease has ended, and has stopped serving as leader.
    StoodDown,
}

/// Result of a claim on the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// This process has the lease.
    Held(Term),
    /// Another process has it, or had it last.
    Others {
        /// Epoch of the lease.
        epoch: Term,
        /// Replica ID of the holder.
        replica: ReplicaId,
        /// Address of the holder.
        address: String,
        /// Whether the lease is unexpired by the database's clock.
        is_valid: bool,
        /// End of the lease by that clock, in any unit. Each renewal changes it.
        expiry: u64,
    },
    /// The lease has never been held, and this process did not ask to take it.
    Nobody,
    /// The database did not answer, or refused.
    Failed,
    /// The database must not be used. The lease was left alone.
    Unusable(Fault),
    /// The database has lost the replica's last entry. The lease was left alone.
    Replaced,
}
