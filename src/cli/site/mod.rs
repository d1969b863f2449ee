//! `holdfast site`: links this cluster to others, shows the links, and decides what the other sites may do here.

mod grant;
mod link;
mod rules;

use std::io::{self, Write};

use serde_json::{Value, json};

use crate::cli::args::SiteCommand;
use crate::cli::{Context, Exit, Failure, output};
use crate::client::{Client, Error};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::site::{SiteListResponse, SiteStub, SiteUnlinkRequest, status};
use crate::wire::methods::{self};

/// Runs a `site` subcommand.
///
/// # Errors
/// The input is wrong, a call fails, or the other site refuses the link or does not answer.
pub(in crate::cli) fn run(context: &Context, out: &mut dyn Write, command: &SiteCommand) -> Result<Exit, Failure> {
    match command {
        SiteCommand::Invite => link::invite(context, out),
        SiteCommand::Link { token: Some(token), .. } => link::accept(context, out, token),
        SiteCommand::Link { token: None, .. } => link::resume(context, out),
        SiteCommand::List => {
            // Any server answers, so that the links are shown while there is no leader.
            let links = read(&context.client(), context.query())?.links;
            if context.json {
                output::json(out, &links.iter().map(to_json).collect())?;
            } else {
                print(out, &links)?;
            }
            Ok(Exit::Done)
        }
        SiteCommand::Grant(args) => grant::run(context, out, args),
        SiteCommand::Unlink { name } => context.done(out, "Unlinked the site", name, unlink(context, name, false)?),
    }
}

/// Returns this site and its links.
///
/// # Errors
/// The call fails, as with older servers or without `operator:read`.
pub(in crate::cli) fn read(client: &Client, query: QueryOptions) -> Result<SiteListResponse, Error> {
    client.invoke(methods::SiteList, &GenericRequest { query })
}

/// Like [`read`], at the leader.
pub(in crate::cli) fn read_fresh(context: &Context) -> Result<SiteListResponse, Error> {
    read(&context.client(), context.fresh_query())
}

/// Returns the index of the write.
fn unlink(context: &Context, name: &str, only_joining: bool) -> Result<u64, Error> {
    let request = SiteUnlinkRequest { name: name.to_owned(), only_joining, write: context.write() };
    Ok(context.client().invoke(methods::SiteUnlink, &request)?.meta.index)
}

/// Whether a row is a link, and not the use of an invitation.
pub(in crate::cli) fn is_link(row: &SiteStub) -> bool {
    !matches!(row.status.as_str(), status::JOINING | status::REFUSED)
}

fn is_up(row: &SiteStub) -> bool {
    matches!(row.status.as_str(), status::UP)
}

/// Returns the milliseconds of a round trip, if the link is up.
fn round_trip_ms(row: &SiteStub) -> Option<f64> {
    is_up(row).then_some(row.round_trip as f64 / 1e6)
}

pub(in crate::cli) fn to_json(row: &SiteStub) -> Value {
    json!({
        "name": row.name, "status": row.status, "servers": row.servers, "round_trip_ms": round_trip_ms(row),
        "fault": (!row.fault.is_empty()).then_some(&row.fault), "grant": row.grant,
        "default_grant": row.is_default_grant, "wan": row.is_wan,
    })
}

/// Prints a table of links, and below it the reason for each one that is not up.
pub(in crate::cli) fn print(out: &mut dyn Write, links: &[SiteStub]) -> io::Result<()> {
    output::list(out, links, ["Site", "Status", "Round trip", "Grant", "Servers"], |row| {
        let grant = match (is_link(row), row.grant.is_empty(), row.is_default_grant) {
            (false, ..) => "",
            (true, true, _) => "everything",
            (true, false, true) => "default",
            (true, false, false) => "custom",
        };
        let round_trip = round_trip_ms(row).map(|ms| format!("{ms:.1} ms")).unwrap_or_default();
        let servers = row.servers.join(",");
        [row.name.as_str(), row.status.as_str(), round_trip.as_str(), grant, servers.as_str()].map(output::or_dash)
    })?;
    let mut faulty = links.iter().filter(|row| !row.fault.is_empty());
    faulty.try_for_each(|row| writeln!(out, "{}", output::clean(&format!("{}: {}", row.name, row.fault))))
}
