//! Mutants for Consul's keys and sessions. Each imitates a server that omits a rule, by altering its proposals.

use crate::base::id::CallId;
use crate::consensus::Proposal;
use crate::sim::context::SimContext;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvOp, KvVerb};

use super::fault::Mutant;

/// Mutates proposals as they leave the server.
pub(super) fn proposals(cx: &mut SimContext, state: &State, proposals: &mut Vec<Proposal>) {
    let mut deletions = Vec::new();
    for Proposal { command, .. } in proposals.iter_mut() {
        if matches!(command, Command::KvVersioned(_)) && cx.fault(Mutant::KvLoseVersion, 20) {
            *command = command.inner().clone();
        }
        match command.unversioned_mut() {
            Command::KvSessionCreate(spec) if cx.fault(Mutant::KvSingleTtl, 100) => spec.lifetime /= 2,
            Command::KvApply(op) if op.verb == KvVerb::Set && cx.fault(Mutant::KvLoseWrite, 50) => {
                *command = Command::Noop;
            }
            Command::KvApply(op) if op.verb == KvVerb::Lock => {
                let holder = state.kv(&op.key).and_then(|row| row.session.as_deref());
                if holder.is_some_and(|holder| holder != op.session) && cx.fault(Mutant::KvStealLock, 100) {
                    let command =
                        Command::KvApply(KvOp { verb: KvVerb::Delete, key: op.key.clone(), ..KvOp::default() });
                    deletions.push(Proposal { id: CallId(u64::MAX), session: None, command });
                }
            }
            _ => {}
        }
    }
    proposals.splice(0..0, deletions);
}
