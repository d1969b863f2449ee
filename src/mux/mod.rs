//! A sans-IO implementation of the yamux stream multiplexer, for both client and server. Payloads are opaque to it.
//!
//! Yamux has its own specification, so it is separate from `conn` and can be read, tested and fuzzed alone.
//!
//! Source: yamux `spec.md`, and `session.go` and `stream.go` of yamux 0.1.2 for the behaviour of Go peers.

mod compat;
pub mod deframe;
pub mod event;
pub mod keepalive;
pub mod limits;
pub mod liveness;
pub mod peer_ids;
pub mod session;
pub mod stream;
pub mod window;

#[cfg(test)]
mod tests;
