//! The vital changes, which a rebuild from a backup must not undo: revocations, joins, and rotations of keys.
//!
//! Only the schedule of backups reads their index. It is in no snapshot, and so may differ between servers.

use crate::base::id::Index;
use crate::state::State;
use crate::state::table::EntryPosition;
use crate::wire::entry::Command;
use crate::wire::entry::consul_acl::ConsulAclChanges;
use crate::wire::entry::object::ObjectWrite;

/// Time before its end from which a token counts as expired, in nanoseconds. Entries are not dated exactly.
const EXPIRY_MARGIN_NANOS: i64 = 10_000_000_000;

impl State {
    /// Returns the index of the last vital change. A state that was read from a snapshot may give a later one.
    pub(crate) fn vital_index(&self) -> Index {
        let of_ca = Index(self.authorities().map_or(0, |present| present.generation));
        let of_keys = self.signing_keys_index().max(self.recovery.index).max(self.conversion_index());
        self.access_changed_at().max(of_keys).max(of_ca)
    }

    /// Returns the index of the last command that [`State::changes_access`], or of the last restore.
    pub(super) fn access_changed_at(&self) -> Index {
        self.access_index.unwrap_or_else(|| {
            let of_acls = self.all_tokens_index().max(self.policies_index()).max(self.roles_index());
            of_acls.max(self.enrolments_index()).max(self.sites_index())
        })
    }

    /// Whether a command that is about to be applied enrols somebody or may take permissions away. Logouts and expiries
    /// do not count.
    pub(super) fn changes_access(&self, at: EntryPosition, command: &Command) -> bool {
        match command {
            Command::Enrol { .. }
            | Command::EnrolReplacing { .. }
            | Command::ExpiringProfileEnrol { .. }
            | Command::MachineProfileEnrol { .. }
            | Command::EnrolmentTokenReplace { .. }
            | Command::EnrolmentRevoke { .. }
            | Command::JoinTokenRevoke { .. }
            | Command::MachinesGrant { .. }
            | Command::SiteGrant { .. }
            | Command::SitesEnd
            | Command::AclDeletePolicies { .. }
            | Command::AclDeleteRoles { .. }
            | Command::CheckAndSet { write: ObjectWrite::DeletePolicy(_) | ObjectWrite::DeleteRole(_), .. } => true,
            Command::CheckAndSet { write: ObjectWrite::PutPolicy(_) | ObjectWrite::PutRole(_), check_index } => {
                *check_index > 0
            }
            Command::SitesChange { change } => change.is_decision,
            Command::AclDeleteTokens { accessor_ids } => accessor_ids.iter().any(|id| self.is_lasting_token(at, id)),
            Command::AclUpsertTokens { tokens } => tokens.iter().any(|it| self.is_lasting_token(at, &it.accessor_id)),
            Command::AclUpsertPolicies { policies } => policies.iter().any(|it| self.policy(&it.name).is_some()),
            Command::AclWriteRoles { roles } => roles.iter().any(|it| self.role(&it.id).is_some()),
            Command::ConsulAclWrite { changes, .. }
            | Command::ConsulAuthWrite { changes, .. }
            | Command::ConsulProtectedWrite { changes, .. } => self.changes_consul_access(at, changes),
            _ => false,
        }
    }

    fn changes_consul_access(&self, at: EntryPosition, changes: &ConsulAclChanges) -> bool {
        let ConsulAclChanges { deleted_policies, deleted_roles, deleted_methods, deleted_binding_rules, .. } = changes;
        let mut tokens = changes.deleted_tokens.iter().chain(changes.tokens.iter().map(|it| &it.accessor_id));
        let known = self.consul_acl();
        [deleted_policies, deleted_roles, deleted_methods, deleted_binding_rules].iter().any(|ids| !ids.is_empty())
            || tokens.any(|id| self.is_lasting_token(at, id))
            || changes.policies.iter().any(|it| known.policy(&it.id).is_some())
            || changes.roles.iter().any(|it| known.role(&it.id).is_some())
            || changes.methods.iter().any(|it| known.method(&it.name).is_some())
            || changes.binding_rules.iter().any(|it| known.binding_rule(&it.id).is_some())
    }

    /// Whether a token exists, is not from a login, and has not expired.
    fn is_lasting_token(&self, at: EntryPosition, accessor_id: &str) -> bool {
        let date = at.date_unix_nanos.saturating_add(EXPIRY_MARGIN_NANOS);
        match self.consul_acl().token(accessor_id) {
            Some(token) => token.body.auth_method.is_empty() && !token.view.is_expired(date),
            None => self.token(accessor_id).is_some_and(|token| !token.is_expired(date)),
        }
    }

    /// Whether the state has nothing that a person has stored, apart from a first token.
    pub(crate) fn is_blank(&self) -> bool {
        self.var_count() == 0
            && self.kv_under("", "").next().is_none()
            && self.tokens_from("").chain(self.consul_acl().views_from("")).nth(1).is_none()
            && self.authorities().is_none()
            && self.prepared_queries().next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Term;
    use crate::state::snapshot;
    use crate::wire::body::acl::{AclPolicy, AclToken};
    use crate::wire::body::consul_acl::{ConsulAuthMethod, ConsulToken};
    use crate::wire::entry::Entry;

    const NOW: i64 = 1_795_317_300_000_000_000;

    fn is_vital(state: &mut State, command: Command) -> bool {
        let index = Index(state.index().0 + 1);
        let applied = state.apply(index, Term(1), &Entry { time_unix_nanos: NOW, session: None, command });
        assert!(!applied.result.is_refusal(), "{applied:?}");
        state.vital_index() == index
    }

    #[test]
    fn revocations_are_vital_but_creations_logouts_and_expiries_are_not() {
        let write = |changes| Command::ConsulAuthWrite { changes: Box::new(changes), must_exist: None };
        let delete = |id: &str| write(ConsulAclChanges { deleted_tokens: vec![id.to_owned()], ..Default::default() });
        let token = |id: &str, method: &str, expires_unix_nanos| {
            let (accessor_id, secret_id, auth_method) = (id.to_owned(), format!("s-{id}"), method.to_owned());
            ConsulToken { accessor_id, secret_id, auth_method, expires_unix_nanos, ..Default::default() }
        };
        let tokens = vec![token("made", "", 0), token("login", "ci", 0), token("expired", "", NOW + 1)];
        let methods = vec![ConsulAuthMethod { name: "ci".to_owned(), ..Default::default() }];
        let own = AclToken { accessor_id: "own".to_owned(), secret_id: "s".to_owned(), ..Default::default() };
        let policy =
            || Command::AclUpsertPolicies { policies: vec![AclPolicy { name: "p".to_owned(), ..Default::default() }] };
        let mut state = State::new();
        for (command, expected) in [
            (write(ConsulAclChanges { tokens, methods, ..Default::default() }), false),
            (Command::AclUpsertTokens { tokens: vec![own] }, false),
            (policy(), false),
            (policy(), true),
            (delete("login"), false),
            (delete("expired"), false),
            (delete("made"), true),
            (delete("made"), false),
            (write(ConsulAclChanges { deleted_methods: vec!["ci".to_owned()], ..Default::default() }), true),
            (Command::SigningKeyAdd { key_id: "k".to_owned(), public_key: vec![7; 32], create_time: NOW }, true),
            (Command::AclDeleteTokens { accessor_ids: vec!["own".to_owned()] }, true),
            (Command::Noop, false),
        ] {
            let shown = format!("{command:?}");
            assert_eq!(is_vital(&mut state, command), expected, "{shown}");
        }
        let read = snapshot::read(&snapshot::write(&state).flatten().collect::<Vec<u8>>()).unwrap();
        assert_eq!(read.vital_index(), state.vital_index());
    }
}
