//! The instances of services, which nodes publish.
//!
//! An instance is *listed* while neither it nor its node has a critical check, and the node is ready, heard and
//! not drained. Nomad's methods
//! return only listed instances; `unconfirmed` has the exceptions for a mass silence. Events follow the
//! *plain* lookup of a service, which has no tag and no filter.
//!
//! **Invariants:** an instance's node and namespace exist; its view of the node is current; every [`Publisher`] has
//! exactly the keys of its node's instances, and at least one; all counts match the instances.

mod breakdown;
pub(crate) mod catalog;
pub(super) mod checks;
pub(super) mod details;
mod instance;
mod lookup_cache;
mod members;
mod replay;
pub(super) mod rows;
mod scope;
pub(super) mod unconfirmed;
mod writes;

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::base::id::Index;
use crate::state::State;
use crate::state::node::Node;
use crate::state::table::Table;
use crate::state::table::{Span, SpanRows};
use crate::state::tombstones::Tombstones;
use crate::state::weight::{SERVICE_BYTES, TAG_BYTES, UNCONFIRMED_BYTES, Weight};
use crate::wire::entry::service::{InstanceName, InstanceSpec};

use self::breakdown::Breakdown;
use self::checks::Reports;
use self::instance::NodeView;
pub(crate) use self::instance::{DRAINED, Instance, Kept, Status};
use self::lookup_cache::LookupCache;
use self::members::Members;
pub(crate) use self::members::id_hash;
pub(crate) use self::scope::Scope;
use self::unconfirmed::Unconfirmed;
pub(crate) use self::writes::NOT_FOUND;

/// Numbers of instances. They are narrow because each tag of each service has its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    listed: u32,
    unconfirmed: u32,
    others: u32,
}

impl Counts {
    /// Returns the number of all instances.
    pub(crate) fn all(self) -> usize {
        self.listed as usize + self.unconfirmed as usize + self.others as usize
    }

    /// Returns the number of instances that are known to be healthy.
    pub(crate) fn listed(self) -> usize {
        self.listed as usize
    }

    /// Returns the number of instances that a lookup of these instances returns.
    pub(crate) fn healthy(self) -> usize {
        self.listed as usize + self.stand_ins()
    }

    /// Returns the number of instances that a lookup of these instances leaves out.
    pub(crate) fn unhealthy(self) -> usize {
        self.all() - self.healthy()
    }

    /// Returns whether some of the instances are unconfirmed.
    pub(crate) fn has_unconfirmed(self) -> bool {
        self.unconfirmed > 0
    }

    /// Returns whether a lookup of these instances returns unconfirmed ones.
    fn has_only_unconfirmed(self) -> bool {
        self.stand_ins() > 0
    }

    /// Returns the number of unconfirmed instances that a lookup of these instances returns.
    pub(crate) fn stand_ins(self) -> usize {
        if self.listed == 0 { self.unconfirmed as usize } else { 0 }
    }

    fn of(&mut self, instance: &Instance) -> &mut u32 {
        if instance.is_listed() {
            &mut self.listed
        } else if instance.is_unconfirmed() {
            &mut self.unconfirmed
        } else {
            &mut self.others
        }
    }
}

/// A service, which exists while it has an instance.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Service {
    pub(crate) namespace: Arc<str>,
    pub(crate) name: Arc<str>,
    pub(crate) counts: Counts,
    breakdown: Breakdown,
    /// Number of instances that are [`Kept::Listed`].
    kept: usize,
    /// Size of the checks of each instance and of its node, which a reply about health repeats.
    pub(crate) check_bytes: usize,
    /// The occurrences of each tag, so that a list of services need not visit their instances.
    pub(crate) tags: OrdMap<Arc<str>, Counts>,
    /// The JSON of the plain lookup in Nomad's HTTP API.
    pub(crate) lookup: LookupCache,
}

/// The share of the state that the instances of a namespace take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceUsage {
    pub(crate) instances: usize,
    pub(crate) tag_bytes: usize,
}

/// A node that has instances.
#[derive(Clone, Debug, Default, PartialEq)]
struct Publisher {
    node: Arc<NodeView>,
    /// Index at which an instance was last published or deleted.
    revision: u64,
    members: Members,
}

/// The instances, with their indexes by node and by service.
#[derive(Clone, Debug, Default)]
pub(super) struct Services {
    /// The instances by [`instance_key`].
    instances: Table<Instance>,
    /// The publishers by node ID.
    publishers: Table<Publisher>,
    /// The services by [`service_key`].
    by_name: OrdMap<Arc<str>, Service>,
    /// For each service with an unhealthy instance: whether it has a healthy one, and its key.
    impaired: OrdSet<(bool, Arc<str>)>,
    /// The keys of the instances that [are troubled](Instance::is_troubled).
    troubled: OrdSet<Arc<str>>,
    /// After this index, none of those has changed, and no node has become troubled or ceased to be so.
    pub(super) troubled_index: Index,
    /// For each service: its name in lower case, and its key.
    by_lower_name: OrdSet<(String, Arc<str>)>,
    /// Index at which the details of an instance were last set.
    details_index: Index,
    unconfirmed: Unconfirmed,
    /// Number of unconfirmed instances whose service has no live one. `by_status` has them as down.
    stand_ins: usize,
    reports: Reports,
    by_namespace: OrdMap<Arc<str>, ServiceUsage>,
    by_status: [usize; Status::ALL.len()],
    /// The weight of the instances, and the number of tags that the services have together.
    weight: usize,
    service_tags: usize,
    /// The index of the last change in each [`Scope`]. Like deletions elsewhere, old changes are forgotten.
    changes: Tombstones,
}

/// Returns the key of a service. Keys sort by namespace, then by name.
pub(crate) fn service_key(namespace: &str, name: &str) -> String {
    [namespace, name].join("\0")
}

/// Returns the key of an instance. Keys sort by namespace, then by service, then by ID.
pub(crate) fn instance_key(name: &InstanceName) -> String {
    [&*name.namespace, &*name.service, &*name.id].join("\0")
}

impl Services {
    /// Returns all instances of the service to which `name` belongs.
    fn siblings<'a>(&'a self, name: &InstanceName) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        let prefix = service_key(&name.namespace, &name.service) + "\0";
        self.instances.rows_under(&prefix, &prefix)
    }

    /// Adds an instance whose key is free, and counts it. It shares its names and tags with the service.
    fn insert(&mut self, index: Index, key: Arc<str>, mut instance: Instance) -> Arc<Instance> {
        let name = instance.spec.name.clone();
        self.change_service(&name, |service| {
            instance.spec.name.namespace = Arc::clone(&service.namespace);
            instance.spec.name.service = Arc::clone(&service.name);
            service.check_bytes += instance.checks.bytes() + instance.node.checks.bytes();
            service.kept += usize::from(instance.kept.listed_from().is_some());
            for tag in &mut instance.spec.tags {
                if let Some((shared, _)) = service.tags.get_key_value(&**tag) {
                    *tag = Arc::clone(shared);
                }
            }
            service.count(&instance);
        });
        let usage = self.by_namespace.entry(name.namespace).or_default();
        usage.instances += 1;
        usage.tag_bytes += instance.tag_bytes();
        self.weight += instance.weight();
        self.reports.weight += instance.checks.weight();
        self.by_status[instance.status() as usize] += 1;
        if instance.is_unconfirmed() {
            let InstanceSpec { port, address, .. } = &instance.spec;
            self.unconfirmed.by_endpoint.insert((*port, Arc::clone(address), Arc::clone(&key)));
        }
        if instance.is_troubled() {
            self.troubled.insert(Arc::clone(&key));
            self.troubled_index = self.troubled_index.max(index);
        }
        let instance = Arc::new(instance);
        self.instances.put(index, key, Arc::clone(&instance));
        instance
    }

    /// Removes an instance, if it exists, and its share of the counts.
    fn remove(&mut self, index: Index, key: &str) -> Option<Arc<Instance>> {
        let instance = self.instances.remove(index, key)?;
        self.weight -= instance.weight();
        self.reports.weight -= instance.checks.weight();
        if instance.is_unconfirmed() {
            let InstanceSpec { port, address, .. } = &instance.spec;
            self.unconfirmed.by_endpoint.remove(&(*port, Arc::clone(address), Arc::<str>::from(key)));
        }
        if instance.is_troubled() {
            self.troubled.remove(key);
            self.troubled_index = self.troubled_index.max(index);
        }
        let name = &instance.spec.name;
        self.change_service(name, |service| {
            *service.counts.of(&instance) -= 1;
            if let Some(count) = service.breakdown.of(&instance) {
                *count -= 1;
            }
            service.check_bytes -= instance.checks.bytes() + instance.node.checks.bytes();
            service.kept -= usize::from(instance.kept.listed_from().is_some());
            for tag in &instance.spec.tags {
                let Some(counts) = service.tags.get_mut(tag) else { continue };
                *counts.of(&instance) -= 1;
                if counts.all() == 0 {
                    service.tags.remove(tag);
                }
            }
        });
        if let Some(usage) = self.by_namespace.get_mut(&name.namespace) {
            usage.instances -= 1;
            usage.tag_bytes -= instance.tag_bytes();
            if usage.instances == 0 {
                self.by_namespace.remove(&name.namespace);
            }
        }
        self.by_status[instance.status() as usize] -= 1;
        Some(instance)
    }

    /// Changes the service of an instance, which is created or removed as needed.
    fn change_service(&mut self, name: &InstanceName, change: impl FnOnce(&mut Service)) {
        let key: Arc<str> = service_key(&name.namespace, &name.service).into();
        let service = self.by_name.entry(Arc::clone(&key)).or_insert_with(|| Service {
            namespace: Arc::clone(&name.namespace),
            name: Arc::clone(&name.service),
            ..Service::default()
        });
        let (before, tags_before) = (service.counts, service.tags.len());
        change(service);
        service.lookup = LookupCache::default();
        self.service_tags = self.service_tags + service.tags.len() - tags_before;
        let after = service.counts;
        let lower = || (name.service.to_ascii_lowercase(), Arc::clone(&key));
        if after.all() == 0 {
            self.by_lower_name.remove(&lower());
        } else if before.all() == 0 {
            self.by_lower_name.insert(lower());
        }
        self.stand_ins = self.stand_ins + after.stand_ins() - before.stand_ins();
        if before.unhealthy() > 0 {
            self.impaired.remove(&(before.healthy() > 0, Arc::clone(&key)));
        }
        if after.unhealthy() > 0 {
            self.impaired.insert((after.healthy() > 0, key));
        } else if after.all() == 0 {
            self.by_name.remove(&key);
        }
    }

    /// Returns the service of an instance.
    fn service_of(&self, name: &InstanceName) -> Option<&Service> {
        self.by_name.get(service_key(&name.namespace, &name.service).as_str())
    }
}

impl State {
    /// Estimates the memory of services, tags and metadata beyond their size in a snapshot, in bytes.
    pub(crate) fn service_overhead_bytes(&self) -> usize {
        let Services { weight, by_name, service_tags, unconfirmed, .. } = &self.services;
        let index_bytes = unconfirmed.by_endpoint.len() * UNCONFIRMED_BYTES;
        weight + by_name.len() * SERVICE_BYTES + service_tags * TAG_BYTES + index_bytes + self.meta_index_bytes()
    }

    /// Returns the index of the last change to any instance, or 0 if there was none.
    pub(crate) fn services_index(&self) -> Index {
        self.services.instances.index()
    }

    /// Returns whether an instance in this scope may have changed after the index `seen`.
    pub(crate) fn services_changed(&self, scope: &Scope, seen: Index) -> bool {
        self.services.changes.has_key(scope.as_str(), seen)
    }

    /// Returns the instance with this name.
    pub(crate) fn instance(&self, name: &InstanceName) -> Option<&Arc<Instance>> {
        self.services.instances.row(&instance_key(name))
    }

    /// Returns the instances whose keys are in a span.
    pub(crate) fn instances_in(&self, span: &Span) -> SpanRows<'_, &Arc<Instance>> {
        self.services.instances.rows_in(span)
    }

    /// Returns the instances in key order, starting at the first key at or after `from`.
    pub(crate) fn instances_from<'a>(&'a self, from: &str) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        self.services.instances.rows_from(from)
    }

    /// Returns all instances of the service to which `name` belongs.
    pub(crate) fn instances_beside<'a>(
        &'a self,
        name: &InstanceName,
    ) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        self.services.siblings(name)
    }

    /// Returns the instances of a node in key order.
    pub(crate) fn instances_on<'a>(&'a self, node_id: &str) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        let keys = self.services.publishers.row(node_id).into_iter().flat_map(|publisher| publisher.members.keys());
        keys.filter_map(|key| self.services.instances.row(key))
    }

    /// Returns the index at which a node's set of instances last changed, or 0 if the set is empty.
    pub(crate) fn services_revision(&self, node_id: &str) -> u64 {
        self.services.publishers.row(node_id).map_or(0, |publisher| publisher.revision)
    }

    /// Returns whether a drain has begun since the node was last eligible, which unlists its instances.
    pub(crate) fn is_drained(&self, node: &Node) -> bool {
        let publisher = self.services.publishers.row(&node.id);
        publisher.map_or_else(|| NodeView::first_of(node).is_drained, |publisher| publisher.node.is_drained)
    }

    /// Returns a service.
    pub(crate) fn service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services.by_name.get(service_key(namespace, name).as_str())
    }

    /// Returns the services of all namespaces that have this name in any letter case.
    pub(crate) fn services_named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Service> + use<'a> {
        let lower = name.to_ascii_lowercase();
        let from = self.services.by_lower_name.range::<_, (String, Arc<str>)>((lower.clone(), Arc::default())..);
        from.take_while(move |(other, _)| *other == lower).filter_map(|(_, key)| self.services.by_name.get(key))
    }

    /// Returns the instances of a service in key order.
    pub(crate) fn instances_of<'a>(&'a self, service: &Service) -> impl Iterator<Item = &'a Instance> + use<'a> {
        self.instances_from(&service_key(&service.namespace, &service.name)).take(service.counts.all()).map(Arc::as_ref)
    }

    /// Returns the services in key order, starting at the first key at or after `from`.
    pub(crate) fn services_from<'a>(&'a self, from: &str) -> impl Iterator<Item = &'a Service> + use<'a> {
        let range = (Bound::Included(Arc::<str>::from(from)), Bound::Unbounded);
        self.services.by_name.range::<_, Arc<str>>(range).map(|(_, service)| service)
    }

    /// Returns the services whose keys are in a span.
    pub(crate) fn services_in(&self, span: &Span) -> SpanRows<'_, &Service> {
        span.read(|range| self.services.by_name.range::<_, Arc<str>>(range).map(|(_, service)| service))
    }

    /// Returns the instances that [are troubled](Instance::is_troubled), in key order.
    pub(crate) fn troubled_instances(&self) -> impl Iterator<Item = &Instance> {
        self.services.troubled.iter().filter_map(|key| self.services.instances.row(key)).map(Arc::as_ref)
    }

    /// Returns the number of services and the number of their tags, in all namespaces.
    pub(crate) fn service_and_tag_counts(&self) -> (usize, usize) {
        (self.services.by_name.len(), self.services.service_tags)
    }

    /// Returns the services that have an unhealthy instance, first those without a healthy one.
    pub(crate) fn impaired_services(&self) -> impl Iterator<Item = &Service> {
        self.services.impaired.iter().filter_map(|(_, key)| self.services.by_name.get(key))
    }

    /// Returns the namespaces that have an instance, in order of name.
    pub(crate) fn service_namespaces(&self) -> impl Iterator<Item = (&str, ServiceUsage)> {
        self.services.by_namespace.iter().map(|(namespace, usage)| (&**namespace, *usage))
    }

    /// Returns the usage of a namespace.
    pub(crate) fn service_usage(&self, namespace: &str) -> ServiceUsage {
        self.services.by_namespace.get(namespace).copied().unwrap_or_default()
    }

    /// Returns the number of instances that have this status in plain lookups.
    pub(crate) fn instance_count(&self, status: Status) -> usize {
        let count = self.services.by_status[status as usize];
        match status {
            Status::Passing => count + self.services.stand_ins,
            Status::NodeDown => count.saturating_sub(self.services.stand_ins),
            Status::Failing | Status::Draining => count,
        }
    }
}

#[cfg(test)]
impl State {
    /// Panics unless all data that derives from the instances and their nodes matches them.
    pub(crate) fn check_service_invariants(&self) {
        use crate::wire::entry::liveness::Contact;

        let services = &self.services;
        let mut rebuilt = Services::default();
        for publisher in services.publishers.rows() {
            let node = self.node(&publisher.node.id).unwrap();
            assert_eq!(
                *publisher.node,
                NodeView::of(node, publisher.node.is_drained)
                    .with(self.liveness.contact(&node.id))
                    .with_checks(services.reports.checks_of(&node.id))
            );
            assert!(publisher.members.keys().len() > 0 && publisher.members.keys().is_sorted());
            for key in publisher.members.keys() {
                let instance = services.instances.row(key).unwrap();
                let hash = id_hash(instance.consul_id());
                assert!(self.instances_within(&node.id, std::slice::from_ref(&(hash..=hash))).contains(&instance));
                assert_eq!((&instance.node, &*instance_key(&instance.spec.name)), (&publisher.node, &**key));
                assert!(self.namespace(&instance.spec.name.namespace).is_some());
                assert!(instance.create_index <= instance.modify_index);
                assert!(instance.modify_index <= services.instances.index().0);
                let can_serve = instance.passes_checks() && !instance.node.is_drained;
                assert!(!instance.is_unconfirmed() || (can_serve && instance.node.contact == Contact::MassSilent));
                rebuilt.insert(Index(1), Arc::clone(key), Instance::clone(instance));
            }
        }
        assert_eq!((services.instances.len(), services.by_status), (rebuilt.instances.len(), rebuilt.by_status));
        assert_eq!((&services.by_name, &services.impaired), (&rebuilt.by_name, &rebuilt.impaired));
        assert_eq!((&services.by_lower_name, &services.troubled), (&rebuilt.by_lower_name, &rebuilt.troubled));
        assert_eq!(services.by_namespace, rebuilt.by_namespace);
        assert_eq!(services.unconfirmed.by_endpoint, rebuilt.unconfirmed.by_endpoint);
        assert_eq!(services.stand_ins, self.instances_from("").filter(|instance| self.stands_in(instance)).count());
    }
}
