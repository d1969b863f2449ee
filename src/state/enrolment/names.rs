//! The ownership of machines' names. Servers and agents each have their own names, in which case is ignored.
//!
//! The leader decides whether a newcomer may take a name. The log command only checks that the holders are still those
//! about whom the leader has decided. Earlier versions may have stored several holders of one name.

use std::collections::BTreeSet;

use crate::state::State;
use crate::state::node::NodeStatus;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment};
use crate::wire::entry::liveness::Contact;

/// Time for which a new machine keeps its name although it has not started, in seconds.
const NAME_RESERVED: i64 = 600;
/// Silence after which an agent no longer counts as live. It outlasts a restart and the pause between two renewals.
const GONE_AFTER_NANOS: i64 = 45_000_000_000;

impl Enrolment {
    /// Whether the holder has joined so shortly before the time `now` that it may not have started yet.
    pub(crate) fn is_recent(&self, now: i64) -> bool {
        now < self.enrolled_at + NAME_RESERVED
    }

    /// Whether both enrolments are of agents that are bound to the same node.
    pub(crate) fn has_node_of(&self, other: &Enrolment) -> bool {
        (self.role, other.role) == (EnrolledRole::Agent, EnrolledRole::Agent) && self.machine_id == other.machine_id
    }

    /// Returns the error for a new key that claims the node of this agent while the agent runs.
    pub(crate) fn node_in_use(&self) -> String {
        format!(
            "this is the node of the running agent {}; on a copy of that machine, add --reset and another --name; \
             otherwise stop the agent, and revoke its enrolment or wait until its node is down",
            self.name
        )
    }
}

impl State {
    /// Returns the enrolments in force that `new` would end, in ID order: the former one of its node, and those of its
    /// role that were enrolled under its name or run under it. `EnrolReplacing` depends on this, so it must not change.
    pub(crate) fn predecessors(&self, new: &Enrolment) -> Vec<&Enrolment> {
        let is_its_name = |name: &str| name.eq_ignore_ascii_case(&new.name);
        let running_as: BTreeSet<&str> = match new.role {
            EnrolledRole::Profile => return Vec::new(),
            EnrolledRole::Agent => self.nodes_from("").filter(|it| is_its_name(&it.name)).map(|it| &*it.id).collect(),
            EnrolledRole::Server => self.servers().filter(|it| is_its_name(&it.name)).map(|it| &*it.id).collect(),
        };
        let has_name = |row: &Enrolment| is_its_name(&row.name) || running_as.contains(&*row.machine_id);
        let in_force = self.enrolments().filter(|row| row.role == new.role && row.revoked_at.is_none());
        let mut found: Vec<&Enrolment> = in_force.filter(|row| has_name(row) || row.has_node_of(new)).collect();
        // A node that only gets a new key takes its name from nobody.
        if found.iter().any(|row| row.has_node_of(new) && has_name(row)) {
            found.retain(|row| row.has_node_of(new));
        }
        found
    }

    /// Whether an agent runs at the time `now_nanos`, as far as the servers can tell. A new leader marks no node down
    /// for minutes, so a long silence counts too. Agents that fell silent together may only be cut off.
    pub(crate) fn is_live_agent(&self, row: &Enrolment, now_nanos: i64) -> bool {
        let is_gone = self.agent(&row.machine_id).is_some_and(|agent| {
            matches!(agent.contact, Contact::Silent | Contact::Stopped)
                && now_nanos.saturating_sub(agent.since) >= GONE_AFTER_NANOS
        });
        self.runs_agent(row) && !is_gone
    }

    /// Checks that no node with an agent has a name, apart from those whose ID `is_exempt`. With `may_succeed`, a node
    /// that is down does not count.
    pub(crate) fn check_name_is_free(
        &self,
        name: &str,
        may_succeed: bool,
        is_exempt: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        let mut namesakes = self.nodes_named(name).filter(|node| !node.is_agentless());
        let is_taken = namesakes.any(|node| !(is_exempt(&node.id) || (may_succeed && node.status == NodeStatus::Down)));
        if is_taken { Err(name_is_taken(name)) } else { Ok(()) }
    }

    /// Checks that the agent of `row` may give its node a name that the node does not have yet.
    pub(super) fn check_node_name(&self, row: &Enrolment, name: &str) -> Result<(), String> {
        let is_owner = |other: &Enrolment| {
            other.role == EnrolledRole::Agent && other.revoked_at.is_none() && other.name.eq_ignore_ascii_case(name)
        };
        if !is_owner(row) && self.enrolments().any(is_owner) {
            return Err(name_is_taken(name));
        }
        self.check_name_is_free(name, row.name == name, |id| id == row.machine_id)
    }
}

pub(super) fn name_is_taken(name: &str) -> String {
    format!("another node is called {name:?} already; choose another name with --name, or revoke that node's enrolment")
}
