//! Encoders and decoders for every format that holdfast sends over a socket or stores on disk.
//!
//! This layer depends on neither the configuration nor any state machine.

pub(crate) mod access;
#[cfg(feature = "server")]
pub(crate) mod archive;
pub mod body;
#[cfg(feature = "server")]
pub(crate) mod caller;
#[cfg(feature = "server")]
pub(crate) mod certificate;
pub mod class;
pub(crate) mod crypto;
#[cfg(feature = "server")]
pub(crate) mod enrolment;
#[cfg(feature = "server")]
pub(crate) mod entry;
#[cfg(feature = "server")]
pub(crate) mod export;
pub(crate) mod first_byte;
#[cfg(feature = "server")]
pub(crate) mod gzip;
#[cfg(feature = "server")]
pub(crate) mod hcl;
#[cfg(feature = "server")]
pub(crate) mod http;
#[cfg(feature = "server")]
pub(crate) mod join_token;
pub(crate) mod json;
pub(crate) mod methods;
pub mod msgpack;
pub(crate) mod patch;
pub(crate) mod pem;
#[cfg(feature = "server")]
pub(crate) mod proxy;
#[cfg(feature = "server")]
pub(crate) mod raft;
pub(crate) mod rpc;
pub(crate) mod streaming;
pub(crate) mod yamux;
