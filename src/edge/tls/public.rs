//! The certificate from a public CA that HTTPS presents beside the cluster's, and the choice between the two.
//!
//! The name that a client asks for (SNI) decides. holdfast's own programs ask for the name of a role, and a client that
//! dials an IP address asks for none, so both get the cluster's certificate.

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use ring::digest::{Context, SHA256};
use rustls::client::verify_server_name;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, ServerName};
use x509_parser::extensions::GeneralName;

use crate::base::host::Host;
use crate::config::https::{FILE_KEYS, HttpsConfig, is_role_name};
use crate::wire::certificate::Validity;

use super::load::Identity;
use super::path;
use super::validate::Fault;
use crate::wire::crypto::provider;

/// The contents of `tls.http_cert_file` and `tls.http_key_file`, which match each other.
#[derive(Clone, Debug)]
pub(crate) struct PublicCertificate {
    pub(super) file: PathBuf,
    pub(super) validity: Validity,
    pub(super) certified: Arc<CertifiedKey>,
    /// The names that keep the cluster's certificate although this one may cover them.
    pub(super) excluded: Vec<Host>,
}

/// The result of reading the two files; `Ok(None)` if none are configured.
pub(crate) type Reading = Result<Option<PublicCertificate>, Fault>;

/// The place from which a listener takes the public certificate for each handshake.
pub(super) type Slot = Arc<ArcSwapOption<PublicCertificate>>;

impl PublicCertificate {
    /// Reads the files, following symbolic links. The dates are left to the caller.
    pub(in crate::edge) fn read(config: &HttpsConfig) -> Reading {
        let Some(file) = config.cert_file.clone() else { return Ok(None) };
        let (files, mut faults) = ([&config.cert_file, &config.key_file], Vec::new());
        let Some(identity) = Identity::read(FILE_KEYS, files, &mut Context::new(&SHA256), &mut faults) else {
            return faults.into_iter().next().map_or(Ok(None), Err);
        };
        let certified = CertifiedKey::from_der(identity.chain.clone(), identity.key.clone_key(), &provider())
            .map_err(|error| identity.wrong(&error))?;
        let links = path::parse(&identity.chain);
        let fault = |cause, remedy| Fault::new(FILE_KEYS[0], &file, cause, remedy);
        let Some(own) = links.first().filter(|_| links.len() == identity.chain.len()) else {
            return Err(fault("a certificate is damaged", "copy the file again from where it was made"));
        };
        let names = own.certificate.subject_alternative_name().ok().flatten();
        if !names.is_some_and(|all| all.value.general_names.iter().any(|one| matches!(one, GeneralName::DNSName(_)))) {
            return Err(fault("the certificate has no host name", "have one made with a DNS name in subjectAltName"));
        }
        let validity = Validity { begins: own.begins(), ends: own.ends() };
        let excluded = config.names.iter().filter_map(|name| Host::parse(name)).collect();
        Ok(Some(PublicCertificate { file, validity, certified: Arc::new(certified), excluded }))
    }

    /// Whether a client that asks for this name gets this certificate.
    fn is_for(&self, name: &str) -> bool {
        Host::parse(name).is_some_and(|host| {
            matches!(&host, Host::Name(name) if name != "localhost" && !is_role_name(name))
                && !self.excluded.contains(&host)
                && covers(&self.certified.cert, host)
        })
    }
}

/// Whether the first certificate of a chain is valid for a host.
pub(super) fn covers(chain: &[CertificateDer<'_>], host: Host) -> bool {
    let name = match host {
        Host::Name(name) => ServerName::try_from(name).ok(),
        Host::Address(address) => Some(address.into()),
    };
    let own = chain.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    own.zip(name).is_some_and(|(own, name)| verify_server_name(&own, &name).is_ok())
}

/// Chooses the certificate for an HTTPS handshake.
#[derive(Debug)]
pub(super) struct ByServerName {
    pub(super) cluster: Arc<dyn ResolvesServerCert>,
    pub(super) public: Slot,
}

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match self.public.load().as_deref().zip(hello.server_name()) {
            Some((public, name)) if public.is_for(name) => Some(Arc::clone(&public.certified)),
            _ => self.cluster.resolve(hello),
        }
    }
}
