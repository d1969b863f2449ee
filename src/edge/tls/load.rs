//! Builds rustls configurations from files of certificates, keys, CAs and revocation lists. Every error names its file.
//!
//! Outgoing connections verify servers against the same CAs and revocation list, and present our certificate. The RPC
//! listener always requires and verifies a client certificate (R1.24). The HTTP listener requests one to count clients
//! by (R8.12), and verifies it if presented; it is optional unless `tls.verify_https_client` is set. A relay may dial
//! with another certificate than it listens with.
//!
//! Handshakes use TLS 1.2 or 1.3 with `ring`. Sessions are resumed from a small in-memory cache, never from
//! self-contained tickets. A reload creates a new cache, so that no session survives a change of CA or a revocation.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ring::digest::{Context, SHA256};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ServerSessionMemoryCache, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::api::CertificatePolicy;
use crate::base::secret;
use crate::base::time::WallTime;
use crate::config::TlsConfig;
use crate::conn::Security;
use crate::conn::tls::{TlsClient, TlsServer};
use crate::wire::chain_only::ChainOnly;
use crate::wire::pem::{self, PemError};

use super::expiry::{self, CertificateExpiry};
use super::members::MembersOnly;
use super::policy;
use super::validate::{self, ChainTrust, Fault, PresentedChain, Purpose};

/// Size of each listener's session cache. The oldest session is evicted first.
const RESUMABLE_SESSIONS_MAX: usize = 1024;
/// Tickets after a TLS 1.3 handshake, each a key into that cache.
const TICKETS: usize = 1;

/// The TLS configurations built from the configured files.
#[derive(Clone, Debug, Default)]
pub struct TlsMaterial {
    /// For the RPC listener.
    pub rpc: Security,
    /// For the HTTP listener.
    pub http: Security,
    /// Client configuration for dialling other servers; set together with [`TlsMaterial::rpc`].
    pub dial: Option<TlsClient>,
    /// Reasons why peers will reject the certificate, although it can be loaded.
    pub faults: Vec<Fault>,
    /// Rules for the certificates of callers whose calls are forwarded.
    pub policy: CertificatePolicy,
    /// Problems of a relay's certificates that do not keep it from serving.
    pub warnings: Vec<String>,
    /// Expiry times of all certificates and CAs. The first is that of the own certificate that expires first.
    pub ends: Vec<CertificateExpiry>,
    /// Changes with the keys, the certificates and the authorities, not with the revocation list (R1.13, R8.13).
    pub fingerprint: [u8; 32],
}

/// Reads all configured TLS files and validates their contents at the time `now`.
///
/// # Errors
/// Every fault that prevents building a TLS configuration.
pub fn load(config: &TlsConfig, region: &str, now: WallTime) -> Result<TlsMaterial, Vec<Fault>> {
    let mut material = TlsMaterial::default();
    let mut digest = Context::new(&SHA256);
    let switches = [config.rpc, config.http, config.rpc_upgrade_mode, config.verify_https_client];
    digest.update(&switches.map(u8::from));
    if config.rpc || config.http || config.dials {
        let files = read_all(config, &mut digest)?;
        files.build(config, region, &mut material).map_err(|fault| vec![fault])?;
        files.judge(config, region, now, &mut material);
    }
    material.fingerprint.copy_from_slice(digest.finish().as_ref());
    Ok(material)
}

/// The contents of all TLS files.
struct Files<'a> {
    /// The certificate of the listeners. On a relay whose listeners have no TLS, the one that it dials with.
    own: Identity,
    /// The certificate that a relay dials with, if that is another one.
    dialling: Option<Identity>,
    trust: Option<Trust<'a>>,
}

impl Files<'_> {
    fn dials_with(&self) -> &Identity {
        self.dialling.as_ref().unwrap_or(&self.own)
    }

    /// Builds the configurations for dialling and for both listeners.
    fn build(&self, config: &TlsConfig, region: &str, material: &mut TlsMaterial) -> Result<(), Fault> {
        if config.rpc || config.dials {
            let trust = self.trust.as_ref().ok_or_else(|| missing("tls.ca_file"))?;
            let chain = trust.of_servers()?;
            let verifier: Arc<dyn ServerCertVerifier> = match config.verify_server_hostname {
                false => Arc::new(ChainOnly { chain }),
                // A relay with one certificate may be in front of a single server whose certificate cannot dial.
                true if config.dials && config.relay_cert_file.is_none() => chain,
                true => Arc::new(MembersOnly(chain)),
            };
            material.dial = Some(self.dials_with().client(verifier, config.verify_server_hostname)?);
            if config.rpc {
                material.rpc = Security {
                    tls: Some(Arc::new(self.own.server(Some(trust.of_clients(ClientAuth::Required)?))?)),
                    require_tls: !config.rpc_upgrade_mode,
                    raft_name: config.checks_names().then(|| format!("server.{region}.nomad").into()),
                };
            }
        }
        if config.http {
            let demand = if config.verify_https_client { ClientAuth::Required } else { ClientAuth::Optional };
            let tls = self.own.server(self.trust.as_ref().map(|trust| trust.of_clients(demand)).transpose()?)?;
            material.http = Security { tls: Some(Arc::new(tls)), require_tls: true, raft_name: None };
        }
        let revoked = self.trust.as_ref().map_or(&[][..], |trust| &trust.revoked);
        material.policy = policy::policy(config, region, &self.dials_with().chain, revoked);
        Ok(())
    }

    /// Finds the expiry times, and the reasons why peers will reject a certificate.
    fn judge(&self, config: &TlsConfig, region: &str, now: WallTime, material: &mut TlsMaterial) {
        let own = [Some(&self.own), self.dialling.as_ref()].into_iter().flatten();
        let mut ends: Vec<_> = own.map(|one| expiry::ends(&one.cert_file, &one.chain)).collect();
        ends.sort_by_key(|ends| ends.first().map(|end| end.unix_seconds));
        ends.dedup();
        ends.extend(self.trust.iter().map(|trust| expiry::ends(trust.ca_file, &trust.authorities)));
        material.ends = ends.concat();

        let mut check = |identity: &Identity, purpose: Purpose, by_our_cas: bool| {
            let trust = self.trust.as_ref().filter(|_| by_our_cas).map(|trust| ChainTrust {
                ca_file: trust.ca_file,
                crl_file: config.crl_file.as_deref(),
                authorities: &trust.authorities,
                revoked: &trust.revoked,
            });
            let (key, cert_file, chain) = (identity.keys[0], identity.cert_file.as_path(), identity.chain.as_slice());
            let shown = PresentedChain { key, cert_file, chain, trust, purpose, is_relay: config.dials };
            for fault in validate::validate(&shown, now) {
                if !material.faults.contains(&fault) {
                    material.faults.push(fault);
                }
            }
        };
        if config.rpc || config.http {
            // A relay serves callers that do not check its name, so a wrong one is only a warning there.
            let name = (config.verify_server_hostname && !config.dials).then(|| format!("server.{region}.nomad"));
            check(&self.own, Purpose::Listen(name), config.rpc);
        }
        if config.dials {
            check(self.dials_with(), Purpose::Dial, true);
            let [listens, dials] = [&self.own, self.dials_with()].map(|one| (one.keys[0], one.chain.as_slice()));
            material.warnings = policy::relay_warnings(config, region, listens, dials);
        }
    }
}

/// Reads every file, collecting the faults of all of them.
fn read_all<'a>(config: &'a TlsConfig, digest: &mut Context) -> Result<Files<'a>, Vec<Fault>> {
    let mut faults = Vec::new();
    let has_second = config.relay_cert_file.is_some() || config.relay_key_file.is_some();
    let mut identity = |keys, files| Identity::read(keys, files, digest, &mut faults);
    let own = (config.rpc || config.http || !has_second)
        .then(|| identity(["tls.cert_file", "tls.key_file"], [&config.cert_file, &config.key_file]));
    let dialling = has_second
        .then(|| identity(["relay.cert_file", "relay.key_file"], [&config.relay_cert_file, &config.relay_key_file]));
    let mut identities = [own, dialling].into_iter().flatten().flatten();
    let trust = config.ca_file.as_deref().map(|ca_file| {
        let authorities = read("tls.ca_file", ca_file, Some(digest), pem::authorities);
        let revoked = match config.crl_file.as_deref() {
            Some(crl_file) => read("tls.crl_file", crl_file, None, pem::revocations),
            None => Ok(Vec::new()),
        };
        (ca_file, authorities, revoked)
    });
    let trust = match trust {
        Some((ca_file, Ok(authorities), Ok(revoked))) => {
            let trust = Trust::new(ca_file, authorities, revoked, config.crl_file.as_deref());
            trust.map_err(|fault| faults.push(fault)).ok()
        }
        Some((_, authorities, revoked)) => {
            faults.extend(authorities.err());
            faults.extend(revoked.err());
            None
        }
        None => None,
    };
    match identities.next() {
        Some(own) if faults.is_empty() => Ok(Files { own, dialling: identities.next(), trust }),
        _ => Err(faults),
    }
}

/// A certificate chain of this process and its private key.
struct Identity {
    /// The configuration keys of the two files.
    keys: [&'static str; 2],
    cert_file: PathBuf,
    key_file: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads a certificate and its key. On failure, adds to `faults` and returns `None`.
    fn read(
        keys: [&'static str; 2],
        files: [&Option<PathBuf>; 2],
        digest: &mut Context,
        faults: &mut Vec<Fault>,
    ) -> Option<Identity> {
        faults.extend(keys.into_iter().zip(files).filter(|(_, file)| file.is_none()).map(|(key, _)| missing(key)));
        let (cert_file, key_file) = files[0].clone().zip(files[1].clone())?;
        let chain = read(keys[0], &cert_file, Some(&mut *digest), pem::certificates);
        let key = read(keys[1], &key_file, Some(digest), pem::private_key);
        match (chain, key) {
            (Ok(chain), Ok(key)) => Some(Identity { keys, cert_file, key_file, chain, key }),
            (chain, key) => {
                faults.extend(chain.err());
                faults.extend(key.err());
                None
            }
        }
    }

    /// Converts a rustls error into a fault. Reveals nothing about a key except that it does not match.
    fn wrong(&self, error: &rustls::Error) -> Fault {
        let fault = |cause: String, remedy: &str| Fault::new(self.keys[0], &self.cert_file, cause, remedy);
        match error {
            rustls::Error::InconsistentKeys(_) => fault(
                format!(
                    "the certificate does not match the key in {} = {}",
                    self.keys[1],
                    secret::path(&self.key_file)
                ),
                "name the two files that were made together",
            ),
            rustls::Error::InvalidCertificate(error) => {
                fault(format!("the certificate cannot be used: {error}"), "copy the file again from where it was made")
            }
            _ => fault("TLS cannot be made of the certificate and its key".to_owned(), "have new ones made"),
        }
    }

    /// Builds the configuration for outgoing connections. It presents our certificate, and resumes only sessions that
    /// it has verified itself.
    fn client(&self, verifier: Arc<dyn ServerCertVerifier>, verify_names: bool) -> Result<TlsClient, Fault> {
        let wrong = |error: rustls::Error| self.wrong(&error);
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(wrong)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(wrong)?;
        Ok(TlsClient { config: Arc::new(config), verify_names })
    }

    fn server(&self, verifier: Option<Arc<dyn ClientCertVerifier>>) -> Result<TlsServer, Fault> {
        let wrong = |error: rustls::Error| self.wrong(&error);
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(wrong)?;
        let builder = match &verifier {
            Some(verifier) => builder.with_client_cert_verifier(Arc::clone(verifier)),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_single_cert(self.chain.clone(), self.key.clone_key()).map_err(wrong)?;
        config.session_storage = ServerSessionMemoryCache::new(RESUMABLE_SESSIONS_MAX);
        config.send_tls13_tickets = TICKETS;
        Ok(TlsServer { config: Arc::new(config), verifier })
    }
}

/// Whether a client certificate is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientAuth {
    /// A certificate is required.
    Required,
    /// A certificate is optional, but must be valid if presented.
    Optional,
}

/// The CAs and the optional revocation list that chains are verified against. If there is a list, it must cover every
/// certificate of a chain.
struct Trust<'a> {
    ca_file: &'a Path,
    authorities: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    revoked: Vec<CertificateRevocationListDer<'static>>,
    /// Configuration key and file to name in an error if no verifier can be built from them.
    blamed: (&'static str, &'a Path),
}

impl<'a> Trust<'a> {
    fn new(
        ca_file: &'a Path,
        authorities: Vec<CertificateDer<'static>>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
        crl_file: Option<&'a Path>,
    ) -> Result<Trust<'a>, Fault> {
        let mut roots = RootCertStore::empty();
        for (at, authority) in authorities.iter().enumerate() {
            roots.add(authority.clone()).map_err(|error| {
                let cause = format!("certificate {} cannot be an authority's: {error}", at + 1);
                Fault::new("tls.ca_file", ca_file, cause, "take it out of the file, or copy it again")
            })?;
        }
        let blamed = crl_file.map_or(("tls.ca_file", ca_file), |file| ("tls.crl_file", file));
        Ok(Trust { ca_file, authorities, roots: Arc::new(roots), revoked, blamed })
    }

    fn of_clients(&self, demand: ClientAuth) -> Result<Arc<dyn ClientCertVerifier>, Fault> {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        let builder = match demand {
            ClientAuth::Required => builder,
            ClientAuth::Optional => builder.allow_unauthenticated(),
        };
        builder.with_crls(self.revoked.clone()).build().map_err(|error| self.wrong(&error))
    }

    fn of_servers(&self) -> Result<Arc<WebPkiServerVerifier>, Fault> {
        let builder = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        builder.with_crls(self.revoked.clone()).build().map_err(|error| self.wrong(&error))
    }

    fn wrong(&self, error: &dyn std::fmt::Display) -> Fault {
        Fault::new(self.blamed.0, self.blamed.1, error.to_string(), "copy the file again from where it was made")
    }
}

/// Reads a file, parses it with `take` and adds its bytes to `digest`.
fn read<T>(
    key: &'static str,
    file: &Path,
    digest: Option<&mut Context>,
    take: impl Fn(&[u8]) -> Result<T, PemError>,
) -> Result<T, Fault> {
    let bytes = read_bytes(file).and_then(|bytes| take(&bytes).map(|taken| (bytes, taken)));
    let (bytes, taken) = bytes.map_err(|error| Fault::of_pem(key, file, &error))?;
    if let Some(digest) = digest {
        digest.update(&bytes);
    }
    Ok(taken)
}

/// Reads a certificate, key or revocation list file.
///
/// # Errors
/// The file is unreadable or too large.
pub fn read_bytes(file: &Path) -> Result<Vec<u8>, PemError> {
    let mut bytes = Vec::new();
    // A pipe has no length, and is read to the same limit.
    let read = fs::File::open(file).and_then(|open| open.take(pem::FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| pem::unread(file, &error))?;
    if bytes.len() as u64 > pem::FILE_BYTES_MAX { Err(pem::too_long()) } else { Ok(bytes) }
}

fn missing(key: &'static str) -> Fault {
    Fault { key, file: String::new(), cause: "is missing".to_owned(), remedy: "TLS needs it".to_owned() }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
