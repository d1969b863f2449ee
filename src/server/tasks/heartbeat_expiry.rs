//! The leader task that marks nodes down when they miss their heartbeat.

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::consensus::Resolution;
use crate::state::ApplyResult;
use crate::state::node::NodeStatus;
use crate::wire::body::node::{NodeEvent, go_time};
use crate::wire::entry::Command;

use super::heartbeat::{HeartbeatSettings, Heartbeats, MissedHeartbeat};
use super::liveness::LivenessWatch;
use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Maximum number of node-down entries in flight. Each node gets its own entry, so that no entry grows with the fleet
/// (R8.22).
const IN_FLIGHT_MAX: usize = 1024;
/// Delay before retrying a node whose entry could not be written, or had to wait.
const RETRY: Duration = Duration::from_secs(1);

/// The heartbeat timers, and the number of node-down entries in flight.
pub(in crate::server) struct HeartbeatExpiry {
    pub(in crate::server) heartbeats: Heartbeats,
    in_flight: usize,
}

impl HeartbeatExpiry {
    pub(super) fn new(times: HeartbeatSettings) -> HeartbeatExpiry {
        HeartbeatExpiry { heartbeats: Heartbeats::new(times), in_flight: 0 }
    }

    /// Returns the time at which the next heartbeat expires, or `None` while entries are in flight.
    pub(super) fn next(&self) -> Option<Instant> {
        self.heartbeats.next().filter(|_| self.in_flight == 0)
    }

    /// Proposes to mark down the nodes whose heartbeat has expired.
    ///
    /// While another server is silent, its agents may still be sending heartbeats to it. Nodes whose last heartbeat was
    /// forwarded therefore get the failover TTL to find another server.
    pub(super) fn on_due(
        &mut self,
        at: &TaskContext<'_>,
        silent_server: Option<Instant>,
        liveness: &mut LivenessWatch,
        actions: &mut TaskActions,
    ) {
        let grace_end = silent_server.map(|heard| heard + self.heartbeats.failover_ttl());
        let grace_end = grace_end.filter(|until| *until > at.read_until);
        while self.in_flight < IN_FLIGHT_MAX
            && let Some(MissedHeartbeat { node_id, passed_on }) = self.heartbeats.pop_missed(at.read_until)
        {
            if let Some(until) = grace_end.filter(|_| passed_on) {
                self.heartbeats.retry(until, &node_id);
                continue;
            }
            let Some(node) = at.state.node(&node_id) else { continue };
            if node.status == NodeStatus::Down || node.is_agentless() {
                continue;
            }
            if liveness.delays_down(at, &node_id) {
                self.heartbeats.retry(at.now + RETRY, &node_id);
                continue;
            }
            actions.push_back(TaskAction::Count(Id::HeartbeatInvalidate, 1));
            actions.push_back(TaskAction::Log(Level::Warn, format!("node TTL expired: node_id={node_id}")));
            let event = NodeEvent {
                message: "Node heartbeat missed".to_owned(),
                subsystem: "Cluster".to_owned(),
                timestamp: go_time(at.wall.unix_nanos()),
                ..NodeEvent::default()
            };
            let command = Command::NodeUpdateStatus {
                node_id: node_id.to_string(),
                status: NodeStatus::Down.as_str().to_owned(),
                event: Some(event),
                updated_at: at.wall.unix_seconds(),
                identity_signing_key_id: String::new(),
                expected_modify_index: Some(node.modify_index),
            };
            self.in_flight += 1;
            actions.push_back(TaskAction::Propose(command, WritePurpose::NodeDown(node_id)));
        }
    }

    /// Handles the resolution of a node-down entry. If it was not written, or was refused because the node changed in
    /// the meantime (perhaps by an operator), the leader checks the node again.
    pub(super) fn on_settled(&mut self, at: &TaskContext<'_>, node_id: &Arc<str>, resolution: &Resolution) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let is_down = matches!(resolution, Resolution::Applied { result: ApplyResult::Done, .. });
        if !is_down && at.is_leader {
            self.heartbeats.retry(at.now + RETRY, node_id);
        }
    }
}
