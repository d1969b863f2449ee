//! Holds calls until there is a leader, or until this replica has caught up with the leader, up to the hold timeout.

use std::time::Duration;

use arc_swap::ArcSwap;

use super::ahead::{AheadIndexes, REPEAT_WAIT};
use crate::api::{Access, Ctx};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::consensus;
use crate::forward::route::RouteStatus;
use crate::server::context::{Next, ServerContext};
use crate::server::io::Settings;
use crate::server::tables::calls::{ActiveCall, Step};
use crate::state::State;
use crate::wire::body::query::HOLD_LEFT;
use crate::wire::patch::number_at;

/// A held call is retried after a random delay below the hold timeout divided by this (Nomad's JitterFraction).
pub(in crate::server) const JITTER_FRACTION: u32 = 16;

/// Time for which a read waits for this replica to catch up before it goes to the leader, if that is known.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(1);

/// Least time that a leader or another server has to show that it is there, whatever the hold timeout.
pub(in crate::server) const LOSS_MIN: Duration = Duration::from_secs(1);

/// Returns the time without a sign of the leader, or of another server, after which those who wait for it give up.
pub(in crate::server) fn loss_limit(settings: &Settings) -> Duration {
    settings.hold_timeout.max(LOSS_MIN)
}

/// Returns whether a read has waited too long for this replica, and can be forwarded to the leader instead.
pub(in crate::server) fn gives_up_on_replica(cx: &mut ServerContext<'_>, id: CallId, known: RouteStatus) -> bool {
    let Some(active) = cx.calls.active(id).filter(|active| known.elsewhere && !active.fields.hop) else { return false };
    cx.now >= active.retries.wait(cx.now) + CATCH_UP_LIMIT
}

/// Returns a call's hold timeout: this server's, unless the call's forwarder has less time left.
pub(in crate::server) fn timeout_of(active: &ActiveCall, settings: &Settings) -> Duration {
    let left = active.fields.forwarded.then(|| number_at(&active.query.body, HOLD_LEFT)).flatten();
    left.map_or(Duration::MAX, Duration::from_nanos).min(settings.hold_timeout)
}

/// Keeps a call until there is a leader, up to the hold timeout (R1.69).
pub(in crate::server) fn hold(cx: &mut ServerContext<'_>, id: CallId, known: RouteStatus) -> Next {
    let now = cx.now;
    let leader = cx.leader.view();
    let jitter = cx.rng.jitter(cx.settings.hold_timeout / JITTER_FRACTION);
    // A draining server keeps holding only if it has handed over: the new leader just has to become ready.
    let given_up = cx.shutdown.is_draining() && !known.elsewhere;
    let Some(active) = cx.calls.active(id) else { return Next::Wait };
    let deadline = active.retries.wait(now) + timeout_of(active, cx.settings);
    // The forwarder holds such a write itself. It would give up waiting for this server, and not know the outcome.
    let is_misdirected = active.fields.hop && active.query.method.access == Access::Write && !leader.is_self;
    if now >= deadline || given_up || is_misdirected {
        return Next::after_hold(leader);
    }
    if !active.was_held {
        cx.outputs.metrics.count(Id::Holds);
    }
    cx.calls.enter(id, Step::Held { next: deadline.min(now + jitter) });
    Next::Wait
}

/// Whether a call is a blocking query of Consul's API whose index this replica has never given out.
pub(in crate::server) fn is_ahead(active: &ActiveCall, state: &ArcSwap<State>, ctx: &Ctx) -> bool {
    let index = active.fields.min_query_index;
    // An empty state replies with 1, and the indexes around a loss of the database have replies of their own.
    index > 1
        && active.query.method.row().of_consul
        && index > state.load().api_index().0
        && ctx.skipped_indexes.iter().all(|skipped| !(skipped.start..=skipped.end).contains(&index))
}

/// Requests a read index, so that the call runs once this replica has applied everything committed so far.
pub(in crate::server) fn catch_up(cx: &mut ServerContext<'_>, id: CallId) -> Next {
    let (leader, draining) = (cx.leader.view(), cx.shutdown.is_draining());
    let has_leader = cx.leader.known.leader.is_some();
    let Some(active) = cx.calls.active(id) else { return Next::Wait };
    let since = active.retries.wait(cx.now);
    // A forwarder limits only the wait for a leader.
    let deadline = since + if has_leader { cx.settings.hold_timeout } else { timeout_of(active, cx.settings) };
    if cx.now >= deadline || draining {
        return Next::after_hold(leader);
    }
    let deadline = if cx.now < since + CATCH_UP_LIMIT { deadline.min(since + CATCH_UP_LIMIT) } else { deadline };
    cx.calls.enter(id, Step::CatchingUp { deadline });
    cx.writes.send_input(consensus::Input::ReadIndex { id });
    Next::Wait
}

/// Continues a call after its read index: runs it if the replica has caught up (`ok`), and otherwise holds it.
pub(in crate::server) fn on_read_ready(
    cx: &mut ServerContext<'_>,
    ahead: &mut AheadIndexes,
    id: CallId,
    ok: bool,
) -> Next {
    let Some(active) = cx.calls.active(id) else { return Next::Wait };
    if !matches!(active.step(), Step::CatchingUp { .. }) {
        return Next::Wait;
    }
    if !ok {
        return Next::Hold;
    }
    active.retries.start_anew();
    active.caught_up = true;
    // A call for another site must not run here, even if catching up has just removed the link.
    if !active.is_for_own_region(cx.settings) && active.query.method.row().crosses {
        return Next::Route;
    }
    // No change would reach such an index, so the caller has it from Consul.
    if !active.last_run && is_ahead(active, cx.current_state, cx.ctx) {
        let asked = u64::try_from(active.fields.max_query_time).ok().filter(|nanos| *nanos > 0);
        let until = cx.now + asked.map_or(REPEAT_WAIT, Duration::from_nanos).min(REPEAT_WAIT);
        active.until = Some(active.until.map_or(until, |earlier| earlier.min(until)));
        active.last_run = !ahead.is_repeat(cx.now, active.fields.min_query_index);
    }
    Next::Run
}
