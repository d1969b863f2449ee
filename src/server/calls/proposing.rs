//! Proposes a call's write to the log, and decides how the call continues once the proposal is resolved.

use std::ops::ControlFlow;

use log::Level;

use crate::api::Ctx;
use crate::api::audit::{WrittenObjects, written_ids};
use crate::api::auth::stored::for_log;
use crate::api::enrolment::profile_revocations;
use crate::api::operator::recovery_key;
use crate::api::outcome::{Finish, ReplyResult, Resolved};
use crate::base::id::CallId;
use crate::consensus::{Proposal, Resolution};
use crate::server::context::consensus_queue::{ConsensusQueue, OwnProposal};
use crate::state::{ApplyResult, State};
use crate::wire::entry::Command;
use crate::wire::entry::var::VarOpKind;

use super::sessions::{entry_stamp, on_out_of_place};
use crate::server::context::{Next, ServerContext};
use crate::server::forwarding::{Forwarding, is_repeatable};
use crate::server::outputs::Outputs;
use crate::server::tables::calls::{Step, Written};

/// Proposes a call's write. The call waits until the proposal is resolved.
pub(in crate::server) fn propose(cx: &mut ServerContext<'_>, id: CallId, command: Command, finish: Finish) {
    let Some(active) = cx.calls.active(id) else { return };
    let state = cx.current_state.load();
    let session = active.stamp.as_ref().map(|stamp| entry_stamp(stamp, active, &finish, &state, cx.ctx));
    if cx.settings.audit {
        active.written_objects = WrittenObjects::of(&command, &finish, &state).map(Box::new);
    }
    let command = for_log(command, &state, cx.ctx);
    cx.calls.enter(id, Step::Proposing(finish));
    cx.writes.propose(Proposal { id, session, command });
}

/// Handles the resolution of a call's write.
///
/// Returns `Continue` with the input for the handler's second half if the write has just been applied, and otherwise
/// `Break` with the call's next step.
pub(in crate::server) fn settle(
    cx: &mut ServerContext<'_>,
    forwarding: &mut Forwarding,
    id: CallId,
    resolution: Resolution,
) -> ControlFlow<Next, (Finish, Resolved)> {
    let Some(active) = cx.calls.active(id) else { return ControlFlow::Break(Next::Wait) };
    let Some(finish) = active.take_finish() else { return ControlFlow::Break(Next::Wait) };
    // The proposal has waited without a leader, which counts towards the hold timeout.
    if forwarding.leaderless_since.is_some() {
        active.retries.restart(cx.now, active.since, forwarding.leaderless_since);
    }
    ControlFlow::Break(match resolution {
        Resolution::Applied { result: ApplyResult::Repeated(answered), .. } => Next::Repeat(answered),
        Resolution::Applied { result: ApplyResult::OutOfPlace(text), .. } => {
            on_out_of_place(cx, &mut forwarding.stamps, id, &text)
        }
        Resolution::Applied { index, result } => {
            let result = match &finish {
                Finish::Decided(ReplyResult::Error(text)) => ApplyResult::Refused(text.clone()),
                _ => result,
            };
            active.written = Some(Written::of(index, &result));
            if result.is_refusal() {
                active.written_objects.iter_mut().for_each(|objects| objects.truncate_for_refusal());
            } else if cx.settings.audit {
                active.written_ids = written_ids(&finish);
            }
            active.decided_at = index.0;
            let resolved = Resolved { index, result };
            if cx.outputs.log_enabled(Level::Debug) {
                log_lock_result(cx.outputs, &finish, &resolved);
            }
            return ControlFlow::Continue((finish, resolved));
        }
        // Surely not applied: held until there is a leader, then run again from the start.
        Resolution::NotLeader => Next::Hold,
        Resolution::Rejected(kind, text) => Next::refuse(kind, text),
        // A write with a session sequence number is applied at most once, so it can be retried on any server. A
        // forwarded one is retried by the server that forwarded it, which learns of the new leader sooner.
        Resolution::Unknown if active.stamp.is_some() && !active.fields.hop => {
            active.maybe_applied = true;
            Next::Hold
        }
        Resolution::Unknown if is_repeatable(active.query.method) && !active.fields.hop => Next::Hold,
        Resolution::Unknown => Next::leadership_lost(),
    })
}

/// Logs the result of a lock operation, to help find out why a client does not hold a lock.
fn log_lock_result(outputs: &mut Outputs, finish: &Finish, resolved: &Resolved) {
    let (what, namespace, path) = match finish {
        Finish::VarApply(of) if of.kind == VarOpKind::LockAcquire => ("acquired", &of.namespace, &of.path),
        Finish::VarApply(of) if of.kind == VarOpKind::LockRelease => ("released", &of.namespace, &of.path),
        Finish::LockRenew { namespace, path, .. } => ("renewed", namespace, path),
        _ => return,
    };
    let not = if resolved.result.is_refusal() { "not " } else { "" };
    let text = format!("lock {not}{what}: namespace={namespace} path={path:?} index={}", resolved.index);
    outputs.log(Level::Debug, text);
}

/// Proposes the entries that must precede a write in the log.
pub(in crate::server) fn propose_prerequisites(
    writes: &mut ConsensusQueue,
    (state, ctx): (&State, &Ctx),
    write: &Command,
    finish: &Finish,
) {
    if let Command::RootKeyDelete { key_id } = write {
        if state.is_recovery_key_under(key_id)
            && let Some(moved) = recovery_key::upkeep(state, ctx)
        {
            writes.propose_own(moved, OwnProposal::Other);
        }
        // No crash may come between the removal of a key and its record.
        writes.propose_own(Command::KeysRetire { key_ids: vec![key_id.clone()] }, OwnProposal::Other);
    }
    for revocation in profile_revocations(write, state) {
        writes.propose_own(revocation, OwnProposal::Other);
    }
    // Whoever has the CA's key may have the site's too.
    if matches!(write, Command::AuthoritiesRetire) && state.site_identity().is_some() {
        writes.propose_own(Command::SitesEnd, OwnProposal::Other);
    }
    if state.needs_fence_exemption(write) {
        writes.propose_own(Command::FencesExemptHeld, OwnProposal::Other);
    }
    if matches!(finish, Finish::KvWrite { .. }) && !state.keeps_kv_tombstones() {
        writes.propose_own(Command::KvTombstonesStart, OwnProposal::Other);
    }
}
