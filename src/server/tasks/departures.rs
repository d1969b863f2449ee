//! The leader task that revokes ephemeral agents which have vanished and profiles which have expired. It also records
//! the last contact with absent agents, and removes the revoked enrolments that no certificate needs any more.
//!
//! As for the purge of nodes, no date decides that an agent has vanished. Every server measures the silence with its
//! monotonic clock, so the times survive an election, but not a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use log::Level;

use crate::base::health::{Condition, Severity};
use crate::base::time::Instant;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::enrolment::{Departures, EnrolledRole, Enrolment};

use super::purge::{INTERVAL_MAX, INTERVAL_MIN, SETTLING_MAX};
use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// A step of the walk over the enrolments ends after this many rows, or this many changes.
const STEP_ROWS: usize = 2_000;
const STEP_CHANGES: usize = 64;

/// The silence of one ephemeral agent.
#[derive(Debug)]
struct Silence {
    /// The value of [`DepartureWatch::counted`] at the start of the silence.
    since: Duration,
    /// The ModifyIndex of the agent's node. Its change shows a return between two walks.
    node_index: Option<u64>,
    /// The end of the agent's certificate. Its change shows that an agent without a node still runs.
    expires: i64,
}

/// The position of the walk over the enrolments, and the silences that it has found.
#[derive(Debug, Default)]
pub(in crate::server) struct DepartureWatch {
    /// `heartbeat.purge_after`; zero revokes no agent.
    after: Duration,
    /// The time for which the cluster has had a leader and no mass silence.
    counted: Duration,
    /// Time of the last check, if time counted then.
    counting_at: Option<Instant>,
    /// Time since which this server leads without a mass silence.
    active_since: Option<Instant>,
    silences: BTreeMap<String, Silence>,
    /// ID of the next enrolment; empty at the start of a walk.
    next_id: String,
    next: Option<Instant>,
    /// The revocations of the entry in flight.
    in_flight: Option<Vec<String>>,
}

impl DepartureWatch {
    pub(super) fn new(after: Duration) -> DepartureWatch {
        DepartureWatch { after, ..DepartureWatch::default() }
    }

    /// Returns the time of the next step.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Takes a step if one is due, and is cheap otherwise.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        let Some(authorities) = at.state.authorities() else { return self.next = None };
        let lifetime = Duration::from_secs(authorities.lifetime_secs.unsigned_abs());
        let shortest = if self.after.is_zero() { lifetime } else { self.after.min(lifetime) };
        let interval = (shortest / 10).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let counts = at.has_leader && !at.state.has_mass_silence();
        if let Some(before) = std::mem::replace(&mut self.counting_at, counts.then_some(at.now)).filter(|_| counts) {
            // A process that was stalled has heard nobody meanwhile.
            self.counted += at.now.since(before).min(2 * interval);
        }
        self.active_since = (at.leads() && counts).then(|| self.active_since.unwrap_or(at.now));
        if self.next.is_some_and(|next| at.now < next) {
            return;
        }
        if self.in_flight.is_none() {
            let departures = self.step(at);
            if at.leads() && departures != Departures::default() {
                self.in_flight = Some(departures.revoke.clone());
                // `EnrolmentsDepart` spares an agent whose ID a node without an agent has taken.
                let is_spared = |id: &&String| at.state.enrolment(id).is_some_and(|row| at.state.is_running_agent(row));
                let command = match departures.revoke.iter().find(is_spared).cloned() {
                    Some(id) => Command::EnrolmentRevoke { id },
                    None => Command::EnrolmentsDepart { departures },
                };
                actions.push_back(TaskAction::Propose(command, WritePurpose::Departures));
            }
        }
        self.next = Some(at.now + if self.next_id.is_empty() { interval } else { INTERVAL_MIN });
    }

    /// Examines the next enrolments, and returns the changes that are due.
    fn step(&mut self, at: &TaskContext<'_>) -> Departures {
        let (state, now, mut due) = (at.state, at.wall.unix_seconds(), Departures::default());
        let mut rows = state.enrolments_from(&self.next_id);
        for row in rows.by_ref().take(STEP_ROWS) {
            let is_in_force = row.revoked_at.is_none();
            let is_absent = is_in_force && row.role == EnrolledRole::Agent && !state.runs_agent(row);
            let contact = is_absent.then(|| state.last_contact(row, now));
            if is_in_force && contact != state.recorded_contact(row) {
                due.last_contacts.insert(row.id.clone(), contact.unwrap_or(0));
            }
            if self.has_vanished(at, row, is_absent) || (is_in_force && state.has_profile_ended(row, now)) {
                due.revoke.push(row.id.clone());
            }
            due.forget.extend(state.may_forget(row, now).then(|| row.id.clone()));
            if due.last_contacts.len() + due.revoke.len() + due.forget.len() >= STEP_CHANGES {
                break;
            }
        }
        self.next_id = rows.next().map(|row| row.id.clone()).unwrap_or_default();
        if self.next_id.is_empty() {
            self.silences.retain(|id, _| state.enrolment(id).is_some());
        }
        due
    }

    /// Measures the silence of an ephemeral agent, and returns whether this server may revoke the agent for it.
    fn has_vanished(&mut self, at: &TaskContext<'_>, row: &Enrolment, is_absent: bool) -> bool {
        if !is_absent || self.after.is_zero() || !at.state.is_ephemeral(row) {
            self.silences.remove(&row.id);
            return false;
        }
        let node_index = at.state.node_of_agent(row).map(|node| node.modify_index);
        // The purge of the node neither ends the silence nor completes it.
        let lasts = |it: &&Silence| it.expires == row.expires && (node_index.is_none() || it.node_index == node_index);
        let Some(silence) = self.silences.get(&row.id).filter(lasts) else {
            self.silences.insert(row.id.clone(), Silence { since: self.counted, node_index, expires: row.expires });
            return false;
        };
        let has_settled = self.active_since.is_some_and(|since| at.now.since(since) >= self.after.min(SETTLING_MAX));
        has_settled && self.counted >= silence.since + self.after
    }

    /// Logs the revocations of an entry. The next walk repeats an entry that has failed.
    pub(super) fn on_settled(&mut self, state: &State, actions: &mut TaskActions) {
        let ids = self.in_flight.take().unwrap_or_default();
        for row in ids.iter().filter_map(|id| state.enrolment(id)).filter(|row| row.revoked_at.is_some()) {
            let what = match row.role {
                EnrolledRole::Agent => "ephemeral agent revoked after heartbeat.purge_after",
                _ => "profile revoked at the end of its TTL",
            };
            actions.push_back(TaskAction::Log(Level::Info, format!("{what}: id={:?} name={:?}", row.id, row.name)));
        }
    }

    /// Returns the health condition of a server that would never revoke the cluster's ephemeral agents.
    pub(in crate::server) fn condition(&self, state: &State) -> Option<Condition> {
        (self.after.is_zero() && state.all_join_terms().any(|terms| terms.is_ephemeral)).then(|| Condition {
            name: "ephemeral_kept",
            severity: Severity::Notice,
            cause: "heartbeat.purge_after is 0s, so this server never revokes an ephemeral agent".to_owned(),
            remedy: "set heartbeat.purge_after on all servers, and restart them one at a time".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests;
