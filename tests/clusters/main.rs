//! The real programs over real sockets, several servers at a time.

// Clippy applies its settings for tests only to code under `cfg(test)`.
#![cfg(test)]
#![allow(clippy::print_stderr, unreachable_pub)]

#[path = "../rig/mod.rs"]
mod rig;

mod backup;
mod bootstrap;
mod certificates;
mod clocks;
mod consul;
mod disk;
mod enrolment;
mod failover;
mod forwarding;
mod health;
mod history;
mod identity;
mod keys;
mod links;
mod members;
mod neighbours;
mod nodes;
mod operations;
mod overload;
mod relay;
mod relay_matrix;
mod relay_outages;
mod relay_trust;
mod restores;
mod service_watch;
mod session_checks;
mod sessions;
mod slow_disks;
mod space;
mod top;
mod unlisting;
