//! The headers that carry a request's session ID and sequence number. Parsing is strict: a write whose sequence number
//! was silently dropped could be applied twice without anybody noticing.
//!
//! Rules: R2.23, R2.25, R2.30.

use crate::api::{Access, Method};
use crate::wire::body::session::{SessionKey, WriteStamp};

use super::query::parse_uint;

/// The session and its key, `ID:KEY`, the key in hexadecimal digits.
pub const SESSION: &str = "X-Holdfast-Session";
/// The write's sequence number.
pub const SEQUENCE: &str = "X-Holdfast-Sequence";
/// The lowest sequence number that the client may still retry; defaults to the write's own.
pub const ACKNOWLEDGED_BELOW: &str = "X-Holdfast-Acknowledged-Below";
/// The minimum index that a read must reflect.
pub const SEEN: &str = "X-Holdfast-Seen";

/// Session fields that are added to a call's arguments.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SessionFields {
    /// The write's session ID and sequence number.
    pub stamp: Option<WriteStamp>,
    /// The minimum index that a read must reflect.
    pub seen: Option<u64>,
}

/// A session's ID and the key that proves ownership.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SessionCredentials {
    /// The session's ID.
    pub(super) id: u64,
    /// The session's key.
    pub(super) key: SessionKey,
}

/// The parsed session headers of a request.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SessionHeaders {
    /// [`SESSION`].
    pub(super) owner: Option<SessionCredentials>,
    sequence: Option<u64>,
    acknowledged_below: Option<u64>,
    seen: Option<u64>,
}

impl SessionHeaders {
    /// Parses the session headers. Errors never quote a value, which might be a key in the wrong header.
    ///
    /// # Errors
    /// The name of the invalid header and its expected form.
    pub(super) fn read(headers: &[(String, String)]) -> Result<SessionHeaders, String> {
        Ok(SessionHeaders {
            owner: one(headers, SESSION, "ID:KEY, a number and 32 hexadecimal digits", owner)?,
            sequence: one(headers, SEQUENCE, "a number from 1 on", |text| number(text).filter(|number| *number > 0))?,
            acknowledged_below: one(headers, ACKNOWLEDGED_BELOW, "a number", number)?,
            seen: one(headers, SEEN, "a number", number)?,
        })
    }

    /// Converts the headers to the session fields for a call of `method`.
    ///
    /// # Errors
    /// A required header is missing, or the method does not accept one that is present.
    pub(super) fn marks(self, method: &Method) -> Result<SessionFields, String> {
        let seen = match method.access {
            Access::Read | Access::LocalRegion => self.seen,
            // A write sees all that was written before it.
            Access::Write => None,
            Access::Local | Access::AnyServer if self.seen.is_some() => return Err(not_taken(SEEN, method.name)),
            Access::Local | Access::AnyServer => None,
        };
        if !method.takes_stamp() {
            self.refuse_stamp(method.name, method.row().of_session)?;
            return Ok(SessionFields { stamp: None, seen });
        }
        let stamp = match (self.owner, self.sequence) {
            (Some(SessionCredentials { id, key }), Some(sequence)) => {
                let acknowledged_below = self.acknowledged_below.unwrap_or(sequence);
                if acknowledged_below > sequence {
                    return Err(format!("{ACKNOWLEDGED_BELOW} is above {SEQUENCE}"));
                }
                Some(WriteStamp { id, key, sequence, acknowledged_below })
            }
            (None, None) if self.acknowledged_below.is_none() => None,
            (Some(_), None) => return Err(format!("{SEQUENCE} is missing beside {SESSION}")),
            (None, Some(_)) => return Err(format!("{SESSION} is missing beside {SEQUENCE}")),
            (None, None) => return Err(format!("{SESSION} and {SEQUENCE} are missing beside {ACKNOWLEDGED_BELOW}")),
        };
        Ok(SessionFields { stamp, seen })
    }

    /// Checks that no session header is present, for a method that accepts none.
    ///
    /// # Errors
    /// A message that names the first header found.
    pub(super) fn refuse_all(&self, name: &str) -> Result<(), String> {
        self.refuse_stamp(name, false)?;
        if self.seen.is_some() { Err(not_taken(SEEN, name)) } else { Ok(()) }
    }

    fn refuse_stamp(&self, name: &str, takes_owner: bool) -> Result<(), String> {
        for (header, there) in [
            (SESSION, self.owner.is_some() && !takes_owner),
            (SEQUENCE, self.sequence.is_some()),
            (ACKNOWLEDGED_BELOW, self.acknowledged_below.is_some()),
        ] {
            if there {
                return Err(not_taken(header, name));
            }
        }
        Ok(())
    }
}

fn not_taken(header: &str, name: &str) -> String {
    format!("{header} is not taken by {name}")
}

/// Parses a header that may appear at most once.
fn one<T>(
    headers: &[(String, String)],
    name: &str,
    wanted: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    let mut values = headers.iter().filter(|(held, _)| held.eq_ignore_ascii_case(name)).map(|(_, value)| value);
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(format!("{name} is there twice"));
    }
    read(value.trim()).map(Some).ok_or_else(|| format!("{name} is malformed: it has to be {wanted}"))
}

fn number(text: &str) -> Option<u64> {
    parse_uint(text).ok()
}

fn owner(text: &str) -> Option<SessionCredentials> {
    let (id, key) = text.split_once(':')?;
    let id = number(id).filter(|id| *id > 0)?;
    Some(SessionCredentials { id, key: SessionKey::from_hex(key)? })
}
