//! Merges the ACLs of a rebuilt cluster with those of a later snapshot of the cluster from which it was rebuilt.
//!
//! Both descend from the snapshot that was restored first, and their indexes tell what each has changed since. A deletion
//! on either side wins, also of an object that was made again after the rebuild. Where both have changed an object, or
//! have given its name or secret to another, the rebuilt cluster wins.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::deletions::{AclObject, Deletions};
use crate::state::acl::hashes;
use crate::state::acl::migration::Rewrite;
use crate::state::acl::tokens::AclTables;
use crate::state::restore::rebuilds::Rebuild;
use crate::state::table::Table;
use crate::wire::body::acl::AclRole;

/// The changes that a later snapshot makes to one table.
pub(super) struct Changes<T> {
    /// The keys of the rows that the snapshot deletes or replaces.
    pub(super) removed: Vec<Arc<str>>,
    /// The snapshot's rows that are to be added then.
    pub(super) added: Vec<Arc<T>>,
}

/// The rebuilt cluster's records of what has happened there.
#[derive(Clone, Copy)]
pub(super) struct Since<'a> {
    rebuild: &'a Rebuild,
    deletions: &'a Deletions,
}

impl<T: AclObject> Changes<T> {
    /// Compares the tables.
    pub(super) fn of(own: &Table<T>, later: &Table<T>, Since { rebuild, deletions }: Since<'_>) -> Changes<T> {
        let Rebuild { acl_index, first_index, last_index, .. } = *rebuild;
        let was_brought = |row: &T| row.indexes().0 <= acl_index;
        let is_unchanged = |row: &T| row.indexes().1 <= first_index || row.indexes().1 == last_index;
        let comes = |key: &str, row: &T| {
            let is_new = || !was_brought(row) && deletions.is_complete(first_index);
            own.row(key).map_or_else(is_new, |own| is_unchanged(own)) && !deletions.has(row, first_index)
        };
        let goes = |key: &str, row: &T| later.row(key).map_or_else(|| was_brought(row), |later| comes(key, later));
        Changes {
            removed: own.entries().filter(|(key, row)| goes(key, row)).map(|(key, _)| Arc::clone(key)).collect(),
            added: later.entries().filter(|(key, row)| comes(key, row)).map(|(_, row)| Arc::clone(row)).collect(),
        }
    }
}

/// Returns the name for an object whose own is taken. The ID fills it up to 128 bytes.
pub(super) fn other_name(name: &str, id: &str) -> String {
    format!("{name:.91}-{id}")
}

impl AclTables {
    /// Makes the changes of a `later` snapshot, whose rows have been marked with the `index` of its restore.
    pub(in crate::state) fn merge(&mut self, later: &AclTables, rebuild: &Rebuild, index: Index, rewrite: Rewrite) {
        let deletions = self.deletions.clone();
        let since = Since { rebuild, deletions: &deletions };
        self.deletions.join(&later.deletions);
        let policies = Changes::of(&self.policies, &later.policies, since);
        if later.is_migrated() {
            self.migrate_policies(index, rewrite);
            self.migration = later.migration.clone();
        }
        policies.removed.iter().for_each(|name| _ = self.policies.remove(index, name));
        policies.added.into_iter().for_each(|policy| self.put_policy(index, policy));

        let roles = Changes::of(&self.roles, &later.roles, since);
        roles.removed.iter().for_each(|id| _ = self.remove_role(index, id));
        roles.added.iter().for_each(|role| self.add_role(index, role));

        let tokens = Changes::of(&self.tokens, &later.tokens, since);
        tokens.removed.iter().for_each(|accessor_id| _ = self.remove_token(index, accessor_id));
        self.merge_consul(&later.consul, since, index);
        for token in tokens.added {
            if !self.has_token_like(&token.body.accessor_id, &token.body.secret_id) {
                self.put_token(index, token);
            }
        }
        self.bootstrap_index = self.bootstrap_index.max(later.bootstrap_index);
    }

    /// Adds a role of another state, under another name if its own is taken.
    pub(super) fn add_role(&mut self, index: Index, role: &AclRole) {
        let mut role = role.clone();
        if self.role_names.contains_key(role.name.as_str()) {
            role.name = other_name(&role.name, &role.id);
            role.hash = hashes::of_role(&role);
        }
        self.put_role(index, role);
    }
}
