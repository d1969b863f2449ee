//! The rig for tests of the real programs: a [`daemon`], a [`cluster`] of them, and clients for each protocol.
//!
//! Only [`hostile`] uses holdfast's library. The other clients have their own msgpack, yamux and HTTP, so that an error
//! in a codec cannot cancel itself out. Every wait is on a condition and has a deadline.
//!
//! A test that needs a tool or a privilege is `#[ignore]`d with that reason. If it runs and lacks one, it never returns
//! early: it panics with a message that starts with `SKIP: `, which `tests/run all` counts as a skip and names.

#![allow(dead_code, unused_imports, missing_docs)]

pub mod cli;
pub mod cluster;
pub mod consul;
pub mod daemon;
pub mod dns;
pub mod hostile;
pub mod http;
pub mod issuer;
pub mod msgpack;
pub mod nodes;
pub mod peer;
pub mod ports;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod received;
pub mod recorded;
pub mod released;
pub mod rpc;
pub mod signals;
pub mod tls;
pub mod tunnel;
pub mod wait;

use std::path::PathBuf;

pub use daemon::{Daemon, Setup};
pub use http::HttpClient;
pub use peer::Peer;
pub use ports::own_address;
pub use rpc::{Reply, RpcConn};
pub use serde_json::{Value, json};
pub use wait::{TIMEOUT, default_deadline, eventually, pause_briefly, quiet_for, require, throughout, until, within};

/// Returns the path of a program under test: in the folder `HOLDFAST_BIN` if a benchmark sets it, or from this build.
pub fn built(name: &str, of_this_build: &str) -> PathBuf {
    std::env::var_os("HOLDFAST_BIN").map_or_else(|| of_this_build.into(), |folder| PathBuf::from(folder).join(name))
}

pub fn unhex(text: &str) -> Vec<u8> {
    assert_eq!(text.len() % 2, 0, "{text}");
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
