//! The leader's walk over the enrolments, a part at a time. It counts the running agents that do not renew, and finds
//! the nodes of revoked agents that a restore has brought back.

use crate::base::health::Condition;
use crate::base::time::WallTime;
use crate::state::State;
use crate::wire::certificate::Validity;

/// Number of enrolments that one step examines.
const STEP_ROWS: usize = 5_000;

/// The position of the walk, and the counts of overdue agents.
#[derive(Debug, Default)]
pub(in crate::server) struct Scan {
    /// ID of the next enrolment; empty at the start of a pass.
    next_id: String,
    counted: usize,
    /// The count of the last whole pass.
    overdue: usize,
}

impl Scan {
    /// Examines the next enrolments. Returns the nodes to remove.
    pub(in crate::server) fn step(&mut self, state: &State, wall: WallTime) -> Vec<String> {
        let lifetime = state.authorities().map_or(0, |present| present.lifetime_secs);
        let is_overdue =
            |ends: i64| ends > 0 && wall.unix_seconds() >= Validity { begins: ends - lifetime, ends }.warning_time();
        let (mut rows, mut revoked) = (state.enrolments_from(&self.next_id), Vec::new());
        for row in rows.by_ref().take(STEP_ROWS) {
            self.counted += usize::from(is_overdue(row.expires) && state.is_running_agent(row));
            revoked.extend(state.has_revoked_node(row).then(|| row.machine_id.clone()));
        }
        self.next_id = rows.next().map(|row| row.id.clone()).unwrap_or_default();
        if self.next_id.is_empty() {
            self.overdue = std::mem::take(&mut self.counted);
        }
        revoked
    }

    pub(in crate::server) fn condition(&self) -> Option<Condition> {
        let cause = || format!("{} of the running agents have not renewed their certificates in time", self.overdue);
        let remedy = "find them with \"holdfast enrolment list\", and read their logs";
        (self.overdue > 0).then(|| Condition::degraded("enrolments_expiring", cause(), remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::enrolment::{AGENT_EXPIRES, with_running_agent};

    #[test]
    fn a_running_agent_is_reported_in_the_last_sixth_of_its_certificate() {
        let (state, mut scan) = (with_running_agent(), Scan::default());
        for (left, is_reported) in [(101, false), (100, true), (600, false)] {
            assert!(scan.step(&state, WallTime::from_unix_nanos((AGENT_EXPIRES - left) * 1_000_000_000)).is_empty());
            assert_eq!(scan.condition().is_some(), is_reported, "{left}");
        }
    }
}
