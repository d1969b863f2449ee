//! Utilities shared by all modules: time, timers, backoff, IDs, hosts and networks, randomness, checksums, collections,
//! metrics, spelling suggestions and text encodings.
//!
//! Nothing here reads a clock, a socket, a file or the environment.

pub(crate) mod ascii;
pub(crate) mod backoff;
pub mod bounded;
mod compat;
pub mod crc32c;
pub(crate) mod encoding;
#[cfg(feature = "core")]
pub(crate) mod health;
mod histogram;
pub mod host;
pub mod id;
pub mod metric;
pub mod network;
#[cfg(feature = "core")]
pub(crate) mod panics;
pub(crate) mod progress;
pub mod rng;
pub mod secret;
#[cfg(feature = "core")]
pub mod service;
#[cfg(feature = "core")]
pub(crate) mod size;
pub mod slab;
pub mod sorted;
pub(crate) mod suggest;
pub mod time;
pub mod timers;
#[cfg(feature = "core")]
pub(crate) mod unordered_map;
pub(crate) mod uuid;

#[doc(hidden)]
pub use self::compat::*;
