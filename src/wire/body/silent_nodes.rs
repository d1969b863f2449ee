//! The reply of Holdfast.SilentNodes.

use crate::wire_structs;

use super::query::QueryMeta;

wire_structs! {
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
