//! The leader's walk over the enrolments, a part at a time. It counts the certificates that near their end, and finds
//! what has outlived a revocation: the nodes that a restore has brought back, and the profiles of servers that an earlier
//! version has revoked, or that were made during the revocation.

use crate::base::health::{Condition, Severity};
use crate::base::time::WallTime;
use crate::state::State;
use crate::wire::certificate::Validity;
use crate::wire::entry::enrolment::Enrolment;

/// Number of enrolments that one step examines.
const STEP_ROWS: usize = 5_000;

/// Numbers of certificates that near their end.
#[derive(Debug, Default)]
struct Overdue {
    /// Those of running agents.
    running: usize,
    /// Those of profiles and absent machines. They count only until they expire, since their holders can still renew.
    unused: usize,
}

/// The remains of revoked machines that a step has found.
#[derive(Debug, Default, PartialEq)]
pub(in crate::server) struct Leftovers {
    /// IDs of the nodes to remove.
    pub(super) nodes: Vec<String>,
    /// The profiles to revoke.
    pub(super) profiles: Vec<Enrolment>,
}

/// The position of the walk, and its counts.
#[derive(Debug, Default)]
pub(in crate::server) struct Scan {
    /// ID of the next enrolment; empty at the start of a pass.
    next_id: String,
    counted: Overdue,
    /// The counts of the last whole pass.
    overdue: Overdue,
}

impl Scan {
    /// Examines the next enrolments.
    pub(in crate::server) fn step(&mut self, state: &State, wall: WallTime) -> Leftovers {
        let lifetime = state.authorities().map_or(0, |present| present.lifetime_secs);
        let is_overdue =
            |ends: i64| ends > 0 && wall.unix_seconds() >= Validity { begins: ends - lifetime, ends }.warning_time();
        let (mut rows, mut found) = (state.enrolments_from(&self.next_id), Leftovers::default());
        for row in rows.by_ref().take(STEP_ROWS) {
            if is_overdue(row.expires) && row.revoked_at.is_none() && !row.is_machine_profile() {
                let is_running = state.runs_agent(row);
                self.counted.running += usize::from(is_running);
                self.counted.unused += usize::from(!is_running && wall.unix_seconds() < row.expires);
            }
            found.nodes.extend(state.has_revoked_node(row).then(|| row.machine_id.clone()));
            found.profiles.extend(state.has_outlived_server(row).then(|| row.clone()));
        }
        self.next_id = rows.next().map(|row| row.id.clone()).unwrap_or_default();
        if self.next_id.is_empty() {
            self.overdue = std::mem::take(&mut self.counted);
        }
        found
    }

    pub(in crate::server) fn condition(&self) -> Option<Condition> {
        let (severity, cause, remedy) = match self.overdue {
            Overdue { running: 0, unused: 0 } => return None,
            Overdue { running: 0, unused } => (
                Severity::Notice,
                format!(
                    "the certificates of {unused} of the servers, absent agents and unused profiles near their end"
                ),
                "find them with \"holdfast enrolment list\"; each renews when it is next used, even after its end, so \
                 revoke those that are not needed",
            ),
            Overdue { running, .. } => (
                Severity::Degraded,
                format!("{running} of the running agents have not renewed their certificates in time"),
                "find them with \"holdfast enrolment list\", and read their logs",
            ),
        };
        Some(Condition { name: "enrolments_expiring", severity, cause, remedy: remedy.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::enrolment::{AGENT_EXPIRES, with_agent};

    #[test]
    fn a_certificate_is_reported_in_its_last_sixth_and_after_that_only_for_a_running_agent() {
        for is_running in [true, false] {
            let (state, mut scan) = (with_agent(is_running), Scan::default());
            for (left, is_reported) in [(101, false), (100, true), (0, is_running), (600, false)] {
                let wall = WallTime::from_unix_nanos((AGENT_EXPIRES - left) * 1_000_000_000);
                assert_eq!(scan.step(&state, wall), Leftovers::default());
                let severity = if is_running { Severity::Degraded } else { Severity::Notice };
                assert_eq!(scan.condition().map(|it| it.severity), is_reported.then_some(severity), "{left}");
            }
        }
    }
}
