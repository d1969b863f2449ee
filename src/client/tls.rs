//! TLS settings for the client: a CA, an optional client certificate, and the expected name of the server, if any.
//!
//! Source: Nomad `helper/tlsutil/config.go`. If no name is expected, only the certificate chain is checked.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::{ClientConfig, RootCertStore};

use crate::base::secret;
use crate::wire::crypto;
use crate::wire::crypto::chain_only::ChainOnly;
use crate::wire::pem::{self, PemError};

/// The PEM files that [`load_tls`] reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA certificates. The server's certificate chain must end in one of them.
    pub ca_file: PathBuf,
    /// The client's certificate and its private key.
    pub own: Option<(PathBuf, PathBuf)>,
}

/// The name that the server's certificate must prove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerName {
    /// The certificate must be valid for this name.
    Expect(String),
    /// Any name is accepted. A valid chain to the CA is enough.
    Any,
}

/// A TLS configuration that is ready for connecting.
#[derive(Clone)]
pub struct TlsSettings {
    config: Arc<ClientConfig>,
    name: rustls_pki_types::ServerName<'static>,
    /// Returns the settings for the next connection, if the certificate is renewed meanwhile.
    renewed: Option<Arc<dyn Fn() -> TlsSettings + Send + Sync>>,
}

impl fmt::Debug for TlsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsSettings").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The error for a file that cannot be used for TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError(pub String);

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TlsError {}

impl TlsSettings {
    /// Creates a TLS session whose handshake has not started.
    ///
    /// # Errors
    /// Returns an error if rustls cannot work with the configuration.
    pub fn connection(&self) -> Result<rustls::ClientConnection, rustls::Error> {
        let config = self.renewed.as_ref().map_or_else(|| Arc::clone(&self.config), |renewed| renewed().config);
        rustls::ClientConnection::new(config, self.name.clone())
    }

    /// Creates the settings from the texts of the CAs, the client's certificate and its key.
    #[cfg(feature = "server")]
    pub(crate) fn from_pem([authorities, chain, key]: [&str; 3], name: &str) -> Result<TlsSettings, TlsError> {
        let (unread, wrong) =
            (|error: PemError| TlsError(error.cause().to_owned()), |error: rustls::Error| TlsError(error.to_string()));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pem::authorities(authorities.as_bytes()).map_err(unread)?);
        let (chain, key) =
            (pem::certificates(chain.as_bytes()).map_err(unread)?, pem::private_key(key.as_bytes()).map_err(unread)?);
        let builder = ClientConfig::builder_with_provider(crypto::provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(wrong)?.with_root_certificates(roots);
        let config = Arc::new(builder.with_client_auth_cert(chain, key).map_err(wrong)?);
        let name = name.to_owned().try_into().map_err(|_| TlsError(format!("{name} is not a server's name")))?;
        Ok(TlsSettings { config, name, renewed: None })
    }

    /// Creates the settings from a configuration with a verifier of its own.
    #[cfg(feature = "server")]
    pub(crate) fn from_config(config: ClientConfig, name: rustls_pki_types::ServerName<'static>) -> TlsSettings {
        TlsSettings { config: Arc::new(config), name, renewed: None }
    }

    /// Makes every connection use the settings that `renewed` returns for it.
    #[cfg(feature = "server")]
    pub(crate) fn renewed_by(self, renewed: impl Fn() -> TlsSettings + Send + Sync + 'static) -> TlsSettings {
        TlsSettings { renewed: Some(Arc::new(renewed)), ..self }
    }

    /// Returns settings that verify servers as these do at present, and never present a client certificate.
    #[cfg(feature = "server")]
    pub(crate) fn without_certificate(&self) -> TlsSettings {
        let present = self.renewed.as_ref().map_or_else(|| Arc::clone(&self.config), |renewed| renewed().config);
        let mut config = ClientConfig::clone(&present);
        config.client_auth_cert_resolver = Arc::new(NoCertificate);
        // A resumed session would keep the certificate of the connection that began it.
        config.resumption = rustls::client::Resumption::disabled();
        TlsSettings::from_config(config, self.name.clone())
    }
}

/// Declines a server's request for a client certificate.
#[cfg(feature = "server")]
#[derive(Debug)]
struct NoCertificate;

#[cfg(feature = "server")]
impl rustls::client::ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// Reads the files and creates the TLS settings.
///
/// # Errors
/// Returns an error that names the file that cannot be read or used.
pub fn load_tls(files: &TlsFiles, name: &ServerName) -> Result<TlsSettings, TlsError> {
    let provider = crypto::provider();
    let roots = load_roots(files)?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError(error.to_string()))?;
    // rustls needs a server name even if none is expected. The verifier ignores it.
    let (builder, name) = match name {
        ServerName::Expect(name) => (builder.with_root_certificates(roots), name.clone()),
        ServerName::Any => {
            let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
                .build()
                .map_err(|error| TlsError(format!("{}: {error}", secret::path(&files.ca_file))))?;
            let verifier = Arc::new(ChainOnly { chain });
            (builder.dangerous().with_custom_certificate_verifier(verifier), "server.invalid".to_owned())
        }
    };
    let config = match &files.own {
        None => builder.with_no_client_auth(),
        Some((cert_file, key_file)) => {
            let (chain, key) = (load(cert_file, pem::certificates)?, load(key_file, pem::private_key)?);
            builder.with_client_auth_cert(chain, key).map_err(|error| key_pair_error(&error, cert_file, key_file))?
        }
    };
    let name = rustls_pki_types::ServerName::try_from(name.clone())
        .map_err(|_| TlsError(format!("{name} is not a server's name")))?;
    Ok(TlsSettings { config: Arc::new(config), name, renewed: None })
}

fn load_roots(files: &TlsFiles) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in load(&files.ca_file, pem::authorities)? {
        let named = |error: rustls::Error| TlsError(format!("{}: {error}", secret::path(&files.ca_file)));
        roots.add(certificate).map_err(named)?;
    }
    Ok(roots)
}

/// Reads a PEM file and parses it with `take`.
fn load<T>(file: &Path, take: impl Fn(&[u8]) -> Result<T, PemError>) -> Result<T, TlsError> {
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|open| open.take(pem::FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let taken = read
        .map_err(|error| pem::unread(file, &error))
        .and_then(|_| if bytes.len() as u64 > pem::FILE_BYTES_MAX { Err(pem::too_long()) } else { take(&bytes) });
    taken.map_err(|error| TlsError(error.in_file(file)))
}

/// Describes a rejected certificate or key. The text gives rustls's reason for a certificate, but says of a key only
/// that it does not match.
fn key_pair_error(error: &rustls::Error, cert_file: &Path, key_file: &Path) -> TlsError {
    let (cert, key) = (secret::path(cert_file), secret::path(key_file));
    TlsError(match error {
        rustls::Error::InconsistentKeys(_) => format!("{cert}: the certificate does not match the key in {key}"),
        rustls::Error::InvalidCertificate(error) => format!("{cert}: the certificate cannot be used: {error}"),
        _ => format!("{cert}: TLS cannot be made of it and of the key in {key}"),
    })
}
