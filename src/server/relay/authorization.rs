//! Decides who may give a relay a command.
//!
//! A relay has no tokens or policies, so the servers decide. The command waits while the relay asks them with a call of
//! its own, which is forwarded, held and retried like any read. The first question identifies the token. Unless that
//! settles the matter, the second is a call that needs the same permission as the command and changes nothing. Both are
//! answered without a leader.
//!
//! Root and the relay's own user need no token on the Unix socket, since they could send the process a signal anyway.

use std::sync::Arc;

use crate::api::methods::RelayRequest;
use crate::api::outcome::ReplyResult;
use crate::base::id::CallId;
use crate::server::context::ServerContext;
use crate::server::tables::calls::Origin;
use crate::server::tables::parked::Query;
use crate::wire::body::acl::{AclToken, WhoAmIResponse};
use crate::wire::body::query::{QueryOptions, route_fields};
use crate::wire::class::{ErrorKind, PERMISSION_DENIED, with_status, without_prefixes};
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;
use crate::wire::patch::text_at;
use crate::{api, wire_structs};

use super::calls::Permission;

/// The accessor that servers without ACLs give every caller.
pub(super) const ACLS_DISABLED: &str = "acls-disabled";
/// The accessor of a caller without a token.
pub(in crate::server) const ANONYMOUS: &str = "anonymous";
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
    fn test_method(self, at_nomad: bool) -> &'static api::Method {
        match (self, at_nomad) {
            (Permission::AgentRead, false) => api::served(methods::AgentSelf),
            (Permission::AgentRead, true) => api::served(methods::AgentHost),
            (Permission::AgentWrite, false) => api::served(methods::HoldfastJoin),
            (Permission::AgentWrite, true) => api::served(methods::AgentProfile),
            (Permission::OperatorRead, _) => api::served(methods::OperatorSchedulerGetConfiguration),
        }
    }
}

/// The decision on a command, which is allowed or fails with an error.
#[derive(Debug)]
pub(in crate::server) struct Verdict {
    pub(in crate::server) request: RelayRequest,
    /// The caller's name for the audit log.
    pub(in crate::server) accessor: String,
    pub(in crate::server) result: Result<(), (ErrorKind, String)>,
}

/// Begins to authorize a call that asks the relay for `request`. Returns `None` if the servers are asked.
pub(in crate::server) fn begin(cx: &mut ServerContext<'_>, id: CallId, request: RelayRequest) -> Option<Verdict> {
    let conn = cx.calls.get(id)?.origin.conn()?;
    let active = cx.calls.active(id)?;
    let decided = |accessor: &str, result| Some(Verdict { request, accessor: accessor.to_owned(), result });
    if request.permission().is_none() {
        return decided("", Ok(()));
    }
    if let Some(uid) = cx.conns.owner_uid(conn) {
        return decided(&format!("uid:{uid}"), Ok(()));
    }
    let accessor = if token_of(&active.query).is_empty() { ANONYMOUS } else { UNKNOWN };
    if request.is_local_only() && !active.query.caller.peer.ip().to_canonical().is_loopback() {
        return decided(accessor, Err((ErrorKind::Denied, with_status(403, NOT_LOCAL))));
    }
    accessor.clone_into(&mut active.accessor);
    ask(cx, id, api::served(methods::AclWhoAmI))
}

/// Handles the answer to a command's question, whose method was `asked`. Returns `None` if the servers are asked again.
pub(in crate::server) fn on_answer(
    cx: &mut ServerContext<'_>,
    (id, asked): (CallId, &api::Method),
    (answer, kind): (&ReplyResult, ErrorKind),
    at_nomad: bool,
) -> Option<Verdict> {
    let active = cx.calls.active(id)?;
    let request = active.query.method.row().at_relay?;
    let result = match answer {
        ReplyResult::Body(body) if asked.is(methods::AclWhoAmI) => match token_in(body) {
            Some(token) => {
                active.accessor = token.accessor_id;
                if token.kind != "management" && active.accessor != ACLS_DISABLED {
                    return ask(cx, id, request.permission()?.test_method(at_nomad));
                }
                Ok(())
            }
            // The caller is a node or a workload.
            None => Err((ErrorKind::Denied, PERMISSION_DENIED.to_owned())),
        },
        ReplyResult::Body(_) => Ok(()),
        _ if kind.rejects_token() => Err((ErrorKind::Denied, PERMISSION_DENIED.to_owned())),
        ReplyResult::Error(text) | ReplyResult::BadArguments(text) => {
            let remedy = "root and the relay's user need none on the relay's Unix socket, and SIGHUP reloads the relay";
            let text = format!("the servers cannot check the token ({}); {remedy}", without_prefixes(text));
            Err((ErrorKind::Other, with_status(503, text)))
        }
    };

    Some(Verdict { request, accessor: std::mem::take(&mut active.accessor), result })
}

/// Calls `method` at the servers with the token of a command. The verdict must wait for the answer.
fn ask(cx: &mut ServerContext<'_>, id: CallId, method: &'static api::Method) -> Option<Verdict> {
    let command = &cx.calls.active(id)?.query;
    let (auth_token, caller) = (token_of(command).to_owned(), Arc::clone(&command.caller));
    // A caller must not be able to choose a region whose servers are more generous.
    let query =
        QueryOptions { region: cx.settings.region.clone(), allow_stale: true, auth_token, ..QueryOptions::default() };
    let body = TokenQuery { profile: "cmdline".to_owned(), query }.to_shared();
    let fields = route_fields(&body, 0).ok()?;
    cx.calls.ask(cx.now, Origin::Command(id), Query { method, body, base: 0, caller }, fields);
    None
}

fn token_of(query: &Query) -> &str {
    text_at(&query.body, &["AuthToken"]).unwrap_or_default()
}

/// Returns the token in a reply of ACL.WhoAmI.
pub(super) fn token_in(reply: &[u8]) -> Option<AclToken> {
    WhoAmIResponse::from_bytes(reply).ok()?.identity?.acl_token
}
