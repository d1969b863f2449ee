//! Tests of the real programs over real sockets, one server at a time: behaviour that clients see, durability across
//! crashes, and resistance to hostile peers.

// Clippy applies its settings for tests only to code under `cfg(test)`.
#![cfg(test)]
#![allow(clippy::print_stderr, unreachable_pub)]

#[path = "../rig/mod.rs"]
mod rig;

mod acl;
mod cli;
mod consul;
mod dns;
mod locks;
mod port;
#[cfg(feature = "postgres")]
mod postgres;
mod process;
mod relay;
mod services;
mod storage;
mod variables;
