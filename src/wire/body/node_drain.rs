//! The field `HoldfastDrained` of a node, which tells a drained node from one that is only ineligible.
//!
//! Only an ineligible node with a past drain has it, so that all others look as they do in Nomad.
//!
//! A list also has `HoldfastSilence` for a node whose agent is not heard, but only on request: it changes without the
//! index of the nodes. Holdfast.SilentNodes lists only such nodes.

use crate::wire::msgpack::{Decoder, Encoder, Fields, Msg, Result};
use crate::wire_structs;

use super::node_call::NodeListItem;
use super::query::{QueryMeta, QueryOptions};

wire_structs! {
    /// The field by itself.
    pub struct Drained {
        /// Whether a drain has begun since the node was last eligible.
        is_drained: Option<bool> = "HoldfastDrained",
    }
    /// The field `HoldfastSilence` by itself.
    pub struct Silence {
        /// `silent` or `stopped`, for a node that is ready although its agent sends no pings.
        word: Option<String> = "HoldfastSilence",
    }
    /// Arguments of Node.List that can ask for [`Silence`].
    pub struct SilenceRequest {
        /// Whether the field is wanted.
        wants_silence: bool = "HoldfastSilence",
        ..query: QueryOptions,
    }
    /// Reply of Node.List.
    pub struct ListedNodes {
        /// The nodes, in the order of their IDs.
        nodes: Vec<ListedNode> = "Nodes",
        ..meta: QueryMeta,
    }
    /// A node that is ready although its agent sends no pings.
    pub struct SilentNode {
        id: String = "ID",
        name: String = "Name",
        /// `silent` or `stopped`.
        silence: String = "Silence",
        /// The start of the silence, in nanoseconds since the Unix epoch.
        since: i64 = "Since",
    }
    /// Reply of Holdfast.SilentNodes, whose arguments are the query options.
    pub struct SilentNodes {
        /// The nodes, in the order of their IDs.
        nodes: Vec<SilentNode> = "Silent",
        ..meta: QueryMeta,
    }
}

impl Drained {
    /// Returns the number of fields that [`Drained::encode_if_set`] writes.
    pub(crate) fn count(&self) -> usize {
        usize::from(self.is_drained.is_some())
    }

    /// Writes the field's name and value, if it has a value.
    pub(crate) fn encode_if_set(&self, e: &mut Encoder) {
        if self.is_drained.is_some() {
            self.encode_fields(e);
        }
    }
}

/// A node in a list.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ListedNode {
    pub(crate) item: NodeListItem,
    pub(crate) drained: Drained,
    pub(crate) silence: Silence,
}

impl ListedNode {
    /// Returns the status for people, in which the agent's silence takes the place of `ready`.
    pub(crate) fn shown_status(&self) -> &str {
        self.silence.word.as_deref().unwrap_or(&self.status)
    }
}

impl std::ops::Deref for ListedNode {
    type Target = NodeListItem;

    fn deref(&self) -> &NodeListItem {
        &self.item
    }
}

impl Msg for ListedNode {
    fn encode(&self, e: &mut Encoder) {
        e.map(NodeListItem::COUNT + self.drained.count() + usize::from(self.silence.word.is_some()));
        self.item.encode_fields(e);
        self.drained.encode_if_set(e);
        if self.silence.word.is_some() {
            self.silence.encode_fields(e);
        }
    }

    fn decode(d: &mut Decoder<'_>) -> Result<ListedNode> {
        let (drained, silence) = (Drained::decode(&mut d.clone())?, Silence::decode(&mut d.clone())?);
        Ok(ListedNode { drained, silence, item: NodeListItem::decode(d)? })
    }
}
