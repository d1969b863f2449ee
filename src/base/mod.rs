//! Utilities shared by all modules: time, timers, IDs, hosts and networks, randomness, checksums, collections, metrics,
//! spelling suggestions and text encodings.
//!
//! Nothing here reads a clock, a socket, a file or the environment.

pub mod bounded;
pub mod crc32c;
mod histogram;
pub mod host;
pub mod id;
#[cfg(feature = "server")]
pub(crate) mod lookup;
pub mod metric;
pub mod nearest;
pub mod network;
pub mod rng;
pub mod secret;
pub mod slab;
pub mod sorted;
pub mod text;
pub mod time;
pub mod timers;
pub(crate) mod uuid;
