//! The errors of calls that no retry can forward.

use crate::base::id::CallId;
use crate::conn::report::Cause;
use crate::conn::rpc_client::REPLY_TOO_LARGE;
use crate::server::context::{Next, ServerContext};
use crate::wire::class::OUTCOME_UNKNOWN;

use super::calls::is_repeatable;

/// Logs and fails a call for a region of which no server is known.
pub(super) fn no_path_to_region(cx: &mut ServerContext<'_>, id: CallId) -> Next {
    let Some(active) = cx.calls.active(id) else { return Next::Wait };
    let (asked, method) = (active.fields.region.clone(), active.query.method.name);
    let text = format!("{}: region={asked:?} method={method}", Cause::Region.text());
    cx.outputs.log_limited(cx.now, Cause::Region, Cause::Region.level(), text);
    Next::fail("No path to region")
}

/// Fails a call whose reply was too large to receive. A write may have been applied.
pub(super) fn reply_too_large(cx: &mut ServerContext<'_>, id: CallId) -> Next {
    if cx.calls.active(id).is_some_and(|active| is_repeatable(active.query.method)) {
        return Next::fail(format!("{REPLY_TOO_LARGE}; ask for fewer rows, as with per_page"));
    }
    Next::fail(format!("{OUTCOME_UNKNOWN}: {REPLY_TOO_LARGE}"))
}
