//! Finds the cause of a failed command, where the server's error does not say it.
//!
//! Nomad's clients compare texts such as `Permission denied` exactly, so servers cannot extend them. The command asks
//! instead, with calls that the user could make too, and so shows nothing that the user may not know.

use std::time::Duration;

use crate::api::methods::{Permission, row};
use crate::cli::args::{Command, VarCommand};
use crate::cli::enrolment::machine_profile::choice::with_readers;
use crate::cli::{Context, Failure};
use crate::client::{Class, Error};
use crate::console::log_line;
use crate::wire::body::acl::AclToken;
use crate::wire::body::health::HealthResponse;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{LockBreakRequest, VariablesApplyRequest};
use crate::wire::class::{ErrorKind, NO_LEADER};
use crate::wire::methods::{self, RpcMethod, Unary};
use crate::wire::msgpack::Msg;

/// Time limit for one request about a failure.
const CALL_TIME_MAX: Duration = Duration::from_secs(2);

/// Replaces each of the failures that only the lack of a leader causes by the same one. A write that may have been
/// applied keeps its unknown outcome.
pub(super) fn unified(context: &Context, failure: Failure) -> Failure {
    let is_leaderless = match &failure {
        Failure::Call(Error::Answered { class, .. }) => *class == Class::NotLeader,
        // The error of a stream.
        Failure::Other(_) => failure.kind() == ErrorKind::NoLeader,
        // A read whose time ran out while the server was waiting for a leader.
        Failure::Call(Error::Deadline { sent: true }) => lacks_leader(context),
        _ => false,
    };
    if is_leaderless { Failure::Call(Error::answered(NO_LEADER)) } else { failure }
}

/// Returns the permissions that a command needs on each of its variables, if it needs several. Its first refused call
/// shows only one of them.
pub(super) fn joint_permissions(command: &Command) -> Option<&'static str> {
    let Command::Var(command) = command else { return None };
    match command {
        VarCommand::Lock(lock) if lock.command.is_some() => None,
        VarCommand::Lock(_) | VarCommand::Set { .. } | VarCommand::Unset { .. } | VarCommand::Import(_) => {
            Some("variables:read and variables:write")
        }
        VarCommand::Undo(_) => Some("variables:history and variables:write"),
        VarCommand::History(history) if history.erase => Some("variables:history and variables:destroy"),
        _ => None,
    }
}

/// Returns a sentence about the cause of a failure, if one can be found. `joint` is from [`joint_permissions`].
pub(super) fn detail(context: &Context, failure: &Failure, joint: Option<&str>) -> Option<String> {
    match failure {
        Failure::Call(Error::Answered { class: Class::NotLeader, .. }) => why_leaderless(context),
        _ if failure.kind() == ErrorKind::Denied => why_denied(context, joint),
        _ => None,
    }
}

fn call<M: Unary<Request = GenericRequest>>(
    context: &Context,
    method: M,
    query: QueryOptions,
) -> Result<M::Reply, Error> {
    let limit = context.settings.timeout.min(CALL_TIME_MAX);
    context.client().invoke_within(method, &GenericRequest { query }, limit)
}

fn why_leaderless(context: &Context) -> Option<String> {
    let health: HealthResponse = call(context, methods::HoldfastHealth, context.query()).ok()?;
    let condition = health.conditions.iter().find(|condition| condition.is_unavailable())?;
    Some(format!("{} reports: {}; {}", health.name, condition.cause, condition.remedy))
}

/// Says what is wrong with the token, or else the permission that the denied request needs.
pub(super) fn why_denied(context: &Context, joint: Option<&str>) -> Option<String> {
    // Read the record first, because the request below may be denied too.
    let denied = context.interactive.as_ref().and_then(|shared| shared.denied());
    let needs = denied.and_then(|(method, argument)| needed(&method, &argument, joint));
    let holder = match call(context, methods::AclWhoAmI, context.fresh_query()) {
        Ok(reply) => holder(&reply.identity?.acl_token?)?,
        Err(error) if error.kind() == ErrorKind::StaysInSite => {
            "both your token and the other site's grant must allow it; see \"holdfast site grant\" there".to_owned()
        }
        Err(error) if !context.token.is_empty() => {
            // Servers deny a relay's client in the same way if its certificate is revoked.
            let may_be_revoked = context.settings.tls.is_some() && error.kind() == ErrorKind::Denied;
            let or = if may_be_revoked { "; or, behind a relay, the client certificate is revoked" } else { "" };
            return token_fault(error.kind()).map(|fault| fault + or).or(needs);
        }
        Err(_) => return needs,
    };
    Some(needs.map_or_else(|| holder.clone(), |needs| format!("{needs}; {holder}")))
}

fn lacks_leader(context: &Context) -> bool {
    call(context, methods::StatusLeader, context.query()).is_ok_and(|leader| leader.is_empty())
}

/// Warns if failures go unrecorded, for a command that has shown the health of nodes or services.
pub(super) fn warn_if_outdated(context: &Context) {
    // A lookup in all namespaces needs no permission.
    let query = QueryOptions { namespace: "*".to_owned(), per_page: 1, ..context.query() };
    let lookup = || call(context, methods::ServiceSummaries, query);
    if lacks_leader(context) {
        log_line("warning: the server knows no leader, so these statuses may be out of date");
    } else if lookup().is_ok_and(|reply| !reply.meta.known_leader) {
        log_line("warning: these statuses may be out of date; see \"holdfast server health\"");
    }
}

/// Warns if the servers require tokens and none was given. For an empty list, which servers return instead of a denial.
pub(super) fn warn_if_anonymous(context: &Context) {
    let who = || call(context, methods::AclWhoAmI, context.query()).ok()?.identity?.acl_token;
    if context.token.is_empty() && who().is_some_and(|token| token.accessor_id == "anonymous") {
        log_line(&with_readers("warning: no token was given, so only what anonymous callers may list was found"));
    }
}

/// Whether the caller is known to have every permission.
pub(super) fn may_do_anything(context: &Context) -> bool {
    let who = || call(context, methods::AclWhoAmI, context.query()).ok()?.identity?.acl_token;
    who().is_some_and(|token| holder(&token).is_none())
}

/// Interprets the error with which `ACL.WhoAmI` rejects a token.
fn token_fault(kind: ErrorKind) -> Option<String> {
    let fault = match kind {
        ErrorKind::ExpiredToken => "has expired: get a new one from \"holdfast acl token create\"",
        ErrorKind::MalformedToken => "is malformed: give the Secret of a token, which is a UUID",
        ErrorKind::Denied | ErrorKind::UnknownToken => {
            "is unknown: it has expired, was deleted, belongs to another cluster or region, or is the Accessor instead \
             of the Secret"
        }
        _ => return None,
    };
    Some(format!("the token {fault}"))
}

/// Describes the caller's token. Returns `None` if it has every permission, so that the denial has another cause.
fn holder(token: &AclToken) -> Option<String> {
    match token.accessor_id.as_str() {
        "anonymous" => return Some(with_readers("no token was given")),
        "acls-disabled" => return None,
        _ if token.kind == "management" => return None,
        _ => {}
    }
    let policies = token.policies.iter().flatten().map(|name| format!("the policy {name}"));
    let roles = token.roles.iter().flatten().map(|role| format!("the role {}", role.name));
    let links = policies.chain(roles).collect::<Vec<_>>().join(", ");
    Some(format!("the token has {}", if links.is_empty() { "no policy" } else { &links }))
}

/// Returns the permission that a request needs, in the notation of holdfast-routes(7).
fn needed(method: &str, argument: &[u8], joint: Option<&str>) -> Option<String> {
    let (required, permission) = row(method).map(|row| (row.permission, row.permission.notation()))?;
    let on = |permission: &str, path: &str, namespace: &str| {
        let namespace = if namespace.is_empty() { "default" } else { namespace };
        // Only an undo that removes a variable needs `destroy`.
        let permission = joint.filter(|_| permission != "variables:destroy").unwrap_or(permission);
        format!("{permission} on {path:?} in the namespace {namespace:?}")
    };
    let needs = match (method, required) {
        (methods::VariablesApply::NAME, _) => {
            let request = VariablesApplyRequest::from_bytes(argument).ok()?;
            let var = request.var?;
            let permission = if request.op.starts_with("delete") { "variables:destroy" } else { permission };
            on(permission, &var.path, if var.namespace.is_empty() { &request.write.namespace } else { &var.namespace })
        }
        (methods::VariablesTxn::NAME, _) => {
            "variables:write on each variable that it writes, and variables:destroy on each that it removes".to_owned()
        }
        (methods::KvVersion::NAME | methods::KvHistoryErase::NAME, _) => {
            format!("a management token, or a policy of holdfast's with {permission}; see holdfast-access(7)")
        }
        _ if method.starts_with("Holdfast.KV") => {
            "a rule in a keys block of consul.namespace for each of its keys; see holdfast-access(7)".to_owned()
        }
        (methods::EventStream::NAME, _) => {
            "node:read for --topic Node, read-job in the namespace for --topic Service, a rule on variables of the \
             namespace for --topic Variable, and a management token for other topics or for all"
                .to_owned()
        }
        (_, Permission::Management | Permission::OwnOrManagement | Permission::AclOrManagement) => {
            "a management token".to_owned()
        }
        (methods::NodeDeregister::NAME | methods::NodeUpdateDrain::NAME | methods::NodeUpdateEligibility::NAME, _) => {
            "node:write and, for a node without an agent, the permission to publish its services".to_owned()
        }
        (methods::ServiceDeleteById::NAME, _) => {
            "namespace:submit-job or delete-service-registration and, on a node without an agent, node:write".to_owned()
        }
        (_, Permission::Token) => "a valid token".to_owned(),
        (_, Permission::Namespace) => "a capability in the namespace".to_owned(),
        (_, Permission::Variables(_)) => {
            // These requests all have the fields `Path` and `Namespace`.
            let request = LockBreakRequest::from_bytes(argument).ok()?;
            on(permission, &request.path, &request.write.namespace)
        }
        (_, Permission::NodeRead | Permission::AgentRead | Permission::Rule(_)) => permission.to_owned(),
        (_, Permission::Anyone | Permission::Other(_)) => return None,
    };
    Some(format!("the request needs {needs}"))
}
