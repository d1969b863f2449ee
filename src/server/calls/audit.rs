//! The audit log: one line for each write, for each call of a method that changes something outside the log or hands out
//! secrets, and for each call or stream that was denied (R8.15).
//!
//! Heartbeats and other writes that had nothing to do produce no line, unless `audit.enforce` has announced them. The
//! details of a request are extracted by `api::audit`, which reveals no secrets.

mod batch;
pub(in crate::server) mod gate;

use std::cell::OnceCell;
use std::fmt::Write as _;
use std::net::SocketAddr;

use log::Level;

use crate::api::audit::{self, Extract, Recorded, Subject, WrittenObjects};
use crate::api::outcome::ReplyResult;
use crate::api::{Access, Caller};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::conn::report::Cause;
use crate::server::address_text::address_text;
use crate::server::context::ServerContext;
use crate::server::forwarding::caller_of_stream;
use crate::server::io::Output;
use crate::server::streams::ServedStreams;
use crate::server::tables::calls::{Announcement, Call, Origin, Phase, Step, Written};
use crate::server::tables::parked::Query;
use crate::server::usage::logged::RefusalKey;
use crate::state::State;
use crate::wire::class::{Class, ErrorCode, ErrorKind, OUTCOME_UNKNOWN};
use crate::wire::json::push_json_string;

use self::gate::Waiter;

/// The result in the line that announces a call. Its token has not been checked yet.
const RECEIVED: &str = "received";

/// The data for one audit line.
struct AuditRecord<'a> {
    method: &'a str,
    via: &'static str,
    body: &'a [u8],
    /// The details of the body, if it has been read already.
    extract: Option<Extract>,
    caller: &'a Caller,
    /// The caller's address, whose port differs between the writes of a batch.
    peer: SocketAddr,
    result: &'static str,
    error: &'a str,
    index: u64,
    /// Whether the call got the stored result of an earlier attempt.
    is_repeated: bool,
    /// IDs of the tokens, roles, key or Consul session that the write concerns, which the request may not contain.
    ids: &'a [String],
    /// The objects of the call's log command, if it has proposed one.
    objects: Option<&'a WrittenObjects>,
}

impl<'a> AuditRecord<'a> {
    /// Returns the record for an answered call, or `None` if the call is not audited.
    fn of(
        call: &'a Call,
        parked: Option<&'a Query>,
        (error, class): (&'a str, Class),
        is_refusal: bool,
        state: &State,
    ) -> Option<AuditRecord<'a>> {
        let (query, extract, written) = match &call.phase {
            // The server that served the call has audited it.
            Phase::Active(active) if active.answered_remotely || active.is_audited => return None,
            Phase::Active(active) => (&active.query, active.audit.as_deref(), active.written),
            Phase::Parked { .. } => (parked?, None, None),
        };
        // A keepalive does not count as a write.
        let is_write = query.method.access == Access::Write
            && !query.method.row().keepalive
            && (written.is_some() || !error.is_empty());
        let extract = extract.cloned().map_or_else(OnceCell::new, OnceCell::from);
        let request = || extract.get_or_init(|| Extract::of(query.method.name, &query.body));
        let recorded = Recorded::of(query.method.name);
        let is_announced = matches!(&call.phase, Phase::Active(active) if active.announcement == Announcement::Made);
        if !is_write && !is_refusal && !is_announced && !recorded.includes(state, request) {
            return None;
        }
        let result = match (error, written) {
            ("", Some(Written { conflict: true, .. })) => "conflict",
            ("", _) if recorded == Recorded::AsIgnored => "ignored",
            _ => result_of_error(error, class),
        };
        let via = match call.origin {
            Origin::Rpc { .. } => "rpc",
            Origin::Http { .. } => "http",
            Origin::Dns => "dns",
            Origin::Agent(_) | Origin::Command(_) | Origin::Batch => return None,
        };
        let active = match &call.phase {
            // A stored result may be that of another write with the same number, unless the call has succeeded.
            Phase::Active(active) if !active.is_replayed || error.is_empty() => Some(active),
            _ => None,
        };
        Some(AuditRecord {
            ids: active.map_or(&[], |active| &active.written_ids),
            objects: active.and_then(|active| active.written_objects.as_deref()),
            method: query.method.name,
            via,
            body: &query.body,
            extract: extract.into_inner(),
            caller: call.caller(),
            peer: call.caller().peer,
            result,
            error,
            index: active.and(written).map_or(0, |written| written.index),
            is_repeated: active.is_some_and(|active| active.is_replayed),
        })
    }

    /// Formats the record as one JSON object.
    fn line(&self, time: &str, region: &str, server: &str, subject: &Subject) -> String {
        let mut line = line_start(time, region, server, self.method);
        text(&mut line, "operation", &subject.operation);
        text(&mut line, "via", self.via);
        text(&mut line, "peer", &address_text(self.peer));
        let tls_name = self.caller.tls_names.as_deref().and_then(|names| names.first());
        text(&mut line, "tls_name", tls_name.map_or("", String::as_str));
        if let Some(relay) = &self.caller.provenance.relay {
            text(&mut line, "relay", &address_text(relay.peer));
            text(&mut line, "relay_name", &relay.name);
        }
        text(&mut line, "accessor", &subject.accessor);
        text(&mut line, "who", &subject.who);
        text(&mut line, "machine", &subject.machine);
        text(&mut line, "node_id", subject.node_id.as_deref().unwrap_or_default());
        text(&mut line, "namespace", &subject.namespace);
        list(&mut line, "objects", &subject.objects);
        list(&mut line, "ids", self.ids);
        if subject.more > 0 {
            let _ = write!(line, ",\"more_objects\":{}", subject.more);
        }
        text(&mut line, "result", self.result);
        text(&mut line, "error", &subject.without_secrets(self.error));
        if self.index > 0 {
            let _ = write!(line, ",\"index\":{}", self.index);
        }
        if self.is_repeated {
            line.push_str(",\"repeated\":true");
        }
        line.push('}');
        line
    }
}

/// Returns whether a line is about a call that changed nothing and had no valid token, which anybody can cause.
pub(crate) fn is_anonymous_refusal(line: &[u8]) -> bool {
    // Quotation marks within values are escaped.
    let has = |field: &str| memchr::memmem::find(line, field.as_bytes()).is_some();
    let names_nobody = || !has(r#""accessor":"#) && !has(r#""node_id":"#) && has(r#""peer":"#);
    (has(r#""result":"refused""#) || !has(r#""index":"#))
        && (has(r#""accessor":"anonymous""#) || has(r#""accessor":"unknown""#) || names_nobody())
}

/// Returns whether `audit.enforce` holds a call that is about to run, which happens at most once.
///
/// A failing audit log must neither let locks and nodes expire, nor block its own remedy. Lists pass because
/// semaphores depend on them, and their data can be read key by key without a line.
pub(in crate::server) fn must_announce(cx: &mut ServerContext<'_>, id: CallId) -> bool {
    let Some((origin, active)) = cx.calls.origin_and_active(id) else { return false };
    let method = active.query.method;
    let is_recorded = method.access == Access::Write || Recorded::of(method.name) == Recorded::Always;
    let is_exempt = origin.conn().is_none() || method.row().is_vital() || method.row().remedy;
    let must_wait = is_recorded && !is_exempt && active.announcement == Announcement::NotMade;
    if must_wait {
        active.announcement = Announcement::Made;
    }
    must_wait
}

/// Returns the line that announces a call or stream, unless its caller has gone.
pub(in crate::server) fn announcement(
    cx: &mut ServerContext<'_>,
    streams: &ServedStreams,
    waiter: &Waiter,
) -> Option<String> {
    let line = match waiter {
        Waiter::Call(id) => {
            let record =
                AuditRecord::of(cx.calls.get(*id)?, None, ("", Class::Refused), false, &cx.current_state.load())?;
            line_of(cx, &AuditRecord { result: RECEIVED, ..record })
        }
        Waiter::Stream(key, ..) => line_of_stream(cx, streams, *key, "started", "")?,
    };
    cx.outputs.metrics.count(Id::AuditLines);
    Some(line)
}

/// Audits a call that is about to be answered, and counts it if it was denied.
pub(in crate::server) fn answer(
    cx: &mut ServerContext<'_>,
    call: &Call,
    parked: Option<&Query>,
    (result, code): (&ReplyResult, ErrorCode),
) {
    let error = match result {
        ReplyResult::Body(_) => "",
        ReplyResult::Error(text) | ReplyResult::BadArguments(text) => text.as_str(),
    };
    let refusal = audit::denial_label(code.kind);
    if let Some(reason) = refusal {
        cx.outputs.metrics.count_labelled(Id::Refused, reason);
    }
    if cx.settings.audit
        && let Some(record) =
            AuditRecord::of(call, parked, (error, code.class), refusal.is_some(), &cx.current_state.load())
    {
        lines_of(cx, call, &record).for_each(|line| emit(cx, line));
    }
}

/// Audits a call whose caller has gone while it may still take effect.
pub(in crate::server) fn abandoned(cx: &mut ServerContext<'_>, id: CallId) {
    let Some(call) = cx.calls.get(id).filter(|_| cx.settings.audit) else { return };
    let Phase::Active(active) = &call.phase else { return };
    let may_take_effect = match active.step() {
        Step::Proposing(_)
        | Step::MakingKey
        | Step::Reloading { .. }
        | Step::ChangingMembership { .. }
        | Step::AtNode { .. } => true,
        // The server that has received the call audits it.
        Step::Forwarded(_) | Step::Merged { .. } => false,
        _ => active.written.is_some() || active.maybe_applied,
    };
    let error =
        (if active.written.is_some() && !active.is_replayed { "" } else { OUTCOME_UNKNOWN }, Class::OutcomeUnknown);
    if may_take_effect && let Some(record) = AuditRecord::of(call, None, error, false, &cx.current_state.load()) {
        lines_of(cx, call, &record).for_each(|line| emit(cx, line));
    }
}

/// Audits a result that belongs to no call: that of a reload by signal, or of a restore, which outlives its stream.
/// `Ok` has the index of the log entry, or 0.
pub(in crate::server) fn without_caller(
    cx: &mut ServerContext<'_>,
    method: &str,
    via: &str,
    result: Result<u64, (&str, Class)>,
) {
    if !cx.settings.audit {
        return;
    }
    let mut line = line_start(&cx.ctx.wall.rfc3339(), &cx.settings.region, &cx.settings.name, method);
    text(&mut line, "via", via);
    let (error, class) = result.err().unwrap_or(("", Class::Refused));
    text(&mut line, "result", result_of_error(error, class));
    text(&mut line, "error", &Subject::default().without_secrets(error));
    if let Ok(index @ 1..) = result {
        let _ = write!(line, ",\"index\":{index}");
    }
    emit(cx, line + "}");
}

fn result_of_error(error: &str, class: Class) -> &'static str {
    match error {
        "" => "ok",
        _ if matches!(class, Class::LeadershipLost | Class::OutcomeUnknown) => "unknown",
        _ => "refused",
    }
}

/// Audits a command that a relay has carried out or refused. Without an audit log, the line goes to the ordinary log.
/// `error` is empty for a success, and `None` if the outcome is unknown.
pub(in crate::server) fn relay_command(cx: &mut ServerContext<'_>, id: CallId, accessor: String, error: Option<&str>) {
    let error = error.map_or((OUTCOME_UNKNOWN, Class::OutcomeUnknown), |text| (text, Class::Refused));
    let Some(active) = cx.calls.active(id) else { return };
    // A server has only answered a question about the token.
    active.answered_remotely = false;
    let Some(record) =
        cx.calls.get(id).and_then(|call| AuditRecord::of(call, None, error, true, &cx.current_state.load()))
    else {
        return;
    };
    let mut subject = audit::subject(record.method, record.body, &cx.current_state.load(), cx.ctx, record.caller);
    subject.accessor = accessor;
    let line = record.line(&cx.ctx.wall.rfc3339(), &cx.settings.region, &cx.settings.name, &subject);
    if cx.settings.audit {
        emit(cx, line);
    } else if record.error.is_empty() {
        cx.outputs.log(Level::Info, format!("audit: {line}"));
    } else {
        let key = RefusalKey::new(record.caller.peer.ip(), Cause::Rpc, (record.method, &subject.accessor));
        cx.outputs.log_once(cx.now, key, Level::Warn, format_args!("audit: {line}"));
    }
    if let Some(active) = cx.calls.active(id) {
        active.is_audited = true;
    }
}

/// Counts and audits a streaming call that is refused, if that is a denial.
pub(in crate::server) fn refused_stream(
    cx: &mut ServerContext<'_>,
    streams: &ServedStreams,
    key: Key,
    kind: ErrorKind,
) {
    let Some(reason) = audit::denial_label(kind) else { return };
    cx.outputs.metrics.count_labelled(Id::Refused, reason);
    write_of_stream(cx, streams, key, "refused", kind.fixed_text().unwrap_or_default());
}

/// Returns whether a streaming call is recorded even if its handler accepts it.
pub(in crate::server) fn records_stream(streams: &ServedStreams, key: Key) -> bool {
    streams.starting(key).is_some_and(|(_, _, method, _)| Recorded::of(method.name) == Recorded::Always)
}

/// Audits a streaming call that has not begun yet.
pub(in crate::server) fn write_of_stream(
    cx: &mut ServerContext<'_>,
    streams: &ServedStreams,
    key: Key,
    result: &'static str,
    error: &str,
) {
    if let Some(line) = line_of_stream(cx, streams, key, result, error) {
        emit(cx, line);
    }
}

fn line_of_stream(
    cx: &mut ServerContext<'_>,
    streams: &ServedStreams,
    key: Key,
    result: &'static str,
    error: &str,
) -> Option<String> {
    let (conn, via, method, body) = streams.starting(key).filter(|_| cx.settings.audit)?;
    let caller = caller_of_stream(cx, conn, &body)?;
    let record = AuditRecord {
        method: method.name,
        via,
        body: &body,
        extract: None,
        caller: &caller,
        peer: caller.peer,
        result,
        error,
        index: 0,
        is_repeated: false,
        ids: &[],
        objects: None,
    };
    Some(line_of(cx, &record))
}

/// Returns the line of a call, or one for each write of a batch.
fn lines_of(cx: &ServerContext<'_>, call: &Call, record: &AuditRecord<'_>) -> impl Iterator<Item = String> + use<> {
    let of_batch = batch::lines_of(cx, call, record);
    of_batch.is_none().then(|| line_of(cx, record)).into_iter().chain(of_batch.unwrap_or_default())
}

fn line_of(cx: &ServerContext<'_>, record: &AuditRecord<'_>) -> String {
    let mut extract = record.extract.clone().unwrap_or_else(|| Extract::of(record.method, record.body));
    if let Some(objects) = record.objects {
        extract.set_written(objects);
    } else if record.result == RECEIVED {
        extract.resize_for_announcement(record.method, record.body, &cx.current_state.load(), cx.ctx);
    } else if record.error.is_empty() {
        extract.truncate_for_success(record.method);
    } else {
        extract.truncate_for_refusal();
    }
    let mut subject = extract.into_subject(record.method, &cx.current_state.load(), cx.ctx, record.caller);
    if cx.settings.relay.is_some() {
        // Only the servers know whose token it is, and whether they have ACLs.
        subject.accessor.clear();
    }
    record.line(&cx.ctx.wall.rfc3339(), &cx.settings.region, &cx.settings.name, &subject)
}

fn emit(cx: &mut ServerContext<'_>, line: String) {
    cx.outputs.metrics.count(Id::AuditLines);
    cx.outputs.output(Output::Audit(line));
}

/// Returns the fields that every line starts with, in an object that is not closed yet.
fn line_start(time: &str, region: &str, server: &str, method: &str) -> String {
    let mut line = String::with_capacity(512);
    line.push('{');
    text(&mut line, "time", time);
    text(&mut line, "region", region);
    text(&mut line, "server", server);
    text(&mut line, "method", method);
    line
}

/// Adds a field; an empty one is left out.
#[inline(always)]
fn text(line: &mut String, name: &str, value: &str) {
    if value.is_empty() {
        return;
    }
    if !line.ends_with('{') {
        line.push(',');
    }
    line.push('"');
    line.push_str(name);
    line.push_str("\":");
    push_json_string(value, line);
}

/// Adds a list after another field; an empty one is left out.
fn list(line: &mut String, name: &str, values: &[String]) {
    let Some((first, rest)) = values.split_first() else { return };
    line.extend([",\"", name, "\":["]);
    push_json_string(first, line);
    for value in rest {
        line.push(',');
        push_json_string(value, line);
    }
    line.push(']');
}
