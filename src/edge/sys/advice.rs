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
    database-timeline addresses acl-bootstrap-reset node-identity servers maintenance registrations \
    default-token";
/// The files that show a directory to be a data or a state directory.
const MARKERS: [&str; 3] = ["format", "server-id", "node-identity"];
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

fn has_marker(dir: &Path) -> bool {
    MARKERS.iter().any(|name| fs::symlink_metadata(dir.join(name)).is_ok_and(|meta| meta.is_file()))
}

/// Whether a subdirectory with one of holdfast's names is holdfast's. Other programs use these names too.
fn is_own_folder(folder: &Path, is_marked: bool) -> bool {
    if is_marked && !folder.ends_with("backups") {
        return true;
    }
    let is_own = |name: &str| name == "LOCK" || name.split('.').skip(1).any(|it| ["snap", "raftlog"].contains(&it));
    fs::read_dir(folder).map_or(is_marked, |mut entries| {
        entries.all(|entry| entry.is_ok_and(|entry| is_own(&entry.file_name().to_string_lossy())))
    })
}

/// Returns the real path of a directory that holds only holdfast's files.
fn inspect(dir: &Path) -> Option<PathBuf> {
    let dir = dir.canonicalize().ok()?;
    let is_among = |list: &[&str], path: &Path| list.iter().any(|one| Path::new(one) == path);
    let is_system = is_among(&SYSTEM_FOLDERS, &dir)
        || (is_among(&SYSTEM_PARENTS, dir.parent()?) && !dir.file_name()?.to_string_lossy().contains("holdfast"))
        || fs::metadata(&dir).ok()?.mode() & 0o1000 != 0;
    let is_marked = has_marker(&dir);
    let is_own = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let is_plain = entry.file_type().is_ok_and(|kind| !kind.is_dir());
        name == "lost+found"
            || (is_own_name(&name.to_string_lossy()) && (is_plain || is_own_folder(&entry.path(), is_marked)))
    };
    (!is_system && fs::read_dir(&dir).ok()?.all(|entry| entry.is_ok_and(is_own))).then_some(dir)
}

/// Returns the command that `command` builds from the quoted path of `dir`, or else [`USE_OWN_DIRECTORY`].
pub(crate) fn for_directory(dir: &Path, command: impl FnOnce(&str) -> String) -> String {
    inspect(dir).map_or_else(|| USE_OWN_DIRECTORY.to_owned(), |dir| command(&shell_path(&dir)))
}

/// Returns the way to let a user use `path`: a directory of holdfast or something in one, which may be missing.
pub(crate) fn give_to(user: &str, path: &Path) -> String {
    let (user, path) = (shell_word(user), std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
    let name_of = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let parent = path.parent().unwrap_or(&path);
    let data_dir_of = |folder: &Path| {
        folder.parent().filter(|above| FOLDERS.contains(&&*name_of(folder)) && has_marker(above)).map(Path::to_owned)
    };
    let is_own_file = is_own_name(&name_of(&path)) && !FOLDERS.contains(&&*name_of(&path));
    let is_inside = is_own_file || data_dir_of(parent).is_some() || (has_marker(parent) && inspect(parent).is_some());
    if !is_inside && fs::symlink_metadata(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return format!("create it for that user: install -d -m 0700 -o {user} {}", shell_path(&path));
    }
    let folder = if path.is_dir() { &*path } else { parent };
    let above = data_dir_of(folder).filter(|above| inspect(above).is_some());
    for_directory(above.as_deref().unwrap_or(folder), |dir| {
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
        fs::write(dir.join("server-id"), "").unwrap();
        let paths = ["", "cluster.json", "format.new", "raft", "raft/1.raftlog"].map(|name| dir.join(name));
        for path in &paths {
            assert!(give_to("a", path).contains(&format!(": chown -R a '{}' && ", dir.display())), "{path:?}");
        }
        fs::write(dir.join("raft/LOCK"), "").and_then(|()| fs::write(dir.join("thesis.tex"), "")).unwrap();
        assert_eq!(paths.map(|path| give_to("a", &path)), [USE_OWN_DIRECTORY; 5]);
    }

    #[test]
    fn a_shared_disk_is_not_given_away() {
        let parent = tempfile::tempdir().unwrap();
        let disk = parent.path().canonicalize().unwrap();
        let advice = |name: &str| give_to("a", &disk.join(name));
        let changes = |name: &str, dir: &Path| advice(name).contains(&format!("chown -R a {} ", shell_path(dir)));
        fs::create_dir(disk.join("lost+found")).unwrap();
        assert!(advice("holdfast").contains("install -d") && advice("backups").contains("install -d"));
        assert!(changes("", &disk) && changes("lock", &disk), "an empty disk may be the data directory");

        fs::create_dir(disk.join("backups"))
            .and_then(|()| fs::write(disk.join("backups/holdfast-1.snap"), ""))
            .unwrap();
        assert!(changes("backups", &disk.join("backups")));
        fs::write(disk.join("backups/shop.dump"), "").unwrap();
        assert!(advice("holdfast").contains("install -d") && advice("backups/holdfast").contains("install -d"));
        assert_eq!(["", "lock", "backups", "backups/holdfast-2.snap"].map(advice), [USE_OWN_DIRECTORY; 4]);
        fs::write(disk.join("format"), "").unwrap();
        assert_eq!(["", "backups"].map(advice), [USE_OWN_DIRECTORY; 2]);
    }
}
