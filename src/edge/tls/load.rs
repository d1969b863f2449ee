//! Builds rustls configurations from files of certificates, keys, CAs and revocation lists. Every error names its file.
//!
//! Outgoing connections verify servers against the same CAs and revocation list, and present our certificate. The RPC
//! listener always requires and verifies a client certificate (R1.24). The HTTP listener requests one to count clients
//! by (R8.12), and verifies it if presented; it is optional unless `tls.verify_https_client` is set. A relay may dial
//! with another certificate than it listens with.
//!
//! Handshakes use TLS 1.2 or 1.3 with `ring`. Sessions are resumed from a small in-memory cache, never from
//! self-contained tickets. A reload creates a new cache, so that no session survives a change of CA or a revocation.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ring::digest::{Context, SHA256};
use rustls::client::danger::ServerCertVerifier;
use rustls::server::ServerSessionMemoryCache;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::X509Version;

use crate::api::CertificatePolicy;
use crate::base::host::Host;
use crate::base::secret;
use crate::base::time::{WallTime, format_rfc3339};
use crate::config::consul::ConsulTls;
use crate::config::{AgentTls, TlsConfig};
use crate::conn::Security;
use crate::conn::tls::naming::ConsulNaming;
use crate::conn::tls::{ExpiryWaiver, TlsClient, TlsServer};
use crate::edge::storage::files::read_start;
use crate::wire::pem::{self, PemError};

use super::expiry::{self, CertificateExpiry};
use super::path::{self, CertificationPath, Link};
use super::public::{self, ByServerName, PublicCertificate, Slot};
use super::trust::{ClientAuth, ServerAuth, Trust};
use super::validate::{self, Fault, FaultKind, PresentedChain, Purpose};
use super::waiver::WithWaiver;
use super::{auto_encrypt, lists, policy};
use crate::wire::crypto::provider;

/// Size of each listener's session cache. The oldest session is evicted first.
const RESUMABLE_SESSIONS_MAX: usize = 1024;
/// Tickets after a TLS 1.3 handshake, each a key into that cache.
const TICKETS: usize = 1;

/// The TLS configurations built from the configured files.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsMaterial {
    /// For the RPC listener.
    pub rpc: Security,
    /// For the HTTP listener.
    pub http: Security,
    /// Client configuration for dialling other servers; set together with [`TlsMaterial::rpc`].
    pub dial: Option<TlsClient>,
    /// Reasons why peers will reject the certificate, although it can be loaded.
    pub(crate) faults: Vec<Fault>,
    /// Rules for the certificates of callers whose calls are forwarded.
    pub policy: CertificatePolicy,
    /// Problems that do not keep the process from serving.
    pub warnings: Vec<String>,
    /// Expiry times of the certificates in use and of the CAs. The first is that of the own certificate that expires
    /// first.
    pub(crate) ends: Vec<CertificateExpiry>,
    /// Time from which the own certificates are valid, in seconds since the Unix epoch.
    pub(crate) valid_from: Option<i64>,
    /// Time at which the first revocation list is due to be replaced, in seconds since the Unix epoch.
    pub(crate) lists_due: Option<i64>,
    /// Whether the certificate is renewed automatically.
    pub(crate) is_enrolled: bool,
    /// `tls.http_names`
    pub(in crate::edge) further_names: Vec<String>,
    /// Whether the certificate lacks one of those names.
    pub(in crate::edge) lacks_name: bool,
    /// The certificate of `tls.http_cert_file`, if that is set. Its fault is only a warning, so that it stops neither a
    /// start nor the renewal of the cluster's certificate.
    pub(in crate::edge) public: Option<Result<PublicCertificate, Fault>>,
    /// The public certificate that [`TlsMaterial::http`] presents. The event loop fills it.
    pub(super) public_slot: Slot,
    /// The CAs of `tls.ca_file`.
    pub(in crate::edge) authorities: Vec<CertificateDer<'static>>,
    /// Changes with the keys, the certificates and the authorities, not with the revocation list (R1.13, R8.13).
    pub(crate) fingerprint: [u8; 32],
}

/// Reads all configured TLS files and validates their contents at the time `now`.
///
/// # Errors
/// Every fault that prevents building a TLS configuration.
pub(crate) fn load(config: &TlsConfig, region: &str, now: WallTime) -> Result<TlsMaterial, Vec<Fault>> {
    let mut material = TlsMaterial::default();
    let mut digest = Context::new(&SHA256);
    let switches = [config.rpc, config.http, config.rpc_upgrade_mode, config.verify_https_client];
    digest.update(&switches.map(u8::from));
    digest.update(&[config.agent.admits_clients, config.agent.members_need_tls13].map(u8::from));
    if config.lacks_certificate() {
        let mut faults = Vec::new();
        let trust = read_trust(config, &mut digest, &mut faults).ok_or(faults)?;
        material.dial = Some(auto_encrypt::client(config, &trust).map_err(|fault| vec![fault])?);
        material.authorities = trust.authorities;
    } else if config.rpc || config.http || config.dials {
        // Connections outlast a renewal, so an enrolment's files stay out of the fingerprint.
        let is_enrolled = config.enrolment_dir.is_some();
        let mut ignored = Context::new(&SHA256);
        let files = read_all(config, if is_enrolled { &mut ignored } else { &mut digest })?;
        material.is_enrolled = is_enrolled;
        files.build(config, region, &mut material).map_err(|fault| vec![fault])?;
        material.authorities = files.trust.iter().flat_map(|trust| trust.authorities.clone()).collect();
        // A certificate that no member needs may well be meant only for HTTPS.
        if config.agent.is_only_offered {
            material.dial = None;
        } else {
            files.check(config, region, now, &mut material);
        }
        material.further_names.clone_from(&config.https.names);
        let mut further = config.https.names.iter().filter_map(|name| Host::parse(name));
        material.lacks_name = further.any(|host| !public::covers(&files.own.chain, host));
        material.public = PublicCertificate::read(&config.https).transpose();
        if let Some(Err(fault)) = &material.public {
            material.warnings.push(fault.to_string());
        }
    }
    material.fingerprint.copy_from_slice(digest.finish().as_ref());
    Ok(material)
}

/// Reads the files of `listen.consul_https`. They are apart from the others, so that their faults stop no renewal.
///
/// # Errors
/// Every fault that prevents building the configuration.
pub(crate) fn of_consul(config: &ConsulTls) -> Result<Security, Vec<Fault>> {
    consul_port(config, &AgentTls::default())
}

/// Like [`of_consul`], under `holdfastd agent`.
pub(super) fn consul_port(config: &ConsulTls, agent: &AgentTls) -> Result<Security, Vec<Fault>> {
    let ([cert_key, key_key, ca_key], mut faults) = (ConsulTls::KEYS, Vec::new());
    let files = [&config.cert_file, &config.key_file];
    let own = match (files, &agent.self_signed_for) {
        ([None, None], None) => return Ok(Security::default()),
        ([None, None], Some(hosts)) => or_fault(Identity::self_signed([cert_key, key_key], hosts), &mut faults),
        _ => Identity::read([cert_key, key_key], files, &mut Context::new(&SHA256), &mut faults),
    };
    let own = Identity { needs_tls13: agent.https_needs_tls13, ..own.ok_or(faults)? };
    let verifier = config.client_ca_file.as_deref().map(|file| {
        let trust = Trust::new(file, read(ca_key, file, None, pem::authorities)?, Vec::new(), None)?;
        trust.of_clients(ClientAuth::Required)
    });
    let verifier = verifier.transpose().map_err(|fault| vec![Fault { key: ca_key, ..fault }])?;
    let tls = own.server(verifier).map_err(|fault| vec![fault])?;
    Ok(Security { tls: Some(Arc::new(tls)), require_tls: true, ..Security::default() })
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
        let consul_naming = config
            .consul_server_name
            .clone()
            .map(|server| Arc::new(ConsulNaming { server, region: region.to_owned() }));
        let without_certificate = |is_wanted: bool| is_wanted.then(|| self.own.server(None).map(Arc::new)).transpose();
        if config.rpc || config.dials {
            let trust = self.trust.as_ref().ok_or_else(|| missing("tls.ca_file"))?;
            let demand = match config.verify_server_hostname {
                false => ServerAuth::Chain,
                // A relay with one certificate may be in front of a single server whose certificate cannot dial.
                true if config.dials && config.relay_cert_file.is_none() => ServerAuth::Name,
                true => ServerAuth::Member,
            };
            let waiver = ExpiryWaiver::default();
            let of_servers = WithWaiver { verifier: trust.of_servers(demand)?, waiver: waiver.clone() };
            material.dial = Some(self.dials_with().client(Arc::new(of_servers), config.verify_server_hostname)?);
            if config.rpc {
                let verifier = trust.of_clients(ClientAuth::Required)?;
                let of_clients = WithWaiver { verifier, waiver: waiver.clone() };
                material.rpc = Security {
                    tls: Some(Arc::new(self.own.server(Some(Arc::new(of_clients)))?)),
                    expiry_waiver: waiver,
                    require_tls: !config.rpc_upgrade_mode,
                    raft_name: config.checks_names().then(|| format!("server.{region}.nomad").into()),
                    enrolment: without_certificate(config.enrolment_dir.is_some())?,
                    without_certificate: without_certificate(config.agent.admits_clients)?,
                    consul_naming: consul_naming.clone(),
                };
            }
        }
        if config.http {
            let demand = if config.verify_https_client { ClientAuth::Required } else { ClientAuth::Optional };
            let mut tls = self.own.server(self.trust.as_ref().map(|trust| trust.of_clients(demand)).transpose()?)?;
            let resolver = &mut Arc::make_mut(&mut tls.config).cert_resolver;
            *resolver =
                Arc::new(ByServerName { cluster: Arc::clone(resolver), public: Arc::clone(&material.public_slot) });
            material.http =
                Security { tls: Some(Arc::new(tls)), require_tls: true, consul_naming, ..Security::default() };
        }
        let revoked = self.trust.as_ref().map_or(&[][..], |trust| &trust.revoked);
        material.policy = policy::policy(config, region, &self.dials_with().chain, revoked);
        Ok(())
    }

    /// Finds the dates that count, and the reasons why peers will reject a certificate.
    fn check(&self, config: &TlsConfig, region: &str, now: WallTime, material: &mut TlsMaterial) {
        let authorities = self.trust.as_ref().map(|trust| path::parse(&trust.authorities)).unwrap_or_default();
        let listens = self.own.presented(&authorities, config.dials, now);
        let dials = self.dials_with().presented(&authorities, config.dials, now);
        self.note_dates([&listens, &dials], &authorities, material);

        // A relay serves callers that do not check its name, so a wrong one is only a warning there.
        let name = (config.verify_server_hostname && !config.dials).then(|| config.server_name(region));
        let mut faults = [listens.check_dates(now), dials.check_dates(now)].concat();
        if config.http && !config.rpc {
            // HTTP clients have CAs of their own.
            faults.extend(listens.check_listening());
        }
        if let Some(trust) = &self.trust {
            if config.rpc {
                faults.extend(listens.verify(trust, Purpose::Listen(name.as_deref()), now).err());
                faults.extend(listens.check_authority(trust, now));
            }
            if config.rpc || config.dials {
                faults.extend(dials.verify(trust, Purpose::Dial, now).err());
                faults.extend(dials.check_authority(trust, now));
            }
            if faults.is_empty() {
                faults.extend(self.try_handshake(&dials, material, name.as_deref(), now).err());
            }
            if faults.iter().all(|fault| fault.kind != FaultKind::Unusable) {
                faults.extend(validate::check_lists(trust, &authorities, now));
            }
        }
        // An enrolled process renews a certificate that has expired, so it must be able to start and reload with one.
        let is_stale = config.enrolment_dir.is_some() && faults.iter().any(|fault| fault.kind == FaultKind::Dates);
        for fault in faults.into_iter().filter(|_| !is_stale) {
            if !material.faults.contains(&fault) {
                material.faults.push(fault);
            }
        }
        // The agent beside a server has that server's certificate on purpose.
        if config.dials && !config.agent.is_beside_server {
            let [listens, dials] = [&listens, &dials].map(|one| (one.key, one.chain));
            material.warnings = policy::relay_warnings(config, region, listens, dials);
        }
    }

    /// Dials our own RPC listener, if it has TLS.
    fn try_handshake(
        &self,
        dials: &PresentedChain<'_>,
        material: &TlsMaterial,
        name: Option<&str>,
        now: WallTime,
    ) -> Result<(), Fault> {
        let (Some(trust), Some(dial)) = (&self.trust, &material.dial) else { return Ok(()) };
        if !dials.is_relay {
            return dials.try_handshake((dial, &material.rpc), name, now);
        }
        // A relay's own verifier rightly refuses a relay's listener.
        let as_caller = self.dials_with().client(trust.of_servers(ServerAuth::Chain)?, false)?;
        dials.try_handshake((&as_caller, &material.rpc), name, now)
    }

    fn note_dates(&self, own: [&PresentedChain<'_>; 2], authorities: &[Link<'_>], material: &mut TlsMaterial) {
        for one in own {
            material.ends.extend(one.path.chain.iter().map(|link| expiry::of_link(one.cert_file, link)));
        }
        material.ends.sort_by_key(|end| (end.unix_seconds, end.name.clone()));
        material.ends.dedup();
        material.valid_from = material.ends.iter().map(|end| end.begins_unix_seconds).max();
        let Some(trust) = &self.trust else { return };
        let is_renewed =
            |old: &Link<'_>| authorities.iter().any(|new| new.is_same_holder(old) && new.ends() > old.ends());
        let current = authorities.iter().filter(|authority| !is_renewed(authority));
        material.ends.extend(current.map(|authority| expiry::of_link(trust.ca_file, authority)));
        material.lists_due = lists::next_update(&lists::parse(&trust.revoked));
    }
}

impl TlsMaterial {
    /// Returns the expiry time of the certificate in `tls.http_cert_file`, if there is a usable one.
    pub(crate) fn public_expiry(&self) -> Option<CertificateExpiry> {
        let public = self.public.as_ref()?.as_ref().ok()?;
        expiry::ends(&public.file, &public.certified.cert).into_iter().next()
    }

    /// Returns a warning if a revocation list should have been replaced by `now`. Such a list is still used.
    pub(crate) fn overdue_list(&self, now: WallTime) -> Option<String> {
        let due = format_rfc3339(self.lists_due.filter(|due| *due <= now.unix_seconds())?, 0);
        Some(format!("tls.crl_file: a newer list was due {due}, so certificates revoked since are still accepted"))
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
    let needs_tls13 = config.agent.members_need_tls13;
    let mut identities = [own, dialling].into_iter().flatten().flatten().map(|one| Identity { needs_tls13, ..one });
    let trust = read_trust(config, digest, &mut faults);
    match identities.next() {
        Some(own) if faults.is_empty() => Ok(Files { own, dialling: identities.next(), trust }),
        _ => Err(faults),
    }
}

/// Reads the CAs and the revocation lists, if there are any. On failure, adds to `faults`.
fn read_trust<'a>(config: &'a TlsConfig, digest: &mut Context, faults: &mut Vec<Fault>) -> Option<Trust<'a>> {
    let ca_file = config.ca_file.as_deref()?;
    let authorities = read("tls.ca_file", ca_file, Some(digest), pem::authorities);
    let revoked = match config.crl_file.as_deref() {
        Some(crl_file) => read("tls.crl_file", crl_file, None, pem::revocations),
        None => Ok(Vec::new()),
    };
    let (authorities, revoked) = (or_fault(authorities, faults), or_fault(revoked, faults));
    or_fault(Trust::new(ca_file, authorities?, revoked?, config.crl_file.as_deref()), faults)
}

/// Returns the versions of TLS that are spoken.
pub(super) fn versions(needs_tls13: bool) -> &'static [&'static SupportedProtocolVersion] {
    static ALL: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS13, &rustls::version::TLS12];
    if needs_tls13 { &ALL[..1] } else { &ALL }
}

/// Returns the value of `result`, or adds its error to `faults`.
fn or_fault<T>(result: Result<T, Fault>, faults: &mut Vec<Fault>) -> Option<T> {
    result.map_err(|fault| faults.push(fault)).ok()
}

/// A certificate chain of this process and its private key.
pub(super) struct Identity {
    /// The configuration keys of the two files.
    keys: [&'static str; 2],
    cert_file: PathBuf,
    key_file: PathBuf,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    needs_tls13: bool,
}

impl Identity {
    /// Reads a certificate and its key. On failure, adds to `faults` and returns `None`.
    pub(super) fn read(
        keys: [&'static str; 2],
        files: [&Option<PathBuf>; 2],
        digest: &mut Context,
        faults: &mut Vec<Fault>,
    ) -> Option<Identity> {
        faults.extend(keys.into_iter().zip(files).filter(|(_, file)| file.is_none()).map(|(key, _)| missing(key)));
        let (cert_file, key_file) = files[0].clone().zip(files[1].clone())?;
        let chain = or_fault(read(keys[0], &cert_file, Some(&mut *digest), pem::certificates), faults);
        let key = or_fault(read(keys[1], &key_file, Some(digest), pem::private_key), faults);
        Some(Identity { keys, cert_file, key_file, chain: chain?, key: key?, needs_tls13: false })
    }

    /// Makes a certificate for these hosts, which is in no file.
    fn self_signed(keys: [&'static str; 2], hosts: &[String]) -> Result<Identity, Fault> {
        let (certificate, key) = auto_encrypt::self_signed(hosts).map_err(|error| Fault {
            cause: format!("is not set, and no certificate can be made: {error}"),
            ..missing(keys[0])
        })?;
        let (cert_file, key_file) = Default::default();
        Ok(Identity { keys, cert_file, key_file, chain: vec![certificate], key, needs_tls13: false })
    }

    fn presented<'a>(&'a self, authorities: &[Link<'a>], is_relay: bool, now: WallTime) -> PresentedChain<'a> {
        let path = CertificationPath::in_use(&self.chain, authorities, now.unix_seconds());
        PresentedChain { key: self.keys[0], cert_file: &self.cert_file, chain: &self.chain, path, is_relay }
    }

    /// Converts a rustls error into a fault. Reveals nothing about a key except that it does not match.
    pub(super) fn wrong(&self, error: &rustls::Error) -> Fault {
        let fault = |cause: String, remedy: &str| Fault::new(self.keys[0], &self.cert_file, cause, remedy);
        let is_obsolete =
            path::parse(&self.chain).first().is_some_and(|own| own.certificate.version == X509Version::V1);
        match error {
            _ if is_obsolete => fault(
                "the certificate has the obsolete format of version 1, which cannot hold names or uses".to_owned(),
                "have it signed with the extension subjectAltName, for example by \"openssl x509 -req -extfile\"",
            ),
            rustls::Error::InconsistentKeys(_) => fault(
                format!(
                    "the certificate does not match the key in {} = {}",
                    self.keys[1],
                    secret::path(&self.key_file)
                ),
                "name the two files that were made together, and reload only after both are replaced",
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
            .with_protocol_versions(versions(self.needs_tls13))
            .map_err(wrong)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(wrong)?;
        Ok(TlsClient { config: Arc::new(config), verify_names, lacks_certificate: false })
    }

    fn server(&self, verifier: Option<Arc<dyn ClientCertVerifier>>) -> Result<TlsServer, Fault> {
        let wrong = |error: rustls::Error| self.wrong(&error);
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions(self.needs_tls13))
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
pub(crate) fn read_bytes(file: &Path) -> Result<Vec<u8>, PemError> {
    // A pipe has no length, and is read to the same limit.
    let bytes = read_start(file, pem::FILE_BYTES_MAX + 1).map_err(|error| pem::unread(file, &error))?;
    if bytes.len() as u64 > pem::FILE_BYTES_MAX { Err(pem::too_long()) } else { Ok(bytes) }
}

fn missing(key: &'static str) -> Fault {
    let (cause, remedy) = ("is missing".to_owned(), "TLS needs it".to_owned());
    Fault { key, file: String::new(), cause, remedy, kind: FaultKind::Unusable }
}
