//! Handlers for operators: status, health, Raft configuration, autopilot, the keyring and snapshots.

pub(crate) mod archive_stream;
pub(crate) mod autopilot;
pub(crate) mod carried_keys;
pub(super) mod health;
pub(crate) mod keyring;
pub(super) mod raft;
pub(crate) mod recovery_key;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(super) mod top;
