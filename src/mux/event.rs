//! Events and errors that a yamux session reports to its owner.

use std::ops::Range;

use crate::base::id::StreamId;

/// An event on a session. `Data` refers to a range of the most recent input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The peer opened a stream. It waits in the backlog until [`MuxSession::accept`](super::session::MuxSession::accept).
    Opened(StreamId),
    /// Payload. It counts against the stream's window until [`MuxSession::consume`](super::session::MuxSession::consume).
    Data(StreamId, Range<usize>),
    /// The peer half-closed the stream. If it keeps sending, its bytes are still delivered as `Data` within the
    /// remaining window, as Go peers do.
    Finished(StreamId),
    /// The stream was reset, by the peer or by a local timeout. No further events follow for it.
    Reset(StreamId),
    /// The peer reset a stream that we opened before acknowledging it, so none of our data was read. No further events
    /// follow for it.
    Refused(StreamId),
    /// Both sides have finished: the stream's id is dead. Always the last event of a stream that was not reset.
    Closed(StreamId),
    /// The peer granted credit to a stream on which [`MuxSession::send`](super::session::MuxSession::send) took less than it was given.
    Writable(StreamId),
    /// The peer will neither open nor accept more streams.
    GoAway,
    /// The session is over. Send what is in the output, then close the connection. No event follows.
    Ended(EndReason),
}

/// The reason that a session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The peer broke the protocol; a GoAway(1) is in the output. The text is the Go library's where it has one
    /// (`invalid protocol version`, `invalid msg type`, `recv window exceeded`, `duplicate stream initiated`, ...).
    Violation(&'static str),
    /// The peer sent a GoAway with another code than 0.
    PeerError(u32),
    /// A ping was not answered: `keepalive timeout`.
    KeepaliveTimeout,
    /// The peer did not acknowledge a stream that we opened in time.
    OpenTimeout,
}

/// A stream cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenError {
    /// `accept_backlog` of our streams await acknowledgement, or `max_streams` are open.
    TooMany,
    /// Either side sent GoAway, the session has ended, or stream IDs are exhausted.
    GoneAway,
}

/// An error for sending on a stream that was reset, closed or half-closed by us.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamGone;

impl Event {
    /// Returns the stream that the event concerns, if any.
    pub fn stream(&self) -> Option<StreamId> {
        match self {
            Event::Opened(stream)
            | Event::Data(stream, _)
            | Event::Finished(stream)
            | Event::Reset(stream)
            | Event::Refused(stream)
            | Event::Closed(stream)
            | Event::Writable(stream) => Some(*stream),
            Event::GoAway | Event::Ended(_) => None,
        }
    }
}
