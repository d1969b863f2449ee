//! TLS for `https` probes. A service's certificate must be issued by one of the system's CAs or of `tls.ca_file`.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::client::Resumption;
use rustls::{CertificateError, ClientConfig, ClientConnection, RootCertStore};
use rustls_pki_types::ServerName;

use crate::base::host::Host;
use crate::base::service::{Probe, Service};
use crate::config::node::url::CheckUrl;
use crate::wire::pem;

/// The bundles of the system's CAs on Debian, Red Hat, SUSE and Alpine. The first that can be read counts.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the TLS configuration for the checks of these services, or `None` if no check needs one.
///
/// # Errors
/// No CA was found.
pub(in crate::edge::node) fn tls_config(
    services: &[Service],
    ca_file: Option<&Path>,
) -> Result<Option<Arc<ClientConfig>>, String> {
    let is_https = |probe: &Probe| matches!(probe, Probe::Http(url) if CheckUrl::parse(url).is_ok_and(|u| u.is_https));
    if !services.iter().filter_map(|service| service.check.as_ref()).any(|check| is_https(&check.probe)) {
        return Ok(None);
    }
    let read = |path: &Path| pem::certificates(&fs::read(path).ok()?).ok();
    let system = SYSTEM_BUNDLES.iter().find_map(|path| read(Path::new(path)));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(system.into_iter().chain(ca_file.and_then(read)).flatten());
    if roots.is_empty() {
        return Err("an https check needs a CA: install the package ca-certificates".to_owned());
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    // A resumed session would hide that the certificate has expired.
    config.resumption = Resumption::disabled();
    Ok(Some(Arc::new(config)))
}

/// Begins a handshake.
pub(super) fn connect(host: &Host, config: Option<Arc<ClientConfig>>) -> io::Result<ClientConnection> {
    let name = match host {
        Host::Name(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
        Host::Address(ip) => ServerName::IpAddress((*ip).into()),
    };
    ClientConnection::new(config.ok_or_else(|| io::Error::other("no CA is loaded"))?, name).map_err(failure)
}

/// Makes progress on a connection. Returns the number of bytes read from the socket and the number of plaintext bytes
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
    while connection.wants_write() {
        connection.write_tls(socket)?;
    }
    let received = connection.read_tls(socket)?;
    connection.process_new_packets().map_err(failure)?;
    Ok((received, 0))
}

/// Words a TLS error without times and names, which would change from one probe to the next or be long.
fn failure(error: rustls::Error) -> io::Error {
    use CertificateError::{ExpiredContext, NotValidForNameContext, NotValidYetContext};
    io::Error::other(match error {
        rustls::Error::InvalidCertificate(why) => match why {
            CertificateError::UnknownIssuer => "the certificate is from an unknown CA",
            CertificateError::Expired | ExpiredContext { .. } => "the certificate has expired",
            CertificateError::NotValidYet | NotValidYetContext { .. } => "the certificate is not valid yet",
            CertificateError::NotValidForName | NotValidForNameContext { .. } => "the certificate is for another host",
            _ => "the certificate is invalid",
        }
        .to_owned(),
        rustls::Error::InvalidMessage(_) => "the answer is not TLS".to_owned(),
        rustls::Error::AlertReceived(alert) => format!("TLS alert {alert:?}"),
        _ => "the TLS handshake failed".to_owned(),
    })
}
