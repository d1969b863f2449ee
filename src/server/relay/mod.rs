//! The parts that only a relay uses: server discovery and probes, local calls, upstream sessions for its nodes,
//! lookups of services during an outage, and the agent of its own node. `role` owns them all.

pub(super) mod agent;
pub(super) mod authorization;
pub(super) mod calls;
mod discovery;
pub(super) mod lookups;
mod node_methods;
pub(super) mod node_sessions;
pub(super) mod role;
mod server_rules;
