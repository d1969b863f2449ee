//! Simulated jobs that log in with a JWT and out again, and the issuer of their JWTs, whose key changes and whose key set
//! is often down.

use std::collections::BTreeMap;
use std::time::Duration;

use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

use crate::api::acl::jwt::keys::KeySource;
use crate::api::auth::identity::base64url;
use crate::base::time::Instant;
use crate::sim::context::SimContext;
use crate::sim::history::{Outcome, Reply, Request};
use crate::wire::body::consul_acl::{
    ConsulAclChanges, ConsulAclResponse, ConsulAclWriteRequest, ConsulAuthMethod, ConsulBindingRule,
    ConsulLoginRequest, JwtKey, mode,
};
use crate::wire::body::operator::WriteOnly;
use crate::wire::body::query::WriteRequest;
use crate::wire::msgpack::{Msg, Result};

use super::requests::write_request;

/// The secret of the management token.
pub(in crate::sim) const ROOT: &str = "00000000-0000-4000-8000-000000000117";
const METHOD: &str = "jobs";
const RULE_ID: &str = "00000000-0000-4000-8000-000000000118";
/// The time for which the issuer signs with one key.
const KEY_TIME: Duration = Duration::from_secs(12);

/// A request of a job, or of the operator who sets the method up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum LoginRequest {
    /// Stores the method and its rule, or replaces them with equal ones.
    SetUp,
    /// Logs in with a JWT whose subject is `nonce`. A forged one names the key, and is signed with another.
    Login { nonce: u64, key: u8, is_forged: bool },
    /// Deletes the token of the login with this nonce.
    Logout { nonce: u64, secret: String },
}

fn key_number(now: Instant) -> u8 {
    (now.since(Instant::ZERO).as_secs() / KEY_TIME.as_secs()) as u8
}

fn key_pair(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).expect("any 32 bytes are a seed")
}

/// Returns what a fetch finds: the last four keys, or else an error.
pub(in crate::sim) fn fetch(cx: &mut SimContext, source: &KeySource) -> std::result::Result<Vec<JwtKey>, String> {
    let key = |number: u8| {
        let x = base64url(key_pair(number).public_key().as_ref());
        json!({ "kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x })
    };
    let newest = key_number(cx.now);
    let set = json!({ "keys": (newest.saturating_sub(3)..=newest).map(key).collect::<Vec<_>>() });
    source.fetch(|_| if cx.rng.chance(1, 4) { Err("status 503".to_owned()) } else { Ok(set.to_string().into_bytes()) })
}

impl LoginRequest {
    /// Returns the method and the encoded body.
    pub(super) fn encode(&self) -> (&'static str, Vec<u8>) {
        let by = |token: &str| WriteRequest { auth_token: token.to_owned(), ..write_request() };
        match self {
            LoginRequest::SetUp => {
                let config = json!({ "JWKSURL": "http://issuer/", "ClaimMappings": { "sub": "job" } }).to_string();
                let method = ConsulAuthMethod { name: METHOD.to_owned(), config, ..ConsulAuthMethod::default() };
                let [id, auth_method, bind_type, bind_name] =
                    [RULE_ID, METHOD, "service", "job-${value.job}"].map(str::to_owned);
                let rule = ConsulBindingRule { id, auth_method, bind_type, bind_name, ..ConsulBindingRule::default() };
                let changes = ConsulAclChanges { methods: vec![method], binding_rules: vec![rule], ..<_>::default() };
                ("Holdfast.ConsulACLWrite", ConsulAclWriteRequest::new(mode::COPY, changes, by(ROOT)).to_bytes())
            }
            LoginRequest::Login { nonce, key, is_forged } => {
                let header = json!({ "alg": "EdDSA", "kid": key.to_string() });
                let claims = json!({ "sub": nonce.to_string(), "nbf": 1, "exp": u32::MAX });
                let signed = [header, claims].map(|part| base64url(part.to_string().as_bytes())).join(".");
                let signature = key_pair(if *is_forged { !key } else { *key }).sign(signed.as_bytes());
                let (auth_method, bearer_token) =
                    (METHOD.to_owned(), format!("{signed}.{}", base64url(signature.as_ref())));
                let request = ConsulLoginRequest { auth_method, bearer_token, meta: BTreeMap::new(), write: by("") };
                ("Holdfast.ConsulLogin", request.to_bytes())
            }
            LoginRequest::Logout { secret, .. } => {
                ("Holdfast.ConsulLogout", WriteOnly { write: by(secret) }.to_bytes())
            }
        }
    }

    pub(super) fn decode_reply(body: &[u8]) -> Result<Reply> {
        let token = ConsulAclResponse::from_bytes(body)?.tokens.pop();
        Ok(token.map_or(Reply::Fine, |token| Reply::Secret(token.secret_id)))
    }
}

/// A machine that starts and stops jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobRunner {
    is_set_up: bool,
    /// The nonce and the secret of each running job.
    running: Vec<(u64, String)>,
}

impl JobRunner {
    pub(super) fn next(&mut self, cx: &mut SimContext) -> LoginRequest {
        match cx.rng.below(20) {
            _ if !self.is_set_up => LoginRequest::SetUp,
            0 => LoginRequest::SetUp,
            1..7 if !self.running.is_empty() => {
                let (nonce, secret) = self.running.swap_remove(0);
                LoginRequest::Logout { nonce, secret }
            }
            choice => LoginRequest::Login { nonce: cx.nonce(), key: key_number(cx.now), is_forged: choice == 7 },
        }
    }

    pub(super) fn learn(&mut self, request: &Request, outcome: &Outcome) {
        match (request, outcome) {
            (Request::Login(LoginRequest::SetUp), Outcome::Done(_)) => self.is_set_up = true,
            (Request::Login(LoginRequest::Login { nonce, .. }), Outcome::Done(Reply::Secret(secret))) => {
                self.running.push((*nonce, secret.clone()));
            }
            _ => {}
        }
    }
}
