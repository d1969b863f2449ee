//! Migrates the policies from the time when a `variables` block also covered Consul's keys.
//!
//! Until `AclMigratePolicies`, the state keeps that meaning. The command gives each policy the equivalent `keys` block.
//!
//! Where the history of keys has begun, that block lacks the capability `history`, which was meant for variables. The
//! leader begins it first if a policy has that capability.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::rules::{Rules, with_key_rules, with_key_rules_without_history};
use crate::state::acl::tokens::{AclTables, changed};
use crate::state::acl::{Policy, hashes};
use crate::state::events::{self, Event};
use crate::state::history::Store;
use crate::state::section::{Section, tag};
use crate::state::{Applied, State};
use crate::wire::body::acl::AclPolicy;
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::Msg;

/// The record of the migration.
#[derive(Clone, Debug, Default)]
pub(super) struct Migration {
    /// Index of the migration, or of the last restore since; 0 before it.
    index: Index,
    /// The policies that were rewritten at that index, for the servers' logs.
    names: Arc<Vec<String>>,
}

/// Returns the migrated text of a policy, or `None` if it needs no change.
pub(in crate::state) type Rewrite = fn(&Rules) -> Option<String>;

impl Policy {
    /// Returns this policy with the `keys` block that keeps its meaning, or `None` if it needs none.
    fn migrated(&self, index: Index, rewrite: Rewrite) -> Option<Arc<Policy>> {
        let mut body = AclPolicy { rules: rewrite(&self.rules)?, modify_index: index.0, ..self.body.clone() };
        body.hash = hashes::of_policy(&body);
        Some(Arc::new(Policy::new(body)))
    }
}

impl AclTables {
    pub(super) fn is_migrated(&self) -> bool {
        self.migration.index != Index(0)
    }

    /// Applies `AclMigratePolicies`. A repetition changes nothing, because it would open keys to newer policies.
    pub(in crate::state) fn migrate_policies(&mut self, index: Index, rewrite: Rewrite) -> Applied {
        if self.is_migrated() {
            return Applied::default();
        }
        let rewritten: Vec<_> = self.policies.rows().filter_map(|policy| policy.migrated(index, rewrite)).collect();
        let names = Arc::new(rewritten.iter().map(|policy| policy.body.name.clone()).collect());
        self.migration = Migration { index, names };
        let events = rewritten.iter().map(|policy| Event::of_policy(events::ACL_POLICY_UPSERTED, policy)).collect();
        rewritten.into_iter().for_each(|policy| self.put_policy(index, policy));
        changed(self.keys_of_all_tokens(), events)
    }

    /// Returns a policy of the `source` state in the form in which it has the same meaning in these tables.
    pub(super) fn adopted(&self, source: &State, policy: &Arc<Policy>, index: Index) -> Arc<Policy> {
        let is_older = self.is_migrated() && source.variables_cover_keys();
        let migrated = is_older.then(|| policy.migrated(index, source.policy_rewrite()));
        migrated.flatten().unwrap_or_else(|| Arc::clone(policy))
    }
}

impl State {
    /// Whether `variables` blocks still cover Consul's keys, because the policies have not been migrated.
    pub(crate) fn variables_cover_keys(&self) -> bool {
        !self.acl.is_migrated()
    }

    /// Whether a migration now might let a `variables` block grant the earlier values of keys.
    pub(crate) fn migration_may_grant_history(&self) -> bool {
        self.variables_cover_keys()
            && !self.history(Store::Keys).records_losses()
            && self.acl.policies.rows().any(|policy| policy.body.rules.contains("history"))
    }

    /// Returns the way in which this state migrates policies.
    pub(in crate::state) fn policy_rewrite(&self) -> Rewrite {
        if self.history(Store::Keys).records_losses() { with_key_rules_without_history } else { with_key_rules }
    }

    /// Returns the index of the migration, or of the last restore since, and the policies that were rewritten then.
    pub(crate) fn policy_migration(&self) -> (Index, &[String]) {
        (self.acl.migration.index, &self.acl.migration.names)
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::POLICY_MIGRATION,
    name: "migration of policies",
    introduced_with: Some(CommandTag::AclMigratePolicies),
    index: |state| state.acl.migration.index,
    rows: |state| Box::new(state.acl.migration.names.iter().map(Msg::to_bytes)),
    restore_row: |state, d| {
        Arc::make_mut(&mut state.acl.migration.names).push(String::decode(d)?);
        Ok(())
    },
    restore_index: |state, index| state.acl.migration.index = index,
    // This precedes `on_restore`, in which enrolments add policies of the current state.
    reconcile: |restored, current, restore| {
        restored.acl.migration.names = Arc::default();
        if current.acl.is_migrated() {
            restored.acl.migrate_policies(restore.at.index, current.policy_rewrite());
        }
    },
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.acl.migration.index = most,
    listed_rows: |_| 0,
    nomad_rows: None,
};
