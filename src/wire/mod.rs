//! Encoders and decoders for every format that holdfast sends over a socket or stores on disk.
//!
//! This layer depends on neither the configuration nor any state machine.

pub(crate) mod access;
#[cfg(feature = "core")]
pub(crate) mod archive;
pub mod body;
#[cfg(feature = "core")]
pub(crate) mod caller;
#[cfg(feature = "core")]
pub(crate) mod certificate;
pub mod class;
pub(crate) mod crypto;
#[cfg(feature = "core")]
pub(crate) mod enrolment;
#[cfg(feature = "core")]
pub(crate) mod entry;
#[cfg(feature = "core")]
pub(crate) mod export;
pub(crate) mod first_byte;
#[cfg(feature = "core")]
pub(crate) mod gzip;
#[cfg(feature = "core")]
pub(crate) mod hcl;
#[cfg(feature = "core")]
pub(crate) mod http;
#[cfg(feature = "core")]
pub(crate) mod join_token;
pub(crate) mod json;
pub(crate) mod methods;
pub mod msgpack;
pub(crate) mod patch;
pub(crate) mod pem;
#[cfg(feature = "core")]
pub(crate) mod proxy;
#[cfg(feature = "core")]
pub(crate) mod raft;
pub(crate) mod rpc;
pub(crate) mod streaming;
pub(crate) mod yamux;
