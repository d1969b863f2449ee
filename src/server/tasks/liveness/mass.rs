//! Mass silence: when many agents fall silent together, the cause is more likely a firewall or a certificate than their
//! machines. Their instances are then kept as unconfirmed, for `heartbeat.keep_for` at most.

use std::sync::Arc;
use std::time::Duration;

use crate::base::health::Condition;
use crate::server::tasks::TaskContext;
use crate::state::State;
use crate::wire::entry::liveness::Contact;

use super::{Agent, LivenessWatch};

/// Time within which agents must fall silent to count as one mass. A rollout of a firewall takes a while.
const TOGETHER_WITHIN: Duration = Duration::from_secs(30);
/// Time without a return after which the few agents that remain of a mass silence count as silent on their own.
const REMNANT_WAIT: Duration = Duration::from_secs(60);
/// The longest time for which the first agents of a mass silence wait for the others. It covers the phases of pings.
const GATHER_MAX: Duration = Duration::from_secs(1);
/// The least silence that is more than the pause between two pings.
const MISSING_AFTER_MIN: Duration = Duration::from_millis(1100);
/// Number of heard agents that stand for those whose next heartbeat is not due yet.
const SAMPLE_MIN: usize = 10;
/// The longest wait for those heartbeats. It covers the default TTLs of a small fleet.
const OPEN_MAX: Duration = Duration::from_secs(25);

/// The number of agents that are falling silent.
pub(super) enum Verdict {
    Few,
    Mass,
    /// The number depends on agents whose next heartbeat is not due yet.
    Open,
}

/// Returns whether the silent agents are a third of all, and at least three.
fn is_a_third(silent: usize, heard: usize) -> bool {
    silent >= 3 && 2 * silent >= heard
}

/// Returns whether the silent agents are all, and at least two.
fn are_all(silent: usize, heard: usize) -> bool {
    silent >= 2 && heard == 0
}

/// Returns the health condition of a cluster with a mass silence.
pub(in crate::server) fn condition(state: &State) -> Option<Condition> {
    state.has_mass_silence().then(|| {
        let cause = "many node agents have fallen silent together and not all are back, so lists may be out of date";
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

    /// Marks the agents that are falling silent, if they are many.
    pub(super) fn detect_mass(&mut self, at: &TaskContext<'_>) -> Verdict {
        let overdue = self.rows(at).filter(|(row, agent)| row.contact == Contact::Heard && self.is_overdue(at, agent));
        let missed =
            overdue.filter_map(|(_, agent)| Some(agent.heard? + agent.heartbeat_ttl.unwrap_or(MISSING_AFTER_MIN)));
        self.missed_from = missed.max().unwrap_or_default();
        let (mut silent, mut missing, mut heard, mut unknown) = (Vec::new(), 0, 0, 0);
        for (row, agent) in self.rows(at).filter(|(_, agent)| agent.left_at.is_none()) {
            let unlisted_for = match agent.heard.filter(|_| agent.heartbeat_ttl.is_none()) {
                Some(heard) => at.now.since(heard + self.unlist_after),
                None => Duration::from_nanos(at.wall.unix_nanos().abs_diff(row.since)),
            };
            let is_recent = match row.contact {
                Contact::Heard => true,
                Contact::Silent | Contact::MassSilent => unlisted_for < TOGETHER_WITHIN,
                Contact::Stopped => false,
            };
            match self.is_missing(at, agent) {
                None => unknown += 1,
                Some(false) => heard += 1,
                Some(true) if is_recent => {
                    missing += usize::from(row.contact != Contact::Silent);
                    silent.push(Arc::clone(&row.node_id));
                }
                Some(true) => {}
            }
        }
        let is_mass =
            |lost: usize, heard: usize| is_a_third(silent.len() + lost, heard) || are_all(missing + lost, heard);
        let may_wait = at.now.since(*self.open_since.get_or_insert(at.now)) < OPEN_MAX;
        if may_wait && heard < SAMPLE_MIN && is_mass(unknown, heard) != is_mass(0, heard + unknown) {
            return Verdict::Open;
        }
        if !is_mass(0, heard) {
            return Verdict::Few;
        }
        self.remnant = None;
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

    /// Returns whether no more agents are coming back from a mass silence that has shrunk below its threshold.
    pub(super) fn is_remnant_over(&mut self, at: &TaskContext<'_>) -> bool {
        let [silent, heard] = [Contact::MassSilent, Contact::Heard].map(|contact| at.state.agent_count(contact));
        if silent == 0 || is_a_third(silent, heard) || are_all(silent, heard) {
            self.remnant = None;
            return false;
        }
        self.remnant.take_if(|(count, _)| *count != silent);
        at.now.since(self.remnant.get_or_insert((silent, at.now)).1) >= REMNANT_WAIT
    }
}
