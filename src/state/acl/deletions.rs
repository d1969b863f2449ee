//! The record of the policies, roles, tokens, auth methods and binding rules that a rebuilt cluster has deleted.
//!
//! A later snapshot of the lost cluster must not bring them back. Indexes show only the deletion of an object that the
//! rebuild had brought, and not of one that was made again with the name, ID or secret that it had in the lost cluster.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::consul_tables::{PolicyRow, RoleRow, TokenRow};
use crate::state::acl::{Policy, Token};
use crate::state::secret::key_of;
use crate::state::section::{Section, fields, tag};
use crate::state::table::Table;
use crate::wire::body::acl::AclRole;
use crate::wire::body::consul_acl::{ConsulAuthMethod, ConsulBindingRule};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Msg, owned};

/// Maximum number of marks, of which a deletion leaves up to two. Another value needs a new command.
const MARKS_MAX: usize = 32_768;
/// The mark that replaces all others when there are too many. Every object counts as deleted at its index.
const ANY: &str = "";

/// A row of one of the tables of ACLs.
pub(super) trait AclObject {
    /// Returns the CreateIndex and the ModifyIndex.
    fn indexes(&self) -> (u64, u64);
    /// Returns the texts by which the object is recognized in another cluster.
    fn marks(&self) -> Vec<String>;
}

/// The index of the last deletion by mark. The table's index is 0 until `AclDeletionsRecord`.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct Deletions(Table<u64>);

impl Deletions {
    /// Applies `AclDeletionsRecord`.
    pub(in crate::state) fn start(&mut self, index: Index) {
        self.0.touch(index);
    }

    /// Records that the entry at `index` deletes an object, once the record has been started.
    pub(super) fn note(&mut self, index: Index, object: &impl AclObject) {
        if self.0.index() != Index(0) {
            object.marks().into_iter().for_each(|mark| self.put(index, mark.into(), index.0));
        }
    }

    /// Adds the deletions of another state.
    pub(super) fn join(&mut self, other: &Deletions) {
        let index = other.0.index();
        self.0.touch(index);
        other.0.entries().for_each(|(mark, deleted)| self.put(index, Arc::clone(mark), **deleted));
    }

    fn put(&mut self, index: Index, mark: Arc<str>, deleted: u64) {
        let deleted = deleted.max(self.index_of(&mark));
        self.0.put(index, mark, Arc::new(deleted));
        if self.0.len() > MARKS_MAX {
            let full = std::mem::take(&mut self.0);
            self.0.put(full.index(), ANY.into(), full.rows().max().cloned().unwrap_or_default());
        }
    }

    fn index_of(&self, mark: &str) -> u64 {
        self.0.row(mark).map_or(0, |deleted| **deleted)
    }

    /// Whether the record has a deletion of this object after the index `since`.
    pub(super) fn has(&self, object: &impl AclObject, since: u64) -> bool {
        object.marks().iter().any(|mark| self.index_of(mark) > since)
    }

    /// Whether the record has every deletion after the index `since`.
    pub(super) fn is_complete(&self, since: u64) -> bool {
        self.index_of(ANY) <= since
    }
}

impl AclObject for Token {
    fn indexes(&self) -> (u64, u64) {
        (self.body.create_index, self.body.modify_index)
    }

    fn marks(&self) -> Vec<String> {
        vec![format!("token {}", self.body.accessor_id), format!("secret {:032x}", key_of(&self.body.secret_id))]
    }
}

impl AclObject for TokenRow {
    fn indexes(&self) -> (u64, u64) {
        self.view.indexes()
    }

    /// Nobody chooses the accessor or the secret of a login.
    fn marks(&self) -> Vec<String> {
        if self.body.auth_method.is_empty() { self.view.marks() } else { Vec::new() }
    }
}

impl AclObject for Policy {
    fn indexes(&self) -> (u64, u64) {
        (self.body.create_index, self.body.modify_index)
    }

    fn marks(&self) -> Vec<String> {
        vec![format!("policy {}", self.body.name)]
    }
}

impl AclObject for PolicyRow {
    fn indexes(&self) -> (u64, u64) {
        (self.body.create_index, self.body.modify_index)
    }

    fn marks(&self) -> Vec<String> {
        vec![format!("id {}", self.body.id), format!("consul-policy {}", self.body.name.to_ascii_lowercase())]
    }
}

impl AclObject for AclRole {
    fn indexes(&self) -> (u64, u64) {
        (self.create_index, self.modify_index)
    }

    fn marks(&self) -> Vec<String> {
        vec![format!("id {}", self.id), format!("role {}", self.name)]
    }
}

impl AclObject for RoleRow {
    fn indexes(&self) -> (u64, u64) {
        (self.body.create_index, self.body.modify_index)
    }

    fn marks(&self) -> Vec<String> {
        vec![format!("id {}", self.body.id), format!("consul-role {}", self.body.name.to_ascii_lowercase())]
    }
}

impl AclObject for ConsulAuthMethod {
    fn indexes(&self) -> (u64, u64) {
        (self.create_index, self.modify_index)
    }

    fn marks(&self) -> Vec<String> {
        vec![format!("method {}", self.name.to_ascii_lowercase())]
    }
}

impl AclObject for ConsulBindingRule {
    fn indexes(&self) -> (u64, u64) {
        (self.create_index, self.modify_index)
    }

    fn marks(&self) -> Vec<String> {
        vec![format!("id {}", self.id)]
    }
}

/// Archives have this section, so that a cluster which is rebuilt again knows the deletions of the earlier ones.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::ACL_DELETIONS,
    name: "deletions of ACLs",
    introduced_with: Some(CommandTag::AclDeletionsRecord),
    index: |state| state.acl.deletions.0.index(),
    rows: |state| {
        Box::new(state.acl.deletions.0.entries().map(|(mark, deleted)| {
            owned(|e| {
                e.array(2);
                e.str(mark);
                e.u64(**deleted);
            })
        }))
    },
    restore_row: |state, d| {
        let disorder = d.error("deletions of ACLs are out of order");
        let (mark, deleted) = fields(d, 2, |d| Ok((String::decode(d)?, d.u64()?)))?;
        let table = &mut state.acl.deletions.0;
        if table.last().is_some_and(|(last, _)| **last >= *mark) {
            return Err(disorder);
        }
        table.put(Index(0), mark.into(), Arc::new(deleted));
        Ok(())
    },
    restore_index: |state, index| state.acl.deletions.0.touch(index),
    reconcile: |_, _, _| {},
    on_restore: |restored, current, _| restored.acl.deletions.join(&current.acl.deletions),
    lower_indexes: |state, most| state.acl.deletions.0.lower(most, |deleted| (*deleted > most.0).then_some(most.0)),
    listed_rows: |_| 0,
    nomad_rows: None,
};
