//! Checks that a database holds this server's history: its cluster, on no older timeline than the server knows, with
//! the entries that the server has applied. `consensus::lease::history` has the rules.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use log::{info, warn};

use crate::base::id::{Index, Term};
use crate::consensus::lease::history::{Fault, HEAD_BYTES, Position, floor_after_loss};
use crate::edge::database::TABLES_ID;
use crate::edge::sys::panics::lock;
use crate::wire::raft::Timeline;

use super::libpq::{Connection, Error, Param};
use super::memory::MemoryFiles;
use super::statements::{Statements, quoted};

/// The session setting that holds the newest timeline known when the connection passed the checks.
pub(super) const TIMELINE_SETTING: &str = "holdfast.timeline";

/// Returns whether the server is a standby, its system identifier and its timeline. The timeline is taken from the name
/// of the current WAL file, because that in `pg_control` changes only with the first checkpoint after a promotion. By
/// default every role may call these functions.
const TIMELINE: &str = "SELECT pg_is_in_recovery(), system_identifier, \
    CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END FROM pg_control_system()";
/// SQLSTATEs of a database that withholds those functions: no privilege, no such function, not supported, or not in the
/// required state.
const WITHHELD: [&str; 4] = ["42501", "42883", "0A000", "55000"];

/// The identity that a server expects of its database.
#[derive(Debug)]
pub(in crate::edge) struct Guard {
    pub(super) cluster_id: String,
    pub(super) files: Arc<MemoryFiles>,
    /// The newest timeline known.
    timeline: Mutex<Option<Timeline>>,
    /// The result of the last check.
    fault: Mutex<Option<Fault>>,
    /// Whether the database has withheld its timeline from the last new connection.
    is_blind: AtomicBool,
}

/// The result of the checks that precede a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Survey {
    Intact {
        timeline: Option<Timeline>,
        floor: u64,
    },
    /// The log has lost the replica's last entry.
    Replaced,
}

impl Guard {
    pub(super) fn new(cluster_id: String, files: &Arc<MemoryFiles>) -> Arc<Guard> {
        let (files, timeline) = (Arc::clone(files), Mutex::new(files.first_timeline));
        Arc::new(Guard { cluster_id, files, timeline, fault: Mutex::new(None), is_blind: AtomicBool::new(false) })
    }

    /// Returns the reason why the last check refused the database, if it did.
    pub(super) fn fault(&self) -> Option<Fault> {
        *lock(&self.fault)
    }

    /// Makes `timeline` the newest known, unless a newer one is. Returns the newest.
    pub(super) fn learn(&self, timeline: Timeline) -> Timeline {
        let mut known = lock(&self.timeline);
        match *known {
            Some(known) if known == timeline || timeline.is_before(known) => known,
            _ => {
                *known = Some(timeline);
                info!("the database's timeline: system={} timeline={}", timeline.system, timeline.number);
                self.files.keep_timeline(timeline);
                timeline
            }
        }
    }

    /// Checks a database by its cluster ID, its timeline, and whether its log has any entry.
    fn check(&self, cluster_id: &str, timeline: Option<Timeline>, has_log: bool) -> Result<(), Error> {
        // The last entry is never pruned, so an empty log is a table that a restore has not reached yet.
        let refusal = if cluster_id == self.cluster_id && !has_log && self.files.has_index() {
            Some((Fault::OtherCluster, "log=empty".to_owned()))
        } else if cluster_id == self.cluster_id {
            let pair = timeline.map(|found| (found.number, self.learn(found).number));
            let older = pair.filter(|(found, newest)| found < newest);
            older.map(|(found, newest)| (Fault::OldTimeline, format!("timeline={found} expected={newest}")))
        } else {
            let found = if cluster_id.is_empty() { "none" } else { cluster_id };
            Some((Fault::OtherCluster, format!("cluster_id={found} expected={}", self.cluster_id)))
        };
        *lock(&self.fault) = refusal.as_ref().map(|(fault, _)| *fault);
        // Nothing has been written, and the next connection may lead elsewhere.
        refusal.map_or(Ok(()), |(fault, detail)| Err(Error::Unreached(format!("{}: {detail}", fault.cause()))))
    }

    /// Returns the database's timeline, or `None` if it is withheld. Refuses a standby, whose log may be behind.
    fn timeline_of(
        &self,
        connection: &mut Connection,
        is_new: bool,
        timeout: Duration,
    ) -> Result<Option<Timeline>, Error> {
        let result = (is_new || !self.is_blind.load(Ordering::Relaxed)).then(|| connection.run(TIMELINE, &[], timeout));
        let rows = match result {
            Some(Err(Error::Refused { code, text })) if WITHHELD.contains(&code.as_str()) => {
                if !self.is_blind.swap(true, Ordering::Relaxed) {
                    let what = "the database withholds its timeline, so a former primary will not be recognized";
                    warn!("{what}: error={text:?}");
                }
                connection.run("SELECT pg_is_in_recovery()", &[], timeout)?
            }
            Some(rows) => rows.inspect(|_| self.is_blind.store(false, Ordering::Relaxed))?,
            None => return Ok(None),
        };
        if rows.flag(0, 0) {
            return Err(Error::Unreached("the database is a standby, which is read-only".to_owned()));
        }
        let number = u64::from_str_radix(&rows.text(0, 2), 16).ok();
        Ok(number.map(|number| Timeline { system: rows.number(0, 1), number }))
    }

    /// Checks the cluster ID, the timeline and the entry `last`. Raises the floor if the tables have been promoted or
    /// restored since they were last used, or if it is below the index `lost`.
    pub(super) fn survey(
        &self,
        statements: &Statements,
        connection: &mut Connection,
        last: Position,
        lost: u64,
        timeout: Duration,
    ) -> Result<Survey, Error> {
        let s = quoted(&statements.schema);
        let timeline = self.timeline_of(connection, false, timeout)?;
        let sql = format!(
            "SELECT c.cluster_id, c.tableoid::int8, (extract(epoch FROM clock_timestamp()) * 1000000)::int8, \
               h.system_id, h.timeline, h.table_oid, h.index_floor, l.\"index\", l.epoch, l.head, \
               EXISTS (SELECT 1 FROM {s}.log), current_database()::text \
             FROM {s}.cluster c LEFT JOIN {s}.history h ON true LEFT JOIN (\
               SELECT \"index\", epoch, substring(entry FOR {HEAD_BYTES}) AS head FROM {s}.log \
               WHERE \"index\" >= $1::int8 ORDER BY \"index\" LIMIT 1) l ON true"
        );
        let rows = connection.run(&sql, &[last.index.0.into()], timeout)?;
        self.check(&rows.text(0, 0), timeline, rows.flag(0, 10))?;
        let [table, micros, system, number, used_table, mut floor, index, epoch] =
            [1, 2, 3, 4, 5, 6, 7, 8].map(|column| rows.number(0, column));
        let next = (index > 0).then(|| Position::of(Index(index), Term(epoch), rows.bytes(0, 9)));
        let used = Timeline { system, number };
        *lock(&TABLES_ID) = format!("{} {table} {}", timeline.map_or(0, |it| it.system), rows.text(0, 11));
        // A restored dump has new tables, also within the same system.
        let has_moved = table != used_table || timeline.is_some_and(|timeline| timeline != used);
        if has_moved || lost > floor {
            let is_first_use = used_table == 0 && lost == 0;
            floor = floor.max(if is_first_use { 0 } else { floor_after_loss(micros, lost) });
            let Timeline { system, number } = timeline.unwrap_or(used);
            let sql = format!(
                "INSERT INTO {s}.history AS h (system_id, timeline, table_oid, index_floor) \
                 VALUES ($1::int8, $2::int8, $3::int8, $4::int8) ON CONFLICT (is_only) DO UPDATE SET \
                   system_id = excluded.system_id, timeline = excluded.timeline, table_oid = excluded.table_oid, \
                   index_floor = greatest(h.index_floor, excluded.index_floor)"
            );
            connection.run(&sql, &[system, number, table, floor].map(Param::from), timeout)?;
        }
        Ok(if last.is_lost(next) { Survey::Replaced } else { Survey::Intact { timeline, floor } })
    }
}

impl Statements {
    /// Returns the newest timeline known, as the text of [`TIMELINE_SETTING`].
    pub(super) fn timeline_tag(&self) -> String {
        tag(self.guard.as_ref().and_then(|guard| *lock(&guard.timeline)))
    }

    /// Checks a server's new connection. The tables are migrated only if they pass.
    pub(super) fn admit(&self, connection: &mut Connection) -> Result<(), Error> {
        self.check(connection, false)
    }

    /// Checks a connection again, and the log too. This waits while another session has locked the log.
    pub(super) fn admit_with_log(&self, connection: &mut Connection) -> Result<(), Error> {
        self.check(connection, true)
    }

    fn check(&self, connection: &mut Connection, checks_log: bool) -> Result<(), Error> {
        let Some(guard) = &self.guard else { return Ok(()) };
        let timeline = guard.timeline_of(connection, true, self.timeout())?;
        let catalog = self.catalog(connection)?;
        let cluster_id = if catalog.is_complete { self.stored_cluster_id(connection)? } else { String::new() };
        let sql = format!("SELECT EXISTS (SELECT 1 FROM {}.log)", quoted(&self.schema));
        let has_log = !checks_log || !catalog.is_complete || connection.run(&sql, &[], self.timeout())?.flag(0, 0);
        guard.check(&cluster_id, timeline, has_log)?;
        self.migrate(connection, catalog)?;
        let tag = if timeline.is_some() { tag(timeline) } else { self.timeline_tag() };
        let sql = format!("SELECT set_config('{TIMELINE_SETTING}', $1::text, false)");
        connection.run(&sql, &[Param::Text(tag)], self.timeout()).map(drop)
    }
}

fn tag(timeline: Option<Timeline>) -> String {
    timeline.map(|Timeline { system, number }| format!("{system}/{number}")).unwrap_or_default()
}
