//! The differences between variables and keys that the methods of their histories meet: permissions, names and values.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::api::Ctx;
use crate::api::answer::{HandlerError, namespace_or_default};
use crate::api::auth::access::{Authorization, access, consul_access};
use crate::api::methods::Row;
use crate::api::var::read::NO_KEY_RING;
use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::history::{Content, HistoryView, Store, Value, Version};
use crate::state::watch::{KV_NAMESPACE, WatchKey};
use crate::wire::methods::RpcMethod;
use crate::wire::msgpack::Msg;

pub(super) type Items = BTreeMap<String, String>;

/// A decrypted value.
#[derive(Debug, PartialEq)]
pub(super) enum Plain {
    Items(Items),
    Key { value: Vec<u8>, flags: u64 },
}

/// A store as one caller sees it.
pub(super) struct Scope<'a> {
    pub(super) history: HistoryView<'a>,
    /// The namespace of the rows.
    pub(super) namespace: &'a str,
    pub(super) access: Authorization,
    pub(super) ctx: &'a Ctx,
}

/// Returns the state with all the versions that a caller of `M` may see. Completing them may take long, so no caller
/// without a permission on keys causes that.
pub(super) fn completed<'a, M: RpcMethod>(
    token: &str,
    state: &'a State,
    ctx: &Ctx,
) -> Result<Cow<'a, State>, HandlerError> {
    if !Row::of(M::NAME).of_consul {
        return Ok(Cow::Borrowed(state));
    }
    let (acl, namespace) = (&consul_access(token, state, ctx)?.acl, &ctx.server.consul_namespace);
    let may_see = |capability| acl.allows_keys_under(namespace, "", capability) != Some(false);
    let sees_some = [VarCapability::Read, VarCapability::History, VarCapability::Destroy].into_iter().any(may_see);
    Ok(if sees_some { state.with_all_versions() } else { Cow::Borrowed(state) })
}

impl<'a> Scope<'a> {
    /// Resolves the token of a call of `M`. The method alone decides the store, so no namespace leads to the other.
    pub(super) fn of<M: RpcMethod>(
        (token, namespace): (&str, &'a str),
        state: &'a State,
        ctx: &'a Ctx,
    ) -> Result<Scope<'a>, HandlerError> {
        let (store, namespace, access) = match Row::of(M::NAME).of_consul {
            true => (Store::Keys, KV_NAMESPACE, consul_access(token, state, ctx)?),
            false => (Store::Variables, namespace_or_default(namespace), access(token, state, ctx)?),
        };
        Ok(Scope { history: state.history(store), namespace, access, ctx })
    }

    pub(super) fn has_keys(&self) -> bool {
        self.history.store == Store::Keys
    }

    /// Returns the namespace of a row as a reply shows it.
    pub(super) fn shown(&self, namespace: &str) -> String {
        if self.has_keys() { String::new() } else { namespace.to_owned() }
    }

    pub(super) fn allows(&self, path: &str, capability: VarCapability) -> bool {
        self.allows_in(self.namespace, path, capability)
    }

    pub(super) fn allows_in(&self, namespace: &str, path: &str, capability: VarCapability) -> bool {
        match self.history.store {
            Store::Variables => self.access.acl.allows_variable(namespace, path, capability),
            Store::Keys => self.access.acl.allows_key(&self.ctx.server.consul_namespace, path, capability),
        }
    }

    /// Returns whether a capability is allowed on all paths with this prefix, or `None` if that may depend on the path.
    pub(super) fn allows_under(&self, prefix: &str, capability: VarCapability) -> Option<bool> {
        let (acl, of_keys) = (&self.access.acl, &self.ctx.server.consul_namespace);
        match self.history.store {
            Store::Variables => acl.allows_variables_under(self.namespace, prefix, capability),
            Store::Keys if acl.allows_all_keys_under(of_keys, prefix, capability) => Some(true),
            Store::Keys => acl.allows_keys_under(of_keys, prefix, capability).filter(|is_allowed| !is_allowed),
        }
    }

    /// Returns the keys for which a query about one path, or about a prefix, waits.
    pub(super) fn watched(&self, path: &str, is_prefix: bool) -> Vec<WatchKey> {
        match (self.history.store, is_prefix) {
            (Store::Variables, false) => vec![WatchKey::var(self.namespace, path)],
            (Store::Variables, true) => vec![WatchKey::vars_under(self.namespace, path)],
            (Store::Keys, false) => vec![WatchKey::kv(path), WatchKey::all_kv()],
            (Store::Keys, true) => vec![WatchKey::kv_under(path), WatchKey::all_kv()],
        }
    }

    pub(super) fn reply_index(&self) -> Index {
        self.history.live_index().max(self.history.index())
    }

    /// Returns the value that a version has left, if any.
    pub(super) fn value_of<'v>(&'v self, path: &str, version: &'v Version) -> Option<Value<'v>> {
        match version.content {
            Content::Current => self.history.live(self.namespace, path)?.value,
            _ => version.stored_value(),
        }
    }

    /// Decrypts a value to its bytes.
    pub(super) fn open(&self, path: &str, value: Value<'_>) -> Result<Vec<u8>, HandlerError> {
        let Some(encrypted) = value.encrypted else { return Ok(Vec::new()) };
        Ok(self.ctx.cipher.as_deref().ok_or(NO_KEY_RING)?.open(self.namespace, path, encrypted)?)
    }

    /// Decrypts a value, if that is possible.
    pub(super) fn plain(&self, path: &str, value: Value<'_>) -> Option<Plain> {
        let bytes = self.open(path, value).ok()?;
        match self.history.store {
            Store::Variables => Items::from_bytes(&bytes).ok().map(Plain::Items),
            Store::Keys => Some(Plain::Key { value: bytes, flags: value.flags }),
        }
    }

    /// Returns why writes keep no earlier values, or an empty text.
    pub(super) fn why_off(&self) -> &'static str {
        let server = &self.ctx.server;
        if !server.keeps_history {
            "history is turned off by variables.history_versions or variables.history_time"
        } else if !server.keeps_history_of(self.history.store) {
            "the history of keys is turned off by consul.history"
        } else if server.history_versions <= 1 {
            "history keeps no earlier items, because variables.history_versions is 1"
        } else if self.has_keys() && !self.history.records_losses() && self.history.live_index() != Index(0) {
            "the history of keys begins once all servers have been upgraded"
        } else {
            ""
        }
    }
}
