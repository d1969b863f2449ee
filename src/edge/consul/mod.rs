//! Reads what a Consul agent has left: its settings, and its data directory.

pub(crate) mod data_dir;
pub(in crate::edge) mod gossip_key;
pub(in crate::edge) mod server_dir;
pub(crate) mod settings;
mod template;
#[cfg(test)]
mod tests;
