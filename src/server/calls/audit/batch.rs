//! Gives each write of a batch the audit line that it would have got as a call of its own.

use crate::api::audit::Extract;
use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::methods::Row;
use crate::server::context::ServerContext;
use crate::server::tables::calls::{Call, Phase};
use crate::wire::body::kv::merged::MergedOutline;
use crate::wire::entry::kv::{BATCH_WRITES_MAX, KvVerb};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::AuditRecord;

/// Returns the lines of a batch that this server has proposed, or has answered from its stored result. Returns `None`
/// for any other call, so that a caller without permissions causes only one line.
pub(super) fn lines_of(cx: &ServerContext<'_>, call: &Call, batch: &AuditRecord<'_>) -> Option<Vec<String>> {
    let Phase::Active(active) = &call.phase else { return None };
    let may_be_applied = batch.result == "ok" || (batch.result == "unknown" && batch.objects.is_some());
    if !Row::of(batch.method).is(methods::KvBatch) || !may_be_applied || batch.body.len() > SMALL_BODY_BYTES {
        return None;
    }
    let MergedOutline { writes, ports } = MergedOutline::from_bytes(batch.body).ok()?;
    // No handler has checked the request of a replay.
    let count = active.written.map_or(writes.len(), |written| written.count.into());
    if writes.len() != count || !writes.iter().all(|it| KvVerb::from_word(&it.verb).is_some()) {
        return None;
    }
    let (verbs, keys): (Vec<_>, Vec<_>) = writes.into_iter().take(BATCH_WRITES_MAX).map(|it| (it.verb, it.key)).unzip();
    let mut extract = Extract::of(methods::KvApply::NAME, batch.body);
    extract.set_objects(keys);
    let mut subject = extract.into_subject(methods::KvApply::NAME, &cx.current_state.load(), cx.ctx, batch.caller);
    let (keys, time) = (std::mem::take(&mut subject.objects), cx.ctx.wall.rfc3339());
    let line = |(nth, (verb, key)): (u8, (String, String))| {
        let mut record = AuditRecord { method: methods::KvApply::NAME, extract: None, ..*batch };
        if let Some(own) = active.written.filter(|_| batch.result == "ok").map(|written| written.nth(nth)) {
            (record.index, record.result) = (own.index, if own.conflict { "conflict" } else { "ok" });
        }
        if let Some(port) = ports.get(usize::from(nth)).filter(|_| active.has_trusted_ports) {
            record.peer.set_port(*port);
        }
        subject.operation = verb;
        subject.objects.clear();
        subject.objects.push(key);
        record.line(&time, &cx.settings.region, &cx.settings.name, &subject)
    };
    Some((0..).zip(verbs.into_iter().zip(keys)).map(line).collect())
}
