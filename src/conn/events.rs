//! What a connection tells the server, and what the server answers.

use super::large::Demand;

use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::id::StreamId;
use crate::wire::class::{Class, ErrorKind};
use crate::wire::http::HttpRequest;
use crate::wire::raft::RaftFrame;

use super::Protocol;
use super::report::Report;
use super::tls::PeerCertificate;
use super::tls::introduction::Introduction;

/// An incoming call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RpcCall {
    /// Stream that carried the call; [`StreamId`] 0 on a connection without yamux.
    pub stream: StreamId,
    /// Echoed in the reply.
    pub seq: u64,
    /// Echoed in the reply.
    pub method: String,
    /// One msgpack value.
    pub body: Box<[u8]>,
    /// Offset of the body in its stream.
    pub base: u64,
}

/// An event that a connection reports to its owner.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The PROXY header from a load balancer arrived. Holds the client's address, or `None` if the balancer's own
    /// address applies. Reported first and once; further input waits for `Conn::admit`.
    Proxied(Option<SocketAddr>),
    /// The protocol has been identified. Reported once. `Rpc(Raft)` and `Rpc(Streaming)` connections process no further
    /// input until `Conn::admit`.
    Protocol(Protocol),
    /// The TLS handshake is done.
    Secured(Option<Arc<PeerCertificate>>),
    /// A client without a certificate has said who it is. Answer with `Conn::answer_introduction`.
    Introduced(Box<Introduction>),
    /// A call arrived. The next call on its stream is reported only after `Conn::reply`.
    Call(RpcCall),
    /// The header of a streaming call arrived. Answer it with `Conn::streaming_ack`.
    Streaming {
        /// Stream of the call; 0 if the call has a connection of its own.
        stream: StreamId,
        /// Method named in the header.
        method: String,
    },
    /// The argument of a streaming call that was acknowledged.
    Argument {
        /// Stream of the call.
        stream: StreamId,
        /// One msgpack value.
        body: Box<[u8]>,
        /// Offset of the argument in its stream.
        base: u64,
    },
    /// More bytes on a streaming stream, after the argument (or, on one that we opened, after the ack), or of an
    /// HTTP upload. They count against the window until `Conn::consumed`.
    Bytes {
        /// Stream that carried the bytes.
        stream: StreamId,
        /// The bytes.
        bytes: Vec<u8>,
    },
    /// The peer has finished sending on a streaming call or on a stream that we opened, or an HTTP upload is complete.
    Finished(StreamId),
    /// A stream has ended, along with any call on it: the peer reset it, closed it or violated the protocol.
    Gone(StreamId),
    /// A streaming stream can take more bytes, after `Conn::send_bytes` took less than it was given.
    Writable(StreamId),
    /// The answer to a call that we made: a body, or the error text.
    Answer {
        /// The stream of `Conn::call`.
        stream: StreamId,
        /// A body, or the error.
        result: Result<Box<[u8]>, Refusal>,
    },
    /// An outgoing call ended without an answer because its stream or connection was lost. This is the call's last
    /// event; it replaces [`Event::Gone`], which is used for other streams.
    Lost {
        /// The stream of `Conn::call`.
        stream: StreamId,
        /// Whether the peer may have read any byte of the call (R3.9). If false, the call has not been executed and
        /// never will be: no byte has left or will leave this process, or the peer refused the stream without reading
        /// it.
        written: bool,
    },
    /// A frame of a raft link.
    Raft(Box<RaftFrame>),
    /// A connection that we dialled is ready: its TLS handshake is done, and calls, streams or frames can be sent.
    Ready,
    /// The peer sent GoAway: it accepts no new calls or streams on this yamux session. Those in progress continue.
    GoesAway,
    /// The ack of a streaming stream that we opened: empty, or the error.
    Acked {
        /// The stream of `Conn::open_streaming`.
        stream: StreamId,
        /// Empty, or the text of the error.
        error: String,
    },
    /// An HTTP request; the next one comes after its reply.
    Http(HttpRequest),
    /// The head of an HTTP request whose large body waits for memory. Only the connections of a server report this.
    HttpHead(HttpRequest),
    /// A large message has paused until it is granted memory. Only the connections of a server report this.
    Demand(Demand),
    /// The peer is another site. `None` says that it has asked for this one in vain, which has no key.
    Site(Option<super::site::SitePeer>),
    /// A problem to log and count.
    Report(Report),
    /// The connection is over: send what is in the outbox, then close it. No event follows.
    Closed,
    /// All events of the last operation have been delivered. Only a `table::Table` emits this.
    Settled,
}

impl Event {
    /// Returns the stream that the event belongs to, if any.
    pub fn stream(&self) -> Option<StreamId> {
        match self {
            Event::Call(RpcCall { stream, .. })
            | Event::Demand(Demand { stream, .. })
            | Event::Streaming { stream, .. }
            | Event::Argument { stream, .. }
            | Event::Bytes { stream, .. }
            | Event::Finished(stream)
            | Event::Gone(stream)
            | Event::Writable(stream)
            | Event::Answer { stream, .. }
            | Event::Lost { stream, .. }
            | Event::Acked { stream, .. } => Some(*stream),
            Event::Raft(_)
            | Event::GoesAway
            | Event::Ready
            | Event::Proxied(_)
            | Event::Protocol(_)
            | Event::Secured(_)
            | Event::Site(_)
            | Event::Introduced(_)
            | Event::Http(_)
            | Event::HttpHead(_)
            | Event::Report(_)
            | Event::Closed
            | Event::Settled => None,
        }
    }
}

/// The error that a peer answered with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The peer's error text.
    pub text: String,
    /// Class of the error, as sent by the peer or else inferred from the text.
    pub class: Class,
    /// Kind of the error, from the same source.
    pub kind: ErrorKind,
}

impl Refusal {
    /// Returns an error that this process has met on the way to a peer.
    pub(crate) fn own(class: Class, text: impl ToString) -> Refusal {
        Refusal { text: text.to_string(), class, kind: ErrorKind::Other }
    }
}

#[cfg(test)]
impl From<&str> for Refusal {
    fn from(text: &str) -> Refusal {
        Refusal { text: text.to_owned(), class: Class::of_text(text), kind: ErrorKind::of_foreign(text) }
    }
}

/// The reply to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// A successful reply with this body.
    Body(&'a [u8]),
    /// An error text. The stream stays usable.
    Error(&'a str),
    /// An error text, after which the stream is closed (unknown method, undecodable arguments).
    LastError(&'a str),
    /// An error with its class and kind, for a peer that understands those fields. The stream stays usable.
    Coded(&'a str, Class, ErrorKind),
}

/// Error returned when no stream can be opened: the connection is not a yamux session, is closing, or has too many
/// streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CannotOpen;
