//! A simulated host: the server process with its threads, sockets and disk.

pub(crate) mod background;
mod channels;
pub(crate) mod disk;
mod health;
pub(crate) mod jobs;
mod keys;
pub(crate) mod machine;
pub(crate) mod process;
mod sockets;
pub(crate) mod space;
mod timeouts;
pub(crate) mod writer;
