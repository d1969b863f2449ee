//! Shell completion. The shell runs the program for each word, so that names can be fetched from the servers.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::CommandFactory;
use clap_complete::Shell;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};

use crate::cli::args::{Cli, Global};
use crate::cli::{Context, Failure, follow, node, output, server, service, settings, token};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::Member;
use crate::wire::methods::{self};

/// The environment variable in which the shell passes its name when it asks for completions.
const VARIABLE: &str = "HOLDFAST_COMPLETE";
/// The programs that the completion script covers.
const PROGRAMS: [&str; 2] = ["holdfast", "holdfastd"];
/// Time limit for a call, kept short because a user is waiting at the prompt.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of names to fetch.
const NAMES_MAX: i32 = 1000;

/// The kinds of names that can be completed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Names {
    Namespaces,
    Nodes,
    Servers,
    ServerIds,
    Services,
    ServiceInstances,
    Topics,
    Variables,
}

/// If a shell wants completions for the command line of `command`, prints them and ends the process.
pub fn answer(command: fn() -> clap::Command) {
    CompleteEnv::with_factory(command).var(VARIABLE).complete();
}

/// Returns the command definition of `holdfast`, with completers that fetch names from the servers.
pub fn holdfast() -> clap::Command {
    with_names(Cli::command(), "")
}

/// Writes the script that makes a shell complete both programs.
pub(super) fn write_script(out: &mut dyn Write, shell: Shell) -> Result<(), Failure> {
    let name = shell.to_string();
    let shells = Shells::builtins();
    let script = shells.completer(&name).ok_or_else(|| Failure::Usage(format!("{name} has no completions")))?;
    if shell == Shell::Zsh {
        writeln!(out, "#compdef {}", PROGRAMS.join(" "))?;
    }
    for program in PROGRAMS {
        script.write_registration(VARIABLE, program, program, program, &mut &mut *out)?;
    }
    if shell == Shell::Zsh {
        // A file of $fpath is read at the first completion, and answers that one too.
        writeln!(out, "[ \"$funcstack[1]\" != _{} ] || _clap_dynamic_completer_$service \"$@\"", PROGRAMS[0])?;
    }
    Ok(())
}

fn with_names(command: clap::Command, path: &str) -> clap::Command {
    let of_args = command.mut_args(|arg| match names_of(path, arg.get_id().as_str()) {
        Some(names) => arg.add(ArgValueCompleter::new(move |word: &OsStr| candidates(names, word))),
        None => arg,
    });
    of_args.mut_subcommands(|sub| {
        let path = format!("{path} {}", sub.get_name());
        with_names(sub, path.trim_start())
    })
}

/// Returns the kind of name that `argument` of `command` takes, if it can be completed.
fn names_of(command: &str, argument: &str) -> Option<Names> {
    match (command, argument) {
        (_, "namespace") | ("namespace status" | "namespace apply" | "namespace delete", "name") => {
            Some(Names::Namespaces)
        }
        ("node status", "id") | (_, "node") => Some(Names::Nodes),
        ("service list", "prefix") | (_, "service") => Some(Names::Services),
        ("service delete", "instance") => Some(Names::ServiceInstances),
        // These have an address or a flag of that name.
        ("operator relay move" | "join-token" | "tls cert", "server") => None,
        (_, "server") | ("operator debug", "servers") => Some(Names::Servers),
        ("operator raft remove-peer" | "operator raft transfer-leadership", "id") => Some(Names::ServerIds),
        ("events", "topic") => Some(Names::Topics),
        (command, "path" | "paths" | "prefix") if command.starts_with("var ") => Some(Names::Variables),
        _ => None,
    }
}

/// Returns the names that begin with `word`. The list is empty if no server answers, because a shell shows no errors.
fn candidates(names: Names, word: &OsStr) -> Vec<CompletionCandidate> {
    let Some(word) = word.to_str() else { return Vec::new() };
    let line: Vec<String> = std::env::args().skip_while(|word| word != "--").collect();
    context(&line).and_then(|context| known(&context, names, word, &line)).unwrap_or_default()
}

/// Returns the value of `flag` on the command line.
fn value<'a>(line: &'a [String], flag: &str) -> Option<&'a str> {
    line.iter().enumerate().find_map(|(nth, word)| match word.strip_prefix(flag)? {
        "" => line.get(nth + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    })
}

fn context(line: &[String]) -> Result<Context, Failure> {
    let text = |flag| value(line, flag).map(str::to_owned);
    let file = |flag| value(line, flag).map(PathBuf::from);
    let global = Global {
        address: text("--address"),
        region: text("--region"),
        ca_file: file("--ca-file"),
        cert_file: file("--cert-file"),
        key_file: file("--key-file"),
        tls_server_name: text("--tls-server-name"),
        // Standard input is the terminal.
        token_file: file("--token-file").filter(|file| file.as_os_str() != "-"),
        timeout: CALL_TIMEOUT,
        json: false,
    };
    let mut context = Context {
        settings: settings(&global)?,
        token: token(global.token_file.as_deref())?,
        region: global.region_or_default().to_owned(),
        json: false,
        allows_stale: false,
        interactive: None,
        has_profile: false,
        enrolment_dir: None,
        address_origin: String::new(),
        is_terminal: false,
        shows_progress: false,
    };
    if !super::profile_use::apply_or_machine(&global, &mut context)? && global.region.is_none() {
        super::region::use_servers(&global, &mut context)?;
    }
    Ok(context)
}

fn known(context: &Context, names: Names, word: &str, line: &[String]) -> Result<Vec<CompletionCandidate>, Failure> {
    let client = context.client();
    let namespace = value(line, "--namespace").unwrap_or("default");
    let query = QueryOptions { prefix: word.to_owned(), per_page: NAMES_MAX, ..context.query() };
    let described = |name: &str, what: &str| CompletionCandidate::new(name).help(Some(output::clean(what).into()));
    let mut all: Vec<CompletionCandidate> = match names {
        Names::Topics => follow::PUBLISHED_TOPICS.iter().map(CompletionCandidate::new).collect(),
        Names::Namespaces => {
            let reply = client.invoke(methods::ListNamespaces, &GenericRequest { query })?;
            reply.namespaces.iter().map(|one| described(&one.name, &one.description)).collect()
        }
        Names::Nodes => {
            let nodes = node::resolve::with_prefix(context, &context.query(), "")?;
            let named: BTreeSet<&str> = nodes.iter().map(|node| &*node.name).filter(|name| is_word(name)).collect();
            // With nothing typed, offer each node only once: by name if possible.
            let by_id = nodes.iter().filter(|node| !word.is_empty() || !is_word(&node.name));
            let ids = by_id.filter(|node| is_word(&node.id)).map(|node| described(&node.id, &node.name));
            named.into_iter().map(CompletionCandidate::new).chain(ids).collect()
        }
        Names::Services => {
            let (services, _) = service::summaries(context, namespace, word)?;
            let named: BTreeSet<&str> = services.iter().map(|one| &*one.service_name).collect();
            named.into_iter().filter(|name| is_word(name)).map(CompletionCandidate::new).collect()
        }
        Names::ServiceInstances => {
            let name = service_of(line).unwrap_or_default();
            let instances = service::instances(context, namespace, &name)?;
            let mut by_id: BTreeMap<&str, String> = BTreeMap::new();
            for one in &instances {
                let what = by_id.entry(service::shown_id(one)).and_modify(|what| "on several nodes".clone_into(what));
                what.or_insert_with(|| service::address(one));
            }
            by_id.iter().filter(|(id, _)| is_word(id)).map(|(id, what)| described(id, what)).collect()
        }
        Names::Servers | Names::ServerIds => {
            let request = GenericRequest { query: context.query() };
            let reply = client.invoke(methods::StatusMembers, &request)?;
            let name = |member: &Member| match names {
                Names::Servers => described(&member.name, &server::rpc_address(member)),
                _ => described(server::tag(member, "id"), &member.name),
            };
            reply.members.iter().map(name).collect()
        }
        Names::Variables => {
            let request = GenericRequest { query: QueryOptions { namespace: namespace.to_owned(), ..query } };
            let reply = client.invoke(methods::VariablesList, &request)?;
            let steps: BTreeSet<&str> = reply.data.iter().map(|var| step(&var.path, word)).collect();
            steps.into_iter().map(CompletionCandidate::new).collect()
        }
    };
    all.retain(|one| one.get_value().to_str().is_some_and(|name| name.starts_with(word)));
    Ok(all)
}

/// Whether a name that a node chose can be put on a command line without quoting.
fn is_word(name: &str) -> bool {
    name.starts_with(|c| c != '-') && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c))
}

/// Returns the service on an unfinished command line of `service delete`. The line begins with `--`.
fn service_of(line: &[String]) -> Option<String> {
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(line.iter().skip(1)).ok()?;
    matches.subcommand_matches("service")?.subcommand_matches("delete")?.get_one::<String>("service").cloned()
}

/// Returns `path` up to and including the first slash after `word`, so that each key press completes one segment.
fn step<'a>(path: &'a str, word: &str) -> &'a str {
    let rest = path.get(word.len()..).unwrap_or_default();
    rest.find('/').map_or(path, |at| path.get(..=word.len() + at).unwrap_or(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_map_to_their_completion_sources() {
        fn walk(command: &clap::Command, path: &str, found: &mut Vec<(String, Names)>) {
            for arg in command.get_arguments() {
                found.extend(names_of(path, arg.get_id().as_str()).map(|names| (path.to_owned(), names)));
            }
            for sub in command.get_subcommands() {
                walk(sub, format!("{path} {}", sub.get_name()).trim_start(), found);
            }
        }
        let mut found = Vec::new();
        walk(&Cli::command(), "", &mut found);
        for (command, names) in [
            ("var get", Names::Variables),
            ("var list", Names::Variables),
            ("var lock show", Names::Variables),
            ("var put", Names::Namespaces),
            ("namespace delete", Names::Namespaces),
            ("node status", Names::Nodes),
            ("node drain", Names::Nodes),
            ("node eligibility", Names::Nodes),
            ("node purge", Names::Nodes),
            ("service list", Names::Services),
            ("service info", Names::Services),
            ("service delete", Names::ServiceInstances),
            ("monitor", Names::Nodes),
            ("monitor", Names::Servers),
            ("operator drain", Names::Servers),
            ("operator debug", Names::Servers),
            ("operator raft remove-peer", Names::ServerIds),
            ("operator raft transfer-leadership", Names::ServerIds),
            ("events", Names::Topics),
        ] {
            assert!(found.contains(&(command.to_owned(), names)), "{command} {names:?}: {found:?}");
        }
    }

    #[test]
    fn paths_are_completed_step_by_step() {
        for (path, word, expected) in [
            ("app/db/main", "", "app/"),
            ("app/db/main", "ap", "app/"),
            ("app/db/main", "app/", "app/db/"),
            ("app/db/main", "app/db/m", "app/db/main"),
            ("app", "app", "app"),
        ] {
            assert_eq!(step(path, word), expected, "{path} {word}");
        }
    }

    #[test]
    fn flags_are_found_however_they_are_written() {
        let line = ["--", "holdfast", "--address=a:1", "var", "get", "--namespace", "web", "--region"];
        let line = line.map(str::to_owned);
        assert_eq!((value(&line, "--address"), value(&line, "--namespace")), (Some("a:1"), Some("web")));
        assert_eq!((value(&line, "--region"), value(&line, "--name")), (None, None));
    }
}
