//! The nodes table and the commands that change it.
//!
//! A command is applied or refused as a whole, identically on every replica. Source: Nomad `nomad/node_endpoint.go`.
//!
//! **Invariant:** the secret index has exactly the nodes with an agent, and the index of names has all nodes.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdSet;
use smallvec::SmallVec;

use crate::base::id::Index;
use crate::state::events::{self, Event};
use crate::state::node::meta::MetaIndex;
use crate::state::node::names::Names;
use crate::state::node::registration::Registration;
use crate::state::node::{MAX_EVENTS, Node, NodeStatus};
use crate::state::restore::Restoring;
use crate::state::secret::conversion::Conversion;
use crate::state::secret::{Presented, SecretIndex, same_secret_text};
use crate::state::table::{EntryPosition, Table};
use crate::state::tombstones::Tombstones;
use crate::state::watch::WatchKey;
use crate::state::{Applied, ApplyResult, refused};
use crate::wire::body::node::{DrainStrategy, LastDrain, NodeEvent, go_time, go_zero_time};
use crate::wire::msgpack::Bytes;

pub(in crate::state) const NOT_FOUND: &str = "node not found";
const CLUSTER: &str = "Cluster";
/// Subsystem of the events of a drain.
pub(in crate::state) const DRAIN: &str = "Drain";
/// Message of the event for an eligible node that an operator makes ineligible.
pub(in crate::state) const MARKED_INELIGIBLE: &str = "Node marked as ineligible for scheduling";

impl EntryPosition {
    fn unix_seconds(self) -> i64 {
        self.date_unix_nanos.div_euclid(1_000_000_000)
    }

    fn event(self, subsystem: &str, message: &str) -> NodeEvent {
        NodeEvent {
            message: message.to_owned(),
            subsystem: subsystem.to_owned(),
            details: None,
            timestamp: go_time(self.date_unix_nanos),
            create_index: self.index.0,
        }
    }
}

/// Parameters of a status update.
pub(in crate::state) struct StatusUpdate<'a> {
    pub(in crate::state) status: &'a str,
    pub(in crate::state) event: Option<&'a NodeEvent>,
    /// Seconds since the Unix epoch; 0 for the entry's time.
    pub(in crate::state) updated_at: i64,
    pub(in crate::state) identity_signing_key_id: &'a str,
    pub(in crate::state) expected_modify_index: Option<u64>,
}

/// Parameters of a drain update.
pub(in crate::state) struct DrainUpdate<'a> {
    pub(in crate::state) strategy: Option<&'a DrainStrategy>,
    pub(in crate::state) mark_eligible: bool,
    pub(in crate::state) meta: &'a BTreeMap<String, String>,
    pub(in crate::state) accessor_id: &'a str,
}

/// The nodes, with indexes by secret and by name.
#[derive(Clone, Debug)]
pub(in crate::state) struct Nodes {
    table: Table<Node>,
    secrets: SecretIndex,
    pub(in crate::state) deleted: Tombstones,
    /// The IDs of the nodes whose status is not `ready`.
    pub(super) unready: OrdSet<Arc<str>>,
    pub(super) by_meta: MetaIndex,
    pub(super) names: Names,
    /// The index at which a node without an agent was last written.
    pub(super) agentless_index: Index,
    /// The rows that the entry which is being applied has overwritten. `note_machines` takes them.
    pub(super) overwritten: Vec<Arc<Node>>,
}

impl Default for Nodes {
    fn default() -> Nodes {
        let (secrets, deleted, unready, by_meta, names, agentless_index, overwritten) = Default::default();
        Nodes { table: Table::weighed(), secrets, deleted, unready, by_meta, names, agentless_index, overwritten }
    }
}

impl Nodes {
    pub(in crate::state) fn table(&self) -> &Table<Node> {
        &self.table
    }

    pub(in crate::state) fn ready_count(&self) -> usize {
        self.table.len() - self.unready.len()
    }

    pub(in crate::state) fn by_secret(&self, secret_id: &str) -> Option<&Arc<Node>> {
        let presented = Presented::new(secret_id);
        let candidates = self.secrets.candidates_for(&presented).iter();
        candidates.filter_map(|id| self.table.row(id)).find(|node| presented.is(&node.secret_id))
    }

    /// Replaces the nodes' secrets with digests. The API never returns them, so there are no copies.
    pub(in crate::state) fn convert_secrets(&mut self, conversion: &mut Conversion) {
        self.table.rewrite(|_, node| {
            let secret = (!node.is_agentless()).then_some(&node.secret_id)?;
            Some(Node { secret_id: conversion.digest(secret, None)?.into(), ..node.clone() })
        });
    }

    /// Inserts a node read from a snapshot.
    pub(in crate::state) fn restore(&mut self, node: Node) {
        self.index_secret(&node);
        // A node's own index may be below that of the table, which is restored apart.
        self.store(Index(node.modify_index), Arc::new(node));
    }

    /// Sets the table's index from a snapshot.
    pub(in crate::state) fn restore_index(&mut self, index: Index) {
        self.table.touch(index);
        self.deleted = Tombstones::after(self.table.index());
        self.names.forget_changes(self.table.index());
    }

    /// Marks the nodes that a restore changes.
    pub(in crate::state) fn mark_restored(&mut self, current: &Nodes, restore: Restoring) {
        self.table.mark_restored(&current.table, restore, |node| &mut node.modify_index);
    }

    /// Caps every node's indexes at `most` and sets the table's index to it.
    pub(in crate::state) fn lower_indexes(&mut self, most: Index) {
        self.deleted = Tombstones::after(most);
        self.names.forget_changes(most);
        let most_of = |node: &Node| {
            let own = [node.modify_index, node.last_missed_heartbeat_index, node.last_alloc_update_index];
            let events = node.events.iter().map(|event| event.create_index).max();
            own.into_iter().chain(events).max().unwrap_or(0).max(node.create_index)
        };
        self.table.lower(most, |node| {
            if most_of(node) <= most.0 {
                return None;
            }
            let mut node = node.clone();
            for index in [
                &mut node.create_index,
                &mut node.modify_index,
                &mut node.last_missed_heartbeat_index,
                &mut node.last_alloc_update_index,
            ] {
                *index = (*index).min(most.0);
            }
            for event in &mut node.events {
                event.create_index = event.create_index.min(most.0);
            }
            Some(node)
        });
    }

    /// Applies Node.Register: adds a node or updates a known one.
    pub(in crate::state) fn register(&mut self, at: EntryPosition, node: &[u8]) -> Applied {
        let registration = match Registration::read(node) {
            Ok(registration) => registration,
            Err(error) => return refused(format!("node is malformed: {error}")),
        };
        if let Some(lacking) = lacking(&registration) {
            return refused(format!("missing {lacking} for client registration"));
        }
        if !registration.status.is_empty() && NodeStatus::from_word(registration.status).is_none() {
            return refused("invalid status for node");
        }
        let node = match self.table.row(registration.id) {
            Some(stored) if !same_secret_text(&stored.secret_id, registration.secret_id) => {
                return refused("node secret ID does not match. Not registering node.");
            }
            Some(stored) => known_node(at, &registration, stored),
            None => new_node(at, &registration),
        };
        self.index_secret(&node);
        self.put(at, node, events::NODE_REGISTRATION)
    }

    /// Adds or replaces a node without an agent.
    pub(in crate::state) fn put_agentless(&mut self, at: EntryPosition, node: &[u8]) -> Applied {
        let Ok(registration) = Registration::read(node) else { return refused("node is malformed") };
        let stored = self.table.row(registration.id);
        let node = stored.map_or_else(|| new_node(at, &registration), |stored| known_node(at, &registration, stored));
        self.agentless_index = at.index;
        self.put(at, node, events::NODE_REGISTRATION)
    }

    fn index_secret(&mut self, node: &Node) {
        if !node.is_agentless() {
            self.secrets.add(&node.secret_id, &node.id);
        }
    }

    /// Applies Node.UpdateStatus, for a heartbeat that changes something or for a missed one.
    pub(in crate::state) fn update_status(
        &mut self,
        at: EntryPosition,
        id: &str,
        update: &StatusUpdate<'_>,
    ) -> Applied {
        let Some(stored) = self.table.row(id) else { return refused(NOT_FOUND) };
        let Some(status) = NodeStatus::from_word(update.status) else { return refused("invalid status for node") };
        if update.expected_modify_index.is_some_and(|expected| expected != stored.modify_index) {
            return refused("node was written meanwhile");
        }
        let mut node = Node::clone(stored);
        if let Some(event) = update.event {
            push_event(&mut node, at, event.clone());
        }
        if node.status == NodeStatus::Down && status != NodeStatus::Down {
            push_event(&mut node, at, at.event(CLUSTER, "Node reregistered by heartbeat"));
        }
        if status == NodeStatus::Ready {
            node.last_missed_heartbeat_index = 0;
        } else if status == NodeStatus::Down && node.status != NodeStatus::Down {
            node.last_missed_heartbeat_index = at.index.0;
        }
        node.status = status;
        node.status_updated_at = if update.updated_at == 0 { at.unix_seconds() } else { update.updated_at };
        if !update.identity_signing_key_id.is_empty() {
            node.identity_signing_key_id = update.identity_signing_key_id.into();
        }
        self.write(at, node, events::NODE_STREAM_EVENT)
    }

    /// Applies Node.Deregister and Node.BatchDeregister: removes all of the nodes, or none.
    pub(in crate::state) fn deregister(&mut self, at: EntryPosition, ids: &[String]) -> Applied {
        let ids: BTreeSet<&str> = ids.iter().map(String::as_str).collect();
        if ids.is_empty() {
            return refused("missing node IDs for client deregistration");
        }
        if ids.iter().any(|id| self.table.row(id).is_none()) {
            return refused(NOT_FOUND);
        }
        let mut applied = Applied::touching(WatchKey::nodes());
        for id in ids {
            if let Some(node) = self.table.remove(at.index, id) {
                self.secrets.remove(&node.secret_id, id);
                self.names.remove(at.index, &node);
                self.deleted.add(Arc::clone(&node.id), at.index);
                self.unready.remove(id);
                self.by_meta.replace(Some(&node), None);
                applied.touched.keys.push(WatchKey::node(id));
                applied.events.push(Event::of_node(events::NODE_DEREGISTRATION, &node));
            }
        }
        applied
    }

    /// Applies Node.UpdateDrain: sets, changes or removes a drain strategy.
    pub(in crate::state) fn update_drain(&mut self, at: EntryPosition, id: &str, update: &DrainUpdate<'_>) -> Applied {
        let Some(stored) = self.table.row(id) else { return refused(NOT_FOUND) };
        let mut node = Node::clone(stored);
        let message = match (&node.drain, update.strategy) {
            (None, Some(_)) => Some("Node drain strategy set"),
            (Some(_), Some(_)) => Some("Node drain strategy updated"),
            (Some(_), None) => Some("Node drain disabled"),
            (None, None) => None,
        };
        if let Some(message) = message {
            push_event(&mut node, at, at.event(DRAIN, message));
            note_drain(&mut node, at, update);
        }
        node.drain = update.strategy.map(|requested| timed_strategy(requested, at, node.drain.as_ref()));
        node.eligible = node.drain.is_none() && (node.eligible || update.mark_eligible);
        node.status_updated_at = at.unix_seconds();
        let mut applied = self.write(at, node, events::NODE_DRAIN);
        if update.strategy.is_some() {
            applied.result = ApplyResult::DrainStarted;
        }
        applied
    }

    /// Ends the drain of a node that has nothing left to move. It stays ineligible.
    pub(in crate::state) fn drain_complete(&mut self, at: EntryPosition, id: &str) -> Applied {
        let Some(stored) = self.table.row(id) else { return refused(NOT_FOUND) };
        if stored.drain.is_none() {
            return refused("node is not draining");
        }
        let mut node = Node::clone(stored);
        push_event(&mut node, at, at.event(DRAIN, "Node drain complete"));
        node.drain = None;
        node.status_updated_at = at.unix_seconds();
        if let Some(last) = &mut node.last_drain {
            last.status = "complete".to_owned();
            last.updated_at = go_time(at.date_unix_nanos);
        }
        self.write(at, node, events::NODE_DRAIN)
    }

    /// Applies Node.UpdateEligibility. Changes nothing if the node already has that eligibility.
    pub(in crate::state) fn update_eligibility(&mut self, at: EntryPosition, id: &str, eligibility: &str) -> Applied {
        let eligible = match eligibility {
            "eligible" => true,
            "ineligible" => false,
            other => return refused(format!("invalid scheduling eligibility {other:?}")),
        };
        let Some(stored) = self.table.row(id) else { return refused(NOT_FOUND) };
        if eligible && stored.drain.is_some() {
            return refused("can not set node's scheduling eligibility to eligible while it is draining");
        }
        if stored.eligible == eligible {
            return Applied::default();
        }
        let mut node = Node::clone(stored);
        let message = if eligible { "Node marked as eligible for scheduling" } else { MARKED_INELIGIBLE };
        push_event(&mut node, at, at.event(CLUSTER, message));
        node.eligible = eligible;
        node.status_updated_at = at.unix_seconds();
        self.write(at, node, events::NODE_ELIGIBILITY)
    }

    /// Applies Node.EmitEvents: appends all of the events, or none. The nodes keep their ModifyIndex, so queries that
    /// watch a single node are not woken.
    pub(in crate::state) fn emit_events(
        &mut self,
        at: EntryPosition,
        emitted: &BTreeMap<String, Vec<NodeEvent>>,
    ) -> Applied {
        if emitted.is_empty() {
            return refused("no node events given");
        }
        if let Some((id, _)) = emitted.iter().find(|(_, events)| events.is_empty()) {
            return refused(format!("no node events given for node {id:?}"));
        }
        let mut changed = Vec::with_capacity(emitted.len());
        for (id, events) in emitted {
            let Some(stored) = self.table.row(id) else { return refused(NOT_FOUND) };
            let mut node = Node::clone(stored);
            // Of many, only the last are kept anyway.
            for event in &events[events.len().saturating_sub(MAX_EVENTS)..] {
                push_event(&mut node, at, event.clone());
            }
            changed.push(Arc::new(node));
        }
        let mut applied = Applied::touching(WatchKey::nodes());
        for node in changed {
            applied.events.push(Event::of_node(events::NODE_STREAM_EVENT, &node));
            self.store(at.index, node);
        }
        applied
    }

    /// Stores a changed node.
    fn write(&mut self, at: EntryPosition, mut node: Node, kind: &'static str) -> Applied {
        node.modify_index = at.index.0;
        self.put(at, node, kind)
    }

    fn put(&mut self, at: EntryPosition, node: Node, kind: &'static str) -> Applied {
        let node = Arc::new(node);
        let applied = Applied {
            result: ApplyResult::Done,
            touched: [WatchKey::nodes(), WatchKey::node(&node.id)].into(),
            events: SmallVec::from([Event::of_node(kind, &node)]),
        };
        self.store(at.index, node);
        applied
    }

    /// Adds or replaces a row, and keeps the indexes up to date.
    fn store(&mut self, index: Index, node: Arc<Node>) {
        let old = self.table.row(&node.id);
        self.overwritten.extend(old.cloned());
        self.by_meta.replace(old.map(Arc::as_ref), Some(&node));
        if old.is_none_or(|old| old.name != node.name) {
            old.into_iter().for_each(|old| self.names.remove(index, old));
            self.names.add(&node);
        }
        match node.status {
            NodeStatus::Ready => self.unready.remove(&node.id),
            _ => self.unready.insert(Arc::clone(&node.id)),
        };
        self.table.put(index, Arc::clone(&node.id), node);
    }

    /// Panics unless the secrets and the table fit together.
    #[cfg(test)]
    pub(in crate::state) fn check_invariants(&self) {
        let agentless = self.table.rows_from("").filter(|node| node.is_agentless()).count();
        assert_eq!([self.secrets.pairs() + agentless, self.names.len()], [self.table.len(); 2]);
        assert!(self.unready.iter().eq(self.table.rows().filter(|it| it.status != NodeStatus::Ready).map(|it| &it.id)));
        let mut by_meta = MetaIndex::default();
        self.table.rows().for_each(|node| by_meta.replace(None, Some(node)));
        assert_eq!(self.by_meta, by_meta);
        for node in self.table.rows_from("") {
            assert!(node.is_agentless() || self.secrets.candidates(&node.secret_id).contains(&node.id));
            assert!(node.events.len() <= MAX_EVENTS);
            assert!(node.create_index <= node.modify_index && node.modify_index <= self.table.index().0);
            assert!(!(node.eligible && node.drain.is_some()));
        }
    }
}

/// Returns the name of the first required field that is empty.
fn lacking(registration: &Registration<'_>) -> Option<&'static str> {
    let needed = [
        (registration.id, "node ID"),
        (registration.datacenter, "datacenter"),
        (registration.name, "node name"),
        (registration.secret_id, "node secret ID"),
    ];
    needed.into_iter().find(|(value, _)| value.is_empty()).map(|(_, name)| name)
}

/// Builds the row of a node that registers for the first time.
fn new_node(at: EntryPosition, registration: &Registration<'_>) -> Node {
    let (rest, rest_len) = registration.rest();
    // Whole seconds and index 0: as Nomad writes its first event.
    let timestamp = go_time(at.unix_seconds().saturating_mul(1_000_000_000));
    let registered = NodeEvent { timestamp, create_index: 0, ..at.event(CLUSTER, "Node registered") };
    Node {
        id: registration.id.into(),
        secret_id: registration.secret_id.into(),
        name: registration.name.into(),
        datacenter: registration.datacenter.into(),
        node_pool: if registration.node_pool.is_empty() { "default" } else { registration.node_pool }.into(),
        node_class: registration.node_class.into(),
        computed_class: registration.computed_class(),
        http_addr: registration.http_addr.into(),
        version: registration.version().into(),
        status: NodeStatus::from_word(registration.status).unwrap_or_default(),
        status_description: registration.status_description.into(),
        status_updated_at: at.unix_seconds(),
        eligible: registration.eligibility != "ineligible",
        drain: None,
        last_drain: None,
        events: vec![registered],
        last_missed_heartbeat_index: 0,
        last_alloc_update_index: 0,
        identity_signing_key_id: registration.identity_signing_key_id.into(),
        create_index: at.index.0,
        modify_index: at.index.0,
        rest,
        rest_len,
    }
}

/// Builds the row of a node that registers again: the agent's fields are replaced, and the server's are kept.
fn known_node(at: EntryPosition, registration: &Registration<'_>, stored: &Node) -> Node {
    let mut node = Node {
        id: Arc::clone(&stored.id),
        secret_id: Arc::clone(&stored.secret_id),
        status: stored.status,
        eligible: stored.eligible,
        drain: stored.drain.clone(),
        last_drain: stored.last_drain.clone(),
        events: stored.events.clone(),
        last_missed_heartbeat_index: stored.last_missed_heartbeat_index,
        last_alloc_update_index: stored.last_alloc_update_index,
        create_index: stored.create_index,
        ..new_node(at, registration)
    };
    if node.identity_signing_key_id.is_empty() {
        node.identity_signing_key_id = Arc::clone(&stored.identity_signing_key_id);
    }
    // Only a heartbeat changes the status, and only it brings back a node that is down. Agents of the 1.1 line
    // however say with their second registration that they are ready, and wait for it (seen with 1.1.2).
    if registration.status == NodeStatus::Ready.as_str()
        && stored.status != NodeStatus::Down
        && registration.registers_its_status()
    {
        node.status = NodeStatus::Ready;
        node.last_missed_heartbeat_index = 0;
    }
    node
}

/// Appends an event of this entry; the oldest goes when there are too many.
fn push_event(node: &mut Node, at: EntryPosition, mut event: NodeEvent) {
    event.create_index = at.index.0;
    if event.timestamp == Bytes::default() {
        event.timestamp = go_time(at.date_unix_nanos);
    }
    node.events.push(event);
    let surplus = node.events.len().saturating_sub(MAX_EVENTS);
    node.events.drain(..surplus);
}

/// Fills in a strategy's times. It starts at this entry, unless it changes a drain in progress.
fn timed_strategy(requested: &DrainStrategy, at: EntryPosition, running: Option<&DrainStrategy>) -> DrainStrategy {
    let force_deadline = match requested.deadline {
        1.. => go_time(at.date_unix_nanos.saturating_add(requested.deadline)),
        _ => go_zero_time(),
    };
    let started_at = running.map_or_else(|| go_time(at.date_unix_nanos), |running| running.started_at.clone());
    DrainStrategy { force_deadline, started_at, ..requested.clone() }
}

/// Brings LastDrain up to date, before the strategy is changed.
fn note_drain(node: &mut Node, at: EntryPosition, update: &DrainUpdate<'_>) {
    let now = go_time(at.date_unix_nanos);
    let status = if update.strategy.is_some() { "draining" } else { "canceled" };
    let running = node.last_drain.take().filter(|_| node.drain.is_some());
    let meta = Some(update.meta.clone()).filter(|meta| !meta.is_empty());
    node.last_drain = Some(LastDrain {
        started_at: running.as_ref().map_or_else(|| now.clone(), |last| last.started_at.clone()),
        updated_at: now,
        status: status.to_owned(),
        accessor_id: update.accessor_id.to_owned(),
        meta: meta.or_else(|| running.and_then(|last| last.meta)),
    });
}
