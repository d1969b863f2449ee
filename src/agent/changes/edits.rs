//! Applies a program's request to the list of registered instances.

use std::sync::Arc;

use crate::agent::formats::{check_of, definition_of};
use crate::base::service::{CheckDefinition, CheckKind, Definition, SERVICES_PER_NODE_MAX};
use crate::wire::body::registration::{AgentServiceRequest, Registration, ServiceRights, action};
use crate::wire::class::with_status;

/// Maximum number of tags, and of keys and values of metadata, in all registrations. The servers refuse a request with
/// many more items, which would stop all publications of the node.
const ITEMS_MAX: usize = 8192;
/// Maximum length of the reason for a maintenance.
const REASON_BYTES_MAX: usize = 200;
/// Maximum length of a stored token. Without ACLs any text is accepted, and every publication repeats it.
const TOKEN_BYTES_MAX: usize = 1024;

/// Returns the instance that a request is about.
pub(super) fn target<'a>(
    all: impl IntoIterator<Item = &'a Arc<Definition>>,
    request: &AgentServiceRequest,
) -> Option<&'a Definition> {
    all.into_iter().map(Arc::as_ref).find(|one| match &*request.action {
        action::SET_CHECK => one.check(&request.id).is_some(),
        _ => one.registered_id() == Some(&request.id),
    })
}

/// Applies a request that has been authorized, or changes nothing and returns its error. `configured` is the number of
/// the node's other instances.
pub(super) fn apply(
    all: &mut Vec<Arc<Definition>>,
    request: &AgentServiceRequest,
    rights: Option<&ServiceRights>,
    configured: usize,
) -> Result<(), String> {
    let is_target = |one: &Arc<Definition>| one.registered_id() == Some(&request.id);
    if request.action == action::DEREGISTER {
        all.retain(|one| !is_target(one));
        return Ok(());
    }
    let new = edited(target(&*all, request), request, rights)?;
    let others = || all.iter().filter(|one| !is_target(one)).map(Arc::as_ref);
    if new.checks.iter().any(|check| others().any(|one| one.check(&check.id).is_some())) {
        return Err(with_status(400, "CheckID: another instance has a check with this ID"));
    }
    let items = |one: &Definition| one.tags.len() + one.program().map_or(0, |program| 2 * program.meta.len());
    if others().chain([&new]).map(items).sum::<usize>() > ITEMS_MAX {
        return Err(with_status(400, format_args!("a node has at most {ITEMS_MAX} tags, and keys and values of Meta")));
    }
    match all.iter().position(is_target) {
        Some(at) => all[at] = Arc::new(new),
        None if all.len() + configured < SERVICES_PER_NODE_MAX => all.push(Arc::new(new)),
        None => return Err(with_status(400, format_args!("a node has at most {SERVICES_PER_NODE_MAX} instances"))),
    }
    Ok(())
}

fn edited(
    old: Option<&Definition>,
    request: &AgentServiceRequest,
    rights: Option<&ServiceRights>,
) -> Result<Definition, String> {
    let AgentServiceRequest { registration: given, is_on, note, id, .. } = request;
    let mut new = old.cloned().unwrap_or_default();
    let mut maintenance = new.checks.pop_if(|check| check.is_maintenance());
    let mut check = new.checks.pop();
    // A check that is registered again keeps its status.
    let saved = check.as_ref().map(|old| old.saved.clone());
    let given_check = given.check.as_ref().map(check_of);
    let given_check = given_check.map(|given| CheckDefinition { saved: saved.unwrap_or(given.saved), ..given });
    match &*request.action {
        action::REGISTER if request.query.auth_token.len() > TOKEN_BYTES_MAX => {
            return Err(with_status(400, format_args!("a token has at most {TOKEN_BYTES_MAX} bytes")));
        }
        action::REGISTER => {
            let accessor = new.program().map(|program| program.accessor.clone()).unwrap_or_default();
            new = definition_of(&Registration {
                namespace: rights.map_or(new.namespace, |rights| rights.namespace.clone()),
                accessor: rights.map_or(accessor, |rights| rights.accessor.clone()),
                token: request.query.auth_token.clone(),
                ..given.clone()
            });
            check = given_check.or(check.filter(|_| !is_on));
        }
        action::ADD_CHECK if old.is_none() => {
            return Err(with_status(400, format_args!("ServiceID {id:?} does not exist")));
        }
        action::ADD_CHECK if check.as_ref().zip(given_check.as_ref()).is_some_and(|(old, new)| old.id != new.id) => {
            return Err(with_status(400, "the instance has a check with another ID, and may have only one"));
        }
        action::ADD_CHECK => check = given_check,
        _ if old.is_none() => return Err(with_status(404, format_args!("Unknown service ID {id:?}"))),
        _ if note.len() > REASON_BYTES_MAX || note.contains(char::is_control) => {
            return Err(with_status(400, format_args!("reason must be one line of at most {REASON_BYTES_MAX} bytes")));
        }
        _ => maintenance = is_on.then(|| CheckDefinition::new(CheckKind::Maintenance(note.clone()))),
    }
    new.checks = check.into_iter().chain(maintenance).collect();
    Ok(new)
}
