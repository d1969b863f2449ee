//! Finds the file that a name stands for, and whether another user could have put it there.
//!
//! That user could otherwise make root overwrite any file through a link, or hand over a secret through a file's mode.
//! Each step is opened relative to the one before, so nothing that has been checked can be exchanged afterwards.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, PROC_SUPER_MAGIC, fstatfs, openat, readlinkat};
use rustix::io::Errno;

use crate::edge::sys::service_user::{has_acl, sole_member};

/// Maximum number of symbolic links in a path, as in Linux (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// The end of a path.
pub(super) struct Target {
    /// The directory that holds the file, and the file's name in it.
    pub(super) folder: File,
    pub(super) entry: OsString,
    /// The path without symbolic links, except those of /proc. Unless it is trusted, it may lead elsewhere by now.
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
    /// Fails if a directory is missing, if another user could have planted a link on the way, or if the path ends in
    /// anything but a regular file and is not trusted.
    pub(super) fn of(name: &Path) -> io::Result<Target> {
        let parts = |path: &Path| path.iter().rev().map(OsString::from).collect::<Vec<_>>();
        let mut rest = if name.as_os_str().as_encoded_bytes().ends_with(b"/") { Vec::new() } else { parts(name) };
        let mut path = PathBuf::from(if name.is_absolute() { "/" } else { "." });
        let (mut folder, mut is_trusted, mut links) = (locate(CWD, path.as_os_str(), OFlags::DIRECTORY)?, true, 0);
        while let Some(entry) = rest.pop() {
            // Only a request for a directory triggers an automount.
            let found = locate(&folder, &entry, OFlags::NOFOLLOW | OFlags::DIRECTORY);
            let found = match found.or_else(|_| locate(&folder, &entry, OFlags::NOFOLLOW)) {
                Err(error) if error.kind() == ErrorKind::NotFound && rest.is_empty() => {
                    return Ok(Target { path: path.join(&entry), folder, entry, meta: None, is_trusted });
                }
                found => found?,
            };
            let meta = found.metadata()?;
            is_trusted &= entry == "/" || !may_be_planted(&path, &folder.metadata()?, &meta)?;
            if rest.is_empty() && !is_trusted && !meta.is_file() && !meta.is_dir() {
                let what = if meta.is_symlink() { "symbolic link" } else { "special file" };
                let why = format!("another user could have put this {what} there: name a regular file");
                return Err(io::Error::other(why));
            }
            // The owner of a link proves nothing: whoever can change its directory can give it another link's name.
            if meta.is_symlink() && !is_trusted {
                let link = path.join(&entry);
                let why = format!("another user could have put the symbolic link {} there", link.display());
                return Err(io::Error::other(why + ": name the directory that it should lead to"));
            }
            // The links of /proc, as behind /dev/stdout, stand for open files and not for their names.
            if meta.is_symlink() && fstatfs(&folder)?.f_type != PROC_SUPER_MAGIC {
                links += 1;
                if links > LINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                let text = readlinkat(&found, "", Vec::new())?;
                rest.extend(parts(Path::new(OsStr::from_bytes(text.as_bytes()))));
            } else if rest.is_empty() {
                return Ok(Target { path: path.join(&entry), folder, entry, meta: Some(meta), is_trusted });
            } else {
                folder = if meta.is_symlink() { locate(&folder, &entry, OFlags::DIRECTORY)? } else { found };
                path.push(entry);
            }
        }
        Err(Errno::ISDIR.into())
    }

    /// Returns this process's standard output or error, if the target is its link in /proc. Opening the link would not
    /// share the position in a file with the shell.
    pub(super) fn own_stream(&self) -> Option<File> {
        self.meta.as_ref().filter(|meta| meta.is_symlink())?;
        let stream = match self.entry.to_str()? {
            "1" => io::stdout().as_fd().try_clone_to_owned(),
            "2" => io::stderr().as_fd().try_clone_to_owned(),
            _ => return None,
        };
        let stream = File::from(stream.ok()?);
        let (own, named) = (stream.metadata().ok()?, fs::metadata(&self.path).ok()?);
        ((own.dev(), own.ino()) == (named.dev(), named.ino())).then_some(stream)
    }

    /// Whether the target is something that cannot be replaced, such as a pipe or a device.
    pub(super) fn is_special(&self) -> bool {
        self.meta.as_ref().is_some_and(|meta| !meta.is_file())
    }
}

/// Opens an entry of `folder` as a place in the file system, which needs no permission to read it.
fn locate(folder: impl AsFd, entry: &OsStr, flags: OFlags) -> io::Result<File> {
    Ok(openat(folder, entry, flags | OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Returns root and this user. In a user namespace, root's files have another number.
fn trusted_users() -> io::Result<[u32; 3]> {
    Ok([0, fs::metadata("/")?.uid(), rustix::process::geteuid().as_raw()])
}

/// Whether another user could have created an entry of `folder`, which `meta` describes.
fn may_be_planted(folder: &Path, meta: &Metadata, entry: &Metadata) -> io::Result<bool> {
    let trusted = trusted_users()?;
    let has_own_group = || !has_acl(folder) && sole_member(meta.gid()).is_some_and(|uid| trusted.contains(&uid));
    let is_shared = meta.mode() & 0o002 != 0 || (meta.mode() & 0o020 != 0 && !has_own_group());
    // In a sticky directory nobody can replace another's entry, but anybody may add a second name of a file.
    let is_sticky = meta.mode() & 0o1000 != 0;
    let is_protected = is_sticky && trusted.contains(&entry.uid()) && (entry.is_dir() || entry.nlink() == 1);
    Ok(!trusted.contains(&meta.uid()) || (is_shared && !is_protected))
}
