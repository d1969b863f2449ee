//! The commands and flags of `holdfast bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::base::time;

/// The subcommands of `holdfast bench`.
#[derive(Clone, Debug, PartialEq, Subcommand)]
pub(crate) enum BenchCommand {
    /// Call Status.Ping in a closed loop on multiplexed streams
    Ping {
        /// Number of connections and streams.
        #[command(flatten)]
        shape: Shape,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Call Status.Ping on plain connections, one call at a time on each, so the server has nothing to batch
    Raw {
        /// Number of connections to keep open
        #[arg(long, value_name = "N", default_value_t = 64, value_parser = at_least_one)]
        connections: usize,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Alternate calls with and without the client library's check of pooled connections, and measure what the check
    /// costs
    Pool {
        /// Number of threads, each of which uses one connection at a time
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_one)]
        connections: usize,
        /// Use plain connections instead of yamux
        #[arg(long)]
        plain: bool,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Measure connection setup: connect, open one stream, ping, close
    Conn {
        /// Number of connections to set up at the same time
        #[arg(long, value_name = "N", default_value_t = 8, value_parser = at_least_one)]
        concurrency: usize,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Measure the server's memory for each idle connection, and check that the connections still work
    Idle {
        /// Number of connections to open
        #[arg(long, value_name = "N", default_value_t = 1000, value_parser = at_least_one)]
        count: usize,
        /// How far to set up each connection before it becomes idle
        #[arg(long, value_enum, default_value_t = Open::Stream)]
        open: Open,
        /// Durations of the idle phases.
        #[command(flatten)]
        waiting: Waiting,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Measure the server's memory for each blocking query, and the cost of waking the queries
    Park {
        /// Query to use: the same one on all streams, or a different one on each
        #[arg(long, value_enum, default_value_t = Query::List)]
        query: Query,
        /// Number of connections and streams.
        #[command(flatten)]
        shape: Shape,
        /// Durations of the idle phases.
        #[command(flatten)]
        waiting: Waiting,
        /// Number of writes that wake the queries, one after another
        #[arg(long, value_name = "N", default_value_t = 1)]
        wakes: usize,
        /// Do not remove the registered nodes at the end
        #[arg(long)]
        keep: bool,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Register many nodes, then send their heartbeats
    Heartbeat {
        /// Number of nodes to register
        #[arg(long, value_name = "N", default_value_t = 1000, value_parser = at_least_one)]
        nodes: usize,
        /// Number of connections and streams.
        #[command(flatten)]
        shape: Shape,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Do not remove the nodes at the end
        #[arg(long)]
        keep: bool,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Read variables in turn from the leader with Variables.Read
    Read {
        /// Number and size of the variables.
        #[command(flatten)]
        variables: Variables,
        /// Number of connections and streams.
        #[command(flatten)]
        shape: Shape,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// List all variables in each call, with Variables.List
    #[command(visible_alias = "ls")]
    List {
        /// Number and size of the variables.
        #[command(flatten)]
        variables: Variables,
        /// Number of connections and streams.
        #[command(flatten)]
        shape: Shape,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Write variables in turn with Variables.Apply; each write is on disk before it is answered
    Write {
        /// Number and size of the variables.
        #[command(flatten)]
        variables: Variables,
        /// Number of connections and streams.
        #[command(flatten)]
        shape: Shape,
        /// Duration of the measurement and its warm-up.
        #[command(flatten)]
        span: Span,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Run writers and readers while something else kills or stops the leader, and report what they observe and whether
    /// acknowledged writes were lost
    ///
    /// A stale read, or a write that was lost or applied twice, gives exit status 1.
    Failover {
        /// Number of workers and duration of the run.
        #[command(flatten)]
        workers: Workers,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Test the consistency of a cluster during failures: record every call of writers, readers, watchers and lock
    /// holders, then check that all calls fit into one order, that each write was carried out exactly once, that no
    /// watcher missed a change and that no lock had two holders
    ///
    /// Give the addresses of all servers, and a token with read, write and destroy on bench/check/*. A violation, or
    /// something that could not be checked, gives exit status 1. The command of --exec-fault finds the number of its
    /// run in HOLDFAST_FAULT.
    ///
    /// A line of --history has process, key, kind, value, call_ns, return_ns and outcome (ok, fail or unknown), and
    /// where they apply consistency, server, ttl_ns, fence, base, class, index, create_index, final, snapshot_ns and
    /// new_cluster.
    Check {
        /// The workload, or a recorded history to check.
        #[command(flatten)]
        load: CheckLoad,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
    /// Measure the server's memory for each event subscriber, and the cost of notifying subscribers of a write
    Stream {
        /// Number of connections and streams.
        #[command(flatten)]
        shape: Shape,
        /// Number of variables to write, one after another
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = at_least_one)]
        writes: usize,
        /// How long to let the server settle before its memory is measured
        #[arg(long, value_name = "TIME", default_value = "2s", value_parser = time::parse_duration)]
        settle: Duration,
        /// Options common to all benchmarks.
        #[command(flatten)]
        common: Common,
    },
}

/// Variables to load a server with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct Variables {
    /// Number of variables to create and then read, list or write
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = at_least_one)]
    pub vars: usize,
    /// Size of each variable's value
    #[arg(long, value_name = "BYTES", default_value_t = 100)]
    pub size: usize,
}

/// Number of connections and streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct Shape {
    /// Number of connections to keep open
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_one)]
    pub connections: usize,
    /// Number of streams on each connection, with one call at a time on each stream
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_one)]
    pub streams: usize,
}

/// Duration of a measurement and its warm-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct Span {
    /// How long to measure
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time::parse_duration)]
    pub duration: Duration,
    /// Stop after this many calls if that happens before the duration ends
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// How long to generate load before the measurement starts
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = time::parse_duration)]
    pub warmup: Duration,
}

/// Number of workers and duration of a run. Workers are spread over the addresses, and each stays with its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct Workers {
    /// Number of writers, each with its own variable and connection
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = at_least_one)]
    pub writers: usize,
    /// Number of readers of these variables
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub readers: usize,
    /// How long to run
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = time::parse_duration)]
    pub duration: Duration,
}

/// The workload of `bench check`, spread over the addresses, or a recorded history to check.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct CheckLoad {
    /// Number of workers and duration of the run.
    #[command(flatten)]
    pub workers: Workers,
    /// Number of lock holders; two contend for each lock
    #[arg(long, value_name = "N", default_value_t = 6)]
    pub holders: usize,
    /// TTL of the locks [default: 10s, doubled until the servers accept it]
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub lock_ttl: Option<Duration>,
    /// Number of watchers, which make blocking queries on variables and on lists
    #[arg(long, value_name = "N", default_value_t = 6)]
    pub(crate) watchers: usize,
    /// Expect snapshots to be restored during the run, and excuse the writes that they undo
    #[arg(long, value_enum, value_name = "WHERE", conflicts_with = "verify")]
    pub(crate) restores: Option<RestoreTarget>,
    /// Fail if calls fail at a server for 10s while it reports no condition; give the HTTP address for each RPC
    /// address, in the same order, or none to ask the servers
    #[arg(long, value_name = "HOST:PORT,...", num_args = 0..=1, value_delimiter = ',', conflicts_with = "verify")]
    pub health: Option<Vec<String>>,
    /// How long each worker pauses after each call
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = time::parse_duration)]
    pub pause: Duration,
    /// How the writers, readers and lock holders make calls
    #[arg(long, value_enum, default_value_t = CheckMode::Library)]
    pub mode: CheckMode,
    /// Write each call to this file, as one JSON object per line
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Run this shell command at intervals during the test
    #[arg(long, value_name = "COMMAND")]
    pub exec_fault: Option<String>,
    /// Interval between runs of the --exec-fault command
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = time::parse_duration)]
    pub every: Duration,
    /// Make no calls, but check a file that --history wrote
    #[arg(long, value_name = "FILE", conflicts_with_all = ["history", "exec_fault"])]
    pub verify: Option<PathBuf>,
}

/// The way in which the workers of `bench check` make calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CheckMode {
    /// Make one attempt at one server
    Plain,
    /// Use the client library, which retries at other servers, but never a write that may have been carried out
    Library,
    /// Use the client library with a session, in which a write is sent again until it is answered, but
    /// carried out only once
    Session,
}

/// The cluster into which snapshots are restored during `bench check`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RestoreTarget {
    /// Into the running cluster, which keeps its locks
    InPlace,
    /// Into a new cluster at the same addresses, which knows only the locks of the snapshot
    NewCluster,
}

/// Durations of the idle phases of a benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct Waiting {
    /// How long to stay idle while measuring what this costs the server
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time::parse_duration)]
    pub hold: Duration,
    /// How long to let the server settle before its memory is measured
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = time::parse_duration)]
    pub settle: Duration,
}

/// Flags of every bench.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct Common {
    /// Measure the CPU time and memory of the local server with this process id; for several ids, report the sum and
    /// each process
    #[arg(long, value_name = "PID,...", value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// Write all requests that result from one read together (the default)
    #[arg(long, overrides_with = "no_batch")]
    pub batch: bool,
    /// Write each request separately
    #[arg(long, overrides_with = "batch")]
    pub no_batch: bool,
    /// Distribute connections over this many source addresses, starting at 127.0.0.1 (servers on loopback only)
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=250))]
    pub sources: u8,
}

/// The stage to which an idle connection is set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Open {
    /// Send the first byte, 06, and open no stream
    Byte,
    /// Open one stream, make one call on it and leave it open
    Stream,
}

/// The call that blocking queries make.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Query {
    /// Node.List, the same query everywhere; a write wakes all
    List,
    /// Node.GetNode for one node, the same query everywhere; a write wakes all
    Node,
    /// Node.GetNode for a different node in each query; a write wakes one
    Nodes,
    /// Node.GetClientAllocs for a different node in each query; no write wakes any
    Allocs,
    /// Variables.Read for one variable, the same query everywhere; a write wakes all
    Var,
    /// Variables.Read for a different variable in each query; a write wakes one
    Vars,
}

/// Reads a count that may not be zero.
fn at_least_one(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) => Err("at least 1 is needed".to_owned()),
        Ok(count) => Ok(count),
        Err(error) => Err(error.to_string()),
    }
}
