//! Deterministic simulation of one server or a cluster, with its clients, on one thread in virtual time. It injects
//! faults into the network, disks, clocks, processes and membership, and runs checkers on the result. Everything
//! derives from a seed, so a seed reproduces any failure.
//!
//! The simulator performs the outputs of the server and the replica in memory, as `edge` does with the kernel. It uses
//! no real clock, socket, file or thread. (R7.1 to R7.4, R7.15; models: TigerBeetle `src/vopr.zig`, FoundationDB.)
//!
//! It is always compiled, so that its tests do not depend on a feature. Its connections are in plain text, because TLS
//! uses its own randomness, which no seed reproduces.
//!
//! | Part | Modules |
//! |---|---|
//! | Main loop, shared state, parameters | [`world`], [`ground`], [`options`] |
//! | A server's host, event loop, threads and disk | [`site`], [`process`], [`writer`], [`jobs`], [`disk`] |
//! | Network, and the lease engine's database | [`network`], [`cuts`], [`database`] |
//! | Clients and their protocol | [`client`], [`transport`], [`requests`], [`variables`] |
//! | Workloads | [`workload`], [`keepers`], [`sessions`] |
//! | Fault injection and repeated scenarios | [`nemesis`], [`drills`] |
//! | Recorded requests and replies, and the reference log | [`history`], [`truth`] |
//! | Invariants during the run, and checkers after it | [`watch`], [`check`] |
//! | Mutants, which prove that the checkers can fail | [`fault`] |

pub mod check;
pub mod client;
mod cluster_harm;
pub mod cuts;
pub mod database;
pub mod disk;
pub mod drills;
pub mod errands;
pub mod fault;
pub mod ground;
mod harm;
pub mod history;
pub mod jobs;
pub mod keepers;
pub mod nemesis;
pub mod network;
mod once_harm;
pub mod options;
pub mod process;
mod relay_harm;
mod report;
pub mod requests;
mod rest;
pub mod sessions;
pub mod site;
mod sockets;
mod subscriber;
mod timeouts;
pub mod trace;
pub mod transport;
pub mod truth;
pub mod variables;
pub mod watch;
pub mod workload;
pub mod world;
pub mod writer;

pub use fault::Fault;
pub use options::Options;
pub use world::{Report, World};
