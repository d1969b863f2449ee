//! The subcommands on the agent's own services: `services register`, `services deregister` and `maint`.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::api::http::service_bodies;
use crate::base::host::split_address;
use crate::base::secret;
use crate::base::size::TEXT_FILE_BYTES_MAX;
use crate::cli::consul::text;
use crate::cli::{Exit, Failure, input, output};
use crate::config::consul::ConsulSources;
use crate::edge::node::services_dir;

use super::agent::{Agent, FLAGS, escaped};
use super::flags::Line;
use super::{Ended, Streams, Subcommand};

const OF_SERVICE: &str = "id= name= address= port= socket= meta= tag= tagged-address= kind=";

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    ("services register", &[FLAGS, OF_SERVICE], "[FILE|DIRECTORY]...", register),
    ("services deregister", &[FLAGS, "id="], "[FILE|DIRECTORY]...", deregister),
    ("maint", &[FLAGS, "enable disable reason= service="], "", maint),
];

/// Returns the services in the files that the operands name, or `None` if `flag` takes their place.
fn of_files(line: &Line, flag: &str, streams: &mut Streams<'_>) -> Result<Option<Vec<Value>>, Failure> {
    match (line.operands.is_empty(), line.non_empty(flag)) {
        (true, Some(_)) => return Ok(None),
        (false, None) => {}
        _ => return Err(Failure::Usage(format!("Error! Give either files or -{flag}"))),
    }
    let paths = line.operands.iter().map(PathBuf::from).collect();
    let listed = services_dir::list_sources(&ConsulSources { paths, reads_any_name: false, texts: Vec::new() });
    let (files, skipped) = listed.map_err(|why| Failure::Usage(format!("Error: {why}")))?;
    for path in skipped {
        writeln!(streams.err, "skipping file {}, extension must be .hcl or .json", secret::path(&path))?;
    }
    let mut services = Vec::new();
    for file in files {
        let bodies = service_bodies(&input::text(&file, TEXT_FILE_BYTES_MAX)?);
        services.extend(bodies.map_err(|why| Failure::Usage(format!("Error: {}: {why}", secret::path(&file))))?);
    }
    Ok(Some(services))
}

fn of_flags(line: &Line) -> Result<Value, Failure> {
    let mut service = json!({
        "Kind": line.text("kind"), "ID": line.text("id"), "Name": line.text("name"), "Address": line.text("address"),
        "Port": line.number("port")?, "SocketPath": line.text("socket"), "Tags": Vec::from_iter(line.all("tag")),
        "Meta": line.pairs("meta")?,
    });
    for (tag, address) in line.pairs("tagged-address")? {
        let (host, port) =
            split_address(address).map_err(|why| Failure::Usage(format!("Invalid Tagged Address: {why}")))?;
        service["TaggedAddresses"][tag] = json!({ "Address": host.trim_matches(['[', ']']), "Port": port });
    }
    Ok(service)
}

fn register(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let agent = Agent::of(line)?;
    for service in of_files(line, "name", streams)?.map_or_else(|| of_flags(line).map(|one| vec![one]), Ok)? {
        let name = text(&service, "Name");
        let doing = format!("Error registering service {name:?}");
        agent.send(&doing, "PUT", "agent/service/register", service.to_string().as_bytes())?;
        writeln!(streams.out, "Registered service: {}", output::clean(name))?;
    }
    Ok(Exit::Done)
}

fn deregister(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let agent = Agent::of(line)?;
    for service in of_files(line, "id", streams)?.unwrap_or_else(|| vec![json!({ "ID": line.text("id") })]) {
        let id = Some(text(&service, "ID")).filter(|id| !id.is_empty()).unwrap_or(text(&service, "Name"));
        let doing = format!("Error deregistering service {id:?}");
        agent.send(&doing, "PUT", &format!("agent/service/deregister/{}", escaped(id)), &[])?;
        writeln!(streams.out, "Deregistered service: {}", output::clean(id))?;
    }
    Ok(Exit::Done)
}

fn maint(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (enables, service) = (line.is_on("enable"), line.non_empty("service"));
    let wrong = |why: &str| Err(Failure::Usage(why.to_owned()));
    let verb = match (enables, line.is_on("disable")) {
        (true, true) => return wrong("Only one of -enable or -disable may be provided"),
        (false, _) if line.non_empty("reason").is_some() => return wrong("Reason may only be provided with -enable"),
        (false, false) if service.is_some() => return wrong("Service requires either -enable or -disable"),
        (false, false) => return list_maintenances(&Agent::of(line)?, streams),
        (true, false) => "enabl",
        (false, true) => "disabl",
    };
    let (subject, route, named) = match service {
        Some(id) => ("Service", format!("service/maintenance/{}", escaped(id)), format!(" for {id:?}")),
        None => ("Node", "maintenance".to_owned(), String::new()),
    };
    let path = format!("agent/{route}?enable={enables}&reason={}", escaped(line.text("reason")));
    Agent::of(line)?.send(&format!("Error {verb}ing {} maintenance", subject.to_lowercase()), "PUT", &path, &[])?;
    streams.done(format_args!("{subject} maintenance is now {verb}ed{named}"))
}

fn list_maintenances(agent: &Agent, streams: &mut Streams<'_>) -> Ended {
    let own = agent.get("Error querying Consul agent", "agent/self")?;
    for (id, check) in agent.get("Error getting checks", "agent/checks")?.as_object().into_iter().flatten() {
        let (title, name) = match &**id {
            "_node_maintenance" => ("Node:\n  Name:  ", text(&own["Config"], "NodeName")),
            _ if id.starts_with("_service_maintenance:") => ("Service:\n  ID:    ", text(check, "ServiceID")),
            _ => continue,
        };
        writeln!(streams.out, "{title} {}\n  Reason: {}\n", output::clean(name), output::clean(text(check, "Notes")))?;
    }
    Ok(Exit::Done)
}
