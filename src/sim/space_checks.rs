//! Final checks of a simulation with small disks (R8.17). The checks during the run are in `host/space.rs`.

use std::time::Duration;

use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::wire::entry::var::VarOpKind;

use super::clients::kv::KvRequest;
use super::clients::variables::VarRequest;
use super::final_checks::sum;
use super::history::{Operation, Outcome, Request};
use super::world::World;

/// Time by which a cluster without faults has a leader.
const STARTUP: Duration = Duration::from_secs(6);

impl World {
    /// Checks that reads went on, that renewals and deletions went on while there was space for them, and that every
    /// server accepts writes again.
    pub(super) fn check_space(&mut self, violations: &mut Vec<String>) {
        let options = &self.cx.options;
        if options.small_disk.is_none() {
            return;
        }
        let has_faults = options.nemeses > 0 || options.drill.is_some() || options.pool_full > 0 || options.spares > 0;
        let critical_since = self.cx.hosts.iter().filter_map(|host| host.space.critical_since).min();
        let mut refusals = 0;
        for operation in &self.cx.history.operations {
            let Outcome::Refused(text) = &operation.outcome else { continue };
            let lacks_space = text.contains("writes are refused");
            refusals += u64::from(lacks_space);
            let is_read = matches!(&operation.request, Request::Var(VarRequest::Read { .. } | VarRequest::List { .. }));
            if is_read && (lacks_space || (!has_faults && operation.invoked > Instant::ZERO + STARTUP)) {
                violations.push(format!("a read failed on a small disk: {operation:?}"));
            }
            if lacks_space && is_upkeep(operation) && critical_since.is_none_or(|since| operation.returned < since) {
                violations.push(format!("refused although there was space for it: {operation:?}"));
            }
        }
        *self.cx.injected.entry("writes refused for space").or_default() += refusals;
        for host in 0..self.cx.hosts.len() {
            let is_gone = self.cx.host(host).gone;
            if !is_gone && self.process_mut(host).is_some_and(|process| sum(process, Id::WritesRefused) > 0.0) {
                violations.push(format!("server {host} has not recovered from its full disk"));
            }
        }
    }
}

/// Whether an operation keeps a lock or a node alive, or frees something.
fn is_upkeep(operation: &Operation) -> bool {
    match &operation.request {
        Request::Var(VarRequest::Renew { .. }) | Request::Status { .. } | Request::Deregister { .. } => true,
        Request::Kv(KvRequest::Renew(_) | KvRequest::Destroy(_)) => true,
        Request::Var(VarRequest::Apply(write)) => {
            matches!(write.kind, VarOpKind::LockRelease | VarOpKind::Delete | VarOpKind::DeleteCas)
        }
        _ => false,
    }
}
