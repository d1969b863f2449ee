//! Tells a server's certificate from the one that a relay listens with.
//!
//! Both carry the name `server.REGION.nomad`, because agents accept no other. A relay's is valid for server
//! authentication only, so TLS itself refuses it from a peer that dials. This module refuses it from a peer that is
//! dialled, which would otherwise be taken for a member of the cluster and be told its secrets.

use std::sync::Arc;

use rustls::Error;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::wire::crypto::chain_only::signature_methods;

/// Returns whether a certificate is valid for client authentication: it lists that use, or restricts none.
pub(super) fn may_dial(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    parsed.extended_key_usage().is_ok_and(|uses| uses.is_none_or(|uses| uses.value.client_auth || uses.value.any))
}

/// A verifier that accepts a server's certificate only if its holder could also dial with it.
#[derive(Debug)]
pub(in crate::edge) struct MembersOnly(pub(in crate::edge) Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for MembersOnly {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.0.verify_server_cert(certificate, intermediates, name, ocsp, now)?;
        if may_dial(certificate) {
            return Ok(verified);
        }
        Err(Error::General("the peer's certificate is a relay's, not a server's: it lacks the use clientAuth".into()))
    }

    signature_methods!();
}
