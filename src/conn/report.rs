//! Log messages about connections. Texts match Nomad's, so that operators' filters keep working.
//!
//! Rules: R1.14 to R1.50. A client that goes away, in whatever manner, causes no warning or error (R1.102).

use log::Level;

use crate::base::words::words;

words! {
    /// Cause of a report. Each cause has its own log rate limit.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum Cause {
        /// R1.15
        FirstByte = "failed to read first RPC byte",
        /// R1.18
        NonTls = "non-TLS connection attempted with RequireTLS set",
        /// R1.20
        TlsNotConfigured = "TLS connection attempted, server not configured for TLS",
        /// R1.21
        InnerTls = "TLS connection attempting to establish inner TLS connection",
        /// R1.23
        Handshake = "failed TLS handshake",
        /// R1.26
        RaftName = "raft connection attempted with a certificate that is not a server's",
        /// A client has shown a token in place of a certificate, in vain.
        Introduction = "a client without a certificate is not admitted",
        /// R1.29
        UnknownByte = "unrecognized RPC byte",
        /// R1.36, v1
        MultiplexAccept = "multiplex conn accept failed",
        /// R1.36, v2
        MultiplexV2Accept = "multiplex_v2 conn accept failed",
        /// R1.40
        V2FirstByte = "multiplex_v2 failed to read first byte",
        /// R1.39
        V2UnknownByte = "multiplex_v2 unrecognized first RPC byte",
        /// R1.45; counts as `rpc.request_error`
        Rpc = "RPC error",
        /// R1.49; counts as `streaming_rpc.request_error`
        StreamingRpc = "streaming RPC error",
        /// R1.64
        Region = "no path found to region",
        /// A malformed HTTP request, or one over a cap.
        Http = "refused HTTP request",
        /// A client attempted TLS on a plaintext HTTP port.
        HttpWithoutTls = "TLS connection attempted on the HTTP port, server not configured for TLS there",
        /// A client sent plaintext HTTP to a TLS port.
        HttpInClear = "HTTP request in clear on the port for HTTPS",
        /// A link between servers that broke, or whose peer speaks another protocol.
        RaftLink = "raft link failed",
        /// A session that we dialled and that broke.
        Dialled = "connection to another server failed",
        /// R3.5
        Stray = "discarding bytes that nobody asked for",
        /// A balancer's PROXY header is missing, wrong or late (R8.12); counts as `proxy.reject`.
        Proxy = "no PROXY header from a source that has to send one",
        /// R1.8
        RpcCrowded = "rejecting client for exceeding maximum RPC connections",
        /// A client exceeded the connection limit on the HTTP port.
        HttpCrowded = "rejecting client for exceeding maximum HTTP connections",
        /// R1.28
        StreamingCrowded = "rejecting client for exceeding maximum streaming RPC connections",
        /// Too many bytes wait for a client to read them.
        Unread = "closing connection, its client has too many unread replies",
        /// The memory budget has no room for a request or reply.
        OverBudget = "refusing a request or ending a transfer",
        /// A stream, a query or a node's session has moved to another server.
        Moved = "transfer successful",
        /// An attempt to move failed, and the client did not notice.
        MoveRecovered = "transfer failed: connection recovered",
        /// A move was given up, and the client got an error.
        MoveFailed = "transfer failed: connection closed",
        /// A call that the caller's certificate does not permit.
        Certificate = "denied a call because of the caller's certificate",
        /// A server in a relay's configuration belongs to another cluster than the one that the relay uses.
        OtherCluster = "a server belongs to another cluster",
        /// A client has reset its connection, closed it within a message, or stopped answering.
        Disconnected = "client disconnected",
        /// A client lacks a permission or a valid token.
        Denied = "denied a client's call",
        /// A call exceeds a limit or a quota.
        OverLimit = "refused a client's call because of a limit",
    }
    /// Returns the log message.
    pub fn text;
}

impl Cause {
    /// Returns the log level.
    pub(crate) const fn level(self) -> Level {
        match self {
            Cause::NonTls
            | Cause::TlsNotConfigured
            | Cause::Handshake
            | Cause::RaftName
            | Cause::Introduction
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
            (Cause::UnknownByte, Some("e1")) => ": a client without a certificate, which needs auto_encrypt.allow_tls",
            (Cause::UnknownByte, Some("43" | "44" | "47" | "48" | "4f" | "50")) => {
                ": it may be HTTP, which the HTTP port speaks"
            }
            (Cause::NonTls, _) => ": the client has to be told of TLS, by its CA file",
            (Cause::TlsNotConfigured, _) => ": set tls.rpc, or leave TLS out at the client",
            _ => "",
        }
    }
}
