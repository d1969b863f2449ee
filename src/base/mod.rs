//! Utilities shared by all modules: time, timers, backoff, IDs, hosts and networks, randomness, checksums, collections,
//! metrics, shell quoting and text encodings.
//!
//! Nothing here reads a clock, a socket, a file or the environment.

pub(crate) mod ascii;
pub(crate) mod backoff;
pub(crate) mod bounded;
pub(crate) mod crc32c;
#[cfg(feature = "server")]
pub(crate) mod encoding;
#[cfg(feature = "server")]
pub(crate) mod health;
mod histogram;
pub(crate) mod host;
pub(crate) mod id;
pub(crate) mod metric;
#[cfg(feature = "server")]
pub(crate) mod network;
#[cfg(feature = "server")]
pub(crate) mod panics;
pub(crate) mod progress;
pub(crate) mod rng;
pub(crate) mod secret;
#[cfg(feature = "server")]
pub(crate) mod service;
#[cfg(feature = "server")]
pub(crate) mod size;
pub(crate) mod slab;
pub(crate) mod sorted;
pub(crate) mod suggest;
pub(crate) mod time;
pub(crate) mod timers;
#[cfg(feature = "server")]
pub(crate) mod unordered_map;
pub(crate) mod uuid;
pub(crate) mod words;
