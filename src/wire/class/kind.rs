//! The kind of an error, by which servers choose an HTTP status, an audit line and their health.
//!
//! An error's text may quote its caller, so whoever makes an error states its kind, and servers pass it on beside the
//! text. Only stored results, and errors that arrive without a kind, are looked up here.

use crate::base::words::words;

use super::{
    ACL_NOT_FOUND, Class, MatchAt, NO_LEADER, NO_PATH_TO_DATACENTER, NOT_ENROLLED, OUTCOME_UNKNOWN, PERMISSION_DENIED,
    SITE_UNREACHABLE, STAYS_IN_SITE, WRONG_SESSION_KEY, without_prefixes,
};

words! {
    /// The cause of an error, as far as any decision depends on it.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum ErrorKind {
        /// Any other cause.
        #[default]
        Other = "other",
        /// The input is malformed, and the text has no status because it must stay Nomad's.
        Malformed = "malformed",
        /// The caller lacks a permission.
        Denied = "denied",
        /// The token does not exist. Only Nomad says so.
        UnknownToken = "unknown-token",
        /// The token has expired.
        ExpiredToken = "expired-token",
        /// The token is neither a UUID nor in the form of a signed identity.
        MalformedToken = "malformed-token",
        /// The signed identity is invalid.
        InvalidIdentity = "invalid-identity",
        /// The key does not belong to the client session.
        WrongSessionKey = "wrong-session-key",
        /// A relay accepts the command only from its own machine.
        NotLocal = "not-local",
        /// The servers run without ACLs.
        AclDisabled = "acl-disabled",
        /// A new token would live longer than the servers allow.
        TokenTtlTooLong = "token-ttl-too-long",
        /// An ID is not a UUID.
        InvalidUuid = "invalid-uuid",
        /// A variable's path breaks the rule for paths.
        InvalidPath = "invalid-path",
        /// A TTL is outside the range that the servers allow.
        InvalidTtl = "invalid-ttl",
        /// The variable does not exist, or nobody holds its lock.
        NotLocked = "not-locked",
        /// The server has closed an event stream, and asks the client to open it again.
        SubscriptionClosed = "subscription-closed",
        /// Variables or secrets are still encrypted with the key that is to be removed.
        KeyInUse = "key-in-use",
        /// This server lacks a key of the key ring, which others may have.
        MissingKey = "missing-key",
        /// This server's state is older than the caller allows.
        TooStale = "too-stale",
        /// A working server turns down a valid call for lack of space or capacity.
        Overloaded = "overloaded",
        /// Another server did not answer in time.
        TimedOut = "timed-out",
        /// No leader is known.
        NoLeader = "no-leader",
        /// The server does not have the method.
        UnknownMethod = "unknown-method",
        /// No such node is registered.
        UnknownNode = "unknown-node",
        /// No connection leads to the node.
        NoPathToNode = "no-path-to-node",
        /// No server of the region is known.
        NoPathToRegion = "no-path-to-region",
        /// Nomad's scheduler accepts no jobs.
        JobsDisabled = "jobs-disabled",
        /// Nomad accepts no filter beside the other parameters.
        FilterConflict = "filter-conflict",
        /// The node that a call is about is not registered, or not with the caller's credential. Unlike
        /// [`ErrorKind::UnknownNode`], the call was not to be passed on to the node.
        NodeNotFound = "node-not-found",
        /// Another machine, or another boot of the caller's, holds the node.
        NodeHeld = "node-held",
        /// Some members of the cluster do not support the write yet.
        NeedsUpgrade = "needs-upgrade",
        /// The write does not fit into a log entry.
        EntryTooLarge = "entry-too-large",
        /// The reply exceeds the largest message that its receiver accepts.
        ReplyTooLarge = "reply-too-large",
        /// The write would exceed a quota.
        OverQuota = "over-quota",
        /// A server or relay has no memory to spare for the request or its reply now.
        OverBudget = "over-budget",
        /// The caller's key is not enrolled, or its enrolment is revoked.
        NotEnrolled = "not-enrolled",
        /// The call is for a linked site that does not answer. It has not been carried out.
        SiteUnreachable = "site-unreachable",
        /// The call is for a linked site, and is of a kind that no link carries.
        StaysInSite = "stays-in-site",
    }
    /// Returns the name used on the wire.
    pub(crate) fn word;
    fn from_word;
}

const UNKNOWN_TOKEN: &str = "ACL token not found";
const EXPIRED_TOKEN: &str = "ACL token expired";
const NO_PATH_TO_NODE: &str = "No path to node";
const JOBS_DISABLED: &str = "Job registration, dispatch, and scale are disabled by the scheduler configuration";
const FILTER_CONFLICT: &str = "Filter expression cannot be used with other filter parameters";
const UNKNOWN_METHOD: &str = "rpc: can't find ";

/// The beginnings of errors that are stored, or are sent without a kind to callers that speak like Nomad's. A caller's
/// input never stands at the start of an error.
const BEGINNINGS: &[(&str, ErrorKind)] = &[
    ("Permission denied: a relay ", ErrorKind::Denied),
    (ACL_NOT_FOUND, ErrorKind::Denied),
    (EXPIRED_TOKEN, ErrorKind::ExpiredToken),
    ("failed to parse signed token", ErrorKind::MalformedToken),
    ("failed to verify signed token", ErrorKind::InvalidIdentity),
    (WRONG_SESSION_KEY, ErrorKind::WrongSessionKey),
    ("key ring is not ready", ErrorKind::MissingKey),
    ("writes are refused", ErrorKind::Overloaded),
    ("server is overloaded", ErrorKind::Overloaded),
    ("no memory to spare", ErrorKind::OverBudget),
    ("too many writes", ErrorKind::Overloaded),
    ("the writes that wait", ErrorKind::Overloaded),
    ("timed out enqueuing", ErrorKind::Overloaded),
    ("the write waited longer", ErrorKind::Overloaded),
    ("no answer in time", ErrorKind::TimedOut),
    (NO_LEADER, ErrorKind::NoLeader),
    (UNKNOWN_METHOD, ErrorKind::UnknownMethod),
    ("Unknown node", ErrorKind::UnknownNode),
    (NO_PATH_TO_NODE, ErrorKind::NoPathToNode),
    ("No path to region", ErrorKind::NoPathToRegion),
    ("node lookup failed: index error: ", ErrorKind::Malformed),
    ("acl token lookup failed: index error: ", ErrorKind::Malformed),
    ("invalid scheduling eligibility ", ErrorKind::Malformed),
    ("invalid scheduler algorithm: ", ErrorKind::Malformed),
    ("svPreApply: unexpected VarOp received: ", ErrorKind::Malformed),
    ("fence is too high", ErrorKind::Malformed),
    ("a namespace and a path have no NUL", ErrorKind::Malformed),
    ("node not found", ErrorKind::NodeNotFound),
    ("the node is held by ", ErrorKind::NodeHeld),
    ("all servers must run this version first", ErrorKind::NeedsUpgrade),
    ("entry of ", ErrorKind::EntryTooLarge),
    (NOT_ENROLLED, ErrorKind::NotEnrolled),
    (NO_PATH_TO_DATACENTER, ErrorKind::NoPathToRegion),
    (SITE_UNREACHABLE, ErrorKind::SiteUnreachable),
    (STAYS_IN_SITE, ErrorKind::StaysInSite),
];

/// Texts that Nomad and released servers may wrap in others.
const WRAPPED: &[(&str, MatchAt, ErrorKind)] = &[
    (PERMISSION_DENIED, MatchAt::End, ErrorKind::Denied),
    (UNKNOWN_TOKEN, MatchAt::End, ErrorKind::UnknownToken),
    (EXPIRED_TOKEN, MatchAt::End, ErrorKind::ExpiredToken),
    ("parse signed token", MatchAt::Anywhere, ErrorKind::MalformedToken),
    ("signed token", MatchAt::Anywhere, ErrorKind::InvalidIdentity),
    (", which is not in this key ring", MatchAt::End, ErrorKind::MissingKey),
    (UNKNOWN_METHOD, MatchAt::Anywhere, ErrorKind::UnknownMethod),
    ("Unknown node", MatchAt::Anywhere, ErrorKind::UnknownNode),
    (NO_PATH_TO_NODE, MatchAt::End, ErrorKind::NoPathToNode),
    (JOBS_DISABLED, MatchAt::End, ErrorKind::JobsDisabled),
    (FILTER_CONFLICT, MatchAt::End, ErrorKind::FilterConflict),
];

impl ErrorKind {
    /// Returns the kind that a peer has named in `word`, or that of `text` if the peer names none.
    pub(crate) fn of(word: &str, text: &str) -> ErrorKind {
        if word.is_empty() { ErrorKind::of_foreign(text) } else { ErrorKind::from_word(word).unwrap_or_default() }
    }

    /// Returns the kind of an error that the state has returned or stored. A replay depends on its text alone.
    pub(crate) fn of_stored(text: &str) -> ErrorKind {
        let bare = without_position(without_prefixes(text));
        if bare == PERMISSION_DENIED {
            return ErrorKind::Denied;
        }
        BEGINNINGS.iter().find(|(start, _)| bare.starts_with(start)).map_or(ErrorKind::Other, |(_, kind)| *kind)
    }

    /// Returns the kind of an error from any server that has sent only its text.
    pub(crate) fn of_foreign(text: &str) -> ErrorKind {
        let bare = without_prefixes(text);
        match ErrorKind::of_stored(text) {
            // The cause that such an error quotes says nothing about an earlier attempt.
            ErrorKind::Other if !bare.starts_with(OUTCOME_UNKNOWN) => {
                WRAPPED.iter().find(|(part, at, _)| at.finds(part, bare)).map_or(ErrorKind::Other, |(.., kind)| *kind)
            }
            kind => kind,
        }
    }

    /// Returns the text of the kinds whose errors all have the same one.
    pub(crate) fn fixed_text(self) -> Option<&'static str> {
        match self {
            ErrorKind::Denied => Some(PERMISSION_DENIED),
            ErrorKind::UnknownToken => Some(UNKNOWN_TOKEN),
            ErrorKind::ExpiredToken => Some(EXPIRED_TOKEN),
            ErrorKind::WrongSessionKey => Some(WRONG_SESSION_KEY),
            ErrorKind::JobsDisabled => Some(JOBS_DISABLED),
            ErrorKind::FilterConflict => Some(FILTER_CONFLICT),
            _ => None,
        }
    }

    /// Whether the token lacks a permission, does not exist or has expired.
    pub(crate) fn is_denial(self) -> bool {
        matches!(self, ErrorKind::Denied | ErrorKind::UnknownToken | ErrorKind::ExpiredToken)
    }

    /// Whether the token is denied, or is no token at all.
    pub(crate) fn rejects_token(self) -> bool {
        self.is_denial() || matches!(self, ErrorKind::MalformedToken | ErrorKind::InvalidIdentity)
    }
}

/// The class and the kind of an error, which travel beside its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ErrorCode {
    pub(crate) class: Class,
    pub(crate) kind: ErrorKind,
}

impl ErrorCode {
    /// Returns the code of an error that the state has returned or stored.
    pub(crate) fn of_stored(text: &str) -> ErrorCode {
        ErrorCode { class: Class::of_text(text), kind: ErrorKind::of_stored(text) }
    }

    /// Returns the code of an error from any server that has sent only its text.
    pub(crate) fn of_foreign(text: &str) -> ErrorCode {
        ErrorCode { class: Class::of_text(text), kind: ErrorKind::of_foreign(text) }
    }
}

/// Returns the name of the method in an error of the kind [`ErrorKind::UnknownMethod`], and whether its whole service
/// is missing.
pub(crate) fn unknown_method(text: &str) -> Option<(&str, bool)> {
    let (what, name) = text.split_once(UNKNOWN_METHOD)?.1.split_once(' ')?;
    Some((name, what == "service"))
}

/// Skips the head of a list of errors, and the number of a transaction's write.
pub(crate) fn without_position(text: &str) -> &str {
    let text = text.strip_prefix(super::LIST_OF_ONE).unwrap_or(text);
    text.strip_prefix("write ").and_then(|numbered| numbered.split_once(": ")).map_or(text, |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_from_a_peer_outranks_the_text() {
        for kind in ErrorKind::ALL {
            assert_eq!(ErrorKind::of(kind.word(), PERMISSION_DENIED), kind);
        }
        assert_eq!(ErrorKind::of("from-a-later-version", PERMISSION_DENIED), ErrorKind::Other);
        assert_eq!(ErrorKind::of("", "rpc error: lookup: Permission denied"), ErrorKind::Denied);
    }

    #[test]
    fn a_text_of_holdfast_has_the_kind_of_its_beginning_whatever_it_quotes() {
        for quoted in BEGINNINGS.iter().map(|(text, _)| text).chain(WRAPPED.iter().map(|(text, ..)| text)) {
            assert_eq!(ErrorKind::of_stored(&format!("no role {quoted}")), ErrorKind::Other);
            assert_eq!(ErrorKind::of_foreign(&format!("invalid scheduler algorithm: {quoted}")), ErrorKind::Malformed);
            assert_eq!(ErrorKind::of_foreign(&format!("{OUTCOME_UNKNOWN}: {quoted}")), ErrorKind::Other);
        }
    }
}
