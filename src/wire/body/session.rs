//! Client sessions: the fields that identify a write, and the methods that open, renew and close a session.
//!
//! A session gives writes exactly-once semantics (Raft dissertation, 6.3; rules R2.22 to R2.32). Its ID is the index of
//! the entry that opened it. Each write has a sequence number. A client that gets no reply resends the write with the
//! same number to any server; it is applied at most once, and a repeat gets the original reply.
//!
//! Sequence numbers start at 1. Each new write has a higher number than all earlier ones, and a repeat has the same
//! number and body. `AcknowledgedBelow` is the lowest number still unanswered: stored replies below it are dropped, and
//! a write below it is refused permanently. A session expires once its TTL has passed without activity, both in log
//! time and, from there on, on the leader's own clock. holdfast-protocol(7) documents this for client authors.
//!
//! Any request body may contain two fields, which peers that do not know them skip:
//!
//! - [`STAMP`], a [`WriteStamp`] map, in a write;
//! - [`SEEN`], a number, in a read: the reply must reflect at least the writes up to this index.

use crate::wire::msgpack::{Bytes, Decoder, Encoder, Msg, Result};
use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};

/// Name of the field that holds a write's session ID and sequence number.
pub const STAMP: &str = "HoldfastStamp";

/// Name of the field that marks a write of which an earlier attempt, with the same stamp, may still arrive.
pub(crate) const RESENT: &str = "HoldfastResent";

/// Name of the field that holds the lowest index that a read must reflect (R2.30).
pub const SEEN: &str = "HoldfastSeen";

/// Bytes of a session's key.
pub const KEY_BYTES: usize = 16;

/// The longest name of a session, bytes.
pub const MAX_NAME_BYTES: usize = 128;

/// The secret of [`KEY_BYTES`] bytes that proves ownership of a session. `Debug` does not print it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SessionKey(pub Vec<u8>);

// The client-only build has these methods but not the `hex` crate.
impl SessionKey {
    /// Returns the key in lower-case hexadecimal, the form used in headers and files.
    pub fn to_hex(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Parses a key of exactly [`KEY_BYTES`] bytes from hexadecimal, in either case.
    pub fn from_hex(text: &str) -> Option<SessionKey> {
        let digits: Vec<u32> = text.chars().map(|c| c.to_digit(16)).collect::<Option<_>>()?;
        if digits.len() != 2 * KEY_BYTES {
            return None;
        }
        let byte = |[high, low]: &[u32; 2]| u8::try_from(high << 4 | low).ok();
        digits.as_chunks().0.iter().map(byte).collect::<Option<_>>().map(SessionKey)
    }
}

impl std::fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SessionKey")
    }
}

impl Eq for WriteStamp {}

impl Msg for SessionKey {
    fn encode(&self, e: &mut Encoder) {
        e.bytes(&self.0);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        Bytes::decode(d).map(|bytes| SessionKey(bytes.0))
    }
}

wire_structs! {
    /// The session ID and sequence number of a write.
    pub struct WriteStamp {
        /// ID of the session.
        id: u64 = "ID",
        /// The key from Session.Open, without which nobody can write in the session.
        key: SessionKey = "Key",
        /// The number of the write; from 1, and higher than that of every earlier one.
        sequence: u64 = "Sequence",
        /// Every write below this number was answered, and will not be asked for again.
        acknowledged_below: u64 = "AcknowledgedBelow",
    }
    /// Arguments of Session.Open.
    pub struct SessionOpenRequest {
        /// Nanoseconds without any sign of life after which the session is over; 0 for the default.
        ttl: i64 = "TTL",
        /// Human-readable name of the client.
        name: String = "Name",
        /// The id of the server whose own session it is; empty for a client's.
        server_id: String = "ServerID",
        /// Ignored.
        cluster_id: String = "ClusterID",
        /// For a server's session: the secret that the leader gave this server when admitting it.
        pass: SessionKey = "Pass",
        ..write: WriteRequest,
    }
    /// The reply of Session.Open and of Session.KeepAlive.
    pub struct SessionReply {
        /// ID of the session.
        id: u64 = "ID",
        /// The session's key; empty in the reply of Session.KeepAlive.
        key: SessionKey = "Key",
        /// Nanoseconds.
        ttl: i64 = "TTL",
        ..meta: WriteMeta,
    }
    /// Arguments of Session.KeepAlive and of Session.Close; the latter answers with the index alone.
    pub struct SessionRequest {
        /// ID of the session.
        id: u64 = "ID",
        /// The session's key.
        key: SessionKey = "Key",
        ..write: WriteRequest,
    }
    /// Arguments of Session.Outcome, which reports the outcome of a write whose reply was lost (R2.12).
    pub struct SessionOutcomeRequest {
        /// ID of the session.
        id: u64 = "ID",
        /// The session's key.
        key: SessionKey = "Key",
        /// The number of the write.
        sequence: u64 = "Sequence",
        ..query: QueryOptions,
    }
    /// The reply of Session.Outcome. A write that was not applied when this was answered may still be, as long as a
    /// copy of it is under way; once the session is closed or over it never will.
    pub struct SessionOutcomeReply {
        /// `applied`, `refused`, `not-applied`, `acknowledged` (it was answered, and is forgotten) or `expired`.
        outcome: String = "Outcome",
        /// The index of its entry, when it is known.
        write_index: u64 = "WriteIndex",
        /// Reason for the refusal.
        error: String = "Error",
        ..meta: QueryMeta,
    }
    /// One session, as operators see it. Its key is never shown.
    pub struct SessionStub {
        /// ID of the session: the index at which it was opened.
        id: u64 = "ID",
        /// Human-readable name of the client.
        name: String = "Name",
        /// The server whose own session it is; empty for a client's.
        server_id: String = "ServerID",
        /// Accessor of the token that opened it, or `client:` and a node's ID; empty without ACLs.
        accessor_id: String = "AccessorID",
        /// Nanoseconds.
        ttl: i64 = "TTL",
        /// Nanoseconds since the Unix epoch.
        opened: i64 = "Opened",
        /// Nanoseconds since the Unix epoch.
        deadline: i64 = "Deadline",
        /// Every write below this number was answered.
        acknowledged_below: u64 = "AcknowledgedBelow",
        /// Replies that are kept.
        replies: u64 = "Replies",
        /// Total size of the stored replies, in bytes.
        reply_bytes: u64 = "ReplyBytes",
    }
    /// The reply of Session.List.
    pub struct SessionListReply {
        /// By id.
        sessions: Vec<SessionStub> = "Sessions",
        ..meta: QueryMeta,
    }
}
