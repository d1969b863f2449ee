//! The owner of a session: a token or a node.
//!
//! A node chooses its own ID, and may choose the accessor of a token. Owners are therefore compared with their kind.

use std::fmt;

use crate::state::State;

/// Marks the stored name of a node. No accessor begins like this.
const NODE_PREFIX: &str = "client:";

/// The owner of a client session or a Consul session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner<'a> {
    /// The accessor of a token, or the name that stands for callers without one.
    Token(&'a str),
    /// The ID of a node.
    Node(&'a str),
}

impl<'a> Owner<'a> {
    /// Reads the stored name of an owner, which is its `Display` form.
    pub(crate) fn parse(stored: &'a str) -> Owner<'a> {
        stored.strip_prefix(NODE_PREFIX).map_or(Owner::Token(stored), Owner::Node)
    }

    /// Whether the token or the node is in the state.
    pub(crate) fn exists(self, state: &State) -> bool {
        match self {
            Owner::Token(accessor) => state.token(accessor).is_some(),
            Owner::Node(id) => state.node(id).is_some(),
        }
    }
}

impl fmt::Display for Owner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Owner::Token(accessor) => f.write_str(accessor),
            Owner::Node(id) => write!(f, "{NODE_PREFIX}{id}"),
        }
    }
}
