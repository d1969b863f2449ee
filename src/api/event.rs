//! Event.Stream: builds and authorizes a subscriber's event filter.
//!
//! Source: Nomad `nomad/event_endpoint.go`.

use crate::api::answer::Call;
use crate::state::State;
use crate::state::acl::rules::JobCapability;
use crate::state::events::{TOPIC_NODE, TOPIC_SERVICE, TOPIC_VARIABLE};
use crate::wire::body::event::means_from_now;
use crate::wire::class::PERMISSION_DENIED;
use crate::wire::methods::EventStream;

use super::Ctx;
use super::auth::access::{AuthError, Authorization, identify};
use super::outcome::{EventFilter, StreamOutcome, VariablePermissions};
use super::stream_error::refuse;

/// Maximum number of topics and keys in a subscription, combined.
pub(crate) const MAX_TOPIC_KEYS: usize = 1024;

/// Error text that ends a stream and tells the caller to subscribe again.
pub(crate) const RESUBSCRIBE: &str = "subscription closed by server, client should resubscribe";

/// Event.Stream. An unknown topic is not an error; it just has no events.
pub(super) fn stream(request: &Call<'_, EventStream>, state: &State, ctx: &Ctx) -> StreamOutcome {
    let args = match request.arguments() {
        Ok(args) => args,
        Err(error) => return refuse(request.method, 500, &error.to_string()),
    };
    if !args.query.region.is_empty() && args.query.region != ctx.server.region {
        return refuse(request.method, 500, "No path to region");
    }
    if args.topics.values().map(|keys| keys.len() + 1).sum::<usize>() > MAX_TOPIC_KEYS {
        let text = format!("too many topics and keys: {MAX_TOPIC_KEYS} is the limit");
        return refuse(request.method, 400, &text);
    }
    let everything = || vec![("*".to_owned(), vec!["*".to_owned()])];
    let mut filter = EventFilter {
        topics: if args.topics.is_empty() { everything() } else { args.topics.into_iter().collect() },
        namespace: if args.query.namespace.is_empty() { "default".to_owned() } else { args.query.namespace },
        index: if means_from_now(args.index) { -1 } else { args.index },
        auth_token: args.query.auth_token,
        permission_keys: Vec::new(),
        variables: None,
    };
    let found = identify(&filter.auth_token, state, ctx).ok().and_then(|access| authorize(&filter, &access));
    let Some(variables) = found else { return refuse(request.method, 403, PERMISSION_DENIED) };
    filter.variables = variables;
    StreamOutcome::Events(filter)
}

/// Returns whether a subscription to these topics goes on, after a gap, where others end and ask their clients to
/// subscribe again. Traefik never does: once its stream of services has ended, it polls without a pause.
pub(crate) fn is_persistent<'a>(mut topics: impl Iterator<Item = &'a String>) -> bool {
    topics.next().is_some_and(|topic| topic == TOPIC_SERVICE) && topics.next().is_none()
}

/// Authorizes a subscription. Returns `None` if the caller may not read one of its topics. The inner value restricts
/// the variables and services that the caller sees, and is `None` if no restriction is needed.
fn authorize(filter: &EventFilter, access: &Authorization) -> Option<Option<VariablePermissions>> {
    let acl = &access.acl;
    if acl.management {
        return Some(None);
    }
    let namespace = filter.namespace.as_str();
    let allowed = |topic: &str| match topic {
        TOPIC_NODE => acl.node_read(),
        TOPIC_VARIABLE => acl.has_variable_rules(namespace),
        TOPIC_SERVICE if namespace == "*" => acl.allows_some_jobs(JobCapability::ReadJob),
        TOPIC_SERVICE => acl.allows_jobs(namespace, JobCapability::ReadJob),
        "Operator" => acl.operator_read(),
        // These topics never have events, since holdfast has no such objects.
        "Allocation" | "CSIVolume" | "Deployment" | "Evaluation" | "HostVolume" | "Job" => {
            acl.sees_namespace(namespace)
        }
        _ => false,
    };
    if !filter.topics.iter().all(|(topic, _)| allowed(topic)) {
        return None;
    }
    let is_filtered = |topic: &str| topic == TOPIC_VARIABLE || (topic == TOPIC_SERVICE && namespace == "*");
    Some(
        filter
            .topics
            .iter()
            .any(|(topic, _)| is_filtered(topic))
            .then(|| VariablePermissions::of(access.acl.local().cloned().unwrap_or_default())),
    )
}

/// Authorizes an open subscription again. Called when tokens, policies or roles change, and when its token may have
/// expired. A subscriber that lost a permission, or whose permissions on variables changed, must subscribe again.
///
/// # Errors
/// The text that the stream ends with.
pub(crate) fn still_allowed(filter: &EventFilter, state: &State, ctx: &Ctx) -> Result<(), String> {
    match identify(&filter.auth_token, state, ctx) {
        Ok(access) if authorize(filter, &access).is_some_and(|now| now == filter.variables) => Ok(()),
        Err(why @ AuthError::Expired) => Err(why.reason().to_owned()),
        _ => Err(RESUBSCRIBE.to_owned()),
    }
}
