//! Holdfast.ServiceHealth and Holdfast.FailingNodeChecks.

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
        /// The worst services without a listed instance, without tags. The unavailable ones come first.
        without_healthy: Vec<ServiceSummary> = "WithoutHealthy",
        /// The worst of the other services that have a failing instance or a warning, or most of their instances on
        /// nodes that are down. Those with a failing instance come first, ranked by the share that is lost.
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
    /// A ready node, and the worst of its own checks.
    pub struct FailingNodeCheck {
        id: String = "ID",
        name: String = "Name",
        /// Name of the check.
        check: String = "Check",
        /// `critical`, `warning` or `maintenance`.
        status: String = "Status",
    }
    /// Reply of Holdfast.FailingNodeChecks, whose arguments are the query options.
    pub struct FailingNodeChecksResponse {
        /// The nodes, in the order of their IDs.
        nodes: Vec<FailingNodeCheck> = "Nodes",
        ..meta: QueryMeta,
    }
}

impl StateCounts {
    /// Whether an instance is out of use although nobody has ordered that.
    pub(crate) fn has_failure(&self) -> bool {
        self.failing > 0 || self.node_down > 0
    }
}

impl ServiceSummary {
    fn instances(&self) -> u64 {
        self.listed.saturating_add(self.unlisted)
    }

    /// Returns the number of instances whose failure is a problem of the service. Those on nodes that are down are the
    /// problem of their machine, unless the service has lost most of its instances.
    pub(crate) fn lost(&self) -> u64 {
        let all = self.states.failing.saturating_add(self.states.node_down);
        if all > self.instances() / 2 { all } else { self.states.failing }
    }

    /// Returns a number of instances in millionths of all.
    fn share(&self, count: u64) -> u64 {
        count.saturating_mul(1_000_000) / self.instances().max(1)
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
            // The services of a dead machine must not push out one that fails by itself.
            name(&mut self.without_healthy, service, |it| {
                (it.share(it.states.failing), it.states.has_failure(), it.unlisted)
            });
        } else if service.lost() > 0 || warning > 0 {
            name(&mut self.degraded, service, |it| {
                (it.states.failing > 0, it.share(it.lost()), it.lost(), it.share(it.states.warning))
            });
        }
    }
}

/// Adds a service to a list if there is room. The highest rank comes first.
fn name<R: Ord>(list: &mut Vec<ServiceSummary>, service: &ServiceSummary, rank: fn(&ServiceSummary) -> R) {
    let own = rank(service);
    let place = list.partition_point(|it| rank(it) >= own);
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

    #[test]
    fn services_are_ranked_by_the_share_that_fails_and_a_dead_machine_pushes_none_out() {
        let mut health = ServiceHealth::default();
        let mut add = |name: &str, listed, failing, node_down| {
            let states = StateCounts { failing, node_down, ..StateCounts::default() };
            let (service_name, unlisted) = (name.to_owned(), failing + node_down);
            health.add(&ServiceSummary { service_name, listed, unlisted, states, ..ServiceSummary::default() });
        };
        for _ in 0..22 {
            add("spread", 1, 0, 1);
            add("single", 0, 0, 1);
            add("stranded", 1, 0, 3);
        }
        add("few", 98, 2, 0);
        add("half", 1, 1, 0);
        add("worst", 1, 9, 0);
        add("broken", 0, 1, 0);
        let names: Vec<&str> = health.degraded.iter().map(|it| &*it.service_name).collect();
        assert_eq!((&names[..3], &names[3..]), (&["worst", "half", "few"][..], &["stranded"; 17][..]));
        assert_eq!(health.without_healthy[0].service_name, "broken");
    }
}
