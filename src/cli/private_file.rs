//! Writes a file that only its owner may read, and renames it into place once it is complete.
//!
//! A symbolic link is followed, unless another user could have made it. [`access`] keeps an existing file's permissions.

pub(super) mod access;
mod target;

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

use rustix::fs::{AtFlags, Mode, OFlags, fstat, openat, renameat, unlinkat};
use rustix::io::Errno;

use crate::cli::Failure;
use crate::console::log_line;

use self::target::Target;

/// The inode, the size and the time of the last change of a file.
pub(super) type Version = (u64, u64, i64, i64);

/// Returns the version of a regular file. Standard input and pipes have none, because they can be read only once.
pub(super) fn version(file: &Path) -> Option<Version> {
    let there = file.metadata().ok().filter(|there| there.is_file() && file.as_os_str() != "-")?;
    Some((there.ino(), there.size(), there.ctime(), there.ctime_nsec()))
}

/// A file that is being written. Dropped before [`PrivateFile::keep`], it leaves nothing.
pub(crate) struct PrivateFile {
    file: File,
    /// The temporary name. `None` if the target is not a regular file, such as a pipe, and is written directly.
    part: Option<OsString>,
    /// The place to which `name` leads.
    target: Target,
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
        let failed = |error: io::Error| Failure::in_file(name, error);
        if name.as_os_str() == "-" {
            static WARNED: Once = Once::new();
            WARNED.call_once(|| log_line("warning: --out - writes a file named \"-\", not standard output"));
        }
        let target = Target::of(name).map_err(failed)?;
        let open = |entry: &OsString, flags: OFlags| {
            let file = openat(&target.folder, entry, flags | OFlags::WRONLY | OFlags::CLOEXEC, Mode::from(mode));
            file.map(File::from).map_err(|error| failed(error.into()))
        };
        if target.meta.as_ref().is_some_and(Metadata::is_dir) {
            return Err(failed(Errno::ISDIR.into()));
        }
        if target.is_special() {
            // /dev/fd/3 may be a file that the shell has opened for appending.
            let file = target.own_stream().map_or_else(|| open(&target.entry, OFlags::APPEND), Ok)?;
            return Ok(PrivateFile { file, part: None, target, name: name.to_owned() });
        }
        let mut part = target.entry.clone();
        part.push(format!(".{}.part", std::process::id()));
        // A killed process may have left the file, and in a container every start has the same process ID.
        let _ = unlinkat(&target.folder, &part, AtFlags::empty());
        // `EXCL` ensures that no other process has the file open, and follows no symbolic link.
        let file = open(&part, OFlags::CREATE | OFlags::EXCL)?;
        Ok(PrivateFile { file, part: Some(part), target, name: name.to_owned() })
    }

    /// Whether the bytes go to standard output, where a further line would damage them.
    pub(crate) fn is_standard_output(&self) -> bool {
        let id = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
        fstat(&self.file).is_ok_and(|own| fstat(io::stdout()).map(id) == Ok(id(own)))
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
    pub(crate) fn keep(self) -> Result<(), Failure> {
        self.keep_if(|| true)
    }

    /// Like [`PrivateFile::keep`], but discards the file unless `is_wanted` holds after the sync, which may take long.
    ///
    /// # Errors
    /// As [`PrivateFile::write_all`].
    pub(crate) fn keep_if(mut self, is_wanted: impl FnOnce() -> bool) -> Result<(), Failure> {
        if let Some(part) = &self.part {
            let Target { folder, entry, .. } = &self.target;
            self.file.sync_all().map_err(|error| self.failed(&error))?;
            if !is_wanted() {
                return Ok(());
            }
            renameat(folder, part, folder, entry).map_err(|error| self.failed(&error.into()))?;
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
            let _ = unlinkat(&self.target.folder, part, AtFlags::empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, chown, lchown, symlink};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_link_on_the_way_is_refused_if_another_user_has_planted_it() {
        assert!(rustix::process::geteuid().is_root(), "SKIP: only root can give a file away");
        let folder = tempfile::tempdir().unwrap();
        let [app, other, link] = ["app", "other", "app/conf"].map(|name| folder.path().join(name));
        fs::create_dir(&app).and_then(|()| fs::create_dir(&other)).and_then(|()| symlink(&other, &link)).unwrap();
        for (of_folder, of_link, is_followed) in [(0, 54_321, true), (54_321, 0, false), (54_321, 54_321, false)] {
            chown(&app, Some(of_folder), None).and_then(|()| lchown(&link, Some(of_link), None)).unwrap();
            let written = PrivateFile::create(&link.join("env.sh")).and_then(PrivateFile::keep);
            assert_eq!((written.is_ok(), fs::remove_file(other.join("env.sh")).is_ok()), (is_followed, is_followed));
        }
    }

    #[test]
    fn a_directory_that_is_exchanged_after_the_check_does_not_redirect_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let [conf, moved, other] = ["conf", "moved", "other"].map(|name| folder.path().join(name));
        fs::create_dir(&conf).and_then(|()| fs::create_dir(&other)).unwrap();
        let file = PrivateFile::create(&conf.join("env.sh")).unwrap();
        fs::rename(&conf, &moved).and_then(|()| symlink(&other, &conf)).unwrap();
        file.write_and_keep(b"new").unwrap();
        assert_eq!(fs::read(moved.join("env.sh")).unwrap(), b"new");
        assert_eq!(fs::read_dir(&other).unwrap().count(), 0);
    }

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
