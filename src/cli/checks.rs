//! Prints checks and the conditions of agents, for `holdfast service info` and `holdfast node status`.

use std::io::{self, Write};

use serde_json::{Value, json};

use crate::base::service::CheckStatus;
use crate::cli::output;
use crate::wire::body::health::HealthCondition;
use crate::wire::body::service::HealthCheck;
use crate::wire::body::service::MAINTENANCE;
use crate::wire::entry::check::kind;

/// Prints a titled table whose first columns, with the headings `first`, say whose each item is. Prints nothing without
/// items.
fn print<'a, T: 'a, const N: usize>(
    out: &mut dyn Write,
    (title, first, others): (&str, &[&str], [&str; N]),
    items: impl Iterator<Item = (Vec<String>, &'a T)>,
    cells: impl Fn(&'a T) -> [&'a str; N],
) -> io::Result<()> {
    let mut rows = vec![first.iter().chain(&others).map(|head| (*head).to_owned()).collect()];
    rows.extend(items.map(|(mut row, item)| {
        row.extend(cells(item).map(|cell| output::or_dash(&cell.replace('\n', " "))));
        row
    }));
    if rows.len() == 1 {
        return Ok(());
    }
    writeln!(out, "\n{title}")?;
    output::table(out, &rows)
}

/// Prints checks, each after its escaped cells for the columns `first`.
pub(super) fn print_checks<'a>(
    out: &mut dyn Write,
    first: &[&str],
    checks: impl Iterator<Item = (Vec<String>, &'a HealthCheck)>,
) -> io::Result<()> {
    let layout = ("Checks", first, ["Check", "Target", "Status", "Output"]);
    print(out, layout, checks, |one| [&one.name, &one.target, shown_status(one), &one.output])
}

/// Returns the word for a check's status. A maintenance is stored as a critical check.
fn shown_status(check: &HealthCheck) -> &str {
    let is_maintenance = check.kind == kind::MAINTENANCE && check.status == CheckStatus::Critical.as_str();
    if is_maintenance { MAINTENANCE } else { &check.status }
}

/// Like [`print_checks`], for the conditions of agents.
pub(super) fn print_conditions<'a>(
    out: &mut dyn Write,
    first: &[&str],
    conditions: impl Iterator<Item = (Vec<String>, &'a HealthCondition)>,
) -> io::Result<()> {
    let layout = ("Agent conditions", first, ["Condition", "Severity", "Cause", "Remedy"]);
    print(out, layout, conditions, |one| [&one.name, &one.severity, &one.cause, &one.remedy].map(String::as_str))
}

pub(super) fn checks_json(checks: &[HealthCheck]) -> Value {
    let row = |one: &HealthCheck| {
        json!({
            "id": one.id, "name": one.name, "type": one.kind, "target": one.target, "status": one.status,
            "output": one.output, "of_node": one.is_of_node,
        })
    };
    checks.iter().map(row).collect()
}

pub(super) fn conditions_json(conditions: &[HealthCondition]) -> Value {
    let row = |one: &HealthCondition| json!({"name": one.name, "severity": one.severity, "cause": one.cause, "remedy": one.remedy});
    conditions.iter().map(row).collect()
}
