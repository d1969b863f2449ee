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
        /// Index to start at; 0 for the oldest buffered event.
        index: i64 = "Index",
        ..query: QueryOptions,
    }
}
