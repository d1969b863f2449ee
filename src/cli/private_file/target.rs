//! Finds the file that a name stands for, and whether another user could have put it there.
//!
//! That user could otherwise make root overwrite any file through a link, or hand over a secret through a file's mode.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{PROC_SUPER_MAGIC, statfs};
use rustix::io::Errno;

use crate::edge::sys::service_user::{has_acl, sole_member};

/// Maximum number of symbolic links in a path, as in Linux (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// The end of a path.
pub(super) struct Target {
    /// The path without symbolic links, except those of /proc.
    pub(super) path: PathBuf,
    /// `None` if the file is missing.
    pub(super) meta: Option<Metadata>,
    /// Whether only root and this user can change what the path leads to.
    pub(super) is_trusted: bool,
}

impl Target {
    /// Follows `name`.
    ///
    /// # Errors
    /// Fails if a directory is missing, or if the path ends in anything but a regular file and is not trusted.
    pub(super) fn of(name: &Path) -> io::Result<Target> {
        let parts = |path: &Path| path.iter().rev().map(OsString::from).collect::<Vec<_>>();
        let mut rest = if name.as_os_str().as_encoded_bytes().ends_with(b"/") { Vec::new() } else { parts(name) };
        let (mut folder, mut is_trusted, mut links) = (PathBuf::from("."), true, 0);
        while let Some(part) = rest.pop() {
            let path = folder.join(&part);
            let meta = match fs::symlink_metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound && rest.is_empty() => {
                    return Ok(Target { path, meta: None, is_trusted });
                }
                found => found?,
            };
            is_trusted &= part == "/" || !may_be_planted(&folder, &meta)?;
            if rest.is_empty() && !is_trusted && !meta.is_file() && !meta.is_dir() {
                let what = if meta.is_symlink() { "symbolic link" } else { "special file" };
                let why = format!("another user could have put this {what} there: name a regular file");
                return Err(io::Error::other(why));
            }
            // The links of /proc, as behind /dev/stdout, stand for open files and not for their names.
            if meta.is_symlink() && statfs(&folder)?.f_type != PROC_SUPER_MAGIC {
                links += 1;
                if links > LINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                rest.extend(parts(&fs::read_link(&path)?));
            } else if rest.is_empty() {
                return Ok(Target { path, meta: Some(meta), is_trusted });
            } else {
                folder = path;
            }
        }
        Err(Errno::ISDIR.into())
    }

    /// Whether the target is something that cannot be replaced, such as a pipe or a device.
    pub(super) fn is_special(&self) -> bool {
        self.meta.as_ref().is_some_and(|meta| !meta.is_file())
    }
}

/// Whether another user could have created an entry of `folder`.
fn may_be_planted(folder: &Path, entry: &Metadata) -> io::Result<bool> {
    // In a user namespace, root's files have another number.
    let trusted = [0, fs::metadata("/")?.uid(), rustix::process::geteuid().as_raw()];
    let meta = fs::metadata(folder)?;
    let has_own_group = || !has_acl(folder) && sole_member(meta.gid()).is_some_and(|uid| trusted.contains(&uid));
    let is_shared = meta.mode() & 0o002 != 0 || (meta.mode() & 0o020 != 0 && !has_own_group());
    // In a sticky directory nobody can replace another's entry, but anybody may add a second name of a file.
    let is_sticky = meta.mode() & 0o1000 != 0;
    let is_protected = is_sticky && trusted.contains(&entry.uid()) && (entry.is_dir() || entry.nlink() == 1);
    Ok(!trusted.contains(&meta.uid()) || (is_shared && !is_protected))
}
