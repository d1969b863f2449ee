//! Handlers that read, list, write and delete ACL roles, which are named sets of policies.
//!
//! A caller may read the roles that its token holds. Source: Nomad `nomad/acl_endpoint.go`, `nomad/structs/acl.go`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::weight::Weight;
use crate::wire::body::acl::{
    AclPolicyLink, AclRole, AclRoleListResponse, AclRoleListStub, AclRoleUpsertResponse, AclRolesByIdResponse,
    SingleAclRoleResponse,
};
use crate::wire::body::query::{QueryOptions, WriteMeta};
use crate::wire::entry::Command;
use crate::wire::methods::{
    AclDeleteRolesById, AclGetRoleById, AclGetRoleByName, AclGetRolesById, AclListRoles, AclUpsertRoles,
};

use super::policies::{description_error, is_name};
use super::{begin, watch_keys};
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking, body, coded};
use crate::api::auth::access::Authorization;
use crate::api::auth::secrets::secret_uuid;
use crate::api::list::page;
use crate::api::memory::check_list;
use crate::api::outcome::{Finish, Outcome};
use crate::api::var::check::errors;
use crate::api::{Ctx, Request};

/// Maximum number of policies in a role.
pub(super) const MAX_POLICIES: usize = 1024;

/// Error for a write that names no role.
const NONE_GIVEN: &str = "must specify as least one role";

/// ACL.UpsertRoles. A role without an ID is created; one with an ID is replaced.
pub(in crate::api) fn upsert(request: &Call<'_, AclUpsertRoles>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    access.require_management()?;
    if args.roles.is_empty() {
        return Err(coded(400, NONE_GIVEN));
    }
    let mut roles = args.roles;
    let mut names = BTreeSet::new();
    for (nth, role) in roles.iter_mut().enumerate() {
        complete(role, nth, args.allow_missing_policies, state, ctx)?;
        if !names.insert(role.name.clone()) {
            return Err(coded(400, format_args!("role with name {} is given twice", role.name)));
        }
    }
    let finish = Finish::AclRoles(roles.iter().map(|role| role.id.clone()).collect());
    Ok(Outcome::Propose { command: Command::AclWriteRoles { roles }, finish })
}

/// Validates a role and fills in the fields that the server generates.
fn complete(
    role: &mut AclRole,
    nth: usize,
    missing_policies: bool,
    state: &State,
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    let policies: BTreeSet<String> = role.policies.take().into_iter().flatten().map(|link| link.name).collect();
    let mut faults = Vec::new();
    if !is_name(&role.name) {
        faults.push(format!("invalid name '{}'", role.name.chars().take(256).collect::<String>()));
    }
    faults.extend(description_error(&role.description));
    if policies.is_empty() {
        faults.push("at least one policy should be specified".to_owned());
    }
    if policies.len() > MAX_POLICIES {
        faults.push(format!("more than {MAX_POLICIES} policies"));
    }
    if !faults.is_empty() {
        return Err(coded(400, format_args!("role {nth} invalid: {}", errors(&faults))));
    }
    if !role.id.is_empty() && state.role(&role.id).is_none() {
        return Err(coded(404, format_args!("cannot find role {}", role.id)));
    }
    if state.role_by_name(&role.name).is_some_and(|other| other.id != role.id) {
        return Err(coded(400, format_args!("role with name {} already exists", role.name)));
    }
    // A role may keep a policy that was deleted. Otherwise, nothing else in the role could be changed.
    let links = state.role(&role.id).into_iter().flat_map(|role| role.policies.iter().flatten());
    let kept: BTreeSet<&String> = links.map(|link| &link.name).collect();
    let is_missing = |name: &&String| !missing_policies && state.policy(name).is_none() && !kept.contains(name);
    if let Some(missing) = policies.iter().find(is_missing) {
        return Err(coded(400, format_args!("cannot find policy {missing}")));
    }
    role.policies = Some(policies.into_iter().map(|name| AclPolicyLink { name }).collect());
    role.create_index = state.role(&role.id).map_or(0, |known| known.create_index);
    if role.id.is_empty() {
        role.id = secret_uuid(ctx, u64::try_from(nth).unwrap_or(u64::MAX));
    }
    Ok(())
}

/// The reply to ACL.UpsertRoles: the roles as they were written.
pub(in crate::api) fn finish_upsert(ids: &[String], index: Index, state: &State) -> HandlerResult {
    let roles = ids.iter().filter_map(|id| state.role(id)).map(|role| AclRole::clone(role)).collect();
    Ok(body(&AclRoleUpsertResponse { roles, meta: WriteMeta { index: index.0 } }))
}

pub(in crate::api) fn delete(request: &Call<'_, AclDeleteRolesById>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    access.require_management()?;
    if args.ids.is_empty() {
        return Err(coded(400, NONE_GIVEN));
    }
    if args.ids.iter().any(|id| state.role(id).is_none()) {
        return Err(coded(404, "ACL role not found"));
    }
    Ok(Outcome::Propose { command: Command::AclDeleteRoles { ids: args.ids }, finish: Finish::WriteMeta })
}

fn may_read(access: &Authorization, role_id: &str) -> bool {
    access.acl.management || access.holds_role(role_id)
}

/// ACL.ListRoles: the caller's own, or all for management.
pub(in crate::api) fn list(request: &Call<'_, AclListRoles>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    let filter = page::filter(&args.query, ctx)?;
    blocking(request, ctx, &args.query, state.roles_index().max(access.changed_at(state)), watch_keys, |mut meta| {
        let rows = state.roles_in(&page::span(&args.query)).map(|role| &**role);
        let is_visible = |id: &str| may_read(&access, id);
        let (roles, next) = page::by_key(&args.query, filter.as_ref(), rows, |role| &role.id, is_visible)?;
        meta.next_token = next;
        check_list(roles.iter().map(|row| row.weight()), state, ctx)?;
        Ok(request.reply(&AclRoleListResponse { roles: roles.into_iter().map(stub).collect(), meta }))
    })
}

fn stub(role: &AclRole) -> AclRoleListStub {
    AclRoleListStub {
        id: role.id.clone(),
        name: role.name.clone(),
        description: role.description.clone(),
        policies: role.policies.clone(),
        hash: role.hash.clone(),
        create_index: role.create_index,
        modify_index: role.modify_index,
    }
}

pub(in crate::api) fn get_by_id(request: &Call<'_, AclGetRoleById>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    get(state.role(&args.id), &args.query, &access, request, state, ctx)
}

pub(in crate::api) fn get_by_name(request: &Call<'_, AclGetRoleByName>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    get(state.role_by_name(&args.name), &args.query, &access, request, state, ctx)
}

fn get(
    role: Option<&Arc<AclRole>>,
    query: &QueryOptions,
    access: &Authorization,
    request: &Request<'_>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    access.require(may_read(access, role.map_or("", |role| &role.id)))?;
    let index = role.map_or(state.roles_index(), |role| Index(role.modify_index));
    blocking(request, ctx, query, index, watch_keys, |meta| {
        Ok(body(&SingleAclRoleResponse { role: role.map(|role| AclRole::clone(role)), meta }))
    })
}

/// ACL.GetRolesByID, which agents resolve their callers' tokens with.
pub(in crate::api) fn get_set(request: &Call<'_, AclGetRolesById>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    access.require(args.ids.iter().all(|id| may_read(&access, id)))?;
    blocking(request, ctx, &args.query, state.roles_index(), watch_keys, |meta| {
        let roles = args.ids.iter().filter_map(|id| state.role(id));
        check_list(roles.clone().map(|row| row.weight()), state, ctx)?;
        let roles = roles.map(|role| (role.id.clone(), AclRole::clone(role))).collect();
        Ok(request.reply(&AclRolesByIdResponse { roles, meta }))
    })
}
