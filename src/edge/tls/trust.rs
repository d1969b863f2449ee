//! Builds the verifiers of peers' certificates from the CAs and the revocation lists.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};

use crate::wire::crypto::chain_only::{ChainOnly, signature_methods};
use crate::wire::crypto::provider;

use super::lists;
use super::members::MembersOnly;
use super::validate::Fault;

/// Whether a client certificate is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientAuth {
    /// A certificate is required.
    Required,
    /// A certificate is optional, but must be valid if presented.
    Optional,
}

/// The demands on the certificate of a server that is dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerAuth {
    /// A valid chain.
    Chain,
    /// A valid chain and the expected name.
    Name,
    /// A valid chain, the expected name, and the right to dial in turn.
    Member,
}

/// The CAs and the optional revocation lists that chains are verified against. If there are lists, they must cover
/// every certificate of a chain.
pub(super) struct Trust<'a> {
    pub(super) ca_file: &'a Path,
    pub(super) crl_file: Option<&'a Path>,
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) revoked: Vec<CertificateRevocationListDer<'static>>,
    /// Whether some lists are not consulted, because too many have the same name.
    pub(super) ignores_lists: bool,
    roots: Arc<RootCertStore>,
    /// The result of [`lists::selections`]; never empty.
    selections: Vec<Vec<CertificateRevocationListDer<'static>>>,
}

impl<'a> Trust<'a> {
    pub(super) fn new(
        ca_file: &'a Path,
        authorities: Vec<CertificateDer<'static>>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
        crl_file: Option<&'a Path>,
    ) -> Result<Trust<'a>, Fault> {
        let mut roots = RootCertStore::empty();
        for (at, authority) in authorities.iter().enumerate() {
            roots.add(authority.clone()).map_err(|error| {
                let cause = format!("certificate {} cannot be a CA certificate: {error}", at + 1);
                Fault::new("tls.ca_file", ca_file, cause, "take it out of the file, or copy it again")
            })?;
        }
        let selections = lists::selections(&revoked);
        let ignores_lists = selections.is_none();
        let selections = selections.unwrap_or_else(|| vec![revoked.clone()]);
        Ok(Trust { ca_file, crl_file, authorities, revoked, ignores_lists, roots: Arc::new(roots), selections })
    }

    pub(super) fn of_clients(&self, demand: ClientAuth) -> Result<Arc<dyn ClientCertVerifier>, Fault> {
        let verifier = self.for_every_selection(|lists| {
            let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
            let builder = match demand {
                ClientAuth::Required => builder,
                ClientAuth::Optional => builder.allow_unauthenticated(),
            };
            builder.with_crls(lists).build()
        })?;
        Ok(Arc::new(verifier))
    }

    pub(super) fn of_servers(&self, demand: ServerAuth) -> Result<Arc<dyn ServerCertVerifier>, Fault> {
        let verifier = self.for_every_selection(|lists| {
            let builder = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
            let chain = builder.with_crls(lists).build()?;
            let verifier: Arc<dyn ServerCertVerifier> = match demand {
                ServerAuth::Chain => Arc::new(ChainOnly { chain }),
                ServerAuth::Name => chain,
                ServerAuth::Member => Arc::new(MembersOnly(chain)),
            };
            Ok(verifier)
        })?;
        Ok(Arc::new(verifier))
    }

    fn for_every_selection<V>(
        &self,
        build: impl Fn(Vec<CertificateRevocationListDer<'static>>) -> Result<V, VerifierBuilderError>,
    ) -> Result<EveryList<V>, Fault> {
        let mut verifiers = self.selections.iter().cloned().map(|lists| build(lists).map_err(|why| self.wrong(&why)));
        let first = verifiers.next().expect("there is a selection even without lists")?;
        Ok(EveryList { first, others: verifiers.collect::<Result<_, _>>()? })
    }

    fn wrong(&self, error: &VerifierBuilderError) -> Fault {
        let (key, file) = self.crl_file.map_or(("tls.ca_file", self.ca_file), |file| ("tls.crl_file", file));
        let (cause, remedy) = lists::unsupported(&self.revoked)
            .unwrap_or_else(|| (error.to_string(), "copy the file again from where it was made"));
        Fault::new(key, file, cause, remedy)
    }
}

/// Verifiers that differ only in their revocation lists. A chain is valid if one accepts it and none finds it revoked.
#[derive(Debug)]
struct EveryList<V> {
    first: V,
    others: Vec<V>,
}

impl<V> EveryList<V> {
    fn verdict<T>(&self, verify: impl Fn(&V) -> Result<T, Error>) -> Result<T, Error> {
        let weight = |verdict: &Result<T, Error>| match verdict {
            Err(Error::InvalidCertificate(CertificateError::Revoked)) => 3,
            Ok(_) => 2,
            // The list of another CA with the same name fails in one of these ways.
            Err(Error::InvalidCertRevocationList(_) | Error::InvalidCertificate(CertificateError::BadSignature)) => 0,
            Err(_) => 1,
        };
        let weightier = |best, next| if weight(&next) > weight(&best) { next } else { best };
        self.others.iter().map(&verify).fold(verify(&self.first), weightier)
    }
}

impl ClientCertVerifier for EveryList<Arc<dyn ClientCertVerifier>> {
    fn client_auth_mandatory(&self) -> bool {
        self.first.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.first.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verdict(|verifier| verifier.verify_client_cert(certificate, intermediates, now))
    }

    signature_methods!();
}

impl ServerCertVerifier for EveryList<Arc<dyn ServerCertVerifier>> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verdict(|verifier| verifier.verify_server_cert(certificate, intermediates, name, ocsp, now))
    }

    signature_methods!();
}
