//! The write of a call: proposed, and what follows from its end.

use std::ops::ControlFlow;

use log::Level;

use crate::api::outcome::{Finish, Resolved};
use crate::base::id::CallId;
use crate::consensus::{Proposal, Resolution};
use crate::state::ApplyResult;
use crate::wire::class::LEADERSHIP_LOST;
use crate::wire::entry::Command;
use crate::wire::entry::var::VarOpKind;

use super::call_table::{Step, Written};
use super::forwarding::{Stamps, is_repeatable};
use super::reach::{Next, Reach};
use super::sessions::entry_stamp;
use super::voice::Voice;

/// Proposes the write of a call, which waits until it is settled.
pub(super) fn propose(r: &mut Reach<'_>, id: CallId, command: Command, finish: Finish) {
    let Some(active) = r.calls.active(id) else { return };
    let session = active.stamp.as_ref().map(|stamp| entry_stamp(stamp, &finish));
    r.calls.enter(id, Step::Proposing(finish));
    r.writes.propose(Proposal { id, session, command });
}

/// The write of a call is settled. One that was applied just now continues with the second half of its handler.
pub(super) fn settle(
    r: &mut Reach<'_>,
    stamps: &mut Stamps,
    id: CallId,
    resolution: Resolution,
) -> ControlFlow<Next, (Finish, Resolved)> {
    let Some(active) = r.calls.active(id) else { return ControlFlow::Break(Next::Wait) };
    let Some(finish) = active.take_finish() else { return ControlFlow::Break(Next::Wait) };
    ControlFlow::Break(match resolution {
        Resolution::Applied { result: ApplyResult::Repeated(answered), .. } => {
            active.written = Some(Written::of(answered.index, &answered.result));
            Next::Repeat(answered)
        }
        Resolution::Applied { result: ApplyResult::OutOfPlace(text), .. } => stamps.on_refused(r, id, &text),
        Resolution::Applied { index, result } => {
            active.written = Some(Written::of(index, &result));
            active.decided_at = index.0;
            let resolved = Resolved { index, result };
            if r.voice.is_heard(Level::Debug) {
                tell_of_lock(r.voice, &finish, &resolved);
            }
            return ControlFlow::Continue((finish, resolved));
        }
        // Surely not applied: held until there is a leader, then run again from the start.
        Resolution::NotLeader => Next::Hold,
        Resolution::Rejected(text) => Next::Fail(text),
        // With a place in a session it is made again, wherever it can be, and applied once at most; one that was
        // passed on to this server by whoever did that, who knows sooner who leads.
        Resolution::Unknown if active.stamp.is_some() && !active.fields.hop => {
            active.unsure = true;
            Next::Hold
        }
        Resolution::Unknown if is_repeatable(active.query.method) && !active.fields.hop => Next::Hold,
        Resolution::Unknown => Next::fail(LEADERSHIP_LOST),
    })
}

/// A line for whoever looks for why a lock is not theirs.
fn tell_of_lock(voice: &mut Voice, finish: &Finish, resolved: &Resolved) {
    let (what, namespace, path) = match finish {
        Finish::VarApply(of) if of.kind == VarOpKind::LockAcquire => ("acquired", &of.namespace, &of.path),
        Finish::VarApply(of) if of.kind == VarOpKind::LockRelease => ("released", &of.namespace, &of.path),
        Finish::LockRenew { namespace, path, .. } => ("renewed", namespace, path),
        _ => return,
    };
    let not = if resolved.result.is_refusal() { "not " } else { "" };
    let text = format!("lock {not}{what}: namespace={namespace} path={path:?} index={}", resolved.index);
    voice.log(Level::Debug, text);
}
