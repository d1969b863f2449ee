//! Arranges the help. `holdfast --help` groups the commands; clap has only one heading for subcommands, so the others
//! are inserted into the text that it renders.
//!
//! `--help` of a command fits one screen, because it leaves the details and the global options to `holdfast help`.

use clap::{Arg, ArgAction, CommandFactory};

use crate::cli::args::Cli;

/// The headings with their commands, in the order in which a new user needs them.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Get started", &["init", "join", "join-token", "leave", "status", "ui"]),
    ("Services and data", &["service", "node", "var", "kv", "namespace", "events"]),
    ("Access", &["acl", "profile", "enrolment", "ca", "tls"]),
    ("Operate a cluster", &["server", "site", "doctor", "monitor", "operator", "session", "bench"]),
    ("Move from Consul", &["consul"]),
    ("Shell and help", &["completion", "help"]),
];

/// Returns the definition of the command line, with the grouped help. Rendering takes time, so call this only for help.
pub(super) fn grouped() -> clap::Command {
    let names = || GROUPS.iter().flat_map(|(_, names)| *names);
    let in_order = |sub: clap::Command| match names().position(|name| *name == sub.get_name()) {
        Some(place) => sub.display_order(place),
        None => sub,
    };
    let plain = Cli::command().mut_subcommands(in_order).render_help().to_string();
    let mut text = plain.replacen("\n\nCommands:", "", 1);
    for (heading, names) in GROUPS {
        let Some(first) = names.first() else { continue };
        // On a narrow terminal, the description begins on the next line.
        let row = [' ', '\n'].into_iter().filter_map(|end| text.find(&format!("\n  {first}{end}"))).min();
        if let Some(at) = row {
            text.insert_str(at, &format!("\n\n{heading}:"));
        }
    }
    let short = Arg::new("help").short('h').long("help").action(ArgAction::HelpShort).global(true).hide(true);
    Cli::command()
        .override_help(text)
        .disable_help_flag(true)
        .mut_args(|global| global.hide_short_help(true))
        .arg(short)
        .mut_subcommands(|sub| with_pointer(sub, "holdfast help"))
}

/// Ends the short help of a command, and of its subcommands, with the way to the long help.
fn with_pointer(command: clap::Command, parent: &str) -> clap::Command {
    let line = format!("{parent} {}", command.get_name());
    let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let short = format!("{after}\n\nDetails and connection options: {line}");
    command
        .after_help(short.trim_start().to_owned())
        .after_long_help(after)
        .mut_subcommands(|sub| with_pointer(sub, &line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_shown_in_exactly_one_group() {
        let mut root = Cli::command();
        root.build();
        let mut defined: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        defined.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, defined);

        let text = grouped().render_help().to_string();
        for (heading, names) in GROUPS {
            let (_, below) = text.split_once(&format!("\n\n{heading}:\n")).unwrap();
            let rows = below.lines().take_while(|line| !line.is_empty()).filter(|line| !line.starts_with("   "));
            assert_eq!(rows.filter_map(|row| row.split_whitespace().next()).collect::<Vec<_>>(), names, "{text}");
        }
        assert!(!text.contains("Commands:") && !text.contains("\n\n\n"), "{text}");
    }
}
