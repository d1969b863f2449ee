//! Reads and verifies the JSON Web Tokens of other issuers. Source: RFC 7515 (compact form), RFC 7518 and RFC 7519.

pub(crate) mod config;
pub(crate) mod keys;
#[cfg(test)]
mod tests;

use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::api::auth::identity::from_base64url;
use crate::wire::body::consul_acl::JwtKey;

use self::keys::{ED25519, P256, P384, RSA};

/// Maximum number of keys that are tried for one JWT. More than one fits only where a `kid` is missing.
const TRIED_KEYS_MAX: usize = 16;

enum Verifier {
    Rsa(&'static RsaParameters),
    /// The kind of key, and its algorithm.
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

/// Returns the verifier of an algorithm. There is none for `none` and for those with a shared secret.
fn verifier(algorithm: &str) -> Option<Verifier> {
    Some(match algorithm {
        "RS256" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
        "ES256" => Verifier::Curve(P256, &signature::ECDSA_P256_SHA256_FIXED),
        "ES384" => Verifier::Curve(P384, &signature::ECDSA_P384_SHA384_FIXED),
        "EdDSA" => Verifier::Curve(ED25519, &signature::ED25519),
        _ => return None,
    })
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    kid: String,
    /// The extensions that a reader must understand. This one understands none.
    crit: Option<Value>,
}

/// A JWT, whose claims are untrusted until its signature is verified. It has no `Debug`, because it is a secret.
pub struct Jwt<'a> {
    header: Header,
    /// The claims by name.
    pub claims: Map<String, Value>,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> Jwt<'a> {
    /// Parses a JWT, which may have the white space of a file around it. Returns `None` if it is malformed.
    pub fn parse(text: &'a str) -> Option<Jwt<'a>> {
        let (signed, signature) = text.trim().rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header = serde_json::from_slice(&from_base64url(header)?).ok().filter(|it: &Header| it.crit.is_none())?;
        let claims = serde_json::from_slice(&from_base64url(claims)?).ok()?;
        Some(Jwt { header, claims, signed, signature: from_base64url(signature)? })
    }

    /// Whether the JWT's algorithm is one of these. An empty list leaves the choice to the kinds of the keys.
    pub(crate) fn has_algorithm_in(&self, allowed: &[String]) -> bool {
        verifier(&self.header.alg).is_some() && (allowed.is_empty() || allowed.contains(&self.header.alg))
    }

    /// Whether the JWT names one of these keys.
    pub(crate) fn names_one_of(&self, keys: &[JwtKey]) -> bool {
        !self.header.kid.is_empty() && keys.iter().any(|key| key.id == self.header.kid)
    }

    /// Whether one of these keys has signed the JWT.
    pub fn is_signed_by(&self, keys: &[JwtKey]) -> bool {
        let Header { alg, kid, .. } = &self.header;
        let Some(verifier) = verifier(alg) else { return false };
        let kind = if let Verifier::Curve(kind, _) = verifier { kind } else { RSA };
        let fits = |key: &&JwtKey| {
            key.kind == kind
                && (key.algorithm.is_empty() || key.algorithm == *alg)
                && (kid.is_empty() || key.id.is_empty() || key.id == *kid)
        };
        let (message, signature) = (self.signed.as_bytes(), &self.signature);
        keys.iter().filter(fits).take(TRIED_KEYS_MAX).any(|JwtKey { public, exponent, .. }| match verifier {
            Verifier::Rsa(parameters) => {
                RsaPublicKeyComponents { n: &public.0, e: &exponent.0 }.verify(parameters, message, signature).is_ok()
            }
            Verifier::Curve(_, algorithm) => {
                UnparsedPublicKey::new(algorithm, &public.0).verify(message, signature).is_ok()
            }
        })
    }
}
