//! The inputs, outputs and notices specific to the raft engine, its durable state, and the trait of its on-disk log.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::time::Instant;
use crate::consensus::{self, AppendError, LogEntry, SnapshotMeta};
use crate::state::State;
use crate::wire::raft::{DiskStatus, RaftMessage};

/// An input specific to the raft engine.
#[derive(Clone, Debug)]
pub enum Input {
    /// Messages of other replicas, in the order in which they came.
    Messages(Vec<RaftMessage>),
    /// The given replica is unreachable, and the last messages to it were lost.
    Unreachable(ReplicaId),
    /// The transfer requested by [`Notice::SendSnapshot`] has ended.
    SnapshotSent {
        /// Recipient of the snapshot.
        to: ReplicaId,
        /// Whether the recipient accepted the snapshot.
        ok: bool,
    },
    /// A whole snapshot came, with the message that announced it. Ignored when this replica is past it.
    SnapshotReceived {
        /// The snapshot message, which carries the index, term and members.
        message: Box<RaftMessage>,
        /// State contained in the snapshot.
        state: Arc<State>,
    },
    /// Bootstraps the group with these voters; the list must be the same on each. Ignored unless the replica is empty.
    Bootstrap(Vec<ReplicaId>),
    /// Changes the membership. Answered with [`consensus::Notice::Resolved`]; an invalid change resolves as
    /// [`consensus::Resolution::Rejected`].
    ChangeMember {
        /// ID that identifies the change in the answer.
        id: CallId,
        /// The change to make.
        change: MemberChange,
    },
    /// The set of members unfit to lead has changed, or the local disk has become full or free.
    Disks(Disks),
    /// The link to this replica has ended or begun, so the process behind it may be another.
    LinkChanged(ReplicaId),
    /// Another server knows that this replica has stored the committed entry with this index.
    Acknowledged(Index),
    /// An earlier process received [`Notice::LostEntries`] with this index, and the log has not been repaired since.
    LostEntries(Index),
    /// A part of a snapshot has been synced, so an [`Output::Install`] in flight is making progress.
    SnapshotSynced,
    /// A new reading of the local disk.
    Space(DiskStatus),
    /// The snapshot requested by [`consensus::Output::WriteSnapshot`] was abandoned for lack of space.
    SnapshotDidNotFit {
        /// The last index it would have held.
        index: Index,
    },
    /// An earlier process left the marker of an [`Output::MarkSecrets`].
    SecretsMarked,
    /// The answer to [`Output::Read`].
    Read(Result<Vec<LogEntry>, String>),
}

impl From<Input> for consensus::Input {
    fn from(input: Input) -> consensus::Input {
        consensus::Input::Raft(input)
    }
}

/// The members that are unfit to lead, because they are low on disk space or accept what other members refuse.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disks {
    /// Members that lead only if no other can. May include this replica.
    pub short: BTreeSet<ReplicaId>,
    /// Whether the local disk is too full to accept a leader's entries. The replica falls behind until space is freed.
    pub(crate) is_full: bool,
    /// Free space that a leader's entries must leave for a snapshot of the state that they lead to. 0 if the group has
    /// no majority without this replica.
    pub(crate) snapshot_reserve_bytes: u64,
}

/// A change of one member. The new configuration is entered by joint consensus (Raft dissertation 4.3), so that any of
/// these is safe at any time; a second one is rejected while one is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member that receives the log but has no vote.
    AddLearner(ReplicaId),
    /// A learner gets a vote; rejected while it is too far behind.
    Promote(ReplicaId),
    /// Removes a member. The last voter cannot be removed.
    Remove(ReplicaId),
    /// A voter is replaced by a learner that is caught up, in one step.
    Replace {
        /// The voter to remove.
        old: ReplicaId,
        /// The learner to promote.
        new: ReplicaId,
    },
}

/// An output specific to the raft engine.
#[derive(Clone, Debug)]
pub enum Output {
    /// Write to the log and sync once, then answer with [`consensus::Input::Persisted`].
    Persist(Persist),
    /// Write and sync this snapshot, drop the whole log and restart it after the snapshot, then answer with
    /// [`consensus::Input::Persisted`]. The old state is never read again.
    Install {
        /// Ticket that identifies the request in its answer.
        ticket: u64,
        /// Log position and membership of the snapshot.
        meta: SnapshotMeta,
        /// State contained in the snapshot.
        state: Arc<State>,
        /// Hard state to write to the new, empty log as part of the same request.
        hard_state: HardState,
    },
    /// A log line that describes a step of an election or a leadership transfer.
    Step(String),
    /// Record durably, before any later output is performed, that the disk may have readable secrets at this index.
    MarkSecrets(Index),
    /// Call [`Log::erase`] with this index, up to which the log is compacted, then remove the markers up to it.
    EraseSecrets(Index),
    /// Call [`Log::read`] for these entries, which are durable, then answer with `Input::Read`.
    Read(RangeInclusive<Index>),
}

impl From<Output> for consensus::Output {
    fn from(output: Output) -> consensus::Output {
        consensus::Output::Raft(output)
    }
}

/// Data that must be durable before the ticket is answered.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Persist {
    /// Ticket that identifies the request in its answer.
    pub ticket: u64,
    /// Entries to append; they overwrite what is at their indexes and after.
    pub entries: Vec<LogEntry>,
    /// Term, vote and commit index, when they changed.
    pub hard_state: Option<HardState>,
}

/// The state that a replica must persist in addition to its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term seen.
    pub(crate) term: Term,
    /// Replica voted for in this term, or 0 for none.
    pub(crate) vote: ReplicaId,
    /// The highest index known to be committed.
    pub(crate) commit: Index,
}

/// A notice specific to the raft engine.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    /// A message to send to another replica. Appends to one recipient keep their order, and other messages may overtake
    /// them. One that cannot be sent is dropped and reported with [`Input::Unreachable`].
    Send(Box<RaftMessage>),
    /// A snapshot to send in chunks to a replica that is too far behind, one at a time per recipient.
    SendSnapshot {
        /// The snapshot message, which carries the index, term and members.
        message: Box<RaftMessage>,
        /// State at the snapshot's index.
        state: Arc<State>,
    },
    /// Each member's replication progress. The leader of a multi-member group reports it about once a second, and when
    /// a member becomes active or inactive.
    Progress(Vec<Progress>),
    /// This replica has lost acknowledged entries, at least up to this index, and does not vote. `None` reports that
    /// its log is repaired.
    LostEntries(Option<Index>),
    /// A sync is overdue: it took longer than [`consensus::Limits::stalled_sync`], or on a leader much longer than those
    /// of its followers. A leader hands over for it (R8.4).
    DiskStalled {
        /// Time that the sync has taken so far.
        took: Duration,
    },
    /// A snapshot is due but does not fit on the disk (`true`), or that is no longer so.
    SnapshotPostponed(bool),
}

impl From<Notice> for consensus::Notice {
    fn from(notice: Notice) -> consensus::Notice {
        consensus::Notice::Raft(notice)
    }
}

/// A member's replication progress, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// ID of the member.
    pub replica: ReplicaId,
    /// The last entry known to be on its disk.
    pub(crate) matched: Index,
    /// Time of the member's last message, or `None` if there has been none during this leadership.
    pub(crate) heard: Option<Instant>,
    /// Whether the member is receiving a snapshot.
    pub snapshot: bool,
}

/// The log on a disk, as the consensus thread uses it. Blocking; every call is synced when it returns.
pub trait Log {
    /// Appends the entries and stores the hard state, with one sync.
    ///
    /// # Errors
    /// Returns the I/O error with its path, and what is known about the log's state afterwards.
    fn persist(&mut self, what: &Persist) -> Result<(), AppendError>;

    /// Reads entries for a follower that lags.
    ///
    /// # Errors
    /// The entries are gone or damaged, or this log cannot be read back. The follower then gets a snapshot.
    fn read(&mut self, _range: RangeInclusive<Index>) -> Result<Vec<LogEntry>, String> {
        Err("this log cannot be read back".to_owned())
    }

    /// Drops entries up to an index.
    ///
    /// # Errors
    /// Returns the I/O error with its path. The log must not be used again in this process.
    fn compact(&mut self, up_to: Index) -> Result<(), String>;

    /// Removes from the disk the bytes of the entries up to an index, which [`Log::compact`] has dropped. Returns
    /// `false` if the disk has no room for that. The default suits a log whose compaction leaves no bytes.
    ///
    /// # Errors
    /// As [`Log::compact`].
    fn erase(&mut self, _up_to: Index) -> Result<bool, String> {
        Ok(true)
    }

    /// Drops all entries and stores `hard_state`, restarting the log after a snapshot that is already on disk.
    ///
    /// # Errors
    /// As [`Log::compact`].
    fn begin_anew(&mut self, hard_state: HardState) -> Result<(), String>;
}
