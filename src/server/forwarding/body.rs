//! Prepares the body of a forwarded call: its marks, its caller, and the time that is left for each of its waits.

use std::sync::Arc;
use std::time::Duration;

use crate::base::time::Instant;
use crate::forward::patch::Patch;
use crate::server::io::Settings;
use crate::server::tables::calls::{ActiveCall, Destination};
use crate::server::waiting::holding::timeout_of;
use crate::state::State;

use super::callers::{Note, node_of, token_for};
use super::node_proof;

/// Returns the call's body patched for the other server, or `None` if it cannot be decoded.
pub(super) fn body_for(
    now: Instant,
    active: &mut ActiveCall,
    settings: &Settings,
    state: &State,
    toward: &Destination,
) -> Option<Arc<[u8]>> {
    // A server picked by a relay may have to forward the call again, even to another region.
    let is_own = active.is_for_own_region(settings);
    let (forwarded, hop) = match toward {
        Destination::Leader | Destination::Node { .. } => (true, true),
        Destination::Region { .. } => (true, false),
        Destination::Any { .. } => (is_own, false),
    };
    let node = node_of(&active.query, &active.fields.region, &settings.region, state);
    let note = Note { settings, caller: &active.query.caller, node, resumes: false };
    let mut patch = Patch {
        forwarded,
        hop,
        auth_token: node.and_then(|node| token_for(&active.query, node)),
        stamp: active.stamp.as_deref(),
        resent: active.is_resent(),
        ..Patch::default()
    };
    if active.fields.min_query_index > 0 {
        let requested = Duration::from_nanos(u64::try_from(active.fields.max_query_time).unwrap_or(0));
        let wait =
            if requested.is_zero() { settings.default_query_time } else { requested }.min(settings.max_query_time);
        let until = *active.until.get_or_insert(now + wait);
        let until = if node_proof::is_wanted(active, settings, state) { now } else { until };
        // Zero would select the default wait time.
        let left = until.since(now).max(Duration::from_millis(1));
        patch.max_query_time = i64::try_from(left.as_nanos()).ok();
    }
    if let Some(until) = active.lock_wait_deadline(settings.max_query_time) {
        patch.wait_time = i64::try_from(until.since(now).as_nanos()).ok();
    }
    if matches!(toward, Destination::Leader | Destination::Any { .. }) && active.needs_own_leader(settings) {
        patch.hold_left = i64::try_from(active.retries.left(now, timeout_of(active, settings)).as_nanos()).ok();
    }
    if active.fields.region.is_empty() {
        patch.region = Some(&settings.region);
    }
    note.attach(&active.query.body, &patch).map(Arc::from)
}
