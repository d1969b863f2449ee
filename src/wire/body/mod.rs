//! Bodies of requests and replies, a file for each group of endpoints.

pub mod absent;
pub mod acl;
pub mod agent;
pub mod event;
pub mod health;
pub mod keyring;
#[cfg(feature = "server")]
pub(crate) mod kv;
pub mod namespace;
pub mod node;
#[cfg(feature = "server")]
pub(crate) mod node_agent;
pub mod node_call;
#[cfg(feature = "server")]
pub(crate) mod node_drain;
pub mod node_pool;
pub mod operator;
pub mod query;
#[cfg(feature = "server")]
pub(crate) mod relay;
pub mod search;
pub mod service;
pub mod session;
pub mod status;
pub mod var;
