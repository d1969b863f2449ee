//! Decides who may manage Consul's ACLs: a management token, or one of Consul's tokens with the rule `acl`.
//!
//! Only a token that links the built-in management policy can have rights beyond Consul's routes. The rule therefore
//! stops at such tokens, and at everything that decides whether they are management tokens.

use std::collections::BTreeSet;

use crate::api::Ctx;
use crate::api::acl::enabled;
use crate::api::answer::{DENIED, HandlerError, coded};
use crate::api::auth::access::{Authorization, Identity, consul_access};
use crate::state::State;
use crate::state::acl::consul_tables::ConsulTables;
use crate::wire::body::consul_acl::{ConsulAclChanges, ConsulToken, MANAGEMENT_POLICY_ID};
use crate::wire::class::{ErrorKind, PERMISSION_DENIED, with_status};
use crate::wire::entry::Command;

/// A caller's rights over Consul's ACLs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Authority {
    Reads,
    Writes,
    Manages,
}

impl Authority {
    /// Returns a caller's rights, if ACLs are on and the rights are at least those of `self`.
    pub(super) fn require(
        self,
        auth_token: &str,
        state: &State,
        ctx: &Ctx,
    ) -> Result<(Authority, Authorization), HandlerError> {
        enabled(ctx)?;
        let access = consul_access(auth_token, state, ctx)?;
        let authority = match (&access.identity, access.acl.writes_consul_acls()) {
            _ if access.acl.management => Authority::Manages,
            (Identity::Token(_), Some(true)) => Authority::Writes,
            (Identity::Token(_), Some(false)) => Authority::Reads,
            _ => return Err(DENIED),
        };
        access.require(authority >= self).map(|()| (authority, access))
    }

    /// Whether the caller may see the secret of one of Consul's tokens.
    pub(super) fn reveals(self, token: &ConsulToken, tables: &ConsulTables) -> bool {
        self == Authority::Manages || (self == Authority::Writes && !tables.links_management(token))
    }

    /// Checks changes whose links are complete.
    pub(super) fn permit(self, changes: &ConsulAclChanges, tables: &ConsulTables) -> Result<(), HandlerError> {
        if self == Authority::Manages || !concerns_management(changes, tables) {
            return Ok(());
        }
        let why = "only a management token may write a token or role that links global-management, or what these link";
        Err(HandlerError::new(ErrorKind::Denied, with_status(403, format_args!("{PERMISSION_DENIED}: {why}"))))
    }
}

/// Refuses a command that would cost its caller the management as a side effect, since the caller could not undo it. A
/// caller may still unlink the built-in policy from its own token.
pub(super) fn keep_management(access: &Authorization, command: &Command, state: &State) -> Result<(), HandlerError> {
    let Some(own) = access.identity.consul_token(state).filter(|_| access.acl.management) else { return Ok(()) };
    let Some(changes) = command.consul_acl_changes() else { return Ok(()) };
    let accessor = &own.body.accessor_id;
    let is_written = changes.tokens.iter().any(|token| token.accessor_id == *accessor);
    let is_shared = changes.policies.len() + changes.roles.len() + changes.deleted_roles.len() > 0;
    if !is_written && !is_shared && changes.datacenter.is_empty() {
        return Ok(());
    }
    let (after, _) = state.trial(command.clone());
    let tables = after.consul_acl();
    match tables.token(accessor) {
        Some(own) if !own.view.is_management() && (!is_written || tables.links_management(&own.body)) => Err(coded(
            400,
            "the request's own token would no longer be a management token, because it would lose global-management \
             or get a policy that restricts it; if you mean that, use another management token",
        )),
        _ => Ok(()),
    }
}

/// Whether the caller of a write that is repeated may see the object that it has stored.
pub(in crate::api) fn may_see_written(auth_token: &str, id: &str, state: &State, ctx: &Ctx) -> bool {
    let tables = state.consul_acl();
    Authority::Writes
        .require(auth_token, state, ctx)
        .is_ok_and(|(authority, _)| tables.token(id).is_none_or(|token| authority.reveals(&token.body, tables)))
}

fn concerns_management(changes: &ConsulAclChanges, tables: &ConsulTables) -> bool {
    let accessors = changes.tokens.iter().map(|token| &token.accessor_id).chain(&changes.deleted_tokens);
    let replaced = accessors.filter_map(|id| tables.token(id)).map(|token| &token.body);
    let of_methods = changes.deleted_methods.iter().flat_map(|name| tables.tokens_of_method(name));
    if changes.tokens.iter().chain(replaced).chain(of_methods).any(|token| tables.links_management(token))
        || changes.roles.iter().any(|role| role.links_management())
    {
        return true;
    }
    let policies = changes.policies.iter().map(|policy| &policy.id).chain(&changes.deleted_policies);
    let roles = changes.roles.iter().map(|role| &role.id).chain(&changes.deleted_roles);
    let mut known =
        policies.filter(|id| tables.policy(id).is_some()).chain(roles.filter(|id| tables.role(id).is_some()));
    let mut protected = None;
    known.any(|id| protected.get_or_insert_with(|| protected_ids(tables)).contains(id.as_str()))
}

/// Returns the IDs of the roles that link the built-in policy, and of all that these roles and such tokens link.
fn protected_ids(tables: &ConsulTables) -> BTreeSet<&str> {
    let tokens = || tables.tokens().map(|token| &token.body).filter(|token| tables.links_management(token));
    let of_tokens = tokens().flat_map(|token| &token.roles).filter_map(|link| tables.role(&link.id));
    let mut ids = BTreeSet::from([MANAGEMENT_POLICY_ID]);
    for role in tables.roles().filter(|role| role.body.links_management()).chain(of_tokens) {
        ids.insert(&role.body.id);
        ids.extend(role.body.policies.iter().map(|link| link.id.as_str()));
    }
    ids.extend(tokens().flat_map(|token| &token.policies).map(|link| link.id.as_str()));
    ids
}
