//! Reads the public keys of an issuer: from PEM, from a key set (RFC 7517), or by OpenID Connect Discovery 1.0.
//!
//! No error quotes an answer, since whoever may write an auth method chooses the URL.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use crate::api::auth::identity::from_base64url;
use crate::base::time::WallTime;
use crate::config::node::url::CheckUrl;
use crate::wire::body::consul_acl::JwtKey;
use crate::wire::msgpack::Bytes;
use crate::wire::pem;

/// The values of [`JwtKey::kind`].
pub(super) const RSA: &str = "RSA";
pub(super) const P256: &str = "P-256";
pub(super) const P384: &str = "P-384";
pub(super) const ED25519: &str = "Ed25519";
pub(in crate::api) const KINDS: &str = "RSA of 2048 to 8192 bits, ECDSA on P-256 or P-384, or Ed25519";

/// Maximum number of keys in a key set, and maximum length of a key's ID and algorithm in bytes.
const KEYS_MAX: usize = 256;
const ID_BYTES_MAX: usize = 512;
/// Age from which keys are fetched again, and so the time for which a withdrawn key may still be accepted.
const FRESH_FOR: Duration = Duration::from_secs(60);

/// The place from which a method's keys are fetched. Its `Debug` hides the URL, which may have credentials.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeySource {
    /// The URL of the key set or of its issuer.
    pub url: String,
    /// Whether `url` is that of an issuer, whose discovery document names the key set.
    pub is_issuer: bool,
    /// The CAs for HTTPS, as PEM; empty for those of the system.
    pub authorities: String,
}

impl std::fmt::Debug for KeySource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&CheckUrl::parse(&self.url).map(|url| url.without_secrets()).unwrap_or_default())
    }
}

/// The end of the last attempt to fetch keys.
#[derive(Clone, Debug)]
pub struct FetchedKeys {
    pub(crate) at: WallTime,
    /// The keys that it has found, or else those of the fresh attempt before it.
    pub(crate) keys: Option<Arc<[JwtKey]>>,
    pub(crate) error: Option<String>,
}

impl FetchedKeys {
    /// Records the result of an attempt that follows `before`.
    pub(crate) fn new(now: WallTime, result: Result<Vec<JwtKey>, String>, before: Option<&FetchedKeys>) -> FetchedKeys {
        let (error, kept) = (result.as_ref().err().cloned(), before.filter(|before| before.is_fresh(now)));
        FetchedKeys { at: now, keys: result.ok().map(Arc::from).or_else(|| kept?.keys.clone()), error }
    }

    pub(crate) fn is_fresh(&self, now: WallTime) -> bool {
        u128::from(now.unix_nanos().abs_diff(self.at.unix_nanos())) < FRESH_FOR.as_nanos()
    }
}

impl KeySource {
    /// Returns the name of the setting that has the URL.
    pub(crate) fn setting(&self) -> &'static str {
        if self.is_issuer { "OIDCDiscoveryURL" } else { "JWKSURL" }
    }

    /// Fetches the keys. `get` returns the body at a URL.
    pub fn fetch(&self, mut get: impl FnMut(&str) -> Result<Vec<u8>, String>) -> Result<Vec<JwtKey>, String> {
        let mut json = |url: &str| -> Result<Value, String> {
            serde_json::from_slice(&get(url)?).map_err(|_| "the answer is not JSON".to_owned())
        };
        if !self.is_issuer {
            return of_set(&json(&self.url)?);
        }
        let document = json(&format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/')))?;
        if document["issuer"] != *self.url {
            return Err("the discovery document names another issuer than this URL".to_owned());
        }
        let url = document["jwks_uri"].as_str().ok_or("the discovery document has no jwks_uri")?;
        if CheckUrl::parse(&self.url)?.is_https && !CheckUrl::parse(url)?.is_https {
            return Err("the discovery document names a key set without HTTPS".to_owned());
        }
        of_set(&json(url)?)
    }
}

/// Returns the keys of a key set that can verify a signature here.
pub(super) fn of_set(set: &Value) -> Result<Vec<JwtKey>, String> {
    let all = set["keys"].as_array().ok_or("the answer is no key set: it lacks the list \"keys\"")?;
    if all.len() > KEYS_MAX {
        return Err(format!("the key set has more than {KEYS_MAX} keys"));
    }
    Ok(all.iter().filter_map(of_jwk).collect())
}

fn of_jwk(jwk: &Value) -> Option<JwtKey> {
    let text = |name: &str| jwk[name].as_str().unwrap_or_default();
    // Some issuers pad.
    let bytes = |name: &str| from_base64url(text(name).trim_end_matches('='));
    let key = match (text("kty"), text("crv")) {
        _ if !["", "sig"].contains(&text("use")) || text("kid").len() + text("alg").len() > ID_BYTES_MAX => None,
        ("RSA", _) => of_rsa(&bytes("n")?, &bytes("e")?),
        ("EC", P256 | P384) => of_point([vec![4], bytes("x")?, bytes("y")?].concat()),
        ("OKP", ED25519) => of_point(bytes("x")?),
        _ => None,
    };
    Some(JwtKey { id: text("kid").to_owned(), algorithm: text("alg").to_owned(), ..key? })
}

fn of_rsa(modulus: &[u8], exponent: &[u8]) -> Option<JwtKey> {
    let [public, exponent] =
        [modulus, exponent].map(|number| Bytes(number.iter().copied().skip_while(|byte| *byte == 0).collect()));
    let is_usable = (2048 / 8..=8192 / 8).contains(&public.0.len()) && (1..=5).contains(&exponent.0.len());
    is_usable.then(|| JwtKey { kind: RSA.to_owned(), public, exponent, ..JwtKey::default() })
}

fn of_point(point: Vec<u8>) -> Option<JwtKey> {
    let (_, kind) = [(32, ED25519), (65, P256), (97, P384)].into_iter().find(|(length, _)| *length == point.len())?;
    Some(JwtKey { kind: kind.to_owned(), public: Bytes(point), ..JwtKey::default() })
}

/// Returns the key of a PEM text, which has a public key or a certificate.
pub(super) fn of_pem(text: &str) -> Result<JwtKey, String> {
    let der = pem::public_key(text.as_bytes()).map_err(|error| error.cause().to_owned())?;
    let of_certificate =
        || x509_parser::parse_x509_certificate(&der).map(|(_, it)| it.tbs_certificate.subject_pki).ok();
    let info = SubjectPublicKeyInfo::from_der(&der).ok().map(|(_, info)| info).or_else(of_certificate);
    let key = info.and_then(|info| match info.parsed() {
        Ok(PublicKey::RSA(key)) => of_rsa(key.modulus, key.exponent),
        Ok(PublicKey::EC(point)) => of_point(point.data().to_vec()),
        _ if info.algorithm.algorithm == OID_SIG_ED25519 => of_point(info.subject_public_key.data.to_vec()),
        _ => None,
    });
    key.ok_or_else(|| format!("it is no key of {KINDS}"))
}
