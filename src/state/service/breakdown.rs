//! Counts the instances of a service by the state that people see.

use crate::wire::body::service::StateCounts;

use super::{Counts, Instance, Service, Status};

/// The numbers that a service's [`Counts`] lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Breakdown {
    /// The listed and the unconfirmed instances that have a warning.
    warnings: Counts,
    failing: u32,
    maintenance: u32,
    draining: u32,
}

impl Breakdown {
    /// Returns the number that counts this instance, if any does.
    pub(super) fn of(&mut self, instance: &Instance) -> Option<&mut u32> {
        match instance.status() {
            _ if instance.may_be_returned() => instance.warns().then(|| self.warnings.of(instance)),
            Status::Failing if instance.is_in_maintenance() => Some(&mut self.maintenance),
            Status::Failing => Some(&mut self.failing),
            Status::Draining => Some(&mut self.draining),
            Status::Passing | Status::NodeDown => None,
        }
    }
}

impl Service {
    /// Returns the numbers of instances by their state in the plain lookup.
    pub(crate) fn states(&self) -> StateCounts {
        let Breakdown { warnings, failing, maintenance, draining } = self.breakdown;
        let warning = if self.counts.has_only_unconfirmed() { warnings.unconfirmed } else { warnings.listed };
        let [warning, failing, maintenance, draining] = [warning, failing, maintenance, draining].map(u64::from);
        let node_down = self.counts.unhealthy() as u64 - failing - maintenance - draining;
        StateCounts { warning, failing, maintenance, node_down, draining }
    }
}
