//! The error type of the client.
//!
//! The variants of [`Error`] say what happened. [`Error::class`] says what that means for the caller, according to the
//! table in [`crate::wire::class`].

use std::fmt;

pub use crate::wire::class::Class;
use crate::wire::class::client::cause_of_unknown_outcome;
use crate::wire::class::{ErrorKind, OUTCOME_UNKNOWN};

/// The session ID and sequence number that identify a write. They are needed to ask for the write's outcome later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The ID of the session.
    pub session: u64,
    /// The number of the write in the session.
    pub sequence: u64,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {}, write {}", self.session, self.sequence)
    }
}

/// The reason why a call has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// No connection could be established. Nothing was sent.
    Connect {
        /// The address that the client tried to reach.
        address: String,
        /// The error text of the system or of the TLS library.
        cause: String,
    },
    /// The connection broke before any byte of the request was written. It is safe to retry.
    NotSent(String),
    /// The connection broke after bytes of a request that changes nothing were written.
    Broken(String),
    /// The server answered with an error.
    Answered {
        /// The meaning of the error.
        class: Class,
        /// The server's error text.
        text: String,
    },
    /// No reply arrived before the deadline.
    Deadline {
        /// Whether bytes of the request were written.
        sent: bool,
    },
    /// The server sent bytes that are not a valid reply to this request.
    Malformed(String),
    /// A write may or may not have been carried out, and waiting will not settle it.
    OutcomeUnknown {
        /// The write's session ID and sequence number, if it was made in a session. See
        /// [`crate::client::Session::outcome`].
        place: Option<Place>,
        /// The error that left the outcome unknown.
        cause: Box<Error>,
    },
    /// The client cannot work because the system provides no thread or no random numbers.
    System(String),
}

impl Error {
    /// Creates an error from a server's error text, and derives its class from the text.
    pub fn answered(text: impl Into<String>) -> Error {
        let text = text.into();
        Error::Answered { class: Class::of_text(&text), text }
    }

    /// Returns the class of the error, which says what it means for the caller.
    pub fn class(&self) -> Class {
        match self {
            Error::Connect { .. } | Error::NotSent(_) | Error::Deadline { sent: false } | Error::System(_) => {
                Class::NotSent
            }
            Error::Broken(_) | Error::Deadline { sent: true } | Error::Malformed(_) => Class::Broken,
            Error::Answered { class, .. } => *class,
            Error::OutcomeUnknown { .. } => Class::OutcomeUnknown,
        }
    }

    /// Returns whether the error belongs to a write that may or may not have been carried out.
    pub fn is_outcome_unknown(&self) -> bool {
        self.class() == Class::OutcomeUnknown
    }

    /// Returns the session and the number of a write whose outcome is unknown, if it was made in a session.
    pub fn place(&self) -> Option<Place> {
        match self {
            Error::OutcomeUnknown { place, .. } => *place,
            _ => None,
        }
    }

    /// Returns the server's error text if the server refused the request for good.
    pub fn refusal(&self) -> Option<&str> {
        match self {
            Error::Answered { class: Class::Refused, text } => Some(text),
            _ => None,
        }
    }

    /// Returns the server's error text, whatever its class.
    pub fn answer(&self) -> Option<&str> {
        match self {
            Error::Answered { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Whether the cause may pass, so that a caller who can wait should repeat a call that is safe to repeat.
    pub(crate) fn may_pass(&self) -> bool {
        self.class().may_try_again(true) || self.kind() == ErrorKind::SiteUnreachable
    }

    /// Returns the kind of the server's error, or [`ErrorKind::Other`] if no server has answered.
    pub(crate) fn kind(&self) -> ErrorKind {
        self.answer().map_or(ErrorKind::Other, ErrorKind::of_reply)
    }

    /// Returns whether the server has closed a connection without TLS before its first byte.
    #[cfg(feature = "server")]
    pub(crate) fn is_plaintext_refused(&self) -> bool {
        match self {
            Error::NotSent(cause) | Error::Broken(cause) => {
                crate::wire::class::client::says_plaintext_is_refused(cause)
            }
            Error::OutcomeUnknown { cause, .. } => cause.is_plaintext_refused(),
            _ => false,
        }
    }

    /// Converts the error of a write that cannot be retried: if the write may have been applied, the result is
    /// [`Error::OutcomeUnknown`].
    pub(crate) fn of_write(self, place: Option<Place>) -> Error {
        match self {
            Error::OutcomeUnknown { cause, place: known } => Error::OutcomeUnknown { place: place.or(known), cause },
            error if error.class().surely_not_applied() => error,
            error => Error::OutcomeUnknown { place, cause: Box::new(error) },
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Connect { address, cause } => write!(f, "cannot reach {address}: {cause}"),
            Error::NotSent(cause) => write!(f, "connection broke before the request was sent: {cause}"),
            Error::Broken(cause) => write!(f, "connection broke before the answer: {cause}"),
            Error::Answered { text, .. } | Error::System(text) => f.write_str(text),
            Error::Deadline { sent: false } => f.write_str("no connection in time"),
            Error::Deadline { sent: true } => f.write_str("no answer in time"),
            Error::Malformed(what) => write!(f, "answer cannot be read: {what}"),
            Error::OutcomeUnknown { place, cause } => {
                write!(f, "{OUTCOME_UNKNOWN}: {}", cause_of_unknown_outcome(&cause.to_string()))?;
                place.map_or(Ok(()), |place| write!(f, " ({place})"))
            }
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::OutcomeUnknown { cause, .. } => Some(&**cause),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // R2.11, R2.12: the type, the text and the place of a write whose outcome nobody knows.
    #[test]
    fn an_unknown_outcome_names_its_place_and_its_cause_once() {
        let place = Place { session: 12, sequence: 3 };
        let error = Error::Broken("reset".to_owned()).of_write(Some(place));
        assert_eq!(
            error.to_string(),
            "outcome unknown: connection broke before the answer: reset (session 12, write 3)"
        );
        assert_eq!((error.class(), error.place()), (Class::OutcomeUnknown, Some(place)));
        let reported = Error::answered("rpc error: outcome unknown: the leader was lost").of_write(None);
        assert_eq!(reported.to_string(), "outcome unknown: the leader was lost");
        assert!(reported.is_outcome_unknown() && std::error::Error::source(&reported).is_some());
        for sure in [
            Error::NotSent(String::new()),
            Error::Deadline { sent: false },
            Error::answered("Permission denied"),
            Error::answered("No cluster leader"),
        ] {
            assert_eq!(sure.clone().of_write(Some(place)), sure);
        }
        for unsure in [
            Error::Deadline { sent: true },
            Error::Malformed(String::new()),
            Error::answered("leadership lost while committing log"),
        ] {
            assert!(unsure.of_write(None).is_outcome_unknown());
        }
    }
}
