//! The leader task that unlists the instances of silent node agents, and lists them again.
//!
//! Pings only update a table in memory. A periodic sweep compares that table with the replicated state, and writes the
//! differences in one entry. `clock` decides which time counts as silence, and `mass` what to do when all agents fall
//! silent together. An agent that publishes instances but sends no pings is silent once its heartbeat TTL has expired.
//! Nomad's agents are not in the table.

mod clock;
mod mass;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::outcome::Ping;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::base::unordered_map::UnorderedMap;
use crate::consensus::Resolution;
use crate::state::liveness::AgentLiveness;
use crate::state::node::{Node, NodeStatus};
use crate::wire::body::node_agent::{PING_INTERVAL, SLACK_MAX, ping_interval};
use crate::wire::entry::Command;
use crate::wire::entry::liveness::{Contact, LivenessUpdate};

use self::clock::SilenceClock;
pub(in crate::server) use self::clock::{LONG_OUTAGE, RECONNECT_MAX};
use self::mass::Verdict;
pub(in crate::server) use self::mass::condition;
use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Interval between sweeps.
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// Number of nodes and instances from which an entry takes no further node.
const BATCH_MAX: usize = 4096;
/// Number of nodes of one entry that the log names.
const LOGGED_MAX: usize = 10;
/// Delay from which a ping is late. It is less than that of two lost packets, or of a detour through another server.
const LATE_AFTER: Duration = Duration::from_millis(380);
/// Slack from which it is recorded for the next leader, and the time for which the record outlasts it.
const SLOW_FROM: Duration = Duration::from_secs(3);
const SLOW_FOR: Duration = Duration::from_secs(300);
/// The most by which one ping lowers the slack. An agent that has restarted knows nothing about its link yet.
const SLACK_DECAY: Duration = Duration::from_secs(2);
/// The longest silence that is tolerated, apart from the slack, once a node's heartbeat TTL has expired too.
const EXPIRED_LIMIT: Duration = Duration::from_secs(4);
/// Time after an agent has last confirmed its instances from which this task no longer delays the status `down`.
const DOWN_DELAY_MAX: Duration = Duration::from_secs(120);

/// The leader's knowledge of one agent.
#[derive(Debug, Default)]
struct Agent {
    /// Time of the last ping; `None` if there was none during this leadership.
    heard: Option<Instant>,
    /// If the agent sends only heartbeats, which then count as its pings: the TTL of the last one.
    heartbeat_ttl: Option<Duration>,
    /// API index at that time, or at the start of this leadership.
    heard_index: u64,
    /// Additional silence that the agent's link calls for.
    slack: Duration,
    /// The slack to record, rounded up so that it seldom changes, and the time until which it stands.
    recorded_slack: (u64, Instant),
    /// Time of the last ping that said that the instances are published.
    published_at: Instant,
    /// Whether the last ping allows the instances to be listed again.
    may_list: bool,
    /// Time at which the agent last said that it was stopping.
    left_at: Option<Instant>,
    /// Time at which the agent last said that its machine is shutting down.
    withdrawn_at: Option<Instant>,
    /// Time at which an operator asked to remove the node if its agent is dead, unless the agent has pinged since.
    dismissed_at: Option<Instant>,
    /// Whether the node's heartbeat TTL has expired since the last ping.
    is_expired: bool,
    /// Whether the agent's present silence began together with that of all others.
    is_among_many: bool,
    /// Time at which the agent's part in a mass silence ends.
    keep_until: Option<Instant>,
}

/// The state machine of the task.
pub(in crate::server) struct LivenessWatch {
    /// `heartbeat.unlist_after`
    unlist_after: Duration,
    /// `heartbeat.keep_for`
    keep_for: Duration,
    agents: UnorderedMap<Arc<str>, Agent>,
    /// The agents that have sent a ping and may have no row in the state.
    newcomers: BTreeSet<Arc<str>>,
    /// The agents that may have a `dismissed_at`.
    dismissed: BTreeSet<Arc<str>>,
    pub(in crate::server) clock: SilenceClock,
    /// Time from which the last agent that fell silent should have been heard.
    missed_from: Instant,
    /// Time since which silent agents wait for a verdict.
    open_since: Option<Instant>,
    /// Time since which the first agents of a mass silence wait for the others.
    gathering_since: Option<Instant>,
    sweep_at: Option<Instant>,
    /// The changes of contact in the entry in flight.
    in_flight: Option<Vec<(Arc<Node>, Contact)>>,
}

impl LivenessWatch {
    pub(in crate::server) fn new(unlist_after: Duration, keep_for: Duration) -> LivenessWatch {
        LivenessWatch {
            unlist_after,
            keep_for,
            agents: UnorderedMap::default(),
            newcomers: BTreeSet::new(),
            dismissed: BTreeSet::new(),
            clock: SilenceClock::default(),
            missed_from: Instant::ZERO,
            open_since: None,
            gathering_since: None,
            sweep_at: None,
            in_flight: None,
        }
    }

    /// Returns the time of the next sweep.
    pub(super) fn next(&self) -> Option<Instant> {
        self.sweep_at
    }

    /// Starts over from the state, at the start of leadership or after a restore.
    pub(super) fn begin(&mut self, at: &TaskContext<'_>) {
        self.stop();
        for row in at.state.agents() {
            let is_among_many = row.contact == Contact::MassSilent;
            let mut agent = Agent { heard_index: at.state.api_index().0, is_among_many, ..Agent::default() };
            agent.slack = Duration::from_secs(row.slack_secs).min(SLACK_MAX);
            (agent.recorded_slack, agent.published_at) = ((row.slack_secs, at.now + 2 * agent.slack), at.now);
            if at.state.is_pingless(&row.node_id) {
                agent.heartbeat_ttl = Some(Duration::ZERO);
                agent.is_expired = row.contact != Contact::Heard
                    || at.state.node(&row.node_id).is_none_or(|node| node.status != NodeStatus::Ready);
            }
            if is_among_many {
                let lasted = u64::try_from(at.wall.unix_nanos().saturating_sub(row.since)).unwrap_or(0);
                agent.keep_until = Some(at.now + self.keep_for.saturating_sub(Duration::from_nanos(lasted)));
            }
            self.agents.insert(Arc::clone(&row.node_id), agent);
        }
        self.clock.pause(at.now);
        if self.agents.is_empty() {
            self.clock.resume(at.now, 0);
        }
        self.sweep_at = (!self.agents.is_empty()).then_some(at.now);
    }

    fn stop(&mut self) {
        (self.agents, self.newcomers, self.open_since, self.sweep_at) = Default::default();
        self.gathering_since = None;
    }

    /// Records a ping.
    pub(in crate::server) fn on_ping(&mut self, now: Instant, ping: &Ping) {
        let fleet = self.agents.len();
        let agent = self.agents.entry(Arc::clone(&ping.node_id)).or_insert_with(|| {
            self.newcomers.insert(Arc::clone(&ping.node_id));
            Agent { heard: Some(now), ..Agent::default() }
        });
        let is_late = agent.heard.replace(now).is_none_or(|heard| now.since(heard) > ping_interval(fleet) + LATE_AFTER);
        if is_late && agent.slack < SLOW_FROM && agent.left_at.is_none() {
            self.clock.on_late_ping(now, fleet);
        }
        agent.slack = ping.slack.min(SLACK_MAX).max(agent.slack.saturating_sub(SLACK_DECAY));
        let slack_secs =
            if ping.slack < SLOW_FROM { 0 } else { (ping.slack.min(SLACK_MAX).as_secs() + 1).next_power_of_two() };
        if slack_secs >= agent.recorded_slack.0 || now >= agent.recorded_slack.1 {
            agent.recorded_slack = (slack_secs, now + SLOW_FOR);
        }
        if ping.may_list {
            agent.published_at = now;
        }
        // A ping that was sent before the stop may arrive after it, through another server.
        let is_fresh = |at: &Instant| now < *at + PING_INTERVAL;
        agent.left_at = if ping.is_leaving { Some(now) } else { agent.left_at.filter(is_fresh) };
        if ping.withdraws && agent.withdrawn_at.is_none() {
            self.sweep_at = Some(now);
        }
        agent.withdrawn_at = if ping.withdraws { Some(now) } else { agent.withdrawn_at.filter(is_fresh) };
        agent.dismissed_at = agent.dismissed_at.filter(is_fresh);
        (agent.heard_index, agent.may_list) = (ping.index, ping.may_list);
        (agent.is_expired, agent.is_among_many, agent.heartbeat_ttl) = (false, false, None);
        self.sweep_at.get_or_insert(now);
    }

    /// Records a heartbeat of a ready node whose agent sends no pings. `index` is the present API index.
    pub(in crate::server) fn on_heartbeat(&mut self, now: Instant, node_id: &Arc<str>, ttl: Duration, index: u64) {
        let agent = Agent { heard: Some(now), heartbeat_ttl: Some(ttl), heard_index: index, ..Agent::default() };
        if self.agents.get(node_id).is_none() {
            self.newcomers.insert(Arc::clone(node_id));
        }
        self.agents.insert(Arc::clone(node_id), agent);
        self.sweep_at.get_or_insert(now);
    }

    /// Notes that an agent is stopping. Its successor has the usual time for its first ping.
    pub(in crate::server) fn on_leaving(&mut self, now: Instant, node_id: &str) {
        if let Some(agent) = self.agents.get_mut(node_id) {
            (agent.heard, agent.left_at, agent.may_list) = (Some(now), Some(now), false);
        }
    }

    /// Notes that a node is to be removed once its agent is silent, unless the agent goes on pinging.
    pub(in crate::server) fn dismiss(&mut self, now: Instant, node_id: &str) {
        if let Some(agent) = self.agents.get_mut(node_id) {
            agent.dismissed_at = Some(now);
            self.dismissed.insert(node_id.into());
        }
    }

    /// Returns the time of an agent's last ping, if it said that its machine is shutting down.
    pub(super) fn withdrawn_at(&self, node_id: &str) -> Option<Instant> {
        self.agents.get(node_id)?.withdrawn_at
    }

    /// Proposes to remove the dismissed nodes whose agents have fallen silent.
    fn remove_dismissed(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        self.dismissed.retain(|id| self.agents.get(id).is_some_and(|agent| agent.dismissed_at.is_some()));
        let is_silent = |id: &Arc<str>| at.state.agent(id).is_some_and(|row| row.contact != Contact::Heard);
        for id in self.dismissed.extract_if(.., is_silent) {
            let command = Command::NodeDeregister { node_ids: vec![id.to_string()] };
            actions.push_back(TaskAction::Propose(command, WritePurpose::NodeDismissed));
        }
    }

    /// Forgets an agent whose row has been removed.
    pub(in crate::server) fn forget(&mut self, node_id: &str) {
        if !self.newcomers.contains(node_id) {
            self.agents.remove(node_id);
        }
    }

    /// Returns the time of an agent's last ping during this leadership.
    pub(in crate::server) fn heard(&self, node_id: &str) -> Option<Instant> {
        self.agents.get(node_id)?.heard
    }

    /// Notes that a node's heartbeat TTL has expired, and returns whether marking it down must wait: its pings may
    /// still arrive, and its instances may have to be kept.
    pub(super) fn delays_down(&mut self, at: &TaskContext<'_>, node_id: &str) -> bool {
        let Some(agent) = self.agents.get_mut(node_id) else { return false };
        if !std::mem::replace(&mut agent.is_expired, true) && agent.heartbeat_ttl.is_some() {
            agent.published_at = at.now;
        }
        let silence = at.now.since(agent.published_at);
        let is_listed = at.state.agent(node_id).is_some_and(|row| row.contact == Contact::Heard);
        (is_listed && silence < DOWN_DELAY_MAX) || (agent.may_list && silence < EXPIRED_LIMIT)
    }

    /// Returns the silence that is tolerated on a good link.
    fn limit(&self, agent: &Agent) -> Duration {
        if agent.is_expired { self.unlist_after.min(EXPIRED_LIMIT) } else { self.unlist_after }
    }

    fn is_overdue(&self, at: &TaskContext<'_>, agent: &Agent) -> bool {
        match agent.heartbeat_ttl {
            Some(_) => agent.is_expired,
            None => self.clock.has_passed(at.read_until, agent.heard, self.limit(agent) + agent.slack),
        }
    }

    /// Returns the rows of the state, each with the leader's knowledge of its agent.
    fn rows<'a>(&'a self, at: &'a TaskContext<'_>) -> impl Iterator<Item = (&'a AgentLiveness, &'a Agent)> {
        at.state.agents().filter_map(|row| Some((row, self.agents.get(&row.node_id)?)))
    }

    /// Proposes the changes since the last sweep, if another is due.
    pub(super) fn on_due(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        if self.sweep_at.is_none_or(|due| due > at.now) {
            return;
        }
        if !at.is_leader {
            return self.stop();
        }
        self.sweep_at = Some(at.now + SWEEP_EVERY);
        if !at.watches_agents {
            return self.clock.pause(at.now);
        }
        self.clock.resume(at.now, self.agents.len());
        if self.in_flight.is_some() {
            return;
        }
        self.note_returns(at);
        self.remove_dismissed(at, actions);
        let mut changes = self.changes(at);
        let falls_silent = |(node_id, contact): &(Arc<str>, Contact)| {
            *contact == Contact::Silent && at.state.agent(node_id).is_some_and(|row| row.contact == Contact::Heard)
        };
        if !self.keep_for.is_zero() && changes.iter().any(falls_silent) {
            match self.detect_mass(at) {
                Verdict::Mass => changes = self.changes(at),
                Verdict::Open => changes.retain(|change| !falls_silent(change)),
                Verdict::Few => {}
            }
        } else {
            self.open_since = None;
        }
        self.gather(at, &mut changes);
        changes.extend(self.arrivals(at));
        if !changes.is_empty() {
            self.propose(at, changes, actions);
        } else if at.state.agent_count(Contact::Heard) == 0 && !at.state.has_mass_silence() {
            self.sweep_at = None;
        }
    }

    /// Returns the nodes whose row is outdated, each with its present contact.
    fn changes(&self, at: &TaskContext<'_>) -> Vec<(Arc<str>, Contact)> {
        let change = |(row, agent): (&AgentLiveness, &Agent)| {
            let is_overdue = self.is_overdue(at, agent);
            let contact = match row.contact {
                _ if agent.withdrawn_at.is_some() => Contact::Stopped,
                Contact::Heard if !is_overdue => Contact::Heard,
                _ if agent.heartbeat_ttl.is_some() && !is_overdue && agent.left_at.is_none() => Contact::Heard,
                _ if agent.may_list && is_recent(at.now, agent) => Contact::Heard,
                _ if agent.left_at.is_some() && is_overdue => Contact::Stopped,
                Contact::Heard if agent.is_among_many => Contact::MassSilent,
                Contact::Heard => Contact::Silent,
                Contact::MassSilent if agent.keep_until <= Some(at.now) => Contact::Silent,
                unchanged => unchanged,
            };
            let is_outdated =
                contact != row.contact || (contact == Contact::Heard && row.slack_secs != agent.recorded_slack.0);
            is_outdated.then(|| (Arc::clone(&row.node_id), contact))
        };
        self.rows(at).filter_map(change).collect()
    }

    /// Returns the agents that need a row. One whose pings have paused gets none.
    fn arrivals(&mut self, at: &TaskContext<'_>) -> Vec<(Arc<str>, Contact)> {
        self.newcomers.retain(|node_id| {
            if at.state.agent(node_id).is_some() {
                return false;
            }
            let is_pinging = self.agents.get(node_id).zip(at.state.node(node_id)).is_some_and(|(agent, node)| {
                is_recent(at.now, agent) && node.sends_pings() == agent.heartbeat_ttl.is_none()
            });
            if !is_pinging {
                self.agents.remove(node_id);
            }
            is_pinging
        });
        self.newcomers.iter().map(|node_id| (Arc::clone(node_id), Contact::Heard)).collect()
    }

    fn propose(&mut self, at: &TaskContext<'_>, changes: Vec<(Arc<str>, Contact)>, actions: &mut TaskActions) {
        let (mut updates, mut news, mut size) = (Vec::new(), Vec::new(), 0);
        for (node_id, contact) in changes {
            let before = at.state.agent(&node_id).map_or(Contact::Heard, |row| row.contact);
            let keep = match (before, contact) {
                (Contact::Heard, Contact::MassSilent) => {
                    let listed = at.state.instances_on(&node_id).filter(|instance| instance.is_listed());
                    listed.map(|instance| instance.spec.name.clone()).collect()
                }
                _ => Vec::new(),
            };
            let (Some(node), Some(agent)) = (at.state.node(&node_id), self.agents.get_mut(&node_id)) else { continue };
            if contact == Contact::MassSilent {
                agent.keep_until = Some(at.now + self.keep_for);
            } else if before == Contact::MassSilent {
                agent.is_among_many = false;
            }
            if (before == Contact::Heard) != (contact == Contact::Heard) {
                news.push((Arc::clone(node), contact));
            }
            size += 1 + at.state.instances_on(&node_id).count();
            let (node_index, slack_secs, heard_index) = (node.create_index, agent.recorded_slack.0, agent.heard_index);
            updates.push(LivenessUpdate { node_id, node_index, contact, slack_secs, keep, heard_index });
            if size >= BATCH_MAX {
                break;
            }
        }
        self.in_flight = Some(news);
        actions.push_back(TaskAction::Propose(Command::LivenessSetUnconfirmed { updates }, WritePurpose::Liveness));
    }

    /// Handles the resolution of an entry. The next sweep repeats whatever was not written.
    pub(super) fn on_settled(&mut self, resolution: &Resolution, actions: &mut TaskActions) {
        let Some(news) = self.in_flight.take().filter(|_| matches!(resolution, Resolution::Applied { .. })) else {
            return;
        };
        for contact in Contact::ALL {
            let (level, text) = match contact {
                Contact::Heard => (Level::Info, "node agent is heard again"),
                Contact::Silent => (Level::Warn, "node agent is silent, its instances are unhealthy"),
                Contact::Stopped => (Level::Info, "node agent has stopped, its instances are unhealthy"),
                Contact::MassSilent => (Level::Warn, "node agent is silent together with all others"),
            };
            let nodes: Vec<_> = news.iter().filter(|(_, its)| *its == contact).collect();
            for (node, _) in nodes.iter().take(LOGGED_MAX) {
                actions.push_back(TaskAction::Log(level, format!("{text}: node_id={} name={:?}", node.id, node.name)));
            }
            if nodes.len() > LOGGED_MAX {
                actions.push_back(TaskAction::Log(level, format!("{text}: more_nodes={}", nodes.len() - LOGGED_MAX)));
            }
            if matches!(contact, Contact::Silent | Contact::MassSilent) {
                actions.push_back(TaskAction::Count(Id::AgentSilences, nodes.len() as u64));
            }
        }
    }
}

/// Returns whether an agent's last ping is recent enough to show that it is there now.
fn is_recent(now: Instant, agent: &Agent) -> bool {
    agent.heard.is_some_and(|heard| now.since(heard) < 2 * PING_INTERVAL)
}
