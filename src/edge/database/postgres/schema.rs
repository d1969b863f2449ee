//! Creates the tables, and brings those of an earlier version up to date.
//!
//! Servers of release 9a46b5d may share the tables. They refuse any `format` but 1, and insert into `snapshot` and
//! `snapshot_part` without a column list. The first five tables therefore keep their columns, and later additions are
//! recognized in the catalog.

use log::{info, warn};

use super::libpq::{Connection, Error};
use super::statements::{Statements, TABLES, quoted};

/// Version of the tables.
const FORMAT: u64 = 1;
/// Key of the advisory lock that serializes changes to the schema.
const SCHEMA_LOCK: &str = "7236270101";
/// Time for which an `ALTER TABLE` may wait, as it does during a `pg_dump`. Renewals of the lease queue behind it.
const ALTER_WAIT: &str = "200ms";

/// Returns the statements that create the tables that every version has.
fn tables(schema: &str) -> Vec<String> {
    let s = quoted(schema);
    vec![
        // One row for all that is about the cluster.
        format!(
            "CREATE TABLE IF NOT EXISTS {s}.cluster (is_only boolean PRIMARY KEY DEFAULT true CHECK (is_only), \
             format integer NOT NULL, cluster_id text NOT NULL, last_epoch bigint NOT NULL DEFAULT 0, \
             held_by uuid, held_until timestamptz)"
        ),
        format!(
            "CREATE TABLE IF NOT EXISTS {s}.lease (client_id uuid NOT NULL, expires_at timestamptz NOT NULL, \
             epoch bigint NOT NULL, replica bigint NOT NULL, name text NOT NULL, address text NOT NULL, heir bigint)"
        ),
        // A second row is impossible.
        format!("CREATE UNIQUE INDEX IF NOT EXISTS only_one_lease ON {s}.lease ((client_id IS NOT NULL))"),
        format!(
            "CREATE TABLE IF NOT EXISTS {s}.log (\"index\" bigint PRIMARY KEY, epoch bigint NOT NULL, \
             kind smallint NOT NULL, entry bytea NOT NULL)"
        ),
        format!(
            "CREATE TABLE IF NOT EXISTS {s}.snapshot (\"index\" bigint PRIMARY KEY, epoch bigint NOT NULL, \
             parts bigint NOT NULL, voters bigint[] NOT NULL)"
        ),
        format!(
            "CREATE TABLE IF NOT EXISTS {s}.snapshot_part (\"index\" bigint NOT NULL, part bigint NOT NULL, \
             bytes bytea NOT NULL, PRIMARY KEY (\"index\", part))"
        ),
    ]
}

/// The parts of the schema that a database has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Catalog {
    has_tables: bool,
    /// Whether the log and the lease have their indexes, which the restore of a dump creates after all rows.
    pub(super) is_complete: bool,
    has_history: bool,
    /// Whether the lease, which has no primary key, can be updated while it is part of a publication.
    has_replica_identity: bool,
}

impl Statements {
    /// Looks the schema up in the catalog. `to_regclass` also finds a table that is newer than the statement's snapshot,
    /// in which it would lack its indexes, so a table counts only if `pg_class` has it.
    pub(super) fn catalog(&self, connection: &mut Connection) -> Result<Catalog, Error> {
        let sql = format!(
            "WITH t AS (SELECT name, \
                          (SELECT oid FROM pg_class WHERE oid = to_regclass(quote_ident($1::text) || '.' || name)) AS id \
                        FROM unnest({TABLES} || 'history'::text) name) \
             SELECT bool_and(id IS NOT NULL OR name = 'history'), \
               bool_and(EXISTS (SELECT 1 FROM pg_index WHERE indrelid = id) OR name = 'history' AND id IS NULL), \
               bool_or(name = 'history' AND id IS NOT NULL), \
               bool_or(name = 'lease' AND EXISTS (SELECT 1 FROM pg_class WHERE oid = id AND relreplident <> 'd')) FROM t"
        );
        let rows = connection.run(&sql, &[self.schema.as_str().into()], self.timeout())?;
        Ok(Catalog {
            has_tables: rows.flag(0, 0),
            is_complete: rows.flag(0, 1),
            has_history: rows.flag(0, 2),
            has_replica_identity: rows.flag(0, 3),
        })
    }

    /// Runs statements in one transaction, which waits for other servers that change the schema.
    fn change_schema(&self, connection: &mut Connection, statements: &[String]) -> Result<(), Error> {
        let lock = format!("SELECT pg_advisory_xact_lock({SCHEMA_LOCK})");
        connection.run("BEGIN", &[], self.timeout())?;
        let done = [&lock]
            .into_iter()
            .chain(statements)
            .try_for_each(|sql| connection.run(sql, &[], self.timeout()).map(drop));
        let end = match done {
            Ok(()) => "COMMIT",
            Err(Error::Refused { .. }) => "ROLLBACK",
            Err(_) => return done,
        };
        done.and(connection.run(end, &[], self.timeout()).map(drop))
    }

    /// Creates any missing tables and returns the cluster ID: the stored one, or `cluster_id` if there is none yet. Only
    /// a server that remembers no cluster may call this.
    pub(in crate::edge) fn make_tables(&self, connection: &mut Connection, cluster_id: &str) -> Result<String, Error> {
        let (s, timeout) = (quoted(&self.schema), self.timeout());
        let catalog = self.catalog(connection)?;
        if !catalog.has_tables {
            // The owner of the schema need not be allowed to create one.
            let sql = "SELECT to_regnamespace(quote_ident($1::text)) IS NOT NULL";
            let has_schema = connection.run(sql, &[self.schema.as_str().into()], timeout)?.flag(0, 0);
            let schema = (!has_schema).then(|| format!("CREATE SCHEMA IF NOT EXISTS {s}"));
            self.change_schema(connection, &schema.into_iter().chain(tables(&self.schema)).collect::<Vec<_>>())?;
        } else if !catalog.is_complete {
            return Err(Error::Unreached(format!("the tables in the schema {s} lack indexes: is a restore running?")));
        }
        let insert = format!(
            "INSERT INTO {s}.cluster (format, cluster_id) SELECT {FORMAT}, $1::text \
             WHERE NOT EXISTS (SELECT 1 FROM {s}.cluster) ON CONFLICT DO NOTHING"
        );
        connection.run(&insert, &[cluster_id.into()], timeout)?;
        self.stored_cluster_id(connection)
    }

    /// Returns the cluster ID in the tables, or an empty string if they have none.
    pub(super) fn stored_cluster_id(&self, connection: &mut Connection) -> Result<String, Error> {
        let s = quoted(&self.schema);
        let rows = connection.run(&format!("SELECT cluster_id, format::int8 FROM {s}.cluster"), &[], self.timeout())?;
        match rows.number(0, 1) {
            format if format == FORMAT || rows.len() == 0 => Ok(rows.text(0, 0)),
            other => {
                let text = format!("the tables in the schema {s} are of format {other}, this build knows {FORMAT}");
                Err(Error::Refused { code: "format".to_owned(), text })
            }
        }
    }

    /// Adds the parts that `catalog` lacks. A replica identity that cannot be set is left to a later connection.
    pub(super) fn migrate(&self, connection: &mut Connection, catalog: Catalog) -> Result<(), Error> {
        let s = quoted(&self.schema);
        if !catalog.has_history {
            // The row says where the tables were last used, and above which index the log must continue.
            let create = format!(
                "CREATE TABLE IF NOT EXISTS {s}.history (is_only boolean PRIMARY KEY DEFAULT true CHECK (is_only), \
                 system_id bigint NOT NULL, timeline bigint NOT NULL, table_oid bigint NOT NULL, \
                 index_floor bigint NOT NULL)"
            );
            self.change_schema(connection, &[create])?;
        }
        if !catalog.has_replica_identity {
            let alter = format!("ALTER TABLE {s}.lease REPLICA IDENTITY FULL");
            match self.change_schema(connection, &[format!("SET LOCAL lock_timeout = '{ALTER_WAIT}'"), alter.clone()]) {
                Ok(()) => info!("the table of the lease has a replica identity now"),
                Err(why @ Error::Refused { .. }) => warn!(
                    "a publication of the tables would stop the cluster; as their owner, run {alter}: error=\"{why}\""
                ),
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }
}
