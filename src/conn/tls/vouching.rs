//! Signs a text with a server's certificate, and checks such a signature, outside a handshake.
//!
//! A site that links by `retry_join_wan` shows in this way what a new server would show in its handshake.

use x509_parser::prelude::{FromDer, X509Certificate};

use super::{PeerCertificate, TlsClient, names};
use crate::base::time::WallTime;
use crate::conn::Security;
use crate::wire::crypto::chain_only::algorithms;

impl TlsClient {
    /// Returns the certificate chain that this side dials with, and its key's signature of a text.
    pub(crate) fn sign(&self, text: &str) -> Option<(Vec<Vec<u8>>, Vec<u8>)> {
        let schemes = algorithms().supported_schemes();
        let own = self.config.client_auth_cert_resolver.resolve(&[], &schemes)?;
        let signature = own.key.choose_scheme(&schemes)?.sign(text.as_bytes()).ok()?;
        Some((own.cert.iter().map(|der| der.to_vec()).collect(), signature))
    }
}

impl Security {
    /// Whether a server of this datacenter has signed a text, with a certificate that this listener accepts.
    pub(crate) fn is_signed_by_server(
        &self,
        datacenter: &str,
        chain: Vec<Vec<u8>>,
        text: &str,
        signature: &[u8],
        wall: WallTime,
    ) -> bool {
        let certificate = PeerCertificate::from_chain(chain);
        let Some((tls, own)) = self.tls.as_ref().zip(certificate.chain.first()) else { return false };
        let is_named = match (&self.consul_naming, &self.raft_name) {
            (Some(naming), _) => naming.server.splitn(3, '.').nth(2).is_some_and(|domain| {
                names(own).1.iter().any(|name| name.eq_ignore_ascii_case(&format!("server.{datacenter}.{domain}")))
            }),
            (None, Some(wanted)) => certificate.names.iter().any(|name| **name == **wanted),
            (None, None) => true,
        };
        let has_signed = X509Certificate::from_der(own).is_ok_and(|(_, parsed)| {
            let key = &parsed.public_key().subject_public_key.data;
            algorithms().all.iter().any(|it| it.verify_signature(key, text.as_bytes(), signature).is_ok())
        });
        is_named && has_signed && tls.verifier.is_some() && tls.refuses(&certificate, wall).is_none()
    }
}
