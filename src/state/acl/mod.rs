//! ACL tokens, policies and roles, and the permissions that they grant.
//!
//! Secrets are looked up by hash and compared in constant time. Source: Nomad `acl`.

mod blocks;
mod capabilities;
pub(crate) mod consul;
pub(crate) mod consul_tables;
pub(super) mod deletions;
pub(super) mod hashes;
mod keys;
mod merge;
pub(super) mod migration;
mod one_time;
mod permissions;
pub(super) mod rows;
pub(crate) mod rules;
pub(super) mod tokens;
mod union;

use std::sync::Arc;

use crate::wire::body::acl::{AclPolicy, AclToken};
use crate::wire::body::node::{go_time_unix_nanos, go_zero_time};
use crate::wire::json::{go_duration_text, go_time_text, push_base64, push_json_string, to_json};
use crate::wire::msgpack::{Decoder, Raw};

use self::rules::Rules;

/// A stored token, with its expiration time parsed.
#[derive(Clone, Default, PartialEq)]
pub struct Token {
    /// The token as written, including its secret or the digest of that, with indexes and hash set.
    pub body: AclToken,
    /// Expiration time in nanoseconds since the Unix epoch; `None` if the token never expires.
    pub expires_unix_nanos: Option<i64>,
}

impl std::fmt::Debug for Token {
    /// Names its accessor; never shows its secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Token({} at {})", self.body.accessor_id, self.body.modify_index)
    }
}

impl Token {
    /// Creates a token from its body. Returns `None` if its ExpirationTime is malformed.
    pub(super) fn new(body: AclToken) -> Option<Token> {
        let expires_unix_nanos = match &body.expiration_time {
            Some(time) if !time.0.is_empty() && *time != go_zero_time() => Some(go_time_unix_nanos(&time.0)?),
            _ => None,
        };
        Some(Token { body, expires_unix_nanos })
    }

    /// Returns whether this is a management token, which allows everything.
    pub(crate) fn is_management(&self) -> bool {
        self.body.kind == "management"
    }

    /// Returns whether the token has expired at `unix_nanos`.
    pub(crate) fn is_expired(&self, unix_nanos: i64) -> bool {
        self.expires_unix_nanos.is_some_and(|at| at <= unix_nanos)
    }

    /// Appends the token as JSON, as the HTTP API shows it but with an empty secret.
    pub fn write_json(&self, out: &mut String) {
        write_token_json(&self.body, "", &base64_json(&self.body.hash), "null", out);
    }
}

/// Appends a token as JSON, with `ExpirationTTL` first, as Nomad's custom encoder does. `hash` is the JSON of the
/// token's hash, and `invalid_time` the JSON that stands for a malformed time.
pub(crate) fn write_token_json(token: &AclToken, secret_id: &str, hash: &str, invalid_time: &str, out: &mut String) {
    let mut object = JsonObjectWriter::begin(out);
    let ttl = token.expiration_ttl;
    object.text("ExpirationTTL", &if ttl == 0 { String::new() } else { go_duration_text(ttl) });
    object.text("AccessorID", &token.accessor_id);
    object.text("SecretID", secret_id);
    object.text("Name", &token.name);
    object.text("Type", &token.kind);
    object.list("Policies", token.policies.as_deref(), |name, out| push_json_string(name, out));
    object.list("Roles", token.roles.as_deref(), |role, out| {
        let mut link = JsonObjectWriter::begin(out);
        link.text("ID", &role.id);
        link.text("Name", &role.name);
        link.end();
    });
    object.plain("Global", if token.global { "true" } else { "false" });
    object.plain("Hash", hash);
    for (name, time) in [("CreateTime", Some(&token.create_time)), ("ExpirationTime", token.expiration_time.as_ref())] {
        match time.map(|time| go_time_text(&time.0)) {
            Some(Some(text)) => object.text(name, &text),
            Some(None) => object.plain(name, invalid_time),
            None => object.plain(name, "null"),
        }
    }
    object.plain("CreateIndex", &token.create_index.to_string());
    object.plain("ModifyIndex", &token.modify_index.to_string());
    object.end();
}

/// A policy, with its rules parsed once.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    /// The policy as written, with indexes and hash set.
    pub body: AclPolicy,
    /// The parsed rules; empty if the text cannot be parsed.
    pub rules: Arc<Rules>,
}

impl Policy {
    /// Creates a policy from its body.
    pub(super) fn new(mut body: AclPolicy) -> Policy {
        // Regenerated whenever the policy is read.
        body.rules_json = Raw::default();
        normalize_nil(&mut body.job_acl);
        let rules = Arc::new(Rules::parse_stored(&body.rules));
        Policy { body, rules }
    }

    /// Appends the policy as JSON, as the HTTP API shows it but without RulesJSON.
    pub fn write_json(&self, out: &mut String) {
        let policy = &self.body;
        let mut object = JsonObjectWriter::begin(out);
        object.text("Name", &policy.name);
        object.text("Description", &policy.description);
        object.text("Rules", &policy.rules);
        object.plain("RulesJSON", "null");
        object.value("JobACL", &policy.job_acl);
        object.plain("Hash", &base64_json(&policy.hash));
        object.plain("CreateIndex", &policy.create_index.to_string());
        object.plain("ModifyIndex", &policy.modify_index.to_string());
        object.end();
    }
}

/// Normalizes an explicit nil to the empty `Raw`, so that a state is the same before and after a snapshot.
pub(super) fn normalize_nil(value: &mut Raw) {
    if value.is_nil() {
        *value = Raw::default();
    }
}

/// Returns a msgpack byte string as a JSON string in base64, and any other value as `null`.
fn base64_json(value: &Raw) -> String {
    match Decoder::new(&value.0).bytes() {
        Ok(bytes) if !value.is_nil() => {
            let mut json = String::from('"');
            push_base64(bytes, &mut json);
            json + "\""
        }
        _ => "null".to_owned(),
    }
}

/// A JSON object that is being written.
struct JsonObjectWriter<'a> {
    out: &'a mut String,
    begun: bool,
}

impl JsonObjectWriter<'_> {
    fn begin(out: &mut String) -> JsonObjectWriter<'_> {
        out.push('{');
        JsonObjectWriter { out, begun: false }
    }

    fn name(&mut self, name: &str) {
        if std::mem::replace(&mut self.begun, true) {
            self.out.push(',');
        }
        push_json_string(name, self.out);
        self.out.push(':');
    }

    /// Writes a value that is already JSON.
    fn plain(&mut self, name: &str, json: &str) {
        self.name(name);
        self.out.push_str(json);
    }

    fn text(&mut self, name: &str, text: &str) {
        self.name(name);
        push_json_string(text, self.out);
    }

    fn list<T>(&mut self, name: &str, values: Option<&[T]>, write: impl Fn(&T, &mut String)) {
        let Some(values) = values else { return self.plain(name, "null") };
        self.name(name);
        self.out.push('[');
        for (nth, value) in values.iter().enumerate() {
            if nth > 0 {
                self.out.push(',');
            }
            write(value, self.out);
        }
        self.out.push(']');
    }

    /// Writes any msgpack value.
    fn value(&mut self, name: &str, value: &Raw) {
        self.name(name);
        let start = self.out.len();
        if value.is_nil() || to_json(&value.0, self.out).is_err() {
            self.out.truncate(start);
            self.out.push_str("null");
        }
    }

    fn end(self) {
        self.out.push('}');
    }
}
