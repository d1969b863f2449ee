//! The retry policy for forwarded calls that failed, as a pure function (R2.1, R3.10).

use crate::wire::class::{Class, split_status};

/// Error text by which clients recognize a plain write with an unknown outcome. The HTTP API answers it with 504.
pub(crate) const LOST_AFTER_SENT: &str = "outcome unknown: the leader was lost after the write was sent";
/// The same for a write to a linked site.
pub(crate) const SITE_LOST_AFTER_SENT: &str = "outcome unknown: the other site was lost after the write was sent";

/// Prefix added to another server's error, once for each hop (R1.77).
const PREFIX: &str = "rpc error: ";

/// The way in which a forwarded call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForwardFailure<'a> {
    /// The stream or connection was lost after part of the request may have been sent.
    Lost,
    /// No answer came in time.
    TimedOut,
    /// The other server answered with this error, of this class.
    Error(&'a str, Class),
    /// The reply was too large to receive, as that of a retry would be.
    ReplyTooLarge,
}

impl ForwardFailure<'_> {
    /// Whether the call may have been carried out, or may yet be.
    pub(crate) fn leaves_unsure(self) -> bool {
        match self {
            ForwardFailure::Lost | ForwardFailure::TimedOut | ForwardFailure::ReplyTooLarge => true,
            ForwardFailure::Error(_, class) => !class.surely_not_applied(),
        }
    }
}

/// The kind of a call, by whether it is safe to repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Idempotency {
    /// A call that changes nothing, and is safe to repeat.
    Read,
    /// A write that its session ID and sequence number make safe to repeat (R2.31).
    Stamped,
    /// A write that may be applied twice if it is repeated.
    Write,
}

/// The decision about a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// Wait briefly, then route the call again.
    Again,
    /// Fail the call with [`LOST_AFTER_SENT`].
    Unknown,
    /// Return the error to the caller.
    Tell,
}

/// Decides whether to retry a call of this kind after this failure.
pub(crate) fn after(ended: ForwardFailure<'_>, kind: Idempotency) -> RetryDecision {
    let repeatable = kind != Idempotency::Write;
    match ended {
        ForwardFailure::Lost if repeatable => RetryDecision::Again,
        ForwardFailure::TimedOut | ForwardFailure::ReplyTooLarge if kind == Idempotency::Read => RetryDecision::Tell,
        ForwardFailure::Lost | ForwardFailure::TimedOut | ForwardFailure::ReplyTooLarge => RetryDecision::Unknown,
        ForwardFailure::Error(_, class) if class.may_try_again(repeatable) => RetryDecision::Again,
        ForwardFailure::Error(_, Class::Broken) => RetryDecision::Unknown,
        ForwardFailure::Error(..) => RetryDecision::Tell,
    }
}

/// Adds the hop prefix to another server's error. An error with a status code is unchanged, as the code must come
/// first.
pub(crate) fn told(text: &str) -> String {
    if split_status(text).is_some() { text.to_owned() } else { format!("{PREFIX}{text}") }
}

/// The error of a call for which there is no connection.
pub(crate) fn no_connection(error: &str) -> String {
    format!("{PREFIX}failed to get conn: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_retried_only_when_it_is_safe() {
        // R1.67, R2.20, R3.9, R3.10
        use ForwardFailure::*;
        use RetryDecision::*;
        let error = |text: &'static str| Error(text, Class::of_text(text));
        for (ended, read, stamped, write) in [
            (Lost, Again, Again, Unknown),
            (TimedOut, Tell, Unknown, Unknown),
            (ReplyTooLarge, Tell, Unknown, Unknown),
            (error("No cluster leader"), Again, Again, Again),
            (error("rpc error: No cluster leader"), Again, Again, Again),
            (error("Not ready to serve consistent reads"), Again, Again, Again),
            (error("rpc error: EOF"), Again, Again, Unknown),
            (error("Permission denied"), Tell, Tell, Tell),
            (error("leadership lost while committing log"), Again, Again, Tell),
            (error("outcome unknown: nobody knows"), Tell, Tell, Tell),
            // The class that the other server sends takes precedence over its text.
            (Error("no node is called \"No cluster leader\"", Class::Refused), Tell, Tell, Tell),
        ] {
            let kinds = [Idempotency::Read, Idempotency::Stamped, Idempotency::Write].map(|kind| after(ended, kind));
            assert_eq!(kinds, [read, stamped, write], "{ended:?}");
        }
    }

    #[test]
    fn hop_prefixes_errors_except_coded_ones() {
        // R1.77
        assert_eq!(told("missing node ID"), "rpc error: missing node ID");
        assert_eq!(told(&told("missing node ID")), "rpc error: rpc error: missing node ID");
        assert_eq!(told("RPC Error:: 404,nope"), "RPC Error:: 404,nope");
    }
}
