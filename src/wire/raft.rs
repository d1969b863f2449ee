//! The server-to-server protocol selected by the raft byte (0x02): handshake and proof of membership, Raft messages,
//! snapshot chunks, and keyring keys.
//!
//! A link is one connection, dialled by the sending server. Messages flow from the dialler to the acceptor and only
//! acknowledgements flow back, so a leader that nobody can dial hears nothing from its followers and steps down (R8.5).
//! Each frame is a length (u32, big-endian) followed by one msgpack array: a tag, then the fields. Raft's own messages
//! are carried field by field and never parsed as protobuf.
//!
//! Structs within a frame are arrays too. Unknown elements at the end of any array are skipped, so a newer build may
//! append fields.

pub(crate) mod disk;
mod fields;
mod frames;
mod tags;

#[cfg(test)]
mod tests;

use crate::wire::body::health::HealthCondition;

pub(crate) use self::disk::DiskStatus;
pub use frames::{Frames, encode};

/// Maximum frame length in bytes: the largest entry plus its header.
pub(crate) const FRAME_BYTES_MAX: usize = 24 * 1024 * 1024;

/// Maximum frame length in bytes before the hello, while the sender is still unidentified.
pub const HELLO_BYTES_MAX: usize = 256 * 1024;

/// Maximum length of a snapshot chunk that a receiver accepts, in bytes.
pub(crate) const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// One frame.
#[derive(Clone, Debug, PartialEq)]
pub enum RaftFrame {
    /// The first frame of both sides: the dialler's, then the answer.
    Hello(Box<Hello>),
    /// Rejection of a hello. The link is closed afterwards.
    Refused {
        /// Reason for the rejection, for the log.
        reason: String,
    },
    /// A message of the raft crate.
    Message(Box<RaftMessage>),
    /// Liveness check. The dialler sends one when the link has been idle, and the acceptor answers with another.
    Beat(Beat),
    /// Starts a snapshot transfer, or resumes it after a lost link. Answered with [`RaftFrame::SnapshotAck`].
    SnapshotBegin {
        /// ID of the transfer. It is the same whenever the same snapshot goes to the same receiver.
        transfer: u64,
        /// Raft's snapshot message, with the snapshot's metadata.
        message: Box<RaftMessage>,
    },
    /// A chunk of a snapshot.
    SnapshotChunk {
        /// ID of the transfer.
        transfer: u64,
        /// Chunk number, starting at 0.
        number: u32,
        /// The chunk, as written by `state::snapshot`.
        bytes: Vec<u8>,
        /// Whether this is the final chunk.
        last: bool,
    },
    /// Acknowledges snapshot chunks and advertises the receiver's window.
    SnapshotAck {
        /// ID of the transfer.
        transfer: u64,
        /// Number of the next expected chunk. All earlier chunks have arrived.
        next: u32,
        /// Maximum number of chunks in flight.
        window: u32,
    },
    /// Reports the outcome of a transfer at the receiver.
    SnapshotDone {
        /// ID of the transfer.
        transfer: u64,
        /// Reason for failure. Empty if the complete snapshot was passed to Raft.
        error: String,
    },
    /// Requests keyring keys that the log refers to and the sender lacks.
    KeysWanted {
        /// IDs of the missing keys.
        key_ids: Vec<String>,
    },
    /// A key file, sent on request or to be stored before its first use (answered with [`RaftFrame::KeyKept`]).
    Key {
        /// ID of the key.
        key_id: String,
        /// The file's bytes. Never logged.
        secret: KeyFile,
    },
    /// Confirms that a key has been written to disk.
    KeyKept {
        /// ID of the key.
        key_id: String,
    },
    /// Proves that the sender belongs to the cluster. Sent only to a server whose hello carried a challenge.
    ///
    /// The dialler sends its proof first, and the answering proof means that it is admitted. A server sends a new proof
    /// when its secrets change.
    Proof {
        /// One 32-byte HMAC-SHA256 over the contents of both hellos for each secret that the sender knows.
        macs: Vec<u8>,
    },
    /// The cluster's secret, for a member; answered with [`RaftFrame::SecretKept`] once it is on disk.
    Secret(Box<SecretFile>),
    /// Confirms that a version of the secret file is on the sender's disk.
    SecretKept {
        /// `SecretFile::number`.
        number: u64,
    },
    /// A piece of the sender's stream of bulk frames.
    Fragment {
        /// The next bytes of the stream, in which frames are encoded as they are on the link itself.
        bytes: Vec<u8>,
        /// Whether to answer with [`RaftFrame::FragmentAck`].
        wants_ack: bool,
    },
    /// Confirms that the oldest unconfirmed fragment with `wants_ack` has arrived.
    FragmentAck,
    /// The callers that wait for locks at the leader.
    LockWaiters {
        /// The leader's term, or 0 if a follower passes its copy on.
        term: u64,
        /// The waiters of all locks, in the order of their arrival.
        waiters: Vec<LockWaiter>,
    },
}

/// The [`RaftMessage::kind`] of an append.
pub(crate) const APPEND: u8 = 3;

impl RaftFrame {
    /// Whether the frame is an append or part of a snapshot. These keep their order, and all others may overtake them.
    pub(crate) fn is_bulk(&self) -> bool {
        match self {
            RaftFrame::Message(message) => message.kind == APPEND,
            RaftFrame::SnapshotBegin { .. } | RaftFrame::SnapshotChunk { .. } | RaftFrame::LockWaiters { .. } => true,
            _ => false,
        }
    }
}

/// The contents of a key file. `Debug` does not print them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyFile(pub Vec<u8>);

impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyFile(..)")
    }
}

/// A member's copy of the cluster secret. All members converge on the same value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecretFile {
    /// Version number; higher is newer. 0 while there is no secret.
    pub(crate) number: u64,
    /// The current secret, which proves cluster membership. Empty if there is none.
    pub secret: KeyFile,
    /// The previous secret, accepted until every member has the current one. Empty if there is none.
    pub(crate) before: KeyFile,
    /// Whether every member has had a secret. From then on, a server without one is not accepted as a member.
    pub(crate) is_strict: bool,
}

/// Configuration values that must be equal on all servers of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// `acl.enabled`
    pub acl_enabled: bool,
    /// `variables.max_size`, bytes.
    pub variables_max_bytes: u64,
    /// `locks.min_ttl`, milliseconds.
    pub locks_min_ttl_ms: u64,
    /// `consul.namespace`; empty for the default.
    pub consul_namespace: String,
    /// `consul.max_value_size`, bytes.
    pub consul_max_value_bytes: u64,
    /// Whether `consul.default_policy` is `allow`.
    pub consul_allows: bool,
}

/// The handshake message, which identifies the sender.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hello {
    /// Protocol version. A different version is refused.
    pub version: u64,
    /// ID of the sender's cluster. Empty if it has not joined one yet.
    pub cluster_id: String,
    /// Identity and addresses of the sender.
    pub server: ServerHello,
    /// The sender's `bootstrap_expect` setting.
    pub bootstrap_expect: u64,
    /// Sorted IDs of the servers that the sender has committed to bootstrap with. Empty until it has (R8.30).
    pub founders: Vec<String>,
    /// Other servers of the sender's region that it knows. Addresses spread through this field.
    pub known: Vec<ServerHello>,
    /// Other regions that the sender knows, with the addresses of their servers.
    pub regions: Vec<(String, Vec<String>)>,
    /// Whether the sender was removed from the Raft configuration and asks not to be added again.
    pub removed: bool,
    /// Random challenge for [`RaftFrame::Proof`].
    pub challenge: KeyFile,
    /// The sender's cluster-wide settings.
    pub rules: Option<Rules>,
    /// Tag of the newest log command that the sender can apply.
    pub newest_command: u64,
    /// The entries that the sender knows other servers to have stored.
    pub acknowledged: Vec<Acknowledged>,
    /// The servers that the sender has been linked to at its present address.
    pub met: Vec<MetServer>,
    /// Always true. The field keeps the positions of those after it.
    pub takes_fragments: bool,
    /// The sender's effective `limits.memory`.
    pub memory_bytes: u64,
    /// Always true, because version 0.1.4 sends no [`RaftFrame::LockWaiters`] otherwise.
    pub takes_lock_waiters: bool,
    /// Whether the sender has dialled an address that it only remembers, and that its configuration does not name.
    pub is_guessing: bool,
    /// The sender's latest addresses; empty if it has never moved.
    pub addresses: Vec<String>,
}

/// A caller that waits for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockWaiter {
    /// A hash of the lock's namespace and path.
    pub(crate) lock: u64,
    /// A hash that identifies the caller.
    pub(crate) id: u64,
}

/// A server that another has been linked to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetServer {
    /// The server's ID.
    pub id: String,
    /// The server's RPC address at that time. Empty if it is withheld.
    pub(crate) rpc_addr: String,
}

/// The newest committed entry that a server is known to have stored. A server whose log ends before it has lost data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Acknowledged {
    /// The server's Raft ID.
    pub replica: u64,
    /// Index of the entry.
    pub index: u64,
}

/// A server's identity and addresses, as exchanged in the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerHello {
    /// A UUID.
    pub id: String,
    /// The server's Raft ID.
    pub replica: u64,
    /// Name without the region.
    pub name: String,
    /// The region.
    pub region: String,
    /// The server's datacenter.
    pub datacenter: String,
    /// Advertised RPC address, as `host:port`.
    pub(crate) rpc_addr: String,
    /// Advertised HTTP address, as `host:port`.
    pub(crate) http_addr: String,
    /// The server's build version.
    pub(crate) build: String,
    /// Start of the server's process, in nanoseconds since the Unix epoch on its own clock. It tells two processes
    /// apart, and says nothing about their order.
    pub(crate) since: i64,
}

/// A server's periodic status report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Beat {
    /// Sequence number set by the dialler. An answer echoes it, and an unsolicited beat carries 0.
    pub(crate) number: u64,
    /// The sender's current term.
    pub(crate) term: u64,
    /// Index of the last entry that the sender applied.
    pub(crate) applied: u64,
    /// Index of the last entry in the sender's log.
    pub last_index: u64,
    /// Raft ID of the leader that the sender knows, or 0.
    pub leader: u64,
    /// Whether the sender is about to shut down.
    pub(crate) leaving: bool,
    /// The index at which `digest` was taken; 0 for none.
    pub(crate) digest_index: u64,
    /// Digests of the sender's state tables at `digest_index`.
    pub digest: Vec<u8>,
    /// The sender's free disk space. `None` if unknown.
    pub disk: Option<DiskStatus>,
    /// The sender's health conditions.
    pub conditions: Vec<HealthCondition>,
    /// The sender's wall clock, in nanoseconds since the Unix epoch.
    pub(crate) wall: i64,
    /// The newest timeline of the database that the sender knows. `None` without a database.
    pub(crate) timeline: Option<Timeline>,
    /// Raft IDs of the servers that the sender, as the leader, does not add because their memory limit is too low.
    pub(crate) too_small: Vec<u64>,
    /// The least memory limit that those servers need, in bytes; 0 if there are none.
    pub(crate) needed_memory_bytes: u64,
    /// Whether the sender's state is old, or may be, so that relays should prefer another server.
    pub(crate) is_behind: bool,
    /// Together with `leaving`: whether the sender asks the leader to remove it.
    pub(crate) gives_up_vote: bool,
}

/// A line of succession of PostgreSQL servers. The promotion of a standby starts the next timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// The system identifier, which a primary shares with its standbys. A dump and `pg_upgrade` lead to a new one.
    pub(crate) system: u64,
    /// The timeline ID.
    pub(crate) number: u64,
}

impl Timeline {
    /// Whether `other` has superseded this timeline. Timelines of different systems are not comparable.
    pub(crate) fn is_before(self, other: Timeline) -> bool {
        self.system == other.system && self.number < other.number
    }
}

/// A message of the raft crate, field by field (`eraftpb.Message` without what is deprecated).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftMessage {
    /// `MessageType` by number.
    pub kind: u8,
    /// Receiver.
    pub to: u64,
    /// Sender.
    pub from: u64,
    /// Term.
    pub term: u64,
    /// Term of the entry at `index`.
    pub log_term: u64,
    /// An index; what it means depends on the kind.
    pub index: u64,
    /// Entries.
    pub entries: Vec<RaftEntry>,
    /// Commit index.
    pub commit: u64,
    /// Term of the entry at the commit index.
    pub commit_term: u64,
    /// Snapshot metadata, in a snapshot message.
    pub snapshot: Option<SnapshotPosition>,
    /// `request_snapshot`.
    pub request_snapshot: u64,
    /// Whether the request was rejected.
    pub reject: bool,
    /// Index at which the rejecting server's log may match.
    pub reject_hint: u64,
    /// Opaque to the receiver.
    pub context: Vec<u8>,
    /// Priority of a candidate.
    pub priority: i64,
}

/// An entry of the log on the wire.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftEntry {
    /// `EntryType` by number.
    pub kind: u8,
    /// Term.
    pub term: u64,
    /// Index.
    pub index: u64,
    /// The bytes.
    pub data: Vec<u8>,
}

/// A snapshot's log position and the membership at that position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotPosition {
    /// Index of the last entry in the snapshot.
    pub index: u64,
    /// Term of the last entry in the snapshot.
    pub(crate) term: u64,
    /// Voting members.
    pub(crate) voters: Vec<u64>,
    /// Non-voting members.
    pub(crate) learners: Vec<u64>,
    /// Voters of the outgoing configuration, during a joint configuration.
    pub(crate) voters_outgoing: Vec<u64>,
    /// Outgoing voters that become learners.
    pub(crate) learners_next: Vec<u64>,
    /// Whether Raft leaves the joint configuration automatically.
    pub(crate) auto_leave: bool,
}
