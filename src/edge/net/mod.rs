//! Listening and connected sockets.

pub(super) mod connections;
pub(super) mod dns_socket;
pub(super) mod gateways;
mod handshakes;
pub(super) mod interfaces;
pub(crate) mod listener;
pub(crate) mod own_address;
pub(super) mod read_batch;
pub(super) mod read_order;
pub(super) mod socket;
