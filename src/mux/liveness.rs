//! Decides from one check whether an idle pooled connection can be reused.
//!
//! The decision is a pure function, shared by the event loop (which reads continuously and decides from its state) and
//! the blocking client (which makes one non-blocking read before it sends). Rules: R3.1 to R3.7. It follows
//! `conncheck.go` of go-sql-driver/mysql, except that TLS and yamux control traffic does not count as unsolicited data.

use std::time::Duration;

/// Idle time before the kernel sends the first TCP keepalive probe.
pub const ASKED_AFTER: Duration = Duration::from_secs(25);

/// Interval between TCP keepalive probes.
pub const ASKED_AGAIN: Duration = Duration::from_secs(8);

/// Time for which data or probes may stay unacknowledged before the connection is dropped (`TCP_USER_TIMEOUT`).
///
/// A peer that vanishes silently is thus dropped within a minute, whatever was in flight. So is a live peer that reads
/// nothing for this long while its receive buffer is full.
pub const GONE_AFTER: Duration = Duration::from_secs(45);

/// The result of checking a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Look {
    /// The peer closed its side (EOF).
    End,
    /// No bytes are readable, as expected.
    Nothing,
    /// Reading failed.
    Failed,
    /// Bytes arrived.
    Bytes(Meant),
    /// The connection has no file descriptor to check (R3.7).
    Unseen,
}

/// The meaning of bytes that arrived while no reply was outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meant {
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

/// The reason that a connection cannot be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dead {
    /// The peer has closed it, or it failed.
    Closed,
    /// The peer sent GoAway.
    GoneAway,
    /// Unsolicited data arrived.
    Stray,
}

impl Dead {
    /// Returns the name used in logs and as a metric label.
    pub const fn text(self) -> &'static str {
        match self {
            Dead::Closed => "closed",
            Dead::GoneAway => "gone_away",
            Dead::Stray => "stray",
        }
    }
}

/// Decides whether the connection can be reused.
///
/// # Errors
/// The reason that it cannot.
pub fn verdict(look: Look) -> Result<(), Dead> {
    match look {
        Look::Nothing | Look::Unseen => Ok(()),
        Look::End | Look::Failed => Err(Dead::Closed),
        Look::Bytes(Meant::Raw) => Err(Dead::Stray),
        Look::Bytes(Meant::Tls { closed, data } | Meant::Session { over: closed, data, gone_away: false }) => {
            match (closed, data) {
                (true, _) => Err(Dead::Closed),
                (false, true) => Err(Dead::Stray),
                (false, false) => Ok(()),
            }
        }
        Look::Bytes(Meant::Session { over: true, .. }) => Err(Dead::Closed),
        Look::Bytes(Meant::Session { .. }) => Err(Dead::GoneAway),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // R3.1, R3.4, R3.5, R3.7
    #[test]
    fn bytes_of_a_layer_are_no_sign_of_death() {
        let tls = |closed, data| Look::Bytes(Meant::Tls { closed, data });
        let session = |over, gone_away, data| Look::Bytes(Meant::Session { over, gone_away, data });
        for (look, expected) in [
            (Look::End, Err(Dead::Closed)),
            (Look::Failed, Err(Dead::Closed)),
            (Look::Nothing, Ok(())),
            (Look::Unseen, Ok(())),
            (Look::Bytes(Meant::Raw), Err(Dead::Stray)),
            (tls(false, false), Ok(())),
            (tls(true, false), Err(Dead::Closed)),
            (tls(false, true), Err(Dead::Stray)),
            (tls(true, true), Err(Dead::Closed)),
            (session(false, false, false), Ok(())),
            (session(true, true, true), Err(Dead::Closed)),
            (session(true, false, false), Err(Dead::Closed)),
            (session(false, true, false), Err(Dead::GoneAway)),
            (session(false, true, true), Err(Dead::GoneAway)),
            (session(false, false, true), Err(Dead::Stray)),
        ] {
            assert_eq!(verdict(look), expected, "{look:?}");
        }
    }
}
