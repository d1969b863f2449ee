//! A sans-IO implementation of the yamux stream multiplexer, for both client and server. Payloads are opaque to it.
//!
//! Yamux has its own specification, so it is separate from `conn` and can be read, tested and fuzzed alone.
//!
//! Source: yamux `spec.md`, and `session.go` and `stream.go` of yamux 0.1.2 for the behaviour of Go peers.

pub(crate) mod deframe;
pub(crate) mod event;
pub(crate) mod keepalive;
pub(crate) mod limits;
pub(crate) mod liveness;
pub(crate) mod peer_ids;
pub(crate) mod session;
pub(crate) mod stream;
pub(crate) mod window;

#[cfg(test)]
mod tests;
