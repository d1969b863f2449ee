//! Writes holdfast(1) from the definition of the command line.

use std::collections::BTreeMap;
use std::process;

use clap::{Arg, ArgAction, Command};
use holdfast::internal::cli::completion;

use super::marked_up;
use crate::docs_links::anchor;

/// The page so far, and for the text of each option the command under which it stands.
#[derive(Default)]
struct Page {
    text: String,
    options: BTreeMap<String, String>,
}

pub fn page() -> String {
    let (root, mut page) = (completion::holdfast(), Page::default());
    page.paragraph("## Global options");
    page.arguments(&root, "global options");
    page.after_help(&root);
    for command in root.get_subcommands() {
        page.command(command, command.get_name());
    }
    page.text
}

impl Page {
    fn paragraph(&mut self, text: &str) {
        if !text.trim().is_empty() {
            self.text += &format!("{}\n\n", text.trim_end());
        }
    }

    fn command(&mut self, command: &Command, path: &str) {
        self.paragraph(&format!("{} {path}", if path.contains(' ') { "###" } else { "##" }));
        let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
        let (summary, details) = about.split_once("\n\n").unwrap_or((&about, ""));
        let operands: Vec<String> = command.get_positionals().map(operand).collect();
        let usage = if operands.is_empty() { String::new() } else { format!("`{path} {}`: ", operands.join(" ")) };
        self.paragraph(&format!("{usage}{}.", marked_up(summary.trim_end_matches('.'))));
        self.paragraph(&marked_up(details));
        self.arguments(command, path);
        self.after_help(command);
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            self.command(sub, &format!("{path} {}", sub.get_name()));
        }
    }

    /// Lists the arguments. An option that an earlier command has in the same words gets only a link.
    fn arguments(&mut self, command: &Command, path: &str) {
        let (mut list, mut shared) = (String::new(), BTreeMap::<String, Vec<String>>::new());
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let item = format!("- `{}`: {}\n", name(arg), meaning(arg));
            match (arg.get_long(), self.options.get(&item)) {
                (Some(long), Some(first)) => shared.entry(first.clone()).or_default().push(format!("`--{long}`")),
                // "Name of the policy" adds nothing to the usage.
                (None, _) if is_obvious(arg) => {}
                _ => {
                    list += &item;
                    self.options.insert(item, path.to_owned());
                }
            }
        }
        for (first, names) in shared {
            list += &format!("- {}: see [{first}](#{})\n", names.join(", "), anchor(&first));
        }
        self.paragraph(&list);
    }

    /// Adds the help's closing text. A single example is left to `--help`.
    fn after_help(&mut self, command: &Command) {
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let (text, examples) = after.split_once("Example").unwrap_or((&after, ""));
        if text.contains("\n  ") {
            self.paragraph(&format!("```text\n{}\n```", text.trim_end()));
        } else {
            self.paragraph(&marked_up(text));
        }
        if let Some(examples) = examples.strip_prefix("s:") {
            self.paragraph(&format!("```sh{}\n```", examples.replace("\n  ", "\n")));
        }
    }
}

fn value_name(arg: &Arg) -> String {
    arg.get_value_names().map_or_else(|| arg.get_id().as_str().to_uppercase(), |names| names[0].to_string())
}

/// Returns a positional argument as the usage shows it.
fn operand(arg: &Arg) -> String {
    let dashes = if arg.is_last_set() { "-- " } else { "" };
    let dots = if matches!(arg.get_action(), ArgAction::Append) { "..." } else { "" };
    let text = format!("{dashes}{}{dots}", value_name(arg));
    if arg.is_required_set() { text } else { format!("[{text}]") }
}

fn name(arg: &Arg) -> String {
    let Some(long) = arg.get_long() else { return value_name(arg) };
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    match arg.get_action().takes_values() {
        true if arg.is_require_equals_set() => format!("{short}--{long}[={}]", value_name(arg)),
        true => format!("{short}--{long} {}", value_name(arg)),
        false => format!("{short}--{long}"),
    }
}

fn is_obvious(arg: &Arg) -> bool {
    let help = arg.get_help().unwrap().to_string();
    matches!(help.split(' ').collect::<Vec<_>>()[..], [_, "of", "the", _] | ["The", _])
}

fn meaning(arg: &Arg) -> String {
    let mut text = arg.get_long_help().or(arg.get_help()).unwrap().to_string().replace("\n\n", ". ");
    text = text.replace("can be given more than once", "repeatable");
    if arg.get_action().takes_values() {
        let choice = |value: &clap::builder::PossibleValue| match value.get_help() {
            Some(help) => format!("{} ({help})", value.get_name()),
            None => value.get_name().to_owned(),
        };
        let choices: Vec<String> = arg.get_possible_values().iter().map(choice).collect();
        if !choices.is_empty() {
            text += &format!(": {}", choices.join(", "));
        }
        if let Some(default) = arg.get_default_values().first().filter(|_| !arg.is_hide_default_value_set()) {
            text += &format!(" [default: {}]", default.to_string_lossy());
        }
        if arg.is_required_set() && !arg.is_positional() {
            text += " [required]";
        }
    }
    marked_up(&text)
}

#[test]
fn help_of_an_everyday_command_fits_one_screen() {
    const SCREEN: (usize, usize) = (80, 40);
    const EVERYDAY: [&str; 11] =
        ["init", "join", "join-token", "leave", "status", "ui", "service", "node", "var", "kv", "profile"];
    fn walk(command: &Command, path: &str, too_long: &mut Vec<String>) {
        let mut help = process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
        let output = help.args(path.split(' ')).arg("--help").env("COLUMNS", SCREEN.0.to_string()).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(text.contains(&format!("holdfast help {}", path.split(' ').next().unwrap())), "{path}: {text}");
        let rows: usize = text.lines().map(|line| line.chars().count().div_ceil(SCREEN.0).max(1)).sum();
        too_long.extend((rows > SCREEN.1).then(|| format!("{path}: {rows} rows")));
        for sub in command.get_subcommands() {
            walk(sub, &format!("{path} {}", sub.get_name()), too_long);
        }
    }
    let (root, mut too_long) = (completion::holdfast(), Vec::new());
    for name in EVERYDAY {
        walk(root.find_subcommand(name).unwrap(), name, &mut too_long);
    }
    assert!(too_long.is_empty(), "{too_long:#?}");
}

#[test]
fn long_help_adds_the_details_and_the_global_options() {
    let help = |line: [&str; 3]| {
        let output = process::Command::new(env!("CARGO_BIN_EXE_holdfast")).args(line).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let (short, long) = (help(["var", "lock", "--help"]), help(["help", "var", "lock"]));
    for detail in ["HOLDFAST_LOCK_ID", "--token-file"] {
        assert!(long.contains(detail) && !short.contains(detail), "{detail}: {short}\n{long}");
    }
}
