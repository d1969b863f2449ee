//! Changes to the tables of Consul's policies, roles and tokens.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::Token;
use crate::state::acl::consul::ConsulRules;
use crate::state::acl::tokens::{AclTables, changed};
use crate::state::secret::conversion::Conversion;
use crate::state::secret::copies::Holder;
use crate::state::table::EntryPosition;
use crate::state::watch::WatchKey;
use crate::state::{Applied, refused};
use crate::wire::body::acl::AclToken;
use crate::wire::body::consul_acl::{
    ANONYMOUS_ACCESSOR, ConsulAclChanges, ConsulAuthMethod, ConsulPolicy, ConsulRole, ConsulToken, JwtKey,
    MANAGEMENT_POLICY_ID,
};
use crate::wire::body::node::go_time;
use crate::wire::class::with_status;

use super::{ConsulTables, Names, PolicyRow, RoleRow, TokenRow, identity_rules, no_method};

/// Maximum length of the part of a token's description that its view has in its name, in characters.
const NAME_CHARS_MAX: usize = 128;

impl ConsulTables {
    /// Adds or replaces a policy. The views of its tokens may then be out of date.
    pub(super) fn put_policy(&mut self, index: Index, body: ConsulPolicy) {
        self.remove_policy(index, &body.id);
        self.policy_names.0.insert(Names::key(&body.name, &body.id));
        let rules = ConsulRules::parse(&body.rules).ok().map(Arc::new);
        self.policies.put(index, body.id.as_str().into(), Arc::new(PolicyRow { body, rules }));
    }

    pub(super) fn remove_policy(&mut self, index: Index, id: &str) {
        if let Some(old) = self.policies.remove(index, id) {
            self.policy_names.0.remove(&Names::key(&old.body.name, id));
        }
    }

    /// Adds or replaces a role. The views of its tokens may then be out of date.
    pub(super) fn put_role(&mut self, index: Index, body: ConsulRole) {
        self.remove_role(index, &body.id);
        self.role_names.0.insert(Names::key(&body.name, &body.id));
        let identities = identity_rules(&body.service_identities, &body.node_identities, &body.templates);
        self.roles.put(index, body.id.as_str().into(), Arc::new(RoleRow { body, identities }));
    }

    pub(super) fn remove_role(&mut self, index: Index, id: &str) {
        if let Some(old) = self.roles.remove(index, id) {
            self.role_names.0.remove(&Names::key(&old.body.name, id));
        }
    }

    pub(super) fn put_token(&mut self, index: Index, body: ConsulToken) {
        self.remove_token(index, &body.accessor_id);
        let accessor: Arc<str> = body.accessor_id.as_str().into();
        let identities = identity_rules(&body.service_identities, &body.node_identities, &body.templates);
        let row = TokenRow { view: Arc::new(self.view_of(&body)), body, identities };
        if !row.is_anonymous() {
            self.secrets.add(&row.body.secret_id, &accessor);
            self.expirations.extend(row.view.expires_unix_nanos.map(|at| (at, Arc::clone(&accessor))));
        }
        self.auth.count(&row.body, true);
        self.tokens.put(index, accessor, Arc::new(row));
    }

    pub(super) fn remove_token(&mut self, index: Index, accessor_id: &str) {
        if let Some(old) = self.tokens.remove(index, accessor_id) {
            self.auth.count(&old.body, false);
            self.secrets.remove(&old.body.secret_id, accessor_id);
            self.expirations.remove(&(old.body.expires_unix_nanos, Arc::from(accessor_id)));
        }
    }

    pub(super) fn view_of(&self, token: &ConsulToken) -> Token {
        let ids = self.effective_policy_ids(token);
        let is_management = ids.contains(MANAGEMENT_POLICY_ID) && !ids.iter().any(|id| self.restricts(id));
        let expires_unix_nanos = Some(token.expires_unix_nanos).filter(|at| *at != 0);
        let body = AclToken {
            accessor_id: token.accessor_id.clone(),
            secret_id: token.secret_id.clone(),
            name: format!("Consul: {:.NAME_CHARS_MAX$}", token.description).trim_end_matches([':', ' ']).to_owned(),
            kind: if is_management { "management" } else { "client" }.to_owned(),
            create_time: go_time(token.created_unix_nanos),
            expiration_time: expires_unix_nanos.map(go_time),
            create_index: token.create_index,
            modify_index: token.modify_index,
            ..AclToken::default()
        };
        Token { body, expires_unix_nanos }
    }

    /// Brings all views up to date with their tokens, roles and policies.
    pub(super) fn refresh_views(&mut self) {
        let tables = self.clone();
        self.tokens.rewrite(|_, token| {
            let view = tables.view_of(&token.body);
            (view != *token.view).then(|| TokenRow { view: Arc::new(view), ..token.clone() })
        });
    }

    /// Replaces the secrets of tokens with digests.
    pub(in crate::state::acl) fn convert_secrets(&mut self, conversion: &mut Conversion) {
        self.tokens.rewrite(|accessor, token| {
            let stored = (!token.is_anonymous()).then_some(&token.body.secret_id)?;
            let secret_id = conversion.digest(stored, Some(Holder::Token(accessor)))?;
            Some(TokenRow { body: ConsulToken { secret_id, ..token.body.clone() }, ..token.clone() })
        });
        self.refresh_views();
    }

    /// Whether a policy keeps its tokens from being management tokens. Views are the same on all servers, so a limit to
    /// datacenters counts only once an import has named the datacenter.
    fn restricts(&self, policy_id: &str) -> bool {
        self.policy(policy_id).is_some_and(|PolicyRow { body, rules }| {
            let applies = self.datacenter.is_empty()
                || body.datacenters.is_empty()
                || body.datacenters.contains(&self.datacenter);
            applies && rules.as_ref().is_none_or(|rules| rules.restricts_management())
        })
    }

    /// Returns whether a role has the built-in policy, and whether it has one that restricts.
    pub(crate) fn effect_on_views(&self, role_id: &str) -> (bool, bool) {
        let ids = || self.role(role_id).into_iter().flat_map(|role| &role.body.policies).map(|link| link.id.as_str());
        (ids().any(|id| id == MANAGEMENT_POLICY_ID), ids().any(|id| self.restricts(id)))
    }

    /// Returns the keys of the tokens, policies and roles that these changes are about to write or delete.
    fn keys_changed_by(&self, changes: &ConsulAclChanges) -> Vec<WatchKey> {
        let of_methods = changes.deleted_methods.iter().flat_map(|name| self.tokens_of_method(name));
        let tokens = changes.tokens.iter().chain(of_methods).map(|it| &it.accessor_id).chain(&changes.deleted_tokens);
        let policies = changes.policies.iter().map(|it| &it.id).chain(&changes.deleted_policies);
        let roles = changes.roles.iter().map(|it| &it.id).chain(&changes.deleted_roles);
        let of_links = policies.map(|id| WatchKey::policy(id)).chain(roles.map(|id| WatchKey::role(id)));
        tokens.map(|id| WatchKey::token(id)).chain(of_links).collect()
    }

    /// Names the datacenter by which limits are judged. That may change the permissions of every token.
    fn set_datacenter(&mut self, index: Index, datacenter: &str) {
        datacenter.clone_into(&mut self.datacenter);
        self.tokens.rewrite(|_, token| {
            Some(TokenRow { body: ConsulToken { modify_index: index.0, ..token.body.clone() }, ..token.clone() })
        });
        self.refresh_views();
    }
}

impl AclTables {
    /// Gives a token of either kind another digest, and changes no index.
    pub(in crate::state) fn replace_digest(&mut self, accessor_id: &str, digest: &str) {
        let secret_id = digest.to_owned();
        if let Some(token) = self.tokens.row(accessor_id) {
            let token = Token { body: AclToken { secret_id, ..token.body.clone() }, ..**token };
            self.put_token(self.tokens.index(), Arc::new(token));
        } else if let Some(token) = self.consul.tokens.row(accessor_id) {
            let token = ConsulToken { secret_id, ..token.body.clone() };
            self.consul.put_token(self.consul.tokens.index(), token);
        }
    }

    /// Applies `ConsulAclWrite`.
    pub(in crate::state) fn write_consul(
        &mut self,
        at: EntryPosition,
        changes: &ConsulAclChanges,
        must_exist: Option<bool>,
    ) -> Applied {
        let mut next = self.clone();
        next.consul = self.consul.or_built_in().clone();
        match next.change_consul(at.index, changes, must_exist).and_then(|()| next.check_unique(changes)) {
            Ok(()) => {
                let has_moved = next.consul.datacenter != self.consul.datacenter;
                let mut names = self.consul.keys_changed_by(changes);
                if has_moved {
                    names.extend(next.keys_of_all_tokens());
                }
                *self = next;
                changed(names, Vec::new())
            }
            Err(why) => refused(with_status(400, why)),
        }
    }

    /// Applies `ConsulAuthWrite`.
    pub(in crate::state) fn write_consul_auth(
        &mut self,
        at: EntryPosition,
        changes: &ConsulAclChanges,
        must_exist: Option<bool>,
    ) -> Applied {
        let applied = self.write_consul(at, changes, must_exist);
        if !applied.result.is_refusal() {
            self.consul.auth.methods.touch(at.index);
        }
        applied
    }

    /// Applies `ConsulKeysSet`.
    pub(in crate::state) fn set_keys(
        &mut self,
        at: EntryPosition,
        name: &str,
        method_index: u64,
        keys: &[JwtKey],
    ) -> Applied {
        if let Some(method) = self.consul.method(name).filter(|known| known.modify_index == method_index) {
            self.consul.auth.put_method(at.index, ConsulAuthMethod { keys: keys.to_vec(), ..method.clone() });
        }
        Applied::default()
    }

    /// Applies `ConsulLogin`.
    pub(in crate::state) fn log_in(&mut self, at: EntryPosition, token: &ConsulToken, method_index: u64) -> Applied {
        if self.consul.method(&token.auth_method).is_none_or(|method| method.create_index > method_index) {
            return refused(with_status(403, no_method(&token.auth_method)));
        }
        let changes = ConsulAclChanges { tokens: vec![token.clone()], ..ConsulAclChanges::default() };
        let applied = self.write_consul_auth(at, &changes, Some(false));
        if applied.result.is_refusal() {
            return applied;
        }
        // A new token changes nobody's permissions.
        Applied { touched: [WatchKey::logins()].into(), ..applied }
    }

    fn remove_consul_token(&mut self, index: Index, accessor_id: &str) {
        if self.consul.view(accessor_id).is_some() {
            self.consul.remove_token(index, accessor_id);
            self.one_time.remove(index, accessor_id);
        }
    }

    /// Records the objects that these changes are about to delete.
    fn note_deletions(&mut self, index: Index, changes: &ConsulAclChanges) {
        let AclTables { consul, deletions, .. } = self;
        changes.deleted_tokens.iter().filter_map(|id| consul.token(id)).for_each(|it| deletions.note(index, it));
        changes.deleted_policies.iter().filter_map(|id| consul.policy(id)).for_each(|it| deletions.note(index, it));
        changes.deleted_roles.iter().filter_map(|id| consul.role(id)).for_each(|it| deletions.note(index, it));
        changes.deleted_methods.iter().filter_map(|name| consul.method(name)).for_each(|it| deletions.note(index, it));
        let rules = changes.deleted_binding_rules.iter().filter_map(|id| consul.binding_rule(id));
        rules.for_each(|it| deletions.note(index, it));
        // A token that gets another secret ends its old one.
        for token in changes.tokens.iter().filter(|token| !token.secret_id.is_empty()) {
            if let Some(known) = consul.token(&token.accessor_id).filter(|it| it.body.secret_id != token.secret_id) {
                deletions.note(index, known);
            }
        }
    }

    fn change_consul(
        &mut self,
        index: Index,
        changes: &ConsulAclChanges,
        must_exist: Option<bool>,
    ) -> Result<(), String> {
        if changes.deleted_policies.iter().any(|id| id == MANAGEMENT_POLICY_ID) {
            return Err("Delete operation not permitted on the builtin global-management policy".to_owned());
        }
        if changes.deleted_tokens.iter().any(|id| id == ANONYMOUS_ACCESSOR) {
            return Err("Delete operation not permitted on the anonymous token".to_owned());
        }
        // Returns the CreateIndex and the ModifyIndex of a stored object.
        let indexes = |kind: &str, created: Option<u64>| match (must_exist, created) {
            (Some(true), None) => Err(format!("Cannot find the {kind} to update")),
            (Some(false), Some(_)) => Err(format!("Invalid {kind}: its ID is already in use")),
            _ => Ok((created.unwrap_or(index.0), index.0)),
        };
        let before = self.consul.clone();
        self.note_deletions(index, changes);
        changes.deleted_tokens.iter().for_each(|id| self.remove_consul_token(index, id));
        for token in changes.deleted_methods.iter().flat_map(|name| before.tokens_of_method(name)) {
            self.remove_consul_token(index, &token.accessor_id);
        }
        let tables = &mut self.consul;
        tables.change_auth(index, changes, indexes)?;
        changes.deleted_roles.iter().for_each(|id| tables.remove_role(index, id));
        changes.deleted_policies.iter().for_each(|id| tables.remove_policy(index, id));
        for policy in &changes.policies {
            let known = tables.policy(&policy.id).map(|known| &known.body);
            let (create_index, modify_index) = indexes("policy", known.map(|known| known.create_index))?;
            let mut policy = ConsulPolicy { create_index, modify_index, ..policy.clone() };
            if let Some(built_in) = known.filter(|known| known.id == MANAGEMENT_POLICY_ID) {
                (policy.rules, policy.datacenters) = (built_in.rules.clone(), Vec::new());
            }
            tables.put_policy(index, policy);
        }
        for role in &changes.roles {
            let (create_index, modify_index) = indexes("role", tables.role(&role.id).map(|it| it.body.create_index))?;
            tables.put_role(index, ConsulRole { create_index, modify_index, ..role.clone() });
        }
        for token in &changes.tokens {
            let known = tables.token(&token.accessor_id).map(|known| &known.body);
            let (create_index, modify_index) = indexes("token", known.map(|known| known.create_index))?;
            let mut token = ConsulToken { create_index, modify_index, ttl_nanos: 0, ..token.clone() };
            if token.accessor_id == ANONYMOUS_ACCESSOR {
                (token.secret_id, token.expires_unix_nanos) = (String::new(), 0);
            } else if token.secret_id.is_empty() {
                token.secret_id.clone_from(&known.ok_or("Invalid token: it has no secret")?.secret_id);
            }
            tables.put_token(index, token);
        }
        let mut role_ids = changes.deleted_roles.iter().chain(changes.roles.iter().map(|role| &role.id));
        let mut policy_ids = changes.deleted_policies.iter().chain(changes.policies.iter().map(|policy| &policy.id));
        if role_ids.any(|id| before.effect_on_views(id) != tables.effect_on_views(id))
            || policy_ids.any(|id| before.restricts(id) != tables.restricts(id))
        {
            tables.refresh_views();
        }
        if !changes.datacenter.is_empty() && changes.datacenter != tables.datacenter {
            tables.set_datacenter(index, &changes.datacenter);
        }
        tables.tokens.touch(index);
        Ok(())
    }

    /// Checks the names, accessors and secrets of the stored objects. It runs last, so that a write can exchange two.
    fn check_unique(&self, changes: &ConsulAclChanges) -> Result<(), String> {
        let tables = &self.consul;
        if let Some(policy) = changes.policies.iter().find(|it| tables.policy_names.ids(&it.name).count() > 1) {
            return Err(format!("Invalid Policy: A Policy with Name {:?} already exists", policy.name));
        }
        if let Some(role) = changes.roles.iter().find(|it| tables.role_names.ids(&it.name).count() > 1) {
            return Err(format!("Invalid Role: A Role with Name {:?} already exists", role.name));
        }
        for token in changes.tokens.iter().filter_map(|token| tables.view(&token.accessor_id)) {
            let AclToken { accessor_id, secret_id, .. } = &token.body;
            if self.tokens.row(accessor_id).is_some() {
                return Err(format!("Invalid Token: AccessorID {accessor_id} is already in use"));
            }
            if tables.secrets.candidates(secret_id).len() + self.secrets.candidates(secret_id).len() > 1 {
                return Err(format!("Invalid Token: the SecretID of {accessor_id} is already in use"));
            }
        }
        Ok(())
    }
}
