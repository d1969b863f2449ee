//! Applies a program's request to the list of registered instances, which also has the node's registered checks.

use std::sync::Arc;

use super::Draft;
use crate::api::service::agent_call::{AgentCall, AgentRequest};
use crate::base::secret::Token;
use crate::base::service::{
    CheckDefinition, CheckKind, Definition, Maintenance, Program, REGISTERED_CHECKS_MAX, SERVICES_PER_NODE_MAX, Source,
    Usage, check_unreserved, in_alias_circles, in_field,
};
use crate::wire::body::registration::formats::{check_of, definition_of};
use crate::wire::body::registration::{Registration, ServicePermissions, TOKEN_BYTES_MAX};
use crate::wire::class::with_status;

/// An authorized request, with the facts about its caller and about the machine.
#[derive(Clone, Copy)]
pub(super) struct Edit<'a> {
    pub(super) request: &'a AgentRequest,
    pub(super) permissions: Option<&'a ServicePermissions>,
    /// The accessor that is stored with the checks that the request gives the node.
    pub(super) registrant: &'a str,
    pub(super) has_default_token: Option<bool>,
    /// The time from which new TTLs count, unless the checks bring their own.
    pub(super) renewed_at: Option<i64>,
    /// The name of the node.
    pub(super) name: &'a str,
    /// The number of configured instances, and their size.
    pub(super) configured: (usize, Usage),
}

fn invalid(why: impl std::fmt::Display) -> String {
    with_status(400, why)
}

/// Returns the instance or the node that a request is about.
pub(super) fn target<'a>(
    all: impl IntoIterator<Item = &'a Arc<Definition>>,
    request: &AgentRequest,
) -> Option<&'a Definition> {
    all.into_iter().map(Arc::as_ref).find(|one| match request.call {
        AgentCall::SetCheck(..) | AgentCall::RemoveCheck => one.check(&request.id).is_some(),
        _ => one.registered_id() == Some(&request.id),
    })
}

/// Returns whether a request registers a check under the ID of this one.
fn replaces(request: &AgentRequest, check: &CheckDefinition) -> bool {
    !check.is_maintenance() && request.new_checks().iter().any(|new| new.id == check.id)
}

/// Returns the other instances, or the node, from which a request takes a check by using its ID.
pub(super) fn losers<'a>(all: &'a [Arc<Definition>], request: &AgentRequest) -> Vec<&'a Definition> {
    let others = all.iter().map(Arc::as_ref).filter(|one| one.registered_id() != Some(&request.id));
    others.filter(|one| one.checks.iter().any(|check| replaces(request, check))).collect()
}

/// Returns whether a request changes, replaces or removes this check of the node.
pub(super) fn changes_node_check(request: &AgentRequest, check: &CheckDefinition) -> bool {
    match request.call {
        AgentCall::SetCheck(..) | AgentCall::RemoveCheck => check.id == request.id,
        AgentCall::Maintain(None) => check.is_maintenance(),
        _ => replaces(request, check),
    }
}

/// Returns Consul's error for the ID of a service or of a check that the agent lacks.
pub(super) fn unknown(what: &str, id: &str) -> String {
    with_status(
        404,
        format_args!("Unknown {what} ID {id:?}. Ensure that the {what} ID is passed, not the {what} name."),
    )
}

/// Applies a request, or changes nothing and returns its error.
pub(super) fn apply(all: &mut Vec<Arc<Definition>>, edit: Edit<'_>) -> Result<(), String> {
    let request = edit.request;
    let old = target(&*all, request);
    let new = match request.call {
        AgentCall::Deregister if old.is_some() => None,
        AgentCall::RemoveCheck if old.is_none() => return Err(unknown("check", &request.id)),
        _ => Some(edited(old, edit)?),
    };
    let at = all.iter().position(|one| old.is_some_and(|old| old.registered_id() == one.registered_id()));
    let mut changed = all.clone();
    // The node's checks come first, as in `Checks::registered`.
    let new_at = if request.id.is_empty() { 0 } else { all.len() };
    let place = at.map_or(new_at..new_at, |at| at..at + 1);
    changed.splice(place, new.map(Arc::new));
    for other in changed.iter_mut().filter(|one| one.registered_id() != Some(&request.id)) {
        let is_default = |check: &CheckDefinition| other.default_check_number(&check.id).is_some();
        if let Some(own) = other.checks.iter().find(|check| replaces(request, check) && is_default(check)) {
            return Err(invalid(format_args!("CheckID: {:?} is the default ID of another instance's check", own.id)));
        }
        if other.checks.iter().any(|check| replaces(request, check)) {
            Arc::make_mut(other).checks.retain(|check| !replaces(request, check));
        }
    }
    changed.retain(|one| !one.is_node() || !one.checks.is_empty());
    // No limit stands in the way of a removal.
    if request.registers() {
        check_limits(&changed, edit.configured)?;
    }
    *all = changed;
    Ok(())
}

/// Like [`apply`], for a registration or a further check that has the ID of an instance of Consul's files. The program's
/// instance takes that one's place, with its TTL checks and with the maintenance that a program has begun for it.
pub(super) fn apply_over(
    draft: &mut Draft,
    file: &Definition,
    orders: &[Maintenance],
    edit: Edit<'_>,
) -> Result<(), String> {
    let (mut all, request) = (draft.all.clone(), edit.request);
    let is_first = target(&all, request).is_none();
    if is_first {
        let details = Program {
            token: Token(request.query.auth_token.clone()),
            accessor: edit.permissions.map(|permissions| permissions.accessor.clone()).unwrap_or_default(),
            has_default_token: edit.has_default_token,
            ..file.details().cloned().unwrap_or_default()
        };
        let order = orders.iter().find(|order| order.is_of_program && order.covers(file));
        let maintenance = order.map(|order| CheckDefinition::new(CheckKind::Maintenance(order.reason.clone())));
        let checks = file.checks.iter().filter(|check| check.ttl().is_some()).cloned().chain(maintenance).collect();
        all.push(Arc::new(Definition { source: Source::Program(details), checks, ..file.clone() }));
    }
    apply(&mut all, edit)?;
    let kept_checks = is_first || draft.files.overridden.get(&request.id) != Some(&false);
    let keeps_checks = kept_checks && !matches!(request.call, AgentCall::Register(_, true));
    draft.all = all;
    draft.files.overridden.insert(request.id.clone(), keeps_checks);
    Ok(())
}

fn check_limits(all: &[Arc<Definition>], (configured, of_files): (usize, Usage)) -> Result<(), String> {
    let checks = all.iter().flat_map(|one| &one.checks).filter(|check| !check.is_maintenance());
    let usage: Usage = all.iter().map(|one| Usage::of(one)).chain([of_files]).sum();
    let instances = configured + all.iter().filter(|one| !one.is_node()).count();
    let limits =
        [(instances, SERVICES_PER_NODE_MAX, "instances"), (checks.count(), REGISTERED_CHECKS_MAX, "registered checks")];
    match limits.into_iter().chain(usage.against(Usage::MAX)).find(|(count, most, _)| count > most) {
        Some((_, most, what)) => Err(invalid(format_args!("a node has at most {most} {what}"))),
        None if !in_alias_circles(all.iter().map(Arc::as_ref)).is_empty() => {
            Err(invalid("AliasService: the check would depend on itself"))
        }
        None => Ok(()),
    }
}

fn edited(old: Option<&Definition>, edit: Edit<'_>) -> Result<Definition, String> {
    let request @ AgentRequest { call, id, query, .. } = edit.request;
    let registrant = if id.is_empty() { edit.registrant } else { "" };
    if query.auth_token.len() > TOKEN_BYTES_MAX {
        return Err(invalid(format_args!("a token has at most {TOKEN_BYTES_MAX} bytes")));
    }
    let mut checks = old.map(|old| old.checks.clone()).unwrap_or_default();
    let mut maintenance = checks.pop_if(|check| check.is_maintenance());
    let mut new = match old {
        _ if request.registration().is_some() || id.is_empty() => owned_by_caller(old, edit),
        Some(old) => old.clone(),
        None if matches!(call, AgentCall::AddChecks(_)) => {
            return Err(with_status(404, format_args!("ServiceID {id:?} does not exist")));
        }
        None => return Err(unknown("service", id)),
    };
    match call {
        AgentCall::Register(..) | AgentCall::AddChecks(_) => {
            if matches!(call, AgentCall::Register(_, true)) {
                // Consul counts a program's maintenance among the checks that are replaced.
                checks.retain(|old| replaces(request, old));
                maintenance = None;
            }
            for mut check in request.new_checks().iter().map(check_of) {
                if let (CheckKind::Ttl(_), Some(renewed_at)) = (&check.kind, edit.renewed_at) {
                    check.saved.renewed_at = renewed_at;
                }
                let kind = check.kind.on_node(edit.name, Some(Token(query.auth_token.clone())));
                put(&mut checks, CheckDefinition { kind, registrant: registrant.to_owned(), ..check })?;
            }
        }
        AgentCall::RemoveCheck => checks.retain(|check| check.id != *id),
        AgentCall::Maintain(None) => maintenance = None,
        AgentCall::Maintain(Some(reason)) => {
            // A maintenance keeps its first reason, as in Consul.
            let check = maintenance.get_or_insert_with(|| CheckDefinition::new(CheckKind::Maintenance(reason.clone())));
            if check.registrant.is_empty() {
                registrant.clone_into(&mut check.registrant);
            }
        }
        _ => return Err(invalid("the call changes no instance")),
    }
    new.checks = checks.into_iter().chain(maintenance).collect();
    Ok(new)
}

/// Returns the definition of a request, with its caller's token.
fn owned_by_caller(old: Option<&Definition>, edit @ Edit { request, .. }: Edit<'_>) -> Definition {
    let before = old.and_then(Definition::program);
    let (namespace, accessor) = match edit.permissions {
        Some(permissions) => (Some(&permissions.namespace), Some(&permissions.accessor)),
        None => (old.map(|old| &old.namespace), before.map(|program| &program.accessor)),
    };
    let mut given = Registration {
        id: request.id.clone(),
        namespace: namespace.cloned().unwrap_or_default(),
        accessor: accessor.cloned().unwrap_or_default(),
        token: request.query.auth_token.clone(),
        has_default_token: edit.has_default_token,
        ..request.registration().cloned().unwrap_or_default()
    };
    // A name that does not resolve just now keeps its last address.
    if let Some(before) = before.filter(|before| given.extras.is_unresolved && before.extras.host == given.extras.host)
    {
        given.extras.is_unresolved = before.extras.is_unresolved;
        given.address = old.and_then(|old| old.address).map(|address| address.to_string()).unwrap_or_default();
    }
    definition_of(&given)
}

/// Adds a check. One that is registered again keeps its place and its status.
fn put(checks: &mut Vec<CheckDefinition>, mut new: CheckDefinition) -> Result<(), String> {
    in_field("CheckID", check_unreserved(&new.id)).map_err(invalid)?;
    match checks.iter_mut().find(|old| old.id == new.id) {
        Some(old) => {
            new.inherit(old);
            *old = new;
        }
        None => checks.push(new),
    }
    Ok(())
}
