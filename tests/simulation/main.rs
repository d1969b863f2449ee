//! Seeded simulations, which check that invariants hold and that mutants (deliberate bugs) are caught.
//!
//! Without optimization a seed takes twenty times as long. So plain `cargo test` runs only a few seeds of each world,
//! and `tests/run all` runs the ignored tests on an optimized build.

// Clippy applies its settings for tests only to code under `cfg(test)`.
#![cfg(test)]
#![allow(clippy::print_stdout, clippy::print_stderr, unreachable_pub)]

#[macro_use]
mod rig;

mod batches;
mod cluster;
mod consul;
mod failed_syncs;
mod forming;
mod full_memory;
mod health;
mod keys;
mod lease;
mod lock_waiters;
mod logins;
mod many_writers;
mod mutants;
mod one_server;
mod operations;
mod relay;
mod restores;
mod scripted;
mod search;
mod second_engine;
mod services;
mod sites;
mod slow_disks;
mod slow_links;
mod small_disks;
