//! Leader election and log replication as a sans-IO state machine.
//!
//! A [`Replica`] takes proposals, timeouts and the results of writes. It outputs entries to write, applied entries and
//! leadership changes. It uses no connection, file or clock. Two engines implement it: [`raft`], and a [`lease`] in a
//! database.

pub(crate) mod applier;
pub(crate) mod driver;
pub(crate) mod engine;
pub(crate) mod lease;
pub(crate) mod memory;
pub(crate) mod proposals;
pub(crate) mod raft;
mod tail;

use std::fmt;
use std::sync::Arc;

use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::time::{Instant, WallTime};
use crate::state::events::Events;
use crate::state::watch::Touched;
use crate::state::{ApplyResult, State};
use crate::wire::class::ErrorKind;
use crate::wire::entry::Command;
use crate::wire::entry::session::SessionStamp;

pub(crate) use self::applier::background::{SlowEntry, SlowResult};

/// One server's participant in consensus.
pub trait Replica {
    /// Handles an input. The caller must then drain [`Replica::poll_output`].
    fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input);
    /// Returns the next output. Outputs must be performed in order.
    fn poll_output(&mut self) -> Option<Output>;
    /// Returns the time at which [`Input::Timeout`] is next needed.
    fn poll_timeout(&self) -> Option<Instant>;
    /// Returns the current state. Available even before the first [`Output::Publish`].
    fn state(&self) -> Arc<State>;
    /// Returns the leadership that was last reported.
    fn leadership(&self) -> &Leadership;
}

/// A write to be committed to the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// ID that identifies the proposal in [`Notice::Resolved`].
    pub id: CallId,
    /// The writer's session ID and sequence number, if it has a session.
    pub session: Option<SessionStamp>,
    /// Command to apply.
    pub command: Command,
}

/// An input to a replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// Proposals that came together; they share a sync.
    Propose(Vec<Proposal>),
    /// Batches of proposals that had to wait, in order. Each has the time at which it was accepted, which becomes its
    /// timestamp in the log. A lock renewal that arrived in time thus counts, however long a slow disk delays it.
    ProposeSince(Vec<(Instant, Vec<Proposal>)>),
    /// A write request has completed and its data is in the log.
    Persisted {
        /// Ticket of the request.
        ticket: u64,
    },
    /// A write request has failed, or its outcome is unknown. The engine decides what follows.
    AppendFailed {
        /// Ticket of the request.
        ticket: u64,
        /// The kind of failure.
        error: AppendError,
    },
    /// The snapshot requested by [`Output::WriteSnapshot`] is on disk.
    SnapshotWritten {
        /// The last index it holds.
        index: Index,
    },
    /// The answer to [`Output::Apply`].
    Applied(Box<SlowResult>),
    /// Requests a linearizable read. Answered with [`Notice::ReadReady`].
    ReadIndex {
        /// ID that identifies the read in the answer.
        id: CallId,
    },
    /// Transfers leadership. Answered with [`Notice::Resolved`]: `Applied`, at an arbitrary index, once another replica
    /// leads, or `Rejected` on timeout. Nothing is proposed meanwhile.
    Transfer {
        /// ID that identifies the transfer in the answer.
        id: CallId,
        /// The new leader, or `None` for the most up-to-date member.
        to: Option<ReplicaId>,
    },
    /// A deadline may be due.
    Timeout,
    /// The server is shutting down: stop leading and resolve as many proposals as possible.
    Stop,
    /// An input for the raft engine. The lease engine handles membership changes too; other engines ignore the rest.
    Raft(raft::Input),
    /// An input for the lease engine. Other engines ignore it.
    Lease(lease::io::Input),
}

/// The reason why an append failed or has an unknown outcome. Each text names the log and quotes its error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppendError {
    /// Nothing was written. The log remains usable.
    Refused(String),
    /// Nothing was written because the log was unreachable or busy. The same append can be retried.
    Unsent(String),
    /// Nothing was written because another server owns the log.
    Fenced,
    /// The entries may or may not have been written. The log remains usable.
    Unknown(String),
    /// The log is not to be used again in this process.
    Broken(String),
}

impl fmt::Display for AppendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AppendError::Refused(why)
            | AppendError::Unsent(why)
            | AppendError::Unknown(why)
            | AppendError::Broken(why) => f.write_str(why),
            AppendError::Fenced => f.write_str("another server writes the log"),
        }
    }
}

/// An action that a replica requests of its driver.
#[derive(Clone, Debug)]
pub enum Output {
    /// Publish the state, then deliver the notices. The order matters: no reader may wake before it can see the change.
    Publish {
        /// The new state, if entries were applied.
        state: Option<Arc<State>>,
        /// Notices for the server.
        notices: Vec<Notice>,
    },
    /// Write to the end of the log and sync once, then answer with [`Input::Persisted`] or [`Input::AppendFailed`].
    Append(Append),
    /// Write this snapshot to disk in the background, then answer with [`Input::SnapshotWritten`].
    WriteSnapshot(SnapshotMeta, Arc<State>),
    /// Call `SlowEntry::apply` in the background, then answer with its result.
    Apply(Box<SlowEntry>),
    /// The log up to this index is in a snapshot on disk and can be dropped.
    Compact(Index),
    /// An output of the raft engine.
    Raft(raft::Output),
    /// An output of the lease engine.
    Lease(lease::io::Output),
}

/// Entries to append to a single-writer log. Repeating an append has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// Ticket that identifies the request in its answer.
    pub ticket: u64,
    /// Consecutive entries that continue the log without a gap.
    pub entries: Vec<LogEntry>,
}

/// An entry as the log keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the log.
    pub index: Index,
    /// The term it was proposed in.
    pub term: Term,
    /// Engine-specific kind of the entry (raft: 0 normal, 1 and 2 membership).
    pub kind: u8,
    /// The bytes; empty for a barrier of the engine's own.
    pub data: Vec<u8>,
}

/// The log position and membership of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Index of the last entry included.
    pub index: Index,
    /// Term of the last entry included.
    pub(crate) term: Term,
    /// The members with a vote, at that index.
    pub(crate) voters: Vec<ReplicaId>,
    /// The members without a vote, at that index.
    pub(crate) learners: Vec<ReplicaId>,
}

/// A notification from a replica to the server.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    /// Entries up to this index have been applied to the current state.
    Applied {
        /// Log index of the applied entry.
        index: Index,
        /// Keys that the entry changed.
        touched: Touched,
        /// Events that the entry produced.
        events: Events,
    },
    /// The API index exceeds the log index by this much, from the next [`Notice::Applied`] or [`Notice::Installed`] on.
    IndexOffset(u64),
    /// The [`Command::IndexRaise`] that was just applied skipped these API indexes. Lost entries may have had them.
    SkippedIndexes(std::ops::Range<u64>),
    /// A [`Command::DigestMark`] was applied. Holds the state at that entry, for comparison with other replicas.
    Marked {
        /// Index of the mark.
        index: Index,
        /// State at the mark. It shares memory with the current state, and later entries do not change it.
        state: Arc<State>,
    },
    /// A proposal has been resolved.
    Resolved {
        /// ID of the proposal.
        id: CallId,
        /// Outcome of the proposal.
        resolution: Resolution,
    },
    /// This replica's view of the leader, or of the leader's address, has changed.
    Leadership(Leadership),
    /// The membership according to the entries applied here. Every engine reports it at startup and on each change. Key
    /// distribution and leadership transfer use this list.
    Members(Membership),
    /// No other replica can lead before this time, so the leader may serve reads from its own state until then (Raft
    /// dissertation 6.4.1). A single-member group's lease never expires: [`LEASE_FOR_EVER`].
    Lease(Instant),
    /// The answer to [`Input::ReadIndex`]: the published state includes every write committed before the request.
    ReadReady {
        /// ID of the read.
        id: CallId,
        /// False when no leader answered in time.
        ok: bool,
    },
    /// The state was replaced by a snapshot from the leader and has been published. Everything that waits for a change
    /// must be run again (R1.95).
    Installed {
        /// Index of the last entry in the snapshot.
        index: Index,
    },
    /// An entry larger than [`Limits::warn_entry_bytes`] was accepted and should be logged. Nomad's message is
    /// `attempting to apply large raft entry`.
    LargeEntry {
        /// Type of the command, as Nomad names it in `raft_type`.
        kind: &'static str,
        /// Encoded length of the entry.
        bytes: usize,
    },
    /// The current state includes everything committed before this time. Reported by a follower that reads the same log
    /// as the leader.
    Heard(Instant),
    /// The database has stopped answering this replica, or answers again.
    Database {
        /// Whether it answers.
        answers: bool,
    },
    /// The lease replica's view of its database has changed.
    DatabaseStatus(lease::history::DatabaseStatus),
    /// A line for the log, about a fault that the replica works around.
    Warning(String),
    /// Another process has taken this leader's lease. No notice follows; the process must exit and restart.
    Overtaken,
    /// The replica cannot continue because a disk failed or an invariant is broken. No notice follows; the process must
    /// exit.
    Fatal(String),
    /// A notice of the raft engine.
    Raft(raft::Notice),
}

impl Notice {
    /// Whether this notice is the replica's last.
    pub(crate) fn is_last(&self) -> bool {
        matches!(self, Notice::Fatal(_) | Notice::Overtaken)
    }
}

/// Outcome of a proposal.
#[derive(Clone, Debug, PartialEq)]
pub enum Resolution {
    /// Applied.
    Applied {
        /// API index of the entry.
        index: Index,
        /// Result of applying the entry.
        result: ApplyResult,
    },
    /// Not applied, because this replica is not the leader.
    NotLeader,
    /// Not applied, for the given reason (`entry of N bytes is over the limit of M`).
    Rejected(ErrorKind, String),
    /// Leadership was lost between append and commit, so the entry may or may not be applied.
    Unknown,
}

/// A replica's view of the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term.
    pub term: Term,
    /// The leader, when one is known.
    pub leader: Option<ReplicaId>,
    /// The leader's address, from the log or from the lease record. Empty if unknown.
    pub address: String,
    /// Whether this replica is the leader.
    pub is_self: bool,
    /// Whether this replica leads and has applied an entry of its own term, so that its reads are consistent.
    pub ready: bool,
}

/// Expiry time of a lease that never expires.
pub const LEASE_FOR_EVER: Instant = Instant::from_nanos(u64::MAX);

/// The members of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Members with a vote. In a joint configuration, the voters of the new one.
    pub voters: Vec<ReplicaId>,
    /// Members without a vote.
    pub learners: Vec<ReplicaId>,
    /// Voters of the old configuration during joint consensus; otherwise empty.
    pub voters_outgoing: Vec<ReplicaId>,
}

/// The contents of the disk at startup.
#[derive(Clone, Default)]
pub struct Recovered {
    /// The newest whole snapshot, with any `replayed` entries applied to it.
    pub snapshot: Option<(SnapshotMeta, State)>,
    /// The entries of a long Raft log that have been applied already.
    pub replayed: Option<raft::Replayed>,
    /// Entries after the snapshot, or the whole log if there is none.
    pub entries: Vec<LogEntry>,
    /// The last hard state that raft stored.
    pub hard_state: raft::io::HardState,
}

/// Settings of a replica, as plain numbers.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum size of an encoded entry. A larger proposal is rejected.
    pub max_entry_bytes: usize,
    /// Size above which an entry is accepted with a warning (1 MiB, as in Nomad).
    pub warn_entry_bytes: usize,
    /// Entries between snapshots.
    pub snapshot_entries: u64,
    /// Bytes of log between snapshots.
    pub snapshot_bytes: u64,
    /// Length of a raft tick.
    pub tick: std::time::Duration,
    /// Ticks without a leader before an election.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// A sync that takes longer makes a leader step down, while others could lead.
    pub stalled_sync: std::time::Duration,
    /// Proposals that may wait to be resolved; one more is rejected.
    pub max_waiting_proposals: usize,
    /// Encoded bytes of those proposals. More than 64 MiB never wait.
    pub max_waiting_bytes: usize,
}
