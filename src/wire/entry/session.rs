//! Log representation of client sessions: the session ID and sequence number of a write, and the body of Session.Open.

use std::sync::Arc;

use crate::wire::body::session::SessionKey;
use crate::wire::msgpack::{Decoder, Encoder, Result};
use crate::wire_structs;

use super::skip_fields;

/// Session ID and sequence number of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionStamp {
    /// The session's id.
    pub session: u64,
    /// Sequence number of the write within the session.
    pub sequence: u64,
    /// The client has received the reply to every write below this sequence number and will not retry them.
    pub acknowledged_below: u64,
    /// Instructions for building the reply from the result, opaque except to the handlers. Empty if the request itself
    /// is enough.
    pub finish: Arc<[u8]>,
    /// Whether a refusal is left unrecorded, because the caller waits and the same write will be proposed again.
    pub forgets_refusal: bool,
}

/// Number of fields that every version has.
const FIRST_FIELDS: usize = 3;
/// Number of fields that this version knows.
const FIELDS: usize = 5;

impl SessionStamp {
    /// Encodes the stamp as an array.
    pub(super) fn encode(&self, e: &mut Encoder) {
        let short = self.finish.is_empty() && !self.forgets_refusal;
        e.array(if short { FIRST_FIELDS } else { FIELDS });
        e.u64(self.session);
        e.u64(self.sequence);
        e.u64(self.acknowledged_below);
        if !short {
            e.bytes(&self.finish);
            e.bool(self.forgets_refusal);
        }
    }

    /// Decodes a stamp or nil. Skips fields after the known ones.
    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<Option<SessionStamp>> {
        let Some(len) = d.array()? else { return Ok(None) };
        if len < FIRST_FIELDS {
            return Err(d.error("the session lacks a field"));
        }
        let (session, sequence, acknowledged_below) = (d.u64()?, d.u64()?, d.u64()?);
        let (finish, forgets_refusal, known) =
            if len >= FIELDS { (d.bytes()?.into(), d.bool()?, FIELDS) } else { (Arc::default(), false, FIRST_FIELDS) };
        skip_fields(d, len - known)?;
        Ok(Some(SessionStamp { session, sequence, acknowledged_below, finish, forgets_refusal }))
    }
}

wire_structs! {
    /// Parameters of a new session. The session's ID is the index of the entry.
    pub struct SessionOpen {
        /// Secret that the owner presents to use the session.
        key: SessionKey = "k",
        /// Nanoseconds of inactivity after which the session expires.
        ttl: i64 = "t",
        /// Human-readable name of the client.
        name: String = "n",
        /// ID of the server that opened the session for its own use; empty for a client's session.
        server_id: String = "s",
        /// The session's owner: the accessor of the token that opened it or, without a token, a node or an address.
        /// Empty if unknown.
        accessor_id: String = "a",
    }
}
