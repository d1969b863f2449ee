//! Nodes and their services.

mod nodes;
mod unlisting;
mod watch;
