//! Tests of the event loop over loopback sockets, with a test double for the server.

mod audit;
mod cluster;
mod dials;
mod double;
mod sockets;
