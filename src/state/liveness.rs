//! The liveness of holdfast's node agents. The instances of an agent that is not heard are unlisted.
//!
//! **Invariant:** a row's node exists, and has the attribute [`PINGS`] if and only if it had it when the row was written.

use std::sync::Arc;

use imbl::OrdSet;

use crate::base::id::Index;
use crate::state::events::{self, Payload};
use crate::state::node::Node;
use crate::state::section::{Section, tag};
use crate::state::table::Span;
use crate::state::table::{EntryPosition, Table};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State};
use crate::wire::body::node_agent::PINGS;
use crate::wire::entry::CommandTag;
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire::patch::text_at;
use crate::wire_structs;

wire_structs! {
    /// The liveness of one agent.
    pub struct AgentLiveness {
        /// ID of the node.
        node_id: Arc<str> = "n",
        /// The contact with the agent.
        contact: Contact = "t",
        /// Time that a new leader must wait longer for the agent.
        slack_secs: u64 = "s",
        /// Date at which the agent was heard again, fell silent or stopped, in nanoseconds since the Unix epoch.
        since: i64 = "b",
    }

    /// A row of the snapshot section.
    pub struct LivenessRow {
        /// For the node's instances in key order, the index in [`Kept::Listed`](crate::state::service::Kept); empty if
        /// none has one.
        kept_from: Vec<Option<u64>> = "k",
        ..agent: AgentLiveness,
    }
}

/// The agents by node ID, and their number by contact.
#[derive(Clone, Debug, Default)]
pub(super) struct Liveness {
    agents: Table<AgentLiveness>,
    by_contact: [usize; Contact::ALL.len()],
    /// The agents that are not heard.
    pub(super) unheard: OrdSet<Arc<str>>,
    /// The agents that send only heartbeats.
    pingless: OrdSet<Arc<str>>,
}

impl Liveness {
    /// Returns the contact with a node's agent. One without a row counts as heard.
    pub(super) fn contact(&self, node_id: &str) -> Contact {
        self.agents.row(node_id).map_or(Contact::Heard, |agent| agent.contact)
    }

    fn put(&mut self, index: Index, node: &Node, agent: AgentLiveness) {
        self.remove(index, &agent.node_id);
        if !node.sends_pings() {
            self.pingless.insert(Arc::clone(&node.id));
        }
        if agent.contact != Contact::Heard {
            self.unheard.insert(Arc::clone(&node.id));
        }
        self.by_contact[agent.contact as usize] += 1;
        self.agents.put(index, Arc::clone(&agent.node_id), Arc::new(agent));
    }

    fn remove(&mut self, index: Index, node_id: &str) {
        if let Some(old) = self.agents.remove(index, node_id) {
            self.by_contact[old.contact as usize] -= 1;
            self.pingless.remove(node_id);
            self.unheard.remove(node_id);
        }
    }

    /// Removes the rows of the nodes that a command has removed, or whose agent has begun or ceased to send pings.
    pub(super) fn follow_nodes(&mut self, index: Index, applied: &Applied) {
        for event in &applied.events {
            if let Payload::Node(node) = &event.payload
                && self.agents.row(&node.id).is_some()
                && (event.kind == events::NODE_DEREGISTRATION || node.sends_pings() == self.pingless.contains(&node.id))
            {
                self.remove(index, &node.id);
            }
        }
    }
}

impl Node {
    /// Returns whether the node's agent has promised to send pings.
    pub(crate) fn sends_pings(&self) -> bool {
        self.field("Attributes").and_then(|attributes| text_at(attributes, &[PINGS])).is_some()
    }
}

impl State {
    /// Applies `LivenessSet` and `LivenessSetAny`. Skips the nodes that have been removed or replaced, or are not admitted.
    pub(super) fn set_liveness(
        &mut self,
        at: EntryPosition,
        updates: &[LivenessUpdate],
        admits: fn(&Node) -> bool,
    ) -> Applied {
        let accepted = self.put_agents(at, updates, admits, |old, new| old == new);
        let applied = self.follow_liveness(at, &accepted);
        self.follow_namesakes(at.index, &accepted, applied)
    }

    /// Applies `LivenessSetUnconfirmed`. A silence keeps its date when it joins or leaves a mass silence.
    pub(super) fn set_liveness_unconfirmed(&mut self, at: EntryPosition, updates: &[LivenessUpdate]) -> Applied {
        let is_silent = |contact| matches!(contact, Contact::Silent | Contact::MassSilent);
        let accepted =
            self.put_agents(at, updates, |_| true, |old, new| old == new || is_silent(old) && is_silent(new));
        let applied = self.follow_unconfirmed(at, &accepted);
        self.follow_namesakes(at.index, &accepted, applied)
    }

    /// Wakes the watchers of nodes if one of these shares its name, since it may now hide or reveal its namesake.
    fn follow_namesakes(
        &mut self,
        index: Index,
        nodes: &[(Arc<Node>, &LivenessUpdate)],
        mut applied: Applied,
    ) -> Applied {
        if self.has_namesakes() && nodes.iter().any(|(node, _)| self.nodes_named(&node.name).nth(1).is_some()) {
            self.note_namesake_liveness(index);
            applied.touched.keys.push(WatchKey::nodes());
        }
        applied
    }

    /// Writes the rows of the admitted nodes, and returns those nodes with their updates.
    fn put_agents<'a>(
        &mut self,
        at: EntryPosition,
        updates: &'a [LivenessUpdate],
        admits: fn(&Node) -> bool,
        keeps_date: impl Fn(Contact, Contact) -> bool,
    ) -> Vec<(Arc<Node>, &'a LivenessUpdate)> {
        let mut accepted = Vec::new();
        for update in updates {
            let node = self.node(&update.node_id).filter(|node| node.create_index == update.node_index);
            let Some(node) = node.filter(|node| admits(node)).cloned() else { continue };
            let LivenessUpdate { contact, slack_secs, .. } = *update;
            let unchanged = self.agent(&node.id).filter(|old| keeps_date(old.contact, contact));
            let since = unchanged.map_or(at.date_unix_nanos, |old| old.since);
            self.liveness.put(
                at.index,
                &node,
                AgentLiveness { node_id: Arc::clone(&node.id), contact, slack_secs, since },
            );
            accepted.push((node, update));
        }
        accepted
    }

    /// Returns the liveness of a node's agent, if it sends pings or has published instances.
    pub(crate) fn agent(&self, node_id: &str) -> Option<&AgentLiveness> {
        self.liveness.agents.row(node_id).map(Arc::as_ref)
    }

    /// Returns whether a node's agent has a row although it sends only heartbeats.
    pub(crate) fn is_pingless(&self, node_id: &str) -> bool {
        self.liveness.pingless.contains(node_id)
    }

    /// Returns the agents in order of node ID.
    pub(crate) fn agents(&self) -> impl ExactSizeIterator<Item = &AgentLiveness> {
        self.liveness.agents.rows().map(Arc::as_ref)
    }

    /// Returns the agents that are not heard, and whose nodes' IDs are in a span.
    pub(crate) fn unheard_agents<'a>(&'a self, span: &Span) -> impl Iterator<Item = &'a AgentLiveness> + use<'a> {
        span.read(|range| self.liveness.unheard.range::<_, Arc<str>>(range)).filter_map(|id| self.agent(id))
    }

    /// Returns the index of the last change to the liveness of any agent.
    pub(crate) fn liveness_index(&self) -> Index {
        self.liveness.agents.index()
    }

    /// Returns the number of agents with this contact.
    pub(crate) fn agent_count(&self, contact: Contact) -> usize {
        self.liveness.by_contact[contact as usize]
    }

    /// Returns whether all agents have fallen silent together, and have not come back.
    pub(crate) fn has_mass_silence(&self) -> bool {
        self.agent_count(Contact::MassSilent) > 0
    }
}

pub(super) const SECTION: Section = Section {
    tag: tag::LIVENESS,
    name: "liveness",
    introduced_with: Some(CommandTag::LivenessSet),
    index: |state| state.liveness.agents.index(),
    rows: |state| Box::new(state.agents().map(|agent| row_of(state, agent).to_bytes())),
    restore_row,
    restore_index: |state, index| {
        state.liveness.agents.touch(index);
        state.forget_liveness_changes(index);
    },
    reconcile: |_, _, _| {},
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.liveness.agents.lower(most, |_| None),
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn row_of(state: &State, agent: &AgentLiveness) -> LivenessRow {
    let mut kept_from: Vec<_> =
        state.instances_on(&agent.node_id).map(|instance| instance.kept.listed_from()).collect();
    if kept_from.iter().all(Option::is_none) {
        kept_from.clear();
    }
    LivenessRow { kept_from, agent: agent.clone() }
}

/// Reads a row. The sections of the nodes and the services have been read before.
fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of the agents' liveness is out of order, or of an unknown node");
    let LivenessRow { kept_from, agent } = LivenessRow::decode(d)?;
    let is_in_order = state.liveness.agents.last().is_none_or(|(last, _)| *last < agent.node_id);
    let node = Arc::clone(state.node(&agent.node_id).filter(|_| is_in_order).ok_or(malformed)?);
    state.services.restore_contact(&node.id, agent.contact, &kept_from);
    state.liveness.put(Index(0), &node, AgentLiveness { node_id: Arc::clone(&node.id), ..agent });
    Ok(())
}
