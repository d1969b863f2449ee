//! The parts that only a relay uses: server discovery and probes, local calls, upstream sessions for its nodes, and
//! the agent of its own node. `role` owns them all.

pub(super) mod agent;
pub(super) mod authorization;
pub(super) mod calls;
mod discovery;
mod node_methods;
pub(super) mod node_sessions;
pub(super) mod role;
mod server_rules;
