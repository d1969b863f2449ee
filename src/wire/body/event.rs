//! Arguments of Event.Stream.
//!
//! Source: Nomad `nomad/structs/event.go`.

use std::collections::BTreeMap;

use crate::wire::body::query::QueryOptions;
use crate::wire_structs;

wire_structs! {
    /// Arguments of Event.Stream.
    pub struct EventStreamRequest {
        /// Keys by topic; `*` stands for any of either.
        topics: BTreeMap<String, Vec<String>> = "Topics",
        /// Index to start at; 0 for the oldest buffered event, -1 or the largest value for the next event.
        index: i64 = "Index",
        ..query: QueryOptions,
    }
}

/// Returns whether a subscriber's index is one that no cluster reaches, such as the largest int64. Clients send it to
/// start with the next event.
pub(crate) fn means_from_now(index: i64) -> bool {
    index >= 1 << 62
}
