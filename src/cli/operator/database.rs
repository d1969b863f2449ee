//! `holdfast operator check`: verifies the log that servers keep in a database.

use std::io::Write;

use serde_json::json;

use crate::cli::output;
use crate::cli::{Context, Exit, Failure};
use crate::config::{Config, PostgresConfig};
use crate::edge::database;
use crate::edge::workers::reload::ConfigSource;

/// Reads the database settings from a server's configuration.
fn configured(source: &ConfigSource) -> Result<PostgresConfig, Failure> {
    let config: Config = source.read().map_err(|errors| Failure::Usage(errors.join("\n")))?;
    config.postgres.ok_or_else(|| {
        Failure::Usage(format!(
            "{}: cluster.engine is not \"postgres\": the log is on the servers' disks, and each server checks it at startup",
            source.name()
        ))
    })
}

/// Verifies the log and prints a report.
///
/// # Errors
/// Fails if no database is configured, if it cannot be queried, or if the output cannot be written.
pub(crate) fn check(context: &Context, out: &mut dyn Write, source: &ConfigSource) -> Result<Exit, Failure> {
    let config = configured(source)?;
    let url = database::url(&config).map_err(Failure::Usage)?;
    let report = database::check_log(&config, &url).map_err(Failure::Lost)?;
    if context.json {
        output::json(
            out,
            &json!({
                "first": report.first,
                "last": report.last,
                "epoch": report.last_epoch,
                "snapshot": report.snapshot,
                "faults": report.faults,
            }),
        )?;
    } else {
        let snapshot =
            if report.snapshot > 0 { format!("a snapshot of entry {}, ", report.snapshot) } else { String::new() };
        writeln!(out, "{snapshot}entries {} to {}, epoch {}", report.first, report.last, report.last_epoch)?;
        for fault in &report.faults {
            writeln!(out, "fault: {fault}")?;
        }
        if report.faults.is_empty() {
            writeln!(out, "The log is intact.")?;
        }
    }
    Ok(if report.faults.is_empty() { Exit::Done } else { Exit::Failed })
}
