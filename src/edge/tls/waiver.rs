//! Lets the servers of a cluster whose CA has lost its key accept each other's expired certificates.
//!
//! They can renew none, and need a leader to replace the CA. Nothing else is overlooked: the chain must lead to a
//! trusted CA, and the peer must have the key of a server's enrolment that is in force. Such a key gets a new
//! certificate at any age anyway. The certificates of agents and profiles always expire.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::conn::tls::ExpiryWaiver;
use crate::wire::crypto::chain_only::signature_methods;

/// A verifier that overlooks the expiry of a server's certificate while the waiver is granted.
#[derive(Debug)]
pub(super) struct WithWaiver<V: ?Sized> {
    pub(super) verifier: Arc<V>,
    pub(super) waiver: ExpiryWaiver,
}

impl ClientCertVerifier for WithWaiver<dyn ClientCertVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.waiver.verify(certificate, now, |at| self.verifier.verify_client_cert(certificate, intermediates, at))
    }

    signature_methods!();
}

impl ServerCertVerifier for WithWaiver<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.waiver
            .verify(certificate, now, |at| self.verifier.verify_server_cert(certificate, intermediates, name, ocsp, at))
    }

    signature_methods!();
}
