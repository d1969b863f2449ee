//! Deterministic simulation of one server or a cluster, with its clients, on one thread in virtual time. It injects
//! faults into the network, disks, clocks, processes and membership, and runs checkers on the result. Everything
//! derives from a seed, so a seed reproduces any failure.
//!
//! The simulator performs the outputs of the server and the replica in memory, as `edge` does with the kernel. It uses
//! no real clock, socket, file or thread. (R7.1 to R7.4, R7.15; models: TigerBeetle `src/vopr.zig`, FoundationDB.)
//!
//! The module is always compiled, so that its tests need no feature. Its connections are in plain text, because TLS
//! uses its own randomness, which no seed reproduces. Only those between sites have TLS, whose sizes are fixed.
//!
//! | Part | Modules |
//! |---|---|
//! | Main loop, shared state, parameters | [`world`], `context`, [`options`] |
//! | A server's host, event loop, threads and disk | `host` |
//! | Network, and the lease engine's database | [`network`], `partitions`, [`database`] |
//! | Clients, their protocol and their workloads | `clients` |
//! | Machines that run the node agent, and their programs | `agents` |
//! | Fault injection and repeated scenarios | [`nemesis`], `scenarios`, `bad_days`, `operations` |
//! | Clusters that form as Consul's do, servers that leave, and the replacement of all | [`forming`] |
//! | Two such clusters with their agents, on one network that reuses addresses | [`projects`] |
//! | Clusters that are linked as sites | [`sites`] |
//! | Recorded requests and replies, and the reference log | [`history`], `samples`, `oracle` |
//! | Invariants during the run, and checkers after it | `invariants`, [`check`] |
//! | Mutants, which prove that the checkers can fail | `mutants` |

mod agents;
mod bad_days;
pub(crate) mod check;
pub(crate) mod clients;
pub(crate) mod context;
pub(crate) mod database;
mod final_checks;
pub(crate) mod forming;
pub(crate) mod history;
pub(crate) mod host;
pub(crate) mod invariants;
mod key_checks;
mod login_checks;
pub(crate) mod memory;
pub(crate) mod mutants;
pub(crate) mod nemesis;
pub(crate) mod network;
mod operations;
pub(crate) mod options;
pub(crate) mod oracle;
pub(crate) mod partitions;
pub(crate) mod projects;
mod report;
mod samples;
pub(crate) mod scenarios;
pub(crate) mod sites;
mod space_checks;
pub(crate) mod trace;
pub(crate) mod uplinks;
mod watch_checks;
pub(crate) mod world;

pub use mutants::fault::Mutant;
pub use options::Options;
pub use world::{Report, World};
