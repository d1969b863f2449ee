//! Chooses the commands that messages suggest for a directory with the wrong owner or mode.
//!
//! People paste them as root, and a configuration may name any directory, such as `/` or `/home`. So a command changes
//! an existing directory only if that is seen to hold nothing but holdfast's files.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::base::suggest::{shell_path, shell_word};

/// The subdirectories of a data directory.
const FOLDERS: [&str; 5] = ["raft", "snapshots", "keyring", "backups", "enrolment"];
/// The other names in a data or a state directory, up to their first dot.
const FILES: &str = "format server-id cluster cluster-secret lock engine duplicate lost-entries database-index \
    database-timeline acl-bootstrap-reset node-identity servers maintenance registrations lost+found";
/// Directories of the system that may be empty.
const SYSTEM_FOLDERS: [&str; 9] = ["/boot", "/home", "/media", "/mnt", "/opt", "/proc", "/root", "/srv", "/sys"];
/// Directories whose subdirectories belong to the system or to a user, unless they are named after holdfast.
const SYSTEM_PARENTS: [&str; 7] = ["/dev", "/etc", "/home", "/run", "/usr", "/usr/local", "/var"];

/// The advice for a directory that no command should change.
pub(crate) const USE_OWN_DIRECTORY: &str =
    "keep holdfast's files in a directory of their own, which only its user may change and that user can reach";

fn is_own_name(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name);
    FOLDERS.contains(&stem)
        || FILES.split_whitespace().any(|file| file == stem)
        || name.starts_with("readable-secrets-")
        || name.starts_with("set-aside-")
        || (name.starts_with("holdfast-") && name.contains(".snap"))
}

/// Returns the real path of a directory that holds only holdfast's files, and whether it is empty.
fn inspect(dir: &Path) -> Option<(PathBuf, bool)> {
    let dir = dir.canonicalize().ok()?;
    let is_among = |list: &[&str], path: &Path| list.iter().any(|one| Path::new(one) == path);
    let is_system = is_among(&SYSTEM_FOLDERS, &dir)
        || (is_among(&SYSTEM_PARENTS, dir.parent()?) && !dir.file_name()?.to_string_lossy().contains("holdfast"))
        || fs::metadata(&dir).ok()?.mode() & 0o1000 != 0;
    let mut entries = fs::read_dir(&dir).ok().filter(|_| !is_system)?.peekable();
    let is_empty = entries.peek().is_none();
    let is_own = entries.all(|entry| entry.is_ok_and(|entry| is_own_name(&entry.file_name().to_string_lossy())));
    is_own.then_some((dir, is_empty))
}

/// Returns the command that `command` builds from the quoted path of `dir`, or else [`USE_OWN_DIRECTORY`].
pub(crate) fn for_directory(dir: &Path, command: impl FnOnce(&str) -> String) -> String {
    inspect(dir).map_or_else(|| USE_OWN_DIRECTORY.to_owned(), |(dir, _)| command(&shell_path(&dir)))
}

/// Returns the way to let a user use `path`: a directory of holdfast or something in one, which may be missing.
pub(crate) fn give_to(user: &str, path: &Path) -> String {
    let (user, path) = (shell_word(user), std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
    let name_of = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let parent = path.parent().unwrap_or(&path);
    let is_inside = is_own_name(&name_of(&path))
        || FOLDERS.contains(&&*name_of(parent))
        || inspect(parent).is_some_and(|(_, is_empty)| !is_empty);
    if !is_inside && fs::symlink_metadata(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return format!("create it for that user: install -d -m 0700 -o {user} {}", shell_path(&path));
    }
    let folder = if path.is_dir() { &*path } else { parent };
    let above = folder.parent().filter(|above| FOLDERS.contains(&&*name_of(folder)) && inspect(above).is_some());
    for_directory(above.unwrap_or(folder), |dir| {
        format!("give that user the directory: chown -R {user} {dir} && chmod -R u+rwX {dir}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_command_changes_a_directory_of_the_system() {
        assert!(give_to("65534", Path::new("/hfdata-none")).ends_with(": install -d -m 0700 -o 65534 /hfdata-none"));
        for path in ["/", "/format", "/raft/LOCK", "/etc", "/etc/passwd", "/srv", "/tmp", "/var/lib", "/usr/local/src"]
        {
            let advice = give_to("65534", Path::new(path));
            assert!(!advice.contains("chown"), "{path}: {advice}");
        }
    }

    #[test]
    fn a_directory_is_changed_only_while_all_its_files_are_holdfasts() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().canonicalize().unwrap().join("my data");
        fs::create_dir_all(dir.join("raft")).and_then(|()| fs::write(dir.join("cluster.json"), "")).unwrap();
        let paths = ["", "cluster.json", "format.new", "raft", "raft/1.raftlog"].map(|name| dir.join(name));
        for path in &paths {
            assert!(give_to("a", path).contains(&format!(": chown -R a '{}' && ", dir.display())), "{path:?}");
        }
        fs::write(dir.join("raft/LOCK"), "").and_then(|()| fs::write(dir.join("thesis.tex"), "")).unwrap();
        assert_eq!(paths.map(|path| give_to("a", &path)), [USE_OWN_DIRECTORY; 5]);
    }
}
