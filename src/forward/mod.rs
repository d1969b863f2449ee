//! Building blocks for forwarding calls to other servers: routing, connection pooling and the retry policy.
//!
//! These are pure tables and state machines. They know connections only by ID, and never interpret a method. Source:
//! Nomad `helper/pool/pool.go`, `nomad/rpc.go`. Rules: R1.57 to R1.78, R3.5 to R3.12.

mod checks;
pub(crate) mod deadline;
pub(crate) mod outbound;
pub(crate) mod pool;
pub(crate) mod preview;
pub(crate) mod reachability;
pub(crate) mod resumable;
pub(crate) mod retry;
pub(crate) mod retry_budget;
pub(crate) mod route;
pub(crate) mod servers;
mod suspects;

#[cfg(test)]
mod tests;
