//! Counts the instances of a service by the state that people see.

use std::sync::Arc;

use crate::wire::body::service::StateCounts;

use super::{Instance, Service, Status};

/// The numbers that a service's [`Counts`](super::Counts) lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Breakdown {
    /// The listed instances that have a warning.
    warning: u32,
    failing: u32,
    maintenance: u32,
    draining: u32,
}

impl Breakdown {
    /// Returns the number that counts this instance, if any does.
    pub(super) fn of(&mut self, instance: &Instance) -> Option<&mut u32> {
        match instance.status() {
            Status::Passing => instance.warns().then_some(&mut self.warning),
            Status::Failing if instance.is_in_maintenance() => Some(&mut self.maintenance),
            Status::Failing => Some(&mut self.failing),
            Status::Draining => Some(&mut self.draining),
            Status::NodeDown => None,
        }
    }
}

impl Service {
    /// Returns the service with the counts and tags of only these of its instances.
    pub(crate) fn with_only<'a>(&self, instances: impl Iterator<Item = &'a Instance>) -> Service {
        let (counts, breakdown, tags) = Default::default();
        let mut part = Service { counts, breakdown, tags, ..self.clone() };
        instances.for_each(|instance| part.count(instance));
        part
    }

    /// Adds an instance to the counts of the service and of its tags.
    pub(super) fn count(&mut self, instance: &Instance) {
        *self.counts.of(instance) += 1;
        if let Some(count) = self.breakdown.of(instance) {
            *count += 1;
        }
        for tag in &instance.spec.tags {
            *self.tags.entry(Arc::clone(tag)).or_default().of(instance) += 1;
        }
    }

    /// Returns the numbers of instances by their state. Nobody knows an unconfirmed one to be healthy.
    pub(crate) fn states(&self) -> StateCounts {
        let Breakdown { warning, failing, maintenance, draining } = self.breakdown;
        let [warning, failing, maintenance, draining] = [warning, failing, maintenance, draining].map(u64::from);
        let node_down = (self.counts.all() - self.counts.listed()) as u64 - failing - maintenance - draining;
        StateCounts { warning, failing, maintenance, node_down, draining }
    }
}
