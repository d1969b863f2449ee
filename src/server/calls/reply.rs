//! Delivers replies: words and classifies errors, updates metrics and logs, and writes the reply to the connection.

use std::sync::Arc;

use log::Level;

use crate::api::Access;
use crate::api::outcome::ReplyResult;
use crate::base::id::{CallId, StreamId};
use crate::base::metric::Id;
use crate::conn::Answer;
use crate::server::budget::replies::SharedReply;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{Call, Origin, Phase};
use crate::server::tables::parked::Query;
use crate::wire::class::{Class, ErrorCode, ErrorKind, OUTCOME_UNKNOWN};

use super::{accounting, audit};

/// Fails a call with an error of this server.
///
/// If an earlier attempt of the write may have been applied, the error is reported as an unknown outcome, not as a
/// refusal.
pub(in crate::server) fn own_error(cx: &mut ServerContext<'_>, id: CallId, text: String, code: ErrorCode) -> Next {
    debug_assert_eq!(code, ErrorCode::of_stored(&text), "callers that get only the text would misread {text:?}");
    let (class, Some(active)) = (code.class, cx.calls.active(id)) else { return Next::FailAs(text, code) };
    // The server that resent a write needs every other class to decide whether to try again.
    let is_unsure =
        (active.maybe_applied && class != Class::OutcomeUnknown) || (active.is_resent() && class == Class::Refused);
    if !is_unsure {
        return Next::FailAs(text, code);
    }
    cx.outputs.metrics.count(Id::OutcomeUnknown);
    let write = active.stamp.as_ref().map(|stamp| format!(" (session {}, write {})", stamp.id, stamp.sequence));
    let text = format!("{OUTCOME_UNKNOWN}: an earlier try may have been applied{}: {text}", write.unwrap_or_default());
    Next::FailAs(text, ErrorCode { class: Class::OutcomeUnknown, kind: ErrorKind::Other })
}

/// Audits, counts and answers a call that has been removed from the table. `parked` is its query if it was parked.
///
/// Only an RPC's reply is written here. The response to an HTTP request is left to the caller.
pub(in crate::server) fn deliver(
    cx: &mut ServerContext<'_>,
    call: &Call,
    parked: Option<&Query>,
    (result, code): (&ReplyResult, ErrorCode),
    shared: Option<&Arc<SharedReply>>,
) {
    // A caller that sends one of holdfast's own fields also understands the error class.
    let understands_error_class = match &call.phase {
        Phase::Active(active) => active.fields.hop || active.fields.stamp.is_some() || active.fields.caller.is_some(),
        Phase::Parked { .. } => false,
    };
    audit::answer(cx, call, parked, (result, code));
    accounting::answered(cx, call, parked, result, code.kind);
    let mut name = parked.map_or("", |query| query.method.name);
    if let Phase::Active(active) = &call.phase {
        name = active.query.method.name;
        let kind = match active.query.method.access {
            // The other server may have parked it.
            _ if active.answered_remotely => None,
            Access::Write => Some("write"),
            Access::AnyServer => Some("node"),
            Access::Local | Access::LocalRegion | Access::Read => Some("read"),
        };
        if let Some(kind) = kind {
            cx.outputs.metrics.observe(Id::CallTime, kind, cx.now.since(active.since));
        }
    }
    if matches!(result, ReplyResult::BadArguments(_)) {
        cx.outputs.metrics.count(Id::RpcRequestError);
    }
    if cx.outputs.log_enabled(Level::Debug) {
        log_call(cx, call, name, result);
    }
    match call.origin {
        Origin::Rpc { conn, stream, seq } => {
            cx.conns.set_busy(conn, stream, None);
            let understands_error_class =
                understands_error_class || (matches!(result, ReplyResult::Error(_)) && cx.conns.is_of_site(conn));
            cx.conns.with(cx.now, conn, |now, c| {
                if let Some(shared) = shared {
                    return c.reply_shared(now, stream, seq, name, shared.clone());
                }
                let answer = match result {
                    ReplyResult::Body(body) => Answer::Body(body),
                    ReplyResult::Error(text) if understands_error_class => Answer::Coded(text, code.class, code.kind),
                    ReplyResult::Error(text) => Answer::Error(text),
                    ReplyResult::BadArguments(text) => Answer::LastError(text),
                };
                c.reply(now, stream, seq, name, answer);
            });
        }
        Origin::Http { conn, .. } => cx.conns.set_busy(conn, StreamId(0), None),
        Origin::Dns | Origin::Agent(_) | Origin::Command(_) | Origin::Batch => {}
    }
}

/// Logs a completed RPC at debug level. HTTP requests are logged separately.
fn log_call(cx: &mut ServerContext<'_>, call: &Call, name: &str, result: &ReplyResult) {
    let Origin::Rpc { conn, .. } = call.origin else { return };
    let Some(caller) = cx.conns.caller_of(conn) else { return };
    let took = match &call.phase {
        Phase::Active(active) => format!(" duration={:?}", cx.now.since(active.since)),
        // A parked call has spent its time waiting for a change.
        Phase::Parked { .. } => String::new(),
    };
    let error = match result {
        ReplyResult::Body(_) => String::new(),
        ReplyResult::Error(text) | ReplyResult::BadArguments(text) => format!(" error={text:?}"),
    };
    let text = format!("rpc: request complete: method={name} remote_addr={}{took}{error}", caller.peer);
    cx.outputs.log(Level::Debug, text);
}
