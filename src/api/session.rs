//! Handlers that open, renew, close and query client sessions (R2.12, R2.22 to R2.29).
//!
//! The holder of a session's key owns it; operators may close any session. With ACLs on, opening one needs a token. A
//! server opens its own by presenting the pass that the leader sent on the server-to-server link that it dialled.

use std::sync::Arc;
use std::time::Duration;

use crate::api::answer::HandlerError;
use crate::base::id::Index;
use crate::base::time::format_duration;
use crate::state::ApplyResult;
use crate::state::State;
use crate::state::same_secret_bytes;
use crate::state::session::{MAX_SESSIONS_OF_ONE, SequenceStatus, Session};
use crate::state::var::VarOutcome;
use crate::wire::body::query::WriteMeta;
use crate::wire::body::session::{
    KEY_BYTES, MAX_NAME_BYTES, SessionKey, SessionListReply, SessionOpenRequest, SessionOutcomeReply, SessionReply,
    SessionStub,
};
use crate::wire::class::{Class, SESSION_EXPIRED, WRONG_SESSION_KEY};
use crate::wire::entry::Command;
use crate::wire::entry::session::SessionOpen;
use crate::wire::methods::{self, SessionClose, SessionKeepAlive, SessionList, SessionOutcome};

use super::answer::{Call, DENIED, HandlerResult, body, coded, nanos, query_meta, stored};
use super::auth::access::{Identity, access};
use super::auth::secrets::secret_bits;
use super::outcome::{Finish, Outcome};
use super::{Ctx, Request, replay};

/// The TTL of a session whose owner requests none.
pub const DEFAULT_TTL: Duration = Duration::from_secs(60);
/// The minimum TTL, long enough for an election and a few keep-alives.
pub const MIN_TTL: Duration = Duration::from_secs(5);
/// The maximum TTL.
pub const MAX_TTL: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn open(request: &Call<'_, methods::SessionOpen>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let accessor_id = if args.server_id.is_empty() {
        let access = access(&args.write.auth_token, state, ctx)?;
        access.require(!matches!(access.identity, Identity::Anonymous))?;
        let owner = if ctx.server.acl_enabled { access.owner().to_string() } else { address_of(request) };
        if state.sessions_of(&owner) >= MAX_SESSIONS_OF_ONE {
            let text = format_args!("{owner} has {MAX_SESSIONS_OF_ONE} sessions open, which is the limit: close some");
            return Err(coded(429, text));
        }
        owner
    } else if is_server(&args, ctx) {
        String::new()
    } else {
        return Err(DENIED);
    };
    if args.name.len() > MAX_NAME_BYTES || args.server_id.len() > MAX_NAME_BYTES {
        return Err(coded(400, format_args!("session name is limited to {MAX_NAME_BYTES} bytes")));
    }
    let ttl = match args.ttl {
        0 => DEFAULT_TTL,
        ttl => Duration::from_nanos(u64::try_from(ttl).unwrap_or(0)),
    };
    if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
        let (least, most) = (format_duration(MIN_TTL), format_duration(MAX_TTL));
        return Err(coded(400, format_args!("session TTL must be between {least} and {most}")));
    }
    let key = session_key(ctx);
    let ttl = nanos(ttl);
    let finish = Finish::SessionOpen { key: key.clone(), ttl };
    let open = SessionOpen { key, ttl, name: args.name, server_id: args.server_id, accessor_id };
    Ok(Outcome::Propose { command: Command::SessionOpen(open), finish })
}

/// Returns the owner name for a session opened without ACLs: the caller's IP address.
pub(super) fn address_of(request: &Request<'_>) -> String {
    format!("address {}", request.caller.peer.ip().to_canonical())
}

/// Whether the request comes from a server that is linked to this one.
fn is_server(args: &SessionOpenRequest, ctx: &Ctx) -> bool {
    ctx.passes.get(&args.server_id).is_some_and(|pass| same_secret_bytes(&pass.0, &args.pass.0))
}

/// Generates an unguessable session key.
pub(crate) fn session_key(ctx: &Ctx) -> SessionKey {
    SessionKey(secret_bits(ctx, 0).to_be_bytes().into_iter().take(KEY_BYTES).collect())
}

/// The reply of Session.Open.
pub(super) fn finish_open(key: &SessionKey, ttl: i64, index: Index) -> HandlerResult {
    Ok(body(&SessionReply { id: index.0, key: key.clone(), ttl, meta: WriteMeta { index: index.0 } }))
}

pub(super) fn keep_alive(request: &Call<'_, SessionKeepAlive>, state: &State, _ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let session = owned(args.id, &args.key, state).map_err(stored)?;
    let finish = Finish::SessionKept { id: session.id, ttl: session.open.ttl };
    Ok(Outcome::Propose { command: Command::SessionKeepAlive { id: args.id }, finish })
}

/// The reply of Session.KeepAlive.
pub(super) fn finish_keep_alive(id: u64, ttl: i64, index: Index) -> HandlerResult {
    Ok(body(&SessionReply { id, key: SessionKey::default(), ttl, meta: WriteMeta { index: index.0 } }))
}

/// Session.Close. Without the session's key, the caller needs `operator:write`.
pub(super) fn close(request: &Call<'_, SessionClose>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    if args.key.0.is_empty() {
        let access = access(&args.write.auth_token, state, ctx)?;
        access.require(access.acl.operator_write())?;
        state.session(args.id).ok_or_else(|| HandlerError::of_class(Class::SessionExpired, SESSION_EXPIRED))?;
    } else {
        owned(args.id, &args.key, state).map_err(stored)?;
    }
    Ok(Outcome::Propose { command: Command::SessionClose { id: args.id }, finish: Finish::WriteMeta })
}

pub(super) fn outcome(request: &Call<'_, SessionOutcome>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let meta = query_meta(ctx, state.api_index().0.max(1));
    let reply = |outcome: &str, write_index, error: String| {
        Ok(request.reply(&SessionOutcomeReply { outcome: outcome.to_owned(), write_index, error, meta: meta.clone() }))
    };
    if state.session(args.id).is_none() {
        return reply("expired", 0, String::new());
    }
    let session = owned(args.id, &args.key, state).map_err(stored)?;
    if args.sequence > 0 && args.sequence < session.acknowledged_below {
        return reply("acknowledged", 0, String::new());
    }
    match session.place(args.sequence, None) {
        SequenceStatus::Free => reply("not-applied", 0, String::new()),
        SequenceStatus::Refused(text) => Err(coded(400, text)),
        SequenceStatus::Answered(answered) => match refusal(&replay::result_and_finish(&answered).0) {
            None => reply("applied", answered.index.0, String::new()),
            Some(text) => reply("refused", answered.index.0, text),
        },
    }
}

/// Returns the reason why the state refused a write, or `None` if it was applied.
fn refusal(result: &ApplyResult) -> Option<String> {
    match result {
        ApplyResult::Refused(text) => Some(text.clone()),
        result if !result.is_refusal() => None,
        ApplyResult::Vars(outcomes) => {
            let refused = outcomes.iter().find_map(|outcome| match outcome {
                VarOutcome::Refused(text) => Some(text.to_string()),
                _ => None,
            });
            Some(refused.unwrap_or_else(|| "conflict".to_owned()))
        }
        _ => Some("conflict".to_owned()),
    }
}

pub(super) fn list(request: &Call<'_, SessionList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    let meta = query_meta(ctx, state.sessions_index().0.max(1));
    Ok(request
        .reply(&SessionListReply { sessions: state.sessions().map(|session| stub(session, state)).collect(), meta }))
}

fn stub(session: &Session, state: &State) -> SessionStub {
    let (replies, reply_bytes) = session.kept();
    SessionStub {
        id: session.id,
        name: session.open.name.clone(),
        server_id: session.open.server_id.clone(),
        accessor_id: session.open.accessor_id.clone(),
        ttl: session.open.ttl,
        opened: session.opened,
        deadline: state.date_of(session.deadline()),
        acknowledged_below: session.acknowledged_below,
        replies: replies as u64,
        reply_bytes: reply_bytes as u64,
    }
}

/// Returns the session if `key` is its key.
///
/// # Errors
/// The session has expired, or the key is wrong.
pub(super) fn owned<'a>(id: u64, key: &SessionKey, state: &'a State) -> Result<&'a Arc<Session>, &'static str> {
    let session = state.session(id).ok_or(SESSION_EXPIRED)?;
    if session.has_key(&key.0) { Ok(session) } else { Err(WRONG_SESSION_KEY) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::{CallResult, World};
    use crate::wire::msgpack::Msg;

    #[test]
    fn opening_a_server_session_requires_that_servers_own_key() {
        let mut world = World::new();
        let pass = |byte: u8| SessionKey(vec![byte; 32]);
        let passes = [("s1", pass(1)), ("s2", pass(2))];
        world.ctx.passes = Arc::new(passes.map(|(id, pass)| (id.to_owned(), pass)).into());
        for (server_id, cluster_id, pass, opens) in [
            ("s1", "known to many", SessionKey::default(), false),
            ("s1", "known to many", pass(2), false),
            ("s1", "", pass(1), true),
            ("nobody", "known to many", pass(1), false),
            ("nobody", "known to many", SessionKey::default(), false),
        ] {
            let (server_id, cluster_id) = (server_id.to_owned(), cluster_id.to_owned());
            let request = SessionOpenRequest { server_id, cluster_id, pass, ..SessionOpenRequest::default() };
            let came = world.call_bytes("Session.Open", &request.to_bytes());
            assert_eq!(matches!(came, CallResult::Body(_)), opens, "{request:?}");
        }
    }
}
