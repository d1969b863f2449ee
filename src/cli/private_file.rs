//! Writes a file that only its owner may read, and renames it into place once it is complete.
//!
//! A symbolic link is followed, unless another user could have made it. [`access`] keeps an existing file's permissions.

pub(super) mod access;
mod target;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::cli::Failure;

use self::target::Target;

/// A file that is being written. Dropped before [`PrivateFile::keep`], it leaves nothing.
pub(crate) struct PrivateFile {
    file: File,
    /// The temporary path. `None` if the target is not a regular file, such as a pipe, and is written directly.
    part: Option<PathBuf>,
    /// The final path, to which `name` leads.
    path: PathBuf,
    name: PathBuf,
}

impl PrivateFile {
    /// Creates a file that only its owner may read.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub(crate) fn create(name: &Path) -> Result<PrivateFile, Failure> {
        PrivateFile::create_for(name, 0o600)
    }

    /// Creates a file that all users may read, subject to the umask. Used for certificates.
    ///
    /// # Errors
    /// As [`PrivateFile::create`].
    pub(crate) fn create_readable(name: &Path) -> Result<PrivateFile, Failure> {
        PrivateFile::create_for(name, 0o644)
    }

    fn create_for(name: &Path, mode: u32) -> Result<PrivateFile, Failure> {
        PrivateFile::create_at(name, &Target::of(name).map_err(|error| Failure::in_file(name, error))?, mode)
    }

    fn create_at(name: &Path, target: &Target, mode: u32) -> Result<PrivateFile, Failure> {
        let (failed, path) = (|error: io::Error| Failure::in_file(name, error), target.path.clone());
        if target.is_special() {
            // /dev/stdout may be a file that the shell has opened for appending.
            let file = OpenOptions::new().append(true).open(&path).map_err(failed)?;
            return Ok(PrivateFile { file, part: None, path, name: name.to_owned() });
        }
        let mut part = path.as_os_str().to_owned();
        part.push(format!(".{}.part", std::process::id()));
        let part = PathBuf::from(part);
        // A killed process may have left the file, and in a container every start has the same process ID.
        let _ = fs::remove_file(&part);
        // `create_new` ensures that no other process has the file open, and follows no symbolic link.
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&part).map_err(failed)?;
        Ok(PrivateFile { file, part: Some(part), path, name: name.to_owned() })
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// Fails on an I/O error, such as a full disk.
    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file.write_all(bytes).map_err(|error| self.failed(&error))
    }

    /// Syncs the file and renames it to its final name.
    ///
    /// # Errors
    /// As [`PrivateFile::write_all`].
    pub(crate) fn keep(mut self) -> Result<(), Failure> {
        if let Some(part) = &self.part {
            let kept = self.file.sync_all().and_then(|()| fs::rename(part, &self.path));
            kept.map_err(|error| self.failed(&error))?;
            self.part = None;
        }
        Ok(())
    }

    /// Writes the whole content, and then does as [`PrivateFile::keep`].
    pub(crate) fn write_and_keep(mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.write_all(bytes)?;
        self.keep()
    }

    fn failed(&self, error: &io::Error) -> Failure {
        Failure::Other(format!("{}: {error}", self.name.display()))
    }
}

impl Drop for PrivateFile {
    fn drop(&mut self) {
        if let Some(part) = &self.part {
            // A leftover file is harmless.
            let _ = fs::remove_file(part);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn private_file_is_written_atomically_with_mode_0600() {
        let folder = tempfile::tempdir().unwrap();
        let name = folder.path().join("secret.txt");
        fs::write(&name, "old, and longer than the new one").unwrap();
        fs::set_permissions(&name, fs::Permissions::from_mode(0o644)).unwrap();

        let mut left = PrivateFile::create(&name).unwrap();
        left.write_all(b"half").unwrap();
        drop(left);
        assert_eq!(fs::read_to_string(&name).unwrap(), "old, and longer than the new one");

        let mut kept = PrivateFile::create(&name).unwrap();
        kept.write_all(b"new").unwrap();
        kept.keep().unwrap();
        assert_eq!(fs::read_to_string(&name).unwrap(), "new");
        assert_eq!(fs::metadata(&name).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "nothing else is left");

        PrivateFile::create(Path::new("/dev/null")).unwrap().keep().unwrap();
        assert!(!fs::metadata("/dev/null").unwrap().is_file());
        for nowhere in [folder.path().join("no/where"), folder.path().to_owned()] {
            assert!(matches!(PrivateFile::create(&nowhere), Err(Failure::Usage(_))), "{}", nowhere.display());
        }
    }
}
