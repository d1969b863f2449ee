//! Connections to servers: sockets, yamux, single calls, the connection pool and HTTP.

pub(super) mod call;
mod deadline;
#[cfg(feature = "server")]
pub(crate) mod http;
pub(super) mod link;
mod mux_link;
pub(super) mod pool;
pub(super) mod socket;
pub(super) mod tls_failure;
