//! Encoders and decoders for every format that holdfast sends over a socket or stores on disk.
//!
//! This layer depends on neither the configuration nor any state machine.

#[cfg(feature = "server")]
pub mod archive;
pub mod body;
#[cfg(feature = "server")]
pub(crate) mod caller;
#[cfg(feature = "server")]
pub(crate) mod certificate;
pub(crate) mod chain_only;
pub mod class;
mod compat;
#[cfg(feature = "server")]
pub(crate) mod enrolment;
#[cfg(feature = "server")]
pub mod entry;
pub mod first_byte;
#[cfg(feature = "server")]
pub mod gzip;
#[cfg(feature = "server")]
pub(crate) mod hcl;
#[cfg(feature = "server")]
pub mod http;
#[cfg(feature = "server")]
pub(crate) mod join_token;
pub mod json;
pub(crate) mod methods;
pub mod msgpack;
pub mod patch;
pub mod pem;
#[cfg(feature = "server")]
pub mod proxy;
#[cfg(feature = "server")]
pub mod raft;
pub mod rpc;
pub mod streaming;
pub mod yamux;
