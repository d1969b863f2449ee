//! The leader task that removes nodes which have been down for `heartbeat.purge_after`.
//!
//! The dates in a node's row may come from a wrong clock or an old backup, so they are not used. Every server measures
//! with its monotonic clock how long it has seen each node down. The times thus survive an election, but not a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::time::Instant;
use crate::consensus::Resolution;
use crate::state::node::Node;
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Maximum number of nodes in one entry, and the pause after a full one.
const BATCH_NODES: usize = 64;
const BATCH_PAUSE: Duration = Duration::from_secs(1);
/// Bounds of the interval between scans of the nodes, which is a tenth of `heartbeat.purge_after`.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(100);
pub(super) const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Longest wait after an election or a pause, in which the agents that had no server come back.
pub(super) const SETTLING_MAX: Duration = Duration::from_secs(300);

/// The time for which a node has been down without a change.
#[derive(Debug)]
struct Absence {
    modify_index: u64,
    time: Duration,
}

/// The nodes that are down, and the schedule of their removal.
#[derive(Debug, Default)]
pub(in crate::server) struct NodePurge {
    /// `heartbeat.purge_after`; zero turns the task off.
    after: Duration,
    absences: BTreeMap<Arc<str>, Absence>,
    scanned_at: Instant,
    next: Option<Instant>,
    /// Time since which this server leads without a pause.
    active_since: Option<Instant>,
    in_flight: Vec<Arc<Node>>,
    has_logged_refusal: bool,
}

impl NodePurge {
    pub(in crate::server) fn new(after: Duration) -> NodePurge {
        NodePurge { after, ..NodePurge::default() }
    }

    /// Returns the time of the next scan.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Scans the nodes if that is due, and is cheap otherwise. While `is_paused`, no time counts and no node is removed.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, is_paused: bool, actions: &mut TaskActions) {
        self.active_since = (at.leads() && !is_paused).then(|| self.active_since.unwrap_or(at.now));
        if self.after.is_zero() || self.next.is_some_and(|next| at.now < next) {
            return;
        }
        if at.state.ready_node_count() == at.state.node_count() {
            self.absences.clear();
            self.next = None;
            return;
        }
        let interval = (self.after / 10).clamp(INTERVAL_MIN, INTERVAL_MAX);
        // A process that stood still has heard nobody meanwhile.
        let elapsed = if is_paused { Duration::ZERO } else { at.now.since(self.scanned_at).min(2 * interval) };
        (self.scanned_at, self.next) = (at.now, Some(at.now + interval));
        let absent = at.state.nodes_from("").filter(|node| at.state.is_purgeable(node)).map(|node| {
            let known = self.absences.get(&node.id).filter(|known| known.modify_index == node.modify_index);
            let time = known.map_or(Duration::ZERO, |known| known.time + elapsed);
            (Arc::clone(&node.id), Absence { modify_index: node.modify_index, time })
        });
        self.absences = absent.collect();
        let has_settled = self.active_since.is_some_and(|since| at.now.since(since) >= self.after.min(SETTLING_MAX));
        if has_settled && self.in_flight.is_empty() {
            self.propose(at, actions);
        }
    }

    fn propose(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        let due = self.absences.iter().filter(|(_, absence)| absence.time >= self.after);
        self.in_flight = due.filter_map(|(id, _)| at.state.node(id).cloned()).take(BATCH_NODES).collect();
        if !self.in_flight.is_empty() {
            let nodes = self.in_flight.iter().map(|node| (node.id.to_string(), node.modify_index)).collect();
            actions.push_back(TaskAction::Propose(Command::NodesPurge { nodes }, WritePurpose::NodesPurged));
        }
    }

    /// Logs the result of a batch. The next scan repeats one that has failed.
    pub(super) fn on_settled(&mut self, at: &TaskContext<'_>, resolution: &Resolution, actions: &mut TaskActions) {
        let batch = std::mem::take(&mut self.in_flight);
        match resolution {
            Resolution::Applied { .. } => {
                self.has_logged_refusal = false;
                for node in batch.iter().filter(|node| at.state.node(&node.id).is_none()) {
                    let text =
                        format!("node purged after heartbeat.purge_after: node_id={:?} name={:?}", node.id, node.name);
                    actions.push_back(TaskAction::Log(Level::Info, text));
                }
                if batch.len() == BATCH_NODES {
                    self.next = self.next.map(|next| next.min(at.now + BATCH_PAUSE));
                }
            }
            Resolution::Rejected(_, why) if !std::mem::replace(&mut self.has_logged_refusal, true) => {
                actions.push_back(TaskAction::Log(Level::Warn, format!("nodes that are down cannot be purged: {why}")));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
