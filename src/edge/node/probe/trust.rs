//! Decides which certificates the `https` probes accept.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::base::secret;
use crate::base::service::{Probe, Trust};
use crate::config::node::NodeConfig;
use crate::edge::storage::files::read_whole;
use crate::wire::crypto;
use crate::wire::crypto::chain_only::signature_methods;
use crate::wire::pem;

/// The bundles of the system's CAs on Debian, Red Hat, SUSE and Alpine. The first that can be read counts.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Maximum number of files that are read from `SSL_CERT_DIR`.
const CA_FILES_MAX: usize = 1024;

/// The TLS configurations of a node's checks.
#[derive(Debug)]
pub(in crate::edge) struct CheckTls(BTreeMap<Trust, Arc<ClientConfig>>);

impl CheckTls {
    /// Reads the CAs that the configured checks need. `ca_file` is `tls.ca_file`.
    ///
    /// # Errors
    /// A check has no usable CA. The message names its place, and its service or its name.
    pub(in crate::edge::node) fn read(node: &NodeConfig, ca_file: Option<&Path>) -> Result<CheckTls, String> {
        let mut configs = BTreeMap::new();
        for (owner, check) in node.all_checks() {
            let trust = check.probe().and_then(|check| check.probe.trust());
            if let Some(trust) = trust.filter(|trust| !configs.contains_key(*trust)) {
                let config = config(trust, ca_file).map_err(|why| match owner {
                    Some(service) => format!("{}: the check of {}: {why}", node.place_of("node.service"), service.name),
                    None => format!("{}: {}: {why}", node.place_of("node.check"), check.name),
                })?;
                configs.insert(trust.clone(), Arc::new(config));
            }
        }
        Ok(CheckTls(configs))
    }

    /// Adds the configurations for the checks that programs may register. Without a CA, such a check fails.
    pub(in crate::edge::node) fn with_registered(mut self, ca_file: Option<&Path>) -> CheckTls {
        for trust in [Trust::System, Trust::Any] {
            self.0.extend(config(&trust, ca_file).ok().map(|config| (trust, Arc::new(config))));
        }
        self
    }

    /// Returns the configuration for a probe, if it uses TLS.
    pub(in crate::edge::node) fn of(&self, probe: &Probe) -> Option<Arc<ClientConfig>> {
        self.0.get(probe.trust()?).cloned()
    }
}

/// Returns the file in `SSL_CERT_FILE`, and those of the directories in `SSL_CERT_DIR`.
fn named_by_environment() -> Vec<PathBuf> {
    let file = env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()).map(PathBuf::from);
    if let Some(path) = file.as_deref().filter(|path| fs::File::open(path).is_err()) {
        log::warn!("SSL_CERT_FILE cannot be read, so checks do not trust its CAs: path={}", secret::path(path));
    }
    let folders = env::var_os("SSL_CERT_DIR").unwrap_or_default();
    let entries = env::split_paths(&folders).flat_map(fs::read_dir).flatten().flatten().take(CA_FILES_MAX);
    file.into_iter().chain(entries.map(|entry| entry.path()).filter(|path| path.is_file())).collect()
}

/// Returns a verifier that trusts these certificates, unless none of them is valid.
pub(crate) fn verifier_of(trusted: Vec<CertificateDer<'static>>) -> Option<Arc<dyn ServerCertVerifier>> {
    Some(Authorities::new(trusted)?)
}

/// Returns the verifier for a kind of trust. The system's CAs include those in `ca_file`.
pub(crate) fn server_verifier(trust: &Trust, ca_file: Option<&Path>) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let read = |path: &Path| {
        pem::certificates(&read_whole(path, pem::FILE_BYTES_MAX).map_err(|error| pem::unread(path, &error))?)
    };
    Ok(match trust {
        Trust::System => {
            let system = SYSTEM_BUNDLES.iter().find_map(|path| read(Path::new(path)).ok());
            let further = named_by_environment().into_iter().chain(ca_file.map(Path::to_owned));
            let all = system.into_iter().chain(further.filter_map(|path| read(&path).ok())).flatten().collect();
            Authorities::new(all).ok_or("https needs a CA: install the package ca-certificates, or set tls_ca_file")?
        }
        Trust::File(path) => {
            let all = read(path).map_err(|error| format!("tls_ca_file: {}", error.in_file(path)))?;
            Authorities::new(all)
                .ok_or_else(|| format!("tls_ca_file: {} has no valid certificate", secret::path(path)))?
        }
        Trust::Any => Arc::new(Unverified),
    })
}

fn config(trust: &Trust, ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    config_with(server_verifier(trust, ca_file)?)
}

pub(super) fn config_with(verifier: Arc<dyn ServerCertVerifier>) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(crypto::provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let mut config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    // A resumed session would hide that the certificate has expired.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts the trusted certificates themselves, and those that they have issued.
///
/// `openssl req -x509` marks a self-signed certificate as a CA, and webpki refuses such a one from a server.
#[derive(Debug)]
struct Authorities {
    trusted: Vec<CertificateDer<'static>>,
    chain: Arc<WebPkiServerVerifier>,
}

impl Authorities {
    fn new(trusted: Vec<CertificateDer<'static>>) -> Option<Arc<Authorities>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto::provider());
        Some(Arc::new(Authorities { trusted, chain: chain.build().ok()? }))
    }
}

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Err(refusal) = self.chain.verify_server_cert(certificate, intermediates, name, ocsp, now) else {
            return Ok(ServerCertVerified::assertion());
        };
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return Err(refusal) };
        if !self.trusted.iter().any(|trusted| **trusted == **certificate) {
            let is_self_issued = parsed.issuer() == parsed.subject();
            return Err(if is_self_issued { CertificateError::UnknownIssuer.into() } else { refusal });
        }
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < parsed.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > parsed.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        // As in OpenSSL, the common name counts if there are no alternative names.
        let common_name = parsed.subject().iter_common_name().find_map(|one| one.as_str().ok());
        let common_name = common_name.filter(|_| matches!(parsed.subject_alternative_name(), Ok(None)));
        if !common_name.is_some_and(|common| common.eq_ignore_ascii_case(&name.to_str())) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

/// Implements `tls_skip_verify`. A signature by an unknown key proves nothing, and verifying it would refuse
/// certificates that webpki cannot parse, such as those of X.509 version 1.
#[derive(Debug)]
struct Unverified;

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(accept, accept, [SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
}

/// Accepts any handshake signature.
fn accept(
    _: &[u8],
    _: &CertificateDer<'_>,
    _: &DigitallySignedStruct,
    _: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    Ok(HandshakeSignatureValid::assertion())
}
