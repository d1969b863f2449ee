//! The daemon's I/O layer, and its only module that calls the kernel: sockets, files, threads, clocks, signals, logging
//! and the service manager. Each kind of effect has its own file.
//!
//! This layer makes no protocol decisions. It performs what the server state machine asks for.
//!
//! | Folder | Contents |
//! |---|---|
//! | [`daemon`] | start-up and shutdown of a server or a relay |
//! | [`event_loop`] | the thread that owns every socket |
//! | `workers` | the handler pool and the threads for other blocking work |
//! | `consensus` | the consensus thread and its disk thread |
//! | `storage` | the data directory |
//! | `database` | PostgreSQL, for the lease engine |
//! | `node` | the node agent's identity, host information, and health checks |
//! | `consul` | the flags and files of Consul's agent |
//! | `enrolment` | the files of an enrolment, the calls that make and renew it, and a cluster's first data directory |
//! | `kubernetes` | the API server and the name of the pod in which the process runs |
//! | `net`, `tls` | sockets; certificates and keys |
//! | `sys` | clocks, randomness, signals and systemd |

pub(crate) mod consensus;
pub(crate) mod consul;
pub(crate) mod daemon;
pub(crate) mod database;
pub(crate) mod enrolment;
pub(crate) mod event_loop;
mod kubernetes;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod storage;
pub(crate) mod sys;
pub(crate) mod tls;
pub(crate) mod workers;
