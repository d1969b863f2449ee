//! The RPC and HTTP ports: calls, streams, limits and hostile peers.

mod calls;
mod first_byte;
mod hostile;
mod http;
mod kept_streams;
mod limits;
mod memory_budget;
mod proxy;
mod reserved;
mod unread;
mod upstreams;
mod vanished;
mod vectors;
mod watchers;
