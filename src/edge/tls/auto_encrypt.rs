//! The TLS configurations of a client that has only the CA, as with Consul's `auto_encrypt`.

use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::ClientConfig;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::load::versions;
use super::trust::{ServerAuth, Trust};
use super::validate::Fault;
use crate::config::TlsConfig;
use crate::conn::tls::TlsClient;
use crate::wire::crypto::provider;

/// Builds the configuration that verifies servers, and shows them no certificate.
pub(super) fn client(config: &TlsConfig, trust: &Trust<'_>) -> Result<TlsClient, Fault> {
    // The client sends its token, so no setting lets it take any holder of a certificate for a server.
    let verifier = trust.of_servers(ServerAuth::Name)?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions(config.agent.members_need_tls13))
        .map_err(|error| Fault::new("tls.ca_file", trust.ca_file, error.to_string(), "report this error"))?;
    let config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    Ok(TlsClient { config: Arc::new(config), verify_names: true, lacks_certificate: true })
}

/// Makes a certificate for these hosts that its own key has signed.
pub(super) fn self_signed(hosts: &[String]) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = CertificateParams::new(hosts)?.self_signed(&key)?;
    Ok((certificate.der().clone(), PrivateKeyDer::Pkcs8(key.serialize_der().into())))
}
