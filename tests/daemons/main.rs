//! Tests of the real programs over real sockets, one server at a time: behaviour that clients see, durability across
//! crashes, and resistance to hostile peers.

// Clippy applies its settings for tests only to code under `cfg(test)`.
#![cfg(test)]
#![allow(clippy::print_stderr, unreachable_pub)]

#[path = "../rig/mod.rs"]
mod rig;

mod acl;
mod agentless;
mod bench_check;
mod boot;
mod calls;
mod catalog;
mod checks;
mod cli_coordination;
mod cli_errors;
mod cli_first_hour;
mod cli_health;
mod cli_history;
mod cli_holdfast;
mod cli_items;
mod cli_lock;
mod cli_run;
mod cli_services;
mod cli_trees;
mod cli_typed;
mod client_library;
mod consul;
mod consul_acl;
mod consul_agent;
mod consul_clients;
mod consul_command;
mod consul_files;
mod consul_import;
mod consul_login;
mod consul_moved;
mod consul_shapes;
mod data_dir_format;
mod data_folder;
mod discovery;
mod first_byte;
mod first_minute;
mod hostile_port;
mod http;
mod kept_streams;
mod kill_failed_sync;
mod kill_nine;
mod kill_sync_order;
mod kill_torn_log;
mod limits;
mod listeners;
mod locks;
mod memory_budget;
mod memory_filling;
mod node_agent;
mod node_host;
mod operator;
mod options;
mod ports;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod postgres_connections;
#[cfg(feature = "postgres")]
mod postgres_history;
mod probes;
mod proxy;
mod recovery;
mod recursors;
mod regions;
mod relay_operators;
mod safe_defaults;
mod services;
mod session_checks;
mod small_log;
mod stopped_holders;
mod unread;
mod upstreams;
mod vanished;
mod variables;
mod vectors;
mod verdicts;
mod watchers;
mod wrapping_key;
mod zone;
