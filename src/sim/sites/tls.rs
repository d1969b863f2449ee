//! TLS with raw public keys, as between sites, for the taps and the mock sites. It is independent of the product's, and
//! believes any peer.

use std::sync::Arc;

use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, ClientConnection, Connection, DigitallySignedStruct, Error, ServerConfig, ServerConnection,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};

use crate::wire::crypto::provider;

use super::credentials::SiteKey;

/// The DER before the 32 bytes of an Ed25519 key: of a private one in PKCS #8, and of a public one (RFC 8410).
const PRIVATE_KEY_START: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_KEY_START: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// Returns credentials that show the public key of `shown` and sign with `signing`.
fn credentials(shown: SiteKey, signing: SiteKey) -> Result<Arc<CertifiedKey>, Error> {
    let private = PrivatePkcs8KeyDer::from([PRIVATE_KEY_START, &signing.0].concat());
    let public = [PUBLIC_KEY_START, &hex::decode(shown.public()).unwrap_or_default()].concat();
    Ok(Arc::new(CertifiedKey::new(vec![public.into()], provider().key_provider.load_private_key(private.into())?)))
}

/// Returns the end that dials.
pub(super) fn client(shown: SiteKey, signing: SiteKey) -> Result<Connection, Error> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(credentials(shown, signing)?)));
    let name = ServerName::from(std::net::IpAddr::from([10, 0, 0, 1]));
    Ok(ClientConnection::new(Arc::new(config), name)?.into())
}

/// Returns the end that accepts.
pub(super) fn server(key: SiteKey) -> Result<Connection, Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(AnyClient))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(credentials(key, key)?)));
    config.send_tls13_tickets = 0;
    Ok(ServerConnection::new(Arc::new(config))?.into())
}

/// Implements the methods that both kinds of verifier have.
macro_rules! believes_signatures {
    ($($method:ident),*) => {
        $(fn $method(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Ok(HandshakeSignatureValid::assertion())
        })*

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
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

    believes_signatures!(verify_tls12_signature, verify_tls13_signature);
}

#[derive(Debug)]
struct AnyClient;

impl rustls::server::danger::ClientCertVerifier for AnyClient {
    fn root_hint_subjects(&self) -> &[rustls::DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<rustls::server::danger::ClientCertVerified, Error> {
        Ok(rustls::server::danger::ClientCertVerified::assertion())
    }

    believes_signatures!(verify_tls12_signature, verify_tls13_signature);
}
