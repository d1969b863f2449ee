//! Mass silence: when all agents fall silent together, the cause is more likely a firewall or a certificate than their
//! machines. Their instances are then kept as unconfirmed, for `heartbeat.keep_for` at most.

use std::sync::Arc;
use std::time::Duration;

use crate::base::health::Condition;
use crate::server::tasks::TaskContext;
use crate::state::State;
use crate::state::liveness::AgentLiveness;
use crate::wire::entry::liveness::Contact;

use super::{Agent, LivenessWatch};

/// Time for which a mass silence outlasts the return of its first agent.
const RETURN_WAIT: Duration = Duration::from_secs(60);
/// The longest time for which the first agents of a mass silence wait for the others. It covers the phases of pings.
const GATHER_MAX: Duration = Duration::from_secs(1);
/// The least silence that is more than the pause between two pings.
const MISSING_AFTER_MIN: Duration = Duration::from_millis(1100);
/// The longest wait for the heartbeats that are not due yet. It covers the default TTLs of a small fleet.
const OPEN_MAX: Duration = Duration::from_secs(25);

/// The number of agents that are falling silent.
pub(super) enum Verdict {
    Few,
    Mass,
    /// The number depends on agents whose next heartbeat is not due yet.
    Open,
}

/// Returns the health condition of a cluster with a mass silence.
pub(in crate::server) fn condition(state: &State) -> Option<Condition> {
    state.has_mass_silence().then(|| {
        let cause = "all node agents have fallen silent together and not all are back, so lists may be out of date";
        let remedy = "check the network, the firewall and the agents' certificates; purge nodes that are gone for good";
        Condition::degraded("agents_silent", cause, remedy)
    })
}

impl LivenessWatch {
    /// Returns whether an agent is well on its way to being overdue, or `None` if only its next heartbeat can tell.
    /// Agents that lose the servers at the same moment have different deadlines.
    fn is_missing(&self, at: &TaskContext<'_>, agent: &Agent) -> Option<bool> {
        let limit = (self.unlist_after.min(super::EXPIRED_LIMIT) / 2).max(MISSING_AFTER_MIN);
        match (agent.heartbeat_ttl, agent.heard) {
            (None, heard) => Some(heard.is_none_or(|heard| at.read_until.since(heard) >= limit)),
            _ if agent.is_expired => Some(true),
            (Some(ttl), Some(heard)) if at.read_until.since(heard) >= ttl + limit => Some(true),
            (Some(_), heard) => (heard > Some(self.missed_from)).then_some(false),
        }
    }

    /// Marks the agents that are falling silent, if they are all, and at least two.
    pub(super) fn detect_mass(&mut self, at: &TaskContext<'_>) -> Verdict {
        let overdue = self.rows(at).filter(|(row, agent)| row.contact == Contact::Heard && self.is_overdue(at, agent));
        let missed =
            overdue.filter_map(|(_, agent)| Some(agent.heard? + agent.heartbeat_ttl.unwrap_or(MISSING_AFTER_MIN)));
        self.missed_from = missed.max().unwrap_or_default();
        let (mut silent, mut unknown) = (Vec::new(), 0);
        for (row, agent) in self.rows(at).filter(|(_, agent)| agent.left_at.is_none()) {
            match self.is_missing(at, agent) {
                None => unknown += 1,
                Some(false) => return Verdict::Few,
                Some(true) if row.contact == Contact::Heard => silent.push(Arc::clone(&row.node_id)),
                Some(true) => {}
            }
        }
        let may_wait = at.now.since(*self.open_since.get_or_insert(at.now)) < OPEN_MAX;
        if may_wait && unknown > 0 && silent.len() + unknown >= 2 {
            return Verdict::Open;
        }
        if silent.len() < 2 {
            return Verdict::Few;
        }
        for node_id in &silent {
            if let Some(agent) = self.agents.get_mut(node_id) {
                agent.is_among_many = true;
            }
        }
        Verdict::Mass
    }

    /// Holds back the start of a mass silence while more of its agents are about to be overdue. Otherwise lookups would
    /// return only the last of them for a moment.
    pub(super) fn gather(&mut self, at: &TaskContext<'_>, changes: &mut Vec<(Arc<str>, Contact)>) {
        if changes.iter().all(|(_, contact)| *contact != Contact::MassSilent) {
            self.gathering_since = None;
            return;
        }
        let may_wait = at.now.since(*self.gathering_since.get_or_insert(at.now)) < GATHER_MAX;
        let mut heard = self.rows(at).filter(|(row, _)| row.contact == Contact::Heard);
        if may_wait && heard.any(|(_, agent)| agent.is_among_many && !self.is_overdue(at, agent)) {
            changes.retain(|(_, contact)| *contact != Contact::MassSilent);
        }
    }

    /// Brings the end of a mass silence forward once an agent is heard: the others could then reach the servers too.
    pub(super) fn note_returns(&mut self, at: &TaskContext<'_>) {
        let is_back = |(row, agent): (&AgentLiveness, &Agent)| {
            row.contact == Contact::Heard && agent.heard.is_some() && !agent.is_among_many
        };
        if at.state.has_mass_silence() && self.rows(at).any(is_back) {
            for row in at.state.agents() {
                if let Some(until) = self.agents.get_mut(&row.node_id).and_then(|agent| agent.keep_until.as_mut()) {
                    *until = (*until).min(at.now + RETURN_WAIT);
                }
            }
        }
    }
}
