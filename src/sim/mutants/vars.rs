//! Mutants for variables and locks. Each imitates a server that omits a rule, by altering its proposals or the change
//! notices it receives.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::CallId;
use crate::consensus::{Proposal, Resolution};
use crate::state::ApplyResult;
use crate::state::State;
use crate::state::var::VarOutcome;
use crate::state::watch::{Touched, WatchKey};
use crate::wire::entry::Command;
use crate::wire::entry::restore::Scope;
use crate::wire::entry::var::{LockName, VarOp, VarOpKind};

use super::fault::Mutant;
use crate::sim::context::SimContext;
use crate::sim::host::machine::HostNumber;

/// Per-process state of the variable and lock mutants.
#[derive(Debug, Default)]
pub(in crate::sim) struct VarMutants {
    /// Transactions truncated to their first write, with their original length.
    halved: BTreeMap<CallId, usize>,
    /// Proposals that were replaced by no-ops and are reported as applied.
    left_out: Vec<CallId>,
    /// The last write that found its lock taken, by path.
    late: BTreeMap<Arc<str>, VarOp>,
}

impl VarMutants {
    /// Mutates proposals as they leave the server.
    pub(in crate::sim) fn proposals(
        &mut self,
        cx: &mut SimContext,
        host: HostNumber,
        state: &State,
        proposals: &mut Vec<Proposal>,
    ) {
        for Proposal { command, .. } in proposals.iter_mut() {
            let Command::RestoreScoped { end, scope, .. } = command else { continue };
            if *scope == Scope::Data && cx.fault(Mutant::RestoreRevoked, 100) {
                *scope = Scope::All;
            }
            if cx.fault(Mutant::PlainRestore, 100) {
                *command = Command::RestoreEnd(end.clone());
            }
        }
        super::kv::proposals(cx, state, proposals);
        super::services::proposals(cx, proposals);
        super::sites::proposals(cx, proposals);
        let mut before = Vec::new();
        for proposal in proposals.iter_mut() {
            let command = match &mut proposal.command {
                Command::WithSecrets(with) => &mut *with.command,
                command => command,
            };
            match command.unversioned_mut() {
                Command::VarApply(body) => {
                    if body.ops.len() > 1 && cx.fault(Mutant::HalfTransaction, 50) {
                        self.halved.insert(proposal.id, body.ops.len());
                        body.ops.truncate(1);
                    }
                    for op in &mut body.ops {
                        self.mutate_write(cx, state, op);
                        if let Some(name) = lock_in_delay(cx, host, state, op) {
                            before.push(name);
                        }
                    }
                }
                Command::KvGrace { .. } if cx.fault(Mutant::ForgetGrace, 100) => {
                    self.left_out.push(proposal.id);
                }
                Command::LocksExpire { .. } if cx.fault(Mutant::ForgetExpiry, 100) => {
                    self.left_out.push(proposal.id);
                }
                Command::LockRenew(_) if cx.fault(Mutant::ForgetRenewal, 60) => {
                    // The holder still gets a successful reply.
                    self.left_out.push(proposal.id);
                }
                _ => {}
            }
        }
        for proposal in proposals.iter_mut().filter(|proposal| self.left_out.contains(&proposal.id)) {
            proposal.command = Command::Noop;
        }
        let breaks = before.into_iter().map(|name| Proposal {
            id: CallId(u64::MAX),
            session: None,
            command: Command::LockBreak { namespace: name.namespace.to_string(), path: name.path.to_string() },
        });
        let breaks: Vec<Proposal> = breaks.collect();
        proposals.splice(0..0, breaks);
    }

    fn mutate_write(&mut self, cx: &mut SimContext, state: &State, op: &mut VarOp) {
        let var = state.var(&op.namespace, &op.path);
        let held = var.and_then(|var| var.lock.as_ref()).map(|lock| lock.id.to_string());
        let other = held.filter(|id| *id != op.lock_id);
        match op.kind {
            VarOpKind::LockRelease => {
                if let Some(id) = other
                    && cx.fault(Mutant::ReleaseAnybodysLock, 100)
                {
                    op.lock_id = id;
                }
            }
            VarOpKind::Set => {
                if let Some(id) = other
                    && !op.lock_id.is_empty()
                    && cx.fault(Mutant::AcceptStaleLock, 100)
                {
                    op.lock_id = id;
                }
                if op.fence > 0 && cx.fault(Mutant::ForgetFence, 100) {
                    op.fence = 0;
                }
                if op.fence > 0 && var.is_none() && cx.fault(Mutant::LoseFenceOnDelete, 100) {
                    op.fence = 0;
                }
            }
            VarOpKind::LockAcquire => {
                if other.is_some() {
                    self.late.insert(Arc::clone(&op.path), op.clone());
                } else if let Some(late) = self.late.remove(&op.path)
                    && late.lock_id != op.lock_id
                    && cx.fault(Mutant::QueueOutOfOrder, 100)
                {
                    *op = late;
                }
            }
            _ => {}
        }
    }

    /// Pads the result of a truncated transaction to its original length.
    pub(in crate::sim) fn resolution(&mut self, id: CallId, resolution: &mut Resolution) {
        if let Resolution::Applied { result: ApplyResult::Vars(outcomes), .. } = resolution
            && let Some(count) = self.halved.remove(&id)
            && outcomes.iter().all(|one| matches!(one, VarOutcome::Ok(_)))
        {
            outcomes.resize(count, VarOutcome::Ok(None));
        }
    }
}

/// Returns an expired lock that is still in its delay, if the mutant is to break it for this acquisition.
fn lock_in_delay(cx: &mut SimContext, host: HostNumber, state: &State, op: &VarOp) -> Option<LockName> {
    let var = state.var(&op.namespace, &op.path)?;
    let lock = var.lock.as_ref()?;
    let over =
        op.kind == VarOpKind::LockAcquire && *lock.id != *op.lock_id && lock.deadline <= cx.wall(host).unix_nanos();
    if !over || !cx.fault(Mutant::AcquireInDelay, 100) {
        return None;
    }
    Some(LockName { namespace: Arc::clone(&op.namespace), path: Arc::clone(&op.path), lock_id: lock.id.to_string() })
}

/// Mutates the set of keys that an applied entry touched.
pub(in crate::sim) fn touched(cx: &mut SimContext, touched: &mut Touched) {
    if touched.vars.is_empty() {
        return;
    }
    if cx.fault(Mutant::LosePrefixTouch, 60) {
        for (namespace, path) in std::mem::take(&mut touched.vars) {
            touched.keys.push(WatchKey::var(&namespace, &path));
        }
    }
    if cx.fault(Mutant::LoseVariableTouch, 60) {
        touched.vars.clear();
    }
}
