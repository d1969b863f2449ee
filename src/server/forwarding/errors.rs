//! The errors of calls that no retry can forward.

use crate::base::id::CallId;
use crate::conn::report::Cause;
use crate::conn::rpc_client::REPLY_TOO_LARGE;
use crate::server::context::{Next, ServerContext};
use crate::wire::class::{OUTCOME_UNKNOWN, with_status};

use super::calls::is_repeatable;

/// Logs and fails a call for a region of which no server is known.
pub(super) fn no_path_to_region(cx: &mut ServerContext<'_>, id: CallId) -> Next {
    let Some(active) = cx.calls.active(id) else { return Next::Wait };
    let (asked, method) = (active.fields.region.clone(), active.query.method.name);
    let text = format!("{}: region={asked:?} method={method}", Cause::Region.text());
    cx.outputs.log_limited(cx.now, Cause::Region, Cause::Region.level(), text);
    Next::fail("No path to region")
}

/// Returns the error for a call with an argument of this size, if the next server would refuse to receive it.
pub(super) fn request_too_large(cx: &ServerContext<'_>, bytes: usize) -> Option<Next> {
    /// Upper bound of the size of a request's head.
    const HEAD_BYTES: usize = 96;
    let limit = cx.settings.conn.max_message_bytes;
    (bytes + HEAD_BYTES > limit).then(|| {
        Next::fail(with_status(
            413,
            format_args!("the request is too large to forward: rpc.max_message is {limit} bytes"),
        ))
    })
}

/// Fails a call whose reply was too large to receive. A write may have been applied.
pub(super) fn reply_too_large(cx: &mut ServerContext<'_>, id: CallId) -> Next {
    if cx.calls.active(id).is_some_and(|active| is_repeatable(active.query.method)) {
        return Next::fail(format!("{REPLY_TOO_LARGE}; ask for less, as with per_page, or raise the limit"));
    }
    Next::fail(format!("{OUTCOME_UNKNOWN}: {REPLY_TOO_LARGE}"))
}
