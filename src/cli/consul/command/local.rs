//! The subcommands that call no agent: `agent`, `keygen`, `validate` and `version`.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::api::service::catalog::member::{CONSUL_REVISION, CONSUL_VERSION};
use crate::cli::consul::check::findings;
use crate::cli::{Exit, Failure, output};
use crate::config::consul::ConsulSources;
use crate::edge::consul::settings::{ConsulSettings, Finding, Mode, Verdict};
use crate::edge::node::services_dir;
use crate::edge::sys::{child, entropy};

use super::flags::Line;
use super::{Ended, Streams, Subcommand};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    ("keygen", &[], "", keygen),
    ("validate", &["config-format= quiet"], "FILE|DIRECTORY...", validate),
    ("version", &["format="], "", version),
];

/// Replaces this process with `holdfastd agent`. A user's `PATH` often lacks the directory of that program.
pub(super) fn agent(arguments: &[OsString]) -> Ended {
    let own = env::current_exe().ok().and_then(|program| program.parent().map(Path::to_owned)).unwrap_or_default();
    let path = env::var_os("PATH").unwrap_or_default();
    let mut places = env::split_paths(&path).chain([own.join("../sbin"), own]).map(|place| place.join("holdfastd"));
    let program = places.find(|program| program.is_absolute() && program.is_file());
    let error =
        child::callers_command(program.unwrap_or_else(|| "holdfastd".into())).arg("agent").args(arguments).exec();
    Err(Failure::Other(format!("Error! holdfastd cannot be started: {error}")))
}

fn keygen(_: &Line, streams: &mut Streams<'_>) -> Ended {
    streams.done(STANDARD.encode(entropy::bytes().map_err(Failure::Other)?))
}

/// Fails for a misspelt name and for what would stop an agent or cost it a definition, and warns of the settings that have no effect.
fn validate(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let invalid = |why: String| Failure::Usage(format!("Config validation failed: {why}"));
    if line.operands.is_empty() {
        return Err(Failure::Usage("Must specify at least one config file or directory".to_owned()));
    }
    if !matches!(line.text("config-format"), "" | "hcl" | "json") {
        return Err(Failure::Usage("-config-format must be either 'hcl' or 'json'".to_owned()));
    }
    let (paths, reads_any_name) =
        (line.operands.iter().map(PathBuf::from).collect(), line.non_empty("config-format").is_some());
    let sources = ConsulSources { paths, reads_any_name, texts: Vec::new() };
    let (files, skipped) = services_dir::list_sources(&sources).map_err(invalid)?;
    if files.is_empty() && !skipped.is_empty() {
        return Err(invalid(
            "no file was read: their names must end with .hcl or .json, or give -config-format".to_owned(),
        ));
    }
    // A container cannot start with these, while a machine may not read them at all.
    let (mut all, in_container) = (findings(&files), ConsulSettings::read_all(Mode::Agent, &files).findings);
    for stop in in_container.into_iter().filter(|it| matches!(it.verdict, Verdict::Refused | Verdict::Protection)) {
        all.retain(|it| it.place != stop.place || it.verdict == Verdict::Unknown);
        all.push(stop);
    }
    let describe = |Finding { place, detail, .. }: &Finding| {
        let parts = [place.position(), place.subject.clone(), detail.clone()];
        output::clean(&Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(": "))
    };
    let is_fault = |it: &Finding| matches!(it.verdict, Verdict::Refused | Verdict::Unknown);
    let (faults, losses): (Vec<_>, Vec<_>) = all.into_iter().filter(|it| it.verdict.is_loss()).partition(is_fault);
    if !faults.is_empty() {
        return Err(invalid(Vec::from_iter(faults.iter().map(describe)).join("\n")));
    }
    if line.is_on("quiet") {
        return Ok(Exit::Done);
    }
    for path in skipped {
        writeln!(
            streams.err,
            "skipping file {}, extension must be .hcl or .json, or config format must be set",
            path.display()
        )?;
    }
    losses.iter().try_for_each(|loss| writeln!(streams.err, "{}", describe(loss)))?;
    streams.done("Configuration is valid!")
}

/// Scripts take the version from the first line, so that has the one that `agent/self` reports.
fn version(line: &Line, streams: &mut Streams<'_>) -> Ended {
    if line.wants_json()? {
        let rpc = json!({ "Default": 2, "Min": 2, "Max": 3 });
        let all = json!({ "Name": "holdfast", "Version": CONSUL_VERSION, "Revision": CONSUL_REVISION, "Prerelease": "", "RPC": rpc });
        return streams.done(format_args!("{all:#}"));
    }
    streams.done(format_args!(
        "Consul v{CONSUL_VERSION}\nRevision {CONSUL_REVISION}\nThis is holdfast, not Consul. It serves a part of the API of Consul."
    ))
}
