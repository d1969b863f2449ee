//! Admits the clients that have no certificate, and closes their connections once their tokens no longer suffice.

use std::time::Duration;

use crate::api::auth::introduction;
use crate::base::id::ConnId;
use crate::conn::report::Cause;
use crate::conn::tls::introduction::Introduction;
use crate::server::context::ServerContext;

/// Time after which the next call on a connection has its token checked again.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// Returns the reason, if any, to refuse a client, and logs it.
fn refusal(cx: &mut ServerContext<'_>, id: ConnId, client: &Introduction) -> Option<&'static str> {
    let why = introduction::refusal(&client.node, &client.token.0, &cx.current_state.load(), cx.ctx)?;
    if let Some(caller) = cx.conns.caller_of(id) {
        let fields = format_args!(" node={:?} error={why:?}", client.node);
        cx.outputs.refuse_client(cx.now, caller.peer, Cause::Introduction, why, fields);
    }
    Some(why)
}

/// Answers a client's introduction.
pub(in crate::server) fn on_introduced(cx: &mut ServerContext<'_>, id: ConnId, client: Introduction) {
    let refusal = refusal(cx, id, &client);
    if refusal.is_none() {
        let names = introduction::names(&client.node, &cx.settings.region);
        cx.conns.set_introduced(id, names, (client, cx.now + RECHECK_AFTER));
    }
    cx.with_conn(id, |now, conn| conn.answer_introduction(now, refusal));
}

/// Returns whether a connection may make another call. If not, it is closed.
pub(in crate::server) fn may_call(cx: &mut ServerContext<'_>, id: ConnId) -> bool {
    let now = cx.now;
    let Some((client, due)) = cx.conns.introduced(id).filter(|(_, due)| *due <= now) else { return true };
    let client = client.clone();
    let former = std::mem::replace(due, now + RECHECK_AFTER);
    if refusal(cx, id, &client).is_none() {
        return true;
    }
    // Calls that have arrived with this one are refused too.
    cx.conns.introduced(id).into_iter().for_each(|(_, due)| *due = former);
    cx.with_conn(id, |now, conn| conn.close(now));
    false
}
