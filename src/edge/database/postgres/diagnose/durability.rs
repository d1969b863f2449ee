//! Checks whether a confirmed write survives a crash of the database and a failover.

use std::time::Duration;

use super::super::libpq::{Connection, Error};
use super::finding;
use crate::edge::database::DatabaseFinding;

/// Reads the settings and counts the physical standbys. Any role may see that they exist, but not their state.
const SETTINGS: &str = "\
    SELECT (SELECT string_agg(name || ' = off', ', ' ORDER BY name) FROM pg_settings \
            WHERE name IN ('fsync', 'full_page_writes') AND setting = 'off'), \
      (SELECT reset_val FROM pg_settings WHERE name = 'synchronous_commit'), \
      current_setting('synchronous_standby_names'), \
      (SELECT count(*) FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) \
       WHERE a.datid IS NULL AND r.application_name NOT IN ('pg_basebackup', 'pg_receivewal'))";

/// Returns the findings about durability for a URL that lists `hosts` hosts.
pub(in crate::edge) fn examine(
    connection: &mut Connection,
    hosts: usize,
    timeout: Duration,
) -> Result<Vec<DatabaseFinding>, Error> {
    let rows = connection.run(SETTINGS, &[], timeout)?;
    let (disabled, default, names) = (rows.text(0, 0), rows.text(0, 1), rows.text(0, 2));
    let mut all = vec![match disabled.is_empty() {
        true => finding(0, "durability", "commits are on the primary's disk before they are confirmed", ""),
        false => finding(2, "durability", disabled, "switch it on: a crash may lose confirmed writes"),
    }];
    if ["off", "local", "remote_write"].contains(&default.as_str()) {
        let detail = format!("synchronous_commit = {default} is not durable enough, so servers set it to on");
        all.push(finding(1, "commit mode", detail, "their writes wait for the disk and for any synchronous standby"));
    }
    all.push(check_standbys(&names, rows.number(0, 3), hosts));
    Ok(all)
}

/// Assesses a failover from `synchronous_standby_names` and the number of connected standbys.
fn check_standbys(names: &str, standbys: u64, hosts: usize) -> DatabaseFinding {
    let awaited = awaited(names);
    let detail = format!("commits wait for {awaited} of {standbys} connected standbys");
    match awaited {
        0 if standbys == 0 && hosts < 2 => finding(0, "failover", "no standby is connected", ""),
        0 => {
            let detail = "replication is asynchronous, so a promoted standby may lack commits";
            finding(2, "failover", detail, "name the standby in synchronous_standby_names")
        }
        // The timed commits show whether these are missing, or are of a kind that is not counted.
        _ if standbys < awaited => finding(1, "failover", detail, "start the standbys in synchronous_standby_names"),
        _ if standbys > awaited => finding(1, "failover", detail, "promote only a standby that has every commit"),
        _ => finding(0, "failover", detail, ""),
    }
}

/// Returns how many standbys a commit waits for. `names` is empty, a list, or `[FIRST | ANY] COUNT (LIST)`.
fn awaited(names: &str) -> u64 {
    let count = names.split_once('(').and_then(|(head, _)| head.split_whitespace().last()?.parse().ok());
    count.unwrap_or(u64::from(!names.trim().is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failover_is_safe_only_if_commits_wait_for_every_standby() {
        for (names, standbys, hosts, severity) in [
            ("", 0, 1, 0),
            ("", 1, 1, 2),
            ("", 0, 2, 2),
            ("*", 1, 2, 0),
            ("*", 0, 1, 1),
            ("a, b", 2, 3, 1),
            ("ANY 2 (a, b)", 2, 3, 0),
            ("2(a, b)", 1, 3, 1),
        ] {
            assert_eq!(check_standbys(names, standbys, hosts).severity, severity, "{names:?} {standbys} {hosts}");
        }
    }
}
