//! Prepares the body of a forwarded call: its marks, its caller, and the time that is left for each of its waits.

use std::sync::Arc;
use std::time::Duration;

use crate::api::Caller;
use crate::base::time::Instant;
use crate::forward::outbound::OutboundRequest;
use crate::server::context::ServerContext;
use crate::server::io::Settings;
use crate::server::tables::calls::{ActiveCall, Destination};
use crate::server::waiting::holding::timeout_of;
use crate::state::State;
use crate::wire::body::catalog::VERSION;
use crate::wire::body::query::CALLER;
use crate::wire::patch::Patch;
use crate::wire::patch::with_field_of;
use crate::wire::patch::{patched, replace_fields};

use super::callers::{Note, node_of, token_for};
use super::{Forwarding, node_proof};

/// Returns the call's body patched for the other server, or `None` if it cannot be decoded.
pub(super) fn body_for(
    now: Instant,
    active: &mut ActiveCall,
    settings: &Settings,
    state: &State,
    toward: &Destination,
) -> Option<Arc<[u8]>> {
    let until = active.fix_wait(now, settings);
    // A server picked by a relay may have to forward the call again, even to another region.
    let is_own = active.is_for_own_region(settings);
    let (forwarded, hop) = match toward {
        Destination::Leader | Destination::Node { .. } => (true, true),
        Destination::Region { .. } => (true, false),
        Destination::Any { .. } => (is_own, false),
    };
    let node = node_of(&active.query, &active.fields.region, &settings.region, state);
    let caller = &active.query.caller;
    let vouches = is_own && active.query.method.row().agentless && caller.is_on_loopback();
    let note = Note { settings, caller, node, resumes: false, vouches };
    let mut patch = Patch {
        forwarded,
        hop,
        auth_token: node.and_then(|node| token_for(&active.query, node)),
        stamp: active.stamp.as_deref(),
        resent: active.is_resent(),
        ..Patch::default()
    };
    if let Some(until) = until {
        let until = if node_proof::is_wanted(active, settings, state) { now } else { until };
        // Zero would select the default wait time.
        let left = until.since(now).max(Duration::from_millis(1));
        patch.max_query_time = i64::try_from(left.as_nanos()).ok();
    }
    if let Some(until) = active.lock_wait_deadline(settings.max_query_time) {
        // Zero would bypass the lock's queue.
        patch.wait_time = i64::try_from(until.since(now).as_nanos().max(1)).ok();
    }
    if matches!(toward, Destination::Leader | Destination::Any { .. }) && active.needs_own_leader(settings) {
        patch.hold_left = i64::try_from(active.retries.left(now, timeout_of(active, settings)).as_nanos()).ok();
    }
    if active.fields.region.is_empty() {
        patch.region = Some(&settings.region);
    }
    if let Some(abroad) = &active.abroad {
        // Another site learns neither the caller's token nor who the caller is.
        let body = patched(&active.query.body, &Patch { auth_token: Some(&abroad.rules), ..patch })?;
        return replace_fields(&body, &[CALLER], &[]);
    }
    let body = note.attach(&active.query.body, &patch)?;
    let conditional = active.last_reply.as_ref().and_then(|last| with_field_of(&body, VERSION, last));
    Some(conditional.unwrap_or(body).into())
}

impl ActiveCall {
    /// Returns the end of a blocking query's wait, which begins now unless it has begun. Returns `None` for other calls.
    pub(in crate::server) fn fix_wait(&mut self, now: Instant, settings: &Settings) -> Option<Instant> {
        (self.fields.min_query_index > 0).then(|| {
            let requested = Duration::from_nanos(u64::try_from(self.fields.max_query_time).unwrap_or(0));
            let wait = if requested.is_zero() { settings.default_query_time } else { requested };
            *self.until.get_or_insert(now + wait.min(settings.max_query_time))
        })
    }
}

impl Forwarding {
    /// Returns a request that this process makes for a caller, and that any server judges as that caller's own. Returns
    /// `None` if the caller's certificate rules it out.
    pub(in crate::server) fn request_as(
        &self,
        cx: &mut ServerContext<'_>,
        caller: &Caller,
        region: &str,
        (method, body): (&str, &[u8]),
    ) -> Option<OutboundRequest> {
        if self.denies(cx, method, caller, false) {
            return None;
        }
        let note = Note { settings: cx.settings, caller, node: None, resumes: false, vouches: false };
        let patch = Patch { forwarded: region == cx.settings.region, ..Patch::default() };
        Some(OutboundRequest::call(method, note.attach(body, &patch)?.into()))
    }
}
