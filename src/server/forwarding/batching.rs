//! Counts and holds the calls that wait for other calls before they are forwarded.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::CallId;
use crate::server::context::ServerContext;
use crate::server::tables::calls::{ActiveCall, Calls, Step};
use crate::server::tables::identity::Identity;
use crate::server::tables::parked::Query;
use crate::wire::methods::{self};

/// Size of the largest request that waits, in bytes. A larger one gains little.
pub(super) const BYTES_MAX: usize = 4 * 1024;
/// Time after which a call stops waiting for its batch.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The same for a lookup. On a slow link, a second attempt would come too late to prevent a stale answer.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(5);

/// The calls in progress that could have joined a batch. Each has a reference, so the references count them.
#[derive(Debug, Default)]
pub(super) struct InProgress(Arc<()>);

impl InProgress {
    /// Counts a call and returns the new total. Returns `None` if the call does not fit, or has been counted before.
    pub(super) fn count(&self, active: &mut ActiveCall) -> Option<usize> {
        (active.batch_count.is_none() && fits(active)).then(|| {
            active.batch_count = Some(Arc::clone(&self.0));
            Arc::strong_count(&self.0) - 1
        })
    }
}

/// Whether a call is small, and waits neither for a change nor for a lock.
pub(super) fn fits(active: &ActiveCall) -> bool {
    active.query.body.len() <= BYTES_MAX && !active.may_wait()
}

/// Whether the leader would judge the callers of two requests alike, and count them as one client.
pub(super) fn are_judged_alike(one: &Query, other: &Query) -> bool {
    let (a, b) = (&one.caller, &other.caller);
    a.peer.ip() == b.peer.ip() && a.provenance.relay == b.provenance.relay && Identity::of(one) == Identity::of(other)
}

/// Whether a call reads Consul's catalog.
pub(super) fn is_lookup(query: &Query) -> bool {
    query.method.is(methods::HoldfastCatalog)
}

/// Lets a call wait for its batch.
pub(super) fn await_batch(cx: &mut ServerContext<'_>, id: CallId) {
    let Some(active) = cx.calls.active(id) else { return };
    active.retries.wait(cx.now);
    let deadline = cx.now + if is_lookup(&active.query) { LOOKUP_WAIT_MAX } else { WAIT_MAX };
    cx.calls.enter(id, Step::Sharing { deadline });
}

/// Returns a call that still waits for its batch.
pub(super) fn waiting(calls: &mut Calls, id: CallId) -> Option<&mut ActiveCall> {
    calls.active(id).filter(|active| matches!(active.step(), Step::Sharing { .. }))
}
