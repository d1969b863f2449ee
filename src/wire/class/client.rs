//! Classifies errors for the client library and the commands.
//!
//! The client's released error type has no field for a kind, and Nomad sends none, so clients look up every text here.

use super::kind::{ErrorKind, without_position};
use super::{MatchAt, NO_LEADER, NOT_READY, OUTCOME_UNKNOWN, without_prefixes};

/// Errors that clients tell apart more finely than servers do.
const DETAILS: &[(&str, MatchAt, ErrorKind)] = &[
    ("Permission denied: a relay ", MatchAt::Start, ErrorKind::NotLocal),
    (NOT_READY, MatchAt::Whole, ErrorKind::NoLeader),
    ("invalid path ", MatchAt::Anywhere, ErrorKind::InvalidPath),
    ("ACL support disabled", MatchAt::End, ErrorKind::AclDisabled),
    ("expiration time cannot be more than", MatchAt::Anywhere, ErrorKind::TokenTtlTooLong),
    ("UUID must be 36 characters", MatchAt::Anywhere, ErrorKind::InvalidUuid),
    ("TTL must be", MatchAt::Anywhere, ErrorKind::InvalidTtl),
    ("variable doesn't exist", MatchAt::End, ErrorKind::NotLocked),
    ("variable doesn't hold a lock", MatchAt::End, ErrorKind::NotLocked),
    // The refusal of a streaming method.
    ("Unknown rpc method: ", MatchAt::Anywhere, ErrorKind::UnknownMethod),
    ("root key in use", MatchAt::Start, ErrorKind::KeyInUse),
    ("client should resubscribe", MatchAt::End, ErrorKind::SubscriptionClosed),
];

impl ErrorKind {
    /// Returns the kind of an error that a client has received.
    pub(crate) fn of_reply(text: &str) -> ErrorKind {
        let bare = without_position(without_prefixes(text));
        let detail = DETAILS.iter().find(|(part, at, _)| at.finds(part, bare));
        detail.map_or_else(|| ErrorKind::of_foreign(text), |(.., kind)| *kind)
    }
}

/// Error text for a server that closes a plaintext connection without sending anything.
pub(crate) const CLOSED_PLAIN: &str =
    "the server closed the connection without a word: it may want TLS, or have too many connections";

/// Returns whether the cause of a client's error is [`CLOSED_PLAIN`].
#[cfg(feature = "server")]
pub(crate) fn says_plaintext_is_refused(cause: &str) -> bool {
    cause == CLOSED_PLAIN
}

/// The reason why a client cannot use a server that accepts its TCP connection.
#[cfg(feature = "server")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeFault {
    /// The port has another protocol, or no TLS.
    Protocol,
    /// The server's certificate is for another name.
    ServerName,
    /// The server's certificate is invalid in another way.
    ServerCertificate,
    /// The server demands a client certificate, or rejects it.
    ClientCertificate,
}

#[cfg(feature = "server")]
impl HandshakeFault {
    /// Finds the fault in the cause of a failed connection, which may list several servers.
    pub(crate) fn of(cause: &str) -> Option<HandshakeFault> {
        let faults = [
            ("it speaks ", HandshakeFault::Protocol),
            ("when TLS began", HandshakeFault::Protocol),
            ("lacks the expected name", HandshakeFault::ServerName),
            ("invalid peer certificate", HandshakeFault::ServerCertificate),
            ("client certificate", HandshakeFault::ClientCertificate),
        ];
        faults.into_iter().find(|(part, _)| cause.contains(part)).map(|(_, fault)| fault)
    }
}

/// Returns whether the server closes the connection after this error, because it could not understand the request.
pub(crate) fn closes_connection(text: &str) -> bool {
    text.starts_with("rpc: ")
}

/// Returns whether the server that was called, and not one behind it, says that it has no leader.
pub(crate) fn says_first_hop_has_no_leader(text: &str) -> bool {
    text == NO_LEADER
}

/// Returns the cause that an error gives for an unknown outcome.
pub(crate) fn cause_of_unknown_outcome(text: &str) -> &str {
    let bare = without_prefixes(text);
    bare.strip_prefix(OUTCOME_UNKNOWN).map_or(bare, |rest| rest.trim_start_matches([':', ' ']))
}

/// Returns a server's error text for display: without the status code, and without the header of a list that holds a
/// single error.
#[cfg(feature = "server")]
pub(crate) fn display_text(text: &str) -> &str {
    let text = super::split_status(text).map_or(text, |(_, rest)| rest);
    text.strip_prefix(super::LIST_OF_ONE).unwrap_or(text).trim_end()
}

/// The start of the reason that a node agent publishes for an instance in maintenance.
#[cfg(feature = "server")]
pub(crate) const IN_MAINTENANCE: &str = "in maintenance";

/// Whether a failing instance has this reason because it is in maintenance.
#[cfg(feature = "server")]
pub(crate) fn says_maintenance(reason: &str) -> bool {
    reason.strip_prefix(IN_MAINTENANCE).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
}

/// Whether the reason for an instance's status is the drain of its node.
#[cfg(feature = "server")]
pub(crate) fn says_drained(reason: &str) -> bool {
    reason.starts_with("the node was drained")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_have_the_same_kind_after_a_hop() {
        for (text, kind) in [
            ("Permission denied", ErrorKind::Denied),
            ("invalid scheduler algorithm: Permission denied", ErrorKind::Malformed),
            ("RPC Error:: 403,Permission denied: a relay accepts this command only from", ErrorKind::NotLocal),
            ("RPC Error:: 400,write 2: invalid path \"signed token\"", ErrorKind::InvalidPath),
            ("acl token lookup failed: index error: UUID must be 36 characters", ErrorKind::InvalidUuid),
            ("RPC Error:: 400,ACL support disabled", ErrorKind::AclDisabled),
            (NOT_READY, ErrorKind::NoLeader),
        ] {
            assert_eq!([text, &format!("rpc error: {text}")].map(ErrorKind::of_reply), [kind; 2], "{text}");
        }
    }
}
