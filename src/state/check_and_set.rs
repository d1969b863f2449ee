//! Check-and-set of a policy, a role or a namespace. The index is compared when the entry is applied, so of two writers
//! that read the same version only one succeeds.

use std::slice::from_ref;

use crate::state::table::EntryPosition;
use crate::state::{Applied, State, refused};
use crate::wire::entry::object::ObjectWrite;

impl State {
    /// Applies `write` if its object has the ModifyIndex `check_index`, or is absent and `check_index` is 0.
    pub(super) fn check_and_set(&mut self, at: EntryPosition, check_index: u64, write: &ObjectWrite) -> Applied {
        if let Some(why) = self.conflict(check_index, write) {
            return refused(format!("RPC Error:: 409,check-and-set conflict: {why}; nothing was changed"));
        }
        match write {
            ObjectWrite::PutPolicy(policy) => self.acl.upsert_policies(at, from_ref(&**policy)),
            ObjectWrite::DeletePolicy(name) => self.acl.delete_policies(at, from_ref(name)),
            ObjectWrite::PutRole(role) => self.acl.upsert_roles(at, from_ref(&**role)),
            ObjectWrite::DeleteRole(id) => self.acl.delete_roles(at, from_ref(id)),
            ObjectWrite::PutNamespace(namespace) => self.namespaces.upsert(at, from_ref(&**namespace)),
            ObjectWrite::DeleteNamespace(name) => self.delete_namespaces(at, from_ref(name)),
        }
    }

    /// Returns the reason why the object of `write` does not match `check_index`, if it does not.
    fn conflict(&self, check_index: u64, write: &ObjectWrite) -> Option<String> {
        let of_policy = |name: &str| self.policy(name).map(|policy| policy.body.modify_index);
        let of_role = |id: &str| self.role(id).map(|role| role.modify_index);
        let of_namespace = |name: &str| self.namespace(name).map(|namespace| namespace.modify_index);
        let (kind, name, current) = match write {
            ObjectWrite::PutPolicy(policy) => ("policy", &policy.name, of_policy(&policy.name)),
            ObjectWrite::DeletePolicy(name) => ("policy", name, of_policy(name)),
            // A new role has a new ID, so it can only collide by its name.
            ObjectWrite::PutRole(role) if check_index == 0 && self.role(&role.id).is_none() => {
                ("role", &role.name, self.role_by_name(&role.name).map(|other| other.modify_index))
            }
            ObjectWrite::PutRole(role) => ("role", &role.name, of_role(&role.id)),
            ObjectWrite::DeleteRole(id) => ("role", id, of_role(id)),
            ObjectWrite::PutNamespace(namespace) => ("namespace", &namespace.name, of_namespace(&namespace.name)),
            ObjectWrite::DeleteNamespace(name) => ("namespace", name, of_namespace(name)),
        };
        match (check_index, current) {
            (0, None) => None,
            (0, Some(index)) => Some(format!("{kind} {name} already exists, with ModifyIndex {index}")),
            (_, None) => Some(format!("{kind} {name} does not exist")),
            (_, Some(index)) if index == check_index => None,
            (_, Some(index)) => Some(format!("{kind} {name} has ModifyIndex {index}, not {check_index}")),
        }
    }
}
