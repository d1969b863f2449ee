//! Interface of the daemon and the CLI to the database that holds the lease and the log under the postgres engine. It
//! also compiles in builds without that engine.

#[cfg(feature = "postgres")]
mod postgres;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::config::PostgresConfig;
use crate::consensus::lease::io::LeaseTimes;
use crate::consensus::raft::Log;

use super::consensus::{LeaseChannel, SnapshotWriter};
use super::sys::clock::SystemClock;
use super::sys::signals::Signals;

#[cfg(feature = "postgres")]
pub(crate) use self::postgres::diagnose::{check_log, examine};
#[cfg(feature = "postgres")]
use self::postgres::start;
#[cfg(feature = "postgres")]
pub(crate) use self::postgres::{load_library, url};

/// Handles to a database that has been reached.
pub(super) struct Database {
    /// ID of the cluster whose log the database holds.
    pub(super) cluster_id: String,
    pub(super) channel: LeaseChannel,
    pub(super) log: Box<dyn Log + Send>,
    pub(super) write_snapshot: Arc<SnapshotWriter>,
}

/// A server's identity in the database.
#[cfg_attr(not(feature = "postgres"), allow(dead_code))]
pub(super) struct Member<'a> {
    pub(super) replica: ReplicaId,
    pub(super) name: &'a str,
    /// Advertised address of the server's RPC port.
    pub(super) address: &'a str,
    /// Cluster ID to store if this server is the first.
    pub(super) cluster_id: &'a str,
    /// ID of the cluster that this server has belonged to, if any. A database without it is refused.
    pub(super) remembered: Option<&'a str>,
    pub(super) data_dir: &'a Path,
    /// Whether a cluster secret is stored or configured.
    pub(super) has_secret: bool,
}

/// Waits until the database is reachable and opens it. Returns `None` if the daemon is stopped first.
///
/// # Errors
/// The database refuses permanently.
pub(super) fn open(
    config: &PostgresConfig,
    member: &Member<'_>,
    clock: SystemClock,
    signals: &mut Signals,
) -> Result<Option<Database>, String> {
    DATABASE.is_used.store(true, Ordering::Relaxed);
    start(config, member, clock, signals)
}

/// Returns the configured duration and refresh interval of the lease.
pub(super) fn times(config: &PostgresConfig) -> LeaseTimes {
    LeaseTimes { duration: config.lease_duration, refresh: config.lease_refresh }
}

/// Metrics that the database threads record.
#[derive(Debug, Default)]
pub(super) struct DatabaseMetrics {
    /// Time of the last lease renewal, in nanoseconds on the process's monotonic clock; 0 without a lease.
    pub(super) renewed: AtomicU64,
    /// Duration of the slowest write since the last reading, in nanoseconds.
    pub(super) slowest: AtomicU64,
    is_used: AtomicBool,
}

/// Metrics of this process's database. A process has at most one.
pub(super) static DATABASE: DatabaseMetrics =
    DatabaseMetrics { renewed: AtomicU64::new(0), slowest: AtomicU64::new(0), is_used: AtomicBool::new(false) };

/// Identifies the tables in which this process last claimed the lease; empty without a database. A restored dump has the
/// cluster's ID, but other tables. A promoted standby has the same.
pub(super) static TABLES_ID: Mutex<String> = Mutex::new(String::new());

impl DatabaseMetrics {
    /// Returns the age of the lease and the slowest write since the last call, or `None` without a database.
    pub(super) fn read(&self, now: Instant) -> Option<(Duration, Duration)> {
        let renewed = self.renewed.load(Ordering::Relaxed);
        let age = if renewed == 0 { Duration::ZERO } else { now.since(Instant::from_nanos(renewed)) };
        let slowest = Duration::from_nanos(self.slowest.swap(0, Ordering::Relaxed));
        self.is_used.load(Ordering::Relaxed).then_some((age, slowest))
    }
}

/// The result of one check of the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseFinding {
    /// Severity. 0: fine; 1: worth knowing; 2: will cause trouble; 3: does not work.
    pub(crate) severity: u8,
    pub(crate) what: &'static str,
    pub(crate) detail: String,
    /// Suggested remedy; may be empty.
    pub(crate) hint: &'static str,
}

/// The result of verifying the log in a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogReport {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) last_epoch: u64,
    /// The last entry of the newest snapshot; 0 for none.
    pub(crate) snapshot: u64,
    /// Problems found, one sentence each.
    pub(crate) faults: Vec<String>,
}

#[cfg(not(feature = "postgres"))]
use lacking::start;
#[cfg(not(feature = "postgres"))]
pub(crate) use lacking::{check_log, examine, load_library, url};

/// Stubs for builds without the postgres engine.
#[cfg(not(feature = "postgres"))]
mod lacking {
    use super::{Database, DatabaseFinding, LogReport, Member, PostgresConfig, Signals, SystemClock};

    const LACKS: &str = "the engine postgres is not in this build";

    pub(super) fn start(
        _: &PostgresConfig,
        _: &Member<'_>,
        _: SystemClock,
        _: &mut Signals,
    ) -> Result<Option<Database>, String> {
        Err(LACKS.to_owned())
    }

    pub(crate) fn load_library() -> Result<(), String> {
        Err(LACKS.to_owned())
    }

    pub(crate) fn url(_: &PostgresConfig) -> Result<String, String> {
        Err(LACKS.to_owned())
    }

    pub(crate) fn examine(_: &PostgresConfig) -> Vec<DatabaseFinding> {
        vec![DatabaseFinding { severity: 3, what: "database", detail: LACKS.to_owned(), hint: "" }]
    }

    pub(crate) fn check_log(_: &PostgresConfig, _: &str) -> Result<LogReport, String> {
        Err(LACKS.to_owned())
    }
}
