//! Listening and connected sockets.

pub(super) mod connections;
mod handshakes;
pub(crate) mod listener;
pub(crate) mod own_address;
mod read_order;
pub(super) mod socket;
