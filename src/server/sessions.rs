//! Writes in sessions, as the leader sees them: where one stands before it is run, and what its caller is told.

use crate::api::Request;
use crate::api::outcome::{Finish, Outcome};
use crate::api::repeat::{self, kept};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::state::answers::Answered;
use crate::state::sessions::Place;
use crate::wire::body::session::WriteStamp;
use crate::wire::entry::session::SessionStamp;

use super::forwarding::{Stamping, Stamps};
use super::park::Query;
use super::reach::{Next, Reach};

pub use super::forwarding::OWN_TTL;

/// Sees to the place of a call that is about to run here. What becomes of it instead, if it is not to run.
pub(super) fn before_run(r: &mut Reach<'_>, stamps: &mut Stamps, id: CallId, has_other_voters: bool) -> Option<Next> {
    let Some(stamp) = r.calls.active(id)?.stamp.clone() else {
        // A place in our own session keeps a write when leadership is lost, which is worth it where somebody else could
        // lead. Who is about to stop holds nobody. A number that is new was never answered.
        let waits = has_other_voters && stamps.give(r, id, !r.ending.is_draining()) == Stamping::Waits;
        return waits.then_some(Next::Hold);
    };
    match repeat::place(&stamp, &r.root.load()) {
        Ok(Place::Free) => None,
        Ok(Place::Answered(answered)) => Some(Next::Repeat(answered)),
        Ok(Place::Refused(text)) => Some(Next::fail(text)),
        Err(text) => Some(stamps.on_refused(r, id, text)),
    }
}

/// The answer to a write that was applied before.
pub(super) fn answer_again(r: &mut Reach<'_>, query: &Query, answered: &Answered) -> Outcome {
    r.voice.metrics.count(Id::SessionRepeats);
    let Query { method, body, base, caller } = query;
    let request = Request { method: method.name, body, base: *base, caller, last_run: true };
    repeat::repeat(method, &request, answered, &r.root.load(), r.ctx)
}

/// A write's place in its session, as its entry carries it.
pub(super) fn entry_stamp(stamp: &WriteStamp, finish: &Finish) -> SessionStamp {
    SessionStamp {
        session: stamp.id,
        sequence: stamp.sequence,
        acknowledged_below: stamp.acknowledged_below,
        finish: kept(finish),
        forgets_refusal: matches!(finish, Finish::VarApply(of) if !of.wait.is_zero()),
    }
}
