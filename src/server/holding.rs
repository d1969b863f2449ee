//! Calls that wait for a leader, or until this replica has caught up with one: for how long, and what comes then.

use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::consensus;
use crate::forward::route::{Known, after_hold};

use super::call_table::Step;
use super::reach::{Next, Reach};

/// A held request looks again after a random time below the hold timeout by this (Nomad's JitterFraction).
pub(super) const JITTER_FRACTION: u32 = 16;

/// Keeps a call until there is a leader, up to the hold timeout (R1.69).
pub(super) fn hold(r: &mut Reach<'_>, id: CallId, known: Known) -> Next {
    let now = r.now;
    let (timeout, leader) = (r.settings.hold_timeout, r.leader.view());
    let jitter = r.rng.jitter(timeout / JITTER_FRACTION);
    // Who stops in order has handed over: a leader that is known has only to become ready.
    let given_up = r.ending.is_draining() && !known.elsewhere;
    let Some(active) = r.calls.active(id) else { return Next::Wait };
    let since = active.tries.wait(now);
    if now.since(since) >= timeout || given_up {
        return Next::fail(after_hold(leader));
    }
    let before = r.calls.enter(id, Step::Held { next: now + jitter });
    if !matches!(before, Some(Step::Held { .. })) {
        r.voice.metrics.count(Id::Holds);
    }
    Next::Wait
}

/// Asks for the moment at which this replica holds all that is true now; the call is run then.
pub(super) fn catch_up(r: &mut Reach<'_>, id: CallId) -> Next {
    let (timeout, leader) = (r.settings.hold_timeout, r.leader.view());
    let draining = r.ending.is_draining();
    let Some(active) = r.calls.active(id) else { return Next::Wait };
    let since = active.tries.wait(r.now);
    let deadline = since + timeout;
    if r.now >= deadline || draining {
        return Next::fail(after_hold(leader));
    }
    r.calls.enter(id, Step::CatchingUp { deadline });
    r.writes.tell(consensus::Input::ReadIndex { id });
    Next::Wait
}

/// What this replica holds is as new as what the leader held when it was asked.
pub(super) fn on_read_ready(r: &mut Reach<'_>, id: CallId, ok: bool) -> Next {
    let Some(active) = r.calls.active(id) else { return Next::Wait };
    if !matches!(active.step(), Step::CatchingUp { .. }) {
        return Next::Wait;
    }
    if ok {
        active.tries.start_anew();
        active.caught_up = true;
    }
    if ok { Next::Run } else { Next::Hold }
}
