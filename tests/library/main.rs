//! The library without a server process: recorded bytes, noise for every decoder, and what holds the source and the
//! pages to each other.

// Clippy applies its settings for tests only to code under `cfg(test)`.
#![cfg(test)]
#![allow(clippy::print_stderr, unreachable_pub)]

#[path = "../rig/mod.rs"]
mod rig;

mod conn_vectors;
mod docs;
mod docs_links;
mod docs_pages;
mod fuzz;
mod layout;
mod references;
mod released_log;
mod rules;
mod run_queue;
mod vectors;
