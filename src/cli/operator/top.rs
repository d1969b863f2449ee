//! `holdfast operator top`: the heaviest clients of the last minutes.

use std::cmp::Reverse;
use std::io::Write;

use serde_json::{Value, json};

use crate::base::size;
use crate::cli::{Context, Exit, Failure, output, target};
use crate::wire::body::top::{TopRequest, TopRow};
use crate::wire::methods::{self};

type Measure = fn(&TopRow) -> u64;

const MEASURES: [(&str, Measure); 3] = [
    ("calls", |row| row.calls),
    ("bytes", |row| row.bytes_in.saturating_add(row.bytes_out)),
    ("refusals", |row| row.refusals),
];

/// Prints the first `limit` rows by each measure.
pub(super) fn run(context: &Context, out: &mut dyn Write, limit: u8) -> Result<Exit, Failure> {
    let server = target::name(context);
    let reply = context
        .client()
        .invoke(methods::HoldfastTop, &TopRequest { local: server.is_some(), query: context.query() })?;
    let rankings = MEASURES.map(|(name, measure)| {
        let mut rows: Vec<&TopRow> = reply.clients.iter().filter(|row| measure(row) > 0).collect();
        rows.sort_by_key(|row| Reverse(measure(row)));
        rows.truncate(limit.into());
        (name, rows)
    });
    if context.json {
        let missing = reply.missing.iter().map(|server| json!({ "address": server.address, "error": server.error }));
        let lists = rankings.into_iter().map(|(name, rows)| (name, rows.into_iter().map(to_json).collect::<Value>()));
        let lists = lists.chain([("missing", missing.collect())]);
        output::json(out, &lists.chain(server.map(|name| ("server", name.into()))).collect())?;
        return Ok(Exit::Done);
    }
    writeln!(out, "{}", target::labelled(context, "The heaviest clients of the last five minutes"))?;
    writeln!(out, "What a relay or agent answers or refuses itself appears only if you call it.")?;
    for server in &reply.missing {
        writeln!(out, "Without the server {}: {}", output::clean(&server.address), output::clean(&server.error))?;
    }
    for (name, rows) in rankings {
        if rows.is_empty() {
            writeln!(out, "\nNo {name}")?;
        } else {
            writeln!(out, "\nBy {name}")?;
            output::list(out, &rows, ["Address", "Token", "Method", "Calls", "In", "Out", "Refusals"], |row| {
                cells(row)
            })?;
        }
    }
    Ok(Exit::Done)
}

fn cells(row: &TopRow) -> [String; 7] {
    let address = match (row.relay.as_str(), row.claimed_address.as_str()) {
        ("", "") => row.address.clone(),
        ("", claimed) => format!("{} for {claimed} (unverified)", row.address),
        (relay, _) => format!("{} via {relay}", row.address),
    };
    let token = match row.accessor_id.as_str() {
        "" => row.token.clone(),
        id => format!("{} ({})", row.token, output::short_id(id)),
    };
    [
        output::clean(&address),
        output::or_dash(token.trim_start()),
        output::clean(&row.method),
        row.calls.to_string(),
        size::rounded(row.bytes_in),
        size::rounded(row.bytes_out),
        row.refusals.to_string(),
    ]
}

fn to_json(row: &TopRow) -> Value {
    json!({
        "address": row.address,
        "relay": row.relay,
        "claimed_address": row.claimed_address,
        "token": row.token,
        "accessor_id": row.accessor_id,
        "method": row.method,
        "calls": row.calls,
        "bytes_in": row.bytes_in,
        "bytes_out": row.bytes_out,
        "refusals": row.refusals,
    })
}
