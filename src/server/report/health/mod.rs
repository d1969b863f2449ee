//! The one list of this server's health conditions. Every report of health is derived from it: the HTTP probes, the
//! heartbeats to other servers, the unit's status, the metrics and the log.
//!
//! `symptoms` inspects the other state machines, and `outages` watches the calls for failures that nothing else
//! explains. This module decides when to look and when a symptom has lasted long enough to be a condition.
//!
//! **Invariant:** if valid calls fail at a server for 10 s, its list is not empty. The simulation and the cluster tests
//! check this. To add a condition, add it in `symptoms` and to `base/health/table.rs`.

mod database;
mod lag;
mod news;
pub(in crate::server) mod outages;
mod outdated_agents;
mod public_certificate;
pub(in crate::server) mod symptoms;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use log::Level;

use crate::base::health::{Condition, STARTING, Severity, table};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::server::outputs::Outputs;
use crate::wire::body::health::HealthCondition;

use self::outages::Outages;
use self::symptoms::{Observations, Symptom};

/// Time for which a fault must last before it is reported, so that an election or a restart raises no alarm.
const GRACE: Duration = Duration::from_secs(5);
/// Interval between checks while the server is busy or unwell. An idle, healthy server makes none.
const INTERVAL: Duration = Duration::from_millis(500);
/// Delay of a check from which the process counts as having been paused.
const PAUSE: Duration = Duration::from_secs(2);
/// Conditions that every process goes through, and that other lines of the log already announce.
const UNLOGGED: [&str; 2] = [STARTING, symptoms::SHUTTING_DOWN];

/// The current conditions, and the symptoms that may become conditions.
#[derive(Debug, Default)]
pub(in crate::server) struct HealthMonitor {
    pub(in crate::server) observations: Observations,
    pub(in crate::server) outages: Outages,
    /// The conditions, the worst first.
    conditions: Vec<Condition>,
    /// The names of the conditions whose beginning is in the log, and whose end is not.
    logged: BTreeSet<&'static str>,
    /// The time since which each lasting symptom has been present, by subject.
    suspected: BTreeMap<&'static str, Instant>,
    /// Time of the next regular check.
    due: Instant,
    /// Whether the next check needs a timer, because something may change without another input.
    is_armed: bool,
    /// Whether to check after the current input.
    is_urgent: bool,
}

impl HealthMonitor {
    pub(in crate::server) fn new(now: Instant) -> HealthMonitor {
        HealthMonitor { observations: Observations::new(now), due: now, ..HealthMonitor::default() }
    }

    /// Returns the conditions as of the last check, the worst first.
    pub(in crate::server) fn conditions(&self) -> &[Condition] {
        &self.conditions
    }

    /// Returns the time at which a check needs a timeout.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        if self.is_armed { Some(self.due) } else { self.observations.next() }
    }

    /// Postpones a check that a pause of the process has delayed. The input that arrived meanwhile may end every
    /// symptom, so it is read first.
    pub(in crate::server) fn after_gap(&mut self, now: Instant) {
        if self.is_armed && now.since(self.due) >= PAUSE {
            self.due = now + INTERVAL;
        }
    }

    /// Returns whether a regular check is due.
    pub(in crate::server) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.due;
        if is_due {
            self.due = now + INTERVAL;
        }
        is_due
    }

    /// Asks for a check after the current input.
    pub(in crate::server) fn check_soon(&mut self) {
        self.is_urgent = true;
    }

    /// Returns whether [`HealthMonitor::check_soon`] was called since the last time.
    pub(in crate::server) fn take_urgency(&mut self) -> bool {
        std::mem::take(&mut self.is_urgent)
    }

    /// Asks for one more check, because an input may have changed something since the last.
    pub(in crate::server) fn arm(&mut self) {
        self.is_armed = true;
    }

    /// Replaces the list with the conditions that `symptoms` amount to, and updates the log and the metrics. `is_busy`
    /// is true while the server waits for work that may hang. Returns whether the list has changed.
    pub(in crate::server) fn update(
        &mut self,
        now: Instant,
        symptoms: Vec<Symptom>,
        is_busy: bool,
        outputs: &mut Outputs,
    ) -> bool {
        self.is_armed = is_busy || !symptoms.is_empty() || self.outages.is_watching();
        let before = std::mem::take(&mut self.suspected);
        let mut conditions: Vec<Condition> = Vec::new();
        for symptom in symptoms {
            let condition = match symptom {
                Symptom::Certain(condition) => condition,
                Symptom::IfLasting(subject, condition) => {
                    let since = *self.suspected.entry(subject).or_insert(before.get(subject).copied().unwrap_or(now));
                    if now.since(since) < GRACE {
                        continue;
                    }
                    condition
                }
            };
            conditions.push(condition);
        }
        // Failing calls need no condition of their own if another one explains them.
        let worst = conditions.iter().map(|condition| condition.severity).max();
        let are_slow = conditions.iter().any(|condition| condition.name == symptoms::SLOW_REPLICATION);
        conditions.extend(self.outages.condition().filter(|outage| Some(outage.severity) > worst && !are_slow));
        conditions.sort_by_key(|condition| std::cmp::Reverse(condition.severity));
        // A leader without the newest key has this condition in both severities.
        let mut is_listed = false;
        conditions.retain(|one| one.name != symptoms::MISSING_KEYS || !std::mem::replace(&mut is_listed, true));
        if conditions == self.conditions {
            return false;
        }
        debug_assert!(conditions.iter().all(|one| table::has_row(one.name)), "no row for one of {conditions:?}");
        log_changes(&self.conditions, &conditions, &mut self.logged, outputs);
        set_gauges(&self.conditions, &conditions, outputs);
        self.conditions = conditions;
        true
    }

    /// Returns the conditions in the form in which they are sent.
    pub(in crate::server) fn to_wire(&self) -> Vec<HealthCondition> {
        let wire = |condition: &Condition| HealthCondition {
            name: condition.name.to_owned(),
            severity: word(condition.severity).to_owned(),
            cause: condition.cause.clone(),
            remedy: condition.remedy.clone(),
        };
        HealthCondition::bounded(&self.conditions.iter().map(wire).collect::<Vec<_>>())
    }
}

fn word(severity: Severity) -> &'static str {
    match severity {
        Severity::Notice => "notice",
        Severity::Degraded => "degraded",
        Severity::Unavailable => "unavailable",
    }
}

/// Logs each condition that begins, changes its severity or ends. A change of the cause alone is not logged.
fn log_changes(before: &[Condition], after: &[Condition], logged: &mut BTreeSet<&'static str>, outputs: &mut Outputs) {
    let is_logged = |condition: &&Condition| !UNLOGGED.contains(&condition.name);
    for Condition { name, severity, cause, remedy } in after.iter().filter(is_logged) {
        if !before.iter().any(|old| old.name == *name && old.severity == *severity) {
            let level = match severity {
                Severity::Notice => Level::Info,
                Severity::Degraded => Level::Warn,
                Severity::Unavailable => Level::Error,
            };
            let severity = word(*severity);
            let text = format!("health condition began: name={name} severity={severity} cause={cause:?}");
            outputs.log(level, format!("{text} remedy={remedy:?}"));
            logged.insert(name);
        }
    }
    // A condition that makes the process unavailable, such as its shutdown, hides others that are not over.
    if after.iter().all(|condition| condition.severity != Severity::Unavailable) {
        for name in logged.extract_if(.., |name| after.iter().all(|new| new.name != *name)) {
            outputs.log(Level::Info, format!("health condition ended: name={name}"));
        }
    }
}

fn set_gauges(before: &[Condition], after: &[Condition], outputs: &mut Outputs) {
    let level = |condition: &Condition| match condition.severity {
        Severity::Notice => 0.0,
        Severity::Degraded => 1.0,
        Severity::Unavailable => 2.0,
    };
    for condition in before {
        outputs.metrics.set_labelled(Id::HealthCondition, condition.name, 0.0);
    }
    // In reverse, so that the worst of several conditions with one name counts.
    for condition in after.iter().rev() {
        outputs.metrics.set_labelled(Id::HealthCondition, condition.name, level(condition));
    }
    outputs.metrics.set(Id::Health, after.first().map_or(0.0, level));
}
