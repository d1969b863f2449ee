//! The errors of calls that no retry can forward.

use std::net::{Ipv4Addr, SocketAddr};

use crate::base::id::CallId;
use crate::conn::report::Cause;
use crate::conn::rpc_client::REPLY_TOO_LARGE;
use crate::forward::outbound::OutboundRequest;
use crate::forward::retry::{RetryDecision, no_connection};
use crate::server::context::{Next, ServerContext};
use crate::server::io::Settings;
use crate::server::usage::logged::RefusalKey;
use crate::wire::class::{Class, ErrorCode, ErrorKind, SERVER_REVOKED, with_status};
use crate::wire::rpc::request_head_bytes_max;

/// Error text of an agent that the servers turn away. Its class is that of a refusal, since no retry can help.
const AGENT_REVOKED: &str =
    "not enrolled: this agent's enrolment is revoked; run \"holdfast join --reset\" on it with a new join token";

/// Returns the error with which a process answers calls once its enrolment is revoked.
pub(super) fn revoked(cx: &ServerContext<'_>) -> (String, ErrorCode) {
    match cx.settings.is_relay() {
        true => (AGENT_REVOKED.to_owned(), ErrorCode { class: Class::Refused, kind: ErrorKind::NotEnrolled }),
        false => (SERVER_REVOKED.to_owned(), ErrorCode { class: Class::NotLeader, kind: ErrorKind::Other }),
    }
}

/// Logs and fails a call for a region of which no server is known.
pub(super) fn no_path_to_region(cx: &mut ServerContext<'_>, id: CallId) -> Next {
    let Some(active) = cx.calls.active(id) else { return Next::Wait };
    let (region, method) = (active.fields.region.clone(), active.query.method.name);
    let peer = active.query.caller.peer;
    log_unknown_region(cx, peer, &region, method);
    Next::refuse(ErrorKind::NoPathToRegion, "No path to region")
}

/// Logs that a client has named a region of which no server is known.
pub(super) fn log_unknown_region(cx: &mut ServerContext<'_>, peer: SocketAddr, region: &str, method: &str) {
    let key = RefusalKey::new(peer.ip(), Cause::Region, (region, method));
    cx.outputs.log_cause_once(cx.now, key, format_args!("region={region:?} method={method} remote_addr={peer}"));
}

/// Logs the servers of a region that were tried in vain, and returns the error that Nomad would give (R8.24).
pub(super) fn region_unreachable(cx: &mut ServerContext<'_>, region: &str, causes: &[String], error: &str) -> String {
    let key = RefusalKey::new(Ipv4Addr::UNSPECIFIED.into(), Cause::Region, region);
    let text = format_args!("no server of a region can be reached: region={region} tried={causes:?}");
    cx.outputs.log_once(cx.now, key, log::Level::Warn, text);
    no_connection(error)
}

/// Returns the error for a request that the next server would refuse to receive because of its size.
pub(super) fn request_too_large(cx: &ServerContext<'_>, request: &OutboundRequest) -> Option<Next> {
    let limit = cx.settings.conn.max_message_bytes;
    (request_head_bytes_max(&request.method) + request.body.len() > limit).then(|| {
        Next::fail(with_status(
            413,
            format_args!("the request is too large to forward: rpc.max_message is {limit} bytes"),
        ))
    })
}

/// Returns the error for a call or stream that would wait at a server where this process has no room for another.
pub(super) fn too_many_waits(settings: &Settings) -> String {
    let limit = settings.wait_conns_max * settings.conn.mux.max_streams;
    let cause =
        format_args!("too many watches, lock waiters and streams pass through this process: {limit} is the limit");
    with_status(429, format_args!("{cause}; watch prefixes instead, or use more agents or relays"))
}

/// Fails a call whose reply was too large to receive. A write may have been applied.
pub(super) fn reply_too_large(decision: RetryDecision) -> Next {
    if decision == RetryDecision::Tell {
        return Next::fail(format!("{REPLY_TOO_LARGE}; ask for less, as with per_page, or raise the limit"));
    }
    Next::unknown(REPLY_TOO_LARGE)
}
