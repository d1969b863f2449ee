//! Classifies errors by what they mean to the caller: the call had no effect, or its outcome is unknown.
//!
//! The client library, forwarding servers and relays share this table. A server sends the class in a field of the reply
//! header to peers that have shown that they know it ([`crate::wire::body::session`]). If the field is missing, as in
//! replies from Nomad, the class is derived from the error text. holdfast-protocol(7) documents the classes for client
//! authors, and the manual's tests check it against this table. Rules: R2.1 to R2.13, R2.38.

pub(crate) mod client;
mod kind;
#[cfg(feature = "server")]
pub(crate) mod server;

pub(crate) use self::kind::ErrorKind;
#[cfg(feature = "server")]
pub(crate) use self::kind::{ErrorCode, unknown_method, without_position};

use crate::base::words::words;

words! {
    /// The class of a failed call.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Class {
        /// The request was not sent, or no server acted on any part of it. It is safe to retry.
        NotSent = "not-sent",
        /// The connection broke, or the reply was invalid, after part of the request had been sent.
        Broken = "broken",
        /// The server is not the leader, or is not ready yet. Nothing was appended.
        NotLeader = "not-leader",
        /// The write was appended, but leadership was lost before it was committed. It may still be applied.
        LeadershipLost = "leadership-lost",
        /// The call was bound to a leadership that has ended. It had no effect.
        StaleBinding = "stale-binding",
        /// The session has expired or never existed. This attempt had no effect.
        SessionExpired = "session-expired",
        /// The call was refused permanently. It had no effect.
        Refused = "refused",
        /// The write may or may not have been applied, and waiting will not reveal which.
        OutcomeUnknown = "outcome-unknown",
    }
    /// Returns the name used on the wire, in metrics and in JSON.
    pub fn word;
    fn from_word;
}

/// Begins the text of every error whose outcome is unknown.
pub(crate) const OUTCOME_UNKNOWN: &str = "outcome unknown";

/// Error text for a write in an expired session.
pub(crate) const SESSION_EXPIRED: &str = "session expired";

/// Error text for a write that would hand out a secret in a session whose key may be in a backup. No attempt of the write
/// was applied. Released programs take the text for [`SESSION_EXPIRED`].
pub(crate) const SESSION_OUTDATED: &str =
    "session expired: it is older than the conversion of secrets, and nothing was written";

/// Returns whether an error says that no attempt of a write was applied, and that it needs a new session.
pub(crate) fn says_session_is_outdated(text: &str) -> bool {
    without_prefixes(text) == SESSION_OUTDATED
}

/// Part of the error text for a write in a session that cannot store another reply.
pub(crate) const SESSION_FULL: &str = "unacknowledged answers";

/// Returns whether an error says that a write was not applied because its session cannot store another result.
pub(crate) fn says_session_is_full(text: &str) -> bool {
    let rest = without_prefixes(text).strip_prefix("session ").and_then(|rest| rest.split_once(" has "));
    rest.is_some_and(|(id, rest)| id.parse::<u64>().is_ok() && rest.contains(SESSION_FULL))
}

/// Error text for state that outlived the leadership it was bound to.
pub(crate) const STALE_BINDING: &str = "stale binding";

/// Error text of a server that knows no leader, or is not the leader itself.
pub(crate) const NO_LEADER: &str = "No cluster leader";
/// The start of the error for a linked site that does not answer, and Consul's text for a name that no site has.
pub(crate) const SITE_UNREACHABLE: &str = "Remote DC has no server currently reachable";
pub(crate) const NO_PATH_TO_DATACENTER: &str = "No path to datacenter";
/// The error for any other call to a linked site.
pub(crate) const STAYS_IN_SITE: &str =
    "only calls on the catalog, health, keys and variables cross a link, and none in a session or as a stream";
/// Error text of a server whose enrolment is revoked. It ends like [`NO_LEADER`], so that callers try another server.
#[cfg(feature = "server")]
pub(crate) const SERVER_REVOKED: &str = "this server's enrolment is revoked: No cluster leader";
/// Start of the error for a key that may not have a certificate.
pub(crate) const NOT_ENROLLED: &str = "not enrolled";

/// Error text for a caller that lacks a permission. Nomad's clients compare it exactly.
pub(crate) const PERMISSION_DENIED: &str = "Permission denied";
/// The denial of an unknown or expired token behind Consul's routes. Consul's clients look for the first words.
pub(crate) const ACL_NOT_FOUND: &str = "ACL not found: Permission denied";

/// Error text of a leader that has not caught up.
pub(crate) const NOT_READY: &str = "Not ready to serve consistent reads";

/// Error text for a write whose leader lost leadership before committing it (R1.71).
pub(crate) const LEADERSHIP_LOST: &str = "leadership lost while committing log";

/// Error text for a key that does not match the session.
pub(crate) const WRONG_SESSION_KEY: &str = "session key is wrong";

/// Error text for a heartbeat whose leader wrote it but could no longer reset the node's timer.
pub(crate) const HEARTBEAT_NOT_RESET: &str = "failed to reset heartbeat since server is not leader";

/// The prefix that each hop, and some layers in between, add to an error (R1.77, R2.38).
const PREFIX: &str = "rpc error: ";

/// The start of an error that has an HTTP status.
const CODED: &str = "RPC Error:: ";

/// The start of a list of errors that has a single entry.
const LIST_OF_ONE: &str = "1 error occurred:\n\t* ";

/// Known error texts of holdfast and Nomad, each with the position to match and its class.
const TEXTS: [(&str, MatchAt, Class); 18] = [
    (OUTCOME_UNKNOWN, MatchAt::Start, Class::OutcomeUnknown),
    (SESSION_EXPIRED, MatchAt::Start, Class::SessionExpired),
    (STALE_BINDING, MatchAt::Start, Class::StaleBinding),
    (LEADERSHIP_LOST, MatchAt::End, Class::LeadershipLost),
    ("raft is already shutdown", MatchAt::End, Class::LeadershipLost),
    (HEARTBEAT_NOT_RESET, MatchAt::End, Class::LeadershipLost),
    (NO_LEADER, MatchAt::End, Class::NotLeader),
    (NOT_READY, MatchAt::End, Class::NotLeader),
    ("node is not the leader", MatchAt::End, Class::NotLeader),
    ("leadership transfer in progress", MatchAt::End, Class::NotLeader),
    ("failed to get conn", MatchAt::Start, Class::NotSent),
    ("lead thread didn't get connection", MatchAt::End, Class::NotSent),
    ("timed out enqueuing operation", MatchAt::End, Class::Refused),
    // From a Nomad server that forwarded the call and lost the upstream connection.
    ("EOF", MatchAt::Whole, Class::Broken),
    ("unexpected EOF", MatchAt::Whole, Class::Broken),
    ("stream closed", MatchAt::Whole, Class::Broken),
    ("session shutdown", MatchAt::Whole, Class::Broken),
    ("connection reset by peer", MatchAt::End, Class::Broken),
];

/// The part of an error that a known text must match.
#[derive(Clone, Copy)]
enum MatchAt {
    Start,
    End,
    Whole,
    Anywhere,
}

impl MatchAt {
    fn finds(self, known: &str, text: &str) -> bool {
        match self {
            MatchAt::Start => text.starts_with(known),
            MatchAt::End => text.ends_with(known),
            MatchAt::Whole => text == known,
            MatchAt::Anywhere => text.contains(known),
        }
    }
}

impl Class {
    /// Classifies a server's error by the class name in `word` or, if that is unknown, by its text.
    pub fn of(word: &str, text: &str) -> Class {
        Class::from_word(word).unwrap_or_else(|| Class::of_text(text))
    }

    /// Classifies a server's error by its text alone, ignoring the prefixes that hops added.
    pub fn of_text(text: &str) -> Class {
        let bare = without_prefixes(text);
        // An error about a request's content may end with its caller's input.
        let may_quote = ErrorKind::of_stored(text) == ErrorKind::Malformed
            || matches!(split_status(without_hops(text)), Some((400 | 404, _)));
        let found =
            TEXTS.iter().find(|(known, at, _)| at.finds(known, bare) && (!may_quote || bare.starts_with(known)));
        found.map_or(Class::Refused, |(_, _, class)| *class)
    }

    /// Classifies a handler's stored error. Apart from a few fixed texts it is a refusal, even if it quotes caller
    /// input that looks like another error.
    pub fn of_handler(text: &str) -> Class {
        match text {
            SESSION_EXPIRED => Class::SessionExpired,
            HEARTBEAT_NOT_RESET => Class::LeadershipLost,
            text if text.starts_with(OUTCOME_UNKNOWN) => Class::OutcomeUnknown,
            _ => Class::Refused,
        }
    }

    /// Whether the call surely changed nothing, so that making it again cannot do it twice.
    pub fn surely_not_applied(self) -> bool {
        !matches!(self, Class::Broken | Class::LeadershipLost | Class::OutcomeUnknown)
    }

    /// Whether a retry is safe and may succeed. `repeatable` means that the call is a read or a write within a session;
    /// any other write is retried only if it certainly had no effect.
    pub fn may_try_again(self, repeatable: bool) -> bool {
        match self {
            Class::NotSent | Class::NotLeader => true,
            Class::Broken | Class::LeadershipLost => repeatable,
            Class::StaleBinding | Class::SessionExpired | Class::Refused | Class::OutcomeUnknown => false,
        }
    }
}

impl std::fmt::Display for Class {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.word())
    }
}

/// Strips the prefixes that hops added to an error.
pub(crate) fn without_hops(text: &str) -> &str {
    text.trim_start_matches(PREFIX)
}

/// Strips the prefixes that hops added to an error, and the status code of a coded error.
pub(crate) fn without_prefixes(text: &str) -> &str {
    let bare = without_hops(text);
    bare.strip_prefix(CODED).and_then(|coded| coded.split_once(',')).map_or(bare, |(_, text)| text)
}

/// Returns an error with an HTTP status in its text, as `structs.NewErrRPCCoded` of Nomad writes it.
#[cfg(feature = "server")]
pub(crate) fn with_status(status: u16, text: impl std::fmt::Display) -> String {
    format!("{CODED}{status},{text}")
}

/// Splits an error that begins with a status into that status and its text.
pub(crate) fn split_status(text: &str) -> Option<(u16, &str)> {
    let (status, rest) = text.strip_prefix(CODED)?.split_once(',')?;
    Some((status.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    // R2.5, R2.6, R2.10, R2.12, R2.13, R2.28, R2.38
    #[test]
    fn a_text_gives_the_same_class_however_many_hops_it_came() {
        for (text, class) in [
            ("No cluster leader", Class::NotLeader),
            ("node is not the leader", Class::NotLeader),
            ("Not ready to serve consistent reads", Class::NotLeader),
            ("leadership transfer in progress", Class::NotLeader),
            ("leadership lost while committing log", Class::LeadershipLost),
            ("raft is already shutdown", Class::LeadershipLost),
            ("failed to reset heartbeat since server is not leader", Class::LeadershipLost),
            ("failed to get conn: connection refused", Class::NotSent),
            ("lead thread didn't get connection", Class::NotSent),
            ("outcome unknown: the leader was lost after the write was sent", Class::OutcomeUnknown),
            ("session expired", Class::SessionExpired),
            ("stale binding: the leader that began this leads no longer", Class::StaleBinding),
            ("EOF", Class::Broken),
            ("read tcp 10.0.0.1:4647->10.0.0.2:4647: read: connection reset by peer", Class::Broken),
            ("policy ends within a block: unexpected EOF", Class::Refused),
            ("Permission denied", Class::Refused),
            ("RPC Error:: 400,cannot find policy No cluster leader", Class::Refused),
            ("invalid scheduler algorithm: No cluster leader", Class::Refused),
            ("variable \"No cluster leader\" has no items", Class::Refused),
            ("the text outcome unknown is somewhere in it", Class::Refused),
            ("timed out enqueuing operation", Class::Refused),
            ("", Class::Refused),
        ] {
            for hops in 0..3 {
                let error = format!("{}{text}", PREFIX.repeat(hops));
                assert_eq!(Class::of_text(&error), class, "{error}");
                assert_eq!(Class::of("", &error), class, "{error}");
                assert_eq!(Class::of("no-such-class", &error), class, "{error}");
                // The class that a server names outranks the text.
                assert_eq!(Class::of("refused", &error), Class::Refused, "{error}");
            }
        }
        assert_eq!(Class::of_text("RPC Error:: 503,No cluster leader"), Class::NotLeader);
    }

    #[test]
    fn handler_errors_classify_as_refused_except_known_texts() {
        assert_eq!(Class::of_handler("No cluster leader"), Class::Refused);
        assert_eq!(Class::of_handler("session expired"), Class::SessionExpired);
        assert_eq!(Class::of_handler("outcome unknown: its answer is lost"), Class::OutcomeUnknown);
        assert_eq!(Class::of_handler(HEARTBEAT_NOT_RESET), Class::LeadershipLost);
    }

    #[test]
    fn class_names_round_trip() {
        for class in Class::ALL {
            assert_eq!(Class::from_word(class.word()), Some(class));
        }
        assert_eq!(Class::from_word(""), None);
    }

    // R2.1, R2.5, R2.6, R3.10
    #[test]
    fn retry_is_allowed_only_for_safe_classes() {
        for (class, plain_write, repeatable) in [
            (Class::NotSent, true, true),
            (Class::Broken, false, true),
            (Class::NotLeader, true, true),
            (Class::LeadershipLost, false, true),
            (Class::StaleBinding, false, false),
            (Class::SessionExpired, false, false),
            (Class::Refused, false, false),
            (Class::OutcomeUnknown, false, false),
        ] {
            assert_eq!((class.may_try_again(false), class.may_try_again(true)), (plain_write, repeatable), "{class}");
            assert!(class.surely_not_applied() || !plain_write, "{class}");
        }
    }
}
