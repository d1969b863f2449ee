//! The servers that a node agent remembers across a restart.

use std::collections::{BTreeMap, BTreeSet};

/// The servers of a relay's cluster, and the configuration that led to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownServers {
    /// The addresses in `relay.servers`.
    pub(crate) configured: BTreeSet<String>,
    /// The ID of each server, by its RPC address.
    pub(crate) ids: BTreeMap<String, String>,
}
