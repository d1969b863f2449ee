//! The real programs over real sockets, several servers at a time.

// Clippy applies its settings for tests only to code under `cfg(test)`.
#![cfg(test)]
#![allow(clippy::print_stderr, unreachable_pub)]

#[path = "../rig/mod.rs"]
mod rig;

mod certificates;
mod consensus;
mod consul;
mod enrolment;
mod locks;
mod membership;
mod port;
mod relay;
mod services;
mod storage;
