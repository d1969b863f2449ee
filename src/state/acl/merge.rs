//! Merges the ACLs of a rebuilt cluster with those of a later snapshot of the cluster from which it was rebuilt.
//!
//! Both descend from the snapshot that was restored first, and their indexes tell what each has changed since. A deletion
//! on either side wins. Where both have changed an object, or have given its name or secret to another, the rebuilt
//! cluster wins.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::hashes;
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

impl<T> Changes<T> {
    /// Compares the tables. `indexes` returns the CreateIndex and the ModifyIndex of a row.
    pub(super) fn of(own: &Table<T>, later: &Table<T>, rebuild: &Rebuild, indexes: fn(&T) -> (u64, u64)) -> Changes<T> {
        let was_brought = |row: &T| indexes(row).0 <= rebuild.acl_index;
        let is_unchanged = |row: &T| indexes(row).1 <= rebuild.first_index || indexes(row).1 == rebuild.last_index;
        let goes = |key: &str, row: &T| if later.row(key).is_some() { is_unchanged(row) } else { was_brought(row) };
        let comes = |key: &str, row: &T| own.row(key).map_or_else(|| !was_brought(row), |own| is_unchanged(own));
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
    pub(in crate::state) fn merge(&mut self, later: &AclTables, rebuild: &Rebuild, index: Index) {
        let policies =
            Changes::of(&self.policies, &later.policies, rebuild, |it| (it.body.create_index, it.body.modify_index));
        if later.is_migrated() {
            self.migrate_policies(index);
            self.migration = later.migration.clone();
        }
        policies.removed.iter().for_each(|name| _ = self.policies.remove(index, name));
        policies.added.into_iter().for_each(|policy| self.put_policy(index, policy));

        let roles = Changes::of(&self.roles, &later.roles, rebuild, |role| (role.create_index, role.modify_index));
        roles.removed.iter().for_each(|id| _ = self.remove_role(index, id));
        roles.added.iter().for_each(|role| self.add_role(index, role));

        let tokens =
            Changes::of(&self.tokens, &later.tokens, rebuild, |it| (it.body.create_index, it.body.modify_index));
        tokens.removed.iter().for_each(|accessor_id| _ = self.remove_token(index, accessor_id));
        self.merge_consul(&later.consul, rebuild, index);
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
