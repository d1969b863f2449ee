//! Connections between sites: the byte [`SITE`], TLS 1.3 with raw public keys (RFC 7250), then yamux.
//!
//! The handshake proves a key and nothing else. It has no certificate, so the peer gets no name and no role. The side
//! that dials checks that key before it sends anything, and the other side's owner judges each call by it.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};

use crate::base::time::Instant;
use crate::mux::session;
use crate::wire::body::site::token::Seed;
use crate::wire::crypto::chain_only::algorithms;
use crate::wire::crypto::provider;
use crate::wire::first_byte::{FirstByte, SITE};

use super::dial::DialPurpose;
use super::report::Cause;
use super::tls::{TlsClient, TlsServer};
use super::{Conn, Event, Limits};

/// The DER before the 32 bytes of an Ed25519 key: of a private one in PKCS #8, and of a public one (RFC 8410).
const PRIVATE_KEY_START: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_KEY_START: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
/// Maximum size of a request from a site without a link, and the number of its streams.
pub(crate) const GUEST_BYTES_MAX: usize = 32 * 1024;
const GUEST_STREAMS_MAX: usize = 4;

/// The TLS settings of a site that has a key.
#[derive(Clone, Debug)]
pub(crate) struct SiteTls {
    server: TlsServer,
    client: TlsClient,
    /// The keys of the sites whose connections get the usual limits.
    pub(crate) linked: BTreeSet<String>,
}

/// The site at the other end of an accepted connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SitePeer {
    /// The key that it has proved.
    pub(crate) key: String,
    /// Whether that key had no link, so that the connection takes only a few small requests.
    pub(crate) is_guest: bool,
}

/// The part that a connection has between sites.
#[derive(Debug, Default)]
pub(super) enum SiteRole {
    #[default]
    None,
    /// Accepted, and another site may turn out to be the peer.
    Possible(Arc<SiteTls>),
    /// Accepted from another site.
    Accepted(Arc<SiteTls>),
    /// Dialled to the site with this key or, if it is empty, to any.
    Dialled(Arc<String>),
}

impl SiteTls {
    /// # Errors
    /// rustls refuses the key.
    pub(crate) fn new(seed: &Seed) -> Result<SiteTls, Error> {
        let private = PrivatePkcs8KeyDer::from([PRIVATE_KEY_START, &seed.0].concat());
        let public = [PUBLIC_KEY_START, &hex::decode(seed.key()).unwrap_or_default()].concat();
        let own = CertifiedKey::new(vec![public.into()], provider().key_provider.load_private_key(private.into())?);
        let (own, versions) = (Arc::new(own), [&rustls::version::TLS13]);
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&versions)?
            .with_client_cert_verifier(Arc::new(AnyKey))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&own))));
        (server.session_storage, server.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyKey))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
        (client.resumption, client.enable_sni) = (Resumption::disabled(), false);
        Ok(SiteTls {
            // Without a verifier of its own, a connection reports no certificate.
            server: TlsServer { config: Arc::new(server), verifier: None },
            client: TlsClient { config: Arc::new(client), verify_names: false, lacks_certificate: false },
            linked: BTreeSet::new(),
        })
    }
}

impl Conn {
    /// Creates an outbound connection for calls to the site with this key or, if it is empty, to any.
    pub(crate) fn dial_site(now: Instant, limits: Arc<Limits>, tls: &SiteTls, key: &str) -> Conn {
        let mut conn = Conn::dial_after(SITE, now, limits, Some((&tls.client, "")), DialPurpose::Calls);
        conn.tls.iter_mut().for_each(|tls| tls.verifies = false);
        conn.site = SiteRole::Dialled(Arc::new(key.to_owned()));
        conn
    }

    /// Lets other sites use a connection that has just been accepted.
    pub(crate) fn admit_sites(&mut self, tls: Arc<SiteTls>) {
        self.site = SiteRole::Possible(tls);
    }

    pub(crate) fn is_from_site(&self) -> bool {
        matches!(self.site, SiteRole::Accepted(_))
    }

    /// Handles the first byte [`SITE`].
    pub(super) fn begin_site(&mut self, now: Instant) {
        let SiteRole::Possible(tls) = std::mem::take(&mut self.site) else {
            self.events.push_back(Event::Site(None));
            return self.end();
        };
        self.begin_tls(now, &tls.server);
        self.site = SiteRole::Accepted(tls);
    }

    /// Checks the key that a handshake has proved. Returns whether the connection goes on as any other.
    pub(super) fn check_site_key(&mut self, now: Instant) -> bool {
        if matches!(self.site, SiteRole::None | SiteRole::Possible(_)) {
            return true;
        }
        let presented = self.tls.as_ref().and_then(|tls| tls.peer_key()?.strip_prefix(PUBLIC_KEY_START));
        match (&self.site, presented.map(hex::encode)) {
            (SiteRole::Dialled(wanted), Some(key)) if wanted.is_empty() || **wanted == key => {
                self.begin_dialled(now, DialPurpose::Calls);
            }
            (SiteRole::Accepted(tls), Some(key)) => {
                let is_guest = !tls.linked.contains(&key);
                if is_guest {
                    let mux = session::Limits { max_streams: GUEST_STREAMS_MAX, ..self.limits.mux.clone() };
                    let (max_message_bytes, max_partial_bytes) = (GUEST_BYTES_MAX, GUEST_BYTES_MAX);
                    self.limits =
                        Arc::new(Limits { max_message_bytes, max_partial_bytes, mux, ..Limits::clone(&self.limits) });
                }
                self.events.push_back(Event::Site(Some(SitePeer { key, is_guest })));
                self.layer = super::layers::Layer::Sniff(self.handshake_deadline(now));
            }
            _ => self.refuse(Cause::Handshake, "the peer does not have the key of the linked site"),
        }
        false
    }

    /// Handles the first byte inside TLS, which can only select yamux.
    pub(super) fn begin_site_calls(&mut self, now: Instant, byte: u8) {
        match FirstByte::from_byte(byte) {
            Some(FirstByte::MultiplexV2) => self.begin(now, FirstByte::MultiplexV2),
            _ => self.refuse(Cause::FirstByte, "a connection between sites is only for calls"),
        }
    }
}

/// A verifier that accepts any Ed25519 key whose holder signs the handshake.
#[derive(Debug)]
struct AnyKey;

/// Implements the methods that both kinds of verifier have.
macro_rules! raw_key_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::PeerIncompatible(rustls::PeerIncompatible::Tls12NotOfferedOrEnabled))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(message, &SubjectPublicKeyInfoDer::from(&**key), signed, &algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyKey {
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

    raw_key_methods!();
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    raw_key_methods!();
}
