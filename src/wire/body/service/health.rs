//! Holdfast.ServiceHealth.

use crate::wire::body::query::QueryMeta;
use crate::wire_structs;

use super::{ServiceSummary, StateCounts};

/// Maximum number of services that a [`ServiceHealth`] names.
pub(crate) const NAMED_SERVICES_MAX: usize = 20;

wire_structs! {
    /// The health of many services, in a size that does not depend on their number.
    pub struct ServiceHealth {
        services: u64 = "Services",
        /// Number of listed instances.
        listed: u64 = "Listed",
        /// Number of services without a listed instance that have a failure.
        unavailable: u64 = "Unavailable",
        /// Number of services whose instances are all in maintenance or draining.
        paused: u64 = "Paused",
        /// Number of the instances on silent nodes that lookups still return. They count as `node_down`.
        unconfirmed: u64 = "Unconfirmed",
        /// The first services without a listed instance, without tags. The unavailable ones come first.
        without_healthy: Vec<ServiceSummary> = "WithoutHealthy",
        /// The first of the other services that have a failing instance or a warning. Those with a failure come first.
        degraded: Vec<ServiceSummary> = "Degraded",
        /// Whether the caller may not read one of the requested namespaces.
        is_partial: bool = "Partial",
        ..states: StateCounts,
    }
    /// Reply of Holdfast.ServiceHealth, whose arguments are the query options. The namespace may be `*`.
    pub struct ServiceHealthResponse {
        health: ServiceHealth = "Health",
        ..meta: QueryMeta,
    }
}

impl StateCounts {
    /// Whether an instance is out of use although nobody has ordered that.
    pub(crate) fn has_failure(&self) -> bool {
        self.failing > 0 || self.node_down > 0
    }
}

impl ServiceHealth {
    /// Counts a service.
    pub(crate) fn add(&mut self, service: &ServiceSummary) {
        let ServiceSummary { listed, unconfirmed, states, .. } = *service;
        let StateCounts { warning, failing, maintenance, node_down, draining } = states;
        for (sum, count) in [
            (&mut self.services, 1),
            (&mut self.listed, listed),
            (&mut self.unconfirmed, unconfirmed),
            (&mut self.states.warning, warning),
            (&mut self.states.failing, failing),
            (&mut self.states.maintenance, maintenance),
            (&mut self.states.node_down, node_down),
            (&mut self.states.draining, draining),
        ] {
            *sum = sum.saturating_add(count);
        }
        if listed == 0 {
            *(if states.has_failure() { &mut self.unavailable } else { &mut self.paused }) += 1;
            name(&mut self.without_healthy, service, StateCounts::has_failure);
        } else if states.has_failure() || warning > 0 {
            name(&mut self.degraded, service, StateCounts::has_failure);
        }
    }
}

/// Adds a service to a list if there is room. The urgent ones come first.
fn name(list: &mut Vec<ServiceSummary>, service: &ServiceSummary, is_urgent: fn(&StateCounts) -> bool) {
    let place = if is_urgent(&service.states) { list.partition_point(|it| is_urgent(&it.states)) } else { list.len() };
    if place < NAMED_SERVICES_MAX {
        list.insert(place, service.clone());
        list.truncate(NAMED_SERVICES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_of_many_services_are_named_and_no_maintenance_hides_a_failure() {
        let mut health = ServiceHealth::default();
        for nth in 0..10_000 {
            let states = StateCounts { maintenance: 2, node_down: u64::from(nth >= 9_998), ..StateCounts::default() };
            health.add(&ServiceSummary { service_name: nth.to_string(), states, ..ServiceSummary::default() });
        }
        let names: Vec<&str> = health.without_healthy.iter().map(|it| &*it.service_name).collect();
        assert_eq!((names.len(), &names[..3]), (NAMED_SERVICES_MAX, &["9998", "9999", "0"][..]));
        assert_eq!((health.unavailable, health.paused, health.states.maintenance), (2, 9_998, 20_000));
    }

    #[test]
    fn a_service_with_healthy_and_failing_instances_is_named_before_those_with_warnings() {
        let mut health = ServiceHealth::default();
        for nth in 0..100 {
            let states = StateCounts { warning: nth % 2, failing: u64::from(nth == 98), ..StateCounts::default() };
            health.add(&ServiceSummary {
                service_name: nth.to_string(),
                listed: 2,
                states,
                ..ServiceSummary::default()
            });
        }
        let names: Vec<&str> = health.degraded.iter().map(|it| &*it.service_name).collect();
        assert_eq!((names.len(), &names[..3]), (NAMED_SERVICES_MAX, &["98", "1", "3"][..]));
    }
}
