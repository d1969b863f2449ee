//! The commands that change instances, and the changes that follow from those of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::service::CheckStatus;
use crate::state::events::{self, Event, Payload};
use crate::state::node::Node;
use crate::state::node::table::NOT_FOUND as NODE_NOT_FOUND;
use crate::state::table::EntryPosition;
use crate::state::{Applied, State, refused};
use crate::wire::entry::check::{CheckList, NodeReport};
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::entry::service::{InstanceDetails, InstanceName, InstanceSpec, ServicesUpdate};

use super::{Instance, Kept, Members, NodeView, Publisher, Scope, Services, instance_key, service_key};

/// Nomad's error for an unknown instance.
pub(crate) const NOT_FOUND: &str = "service registration not found";
/// Error for a difference that no longer fits the state.
const OUTDATED: &str = "the node's instances or their namespaces changed meanwhile; publish them again";

/// The changes of one entry to the instances.
pub(super) struct Change<'a> {
    services: &'a mut Services,
    at: EntryPosition,
    scopes: BTreeSet<Scope>,
    events: Vec<Event>,
    /// Keys of the instances that were written as unconfirmed. Their events depend on the end of the entry.
    unconfirmed: BTreeSet<Arc<str>>,
    /// For the changed services that had unconfirmed instances, by key: whether those stood in before the entry.
    stood_in: BTreeMap<String, bool>,
}

impl<'a> Change<'a> {
    pub(super) fn new(services: &'a mut Services, at: EntryPosition) -> Change<'a> {
        Change {
            services,
            at,
            scopes: BTreeSet::new(),
            events: Vec::new(),
            unconfirmed: BTreeSet::new(),
            stood_in: BTreeMap::new(),
        }
    }

    /// Adds or replaces an instance, and sets its indexes and the start of its status.
    fn put(&mut self, key: &Arc<str>, mut instance: Instance) {
        let at = self.at;
        if instance.is_unconfirmed() && (!instance.passes_checks() || instance.node.is_drained) {
            instance.kept = Kept::No;
        }
        self.note_service(&instance.spec.name);
        let old = self.services.remove(at.index, key);
        self.note_names(old.as_ref().map(|old| &old.spec), Some(&instance.spec));
        instance.create_index = old.as_ref().map_or(at.index.0, |old| old.create_index);
        instance.modify_index = at.index.0;
        let same_status = old.as_ref().filter(|old| old.status() == instance.status());
        instance.since = same_status.map_or(at.date_unix_nanos, |old| old.since);
        let new = self.services.insert(at.index, Arc::clone(key), instance);
        self.scopes.extend(Scope::containing(&new));
        if new.is_listed() {
            self.events.push(Event::of_instance(events::SERVICE_REGISTRATION, &new));
        } else if new.is_unconfirmed() {
            self.unconfirmed.insert(Arc::clone(key));
        } else if let Some(old) = old.filter(|old| old.may_be_returned()) {
            self.record_end(&old);
        }
    }

    /// Stores an instance as its node reports it, after dropping the kept ones that it supersedes.
    fn publish(&mut self, key: &Arc<str>, mut instance: Instance) {
        let old = self.services.instances.row(key).map(Arc::as_ref);
        instance.kept = old.map_or(Kept::No, |old| old.kept);
        instance.details = instance.details.take().or_else(|| old?.details.clone());
        let mut outdated = self.services.replaced_by(old, &instance);
        outdated.extend(self.services.displaced_by(&instance));
        for kept in self.services.superseded(old, &instance) {
            self.put(&instance_key(&kept.spec.name).into(), Instance { kept: Kept::No, ..Instance::clone(&kept) });
        }
        self.drop_unconfirmed(&outdated);
        self.put(key, instance);
    }

    /// Takes these instances out of all lookups until their agents are heard again, if they are unconfirmed.
    fn drop_unconfirmed(&mut self, keys: &[Arc<str>]) {
        for key in keys {
            let (Some(key), Some(old)) = (self.services.instances.key(key), self.services.instances.row(key)) else {
                continue;
            };
            if old.is_unconfirmed() {
                self.put(&Arc::clone(key), Instance { kept: Kept::No, ..Instance::clone(old) });
            }
        }
    }

    /// Records whether the unconfirmed instances of a service stand in, before the service changes.
    fn note_service(&mut self, name: &InstanceName) {
        if !self.services.unconfirmed.by_endpoint.is_empty()
            && let Some(service) = self.services.service_of(name).filter(|service| service.counts.has_unconfirmed())
        {
            let key = service_key(&name.namespace, &name.service);
            self.stood_in.entry(key).or_insert(service.counts.has_only_unconfirmed());
        }
    }

    fn remove(&mut self, key: &str) {
        if let Some(old) = self.services.instances.row(key).cloned() {
            self.note_service(&old.spec.name);
        }
        if let Some(old) = self.services.remove(self.at.index, key) {
            self.note_names(Some(&old.spec), None);
            self.record_end(&old);
        }
    }

    /// Records whether replacing `old` with `new` changes the set of names and tags. Neither is stored at this moment.
    fn note_names(&mut self, old: Option<&InstanceSpec>, new: Option<&InstanceSpec>) {
        let differ = old.map(|spec| &spec.tags) != new.map(|spec| &spec.tags);
        let Some(InstanceSpec { name, .. }) = old.or(new).filter(|_| differ) else { return };
        let others = self.services.service_of(name);
        let [before, after] = [old, new].map(|spec| {
            let tags = spec.into_iter().flat_map(|spec| &spec.tags);
            let own: BTreeSet<_> = tags.filter(|tag| others.is_none_or(|it| !it.tags.contains_key(*tag))).collect();
            (spec.is_some() || others.is_some(), own)
        });
        if before != after {
            self.services.changes.add(Scope::names(&name.namespace).as_str().into(), self.at.index);
        }
    }

    /// Records that an instance has been removed, or that no lookup returns it any more.
    fn record_end(&mut self, old: &Arc<Instance>) {
        self.scopes.extend(Scope::containing(old));
        if old.may_be_returned() {
            self.events.push(Event::of_instance(events::SERVICE_DEREGISTRATION, old));
        }
    }

    /// Stores the keys of a node's instances after its set has changed.
    fn set_members(&mut self, node: Arc<NodeView>, members: Members) {
        let (index, id) = (self.at.index, Arc::clone(&node.id));
        if members.keys().len() == 0 {
            self.services.publishers.remove(index, &id);
        } else {
            self.services.publishers.put(index, id, Arc::new(Publisher { node, revision: index.0, members }));
        }
    }

    /// Brings the instances of a node up to date with it and its agent. `kept` returns that field of an instance.
    pub(super) fn follow(&mut self, node: &Node, contact: Contact, kept: impl Fn(&str, &Instance) -> Kept) {
        let Some(mut publisher) = self.services.publishers.row(&node.id).cloned() else { return };
        let checks = publisher.node.checks.clone();
        let view = NodeView::of(node, publisher.node.is_drained).with(contact).with_checks(checks);
        if view != *publisher.node {
            Arc::make_mut(&mut publisher).node = Arc::new(view);
            self.services.publishers.put(self.at.index, Arc::clone(&node.id), Arc::clone(&publisher));
        } else if contact != Contact::MassSilent {
            return;
        }
        for key in publisher.members.keys() {
            let Some(old) = self.services.instances.row(key) else { continue };
            let kept = if contact == Contact::MassSilent { kept(key, old) } else { Kept::No };
            if old.node != publisher.node || old.kept != kept {
                self.put(key, Instance { node: Arc::clone(&publisher.node), kept, ..Instance::clone(old) });
            }
        }
    }

    /// Replaces the report about a node, and wakes the queries that show it.
    fn set_report(&mut self, node_id: &Arc<str>, report: NodeReport) {
        let is_empty = report.is_empty();
        if report.checks.worst() != CheckStatus::Passing {
            self.services.troubled_index = self.at.index;
        }
        if !self.services.reports.set(node_id, report) && is_empty {
            return;
        }
        self.services.instances.touch(self.at.index);
        self.scopes.insert(Scope::node(node_id));
        for key in self.services.publishers.row(node_id).iter().flat_map(|publisher| publisher.members.keys()) {
            self.scopes.extend(self.services.instances.row(key).into_iter().flat_map(|one| Scope::around(one, false)));
        }
    }

    fn remove_node(&mut self, node_id: &Arc<str>) {
        self.set_report(node_id, NodeReport::default());
        if let Some(publisher) = self.services.publishers.remove(self.at.index, node_id) {
            publisher.members.keys().for_each(|key| self.remove(key));
        }
    }

    /// Reports the unconfirmed instances that were written, and those whose service has lost its last live instance or
    /// has one again. The rows of the latter do not change.
    fn report_unconfirmed(&mut self) {
        if !self.stood_in.is_empty() {
            self.services.troubled_index = self.at.index;
        }
        let services = &*self.services;
        let stands_in = |key: &str| services.by_name.get(key).is_some_and(|it| it.counts.has_only_unconfirmed());
        let turned = self.stood_in.iter().filter(|(key, before)| stands_in(key) != **before).map(|(key, _)| key);
        let unwritten = turned.flat_map(|key| {
            let prefix = [key, "\0"].concat();
            services.instances.rows_under(&prefix, &prefix).filter(|one| one.modify_index != self.at.index.0)
        });
        let written = self.unconfirmed.iter().filter_map(|key| services.instances.row(key));
        for instance in written.chain(unwritten).filter(|instance| instance.is_unconfirmed()) {
            let is_returned =
                services.service_of(&instance.spec.name).is_some_and(|it| it.counts.has_only_unconfirmed());
            let kind = if is_returned { events::SERVICE_REGISTRATION } else { events::SERVICE_DEREGISTRATION };
            self.events.push(Event::of_instance(kind, instance));
            self.scopes.insert(Scope::node(&instance.node.id));
        }
    }

    /// Adds the changes to the other effects of the entry.
    pub(super) fn finish(mut self, mut applied: Applied) -> Applied {
        self.report_unconfirmed();
        for scope in &self.scopes {
            applied.touched.keys.push(scope.watch_key());
            self.services.changes.add(scope.as_str().into(), self.at.index);
        }
        applied.events.extend(self.events);
        applied
    }
}

impl State {
    /// Applies `ServicesUpdate`, `ServicesRegister` or `ServicesCheck`: the whole difference, or nothing if it is for
    /// another set.
    pub(in crate::state) fn update_services(
        &mut self,
        at: EntryPosition,
        update: &ServicesUpdate,
        details: Option<&BTreeMap<String, InstanceDetails>>,
        results: Option<(&BTreeMap<String, CheckList>, Option<&NodeReport>)>,
    ) -> Applied {
        let Some(node) = self.node(&update.node_id).filter(|node| node.create_index == update.node_index) else {
            return refused(NODE_NOT_FOUND);
        };
        let is_foreign = |name: &InstanceName| self.instance(name).is_some_and(|stored| stored.node.id != node.id);
        if self.services_revision(&node.id) != update.revision
            || update.put.iter().any(|spec| self.namespace(&spec.name.namespace).is_none())
            || update.put.iter().map(|spec| &spec.name).chain(&update.remove).any(is_foreign)
        {
            return refused(OUTDATED);
        }
        let (mut view, mut members) = match self.services.publishers.row(&node.id) {
            Some(publisher) => (Arc::clone(&publisher.node), publisher.members.clone()),
            None => {
                let first = NodeView::first_of(node).with(self.liveness.contact(&node.id));
                (Arc::new(first.with_checks(self.services.reports.checks_of(&node.id))), Members::default())
            }
        };
        if results.is_some() {
            self.services.reports.index = at.index;
        }
        if details.is_some() {
            self.services.details_index = at.index;
        }
        let mut change = Change::new(&mut self.services, at);
        let (checks, report) = results.unzip();
        if let Some(report) = report.flatten() {
            change.set_report(&view.id, report.clone());
            if view.checks != report.checks {
                view = Arc::new(NodeView::clone(&view).with_checks(report.checks.clone()));
            }
        }
        for key in update.remove.iter().map(instance_key) {
            change.remove(&key);
            members.remove(&key);
        }
        for spec in &update.put {
            let key = instance_key(&spec.name);
            let key = change.services.instances.key(&key).map_or_else(|| key.into(), Arc::clone);
            let (spec, node) = (spec.clone(), Arc::clone(&view));
            let details = details.and_then(|all| all.get(&*spec.name.id)).cloned().map(Arc::new);
            let may_have_new_id = details.is_some() || change.services.instances.key(&key).is_none();
            let checks = checks.and_then(|all| all.get(&*spec.name.id)).cloned().unwrap_or_default();
            change.publish(
                &key,
                Instance { spec, details, checks, node, reported_at: at.date_unix_nanos, ..Instance::default() },
            );
            if let Some(stored) = change.services.instances.row(&key).filter(|_| may_have_new_id) {
                members.put(&key, stored);
            }
        }
        // The other instances follow the node's checks.
        for key in members.keys().take_while(|_| report.flatten().is_some()) {
            if let Some(old) = change.services.instances.row(key).filter(|old| old.node != view).cloned() {
                change.publish(key, Instance { node: Arc::clone(&view), ..Instance::clone(&old) });
            }
        }
        change.set_members(view, members);
        change.finish(Applied::default())
    }

    /// Applies `ServiceDelete`.
    pub(in crate::state) fn delete_instance(&mut self, at: EntryPosition, name: &InstanceName) -> Applied {
        let key = instance_key(name);
        let publisher = self.instance(name).and_then(|instance| self.services.publishers.row(&instance.node.id));
        let Some(publisher) = publisher.cloned() else { return refused(NOT_FOUND) };
        let mut change = Change::new(&mut self.services, at);
        change.remove(&key);
        let mut others = publisher.members.clone();
        others.remove(&key);
        change.set_members(Arc::clone(&publisher.node), others);
        change.finish(Applied::default())
    }

    /// Updates the instances of the nodes whose liveness `LivenessSetUnconfirmed` has set.
    pub(in crate::state) fn follow_unconfirmed(
        &mut self,
        at: EntryPosition,
        updates: &[(Arc<Node>, &LivenessUpdate)],
    ) -> Applied {
        self.services.unconfirmed.index = at.index;
        let kept = self.services.still_plausible(&updates.iter().map(|(_, update)| *update).collect::<Vec<_>>());
        let mut change = Change::new(&mut self.services, at);
        for (node, update) in updates {
            let unconfirmed = Kept::Unconfirmed(update.heard_index);
            change.follow(node, update.contact, |key, _| if kept.contains(key) { unconfirmed } else { Kept::No });
        }
        // An address may have passed to another node before the verdict, or to one that is heard again only now.
        let services = &*change.services;
        let mut displaced = services.displaced_among(&kept);
        let publishers = updates.iter().filter_map(|(node, _)| services.publishers.row(&node.id));
        let keys =
            publishers.filter(|publisher| publisher.node.is_live()).flat_map(|publisher| publisher.members.keys());
        displaced.extend(keys.filter_map(|key| services.instances.row(key)).flat_map(|it| services.displaced_by(it)));
        change.drop_unconfirmed(&displaced);
        change.finish(Applied::default())
    }

    /// Updates or removes the instances of the nodes that a command has changed. Each such change has an event.
    pub(in crate::state) fn follow_nodes(&mut self, at: EntryPosition, applied: Applied) -> Applied {
        if self.services.publishers.is_empty() && self.services.reports.is_empty() {
            return applied;
        }
        let mut change = Change::new(&mut self.services, at);
        for event in &applied.events {
            match &event.payload {
                Payload::Node(node) if event.kind == events::NODE_DEREGISTRATION => change.remove_node(&node.id),
                Payload::Node(node) => change.follow(node, self.liveness.contact(&node.id), |_, old| old.kept),
                _ => {}
            }
        }
        change.finish(applied)
    }
}
