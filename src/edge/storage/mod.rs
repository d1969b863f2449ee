//! The data directory: its format, the Raft log, snapshots and the small files beside them.

pub(crate) mod bootstrap_reset;
pub(crate) mod cluster_file;
pub(crate) mod data_dir;
pub(super) mod direct_read;
pub(crate) mod files;
pub(crate) mod format;
pub(crate) mod log_files;
pub(crate) mod log_store;
pub(crate) mod owner;
mod prealloc;
pub(crate) mod secret_file;
pub(super) mod secret_markers;
mod snapshot_file;
pub(crate) mod snapshots;
pub(crate) mod wrapping;
