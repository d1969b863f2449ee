//! Asks at a terminal before a drain leaves too few servers for a leader.

use std::io::{self, IsTerminal};
use std::thread;

use crate::cli::kv::confirm;
use crate::cli::{Context, Failure, output};
use crate::wire::body::operator::OperatorHealthReply;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::status::ServerRow;
use crate::wire::methods::{self};

use super::table::{PROBE_TIME_MAX, Table, single};

/// Asks if the server to which `bound` leads is needed for the quorum. `context` is that of the whole cluster.
///
/// # Errors
/// The server does not answer, or the user declines.
pub(super) fn confirm_drain(context: &Context, bound: &Context) -> Result<(), Failure> {
    let is_attended = !context.json && context.shows_progress && io::stdin().is_terminal();
    let Some(process) = super::process(bound).filter(|process| is_attended && !process.is_relay) else { return Ok(()) };
    let Some(table) = Table::fetch(bound)? else { return Ok(()) };
    let direct = table.rows().iter().find(|row| row.address == bound.settings.address);
    let own = direct.or_else(|| single(table.rows().iter().filter(|row| row.name == process.name)));

    let request = GenericRequest { query: context.fresh_query() };
    let health: Option<OperatorHealthReply> =
        bound.client().invoke_within(methods::OperatorServerHealth, &request, PROBE_TIME_MAX).ok();
    let votes = |row: &&ServerRow| match &health {
        _ if !table.servers.voters.is_empty() => table.servers.voters.contains(&row.address),
        Some(health) => health.voters.contains(&row.id),
        None => true,
    };
    let voters: Vec<&ServerRow> = table.rows().iter().filter(votes).collect();
    let others: Vec<&ServerRow> = voters.iter().copied().filter(|row| own.is_none_or(|own| own.id != row.id)).collect();
    if own.is_some() && others.len() == voters.len() {
        return Ok(());
    }
    // Servers notice a failure only after some seconds, so each is asked itself, unless they are behind a tunnel.
    let runs = |row: &ServerRow| row.alive && (direct.is_none() || table.reach_soon(context, row).is_some());
    let running = thread::scope(|scope| {
        let probes: Vec<_> = others.iter().map(|row| scope.spawn(|| runs(row))).collect();
        probes.into_iter().filter_map(|probe| probe.join().ok()).filter(|runs| *runs).count()
    });
    let needed = health.as_ref().and_then(needed_voters).unwrap_or(voters.len() / 2 + 1);
    if own.is_some() && running >= needed {
        return Ok(());
    }
    let (name, total) = (output::clean(&process.name), voters.len());
    confirm(&format!(
        "Without {name}, {running} of {total} voting servers would run, and the quorum is {needed}: the cluster would \
         stop taking writes.\nShut down {name}?"
    ))
}

/// Returns the number of voters that the leader needs, if it can spare one. With a database, that is no majority.
fn needed_voters(health: &OperatorHealthReply) -> Option<usize> {
    let healthy = health.servers.iter().filter(|server| server.voter && server.healthy).count();
    usize::try_from(health.failure_tolerance).ok().filter(|spare| *spare > 0).map(|spare| healthy.saturating_sub(spare))
}
