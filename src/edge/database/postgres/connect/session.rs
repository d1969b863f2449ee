//! Checks that a new connection is a session of its own on a supported server, and sets what the statements need.

use std::time::Duration;

use super::super::libpq::{Connection, Error};
use super::hosts::Target;

/// Oldest supported version, as in `server_version_num`. The statements use `AS MATERIALIZED`.
const VERSION_MIN: i32 = 120_000;

/// Settings for which the server, the database or the role may have other defaults, each with the first major version
/// that needs it.
const SETTINGS: [(&str, &str, i32); 20] = [
    ("transaction_timeout", "0", 17),
    ("idle_session_timeout", "0", 14),
    // A statement that waited for the lease row must see the row's new version.
    ("default_transaction_isolation", "'read committed'", 12),
    ("synchronous_commit", "on", 12),
    // A warning is the only sign of a commit that is not replicated.
    ("client_min_messages", "warning", 12),
    // Functions and operators of other schemas must not take the place of the built-in ones.
    ("search_path", "pg_catalog, pg_temp", 12),
    // A policy that applies causes an error instead of hiding rows.
    ("row_security", "off", 12),
    ("standard_conforming_strings", "on", 12),
    ("array_nulls", "on", 12),
    ("transform_null_equals", "off", 12),
    ("exit_on_error", "off", 12),
    ("DateStyle", "'ISO, YMD'", 12),
    ("IntervalStyle", "postgres", 12),
    // Unlike UTC, this name needs no time zone files on the server.
    ("TimeZone", "'GMT'", 12),
    ("default_table_access_method", "heap", 12),
    // The statements are short, and find their rows by the primary keys.
    ("jit", "off", 12),
    ("max_parallel_workers_per_gather", "0", 12),
    ("plan_cache_mode", "auto", 12),
    ("enable_indexscan", "on", 12),
    ("enable_seqscan", "on", 12),
];

/// Overrides a read-only default of the database or the role, and returns whether the server is a standby and whether
/// the session is read-only. A read-only default of the whole server stays: administrators set it to retire a primary.
const MAKE_WRITABLE: &str = "\
    SELECT pg_is_in_recovery(), \
      CASE WHEN current_setting('default_transaction_read_only') = 'off' THEN 'off' ELSE (\
        SELECT CASE WHEN source IN ('database', 'user', 'database user', 'global') \
                    THEN set_config(name, 'off', false) ELSE setting END \
        FROM pg_settings WHERE name = 'default_transaction_read_only') END";

/// Whether a session can write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::edge) enum Access {
    Writable,
    Standby,
    /// The server is no standby, but `default_transaction_read_only` is on.
    ReadOnly,
}

impl Access {
    /// Returns why the session cannot write, if that is so.
    pub(in crate::edge) fn obstacle(self) -> Option<&'static str> {
        match self {
            Access::Writable => None,
            Access::Standby => Some("a standby, which takes no writes"),
            Access::ReadOnly => Some("the database is read-only: default_transaction_read_only is on for the server"),
        }
    }
}

/// Opens a session whose statements, lock waits and idle transactions end after `limit`. A process that stalls in a
/// transaction must not lock the lease row for ever.
///
/// # Errors
/// The server cannot be reached, is too old, or is behind a pooler in transaction mode.
pub(super) fn open(target: &Target, limit: Duration) -> Result<(Connection, Access), Error> {
    let mut connection = target.dial()?;
    check_version(connection.version())?;
    // This comes first, because settings would reach the pooler's other clients.
    if shares_sessions(&mut connection, target)? {
        let text = "a connection pooler in transaction or statement mode, such as PgBouncer, is in front of the \
                    database: connect directly, or set pool_mode = session";
        return Err(Error::Refused { code: "pooler".to_owned(), text: text.to_owned() });
    }
    let limits = ["statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout"];
    let limits = limits.iter().map(|name| format!("SET {name} = {};", limit.as_millis()));
    let known = SETTINGS.iter().filter(|(_, _, since)| connection.version() >= since * 10_000);
    let script: String = limits.chain(known.map(|(name, value, _)| format!("SET {name} = {value};"))).collect();
    connection.run_script(&script, target.timeout)?;
    let rows = connection.run_script(MAKE_WRITABLE, target.timeout)?;
    let access = match (rows.bytes(0, 0), rows.bytes(0, 1)) {
        (b"t", _) => Access::Standby,
        (_, b"off") => Access::Writable,
        _ => Access::ReadOnly,
    };
    Ok((connection, access))
}

fn check_version(version: i32) -> Result<(), Error> {
    if version >= VERSION_MIN {
        return Ok(());
    }
    let text = format!("PostgreSQL {} is too old: {} or newer is needed", version / 10_000, VERSION_MIN / 10_000);
    Err(Error::Refused { code: "version".to_owned(), text })
}

/// Returns the PID of the backend that runs the connection's next transaction.
pub(in crate::edge) fn backend(connection: &mut Connection, timeout: Duration) -> Result<u64, Error> {
    // A standby refuses queries if the default is serializable.
    let sql = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SELECT pg_catalog.pg_backend_pid()";
    Ok(connection.run_script(sql, timeout)?.text(0, 0).parse().unwrap_or(0))
}

/// Whether a pooler assigns backends for each transaction. Then either a connection changes its backend, or two
/// connections use the same one.
fn shares_sessions(connection: &mut Connection, target: &Target) -> Result<bool, Error> {
    let own = backend(connection, target.timeout)?;
    // A pooler announces a PID of its own invention.
    if own == connection.backend() {
        return Ok(false);
    }
    if backend(connection, target.timeout)? != own {
        return Ok(true);
    }
    // In session mode, a full pool refuses the second connection or lets it wait.
    let other = target.dial().and_then(|mut other| backend(&mut other, target.timeout));
    Ok(other == Ok(own) || backend(connection, target.timeout)? != own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_before_12_are_refused() {
        let refused = check_version(110_022).unwrap_err();
        assert!(refused.is_permanent() && refused.to_string().starts_with("PostgreSQL 11 is too old: 12 or newer"));
        assert_eq!(check_version(120_000), Ok(()));
    }
}
