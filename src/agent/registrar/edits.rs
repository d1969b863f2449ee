//! Applies a program's request to a list of registrations.

use std::sync::Arc;

use crate::base::service::SERVICES_PER_NODE_MAX;
use crate::wire::body::registration::{AgentServiceRequest, Registration, ServiceRights, action};
use crate::wire::class::with_status;

/// Maximum number of tags, and of keys and values of metadata, in all registrations. The servers refuse a request with
/// many more items, which would stop all publications of the node.
const ITEMS_MAX: usize = 8192;
/// Maximum length of the reason for a maintenance.
const REASON_BYTES_MAX: usize = 200;
/// Maximum length of a stored token. Without ACLs any text is accepted, and every publication repeats it.
const TOKEN_BYTES_MAX: usize = 1024;

/// Returns the registration that a request is about.
pub(super) fn target<'a>(all: &'a [Arc<Registration>], request: &AgentServiceRequest) -> Option<&'a Registration> {
    all.iter().map(Arc::as_ref).find(|one| match &*request.action {
        action::SET_CHECK => check_id(one) == Some(&request.id),
        _ => one.id == request.id,
    })
}

fn check_id(registration: &Registration) -> Option<&String> {
    Some(&registration.check.as_ref()?.id)
}

/// Applies a request that has been authorized, or changes nothing and returns its error. `configured` is the number of
/// the node's other instances.
pub(super) fn apply(
    all: &mut Vec<Arc<Registration>>,
    request: &AgentServiceRequest,
    rights: Option<&ServiceRights>,
    configured: usize,
) -> Result<(), String> {
    if request.action == action::DEREGISTER {
        all.retain(|one| one.id != request.id);
        return Ok(());
    }
    let new = edited(target(all, request), request, rights)?;
    let others = || all.iter().map(Arc::as_ref).filter(|one| one.id != new.id);
    if new.check.is_some() && others().any(|one| check_id(one) == check_id(&new)) {
        return Err(with_status(400, "CheckID: another instance has a check with this ID"));
    }
    if others().chain([&new]).map(|one| one.tags.len() + 2 * one.meta.len()).sum::<usize>() > ITEMS_MAX {
        return Err(with_status(400, format_args!("a node has at most {ITEMS_MAX} tags, and keys and values of Meta")));
    }
    match all.iter().position(|one| one.id == new.id) {
        Some(at) => all[at] = Arc::new(new),
        None if all.len() + configured < SERVICES_PER_NODE_MAX => all.push(Arc::new(new)),
        None => return Err(with_status(400, format_args!("a node has at most {SERVICES_PER_NODE_MAX} instances"))),
    }
    Ok(())
}

fn edited(
    old: Option<&Registration>,
    request: &AgentServiceRequest,
    rights: Option<&ServiceRights>,
) -> Result<Registration, String> {
    let AgentServiceRequest { registration: given, is_on, note, id, .. } = request;
    let mut new = old.cloned().unwrap_or_default();
    let was_passing = new.check.as_ref().map(|check| check.is_passing);
    match &*request.action {
        action::REGISTER if request.query.auth_token.len() > TOKEN_BYTES_MAX => {
            return Err(with_status(400, format_args!("a token has at most {TOKEN_BYTES_MAX} bytes")));
        }
        action::REGISTER => {
            let Registration { check, maintenance, namespace, accessor, .. } = new;
            new = Registration {
                check: given.check.clone().or(check.filter(|_| !is_on)),
                maintenance,
                namespace: rights.map_or(namespace, |rights| rights.namespace.clone()),
                accessor: rights.map_or(accessor, |rights| rights.accessor.clone()),
                token: request.query.auth_token.clone(),
                ..given.clone()
            };
        }
        action::ADD_CHECK if old.is_none() => {
            return Err(with_status(400, format_args!("ServiceID {id:?} does not exist")));
        }
        action::ADD_CHECK if new.check.is_some() && check_id(&new) != check_id(given) => {
            return Err(with_status(400, "the instance has a check with another ID, and may have only one"));
        }
        action::ADD_CHECK => new.check.clone_from(&given.check),
        _ if old.is_none() => return Err(with_status(404, format_args!("Unknown service ID {id:?}"))),
        _ if note.len() > REASON_BYTES_MAX || note.contains(char::is_control) => {
            return Err(with_status(400, format_args!("reason must be one line of at most {REASON_BYTES_MAX} bytes")));
        }
        _ => new.maintenance = is_on.then(|| note.clone()),
    }
    if let Some((check, was_passing)) = new.check.as_mut().zip(was_passing) {
        check.is_passing = was_passing;
    }
    Ok(new)
}
