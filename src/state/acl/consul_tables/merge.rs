//! The part of [`AclTables::merge`] that concerns Consul's tables.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::merge::{Changes, Since, other_name};
use crate::state::acl::tokens::AclTables;

use super::ConsulTables;

impl AclTables {
    /// Whether a token of either kind has this accessor or this stored secret.
    pub(in crate::state::acl) fn has_token_like(&self, accessor_id: &str, secret: &str) -> bool {
        self.tokens.row(accessor_id).is_some()
            || self.consul.tokens.row(accessor_id).is_some()
            || [&self.secrets, &self.consul.secrets].iter().any(|secrets| !secrets.candidates(secret).is_empty())
    }

    pub(in crate::state::acl) fn merge_consul(&mut self, later: &ConsulTables, since: Since<'_>, index: Index) {
        if later.index() == Index(0) {
            return;
        }
        let own = self.consul.or_built_in().clone();
        let mut tables = own.clone();
        if tables.datacenter.is_empty() {
            tables.datacenter.clone_from(&later.datacenter);
        }
        tables.merge_policies_and_roles(later, since, index);

        let methods = Changes::of(&own.auth.methods, &later.auth.methods, since);
        methods.removed.iter().for_each(|name| _ = tables.auth.methods.remove(index, name));
        methods.added.into_iter().for_each(|method| tables.auth.put_method(index, Arc::unwrap_or_clone(method)));
        tables.auth.methods.touch(later.auth.methods.index());
        // Rules and logins end with their method, even if another one has taken its name.
        let merged = tables.clone();
        let lasts = |side: &ConsulTables, method: &str| {
            let [created, now] = [side, &merged].map(|tables| tables.method(method).map(|it| it.create_index));
            method.is_empty() || (now.is_some() && now == created)
        };

        let rules = Changes::of(&own.auth.rules, &later.auth.rules, since);
        let ended = own.auth.rules.entries().filter(|(_, rule)| !lasts(&own, &rule.auth_method)).map(|(id, _)| id);
        rules.removed.iter().chain(ended).for_each(|id| _ = tables.auth.rules.remove(index, id));
        for rule in rules.added.into_iter().filter(|rule| lasts(later, &rule.auth_method)) {
            tables.auth.put_rule(index, Arc::unwrap_or_clone(rule));
        }

        let tokens = Changes::of(&own.tokens, &later.tokens, since);
        let ended = own.tokens.entries().filter(|(_, it)| !lasts(&own, &it.body.auth_method)).map(|(id, _)| id);
        tokens.removed.iter().chain(ended).for_each(|accessor_id| tables.remove_token(index, accessor_id));
        self.consul = tables;
        for token in tokens.added.iter().map(|token| &token.body) {
            if lasts(later, &token.auth_method) && !self.has_token_like(&token.accessor_id, &token.secret_id) {
                self.consul.put_token(index, token.clone());
            }
        }
        self.consul.refresh_views();
    }
}

impl ConsulTables {
    fn merge_policies_and_roles(&mut self, later: &ConsulTables, since: Since<'_>, index: Index) {
        let policies = Changes::of(&self.policies, &later.policies, since);
        policies.removed.iter().for_each(|id| self.remove_policy(index, id));
        for mut policy in policies.added.iter().map(|policy| policy.body.clone()) {
            if self.policy_by_name(&policy.name).is_some() {
                policy.name = other_name(&policy.name, &policy.id);
            }
            self.put_policy(index, policy);
        }
        let roles = Changes::of(&self.roles, &later.roles, since);
        roles.removed.iter().for_each(|id| self.remove_role(index, id));
        for mut role in roles.added.iter().map(|role| role.body.clone()) {
            if self.role_by_name(&role.name).is_some() {
                role.name = other_name(&role.name, &role.id);
            }
            self.put_role(index, role);
        }
    }
}
