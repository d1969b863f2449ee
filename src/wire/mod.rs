//! Encoders and decoders for every format that holdfast sends over a socket or stores on disk.
//!
//! This layer depends on neither the configuration nor any state machine.

#[cfg(feature = "core")]
pub mod archive;
pub mod body;
#[cfg(feature = "core")]
pub(crate) mod caller;
#[cfg(feature = "core")]
pub(crate) mod certificate;
pub(crate) mod chain_only;
pub mod class;
mod compat;
#[cfg(feature = "core")]
pub(crate) mod enrolment;
#[cfg(feature = "core")]
pub mod entry;
pub mod first_byte;
#[cfg(feature = "core")]
pub mod gzip;
#[cfg(feature = "core")]
pub(crate) mod hcl;
#[cfg(feature = "core")]
pub mod http;
#[cfg(feature = "core")]
pub(crate) mod join_token;
pub mod json;
pub(crate) mod methods;
pub mod msgpack;
pub mod patch;
pub mod pem;
#[cfg(feature = "core")]
pub mod proxy;
#[cfg(feature = "core")]
pub mod raft;
pub mod rpc;
pub mod streaming;
pub mod yamux;
