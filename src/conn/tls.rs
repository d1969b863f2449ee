//! The TLS layer of a connection: rustls driven from buffers. It is never nested and reads no files.
//!
//! Rules: R1.22 to R1.24. rustls keeps a 4 KiB read buffer per connection once bytes have arrived. Output is moved out
//! of it immediately, so it holds nothing else while idle.

pub(crate) mod introduction;
pub(crate) mod naming;
mod vouching;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufRead, Write};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::base::time::WallTime;
use crate::wire::caller::{CertificateId, certificate_id};
use crate::wire::certificate::{enrolment_id_of, inspect};

/// Placeholder for an invalid server name when names are not verified.
const UNVERIFIED_NAME: &str = "server.invalid";

/// Maximum length of a name used to count connections. No DNS name is longer.
const COUNTED_NAME_BYTES_MAX: usize = 253;

/// TLS settings of a listener, which `edge` loads from files.
#[derive(Clone)]
pub struct TlsServer {
    /// The rustls server configuration.
    pub config: Arc<rustls::ServerConfig>,
    /// Checks a client's chain again, after a reload of the revocation list; `None` when clients are not verified.
    pub(crate) verifier: Option<Arc<dyn rustls::server::danger::ClientCertVerifier>>,
}

impl fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsServer").field("verifies_clients", &self.verifier.is_some()).finish()
    }
}

impl TlsServer {
    /// Verifies a previously accepted certificate again. Returns the reason if it is no longer valid: revoked, expired,
    /// or from another CA.
    pub(crate) fn refuses(&self, certificate: &PeerCertificate, wall: WallTime) -> Option<String> {
        self.fault_at(certificate, unix_time(wall)).map(|error| error.to_string())
    }

    /// Like [`TlsServer::refuses`], but checks an expired certificate as of its last valid moment.
    pub(crate) fn refuses_unless_expired(&self, certificate: &PeerCertificate, wall: WallTime) -> Option<String> {
        match self.fault_at(certificate, unix_time(wall))? {
            rustls::Error::InvalidCertificate(rustls::CertificateError::ExpiredContext { not_after, .. }) => {
                self.fault_at(certificate, not_after)
            }
            error => Some(error),
        }
        .map(|error| error.to_string())
    }

    fn fault_at(&self, certificate: &PeerCertificate, time: UnixTime) -> Option<rustls::Error> {
        let verifier = self.verifier.as_ref()?;
        let mut chain = certificate.chain.iter().map(|der| CertificateDer::from(der.as_slice()));
        let own = chain.next()?;
        let rest: Vec<_> = chain.collect();
        verifier.verify_client_cert(&own, &rest, time).err()
    }
}

fn unix_time(wall: WallTime) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(wall.unix_seconds()).unwrap_or(0)))
}

/// The servers whose certificates a server's verifiers accept although they have expired. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct ExpiryWaiver(Arc<ArcSwapOption<(u64, BTreeSet<String>)>>);

impl ExpiryWaiver {
    /// Covers the enrolments with the IDs that `list` returns, unless the list with this `version` is set already.
    pub(crate) fn grant(&self, version: u64, list: impl FnOnce() -> BTreeSet<String>) {
        if self.0.load().as_ref().is_none_or(|granted| granted.0 != version) {
            self.0.store(Some(Arc::new((version, list()))));
        }
    }

    pub(crate) fn withdraw(&self) {
        if self.0.load().is_some() {
            self.0.store(None);
        }
    }

    /// Runs `verify` for the time `now`. An expired certificate whose key the waiver covers is verified again as of its
    /// last valid moment.
    pub(crate) fn verify<T>(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
        verify: impl Fn(UnixTime) -> Result<T, rustls::Error>,
    ) -> Result<T, rustls::Error> {
        let is_covered = || {
            let id = inspect(certificate).map(|(key, _)| enrolment_id_of(&key));
            self.0.load().as_ref().zip(id).is_some_and(|(granted, id)| granted.1.contains(&id))
        };
        match verify(now) {
            Err(rustls::Error::InvalidCertificate(rustls::CertificateError::ExpiredContext { not_after, .. }))
                if is_covered() =>
            {
                verify(not_after)
            }
            verdict => verdict,
        }
    }
}

/// TLS settings for dialling a server, which `edge` loads from files.
#[derive(Clone)]
pub struct TlsClient {
    /// The rustls client configuration.
    pub config: Arc<rustls::ClientConfig>,
    /// Whether the server's certificate must carry its region's name (`server.<region>.nomad`). If not, the server is
    /// dialled by its address.
    pub(crate) verify_names: bool,
    /// Whether this side shows no certificate, and sends an [`introduction::Introduction`] instead.
    pub(crate) lacks_certificate: bool,
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient").field("verify_names", &self.verify_names).finish()
    }
}

/// A verified certificate of the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// Common name and DNS names.
    pub(crate) names: Arc<[String]>,
    /// Name by which connections are counted: the first DNS name, else the common name.
    pub(crate) counted_name: Option<Arc<str>>,
    /// The chain in DER, the peer's own first.
    pub chain: Vec<Vec<u8>>,
}

impl PeerCertificate {
    /// Parses a DER chain. A certificate that cannot be parsed has no names.
    pub(crate) fn from_chain(chain: Vec<Vec<u8>>) -> PeerCertificate {
        let (common, dns) = chain.first().map(|own| names(own)).unwrap_or_default();
        let counted_name = dns.first().or(common.first()).and_then(|name| counted(name));
        let mut names: Vec<String> = Vec::new();
        for name in common.into_iter().chain(dns) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        PeerCertificate { names: names.into(), counted_name, chain }
    }

    /// Returns the IDs by which a revocation list would name the certificates of the chain.
    pub(crate) fn ids(&self) -> Arc<[CertificateId]> {
        let parsed = self.chain.iter().filter_map(|der| X509Certificate::from_der(der).ok());
        parsed.map(|(_, one)| certificate_id(one.issuer().as_raw(), one.raw_serial())).collect()
    }
}

/// Common names and DNS names.
fn names(der: &[u8]) -> (Vec<String>, Vec<String>) {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Default::default() };
    let common = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let dns = alternative.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    });
    (common.map(str::to_owned).collect(), dns.collect())
}

/// Normalizes a name for counting and logging: lowercases it, replaces whitespace and control characters, and truncates
/// it. Names that normalize alike share one connection limit.
fn counted(name: &str) -> Option<Arc<str>> {
    let plain = |c: char| if c.is_control() || c.is_whitespace() { '?' } else { c.to_ascii_lowercase() };
    let mut counted = String::new();
    for c in name.chars().map(plain) {
        if counted.len() + c.len_utf8() > COUNTED_NAME_BYTES_MAX {
            break;
        }
        counted.push(c);
    }
    (!counted.is_empty()).then(|| counted.into())
}

/// Result of processing received TLS bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Received {
    /// Whether these bytes completed the handshake.
    pub(super) established: bool,
    /// The peer sends no more.
    pub(super) finished: bool,
}

/// The TLS layer of a connection.
pub(super) struct Tls {
    session: rustls::Connection,
    pub(super) verifies: bool,
    /// The first two bytes: whether the peer speaks TLS at all.
    first: [Option<u8>; 2],
    pub(super) established: bool,
    pub(super) certificate: Option<Arc<PeerCertificate>>,
    /// Plaintext from the upper layers, waiting to be encrypted.
    pub(super) plain: Vec<u8>,
}

/// Says why a client's certificate is refused. rustls names only a code, such as `BadSignature`.
fn refusal_of_client(error: &rustls::Error) -> Option<&'static str> {
    use rustls::CertificateError as Fault;
    let rustls::Error::InvalidCertificate(fault) = error else {
        return (*error == rustls::Error::NoCertificatesPresented).then_some("the client needs a certificate");
    };
    Some(match fault {
        Fault::UnknownIssuer | Fault::BadSignature => "the client's certificate is from a CA that is not trusted here",
        Fault::Expired | Fault::ExpiredContext { .. } | Fault::NotValidYet | Fault::NotValidYetContext { .. } => {
            "the client's certificate is not valid at this time"
        }
        Fault::InvalidPurpose | Fault::InvalidPurposeContext { .. } => {
            "the client's certificate lacks the extended key usage clientAuth"
        }
        Fault::Other(other) if other.to_string().contains("UnsupportedCertVersion") => {
            "the client's certificate has the obsolete format of version 1; have it signed with an extension"
        }
        Fault::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => {
            "the client has sent the certificate of a CA as its own"
        }
        _ => return None,
    })
}

impl Tls {
    pub(super) fn accept(server: &TlsServer) -> Result<Tls, rustls::Error> {
        Ok(Tls::new(rustls::ServerConnection::new(server.config.clone())?.into(), server.verifier.is_some()))
    }

    /// Creates the client side of a session, which expects a certificate for `name`.
    pub(super) fn dial(client: &TlsClient, name: &str) -> Result<Tls, String> {
        // If names are not verified, a placeholder can replace a name that rustls rejects.
        let name = match ServerName::try_from(name.to_owned()) {
            Err(_) if !client.verify_names => ServerName::try_from(UNVERIFIED_NAME),
            other => other,
        };
        let name = name.map_err(|error| error.to_string())?;
        let session = rustls::ClientConnection::new(client.config.clone(), name).map_err(|error| error.to_string())?;
        Ok(Tls::new(session.into(), true))
    }

    fn new(session: rustls::Connection, verifies: bool) -> Tls {
        Tls { session, verifies, first: [None; 2], established: false, certificate: None, plain: Vec::new() }
    }

    /// Whether no bytes have been received.
    pub(super) fn is_untouched(&self) -> bool {
        self.first[0].is_none()
    }

    /// The peer's first bytes were those of a handshake record.
    pub(super) fn speaks_tls(&self) -> bool {
        self.first == [Some(0x16), Some(0x03)]
    }

    /// Whether the peer's first byte was an uppercase letter, as in an HTTP method.
    pub(super) fn speaks_http(&self) -> bool {
        self.first[0].is_some_and(|byte| byte.is_ascii_uppercase())
    }

    /// Consumes some of `bytes` and appends the decrypted data to `plain`.
    pub(super) fn receive(&mut self, bytes: &mut &[u8], plain: &mut Vec<u8>) -> Result<Received, String> {
        for (seen, byte) in self.first.iter_mut().filter(|seen| seen.is_none()).zip(bytes.iter()) {
            *seen = Some(*byte);
        }
        let taken = self.session.read_tls(bytes).map_err(|error| error.to_string())?;
        let state = self.session.process_new_packets();
        let state = state.map_err(|error| match (&self.session, refusal_of_client(&error)) {
            (rustls::Connection::Server(_), Some(meaning)) => format!("{meaning} ({error})"),
            _ => error.to_string(),
        })?;
        let end = plain.len() + state.plaintext_bytes_to_read();
        plain.reserve(state.plaintext_bytes_to_read());
        let mut reader = self.session.reader();
        while plain.len() < end
            && let Ok(chunk @ [_, ..]) = reader.fill_buf()
        {
            plain.extend_from_slice(chunk);
            let count = chunk.len();
            reader.consume(count);
        }
        let established = !self.established && !self.session.is_handshaking();
        if established {
            self.established = true;
            self.certificate = self.peer_certificate();
        }
        Ok(Received { established, finished: taken == 0 || state.peer_has_closed() })
    }

    /// Encrypts the pending plaintext, and appends it and any handshake messages to `out`.
    pub(super) fn encrypt(&mut self, out: &mut Vec<u8>) {
        if self.plain.is_empty() {
            return self.flush(out);
        }
        let plain = std::mem::take(&mut self.plain);
        let mut rest = plain.as_slice();
        loop {
            // The session takes as much as its own buffer may hold, which is emptied each time.
            let taken = self.session.writer().write(rest).unwrap_or(0);
            rest = rest.get(taken..).unwrap_or_default();
            self.flush(out);
            if rest.is_empty() || taken == 0 {
                break;
            }
        }
    }

    /// Sends `close_notify` if the handshake has completed.
    pub(super) fn close(&mut self, out: &mut Vec<u8>) {
        if self.established {
            self.session.send_close_notify();
            self.flush(out);
        }
    }

    /// Moves what the session wants sent, an alert too, to `out`.
    pub(super) fn flush(&mut self, out: &mut Vec<u8>) {
        while self.session.wants_write() {
            if self.session.write_tls(out).is_err() {
                break;
            }
        }
    }

    /// Returns the raw public key that the peer has proved, in DER.
    pub(super) fn peer_key(&self) -> Option<&[u8]> {
        Some(self.session.peer_certificates()?.first()?)
    }

    fn peer_certificate(&self) -> Option<Arc<PeerCertificate>> {
        let chain = self.session.peer_certificates().filter(|chain| self.verifies && !chain.is_empty())?;
        Some(Arc::new(PeerCertificate::from_chain(chain.iter().map(|der| der.to_vec()).collect())))
    }
}
