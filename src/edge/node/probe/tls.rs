//! The TLS connection of an `https` or gRPC probe.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::{CertificateError, ClientConfig, ClientConnection};
use rustls_pki_types::ServerName;

use crate::base::host::Host;

/// A server does not say what it misses.
const NO_COMMON_TLS: &str = "the agent cannot speak this server's TLS, which may need a client certificate, P-521, a CBC \
    suite, RSA key exchange or a version before 1.2; use a TCP or command check";

/// Begins a handshake.
pub(super) fn connect(host: &Host, config: Option<Arc<ClientConfig>>) -> io::Result<ClientConnection> {
    let name = match host {
        Host::Name(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
        Host::Address(ip) => ServerName::IpAddress((*ip).into()),
    };
    let config = config.ok_or_else(|| io::Error::other("no CA is loaded"))?;
    let mut connection = ClientConnection::new(config, name).map_err(failure)?;
    // The limits of a check already bound its request.
    connection.set_buffer_limit(None);
    Ok(connection)
}

/// Reads from a connection. Returns the number of bytes read from the socket and the number of plaintext bytes
/// put into `chunk`. Both are 0 at the end of the stream.
pub(super) fn read(
    connection: &mut ClientConnection,
    socket: &mut TcpStream,
    chunk: &mut [u8],
) -> io::Result<(usize, usize)> {
    match connection.reader().read(chunk) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
        other => return other.map(|count| (0, count)),
    }
    let received = connection.read_tls(socket)?;
    connection.process_new_packets().map_err(failure)?;
    Ok((received, 0))
}

/// Words a TLS error without times and names, which would change from one probe to the next or be long.
fn failure(error: rustls::Error) -> io::Error {
    use CertificateError::{
        ExpiredContext, NotValidForNameContext, NotValidYetContext, UnsupportedSignatureAlgorithmContext,
        UnsupportedSignatureAlgorithmForPublicKeyContext,
    };
    use rustls::AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    io::Error::other(match error {
        rustls::Error::InvalidCertificate(why) => match why {
            CertificateError::UnknownIssuer => "the certificate is from an unknown CA",
            CertificateError::Expired | ExpiredContext { .. } => "the certificate has expired",
            CertificateError::NotValidYet | NotValidYetContext { .. } => "the certificate is not valid yet",
            CertificateError::NotValidForName | NotValidForNameContext { .. } => "the certificate is for another host",
            UnsupportedSignatureAlgorithmContext { .. } | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                "the agent cannot verify a signature by P-521, Ed448 or SHA-1; set tls_skip_verify, or use a TCP or \
                 command check"
            }
            _ => "the certificate is invalid",
        }
        .to_owned(),
        rustls::Error::InvalidMessage(_) => "the answer is not TLS".to_owned(),
        rustls::Error::AlertReceived(HandshakeFailure | InsufficientSecurity | ProtocolVersion)
        | rustls::Error::PeerIncompatible(_) => NO_COMMON_TLS.to_owned(),
        rustls::Error::AlertReceived(alert) => format!("TLS alert {alert:?}"),
        _ => "the TLS handshake failed".to_owned(),
    })
}
