//! Worker threads that do blocking or slow work for the event loop, and the inbox for their results.

pub(super) mod audit;
pub(crate) mod backup_folder;
pub(super) mod dev_start;
mod fair_queue;
pub(crate) mod file_worker;
pub(crate) mod handler_pool;
pub(crate) mod inbox;
pub(super) mod key_fetch;
pub(crate) mod keyring;
pub(crate) mod logging;
pub(crate) mod reload;
pub(super) mod resolver;
pub(crate) mod snapshot_in;
pub(crate) mod snapshot_keys;
pub(super) mod snapshot_out;
mod working_memory;
