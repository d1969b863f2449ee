//! Log representation of the liveness of node agents, as the leader concludes it from their pings.

use std::sync::Arc;

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

use super::service::InstanceName;

/// The servers' contact with a node agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    /// The agent's pings arrive.
    #[default]
    Heard,
    /// The agent has fallen silent.
    Silent,
    /// The agent has stopped in order, and no other process has taken its place.
    Stopped,
    /// The agent has fallen silent together with many others, so the cause may not be its machine.
    MassSilent,
}

impl Contact {
    /// All values. A value's position here is its encoding.
    pub(crate) const ALL: [Contact; 4] = [Contact::Heard, Contact::Silent, Contact::Stopped, Contact::MassSilent];
}

impl Msg for Contact {
    fn encode(&self, e: &mut Encoder) {
        e.u64(*self as u64);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let unknown = d.error("unknown kind of contact with a node agent");
        usize::try_from(d.u64()?).ok().and_then(|nth| Contact::ALL.get(nth).copied()).ok_or(unknown)
    }
}

wire_structs! {
    /// The liveness of one node agent.
    pub struct LivenessUpdate {
        /// ID of the node.
        node_id: Arc<str> = "n",
        /// CreateIndex of the node, which tells it from a later node with the same ID.
        node_index: u64 = "c",
        /// The contact with the agent.
        contact: Contact = "t",
        /// Time that a new leader must wait longer for the agent, because its link is slow or lossy.
        slack_secs: u64 = "s",
        /// The instances that are kept although the agent is silent.
        keep: Vec<InstanceName> = "k",
        /// Index at which the agent was last heard. A tag that another instance has taken since then is not kept.
        heard_index: u64 = "h",
    }
}
