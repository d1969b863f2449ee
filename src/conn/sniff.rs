//! Decides which protocol the first byte of a connection selects, in plaintext or inside TLS, and whether it is
//! allowed.
//!
//! Source: Nomad `nomad/rpc.go`, `handleConn`. Rules: R1.17 to R1.29. The decision is stateless; [`super::Conn`]
//! preserves the bytes that follow.

use crate::wire::first_byte::FirstByte;

use super::Security;
use super::report::{Cause, Report};
use super::tls::PeerCertificate;

/// The decision on a first byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A TLS handshake, then another first byte.
    Handshake,
    /// One of the other protocols.
    Protocol(FirstByte),
    /// The byte is not allowed. The connection is closed without a reply.
    Refused(Report),
}

/// The transport that carried a first byte.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transport<'a> {
    /// Plaintext.
    Plain,
    /// TLS, with the certificate that was verified.
    Tls(Option<&'a PeerCertificate>),
}

/// Decides on a first byte.
pub(super) fn check(byte: u8, within: Transport<'_>, security: &Security) -> Verdict {
    let refused = |cause, fields| Verdict::Refused(Report { cause, fields });
    let plain = matches!(within, Transport::Plain);
    match FirstByte::from_byte(byte) {
        Some(FirstByte::Tls) if !plain => refused(Cause::InnerTls, String::new()),
        Some(FirstByte::Tls) if security.tls.is_none() => refused(Cause::TlsNotConfigured, String::new()),
        Some(FirstByte::Tls) => Verdict::Handshake,
        _ if plain && security.require_tls => refused(Cause::NonTls, String::new()),
        None => refused(Cause::UnknownByte, format!("byte={byte:#04x}")),
        Some(FirstByte::Raft) if !is_server(within, security) => refused(Cause::RaftName, String::new()),
        Some(protocol) => Verdict::Protocol(protocol),
    }
}

/// Whether the peer may open a raft link. If names are verified, its certificate must carry the server name (R1.26).
pub(crate) fn is_server(within: Transport<'_>, security: &Security) -> bool {
    let Some(wanted) = &security.raft_name else { return true };
    match within {
        Transport::Tls(Some(certificate)) => {
            security.names_of(certificate).iter().any(|name| name.eq_ignore_ascii_case(wanted))
        }
        _ => false,
    }
}
