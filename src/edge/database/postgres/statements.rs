//! The SQL statements for the lease, the log and the snapshots. Each statement is its own transaction.
//!
//! The lease is a row because an advisory lock would hold up vacuuming, vanish silently with its session, and not work
//! through connection poolers.
//!
//! **Invariant:** a statement that writes the log or a snapshot first locks the lease row against changes, and finds
//! this process and its epoch there. A takeover therefore waits for it, and no write of an old epoch can follow.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{Index, ReplicaId, Term};
use crate::consensus::lease::history::{HEAD_BYTES, Position};
use crate::consensus::lease::io::{Claim, LeaseTimes};
use crate::consensus::{LogEntry, SnapshotMeta};
use crate::edge::sys::memory_limit::check_loading;
use crate::state::State;
use crate::state::snapshot::{SnapshotError, StateReader};

use super::history::{Guard, TIMELINE_SETTING};
use super::libpq::{Connection, Error, Param};

/// Maximum number of entries, and of their bytes, read at once.
const PAGE_ENTRIES: u64 = 1000;
const PAGE_BYTES: u64 = 8 * 1024 * 1024;
/// Entries that one statement drops: the lease cannot be renewed meanwhile.
const PRUNED_AT_ONCE: u64 = 5000;
/// Bytes of one part of a snapshot.
pub(super) const PART_BYTES: usize = 1024 * 1024;
/// The names of the tables that every version has, as an SQL array.
pub(super) const TABLES: &str = "ARRAY['cluster', 'lease', 'log', 'snapshot', 'snapshot_part']";
/// Payload of the notification that the lease was released.
pub(super) const FREE: &str = "free";

/// This process's identity as a lease holder.
#[derive(Clone, Debug)]
pub(in crate::edge) struct Holder {
    /// Random ID, generated anew by each process.
    pub(in crate::edge) client_id: String,
    pub(in crate::edge) replica: ReplicaId,
    pub(in crate::edge) name: String,
    /// Advertised address of the server's RPC port.
    pub(in crate::edge) address: String,
}

/// Statements, with the schema that the tables are in.
#[derive(Clone, Debug)]
pub(in crate::edge) struct Statements {
    pub(in crate::edge) schema: String,
    pub(in crate::edge) holder: Holder,
    pub(in crate::edge) times: LeaseTimes,
    /// The checks that every connection of a server must pass. `None` in tools, which may look at any database.
    pub(in crate::edge) guard: Option<Arc<Guard>>,
}

/// Quotes an SQL identifier.
pub(in crate::edge) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A page of the log.
pub(in crate::edge) struct Page {
    pub(in crate::edge) entries: Vec<LogEntry>,
    pub(in crate::edge) is_end: bool,
    /// Whether the entry before this page is missing or differs, although the log was not pruned that far.
    pub(in crate::edge) is_replaced: bool,
    /// Whether the entry before this page is still in the log, so that the page is known to continue it.
    pub(in crate::edge) is_anchored: bool,
}

/// The result of appending entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::edge) enum Appended {
    /// All entries are in the log.
    Done,
    /// Another process holds the lease, and nothing was written.
    Fenced,
    /// Other entries have these indexes, or the preceding entry is missing: the database has lost committed data.
    Taken,
}

impl Statements {
    fn seconds(time: Duration) -> Param {
        Param::Text(format!("{:.6}", time.as_secs_f64()))
    }

    /// Returns the client-side timeout of a statement, which applies whatever the server does.
    pub(super) fn timeout(&self) -> Duration {
        self.times.duration
    }

    /// Takes or renews the lease, or reports its holder, using only the database's clock. The last epoch and expiry are
    /// also kept outside the lease row, so that deleting the row cannot cause an early takeover.
    pub(in crate::edge) fn claim(
        &self,
        connection: &mut Connection,
        takes: bool,
        timeout: Duration,
    ) -> Result<Claim, Error> {
        let s = quoted(&self.schema);
        let sql = format!(
            "WITH taken AS (\
               INSERT INTO {s}.lease AS l (client_id, expires_at, epoch, replica, name, address, heir) \
               SELECT $1::uuid, now() + $2::float8 * interval '1 second', \
                 1 + greatest((SELECT last_epoch FROM {s}.cluster), \
                              coalesce((SELECT epoch FROM {s}.log ORDER BY \"index\" DESC LIMIT 1), 0)), \
                 $3::int8, $4::text, $5::text, NULL \
               WHERE $6::bool AND (EXISTS (SELECT 1 FROM {s}.lease) OR NOT EXISTS (\
                 SELECT 1 FROM {s}.cluster WHERE held_until >= now() AND held_by <> $1::uuid)) \
               ON CONFLICT ((client_id IS NOT NULL)) DO UPDATE SET \
                 client_id = excluded.client_id, expires_at = excluded.expires_at, replica = excluded.replica, \
                 name = excluded.name, address = excluded.address, heir = NULL, \
                 epoch = CASE WHEN l.client_id = excluded.client_id AND l.expires_at >= now() THEN l.epoch \
                              ELSE greatest(l.epoch + 1, excluded.epoch) END \
               WHERE l.client_id = excluded.client_id \
                 OR l.expires_at < now() AND (l.heir IS NULL OR l.heir = excluded.replica \
                                              OR l.expires_at < now() - $7::float8 * interval '1 second') \
               RETURNING epoch), \
             noted AS (UPDATE {s}.cluster SET last_epoch = greatest(last_epoch, taken.epoch), held_by = $1::uuid, \
               held_until = now() + $2::float8 * interval '1 second' FROM taken) \
             SELECT true, epoch, 0::int8, ''::text, true, 0::int8 FROM taken \
             UNION ALL SELECT false, epoch, replica, address, expires_at >= now(), \
               (extract(epoch FROM least(greatest(expires_at, 'epoch'), '9999-01-01')) * 1000)::int8 \
             FROM {s}.lease \
             WHERE NOT EXISTS (SELECT 1 FROM taken)"
        );
        let holder = &self.holder;
        let params = [
            holder.client_id.as_str().into(),
            Statements::seconds(self.times.duration),
            holder.replica.0.into(),
            holder.name.as_str().into(),
            holder.address.as_str().into(),
            if takes { "true" } else { "false" }.into(),
            Statements::seconds(self.times.refresh * 2),
        ];
        let rows = connection.run(&sql, &params, timeout)?;
        if rows.len() == 0 {
            return Ok(Claim::Nobody);
        }
        let epoch = Term(rows.number(0, 1));
        if rows.flag(0, 0) {
            return Ok(Claim::Held(epoch));
        }
        let (replica, address, is_valid) = (ReplicaId(rows.number(0, 2)), rows.text(0, 3), rows.flag(0, 4));
        Ok(Claim::Others { epoch, replica, address, is_valid, expiry: rows.number(0, 5) })
    }

    /// Gives the lease back, if this process has it.
    pub(in crate::edge) fn release(
        &self,
        connection: &mut Connection,
        heir: Option<ReplicaId>,
        timeout: Duration,
    ) -> Result<(), Error> {
        let s = quoted(&self.schema);
        let sql = format!(
            "WITH given AS (UPDATE {s}.lease SET expires_at = now(), heir = $2::int8 \
             WHERE client_id = $1::uuid AND expires_at > now() RETURNING 1), \
             noted AS (UPDATE {s}.cluster SET held_until = now() WHERE EXISTS (SELECT 1 FROM given)) \
             SELECT pg_notify($3::text, '{FREE}')::text FROM given"
        );
        let heir = heir.map_or(Param::Null, |heir| heir.0.into());
        let params = [self.holder.client_id.as_str().into(), heir, self.schema.as_str().into()];
        connection.run(&sql, &params, timeout).map(drop)
    }

    /// Returns the CTE that locks the lease row. It yields a row only while this process holds the lease in this epoch.
    fn held(&self) -> String {
        let s = quoted(&self.schema);
        format!(
            "held AS MATERIALIZED (SELECT 1 FROM {s}.lease WHERE client_id = $1::uuid AND epoch = $2::int8 FOR SHARE)"
        )
    }

    fn fence(&self, epoch: Term) -> Vec<Param> {
        vec![self.holder.client_id.as_str().into(), epoch.0.into()]
    }

    /// Writes entries, all of one epoch. Those that are there by an earlier try are left as they are.
    pub(in crate::edge) fn append(&self, connection: &mut Connection, entries: &[LogEntry]) -> Result<Appended, Error> {
        let Some(epoch) = entries.first().map(|entry| entry.term) else { return Ok(Appended::Done) };
        let (s, held) = (quoted(&self.schema), self.held());
        let sql = format!(
            "WITH {held}, checked AS (SELECT 1 WHERE coalesce(current_setting('{TIMELINE_SETTING}', true), '') = $6::text), \
             added AS (INSERT INTO {s}.log (\"index\", epoch, kind, entry) \
             SELECT e.at, $2::int8, e.kind, e.entry FROM unnest($3::int8[], $4::int8[], $5::bytea[]) AS e(at, kind, entry) \
             WHERE EXISTS (SELECT 1 FROM checked) AND EXISTS (SELECT 1 FROM held) AND (($3::int8[])[1] = 1 OR \
               EXISTS (SELECT 1 FROM {s}.log WHERE \"index\" = ($3::int8[])[1] - 1)) \
             ON CONFLICT (\"index\") DO NOTHING RETURNING 1) \
             SELECT (SELECT count(*) FROM held), (SELECT count(*) FROM added), (SELECT count(*) FROM checked)"
        );
        let mut params = self.fence(epoch);
        params.push(Param::numbers(entries.iter().map(|entry| entry.index.0.cast_signed())));
        params.push(Param::numbers(entries.iter().map(|entry| i64::from(entry.kind))));
        params.push(Param::all_bytes(entries.iter().map(|entry| entry.data.as_slice())));
        params.push(Param::Text(self.timeline_tag()));
        let rows = connection.run(&sql, &params, self.timeout())?;
        if rows.number(0, 2) == 0 {
            return Err(Error::Unreached("the connection was opened before a standby was promoted".to_owned()));
        }
        if rows.number(0, 0) == 0 {
            return Ok(Appended::Fenced);
        }
        if rows.number(0, 1) == entries.len() as u64 {
            return Ok(Appended::Done);
        }
        let sql = format!(
            "SELECT count(*) FROM {s}.log l JOIN unnest($2::int8[], $3::bytea[]) AS e(at, entry) \
             ON l.\"index\" = e.at WHERE l.epoch = $1::int8 AND l.entry = e.entry"
        );
        let there = [params[1].clone(), params[2].clone(), params[4].clone()];
        let rows = connection.run(&sql, &there, self.timeout())?;
        Ok(if rows.number(0, 0) == entries.len() as u64 { Appended::Done } else { Appended::Taken })
    }

    /// Notifies the followers of new entries.
    pub(in crate::edge) fn notify(&self, connection: &mut Connection) -> Result<(), Error> {
        let sql = "SELECT pg_notify($1::text, '')::text";
        connection.run(sql, &[self.schema.as_str().into()], self.timeout()).map(drop)
    }

    /// Reads a page of the entries that follow the entry `last`.
    pub(in crate::edge) fn read(&self, connection: &mut Connection, last: Position) -> Result<Page, Error> {
        let (s, after) = (quoted(&self.schema), last.index);
        let sql = format!(
            "SELECT \"index\", epoch, kind::int8, entry FROM (\
               SELECT *, sum(octet_length(entry)) OVER (ORDER BY \"index\") - octet_length(entry) AS before FROM (\
                 SELECT \"index\", epoch, kind, \
                   CASE WHEN \"index\" = $1::int8 THEN substring(entry FOR {HEAD_BYTES}) ELSE entry END AS entry \
                 FROM {s}.log WHERE \"index\" >= $1::int8 ORDER BY \"index\" LIMIT {PAGE_ENTRIES}) page) sums \
             WHERE before < {PAGE_BYTES} ORDER BY \"index\""
        );
        let rows = connection.run(&sql, &[after.0.into()], self.timeout())?;
        let entry = |row| LogEntry {
            index: Index(rows.number(row, 0)),
            term: Term(rows.number(row, 1)),
            kind: u8::try_from(rows.number(row, 2)).unwrap_or(u8::MAX),
            data: rows.bytes(row, 3).to_vec(),
        };
        let mut entries: Vec<LogEntry> = (0..rows.len()).map(entry).collect();
        let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
        let is_end = (entries.len() as u64) < PAGE_ENTRIES && bytes < PAGE_BYTES;
        let next = entries.first().map(|first| Position::of(first.index, first.term, &first.data));
        let is_anchored = next.is_some_and(|next| next.index.0 == after.0.max(1));
        entries.retain(|entry| entry.index > after);
        Ok(Page { entries, is_end, is_replaced: last.is_lost(next), is_anchored })
    }

    /// Returns the metadata and the number of parts of the newest complete snapshot, if any.
    pub(in crate::edge) fn newest_snapshot(
        &self,
        connection: &mut Connection,
    ) -> Result<Option<(SnapshotMeta, u64)>, Error> {
        let s = quoted(&self.schema);
        let sql = format!("SELECT \"index\", epoch, parts, voters FROM {s}.snapshot ORDER BY \"index\" DESC LIMIT 1");
        let rows = connection.run(&sql, &[], self.timeout())?;
        let meta = || SnapshotMeta {
            index: Index(rows.number(0, 0)),
            term: Term(rows.number(0, 1)),
            voters: numbers_of(rows.bytes(0, 3)).into_iter().map(ReplicaId).collect(),
            learners: Vec::new(),
        };
        Ok((rows.len() > 0).then(|| (meta(), rows.number(0, 2))))
    }

    /// Reads a complete snapshot of `parts` parts, one part at a time. The inner error is that of its contents.
    pub(in crate::edge) fn read_snapshot(
        &self,
        connection: &mut Connection,
        index: Index,
        parts: u64,
    ) -> Result<Result<State, SnapshotError>, Error> {
        let s = quoted(&self.schema);
        let sql = format!("SELECT bytes FROM {s}.snapshot_part WHERE \"index\" = $1::int8 AND part = $2::int8");
        let mut reader = StateReader::new();
        for part in 0..parts {
            let rows = connection.run(&sql, &[index.0.into(), part.into()], self.timeout())?;
            check_loading(PART_BYTES);
            if let Err(why) = reader.take(rows.bytes(0, 0)) {
                return Ok(Err(why));
            }
        }
        Ok(reader.finish())
    }

    /// Stores one part of a snapshot. It has no effect until [`Statements::finish_snapshot`].
    pub(super) fn put_snapshot_part(
        &self,
        connection: &mut Connection,
        index: Index,
        part: u64,
        bytes: Vec<u8>,
    ) -> Result<(), Error> {
        let s = quoted(&self.schema);
        let sql = format!(
            "INSERT INTO {s}.snapshot_part VALUES ($1::int8, $2::int8, $3::bytea) \
             ON CONFLICT (\"index\", part) DO UPDATE SET bytes = excluded.bytes"
        );
        connection.run(&sql, &[index.0.into(), part.into(), Param::Bytes(bytes)], self.timeout()).map(drop)
    }

    /// Marks a snapshot as complete. Returns `false` if another process holds the lease.
    pub(super) fn finish_snapshot(
        &self,
        connection: &mut Connection,
        meta: &SnapshotMeta,
        parts: u64,
    ) -> Result<bool, Error> {
        let (s, held) = (quoted(&self.schema), self.held());
        let sql = format!(
            "WITH {held}, added AS (INSERT INTO {s}.snapshot SELECT $3::int8, $2::int8, $4::int8, $5::int8[] \
             WHERE EXISTS (SELECT 1 FROM held) ON CONFLICT (\"index\") DO NOTHING RETURNING 1) \
             SELECT count(*) FROM held"
        );
        let mut params = self.fence(meta.term);
        let voters = Param::numbers(meta.voters.iter().map(|voter| voter.0.cast_signed()));
        params.extend([meta.index.0.into(), parts.into(), voters]);
        Ok(connection.run(&sql, &params, self.timeout())?.number(0, 0) == 1)
    }

    /// Drops entries up to an index, as far as a whole snapshot holds them, and all snapshots but the newest two.
    pub(super) fn prune(&self, connection: &mut Connection, epoch: Term, up_to: Index) -> Result<(), Error> {
        let (s, held) = (quoted(&self.schema), self.held());
        let sql = format!(
            "WITH {held}, gone AS (DELETE FROM {s}.log WHERE EXISTS (SELECT 1 FROM held) AND \"index\" IN (\
               SELECT \"index\" FROM {s}.log \
               WHERE \"index\" <= least($3::int8, coalesce((SELECT max(\"index\") FROM {s}.snapshot), 0)) \
               ORDER BY \"index\" LIMIT {PRUNED_AT_ONCE}) RETURNING 1) SELECT count(*) FROM gone"
        );
        let mut params = self.fence(epoch);
        params.push(up_to.0.into());
        while connection.run(&sql, &params, self.timeout())?.number(0, 0) == PRUNED_AT_ONCE {}
        let old = format!("(SELECT \"index\" FROM {s}.snapshot ORDER BY \"index\" DESC OFFSET 2)");
        let sql = format!(
            "WITH {held}, gone AS (DELETE FROM {s}.snapshot WHERE EXISTS (SELECT 1 FROM held) AND \"index\" IN {old} \
             RETURNING 1) SELECT count(*) FROM gone"
        );
        connection.run(&sql, &self.fence(epoch), self.timeout())?;
        // Parts of snapshots that were never finished too, but for one that is being written: it is the newest of all.
        let sql = format!(
            "DELETE FROM {s}.snapshot_part WHERE \"index\" < (SELECT max(\"index\") FROM {s}.snapshot) \
             AND \"index\" NOT IN (SELECT \"index\" FROM {s}.snapshot)"
        );
        connection.run(&sql, &[], self.timeout()).map(drop)
    }
}

/// Decodes an `int8[]` from binary format.
fn numbers_of(bytes: &[u8]) -> Vec<u64> {
    let (items, _) = bytes.get(20..).unwrap_or_default().as_chunks::<12>();
    items.iter().map(|item| item[4..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))).collect()
}
