//! Handlers for operators: status, Raft configuration, autopilot, the keyring and snapshots.

pub(super) mod autopilot;
pub(crate) mod keyring;
pub(super) mod raft;
pub(crate) mod snapshot;
pub(crate) mod status;
