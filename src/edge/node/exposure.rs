//! Finds the files through which every user of the machine could choose what a check runs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::base::secret;

const WRITABLE_BY_ALL: u32 = 0o002;
const STICKY: u32 = 0o1000;
/// The programs whose first argument that is no option is a script. A version may follow the name.
const INTERPRETERS: [&str; 10] = ["bash", "dash", "ksh", "node", "perl", "php", "python", "ruby", "sh", "zsh"];

/// Returns the reason why no command of a file or a directory may run: every user can write it, or can replace it.
pub(crate) fn refusal(path: &Path) -> Option<String> {
    let open = writable_by_all(path)?;
    Some(format!(
        "a command does not run while every user can write {}; run chmod o-w on it, and reload",
        secret::path(&open)
    ))
}

/// Like [`refusal`], for the program of a command and for the script that an interpreter is given.
pub(super) fn refusal_of_command(command: &[String]) -> Option<String> {
    let (program, arguments) = command.split_first()?;
    let name = program.rsplit('/').next()?.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.');
    let script = arguments.iter().find(|word| !word.starts_with('-')).filter(|_| INTERPRETERS.contains(&name));
    let script = script.map(|word| Path::new("/").join(word)).filter(|path| path.is_file());
    // The message names only a directory or a file that exists, and so no secret that was meant for a shell.
    Some(program_path(program)).filter(|path| path.is_file()).into_iter().chain(script).find_map(|path| refusal(&path))
}

/// Returns the file that a command with this first word runs.
pub(crate) fn program_path(program: &str) -> PathBuf {
    let search = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&search).map(|folder| folder.join(program)).find(|path| path.is_file());
    found.filter(|_| !program.contains('/')).unwrap_or_else(|| Path::new("/").join(program))
}

/// Returns `path` or a directory above it, by either of its names if it is a link. In a sticky directory, nobody can
/// replace another user's file.
fn writable_by_all(path: &Path) -> Option<PathBuf> {
    let is_open = |path: &Path, mask: u32| fs::metadata(path).is_ok_and(|meta| meta.mode() & mask == WRITABLE_BY_ALL);
    if is_open(path, WRITABLE_BY_ALL) {
        return Some(path.to_owned());
    }
    let names = [std::path::absolute(path), fs::canonicalize(path)];
    let mut above = names.iter().flatten().flat_map(|name| name.ancestors().skip(1));
    above.find(|folder| is_open(folder, WRITABLE_BY_ALL | STICKY)).map(Path::to_owned)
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
    }
}
