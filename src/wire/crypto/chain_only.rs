//! Verification of a server's certificate without its name, for the client and for servers with
//! `tls.verify_server_hostname = false`. The chain must still lead to a trusted CA and must not be revoked.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// Implements the methods of a certificate verifier that concern handshake signatures.
///
/// Without arguments, they verify signatures with the algorithms of `ring`, as rustls's own verifiers do. The arguments
/// are other functions for TLS 1.2 and TLS 1.3, and the schemes that these accept besides.
macro_rules! signature_methods {
    () => {
        signature_methods!(rustls::crypto::verify_tls12_signature, rustls::crypto::verify_tls13_signature, []);
    };
    ($tls12:path, $tls13:path, $further_schemes:expr) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $tls12(message, certificate, signed, &$crate::wire::crypto::chain_only::algorithms())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $tls13(message, certificate, signed, &$crate::wire::crypto::chain_only::algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            [$crate::wire::crypto::chain_only::algorithms().supported_schemes(), $further_schemes.into()].concat()
        }
    };
}
#[cfg(feature = "server")]
pub(crate) use signature_methods;

/// Returns the signature algorithms that `ring` can verify.
pub(crate) fn algorithms() -> rustls::crypto::WebPkiSupportedAlgorithms {
    super::provider().signature_verification_algorithms
}

/// A server certificate verifier that checks everything except the name.
#[derive(Debug)]
pub(crate) struct ChainOnly {
    pub(crate) chain: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for ChainOnly {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The name is looked at last: who fails only there has passed everything else (rustls `webpki/server_verifier`).
        match self.chain.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    signature_methods!();
}
