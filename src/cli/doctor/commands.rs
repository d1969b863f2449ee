//! Finds the files through which other users could make a node agent run their own commands.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::base::secret;
use crate::config::node::NodeConfig;
use crate::edge::node::{exposure, services_dir};

use super::finding::Finding;

const KEY: &str = "node.allow_commands";
const STICKY: u32 = 0o1000;

/// Checks the files of services and of commands, and the directories above them. `agent` is the agent's user.
pub(super) fn check(node: &NodeConfig, agent: u32) -> Vec<Finding> {
    if !node.allows_commands {
        return Vec::new();
    }
    // A file that is skipped or empty today is read again at the next reload.
    let mut files: Vec<PathBuf> =
        node.services_dir.iter().flat_map(|it| services_dir::list(it).unwrap_or_default()).collect();
    files.retain(|path| services_dir::is_consuls(path) || path.extension().is_some_and(|ending| ending == "toml"));
    files.extend(node.services_dir.clone());
    for command in node.commands() {
        files.extend(exposure::files_run_by(command));
        // Any program may take its instructions from a file among the arguments.
        files.extend(command.iter().map(PathBuf::from).filter(|path| path.is_absolute() && path.is_file()));
    }
    let targets: Vec<PathBuf> = files.iter().filter_map(|file| fs::canonicalize(file).ok()).collect();
    let above = targets.iter().chain(&files).flat_map(|file| file.ancestors().skip(1)).map(|path| (path, true));
    let all: BTreeSet<(&Path, bool)> = above.chain(targets.iter().map(|file| (&**file, false))).collect();
    let open: BTreeSet<_> = all.into_iter().filter_map(|(path, is_above)| writers(path, is_above, agent)).collect();
    if open.is_empty() {
        return vec![Finding::ok(KEY, "only root and the agent's user can change the checks and their commands")];
    }
    let hint = "whoever can write it can act as the agent: give it to root, and chmod go-w";
    open.into_iter().map(|detail| Finding::warn(KEY, detail, hint)).collect()
}

/// Says who else can write a file. In a sticky directory above it, others cannot replace the file.
fn writers(path: &Path, is_above: bool, agent: u32) -> Option<String> {
    let meta = fs::metadata(path).ok()?;
    let mode = if is_above && meta.mode() & STICKY != 0 { 0 } else { meta.mode() };
    let who = match () {
        () if mode & 0o002 != 0 => "every user".to_owned(),
        () if mode & 0o020 != 0 && meta.gid() != 0 => format!("the group {}", meta.gid()),
        () if ![0, agent].contains(&meta.uid()) => format!("the user {}", meta.uid()),
        () => return None,
    };
    Some(format!("{who} can write {}", secret::path(path)))
}
