//! Checks that log targets do not depend on where a file is.
//!
//! Operators filter the log by target, and a log macro without one uses its module path. Each file that logs therefore
//! has a `LOG_TARGET`, which stays the same when the file is moved or renamed.

use std::fs;
use std::path::{Path, PathBuf};

/// Macros of the `log` crate that take a target.
const MACROS: &[&str] = &["error", "warn", "info", "debug", "trace", "log", "log_enabled"];

/// Targets that have been released, without their common prefix.
const RELEASED: &[&str] = &[
    "audit",
    "cluster",
    "cluster_file",
    "consensus_lane",
    "daemon",
    "event_loop",
    "file_worker",
    "files",
    "from_disk",
    "keyring",
    "perform",
    "postgres",
    "postgres::table_log",
    "postgres::threads",
    "relay",
    "settings",
    "snapshot_out",
    "successor",
    "systemd",
    "traffic",
];

/// Returns the path and text of every source file of this layer, except this one.
fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut pending, mut sources) = (vec![root.join("src/edge")], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).expect("a directory").map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") && path != root.join(file!()) {
            let text = fs::read_to_string(&path).expect("a source file");
            sources.push((path, text));
        }
    }
    sources
}

/// Returns the numbers of the lines on which `text` logs without a target or uses `module_path!`.
fn lines_with_implicit_target(text: &str) -> Vec<usize> {
    let is_implicit = |at: &usize| {
        let name = text[..*at].rsplit(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        let Some(arguments) = text[at + 1..].trim_start().strip_prefix(['(', '[', '{']) else { return false };
        name == "module_path" || (MACROS.contains(&name) && !arguments.trim_start().starts_with("target:"))
    };
    text.match_indices('!').map(|(at, _)| at).filter(is_implicit).map(|at| text[..at].lines().count()).collect()
}

#[test]
fn every_log_macro_names_its_target() {
    let mut places = Vec::new();
    for (path, text) in sources() {
        places.extend(lines_with_implicit_target(&text).into_iter().map(|line| format!("{}:{line}", path.display())));
    }
    assert!(places.is_empty(), "add `target: LOG_TARGET`:\n{}", places.join("\n"));
}

#[test]
fn released_log_targets_are_kept() {
    let sources = sources();
    for name in RELEASED {
        let definition = format!("const LOG_TARGET: &str = \"holdfast::edge::{name}\";");
        assert!(sources.iter().any(|(_, text)| text.contains(&definition)), "no file has `{definition}`");
    }
}

#[test]
fn implicit_targets_are_found() {
    let text = "info!(\"a\");\nlog::warn!(\n    target: LOG_TARGET,\n    \"b\"\n);\nlog::log!(level, \"c\");\n\
                compile_error!(\"d\");\nif log_enabled!(Level::Debug) {}\nwarn!(target: module_path!(), \"e\");\n";
    assert_eq!(lines_with_implicit_target(text), [1, 6, 8, 9]);
}
