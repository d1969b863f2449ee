//! The leader task that ends the Consul sessions whose nodes are down or gone.
//!
//! A new leader marks no node as down for `heartbeat.failover_ttl`. So a node also counts as down here once its agent has
//! been silent for the least time after which it would be down otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::Index;
use crate::base::time::Instant;
use crate::consensus::Resolution;
use crate::state::State;
use crate::state::kv::ties::RESTORE_GRACE;
use crate::wire::entry::Command;

use super::expiry::LOCK_LEADER_GRACE;
use super::heartbeat::HeartbeatSettings;
use super::liveness::LivenessWatch;
use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Least time between two sweeps.
const SWEEP_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of sessions in one entry.
const SESSIONS_AN_ENTRY: usize = 1024;

/// The state machine of the task.
#[derive(Debug, Default)]
pub(in crate::server) struct SerfHealthWatch {
    /// The latest change to nodes, agents or sessions that a sweep has seen. `None` asks for another sweep.
    swept: Option<Index>,
    not_before: Instant,
    next: Option<Instant>,
    is_in_flight: bool,
    /// The nodes that have failed ever since this server began to lead or restored a snapshot. Their agents may be alive,
    /// and have until `grace_end` to say so.
    excused: BTreeSet<Arc<str>>,
    grace_end: Instant,
    /// The unheard nodes that have sessions, each with the time from which it counts as down.
    silent: BTreeMap<Arc<str>, Instant>,
    /// The earliest of those times that has not come yet.
    silent_due: Option<Instant>,
    silence_limit: Duration,
}

impl SerfHealthWatch {
    pub(super) fn new(times: &HeartbeatSettings) -> SerfHealthWatch {
        SerfHealthWatch { silence_limit: times.min_ttl + times.grace, ..SerfHealthWatch::default() }
    }

    /// Returns the time of the next sweep.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Notes that a snapshot has replaced the state.
    pub(in crate::server) fn on_restore(&mut self, now: Instant, state: &State) {
        self.excuse(state, now + Duration::from_nanos(RESTORE_GRACE.unsigned_abs()));
    }

    /// Starts over from the state, at the start of leadership.
    pub(super) fn begin(&mut self, at: &TaskContext<'_>) {
        self.excuse(at.state, at.now + LOCK_LEADER_GRACE);
    }

    fn excuse(&mut self, state: &State, until: Instant) {
        // A snapshot that had no such node, as at the start of a process, must not prolong a later grace period.
        let earlier = if self.excused.is_empty() { until } else { self.grace_end };
        let unheard = state.kv_sessions_of_unheard_nodes().map(|(node_id, _)| node_id);
        self.excused = unheard.filter(|node_id| state.fails_serf_health(node_id)).cloned().collect();
        self.silent.clear();
        (self.grace_end, self.swept) = (until.max(earlier), None);
    }

    /// Proposes the end of the sessions that are due. Cheap if nothing has changed.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, liveness: &LivenessWatch, actions: &mut TaskActions) {
        self.next = None;
        let state = at.state;
        if !at.leads() || self.is_in_flight || state.kv_session_count() == 0 {
            return;
        }
        if !self.excused.is_empty() && at.now >= self.grace_end {
            (self.excused, self.swept) = Default::default();
        }
        let changed = state.nodes_index().max(state.liveness_index()).max(state.kv_sessions_index());
        let is_overdue = self.silent_due.is_some_and(|due| due <= at.now);
        if self.swept != Some(changed) || is_overdue {
            if at.now < self.not_before {
                self.next = Some(self.not_before);
                return;
            }
            (self.swept, self.not_before) = (Some(changed), at.now + SWEEP_PAUSE);
            self.excused.retain(|node_id| state.fails_serf_health(node_id));
            let down_at = |node_id: &Arc<str>| {
                let planned = self.silent.get(node_id).copied().unwrap_or(at.now + self.silence_limit);
                // The agent of a machine that shuts down is not silent, although its instances are unlisted.
                liveness.withdrawn_at(node_id).map_or(planned, |heard| planned.max(heard + self.silence_limit))
            };
            let unheard = || state.kv_sessions_of_unheard_nodes();
            self.silent = unheard().map(|(node_id, _)| (Arc::clone(node_id), down_at(node_id))).collect();
            self.silent_due = self.silent.values().copied().filter(|due| *due > at.now).min();
            let is_down = |node_id: &Arc<str>| state.fails_serf_health(node_id) || self.silent[node_id] <= at.now;
            let due = unheard().filter(|(node_id, _)| is_down(node_id) && !self.excused.contains(*node_id));
            let ids: Vec<_> = due.take(SESSIONS_AN_ENTRY).map(|(_, id)| Arc::clone(id)).collect();
            if !ids.is_empty() {
                self.is_in_flight = true;
                let command = Command::KvSessionsEndWithNodes { ids };
                return actions.push_back(TaskAction::Propose(command, WritePurpose::SerfHealth));
            }
        }
        self.next = (!self.excused.is_empty()).then_some(self.grace_end).into_iter().chain(self.silent_due).min();
    }

    /// Handles the resolution of an entry. One that was not written, as while a member lacks the command, is repeated.
    pub(super) fn on_settled(
        &mut self,
        at: &TaskContext<'_>,
        liveness: &LivenessWatch,
        resolution: &Resolution,
        actions: &mut TaskActions,
    ) {
        (self.is_in_flight, self.swept) = (false, None);
        if matches!(resolution, Resolution::Applied { .. }) {
            self.not_before = at.now;
        }
        self.check(at, liveness, actions);
    }
}
