//! Finds the holdfast agents that are older than [`OLDEST_PEER`], by a walk over the nodes, a part at a time.

use crate::api::node::version::{OLDEST_PEER, is_outdated_agent};
use crate::base::health::{Condition, Severity};
use crate::base::id::Index;
use crate::state::State;
use crate::state::node::NodeStatus;

/// Number of nodes that one step examines.
const STEP_ROWS: usize = 2_000;
/// Maximum length of the list of names, in bytes. A longer cause would be cut on its way to other servers.
const NAMES_BYTES_MAX: usize = 300;

/// The outdated agents that a pass has found.
#[derive(Debug, Default)]
struct Found {
    /// The names that fit into [`NAMES_BYTES_MAX`], and their number.
    names: String,
    named: usize,
    count: usize,
}

impl Found {
    fn add(&mut self, name: &str) {
        self.count += 1;
        let separator = if self.named == 0 { ": " } else { ", " };
        if self.names.len() + separator.len() + name.len() <= NAMES_BYTES_MAX {
            self.names.extend([separator, name]);
            self.named += 1;
        }
    }

    fn condition(&self) -> Option<Condition> {
        let Found { names, named, count } = self;
        let more = if (1..*count).contains(named) { format!(" and {} more", count - named) } else { String::new() };
        (*count > 0).then(|| Condition {
            name: "agents_outdated",
            severity: Severity::Notice,
            cause: format!("a version before {OLDEST_PEER} runs on {count} of the agents{names}{more}"),
            remedy: "upgrade these agents; \"holdfast node list\" shows the version of each".to_owned(),
        })
    }
}

/// The position of the walk, and its findings.
#[derive(Debug, Default)]
pub(super) struct OutdatedAgents {
    /// Index of the table of nodes when the last pass began.
    begun_at: Index,
    /// ID of the next node; empty between passes.
    next_id: String,
    so_far: Found,
    /// The findings of the last whole pass.
    found: Found,
}

impl OutdatedAgents {
    /// Examines the next nodes, unless none has changed since the last pass began. Returns the condition, if any.
    pub(super) fn check(&mut self, state: &State) -> Option<Condition> {
        let index = state.nodes_index();
        if !self.next_id.is_empty() || std::mem::replace(&mut self.begun_at, index) != index {
            self.step(state);
        }
        self.found.condition()
    }

    fn step(&mut self, state: &State) {
        let mut nodes = state.nodes_from(&self.next_id);
        for node in nodes.by_ref().take(STEP_ROWS) {
            if node.status != NodeStatus::Down && is_outdated_agent(&node.version) {
                self.so_far.add(&node.name);
            }
        }
        self.next_id = nodes.next().map(|node| node.id.to_string()).unwrap_or_default();
        if self.next_id.is_empty() {
            self.found = std::mem::take(&mut self.so_far);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Term;
    use crate::wire::body::node_call::NodeHead;
    use crate::wire::entry::{Command, Entry};
    use crate::wire::msgpack::{Msg, Raw};

    fn register(state: &mut State, nth: usize, version: &str, status: &str) {
        let id = format!("00000000-0000-4000-8000-{nth:012}");
        let node = NodeHead {
            secret_id: id.clone(),
            id,
            name: format!("n{nth}"),
            datacenter: "dc1".to_owned(),
            status: status.to_owned(),
            attributes: [("nomad.version".to_owned(), version.to_owned())].into(),
            ..NodeHead::default()
        };
        let command = Command::NodeRegister { node: Raw(node.to_shared()) };
        state.apply(Index(state.index().0 + 1), Term(1), &Entry { time_unix_nanos: 0, session: None, command });
    }

    #[test]
    fn only_running_holdfast_agents_before_the_floor_are_named_until_their_upgrade() {
        let (mut state, mut agents) = (State::new(), OutdatedAgents::default());
        let versions = ["0.1.3", "0.1.2.summarized", "0.1.4", "0.1.5", "0.1.10"];
        for (nth, version) in versions.into_iter().enumerate() {
            register(&mut state, nth, &format!("1.10.0+holdfast.{version}"), "ready");
        }
        register(&mut state, 5, "0.1.2", "ready");
        register(&mut state, 6, "1.10.0+holdfast.0.1.2", "down");
        let condition = agents.check(&state).unwrap();
        assert_eq!(condition.cause, "a version before 0.1.4 runs on 2 of the agents: n0, n1");
        assert_eq!((condition.severity, agents.check(&state)), (Severity::Notice, Some(condition)));
        (0..2).for_each(|nth| register(&mut state, nth, "1.10.0+holdfast.0.1.4", "ready"));
        assert_eq!(agents.check(&state), None);
    }

    #[test]
    fn a_large_fleet_is_counted_in_steps_and_its_cause_is_short() {
        let (mut state, mut agents) = (State::new(), OutdatedAgents::default());
        (0..=STEP_ROWS).for_each(|nth| register(&mut state, nth, "1.10.0+holdfast.0.1.2", "ready"));
        assert_eq!(agents.check(&state), None);
        let cause = agents.check(&state).unwrap().cause;
        assert!(
            cause.contains("2001 of the agents: n0, n1") && cause.ends_with(" more") && cause.len() < 400,
            "{cause}"
        );
    }
}
