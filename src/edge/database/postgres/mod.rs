//! I/O of the `postgres` engine: a lease and a log in database tables, accessed through libpq.
//!
//! libpq blocks, so each connection has its own thread: one renews the lease, one appends entries, one reads the log
//! and sends and receives notifications, and one occasionally writes a snapshot. `consensus::lease` makes the
//! decisions.

mod connect;
pub(crate) mod diagnose;
mod gate;
mod history;
mod libpq;
mod memory;
mod notify_signal;
mod schema;
mod statements;
mod table_log;
mod threads;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};

use crate::config::PostgresConfig;

use super::{Database, Member, times};
use crate::edge::sys::clock::SystemClock;
use crate::edge::sys::entropy;
use crate::edge::sys::signals::Signals;

use self::connect::warn_of_settings;
use self::gate::Gate;
use self::history::Guard;
use self::libpq::Error;
use self::memory::MemoryFiles;
use self::notify_signal::NotifySignal;
use self::statements::{Holder, Statements};
use self::table_log::TableLog;
use self::threads::Shared;

/// Interval between attempts to reach the database at startup.
const RETRY: Duration = Duration::from_secs(1);
/// Timeout of each request to the database at startup.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The systemd credential that gives the URL, where the configuration has none.
const CREDENTIAL: &str = "postgres.url";

/// Returns the database URL from the configuration or the systemd credential.
///
/// # Errors
/// Neither provides it, the credential cannot be read, or libpq is missing, without which no URL is of use.
pub(crate) fn url(config: &PostgresConfig) -> Result<String, String> {
    libpq::load()?;
    if let Some(url) = &config.url {
        return Ok(url.0.clone());
    }
    let folder = std::env::var_os("CREDENTIALS_DIRECTORY");
    let path = folder.map(|folder| PathBuf::from(folder).join(CREDENTIAL));
    let read = path.as_deref().map(std::fs::read_to_string);
    match read {
        Some(Ok(url)) => Ok(url.trim().to_owned()),
        Some(Err(error)) if error.kind() != ErrorKind::NotFound => Err(format!("the credential {CREDENTIAL}: {error}")),
        _ => Err(format!(
            "cluster.postgres.url is needed, or the systemd credential {CREDENTIAL}, since cluster.engine is \"postgres\""
        )),
    }
}

/// Loads libpq, unless it is loaded already.
pub(crate) fn load_library() -> Result<(), String> {
    libpq::load()
}

/// Connects once, and returns the checks for all later connections. A server that remembers no cluster adopts the one in
/// the database, or creates one. Any other server starts even if it refuses or cannot reach the database, so that its
/// health says why.
fn reach(
    statements: &mut Statements,
    url: &str,
    member: &Member<'_>,
    files: &Arc<MemoryFiles>,
) -> Result<Arc<Guard>, Error> {
    let guard = match (&statements.guard, member.remembered) {
        (Some(guard), _) => Arc::clone(guard),
        (None, Some(cluster_id)) => Guard::new(cluster_id.to_owned(), files),
        (None, None) => {
            let mut connection = statements.connect(url, TIMEOUT)?;
            Guard::new(statements.make_tables(&mut connection, member.cluster_id)?, files)
        }
    };
    statements.guard = Some(Arc::clone(&guard));
    match statements.connect(url, TIMEOUT) {
        Ok(mut connection) => warn_of_settings(&mut connection),
        Err(why) if guard.fault().is_some() || (member.remembered.is_some() && !why.is_permanent()) => {}
        Err(why) => return Err(why),
    }
    Ok(guard)
}

/// Connects to the database and starts the threads. A new server retries indefinitely, and returns `None` if the daemon
/// is stopped first.
///
/// # Errors
/// The database refuses permanently.
pub(in crate::edge) fn start(
    config: &PostgresConfig,
    member: &Member<'_>,
    clock: SystemClock,
    signals: &mut Signals,
) -> Result<Option<Database>, String> {
    let url = url(config)?;
    let holder = Holder {
        // Two processes with one id would both have the lease.
        client_id: entropy::uuid()?,
        replica: member.replica,
        name: member.name.to_owned(),
        address: member.address.to_owned(),
    };
    let (files, memory) = MemoryFiles::open(member.data_dir, member.has_secret)?;
    let mut statements = Statements { schema: config.schema.clone(), holder, times: times(config), guard: None };
    let mut tries: u64 = 0;
    let guard = loop {
        match reach(&mut statements, &url, member, &files) {
            Ok(guard) => break guard,
            Err(why) if why.is_permanent() => return Err(format!("the database refuses: {why}")),
            Err(why) if tries.is_multiple_of(10) => {
                warn!("waiting for the database: tryCount={tries} error=\"{why}\"");
            }
            Err(_) => {}
        }
        tries += 1;
        if signals.wait_for_stop(RETRY) {
            info!("stopped before the database was available");
            return Ok(None);
        }
    };
    let no_threads = |error| format!("the threads for the database: {error}");
    let signal = Arc::new(NotifySignal::new().map_err(no_threads)?);
    let shared = Shared { url: url.into(), statements, clock, gate: Arc::new(Gate::default()), signal };
    let cluster_id = guard.cluster_id.clone();
    let channel = threads::start(&shared, guard, memory).map_err(no_threads)?;
    let log = Box::new(TableLog::new(shared.clone()));
    let write_snapshot = Arc::new(move |meta: &_, state: &_| {
        table_log::write_snapshot(&shared, meta, state);
        Ok(())
    });
    Ok(Some(Database { cluster_id, channel, log, write_snapshot }))
}

#[cfg(test)]
mod tests;
