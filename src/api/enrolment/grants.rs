//! The calls that give permissions to machines.

use std::collections::BTreeSet;

use crate::api::Ctx;
use crate::api::answer::{Call, DENIED, HandlerError, HandlerResult, coded};
use crate::state::State;
use crate::state::enrolment::machine_accessor;
use crate::wire::body::acl::AclToken;
use crate::wire::certificate::sponsor_of;
use crate::wire::enrolment::{EnrolRequest, GrantRequest};
use crate::wire::entry::Command;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, Grant, JoinTokenRecord};
use crate::wire::methods::EnrolmentGrant;

use super::admin::{managed, propose};
use super::{POLICIES_MAX, client_token};

/// Maximum number of agents that one call names.
const AGENTS_MAX: usize = 10_000;

/// Returns the permissions with these policies and these names of roles.
///
/// # Errors
/// One of them does not exist, or there are too many.
pub(super) fn resolve(policies: &[String], roles: &[String], state: &State) -> Result<Grant, HandlerError> {
    if policies.len() + roles.len() > POLICIES_MAX {
        return Err(coded(400, format_args!("a machine has at most {POLICIES_MAX} policies and roles")));
    }
    let missing = |what: &str, name: &str| {
        coded(400, format_args!("there is no {what} {name:?}; see \"holdfast acl {what} list\""))
    };
    let policy = |name: &String| state.policy(name).map(|_| name.clone()).ok_or_else(|| missing("policy", name));
    let role = |name: &String| state.role_by_name(name).map(|it| it.id.clone()).ok_or_else(|| missing("role", name));
    Ok(Grant {
        policies: BTreeSet::from_iter(policies).into_iter().map(policy).collect::<Result<_, _>>()?,
        roles: BTreeSet::from_iter(roles).into_iter().map(role).collect::<Result<_, _>>()?,
    })
}

/// Returns the policies of a grant, and the names of those of its roles that exist.
pub(super) fn names(grant: Option<Grant>, state: &State) -> (Vec<String>, Vec<String>) {
    let Grant { policies, roles } = grant.unwrap_or_default();
    (policies, roles.iter().filter_map(|id| state.role(id)).map(|role| role.name.clone()).collect())
}

/// Maximum number of rules that are described for one policy.
const WORDS_MAX: usize = 4;

/// Describes the policies of an agent: what they allow on services and keys, and their names for the rest.
pub(super) fn in_words<'a>(policies: impl IntoIterator<Item = &'a String>, state: &State) -> Vec<String> {
    let existing = policies.into_iter().filter_map(|name| Some((name, state.policy(name)?)));
    existing
        .flat_map(|(name, policy)| {
            let mut words: Vec<String> = policy.rules.writes_in_words().take(WORDS_MAX + 1).collect();
            words.iter_mut().skip(WORDS_MAX).for_each(|last| "more".clone_into(last));
            let except = if policy.rules.denies_writes() { "except what is denied by " } else { "" };
            words.into_iter().chain([format!("{except}policy {name}")])
        })
        .collect()
}

/// Enrols the new key `id` as the profile of the machine whose agent has sponsored it.
pub(super) fn enrol_machine_profile(
    args: &EnrolRequest,
    id: String,
    join_token: Option<&JoinTokenRecord>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let join_token = join_token.ok_or(DENIED)?.id().to_owned();
    let (machine_id, accessor_id) = (sponsor_of(&args.sponsorship.0, &id).ok_or(DENIED)?, machine_accessor(&id));
    let mut new =
        Enrolment { id, role: EnrolledRole::Profile, machine_id, accessor_id, join_token, ..Enrolment::default() };
    let (agent, _) = state.check_machine_profile(&new, ctx.wall.unix_seconds()).map_err(|why| coded(403, why))?;
    new.name.clone_from(&agent.name);
    let (accessor_id, name) = (new.accessor_id.clone(), format!("machine {}", new.name));
    let token = AclToken { accessor_id, name, ..client_token(args, state, ctx)? };
    propose(Command::MachineProfileEnrol { enrolment: Box::new(new), token: Box::new(token) })
}

pub(in crate::api) fn grant(request: &Call<'_, EnrolmentGrant>, state: &State, ctx: &Ctx) -> HandlerResult {
    let GrantRequest { join_token, agents, policies, roles, write } = request.arguments()?;
    managed(&write, state, ctx)?;
    if join_token.is_empty() == agents.is_empty() || agents.len() > AGENTS_MAX {
        return Err(coded(400, format_args!("name either a join token, or 1 to {AGENTS_MAX} agents")));
    }
    let grant = resolve(&policies, &roles, state)?;
    state.granted_tokens(&join_token, &agents).map_err(|why| coded(400, why))?;
    propose(Command::MachinesGrant { join_token, agents, grant })
}
