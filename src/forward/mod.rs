//! Building blocks for forwarding calls to other servers: routing, connection pooling and the retry policy.
//!
//! These are pure tables and state machines. They know connections only by ID, and never interpret a method. Source:
//! Nomad `helper/pool/pool.go`, `nomad/rpc.go`. Rules: R1.57 to R1.78, R3.5 to R3.12.

mod compat;
pub(crate) mod deadline;
pub mod outbound;
pub mod pool;
pub(crate) mod preview;
pub(crate) mod reachability;
pub(crate) mod resumable;
pub mod retry;
pub(crate) mod retry_budget;
pub mod route;
pub mod servers;
mod suspects;

pub use crate::wire::patch;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use self::compat::*;
