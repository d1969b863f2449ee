//! Issues and verifies signed node identities, which are JSON Web Tokens signed with Ed25519.
//!
//! Time and randomness are passed in as arguments. Source: RFC 7515 (compact form), RFC 8037 (EdDSA).

use std::cell::Cell;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::rng::Rng;
use crate::base::time::WallTime;
use crate::state::State;
use crate::state::node::Node;

use super::cache::{self, PublicKey, TokenDigest};
use super::token_id::{registration_in, token_id};
use crate::api::Ctx;

/// Lifetime of an identity in seconds (24 h, the default of a node pool).
pub(crate) const IDENTITY_TTL_SECONDS: i64 = 86_400;

/// Maximum length of an identity token in bytes.
pub(crate) const MAX_TOKEN_BYTES: usize = 4096;

/// Time for which a verifier may cache the key set, in seconds.
pub(in crate::api) const JWKS_MAX_AGE_SECONDS: i64 = 300;

/// Tolerated clock skew between servers, in seconds.
const LEEWAY_SECONDS: i64 = 60;

/// The `aud` claim of all tokens.
const AUDIENCE: &str = "nomadproject.io";

/// The key that signs identities.
pub struct Signer {
    key_id: String,
    key: Ed25519KeyPair,
    /// The encoded JWT header that every token begins with.
    header: String,
}

impl std::fmt::Debug for Signer {
    /// Never shows the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Signer")
    }
}

impl Signer {
    /// Creates a signer from a private key in PKCS#8 v2 form (see [`ring::signature::Ed25519KeyPair::generate_pkcs8`]).
    ///
    /// # Errors
    /// The bytes are not such a key.
    pub fn new(key_id: &str, pkcs8: &[u8]) -> Result<Signer, String> {
        let key = Ed25519KeyPair::from_pkcs8(pkcs8).map_err(|e| format!("not an Ed25519 key in PKCS#8 v2: {e}"))?;
        let header = Header { alg: "EdDSA".to_owned(), kid: key_id.to_owned(), typ: "JWT".to_owned() };
        Ok(Signer { key_id: key_id.to_owned(), key, header: base64url(&json(&header)) })
    }

    /// The key's id.
    pub(crate) fn key_id(&self) -> &str {
        &self.key_id
    }

    /// The raw public key, 32 bytes.
    pub(crate) fn public_key(&self) -> &[u8] {
        self.key.public_key().as_ref()
    }

    /// Signs an identity for a node, valid from `now` for `lasts` seconds. The token's ID derives from `seed`.
    pub fn sign(&self, node: &Node, region: &str, now: WallTime, lasts: i64, seed: u64) -> String {
        self.token(&Signer::claims(node, region, now, lasts, seed))
    }

    /// Like [`Signer::sign`], and caches the token as verified, since the node will present it to this server.
    pub(in crate::api) fn sign_and_remember(&self, node: &Node, lasts: i64, state: &State, ctx: &Ctx) -> String {
        let claims = Signer::claims(node, &ctx.server.region, ctx.wall, lasts, ctx.seed);
        let token = self.token(&claims);
        if let Ok(key) = self.public_key().try_into() {
            let claims = Arc::new(IdentityClaims::new(Some(self.key_id().into()), claims));
            cache::remember(TokenDigest::of(&token), (claims, key), state.node_count());
        }
        token
    }

    fn claims(node: &Node, region: &str, now: WallTime, lasts: i64, seed: u64) -> Claims {
        let seconds = now.unix_seconds();
        Claims {
            aud: AUDIENCE.to_owned(),
            exp: seconds.saturating_add(lasts),
            iat: seconds,
            jti: token_id(node.create_index, seed),
            nbf: seconds,
            node_class: node.node_class.to_string(),
            node_datacenter: node.datacenter.to_string(),
            node_id: node.id.to_string(),
            node_pool: node.node_pool.to_string(),
            sub: ["node", region, &node.node_pool, &node.id, "default"].join(":"),
            registered: None,
        }
    }

    /// Signs an introduction token, valid for `seconds`, that admits a node of this pool and, unless it is empty, of
    /// this name. The token's ID derives from `seed`.
    pub(in crate::api) fn introduce(
        &self,
        node: &UnregisteredNode<'_>,
        region: &str,
        now: WallTime,
        seconds: i64,
        seed: u64,
    ) -> String {
        let UnregisteredNode { name, pool } = *node;
        let separator = if name.is_empty() { "" } else { ":" };
        let sub = format!("{INTRODUCTION}{region}:{pool}{separator}{name}:default");
        let begins = now.unix_seconds();
        self.token(&Introduction {
            aud: AUDIENCE.to_owned(),
            exp: begins.saturating_add(seconds),
            iat: begins,
            jti: Rng::from_seed(seed).uuid(),
            nbf: begins,
            node_name: name.to_owned(),
            node_pool: pool.to_owned(),
            sub,
        })
    }

    fn token(&self, claims: &impl Serialize) -> String {
        let claims = json(claims);
        let mut token = String::with_capacity(self.header.len() + claims.len() * 4 / 3 + SIGNATURE_CHARS + 4);
        token.push_str(&self.header);
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(&claims, &mut token);
        let signature = self.key.sign(token.as_bytes());
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature.as_ref(), &mut token);
        token
    }
}

/// Returns the key to sign with. A new key is used only once verifiers have had time to fetch it; until then the
/// previous key signs, if this server has it.
pub(in crate::api) fn active_signer<'a>(state: &State, ctx: &'a Ctx) -> Option<&'a Signer> {
    let newest = ctx.signer.as_deref()?;
    let is_there = |older: &&Signer| state.signing_keys().iter().any(|key| key.key_id == older.key_id());
    let older = ctx.older_signer.as_deref().filter(is_there);
    Some(if is_published(newest, state, ctx.wall) { newest } else { older.unwrap_or(newest) })
}

/// Whether a key has been in the key set for longer than verifiers may cache the set. A key that is dated as far in the
/// future was made under a wrong clock, and counts as published too.
pub(crate) fn is_published(signer: &Signer, state: &State, now: WallTime) -> bool {
    let made = state.signing_keys().iter().find(|key| key.key_id == signer.key_id()).map(|key| key.create_time);
    made.is_some_and(|at| now.unix_nanos().saturating_sub(at).saturating_abs() >= JWKS_MAX_AGE_SECONDS * 1_000_000_000)
}

/// Characters of an Ed25519 signature in a token.
const SIGNATURE_CHARS: usize = 86;

fn json(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512);
    serde_json::to_writer(&mut bytes, value).expect("a struct of strings and numbers is always JSON");
    bytes
}

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    kid: String,
    #[serde(default)]
    typ: String,
}

/// The claims of a node identity, in the order in which Nomad writes them.
#[derive(Debug, Serialize, Deserialize)]
struct Claims {
    aud: String,
    exp: i64,
    iat: i64,
    jti: String,
    nbf: i64,
    #[serde(rename = "nomad_node_class", default, skip_serializing_if = "String::is_empty")]
    node_class: String,
    #[serde(rename = "nomad_node_datacenter", default)]
    node_datacenter: String,
    #[serde(rename = "nomad_node_id")]
    node_id: String,
    #[serde(rename = "nomad_node_pool", default)]
    node_pool: String,
    sub: String,
    /// The registration index in identities that early releases have issued. All others have it in `jti`.
    #[serde(rename = "holdfast_registered", default, skip_serializing)]
    registered: Option<u64>,
}

/// A node that is not registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) struct UnregisteredNode<'a> {
    pub(in crate::api) name: &'a str,
    pub(in crate::api) pool: &'a str,
}

/// Prefix of an introduction token's subject.
const INTRODUCTION: &str = "node-introduction:";

/// The claims of an introduction token.
#[derive(Debug, Serialize, Deserialize)]
struct Introduction {
    aud: String,
    exp: i64,
    iat: i64,
    jti: String,
    nbf: i64,
    #[serde(rename = "nomad_node_name", default, skip_serializing_if = "String::is_empty")]
    node_name: String,
    #[serde(rename = "nomad_node_pool")]
    node_pool: String,
    sub: String,
}

/// A parsed token. Its claims are untrusted until the signature is verified.
#[derive(Debug)]
struct Token<'a, C> {
    header: Header,
    claims: C,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a, C: DeserializeOwned> Token<'a, C> {
    /// Parses a token. Returns `None` if it is malformed or its claims are not of type `C`.
    fn parse(token: &'a str) -> Option<Token<'a, C>> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = serde_json::from_slice(&from_base64url(header)?).ok()?;
        let claims: C = serde_json::from_slice(&from_base64url(claims)?).ok()?;
        Some(Token { header, claims, signed, signature: from_base64url(signature)? })
    }

    /// Returns the ID of the key that the header names, or `None` for an algorithm other than EdDSA.
    fn key_id(&self) -> Option<&str> {
        (self.header.alg == "EdDSA").then_some(self.header.kid.as_str())
    }

    fn is_signed_by(&self, key: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, key).verify(self.signed.as_bytes(), &self.signature).is_ok()
    }
}

/// The public key with this id, if this region knows it.
fn public_key<'k>(key_id: &str, state: &'k State, signer: Option<&'k Signer>) -> Option<&'k [u8]> {
    let known = state.signing_keys().iter().find(|key| key.key_id == key_id);
    let own = || signer.filter(|signer| signer.key_id == key_id).map(Signer::public_key);
    known.map(|key| key.public_key.as_slice()).or_else(own)
}

/// Whether a token of this region admits this node now.
pub(in crate::api) fn admits(
    token: &str,
    node: &UnregisteredNode<'_>,
    state: &State,
    signer: Option<&Signer>,
    now: WallTime,
) -> bool {
    let Some(token) = Token::<Introduction>::parse(token) else { return false };
    let (claims, now) = (&token.claims, now.unix_seconds());
    let is_in_time =
        claims.nbf <= now.saturating_add(LEEWAY_SECONDS) && now <= claims.exp.saturating_add(LEEWAY_SECONDS);
    let is_meant = claims.node_pool == node.pool && (claims.node_name.is_empty() || claims.node_name == node.name);
    claims.aud == AUDIENCE
        && claims.sub.starts_with(INTRODUCTION)
        && is_in_time
        && is_meant
        && token
            .key_id()
            .and_then(|key_id| public_key(key_id, state, signer))
            .is_some_and(|key| token.is_signed_by(key))
}

/// Whether a token is an introduction token whose time is over. The signature is not verified.
pub(crate) fn introduction_has_expired(token: &str, now: WallTime) -> bool {
    Token::<Introduction>::parse(token).is_some_and(|token| token.claims.exp < now.unix_seconds())
}

/// The result of verifying an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Verification {
    /// Signed by a key of this region, and not expired.
    Valid,
    /// Signed by a key of this region, but expired or issued for an earlier registration of the node's ID.
    Expired,
    /// Not verifiable, because this region does not know the key or the algorithm.
    UnknownKey,
    /// The signature is wrong, or the token is not a node identity or not yet valid.
    Forged,
}

/// The relevant claims of a node identity. They are untrusted until [`Identity::check`] succeeds.
///
/// One of these is cached per node.
#[derive(Debug)]
pub(in crate::api) struct IdentityClaims {
    /// ID of the signing key; `None` for an algorithm other than EdDSA.
    key_id: Option<Box<str>>,
    /// Whether the subject is a node and the audience is the expected one.
    is_of_node: bool,
    exp: i64,
    iat: i64,
    nbf: i64,
    /// Index at which the node was registered, or 0 if unknown. A node that registers the same ID after a purge is a
    /// different node.
    registered: u64,
    node_id: Box<str>,
    node_pool: Box<str>,
    node_class: Box<str>,
    node_datacenter: Box<str>,
}

impl IdentityClaims {
    fn of(token: Token<'_, Claims>) -> IdentityClaims {
        IdentityClaims::new(token.key_id().map(Box::from), token.claims)
    }

    fn new(key_id: Option<Box<str>>, claims: Claims) -> IdentityClaims {
        IdentityClaims {
            key_id,
            is_of_node: claims.aud == AUDIENCE && claims.sub.starts_with("node:"),
            exp: claims.exp,
            iat: claims.iat,
            nbf: claims.nbf,
            registered: claims.registered.or_else(|| registration_in(&claims.jti)).unwrap_or(0),
            node_id: claims.node_id.into(),
            node_pool: claims.node_pool.into(),
            node_class: claims.node_class.into(),
            node_datacenter: claims.node_datacenter.into(),
        }
    }

    fn key<'k>(&self, state: &'k State, signer: Option<&'k Signer>) -> Option<&'k [u8]> {
        public_key(self.key_id.as_deref()?, state, signer)
    }
}

/// A token that has the form of a node's identity.
#[derive(Debug)]
pub(in crate::api) struct Identity<'a> {
    token: &'a str,
    mark: TokenDigest,
    claims: Arc<IdentityClaims>,
    /// The key that was found to have signed it.
    signed_by: Cell<Option<PublicKey>>,
}

impl<'a> Identity<'a> {
    /// Parses a token. Returns `None` if it is malformed or not a node identity.
    pub(in crate::api) fn parse(token: &'a str) -> Option<Identity<'a>> {
        if token.len() > MAX_TOKEN_BYTES || !token.contains('.') {
            return None;
        }
        let mark = TokenDigest::of(token);
        if let Some((claims, key)) = cache::recall(&mark) {
            return Some(Identity { token, mark, claims, signed_by: Cell::new(Some(key)) });
        }
        let claims = Arc::new(IdentityClaims::of(Token::parse(token)?));
        Some(Identity { token, mark, claims, signed_by: Cell::default() })
    }

    /// Returns the ID of the node that the identity names.
    pub(in crate::api) fn node_id(&self) -> &str {
        &self.claims.node_id
    }

    /// Verifies the signature and the validity period.
    pub(in crate::api) fn check(&self, state: &State, signer: Option<&Signer>, now: WallTime) -> Verification {
        self.check_for(state.node(self.node_id()).map(Arc::as_ref), state, signer, now)
    }

    /// Like [`Identity::check`], for a caller that has already looked up the identity's node.
    pub(in crate::api) fn check_for(
        &self,
        node: Option<&Node>,
        state: &State,
        signer: Option<&Signer>,
        now: WallTime,
    ) -> Verification {
        let Some(key) = self.claims.key(state, signer) else { return Verification::UnknownKey };
        let holds = self.is_signed_by(key, state);
        let (claims, now) = (&self.claims, now.unix_seconds());
        if !holds || !claims.is_of_node {
            Verification::Forged
        } else if claims.exp.saturating_add(LEEWAY_SECONDS) < now
            || self.is_postdated(now)
            || self.is_for_old_registration(node)
        {
            Verification::Expired
        } else {
            Verification::Valid
        }
    }

    fn is_signed_by(&self, key: &[u8], state: &State) -> bool {
        if self.signed_by.get().is_some_and(|known| known == key) {
            return true;
        }
        let is_signed = Token::<Claims>::parse(self.token).is_some_and(|token| token.is_signed_by(key));
        if is_signed {
            self.remember(key, state);
        }
        is_signed
    }

    /// Caches that `key` signed this token, so that the signature is not verified again.
    pub(super) fn remember(&self, key: &[u8], state: &State) {
        if let Ok(key) = key.try_into() {
            self.signed_by.set(Some(key));
            cache::remember(self.mark, (Arc::clone(&self.claims), key), state.node_count());
        }
    }

    /// Whether the identity was issued by a server whose clock was ahead. Its node must be able to get another.
    fn is_postdated(&self, unix_seconds: i64) -> bool {
        self.claims.nbf > unix_seconds.saturating_add(LEEWAY_SECONDS)
    }

    /// Whether the registration that the identity was issued for is gone, even if its ID has been registered again.
    fn is_for_old_registration(&self, node: Option<&Node>) -> bool {
        let registered = self.claims.registered;
        registered != 0 && node.is_none_or(|node| node.create_index != registered)
    }

    /// Whether the identity is due for renewal: less than a third of its lifetime is left, or its key is unknown here.
    /// The signature is not checked, since this only decides whether an authenticated node gets a new identity. `node`
    /// is the node with the identity's ID.
    pub(in crate::api) fn is_due(
        &self,
        node: Option<&Node>,
        state: &State,
        signer: Option<&Signer>,
        now: WallTime,
    ) -> bool {
        let left = self.claims.exp.saturating_sub(now.unix_seconds());
        let whole = self.claims.exp.saturating_sub(self.claims.iat);
        left < whole / 3
            || whole <= 0
            || self.is_postdated(now.unix_seconds())
            || self.is_for_old_registration(node)
            || self.claims.key(state, signer).is_none()
    }

    /// Whether the claims still match the node. An agent whose pool, class or datacenter changed needs a new identity.
    pub(in crate::api) fn describes(&self, pool: &str, class: &str, datacenter: &str) -> bool {
        let IdentityClaims { node_pool, node_class, node_datacenter, .. } = &*self.claims;
        **node_pool == *pool && **node_class == *class && **node_datacenter == *datacenter
    }
}

/// Base64 with the URL alphabet, without padding (RFC 4648, section 5).
pub(crate) fn base64url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes unpadded URL-safe Base64. Returns `None` for any other text.
pub(crate) fn from_base64url(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}
