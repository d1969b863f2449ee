//! `holdfast operator check`: verifies the log that servers keep in a database.

use std::io::Write;
use std::path::Path;

use serde_json::json;

use crate::cli::output;
use crate::cli::{Context, Exit, Failure};
use crate::config::{Config, Overrides, PostgresConfig};
use crate::edge::workers::reload::ConfigSource;
use crate::edge::{daemon, database};

/// Reads the database settings from a server's configuration file.
fn configured(file: &Path) -> Result<PostgresConfig, Failure> {
    let source =
        ConfigSource { file: Some(file.to_owned()), overrides: Overrides::default(), host_name: daemon::host_name() };
    let config: Config = source.read().map_err(|errors| Failure::Usage(errors.join("\n")))?;
    config.postgres.ok_or_else(|| {
        Failure::Usage(format!(
            "{}: cluster.engine is not \"postgres\": the log is on the servers' own disks, and they look at it themselves",
            file.display()
        ))
    })
}

/// Verifies the log and prints a report.
///
/// # Errors
/// Fails if no database is configured, if it cannot be queried, or if the output cannot be written.
pub(crate) fn check(context: &Context, out: &mut dyn Write, file: &Path) -> Result<Exit, Failure> {
    let config = configured(file)?;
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
            writeln!(out, "The log is whole.")?;
        }
    }
    Ok(if report.faults.is_empty() { Exit::Done } else { Exit::Failed })
}
