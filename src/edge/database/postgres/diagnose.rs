//! Diagnostics for operators: checks whether a server can use a database, and whether the log in it is intact.

pub(super) mod durability;

use std::time::{Duration, Instant};

use crate::base::id::{Index, ReplicaId, Term};
use crate::config::PostgresConfig;
use crate::consensus::lease::history::Position;
use crate::consensus::lease::io::MEMBERS;
use crate::edge::database::{DatabaseFinding, LogReport, times};
use crate::wire::entry::Entry;
use crate::wire::entry::server::Voters;
use crate::wire::msgpack::Msg;

use super::connect::{self, Access};
use super::libpq::{Connection, Error};
use super::statements::{Holder, Statements, TABLES};

/// Timeout of each request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Number of commits that are timed.
const COMMITS: u32 = 16;
/// Commit latency above which a warning is given: every write that is not batched with others waits this long.
const SLOW_COMMIT: Duration = Duration::from_millis(20);
/// Maximum number of log problems reported.
const FAULTS_MAX: usize = 20;

fn finding(severity: u8, what: &'static str, detail: impl Into<String>, hint: &'static str) -> DatabaseFinding {
    DatabaseFinding { severity, what, detail: detail.into(), hint }
}

/// Returns statements with an empty identity, for read-only use.
fn read_only_statements(config: &PostgresConfig) -> Statements {
    let holder =
        Holder { client_id: String::new(), replica: ReplicaId(0), name: String::new(), address: String::new() };
    Statements { schema: config.schema.clone(), holder, times: times(config), guard: None }
}

/// Checks whether a server can use the database. Changes nothing.
pub(crate) fn examine(config: &PostgresConfig) -> Vec<DatabaseFinding> {
    let url = match super::url(config) {
        Ok(url) => url,
        Err(why) => return vec![finding(3, "database", why, "")],
    };
    let (mut connection, access) = match connect::inspect(&url, TIMEOUT) {
        Ok(opened) => opened,
        // These messages include their remedy.
        Err(Error::Refused { code, text }) if code == "pooler" => return vec![finding(3, "pooler", text, "")],
        Err(Error::Refused { code, text }) if code == "url" || code == "version" => {
            return vec![finding(3, "database", text, "")];
        }
        Err(why) => {
            let hint =
                "see that the database runs, and that pg_hba.conf, the user and the password let this machine in";
            return vec![finding(3, "database", why.to_string(), hint)];
        }
    };
    let mut all = Vec::new();
    if let Err(why) = look(config, &url, &mut connection, access, &mut all) {
        all.push(finding(3, "database", why.to_string(), "ask whoever runs the database"));
    }
    all
}

/// Adds findings to `all` until a statement fails.
fn look(
    config: &PostgresConfig,
    url: &str,
    connection: &mut Connection,
    access: Access,
    all: &mut Vec<DatabaseFinding>,
) -> Result<(), Error> {
    let version = connection.run("SELECT current_setting('server_version')", &[], TIMEOUT)?.text(0, 0);
    all.push(finding(0, "database", format!("PostgreSQL {version}"), ""));
    if connect::backend(connection, TIMEOUT)? != connection.backend() {
        let hint = "keep it in session mode, with room for four connections of each server";
        all.push(finding(1, "pooler", "one in session mode is between this machine and the database", hint));
    }
    all.push(check_permissions(config, connection)?);
    if let Some(why) = access.obstacle() {
        all.push(finding(3, "role of the database", why, "list the primary among the hosts of the URL"));
        return Ok(());
    }
    all.extend(durability::examine(connection, connect::host_count(url), TIMEOUT)?);
    all.push(time_commits(connection));
    Ok(())
}

fn check_permissions(config: &PostgresConfig, connection: &mut Connection) -> Result<DatabaseFinding, Error> {
    let permissions = format!(
        "SELECT to_regnamespace(quote_ident($1::text)) IS NOT NULL, \
         CASE WHEN to_regnamespace(quote_ident($1::text)) IS NULL \
              THEN has_database_privilege(current_database(), 'CREATE') \
              ELSE has_schema_privilege($1::text, 'USAGE, CREATE') END, \
         (SELECT count(*) FROM unnest({TABLES}) name \
          WHERE to_regclass(quote_ident($1::text) || '.' || name) IS NOT NULL AND NOT (\
            has_table_privilege(quote_ident($1::text) || '.' || name, 'SELECT') AND \
            has_table_privilege(quote_ident($1::text) || '.' || name, 'INSERT') AND \
            has_table_privilege(quote_ident($1::text) || '.' || name, 'UPDATE') AND \
            has_table_privilege(quote_ident($1::text) || '.' || name, 'DELETE')))"
    );
    let permissions = connection.run(&permissions, &[config.schema.as_str().into()], TIMEOUT)?;
    let hint = "have the owner of the database run postgres.sql from the documentation's examples";
    Ok(match (permissions.flag(0, 1), permissions.number(0, 2)) {
        (_, 1..) => {
            finding(3, "rights", format!("tables in the schema {} are closed to this user", config.schema), hint)
        }
        (false, _) => finding(3, "rights", format!("no tables can be made in the schema {}", config.schema), hint),
        (true, 0) => finding(0, "rights", format!("tables in the schema {}", config.schema), ""),
    })
}

fn time_commits(connection: &mut Connection) -> DatabaseFinding {
    let mut times = Vec::new();
    for _ in 0..COMMITS {
        let began = Instant::now();
        // Writes to the log of the database, and nothing else.
        match connection.run("SELECT pg_logical_emit_message(true, 'holdfast', 'doctor')::text", &[], TIMEOUT) {
            Ok(_) => times.push(began.elapsed()),
            Err(why @ Error::Refused { .. }) => return finding(1, "commit", format!("cannot be timed: {why}"), ""),
            Err(why) => {
                return finding(3, "commit", why.to_string(), "look at the disk and at the synchronous standbys");
            }
        }
    }
    times.sort_unstable();
    let middle = times[times.len() / 2];
    let detail = format!("{:.1} ms, half of {COMMITS}", middle.as_secs_f64() * 1e3);
    match middle > SLOW_COMMIT {
        true => finding(2, "commit", detail, "each write waits for one: look at the disk and the way there"),
        false => finding(0, "commit", detail, ""),
    }
}

impl LogReport {
    fn fault(&mut self, what: String) {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(what);
        }
    }
}

/// Reads the whole log and the newest snapshot, and checks that there are no gaps, that epochs never decrease and that
/// everything decodes.
///
/// # Errors
/// The database cannot be queried.
pub(crate) fn check_log(config: &PostgresConfig, url: &str) -> Result<LogReport, String> {
    check(&read_only_statements(config), url).map_err(|why| why.to_string())
}

fn check(statements: &Statements, url: &str) -> Result<LogReport, Error> {
    let (mut connection, _) = connect::inspect(url, TIMEOUT)?;
    let mut report = LogReport::default();
    if let Some((meta, parts)) = statements.newest_snapshot(&mut connection)? {
        report.snapshot = meta.index.0;
        match statements.read_snapshot(&mut connection, meta.index, parts)? {
            Ok(state) if state.index() == meta.index => {}
            Ok(state) => report.fault(format!("the snapshot of entry {} is one of {}", meta.index, state.index())),
            Err(why) => report.fault(format!("the snapshot of entry {} cannot be read: {why}", meta.index)),
        }
    }
    let (mut after, mut epoch) = (Index(0), Term(0));
    loop {
        let page = statements.read(&mut connection, Position { index: after, epoch, sum: None })?;
        for entry in &page.entries {
            let index = entry.index;
            if report.first == 0 {
                report.first = index.0;
                if index.0 > report.snapshot + 1 {
                    report.fault(format!("the log begins at entry {index}, and no snapshot reaches up to it"));
                }
            } else if index.0 != after.0 + 1 {
                report.fault(format!("after entry {after} comes entry {index}: what was between is missing"));
            }
            if entry.term < epoch {
                report.fault(format!("entry {index} is of epoch {}, the one before of {epoch}", entry.term));
            }
            let is_readable = match entry.kind {
                MEMBERS => Voters::from_bytes(&entry.data).is_ok(),
                _ => entry.data.is_empty() || Entry::decode(&entry.data).is_ok(),
            };
            if !is_readable {
                report.fault(format!("entry {index} cannot be read"));
            }
            (after, epoch) = (index, entry.term);
        }
        if page.is_end {
            break;
        }
    }
    (report.last, report.last_epoch) = (after.0, epoch.0);
    Ok(report)
}
