//! Ends the Consul sessions that have the check `serfHealth` when their nodes are down.
//!
//! A session without a TTL has that check if it has a tie, and one with a TTL if its binding names it. The leader finds
//! such sessions, and no snapshot has anything else about them.

use std::sync::Arc;

use crate::state::node::NodeStatus;
use crate::state::table::EntryPosition;
use crate::state::{Applied, State};
use crate::wire::entry::kv::SERF_HEALTH;
use crate::wire::entry::liveness::Contact;

impl State {
    /// Returns the ID of the node whose loss ends a Consul session, if any.
    pub(crate) fn kv_session_node(&self, session: &str) -> Option<&Arc<str>> {
        let named = || self.kv_session_checks(session).filter(|checks| checks.all().any(|id| id == SERF_HEALTH));
        self.kv.ties.node_of(session).or_else(|| named().map(|checks| &checks.node_id))
    }

    /// Returns whether a node is gone, or is down and its agent is not heard.
    pub(crate) fn fails_serf_health(&self, node_id: &str) -> bool {
        self.node(node_id).is_none_or(|node| {
            node.status == NodeStatus::Down && self.agent(node_id).is_none_or(|agent| agent.contact != Contact::Heard)
        })
    }

    /// Returns whether a node fails `serfHealth`, or is about to: its agent is not heard.
    pub(crate) fn is_unheard(&self, node_id: &str) -> bool {
        self.fails_serf_health(node_id) || self.agent(node_id).is_some_and(|agent| agent.contact != Contact::Heard)
    }

    /// Returns the sessions with `serfHealth` on unheard nodes, each after the ID of its node. Reads one session of each
    /// other node.
    pub(crate) fn kv_sessions_of_unheard_nodes(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>)> {
        let tied = self.kv.ties.by_node.iter();
        let bound = self.kv.bindings.by_node.values();
        let bound = bound.filter_map(|ids| Some((&self.kv_session_checks(ids.get_min()?)?.node_id, ids)));
        let sessions = tied.chain(bound).filter(|(node_id, _)| self.is_unheard(node_id));
        sessions.flat_map(|(_, ids)| ids).filter_map(|id| Some((self.kv_session_node(id)?, id)))
    }

    /// Applies `KvSessionsEndWithNodes`.
    pub(in crate::state) fn end_kv_sessions_with_nodes(&mut self, at: EntryPosition, ids: &[Arc<str>]) -> Applied {
        let mut applied = Applied::default();
        for id in ids {
            if self.kv_session_node(id).is_some_and(|node_id| self.is_unheard(node_id)) {
                self.note_ending(at.index, id, "its node is down".to_owned());
                self.kv.end_session(at, id, &mut applied);
            }
        }
        applied
    }
}
