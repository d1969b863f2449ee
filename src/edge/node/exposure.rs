//! Finds the files through which every user of the machine could choose what a check runs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::process::geteuid;

use super::shell;
use crate::base::secret;

const WRITABLE_BY_ALL: u32 = 0o002;
const STICKY: u32 = 0o1000;
/// The programs beside the shells whose first argument that is no option is a script. A version may follow the name.
const INTERPRETERS: [&str; 5] = ["node", "perl", "php", "python", "ruby"];
/// The programs that run one of their arguments.
const WRAPPERS: [&str; 11] =
    ["command", "doas", "env", "stdbuf", "flock", "ionice", "nice", "nohup", "setsid", "sudo", "timeout"];

static TRUSTS_MOUNTS: AtomicBool = AtomicBool::new(false);

/// Makes this process take a file on a read-only mount for safe, whatever its mode. The kubelet mounts a ConfigMap so.
/// This would be wrong in the sandbox of a unit, where every mount looks read-only.
pub(in crate::edge) fn trust_read_only_mounts() {
    TRUSTS_MOUNTS.store(true, Ordering::Relaxed);
}

/// Returns the reason why no command of a file or a directory may run: every user can write it, or can replace it.
pub(crate) fn refusal(path: &Path) -> Option<String> {
    Some(format!("{}, and reload", reason(&writable_by_all(path)?)))
}

/// Like [`refusal`], for the files that a command runs.
pub(super) fn refusal_of_command(command: &[String]) -> Option<String> {
    files_run_by(command).iter().find_map(|path| writable_by_all(path)).map(|open| reason(&open))
}

fn reason(open: &Path) -> String {
    let is_shared = fs::metadata(open).is_ok_and(|meta| meta.mode() & STICKY != 0);
    let remedy = if is_shared { "use another directory" } else { "run chmod o-w on it" };
    format!("a command does not run while every user can write {}; {remedy}", secret::path(open))
}

/// Returns the programs and scripts that a command runs, also through a shell or a program such as timeout(1). It
/// touches no other argument, which may be on the very mount that the check suspects of hanging.
pub(crate) fn files_run_by(command: &[String]) -> Vec<PathBuf> {
    let in_scripts = command.iter().enumerate().filter(|(at, _)| shell::is_script(command, *at));
    let commands: Vec<Vec<String>> = in_scripts.flat_map(|(_, script)| shell::commands_of(script)).collect();
    let all = commands.iter().map(|words| shell::split_at_program(words).1).chain([command]).flat_map(files_of);
    all.filter(|path| path.is_file()).collect()
}

/// Like [`files_run_by`], for a simple command. Not all of them exist.
fn files_of(mut words: &[String]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    while let [program, arguments @ ..] = words {
        files.push(program_path(program));
        let name = program.rsplit('/').next().unwrap_or_default();
        let name = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.');
        let is_operand = |at: &usize| {
            let is_value =
                *at > 0 && ["-g", "-k", "-s", "-u"].contains(&&*arguments[at - 1]) && WRAPPERS.contains(&name);
            let word = &arguments[*at];
            !is_value && !word.contains('=') && !word.starts_with(|it: char| it == '-' || it.is_ascii_digit())
        };
        // The first operand of flock(1) is its lock.
        let Some(at) = (0..arguments.len()).filter(is_operand).nth(usize::from(name == "flock")) else { break };
        if shell::is_shell(name) || INTERPRETERS.contains(&name) {
            files.push(Path::new("/").join(&arguments[at]));
        }
        words = if WRAPPERS.contains(&name) { &arguments[at..] } else { &[] };
    }
    files
}

/// Returns the file that a command with this first word runs.
fn program_path(program: &str) -> PathBuf {
    let search = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&search).map(|folder| folder.join(program)).find(|path| path.is_file());
    found.filter(|_| !program.contains('/')).unwrap_or_else(|| Path::new("/").join(program))
}

/// Returns `path` or a directory above it, by either of its names if it is a link. A sticky directory protects an entry
/// that root or this process's user has made.
fn writable_by_all(path: &Path) -> Option<PathBuf> {
    let has = |path: &Path, bit: u32| fs::metadata(path).is_ok_and(|meta| meta.mode() & bit != 0);
    let is_read_only = |path: &Path| statvfs(path).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY));
    let is_open =
        |path: &Path| has(path, WRITABLE_BY_ALL) && !(TRUSTS_MOUNTS.load(Ordering::Relaxed) && is_read_only(path));
    if is_open(path) {
        return Some(path.to_owned());
    }
    let is_ours =
        |entry: &Path| fs::symlink_metadata(entry).is_ok_and(|it| [0, geteuid().as_raw()].contains(&it.uid()));
    let names = [std::path::absolute(path), fs::canonicalize(path)];
    let mut entries = names.iter().flatten().flat_map(|name| name.ancestors().zip(name.ancestors().skip(1)));
    let open = entries.find(|(entry, folder)| is_open(folder) && !(has(folder, STICKY) && is_ours(entry)));
    open.map(|(_, folder)| folder.to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_file_is_exposed_by_its_mode_its_directories_and_its_target() {
        let top = tempfile::tempdir().unwrap();
        let [folder, file, link] = ["d", "d/f", "link"].map(|name| top.path().join(name));
        fs::create_dir(&folder).unwrap();
        fs::write(&file, "").unwrap();
        symlink(&file, &link).unwrap();
        let script = ["python3.11", "-u", file.to_str().unwrap()].map(str::to_owned);
        for (of_folder, of_file, exposed) in
            [(0o775, 0o664, None), (0o755, 0o646, Some(&file)), (0o757, 0o644, Some(&folder)), (0o1777, 0o644, None)]
        {
            fs::set_permissions(&folder, fs::Permissions::from_mode(of_folder)).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(of_file)).unwrap();
            assert_eq!(writable_by_all(&file).as_ref(), exposed);
            let refusals = [refusal(&link), refusal_of_command(&script), refusal_of_command(&script[2..])];
            assert_eq!(refusals.map(|it| it.is_some()), [exposed.is_some(); 3], "{of_folder:o} {of_file:o}");
            assert_eq!(refusal_of_command(&["cat".to_owned(), script[2].clone()]), None);
        }
        assert!(refusal(&folder).is_some(), "everybody can add a file to a sticky directory");

        fs::set_permissions(&file, fs::Permissions::from_mode(0o757)).unwrap();
        let (file, line) = (script[2].as_str(), format!("true && A=b {} --port 80", script[2]));
        for harmless in ["true &>/dev/null", "df $(echo -P) /tmp", &format!("timeout 5 stat -f {file}")] {
            assert_eq!(refusal_of_command(&["sh", "-c", harmless].map(str::to_owned)), None, "{harmless}");
        }
        for command in [&["timeout", "5", file][..], &["/bin/sh", "-ec", &line], &["sudo", "-u", "db", "sh", file]] {
            assert!(
                refusal_of_command(&Vec::from_iter(command.iter().map(|it| it.to_string()))).is_some(),
                "{command:?}"
            );
        }
    }
}
