//! The daemon's I/O layer, and its only module that calls the kernel: sockets, files, threads, clocks, signals, logging
//! and the service manager. Each kind of effect has its own file.
//!
//! It makes no protocol decisions. It performs what the server state machine asks for.

mod audit;
pub mod backup_folder;
mod batching;
pub mod bootstrap_reset;
pub mod certificates;
pub mod clock;
mod cluster;
pub mod cluster_file;
mod config_json;
mod connections;
pub mod consensus_lane;
pub mod consensus_thread;
pub mod daemon;
pub mod data_dir;
pub(crate) mod database;
mod deputy;
mod dialer;
mod disk_thread;
pub mod doors;
mod engine;
pub mod entropy;
pub mod event_loop;
pub mod exit;
pub mod facts;
pub mod file_worker;
pub mod files;
pub mod format;
mod from_disk;
pub mod handler_pool;
pub mod inbox;
pub mod keyring;
mod listeners;
mod listening;
pub(crate) mod log_files;
mod log_room;
pub mod log_store;
pub mod logging;
mod members;
mod os;
pub(crate) mod own_address;
mod perform;
#[cfg(feature = "postgres")]
mod postgres;
mod process_facts;
pub mod proposals;
mod read_order;
mod receive;
pub mod recover;
mod relay;
pub mod reload;
mod resolver;
pub mod secret_file;
pub mod service_user;
mod settings;
pub mod signals;
mod snapshot_file;
pub mod snapshot_in;
mod snapshot_out;
pub mod snapshots;
mod socket;
mod successor;
mod sync_pace;
pub mod systemd;
pub mod tls_files;
pub mod tls_verdict;
mod traffic;
mod turns;

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod dial_tests;
#[cfg(test)]
mod double;
#[cfg(test)]
mod log_target_tests;
#[cfg(test)]
mod loop_tests;
#[cfg(test)]
mod tls_tests;
