//! Simulated clients and their workloads.

pub(crate) mod catalog;
pub(crate) mod client;
pub(crate) mod keepers;
mod keys;
pub(crate) mod kv;
pub(crate) mod logins;
pub(crate) mod requests;
mod restorer;
pub(crate) mod services;
pub(crate) mod sessions;
pub(super) mod subscriber;
pub(crate) mod transport;
pub(crate) mod variables;
pub(crate) mod workload;
