//! Log messages about connections. Texts match Nomad's, so that operators' filters keep working.
//!
//! Rules: R1.14 to R1.50. A client that goes away, in whatever manner, causes no warning or error (R1.102).

use log::Level;

/// Cause of a report. Each cause has its own log rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cause {
    /// R1.15
    FirstByte,
    /// R1.18
    NonTls,
    /// R1.20
    TlsNotConfigured,
    /// R1.21
    InnerTls,
    /// R1.23
    Handshake,
    /// R1.26
    RaftName,
    /// R1.29
    UnknownByte,
    /// R1.36, v1
    MultiplexAccept,
    /// R1.36, v2
    MultiplexV2Accept,
    /// R1.40
    V2FirstByte,
    /// R1.39
    V2UnknownByte,
    /// R1.45; counts as `rpc.request_error`
    Rpc,
    /// R1.49; counts as `streaming_rpc.request_error`
    StreamingRpc,
    /// R1.64
    Region,
    /// A malformed HTTP request, or one over a cap.
    Http,
    /// A client attempted TLS on a plaintext HTTP port.
    HttpWithoutTls,
    /// A client sent plaintext HTTP to a TLS port.
    HttpInClear,
    /// A link between servers that broke, or whose peer speaks another protocol.
    RaftLink,
    /// A session that we dialled and that broke.
    Dialled,
    /// R3.5
    Stray,
    /// A balancer's PROXY header is missing, wrong or late (R8.12); counts as `proxy.reject`.
    Proxy,
    /// R1.8
    RpcCrowded,
    /// A client exceeded the connection limit on the HTTP port.
    HttpCrowded,
    /// R1.28
    StreamingCrowded,
    /// Too many bytes wait for a client to read them.
    Unread,
    /// The memory budget has no room for a request or reply.
    OverBudget,
    /// A stream, a query or a node's session has moved to another server.
    Moved,
    /// An attempt to move failed, and the client did not notice.
    MoveRecovered,
    /// A move was given up, and the client got an error.
    MoveFailed,
    /// A call that the caller's certificate does not permit.
    Certificate,
    /// A server in a relay's configuration belongs to another cluster than the one that the relay uses.
    OtherCluster,
    /// A client has reset its connection, closed it within a message, or stopped answering.
    Disconnected,
    /// A client lacks a permission or a valid token.
    Denied,
    /// A call exceeds a limit or a quota.
    OverLimit,
}

impl Cause {
    /// Returns the log level.
    pub(crate) const fn level(self) -> Level {
        match self {
            Cause::NonTls
            | Cause::TlsNotConfigured
            | Cause::Handshake
            | Cause::RaftName
            | Cause::Region
            | Cause::RaftLink
            | Cause::Dialled
            | Cause::Stray
            | Cause::Proxy
            | Cause::Unread
            | Cause::OverLimit
            | Cause::OverBudget
            | Cause::MoveFailed
            | Cause::Certificate
            | Cause::OtherCluster
            | Cause::HttpWithoutTls
            | Cause::HttpInClear
            | Cause::HttpCrowded => Level::Warn,
            Cause::Moved | Cause::MoveRecovered | Cause::FirstByte | Cause::Http | Cause::Denied => Level::Info,
            Cause::Disconnected => Level::Debug,
            _ => Level::Error,
        }
    }

    /// Returns the log message.
    pub const fn text(self) -> &'static str {
        match self {
            Cause::FirstByte => "failed to read first RPC byte",
            Cause::NonTls => "non-TLS connection attempted with RequireTLS set",
            Cause::TlsNotConfigured => "TLS connection attempted, server not configured for TLS",
            Cause::InnerTls => "TLS connection attempting to establish inner TLS connection",
            Cause::Handshake => "failed TLS handshake",
            Cause::RaftName => "raft connection attempted with a certificate that is not a server's",
            Cause::UnknownByte => "unrecognized RPC byte",
            Cause::MultiplexAccept => "multiplex conn accept failed",
            Cause::MultiplexV2Accept => "multiplex_v2 conn accept failed",
            Cause::V2FirstByte => "multiplex_v2 failed to read first byte",
            Cause::V2UnknownByte => "multiplex_v2 unrecognized first RPC byte",
            Cause::Rpc => "RPC error",
            Cause::StreamingRpc => "streaming RPC error",
            Cause::Region => "no path found to region",
            Cause::Http => "refused HTTP request",
            Cause::HttpWithoutTls => "TLS connection attempted on the HTTP port, server not configured for TLS there",
            Cause::HttpInClear => "HTTP request in clear on the port for HTTPS",
            Cause::RaftLink => "raft link failed",
            Cause::Dialled => "connection to another server failed",
            Cause::Stray => "discarding bytes that nobody asked for",
            Cause::Proxy => "no PROXY header from a source that has to send one",
            Cause::RpcCrowded => "rejecting client for exceeding maximum RPC connections",
            Cause::HttpCrowded => "rejecting client for exceeding maximum HTTP connections",
            Cause::StreamingCrowded => "rejecting client for exceeding maximum streaming RPC connections",
            Cause::OtherCluster => "a server belongs to another cluster",
            Cause::Certificate => "denied a call because of the caller's certificate",
            Cause::OverBudget => "refusing a request or ending a transfer",
            Cause::Unread => "closing connection, its client has too many unread replies",
            Cause::Disconnected => "client disconnected",
            Cause::Denied => "denied a client's call",
            Cause::OverLimit => "refused a client's call because of a limit",
            Cause::Moved => "transfer successful",
            Cause::MoveRecovered => "transfer failed: connection recovered",
            Cause::MoveFailed => "transfer failed: connection closed",
        }
    }
}

/// A connection problem to be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Cause of the problem.
    pub cause: Cause,
    /// `key=value` fields that follow the message, excluding the peer's address. May be empty.
    pub fields: String,
}

impl Report {
    /// Returns a hint about the likely misconfiguration and its remedy, or an empty string.
    pub(crate) fn remark(&self) -> &'static str {
        match (self.cause, self.fields.strip_prefix("byte=0x")) {
            (Cause::UnknownByte, Some("16")) => ": TLS without the byte before it, as browsers and curl speak it",
            (Cause::UnknownByte, Some("43" | "44" | "47" | "48" | "4f" | "50")) => {
                ": it may be HTTP, which the HTTP port speaks"
            }
            (Cause::NonTls, _) => ": the client has to be told of TLS, by its CA file",
            (Cause::TlsNotConfigured, _) => ": set tls.rpc, or leave TLS out at the client",
            _ => "",
        }
    }
}
