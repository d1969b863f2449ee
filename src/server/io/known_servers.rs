//! The servers that a node agent remembers across a restart.

use std::collections::{BTreeMap, BTreeSet};

/// The servers of a relay's cluster, and the configuration that led to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KnownServers {
    /// The addresses in `relay.servers`.
    pub configured: BTreeSet<String>,
    /// The ID of each server, by its RPC address.
    pub ids: BTreeMap<String, String>,
}
