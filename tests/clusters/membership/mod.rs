//! How servers form a cluster, join it, leave it and are upgraded.

mod bootstrap;
mod identity;
mod members;
mod operations;
mod releases;
