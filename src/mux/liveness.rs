//! Decides from one check whether an idle pooled connection can be reused.
//!
//! The decision is a pure function, shared by the event loop (which reads continuously and decides from its state) and
//! the blocking client (which makes one non-blocking read before it sends). Rules: R3.1 to R3.6. It follows
//! `conncheck.go` of go-sql-driver/mysql, except that TLS and yamux control traffic does not count as unsolicited data.

use std::time::Duration;

use crate::base::words::words;

/// Idle time before the kernel sends the first TCP keepalive probe.
pub(crate) const ASKED_AFTER: Duration = Duration::from_secs(25);

/// Interval between TCP keepalive probes.
pub(crate) const ASKED_AGAIN: Duration = Duration::from_secs(8);

/// Time for which data or probes may stay unacknowledged before the connection is dropped (`TCP_USER_TIMEOUT`).
///
/// A peer that vanishes silently is thus dropped within a minute, whatever was in flight. So is a live peer that reads
/// nothing for this long while its receive buffer is full.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(45);

/// The result of checking a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckResult {
    /// The peer closed its side (EOF).
    End,
    /// No bytes are readable, as expected.
    Nothing,
    /// Reading failed.
    Failed,
    /// Bytes arrived.
    Bytes(IdleBytes),
}

/// The meaning of bytes that arrived while no reply was outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdleBytes {
    /// The connection has no TLS or yamux layer, so the bytes are application data.
    Raw,
    /// TLS consumed the bytes. Session tickets and key updates set neither flag.
    Tls {
        /// Whether the peer closed the connection, or sent an alert or invalid TLS.
        closed: bool,
        /// Whether the bytes contained application data.
        data: bool,
    },
    /// A yamux session consumed the bytes. Pings, window updates and stream closes set no flag.
    Session {
        /// Whether the session has ended.
        over: bool,
        /// Whether the peer sent GoAway.
        gone_away: bool,
        /// Whether data arrived on a stream with no reply outstanding.
        data: bool,
    },
}

words! {
    /// The reason that a connection cannot be reused.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) enum DeadReason {
        /// The peer has closed it, or it failed.
        Closed = "closed",
        /// The peer sent GoAway.
        GoneAway = "gone_away",
        /// Unsolicited data arrived.
        Stray = "stray",
    }
    /// Returns the name used in logs and as a metric label.
    pub(crate) fn text;
}

/// Decides whether the connection can be reused.
///
/// # Errors
/// The reason that it cannot.
pub(crate) fn verdict(look: CheckResult) -> Result<(), DeadReason> {
    match look {
        CheckResult::Nothing => Ok(()),
        CheckResult::End | CheckResult::Failed => Err(DeadReason::Closed),
        CheckResult::Bytes(IdleBytes::Raw) => Err(DeadReason::Stray),
        CheckResult::Bytes(
            IdleBytes::Tls { closed, data } | IdleBytes::Session { over: closed, data, gone_away: false },
        ) => match (closed, data) {
            (true, _) => Err(DeadReason::Closed),
            (false, true) => Err(DeadReason::Stray),
            (false, false) => Ok(()),
        },
        CheckResult::Bytes(IdleBytes::Session { over: true, .. }) => Err(DeadReason::Closed),
        CheckResult::Bytes(IdleBytes::Session { .. }) => Err(DeadReason::GoneAway),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // R3.1, R3.4, R3.5
    #[test]
    fn tls_and_yamux_control_bytes_do_not_mark_a_connection_dead() {
        let tls = |closed, data| CheckResult::Bytes(IdleBytes::Tls { closed, data });
        let session = |over, gone_away, data| CheckResult::Bytes(IdleBytes::Session { over, gone_away, data });
        for (look, expected) in [
            (CheckResult::End, Err(DeadReason::Closed)),
            (CheckResult::Failed, Err(DeadReason::Closed)),
            (CheckResult::Nothing, Ok(())),
            (CheckResult::Bytes(IdleBytes::Raw), Err(DeadReason::Stray)),
            (tls(false, false), Ok(())),
            (tls(true, false), Err(DeadReason::Closed)),
            (tls(false, true), Err(DeadReason::Stray)),
            (tls(true, true), Err(DeadReason::Closed)),
            (session(false, false, false), Ok(())),
            (session(true, true, true), Err(DeadReason::Closed)),
            (session(true, false, false), Err(DeadReason::Closed)),
            (session(false, true, false), Err(DeadReason::GoneAway)),
            (session(false, true, true), Err(DeadReason::GoneAway)),
            (session(false, false, true), Err(DeadReason::Stray)),
        ] {
            assert_eq!(verdict(look), expected, "{look:?}");
        }
    }
}
