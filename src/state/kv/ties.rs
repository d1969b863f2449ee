//! Consul sessions without a TTL, and their ties to nodes.
//!
//! Such a session has no deadline until its node is lost. The leader then ends it like any other that is due. In a
//! mass silence it gets no deadline, and `serf_health.rs` ends it.
//!
//! **Invariant:** a tie's session exists, and has a deadline exactly while its node is lost.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::base::id::Index;
use crate::state::events::Payload;
use crate::state::node::NodeStatus;
use crate::state::section::{Section, tag};
use crate::state::table::{EntryPosition, Table};
use crate::state::{Applied, State, refused};
use crate::wire::entry::kv::KvSessionSpec;
use crate::wire::entry::liveness::Contact;
use crate::wire::entry::{Command, CommandTag};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

/// The lifetime and the deadline of a session that does not expire.
pub(crate) const NEVER: i64 = i64::MAX;
/// Time in which a session's node or checks must be back if a restore has lost or failed them, in nanoseconds.
pub(crate) const RESTORE_GRACE: i64 = 300_000_000_000;

wire_structs! {
    /// The tie of a session to a node. This is also its form in snapshots.
    pub struct Tie {
        /// ID of the session.
        session: Arc<str> = "s",
        /// ID of the node.
        node_id: Arc<str> = "n",
    }
}

/// The ties, by session and by node.
#[derive(Clone, Debug, Default)]
pub(super) struct Ties {
    by_session: Table<Tie>,
    pub(super) by_node: OrdMap<Arc<str>, OrdSet<Arc<str>>>,
}

impl Ties {
    fn add(&mut self, index: Index, tie: Tie) {
        self.by_node.entry(Arc::clone(&tie.node_id)).or_default().insert(Arc::clone(&tie.session));
        self.by_session.put(index, Arc::clone(&tie.session), Arc::new(tie));
    }

    pub(super) fn remove(&mut self, index: Index, session: &str) {
        if let Some(tie) = self.by_session.remove(index, session)
            && let Some(sessions) = self.by_node.get_mut(&tie.node_id)
        {
            sessions.remove(session);
            if sessions.is_empty() {
                self.by_node.remove(&tie.node_id);
            }
        }
    }

    pub(super) fn node_of(&self, session: &str) -> Option<&Arc<str>> {
        self.by_session.row(session).map(|tie| &tie.node_id)
    }
}

impl State {
    /// Applies `KvSessionOpen`. A known ID changes nothing.
    pub(in crate::state) fn open_kv_session(
        &mut self,
        at: EntryPosition,
        spec: &KvSessionSpec,
        node_id: Option<&Arc<str>>,
    ) -> Applied {
        if self.kv_session(&spec.id).is_some() {
            return Applied::default();
        }
        if node_id.is_some_and(|id| self.node(id).is_none_or(|node| node.status == NodeStatus::Down)) {
            return refused("Check 'serfHealth' is in critical state: the agent's node is down");
        }
        if let Some(text) = self.kv.refusal_without_ttl(&spec.owner) {
            return refused(text);
        }
        let applied = self.kv.create_session(at, &KvSessionSpec { lifetime: NEVER, ..spec.clone() });
        if !applied.result.is_refusal() {
            self.kv.ties.by_session.touch(at.index);
            if let Some(node_id) = node_id {
                self.kv.ties.add(at.index, Tie { session: Arc::clone(&spec.id), node_id: Arc::clone(node_id) });
            }
        }
        applied
    }

    /// Returns whether a node is purged, or is down for a reason other than a mass silence.
    fn is_node_lost(&self, node_id: &str) -> bool {
        let Some(node) = self.node(node_id) else { return true };
        node.status == NodeStatus::Down
            && match self.agent(node_id).map(|agent| agent.contact) {
                Some(Contact::Stopped) => true,
                // The leader has yet to find out whether a heard agent is silent, and whether it is the only one.
                Some(Contact::Heard | Contact::MassSilent) => false,
                Some(Contact::Silent) | None => !self.has_mass_silence(),
            }
    }

    /// Sets or clears the deadlines of the sessions whose nodes a command has affected.
    pub(in crate::state) fn review_ties(
        &mut self,
        at: EntryPosition,
        command: &Command,
        applied: &Applied,
        had_mass_silence: bool,
    ) {
        if self.kv.ties.by_node.is_empty() {
            return;
        }
        let (is_restored, now) = (applied.touched.everything, at.time_unix_nanos);
        if is_restored || had_mass_silence != self.has_mass_silence() {
            let end = now.saturating_add(if is_restored { RESTORE_GRACE } else { 0 });
            self.kv.ties.by_node.clone().keys().for_each(|node_id| self.review_node(node_id, end));
        } else if let Some(updates) = command.liveness_updates() {
            updates.iter().for_each(|update| self.review_node(&update.node_id, now));
        } else {
            for event in &applied.events {
                if let Payload::Node(node) = &event.payload {
                    self.review_node(&node.id, now);
                }
            }
        }
    }

    fn review_node(&mut self, node_id: &str, end: i64) {
        let Some(sessions) = self.kv.ties.by_node.get(node_id).cloned() else { return };
        let is_lost = self.is_node_lost(node_id);
        for id in &sessions {
            if self.kv_session(id).is_some_and(|session| (session.deadline == NEVER) == is_lost) {
                self.kv.set_deadline(id, if is_lost { end } else { NEVER }, false);
            }
        }
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::KV_TIES,
    name: "nodes of Consul sessions",
    introduced_with: Some(CommandTag::KvSessionOpen),
    index: |state| state.kv.ties.by_session.index(),
    rows: |state| Box::new(state.kv.ties.by_session.rows().map(|tie| Tie::to_bytes(tie))),
    restore_row,
    restore_index: |state, index| state.kv.ties.by_session.touch(index),
    // The section of the keys has carried the live sessions over.
    reconcile: |restored, current, restore| {
        current.kv.ties.by_session.rows().for_each(|tie| restored.kv.ties.add(restore.at.index, Tie::clone(tie)));
    },
    on_restore: |restored, current, _| restored.kv.ties.by_session.touch(current.kv.ties.by_session.index()),
    lower_indexes: |state, most| state.kv.ties.by_session.lower(most, |_| None),
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("the node of a Consul session is out of order, or the session is unknown");
    let tie = Tie::decode(d)?;
    let is_in_order = state.kv.ties.by_session.last().is_none_or(|(last, _)| *last < tie.session);
    if !is_in_order || state.kv_session(&tie.session).is_none() {
        return Err(malformed);
    }
    state.kv.ties.add(Index(0), tie);
    Ok(())
}
