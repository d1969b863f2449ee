//! Deduplicates writes in client sessions on the leader: checks a write's sequence number before it runs, and repeats
//! the reply to one that was already applied.

use std::sync::Arc;

use crate::api::memory::smallest_limit;
use crate::api::outcome::{Finish, Reply, ReplyResult};
use crate::api::replay::{self, kept_in};
use crate::api::{Ctx, portions};
use crate::base::id::CallId;
use crate::state::State;
use crate::state::session::results::StoredResult;
use crate::state::session::{MAX_SESSIONS, SequenceStatus, Session};
use crate::wire::body::session::WriteStamp;
use crate::wire::class::{Class, SESSION_FULL, SESSION_OUTDATED};
use crate::wire::entry::session::SessionStamp;

use crate::server::context::{Next, ServerContext};
use crate::server::forwarding::{OwnSessions, SequenceGrant};
use crate::server::tables::calls::ActiveCall;

/// Checks or assigns the session sequence number of a call that is about to run here. Returns the call's next step
/// instead if it must not run.
pub(in crate::server) fn before_run(
    cx: &mut ServerContext<'_>,
    stamps: &mut OwnSessions,
    id: CallId,
    has_other_voters: bool,
) -> Option<Next> {
    let Some(stamp) = cx.calls.active(id)?.stamp.clone() else {
        // A sequence number from our own session saves a write when leadership is lost, which matters only if another
        // server could lead. A draining server holds no call for a session. A new number needs no duplicate check.
        let waits =
            has_other_voters && stamps.assign_sequence(cx, id, !cx.shutdown.is_draining()) == SequenceGrant::Waits;
        return waits.then_some(Next::Hold);
    };
    let state = cx.current_state.load();
    match replay::place(&stamp, &state) {
        Ok(SequenceStatus::Free) => check_share(&stamp, &state, cx.ctx).err().map(Next::fail),
        Ok(SequenceStatus::Answered(answered)) => Some(Next::Repeat(answered)),
        Ok(SequenceStatus::Refused(text)) => Some(Next::stored(&text)),
        Err(text) => Some(stamps.on_refused(cx, id, text)),
    }
}

/// Limits the writes that a client's session leaves unacknowledged, once all results together have used up their memory.
/// The limit counts sequence numbers, because the results of writes in flight are not stored yet. Sessions without a
/// token are limited first, so that they cannot slow down the others.
fn check_share(stamp: &WriteStamp, state: &State, ctx: &Ctx) -> Result<(), String> {
    /// Size up to which results are never too many, and the size that one counts as, in bytes.
    const FEW_BYTES: usize = 256 * 1024;
    const RESULT_BYTES: usize = 640;
    let bytes = state.session_answer_bytes();
    let is_clients = |session: &&Arc<Session>| session.open.server_id.is_empty();
    let Some(session) = (bytes > FEW_BYTES).then(|| state.session(stamp.id)).flatten().filter(is_clients) else {
        return Ok(());
    };
    let lacks_token = ctx.server.acl_enabled && state.token(&session.open.accessor_id).is_none();
    let most = portions::RESULTS.of(smallest_limit(ctx).0) / if lacks_token { 4 } else { 1 };
    let share = (most / MAX_SESSIONS / RESULT_BYTES) as u64;
    if bytes > most && stamp.sequence.saturating_sub(stamp.acknowledged_below.max(1)) > share {
        return Err(format!("session {} has more {SESSION_FULL} than its share of limits.memory", stamp.id));
    }
    Ok(())
}

/// Refuses a write that would hand out a secret in a session whose key may be in a backup, because that key would get
/// the secret by a replay. The session counts as expired, so its owner opens another and repeats the write there.
pub(in crate::server) fn refuse_secret(
    cx: &mut ServerContext<'_>,
    stamps: &mut OwnSessions,
    id: CallId,
    finish: &Finish,
) -> Option<Next> {
    let stamp = cx.calls.active(id)?.stamp.as_ref().filter(|_| finish.hands_out_secret())?;
    let state = cx.current_state.load_full();
    if !state.session(stamp.id)?.was_key_stored() {
        return None;
    }
    // The refusal promises that no attempt was applied. Any later one is refused in the same way.
    Some(match replay::place(stamp, &state) {
        Ok(SequenceStatus::Free) => stamps.on_refused(cx, id, SESSION_OUTDATED),
        Ok(SequenceStatus::Answered(answered)) => Next::Repeat(answered),
        Ok(SequenceStatus::Refused(text)) => Next::stored(&text),
        Err(text) => stamps.on_refused(cx, id, text),
    })
}

/// Returns whether a handler's reply to a write must wait for a log entry that takes the write's sequence number.
///
/// An earlier attempt of a resent write may still be on its way. Without the entry, it could be applied after the
/// caller was told that the write was refused or had nothing to change. Heartbeats and lock renewals, whose replies
/// have effects, are answered at once.
pub(in crate::server) fn must_take_number(active: &ActiveCall, reply: &Reply) -> bool {
    let is_final = match &reply.result {
        ReplyResult::Body(_) => reply.effects.is_empty(),
        ReplyResult::Error(_) => reply.code().class == Class::Refused,
        ReplyResult::BadArguments(_) => false,
    };
    is_final && active.is_resent() && active.written.is_none() && !active.is_replayed
}

/// Handles a write whose log entry was passed over by its session, for the reason `text`.
pub(super) fn on_out_of_place(cx: &mut ServerContext<'_>, stamps: &mut OwnSessions, id: CallId, text: &str) -> Next {
    let stamp = cx.calls.active(id).and_then(|active| active.stamp.clone());
    match stamp.map(|stamp| replay::place(&stamp, &cx.current_state.load())) {
        // Two attempts were in the log at once, and only one of them had something to change. The first one counts.
        Some(Ok(SequenceStatus::Answered(answered))) => Next::Repeat(answered),
        _ => stamps.on_refused(cx, id, text),
    }
}

/// Returns the stored result of a write if another attempt was applied while its handler ran on the pool.
pub(in crate::server) fn applied_meanwhile(active: &ActiveCall, state: &State) -> Option<Arc<StoredResult>> {
    match replay::place(active.stamp.as_deref()?, state) {
        Ok(SequenceStatus::Answered(answered)) => Some(answered),
        _ => None,
    }
}

/// Converts a write's session ID and sequence number to the form stored in its log entry.
pub(super) fn entry_stamp(
    stamp: &WriteStamp,
    call: &ActiveCall,
    finish: &Finish,
    state: &State,
    ctx: &Ctx,
) -> SessionStamp {
    let content = || call.content_hash.unwrap_or_else(|| replay::content_hash(&call.query.body));
    SessionStamp {
        session: stamp.id,
        sequence: stamp.sequence,
        acknowledged_below: stamp.acknowledged_below,
        finish: kept_in((state, ctx), stamp, (call.query.method.name, content), finish),
        forgets_refusal: matches!(finish, Finish::VarApply(of) if !of.wait.is_zero()),
    }
}
