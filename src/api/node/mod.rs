//! Handlers of the node registry: registration, heartbeats, reads, administration and node pools.

pub(super) mod admin;
pub(super) mod client;
pub(super) mod failing;
pub(super) mod heartbeat;
pub(super) mod holder;
pub(crate) mod leave;
pub(super) mod ping;
pub(super) mod pool;
pub(crate) mod read;
mod register_args;
pub(super) mod registration;
pub(crate) mod silence;
mod size;
pub(crate) mod to_node;
pub(crate) mod version;
