//! Connections to servers: sockets, yamux, single calls and the connection pool.

pub(super) mod call;
mod deadline;
pub(super) mod link;
mod mux_link;
pub(super) mod pool;
pub(super) mod socket;
pub(super) mod tls_failure;
