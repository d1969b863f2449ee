//! The leader task that migrates the stored policies once all members support that, so that only `keys` blocks cover
//! Consul's keys. A cluster without policies waits until it gets the first.

use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// The progress of the migration.
#[derive(Debug, Default)]
pub(super) struct PolicyMigration {
    is_in_flight: bool,
}

impl PolicyMigration {
    /// Proposes the migration if it is due. A proposal that fails, as while a member lacks the command, is repeated
    /// after the next entry. The leader writes one when a member has been upgraded.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        let is_due = at.state.variables_cover_keys() && at.leads() && at.state.has_policies();
        if is_due && !std::mem::replace(&mut self.is_in_flight, true) {
            if at.state.migration_may_grant_history() {
                let begin = Command::KvHistoryTrim { bytes_max: u64::MAX };
                actions.push_back(TaskAction::Propose(begin, WritePurpose::PolicyMigration));
            }
            actions.push_back(TaskAction::Propose(Command::AclMigratePolicies, WritePurpose::PolicyMigration));
        }
    }

    pub(super) fn on_settled(&mut self) {
        self.is_in_flight = false;
    }
}
