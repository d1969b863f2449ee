//! Writes the log and the snapshots to database tables.

use std::sync::atomic::Ordering;
use std::time::Duration;

use log::{info, warn};

use crate::base::id::{Index, Term};
use crate::consensus::raft::{HardState, Log, Persist};
use crate::consensus::{AppendError, SnapshotMeta};
use crate::edge::database::DATABASE;
use crate::state::{State, snapshot};

use super::libpq::{Connection, Error};
use super::statements::{Appended, PART_BYTES};
use super::threads::Shared;

/// The log of a leader.
pub(super) struct TableLog {
    shared: Shared,
    connection: Option<Connection>,
    /// Epoch of the entries written last.
    epoch: Term,
    /// Whether an append may have committed on the primary alone, and no write has been confirmed since.
    is_in_doubt: bool,
}

impl TableLog {
    pub(super) fn new(shared: Shared) -> TableLog {
        TableLog { shared, connection: None, epoch: Term(0), is_in_doubt: false }
    }

    fn append(&mut self, what: &Persist) -> Result<Appended, Error> {
        let statements = &self.shared.statements;
        let connection = self.shared.connected(&mut self.connection, statements.times.duration / 2)?;
        self.shared.gate.pass();
        let appended = statements.append(connection, &what.entries)?;
        if self.is_in_doubt && appended == Appended::Done {
            // The entries are in the table, so a failure leaves their outcome unknown.
            statements.await_replication(connection).map_err(|why| Error::Lost(why.to_string()))?;
            self.is_in_doubt = false;
        }
        self.shared.signal.set();
        Ok(appended)
    }
}

/// Whether the SQLSTATE `code` is transient: the statement was rolled back and may be retried.
fn is_transient(code: &str) -> bool {
    // Deadlocks and conflicts; time-outs; not enough of something.
    ["40", "57014", "55P03", "53200", "53300", "53400"].iter().any(|kind| code.starts_with(kind))
}

impl Log for TableLog {
    fn persist(&mut self, what: &Persist) -> Result<(), AppendError> {
        self.epoch = what.entries.last().map_or(self.epoch, |entry| entry.term);
        let began = std::time::Instant::now();
        let appended = self.append(what);
        let took = began.elapsed();
        DATABASE.slowest.fetch_max(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        if took > Duration::from_secs(1) {
            warn!("the database was slow to write: entries={} took={took:?}", what.entries.len());
        }
        match appended {
            Ok(Appended::Done) => Ok(()),
            Ok(Appended::Fenced) => Err(AppendError::Fenced),
            Ok(Appended::Taken) => Err(AppendError::Broken(
                "the log in the database is not the one that this server has written, as after a failover to a standby that \
                 lacked its end: it begins anew with what is there"
                    .to_owned(),
            )),
            Err(Error::Refused { code, text }) if is_transient(&code) => Err(AppendError::Unsent(text)),
            Err(Error::Refused { code, text }) => {
                Err(AppendError::Refused(format!("the database refused the write: {text} (SQLSTATE {code})")))
            }
            Err(Error::Unreached(text)) => {
                self.connection = None;
                Err(AppendError::Unsent(text))
            }
            Err(Error::Lost(text)) => {
                if !self.is_in_doubt {
                    warn!("the outcome of a write is unknown, so it will be repeated: {text}");
                }
                (self.connection, self.is_in_doubt) = (None, true);
                Err(AppendError::Unknown(text))
            }
        }
    }

    fn compact(&mut self, up_to: Index) -> Result<(), String> {
        // The next compaction drops any entries that this one leaves.
        let statements = &self.shared.statements;
        if let Some(connection) = &mut self.connection
            && let Err(why) = statements.prune(connection, self.epoch, up_to)
        {
            info!("the log in the database was not pruned: {why}");
            if !matches!(why, Error::Refused { .. }) {
                self.connection = None;
            }
        }
        Ok(())
    }

    fn begin_anew(&mut self, _: HardState) -> Result<(), String> {
        Ok(())
    }
}

/// Writes a snapshot on a separate connection. A failure is only logged: the next snapshot makes up for it, and the log
/// is pruned only up to a complete one.
pub(super) fn write_snapshot(shared: &Shared, meta: &SnapshotMeta, state: &State) {
    let write = || -> Result<bool, Error> {
        let statements = &shared.statements;
        let mut connection = statements.connect(&shared.url, statements.times.duration)?;
        let (mut part, mut held) = (0, Vec::new());
        for chunk in snapshot::write(state) {
            held.extend(chunk);
            while held.len() >= PART_BYTES {
                let rest = held.split_off(PART_BYTES);
                statements.put_snapshot_part(&mut connection, meta.index, part, std::mem::replace(&mut held, rest))?;
                part += 1;
            }
        }
        statements.put_snapshot_part(&mut connection, meta.index, part, held)?;
        statements.finish_snapshot(&mut connection, meta, part + 1)
    };
    match write() {
        Ok(true) => {}
        Ok(false) => info!("snapshot not saved: another server has the lease"),
        Err(why) => {
            warn!("cannot write a snapshot to the database: index={} error={why}", meta.index)
        }
    }
}
