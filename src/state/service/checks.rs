//! The reports of agents about their nodes, and the snapshot section with these and with the checks of instances.
//!
//! **Invariant:** a report's node exists, the report is not empty, and the node's view has its checks.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::base::id::Index;
use crate::base::service::CheckStatus;
use crate::state::State;
use crate::state::section::{Section, tag};
use crate::state::weight::Weight;
use crate::wire::entry::CommandTag;
use crate::wire::entry::check::{CheckList, NodeReport};
use crate::wire::entry::service::InstanceName;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::{Instance, NodeView, Services, instance_key};

pub(in crate::state) const MALFORMED: &str =
    "a row of the checks is empty, repeated, or of an unknown node or instance";

wire_structs! {
    /// The checks of an instance, or else the report about a node.
    pub struct ChecksRow {
        instance: Option<InstanceName> = "i",
        node_id: Arc<str> = "n",
        ..report: NodeReport,
    }
}

impl ChecksRow {
    pub(in crate::state) fn is_empty(&self) -> bool {
        if self.instance.is_some() { self.report.checks.is_empty() } else { self.report.is_empty() }
    }
}

/// The reports by node ID, and the size of all checks.
#[derive(Clone, Debug, Default)]
pub(super) struct Reports {
    by_node: OrdMap<Arc<str>, Arc<NodeReport>>,
    /// The IDs of the nodes with a check that does not pass.
    troubled: OrdSet<Arc<str>>,
    /// The weight of the reports and of the instances' checks.
    pub(super) weight: usize,
    /// Index of the last `ServicesCheck`.
    pub(super) index: Index,
}

impl Reports {
    pub(super) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Replaces the report about a node. Returns whether it had one.
    pub(super) fn set(&mut self, node_id: &Arc<str>, report: NodeReport) -> bool {
        let old = self.by_node.remove(node_id);
        self.weight -= old.as_deref().map_or(0, Weight::weight);
        match report.checks.worst() {
            CheckStatus::Passing => self.troubled.remove(node_id),
            _ => self.troubled.insert(Arc::clone(node_id)),
        };
        if !report.is_empty() {
            self.weight += report.weight();
            self.by_node.insert(Arc::clone(node_id), Arc::new(report));
        }
        old.is_some()
    }

    pub(super) fn checks_of(&self, node_id: &str) -> CheckList {
        self.by_node.get(node_id).map(|report| report.checks.clone()).unwrap_or_default()
    }
}

impl State {
    /// Returns a node's checks and the conditions of its agent, unless it has neither.
    pub(crate) fn node_report(&self, node_id: &str) -> Option<&NodeReport> {
        self.services.reports.by_node.get(node_id).map(Arc::as_ref)
    }

    /// Estimates the size of all checks and conditions, in bytes.
    pub(crate) fn check_bytes(&self) -> usize {
        self.services.reports.weight
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::CHECKS,
    name: "checks",
    introduced_with: Some(CommandTag::ServicesCheck),
    index: |state| state.services.reports.index,
    rows: |state| {
        let of_nodes = state.services.reports.by_node.iter().map(|(node_id, report)| ChecksRow {
            instance: None,
            node_id: Arc::clone(node_id),
            report: NodeReport::clone(report),
        });
        let of_instances = state.services.instances.rows().filter(|one| !one.checks.is_empty()).map(|one| ChecksRow {
            instance: Some(one.spec.name.clone()),
            report: NodeReport { checks: one.checks.clone(), conditions: Vec::new() },
            ..ChecksRow::default()
        });
        Box::new(of_nodes.chain(of_instances).map(|row| row.to_bytes()))
    },
    restore_row,
    restore_index: |state, index| state.services.reports.index = index,
    reconcile: |_, _, _| {},
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.services.reports.index = most,
    listed_rows: |_| 0,
    nomad_rows: None,
};

/// Reads a row. The sections of the nodes and of the services have been read before.
fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error(MALFORMED);
    let row = Some(ChecksRow::decode(d)?).filter(|row| !row.is_empty());
    let restored = row.and_then(|ChecksRow { instance, node_id, report }| match instance {
        Some(name) => state.services.restore_checks(&instance_key(&name), report.checks),
        None => {
            let node_id = Arc::clone(&state.node(&node_id)?.id);
            state.services.restore_view(&node_id, &report.checks);
            (!state.services.reports.set(&node_id, report)).then_some(())
        }
    });
    restored.ok_or(malformed)
}

impl Services {
    pub(in crate::state) fn nodes_with_troubled_checks(&self) -> &OrdSet<Arc<str>> {
        &self.reports.troubled
    }

    fn restore_checks(&mut self, key: &str, checks: CheckList) -> Option<()> {
        let (key, index) = (Arc::clone(self.instances.key(key)?), self.instances.index());
        let old = self.remove(index, &key).filter(|old| old.checks.is_empty())?;
        self.insert(index, key, Instance { checks, ..Instance::clone(&old) });
        Some(())
    }

    /// Gives a node's instances their view of its checks, without a trace in their indexes.
    fn restore_view(&mut self, node_id: &str, checks: &CheckList) {
        let Some(publisher) = self.publishers.row_mut(node_id) else { return };
        let node = Arc::new(NodeView::clone(&publisher.node).with_checks(checks.clone()));
        Arc::make_mut(publisher).node = Arc::clone(&node);
        let (keys, index) = (publisher.members.clone(), self.instances.index());
        for key in keys.keys().cloned() {
            if let Some(old) = self.remove(index, &key) {
                self.insert(index, key, Instance { node: Arc::clone(&node), ..Instance::clone(&old) });
            }
        }
    }
}
