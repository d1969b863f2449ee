//! The data directory, crashes, snapshots and keys.

mod failed_sync;
mod files;
mod formats;
mod kills;
mod memory_filling;
mod recovery;
mod restores;
pub mod small_log;
mod sync_order;
mod torn_log;
mod wrapping_key;
