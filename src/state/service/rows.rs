//! Snapshot section of the services: one row for each node that has instances, in order of node ID.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{Section, tag};
use crate::state::tombstones::Tombstones;
use crate::wire::entry::CommandTag;
use crate::wire::entry::check::CheckList;
use crate::wire::entry::liveness::Contact;
use crate::wire::entry::service::InstanceSpec;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::{Instance, Kept, Members, NodeView, Publisher, Services, instance_key};

wire_structs! {
    /// A node's instances.
    pub struct PublisherRow {
        /// ID of the node.
        node_id: Arc<str> = "n",
        /// Whether a drain has begun since the node was last eligible.
        is_drained: bool = "d",
        /// Index at which an instance was last published or deleted.
        revision: u64 = "r",
        /// The instances in key order.
        instances: Vec<InstanceRow> = "i",
    }

    /// An instance.
    pub struct InstanceRow {
        /// Date at which the status began, in nanoseconds.
        since: i64 = "b",
        /// Date of the node's last report, in nanoseconds.
        reported_at: i64 = "r",
        /// Index of the entry that created the instance.
        create_index: u64 = "c",
        /// Index of the last change.
        modify_index: u64 = "m",
        ..spec: InstanceSpec,
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::SERVICES,
    name: "services",
    introduced_with: Some(CommandTag::ServiceDelete),
    index: State::services_index,
    rows: |state| Box::new(state.services.publishers.rows().map(|publisher| row_of(state, publisher).to_bytes())),
    restore_row,
    restore_index: |state, index| {
        state.services.instances.touch(index);
        (state.services.changes, state.services.troubled_index) = (Tombstones::after(index), index);
    },
    reconcile: |restored, current, restore| {
        restored.services.instances.mark_restored(&current.services.instances, restore, |row| &mut row.modify_index);
    },
    on_restore: |restored, current, at| {
        if current.services_index() != Index(0) {
            restored.services.instances.touch(at);
        }
    },
    lower_indexes: |state, most| state.services.lower_indexes(most),
    listed_rows: |state| state.services.instances.len(),
    nomad_rows: None,
};

fn row_of(state: &State, publisher: &Publisher) -> PublisherRow {
    let instances = state.instances_on(&publisher.node.id).map(|instance| InstanceRow {
        since: instance.since,
        reported_at: instance.reported_at,
        create_index: instance.create_index,
        modify_index: instance.modify_index,
        spec: instance.spec.clone(),
    });
    PublisherRow {
        node_id: Arc::clone(&publisher.node.id),
        is_drained: publisher.node.is_drained,
        revision: publisher.revision,
        instances: instances.collect(),
    }
}

/// Reads a row. The sections of the nodes and the namespaces have been read before.
fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of the services is empty, out of order, or of an unknown node or namespace");
    let row = PublisherRow::decode(d)?;
    let keys: Vec<Arc<str>> = row.instances.iter().map(|instance| instance_key(&instance.spec.name).into()).collect();
    let is_valid = !keys.is_empty()
        && keys.is_sorted_by(|a, b| a < b)
        && keys.iter().all(|key| state.services.instances.row(key).is_none())
        && row.instances.iter().all(|instance| state.namespace(&instance.spec.name.namespace).is_some())
        && state.services.publishers.last().is_none_or(|(last, _)| *last < row.node_id);
    let node = state.node(&row.node_id).filter(|_| is_valid).ok_or(malformed)?;
    let node = Arc::new(NodeView::of(node, row.is_drained));
    let mut members = Members::default();
    for (key, InstanceRow { since, reported_at, create_index, modify_index, spec }) in keys.iter().zip(row.instances) {
        let instance = Instance {
            spec,
            node: Arc::clone(&node),
            details: None,
            checks: CheckList::default(),
            kept: Kept::No,
            since,
            reported_at,
            create_index,
            modify_index,
        };
        members.put(key, &state.services.insert(Index(0), Arc::clone(key), instance));
    }
    let node_id = Arc::clone(&node.id);
    state.services.publishers.put(Index(0), node_id, Arc::new(Publisher { node, revision: row.revision, members }));
    Ok(())
}

impl Services {
    /// Gives a node's instances their part of a snapshot's section of liveness.
    pub(in crate::state) fn restore_contact(&mut self, node_id: &str, contact: Contact, kept_from: &[Option<u64>]) {
        let Some(publisher) = self.publishers.row_mut(node_id).filter(|_| contact != Contact::Heard) else { return };
        let node = Arc::new(NodeView::clone(&publisher.node).with(contact));
        Arc::make_mut(publisher).node = Arc::clone(&node);
        let index = self.instances.index();
        for (nth, key) in publisher.members.clone().keys().cloned().enumerate() {
            let Some(old) = self.remove(index, &key) else { continue };
            let kept = kept_from.get(nth).copied().flatten().map_or(Kept::No, Kept::Listed);
            self.insert(index, key, Instance { node: Arc::clone(&node), kept, ..Instance::clone(&old) });
        }
    }

    /// Caps every instance's indexes at `most`, the index of a restore. Every scope and every node's set counts as
    /// changed at that index.
    fn lower_indexes(&mut self, most: Index) {
        self.instances.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
        let lowered = |row: &Instance| Instance { kept: row.kept.with_index(most.0), ..row.clone() };
        self.instances.lower(most, |row| (row.kept.heard_index() > Some(most.0)).then(|| lowered(row)));
        self.publishers.lower(most, |publisher| Some(Publisher { revision: most.0, ..publisher.clone() }));
        (self.changes, self.troubled_index) = (Tombstones::after(most), most);
    }
}
