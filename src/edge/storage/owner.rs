//! Gives files that root created in a data directory to the directory's owner, so that the service still starts after
//! a command or a server was run under sudo.
//!
//! The owner controls the directory's contents, so nothing here follows a symbolic link or touches a file that has a
//! second name.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, open, openat};
use rustix::io::Errno;

/// Maximum depth of the folders that a server creates.
const DEPTH_MAX: usize = 2;

/// Restores the ownership of a data directory's contents when it is dropped.
#[derive(Debug)]
pub(crate) struct OwnerGuard {
    data_dir: PathBuf,
}

impl OwnerGuard {
    pub(crate) fn new(data_dir: &Path) -> OwnerGuard {
        OwnerGuard { data_dir: data_dir.to_owned() }
    }

    /// Gives root's files to the directory's owner. Does nothing unless this process runs as root.
    pub(crate) fn restore(&self) {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let given = open(&self.data_dir, flags, Mode::empty()).and_then(|folder| {
            let stat = fstat(&folder)?;
            let owner = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
            if owner.0.is_root() { Ok(()) } else { give_contents(&folder, owner, DEPTH_MAX) }
        });
        if let Err(error) = given {
            let path = self.data_dir.display();
            log::warn!("files of root not given to the directory's owner: path={path} error=\"{error}\"");
        }
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        self.restore();
    }
}

fn give_contents(folder: &OwnedFd, owner: (Uid, Gid), depth: usize) -> Result<(), Errno> {
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let may_be_ours = matches!(entry.file_type(), FileType::RegularFile | FileType::Directory | FileType::Unknown);
        if !may_be_ours || [c".", c"..", c"lost+found"].contains(&name) {
            continue;
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match openat(folder, name, flags, Mode::empty()) {
            Err(Errno::NOENT | Errno::LOOP) => continue,
            opened => opened?,
        };
        let stat = fstat(&file)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        let is_plain = kind == FileType::Directory || kind == FileType::RegularFile && stat.st_nlink == 1;
        if stat.st_uid == 0 && is_plain {
            fchown(file.as_fd(), Some(owner.0), Some(owner.1))?;
        }
        if kind == FileType::Directory && depth > 0 {
            give_contents(&file, owner, depth - 1)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{MetadataExt, chown, symlink};

    #[test]
    #[ignore = "needs root"]
    fn chown_of_root_files_does_not_follow_symlinks() {
        assert!(rustix::process::geteuid().is_root(), "SKIP: needs root");
        let parent = tempfile::tempdir().unwrap();
        let (data, outside) = (parent.path().join("data"), parent.path().join("outside"));
        for folder in [data.join("snapshots"), outside.clone()] {
            fs::create_dir_all(folder).unwrap();
        }
        let files = [data.join("lock"), data.join("snapshots/1-2.snap"), outside.join("a"), outside.join("b")];
        files.iter().for_each(|file| fs::write(file, "").unwrap());
        symlink(&outside, data.join("folder")).unwrap();
        symlink(outside.join("a"), data.join("soft")).unwrap();
        fs::hard_link(outside.join("b"), data.join("hard")).unwrap();
        chown(&data, Some(54_321), Some(54_322)).unwrap();
        drop(OwnerGuard::new(&data));
        let owners = files.map(|file| fs::metadata(file).map(|meta| (meta.uid(), meta.gid())).unwrap());
        assert_eq!(owners, [(54_321, 54_322), (54_321, 54_322), (0, 0), (0, 0)]);
        assert_eq!(fs::metadata(data.join("snapshots")).unwrap().uid(), 54_321);
    }
}
