//! Handlers for Consul's keys and sessions, the `Holdfast.KV*` methods.
//!
//! Permissions come from Consul's policies, and from the `keys` blocks of the namespace
//! `consul.namespace`. Values are encrypted like the items of variables, and count towards that namespace's quotas.

pub(crate) mod encoding;
pub(super) mod read;
pub(super) mod session;
pub(super) mod txn;
pub(crate) mod write;

use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::kv::{KvRow, KvSession};
use crate::wire::body::kv::MAX_KEY_BYTES;

use super::Ctx;
use super::answer::HandlerError;
use super::auth::access::{Authorization, consul_access};
use super::auth::owner::Owner;
use super::var::read::NO_KEY_RING;

/// A caller's permissions on keys and sessions.
struct Permissions<'a> {
    access: Authorization,
    namespace: &'a str,
}

impl<'a> Permissions<'a> {
    /// Resolves a token.
    fn of(token: &str, state: &State, ctx: &'a Ctx) -> Result<Permissions<'a>, HandlerError> {
        Ok(Permissions { access: consul_access(token, state, ctx)?, namespace: &ctx.server.consul_namespace })
    }

    fn allow(&self, key: &str, capability: VarCapability) -> bool {
        self.access.acl.allows_key(self.namespace, key, capability)
    }

    /// Whether the capability on an existing key extends to its session or to its prefix.
    fn allow_through(&self, key: &str, capability: VarCapability) -> bool {
        self.access.acl.allows_through_key(self.namespace, key, capability)
    }

    /// Whether the capability is allowed on every key that can have this prefix.
    fn allow_all_under(&self, prefix: &str, capability: VarCapability) -> bool {
        self.access.acl.allows_all_keys_under(self.namespace, prefix, capability)
    }

    /// Whether Consul's policies apply to the caller, even if it has none.
    fn follows_consul(&self, state: &State) -> bool {
        self.access.acl.has_consul_rules() || self.access.has_consul_token(state)
    }

    /// Whether the caller may do everything with a session, whichever keys it holds.
    fn owns(&self, session: &KvSession, state: &State) -> bool {
        let acl = &self.access.acl;
        // Consul's policies give the creator of a session no rights of its own.
        let is_creator = self.access.owner() == Owner::parse(&session.spec.owner)
            && (acl.has_own_policies() || !self.follows_consul(state));
        acl.management || is_creator || acl.writes_sessions_of(self.namespace, &session.spec.node)
    }

    /// Whether the caller may use and renew a session. Its ID is no secret, since readers of its keys see it.
    fn may_use(&self, session: &KvSession, state: &State) -> bool {
        if self.owns(session, state) {
            return true;
        }
        let mut held = state.kv_held_by(&session.spec.id).peekable();
        held.peek().is_some() && held.all(|key| self.allow_through(key, VarCapability::Write))
    }
}

/// Validates a key, or with `is_prefix` a prefix, which may be empty. The error has no status code.
pub(crate) fn check_key(key: &str, is_prefix: bool) -> Result<(), String> {
    if key.is_empty() && !is_prefix {
        return Err("Missing key name".to_owned());
    }
    if key.len() > MAX_KEY_BYTES {
        return Err(format!("the key has {} bytes, and the limit is {MAX_KEY_BYTES}", key.len()));
    }
    match key.char_indices().find(|(_, character)| character.is_control()) {
        Some((at, character)) => Err(format!("the key has the control character {character:?} at byte {at}")),
        None => Ok(()),
    }
}

/// Decrypts a key's value.
fn open(row: &KvRow, ctx: &Ctx) -> Result<Vec<u8>, HandlerError> {
    let Some(encrypted) = &row.encrypted else { return Ok(Vec::new()) };
    let cipher = ctx.cipher.as_deref().ok_or(NO_KEY_RING)?;
    cipher
        .decrypt_value(&row.key, encrypted)
        .map_err(|error| HandlerError::new(error.kind(), format!("key {:?}: {error}", row.key)))
}
