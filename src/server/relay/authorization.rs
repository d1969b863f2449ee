//! Decides who may give a relay a command.
//!
//! A relay has no tokens or policies, so the servers decide. While they do, the command's entry in the table of calls
//! holds a query to them instead of the command, and is forwarded, held and retried like any read. The first
//! query identifies the token. Unless that settles the matter, the second is a call that needs the same permission
//! as the command and changes nothing. Both are answered without a leader.
//!
//! Root and the relay's own user need no token on the Unix socket, since they could send the process a signal anyway.

use std::sync::Arc;

use crate::api;
use crate::api::outcome::ReplyResult;
use crate::base::id::CallId;
use crate::forward::patch::text_at;
use crate::server::context::ServerContext;
use crate::server::tables::calls::{ActiveCall, PendingCommand};
use crate::server::tables::parked::Query;
use crate::wire::body::acl::{AclToken, WhoAmIResponse};
use crate::wire::body::query::{QueryOptions, route_fields};
use crate::wire::class::{ErrorKind, PERMISSION_DENIED, with_status, without_prefixes};
use crate::wire::msgpack::Msg;
use crate::wire_structs;

use super::calls::{Permission, RelayRequest};

/// The method that identifies a token.
pub(super) const WHO_AM_I: &str = "ACL.WhoAmI";
/// The accessor that servers without ACLs give every caller.
pub(super) const ACLS_DISABLED: &str = "acls-disabled";
/// The accessor of a caller without a token.
pub(super) const ANONYMOUS: &str = "anonymous";
/// The accessor of a token that was not identified.
const UNKNOWN: &str = "unknown";

const NOT_LOCAL: &str = "Permission denied: a relay accepts this command only from its own machine";

wire_structs! {
    /// Arguments of every query to the servers.
    pub struct TokenQuery {
        /// The kind of profile, for Agent.Profile. Other methods ignore it.
        profile: String = "ReqType",
        ..query: QueryOptions,
    }
}

impl Permission {
    /// Returns a method that needs exactly this permission and has no effect.
    fn test_method(self, at_nomad: bool) -> &'static str {
        match (self, at_nomad) {
            (Permission::AgentRead, false) => "Holdfast.AgentSelf",
            (Permission::AgentRead, true) => "Agent.Host",
            (Permission::AgentWrite, false) => "Holdfast.Join",
            (Permission::AgentWrite, true) => "Agent.Profile",
            (Permission::OperatorRead, _) => "Operator.SchedulerGetConfiguration",
        }
    }
}

/// The state of a command's authorization.
#[derive(Debug)]
pub(in crate::server) enum Verdict {
    /// The call holds a query to the servers, and must be routed.
    Pending,
    /// The call holds the command, which is allowed or fails with an error. `accessor` names the caller for the audit.
    Decided { request: RelayRequest, accessor: String, result: Result<(), String> },
}

/// Begins to authorize a call that asks the relay for `request`.
pub(in crate::server) fn begin(cx: &mut ServerContext<'_>, id: CallId, request: RelayRequest) -> Option<Verdict> {
    let conn = cx.calls.get(id)?.origin.conn()?;
    let active = cx.calls.active(id)?;
    let decided = |accessor: &str, result| Some(Verdict::Decided { request, accessor: accessor.to_owned(), result });
    if request.permission().is_none() {
        return decided("", Ok(()));
    }
    if let Some(uid) = cx.conns.owner_uid(conn) {
        return decided(&format!("uid:{uid}"), Ok(()));
    }
    let accessor = if token_of(&active.query).is_empty() { ANONYMOUS } else { UNKNOWN };
    if request.is_local_only() && !active.query.caller.peer.ip().to_canonical().is_loopback() {
        return decided(accessor, Err(with_status(403, NOT_LOCAL)));
    }
    let command = PendingCommand { query: active.query.clone(), accessor: accessor.to_owned() };
    ask(active, command, WHO_AM_I, &cx.settings.region)
}

/// Handles the answer to the query that a call holds. Returns `None` if it holds none.
pub(in crate::server) fn on_answer(
    cx: &mut ServerContext<'_>,
    id: CallId,
    (answer, kind): (&ReplyResult, ErrorKind),
    at_nomad: bool,
) -> Option<Verdict> {
    let active = cx.calls.active(id)?;
    let mut command = *active.command.take()?;
    let request = RelayRequest::of(command.query.method.name)?;
    let result = match answer {
        ReplyResult::Body(body) if active.query.method.name == WHO_AM_I => match token_in(body) {
            Some(token) => {
                command.accessor = token.accessor_id;
                if token.kind != "management" && command.accessor != ACLS_DISABLED {
                    return ask(active, command, request.permission()?.test_method(at_nomad), &cx.settings.region);
                }
                Ok(())
            }
            // The caller is a node or a workload.
            None => Err(PERMISSION_DENIED.to_owned()),
        },
        ReplyResult::Body(_) => Ok(()),
        _ if kind.rejects_token() => Err(PERMISSION_DENIED.to_owned()),
        ReplyResult::Error(text) | ReplyResult::BadArguments(text) => Err(with_status(
            503,
            format_args!(
                "the servers cannot check the token ({}); root and the relay's user need none on the \
             relay's Unix socket, and SIGHUP reloads the relay",
                without_prefixes(text)
            ),
        )),
    };
    active.query = command.query;
    Some(Verdict::Decided { request, accessor: command.accessor, result })
}

/// Sets the command aside, and makes the call a query with the caller's token.
fn ask(active: &mut ActiveCall, command: PendingCommand, method: &str, region: &str) -> Option<Verdict> {
    let auth_token = token_of(&command.query).to_owned();
    // A caller must not be able to choose a region whose servers are more generous.
    let query = QueryOptions { region: region.to_owned(), allow_stale: true, auth_token, ..QueryOptions::default() };
    let body = TokenQuery { profile: "cmdline".to_owned(), query }.to_shared();
    active.fields = route_fields(&body, 0).ok()?;
    active.query =
        Query { method: api::method(method).ok()?, body, base: 0, caller: Arc::clone(&command.query.caller) };
    active.command = Some(Box::new(command));
    Some(Verdict::Pending)
}

fn token_of(query: &Query) -> &str {
    text_at(&query.body, &["AuthToken"]).unwrap_or_default()
}

/// Returns the token in a reply of ACL.WhoAmI.
pub(super) fn token_in(reply: &[u8]) -> Option<AclToken> {
    WhoAmIResponse::from_bytes(reply).ok()?.identity?.acl_token
}
