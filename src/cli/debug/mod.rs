//! `holdfast operator debug`: collects diagnostic data from servers into one archive without secrets (R8.26).
//!
//! Data that cannot be collected is noted in the archive's index, and does not stop the command.

mod bundle;
mod collect;
mod host;
mod redact;

use std::io::Write;
use std::path::PathBuf;
use std::thread;

use serde_json::json;

use crate::base::time::WallTime;
use crate::cli::args::DebugArgs;
use crate::cli::output;
use crate::cli::private_file::PrivateFile;
use crate::cli::server::{rpc_address, tag};
use crate::cli::target::table::{Route, Table};
use crate::cli::{Context, Exit, Failure};
use crate::client::{self, Client, Settings};
use crate::console::log_line;
use crate::edge::sys::clock;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::status::{Member, ServerMembersResponse};
use crate::wire::methods::{self, RpcMethod};

use self::bundle::{Bundle, Content, Item};
use self::collect::{LogCapture, Target};

/// Maximum number of servers to collect from. They are queried concurrently.
const SERVERS_MAX: usize = 32;
/// Maximum length of a server's name in its folder name, because the archive format limits path lengths.
const FOLDER_CHARS_MAX: usize = 40;

/// Collects the data and writes the archive. If no server answered, the archive is still written and the exit status is
/// 3.
///
/// # Errors
/// Fails if the file cannot be written, or if `--servers` names an unknown server.
pub(crate) fn run(context: &Context, out: &mut dyn Write, args: &DebugArgs) -> Result<Exit, Failure> {
    let began = clock::wall();
    let file = args.out.clone().unwrap_or_else(|| default_name(began));
    let members = context.client().invoke(methods::StatusMembers, &GenericRequest { query: context.query() });
    let is_reached = matches!(members, Ok(_) | Err(client::Error::Answered { .. }));
    let table = is_reached.then(|| Table::fetch(context).ok().flatten()).flatten();
    let address_of = |text: &String| match table.as_ref().map(|table| table.find(text)) {
        Some(Ok(row)) => Ok(row.address.clone()),
        Some(Err(failure)) if members.is_err() => Err(failure),
        // Among the members, a name may also mean several servers, or one that has not joined yet.
        _ => Ok(text.clone()),
    };
    let wanted = args.servers.iter().map(address_of).collect::<Result<Vec<_>, _>>()?;
    let targets = match &members {
        Ok(members) => targets(members, &wanted)?,
        // The server is reachable, but refuses to list the members.
        Err(client::Error::Answered { .. }) if table.is_some() && !wanted.is_empty() => {
            at_addresses(wanted.iter().map(String::as_str))
        }
        Err(client::Error::Answered { .. }) => at_addresses(context.settings.addresses().into_iter()),
        Err(_) => Vec::new(),
    };
    let to = PrivateFile::create(&file)?;
    let mut bundle = Bundle::new(vec![context.token.clone()]);
    bundle.add(Item::new("host.json", "this machine", Ok(Content::Json(host::host_info()))));
    if let Err(error) = &members {
        bundle.add(Item::new("servers", methods::StatusMembers::NAME, Err(error.to_string())));
    }
    let listening = LogCapture { duration: args.duration, level: args.log_level.clone() };
    for item in collect_all(context, table.as_ref(), &targets, &listening) {
        bundle.add(item);
    }
    let about = json!({
        "version": env!("CARGO_PKG_VERSION"), "commit": option_env!("HOLDFAST_COMMIT").unwrap_or("unknown"),
        "began": began.rfc3339(), "ended": clock::wall().rfc3339(), "address": context.settings.address,
        "region": context.region, "log_level": args.log_level, "servers": targets.iter().map(|one| &one.rpc).collect::<Vec<_>>(),
    });
    bundle.add(Item::new("client.json", "this program", Ok(Content::Json(about))));
    let (files, missing) = bundle.counts();
    let bytes = bundle.into_archive(u64::try_from(began.unix_seconds()).unwrap_or(0)).map_err(Failure::Other)?;
    to.write_and_keep(&bytes)?;
    let names: Vec<&str> = targets.iter().map(|one| one.name.as_str()).collect();
    if context.json {
        let value = json!({
            "file": file.to_string_lossy(), "bytes": bytes.len(), "files": files, "missing": missing, "servers": names,
        });
        output::json(out, &value)?;
    } else {
        writeln!(
            out,
            "Wrote {files} files of {} servers, {} bytes, to {}",
            targets.len(),
            bytes.len(),
            file.display()
        )?;
        writeln!(out, "Servers: {}", output::or_dash(&names.join(", ")))?;
        if missing > 0 {
            writeln!(out, "{missing} parts are missing; index.json in the archive says why")?;
        }
    }
    if !is_reached && !context.json {
        log_line(&output::clean(&format!("no server has answered; {}", context.about_address())));
    }
    Ok(if targets.is_empty() { Exit::Unreachable } else { Exit::Done })
}

/// Collects from all servers and from the cluster concurrently.
fn collect_all(context: &Context, table: Option<&Table>, targets: &[Target], listening: &LogCapture) -> Vec<Item> {
    let of_server = |target: &Target| {
        let row = table.and_then(|table| Some((table, table.find(&target.rpc).ok()?)));
        match row.map(|(table, row)| table.reach(context, row, Route::Any)) {
            Some(Ok(bound)) => collect::server(&bound, &bound.client(), target, listening),
            Some(Err(why)) => vec![Item::new(&target.folder, &target.rpc, Err(why.to_string()))],
            None => {
                let client = Client::new(Settings { address: target.rpc.clone(), ..context.settings.clone() });
                collect::server(context, &client, target, listening)
            }
        }
    };
    thread::scope(|scope| {
        let requests: Vec<_> = targets.iter().map(|one| scope.spawn(|| of_server(one))).collect();
        let mut items = if targets.is_empty() { Vec::new() } else { collect::cluster(context) };
        for (one, target) in requests.into_iter().zip(targets) {
            items.extend(one.join().unwrap_or_else(|_| {
                vec![Item::new(&target.folder, &target.rpc, Err("the query ended early".to_owned()))]
            }));
        }
        items
    })
}

/// Returns the servers at these addresses, for use when the members cannot be listed.
fn at_addresses<'a>(addresses: impl Iterator<Item = &'a str>) -> Vec<Target> {
    let target = |(nth, address): (usize, &str)| Target {
        folder: format!("servers/{:02}-{}", nth + 1, folder_name(address)),
        name: address.to_owned(),
        id: String::new(),
        rpc: address.to_owned(),
        http: String::new(),
    };
    addresses.take(SERVERS_MAX).enumerate().map(target).collect()
}

/// Returns the members that `wanted` selects by name or address, or all members if it is empty.
fn targets(members: &ServerMembersResponse, wanted: &[String]) -> Result<Vec<Target>, Failure> {
    let name = |member: &Member| {
        member.name.strip_suffix(&format!(".{}", members.server_region)).unwrap_or(&member.name).to_owned()
    };
    let means =
        |one: &String, member: &Member| *one == member.name || *one == name(member) || *one == rpc_address(member);
    if let Some(unknown) = wanted.iter().find(|one| !members.members.iter().any(|member| means(one, member))) {
        let known: Vec<String> = members.members.iter().map(name).collect();
        return Err(Failure::Usage(format!("--servers {unknown:?}: no such server; there are {}", known.join(", "))));
    }
    let chosen =
        members.members.iter().filter(|member| wanted.is_empty() || wanted.iter().any(|one| means(one, member)));
    let target = |(nth, member): (usize, &Member)| Target {
        folder: format!("servers/{:02}-{}", nth + 1, folder_name(&name(member))),
        name: name(member),
        id: tag(member, "id").to_owned(),
        rpc: rpc_address(member),
        http: member.tags.get("http_addr").cloned().unwrap_or_default(),
    };
    Ok(chosen.take(SERVERS_MAX).enumerate().map(target).collect())
}

/// Turns a server's name into a safe folder name, which cannot escape its parent.
fn folder_name(name: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '-' | '_') { c } else { '_' };
    name.chars().map(plain).take(FOLDER_CHARS_MAX).collect()
}

/// Returns the default file name, which contains the start time so that later runs do not reuse it.
fn default_name(began: WallTime) -> PathBuf {
    PathBuf::from(format!("holdfast-debug-{}.tar.gz", began.basic_utc()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::msgpack::Bytes;

    #[test]
    fn servers_are_selected_by_name_or_address() {
        let member = |nth: u8| Member {
            name: format!("hf{nth}.global"),
            addr: Bytes(vec![10, 0, 0, nth]),
            tags: [("port", "4647"), ("http_addr", "10.0.0.9:4646")].map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            ..Member::default()
        };
        let members = (1..=3).map(member).collect();
        let known =
            ServerMembersResponse { server_region: "global".into(), members, ..ServerMembersResponse::default() };
        let chosen = |wanted: &[&str]| -> Vec<String> {
            let wanted: Vec<String> = wanted.iter().map(|one| (*one).to_owned()).collect();
            targets(&known, &wanted).unwrap().into_iter().map(|one| one.rpc).collect()
        };
        assert_eq!(chosen(&[]).len(), 3);
        assert_eq!(chosen(&["hf2", "10.0.0.3:4647"]), ["10.0.0.2:4647", "10.0.0.3:4647"]);
        assert_eq!(chosen(&["hf1.global"]), ["10.0.0.1:4647"]);
        assert!(matches!(targets(&known, &["hf9".to_owned()]), Err(Failure::Usage(_))));
    }

    #[test]
    fn archive_names_are_sanitized() {
        assert_eq!(folder_name("../a b/ä"), "___a_b__");
        assert_eq!(folder_name(&"x".repeat(200)).len(), FOLDER_CHARS_MAX);
        let began = WallTime::from_unix_nanos(1_795_320_306_000_000_000);
        for began in [began, WallTime::from_unix_nanos(began.unix_nanos() + 789_000_000)] {
            assert_eq!(default_name(began), PathBuf::from("holdfast-debug-20261122T040506Z.tar.gz"));
        }
    }
}
