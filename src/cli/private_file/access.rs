//! Writes a file that another program reads, so that it keeps its owner, group, mode and ACL.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{Mode, OFlags, XattrFlags, fremovexattr, fsetxattr, lgetxattr, openat};

use crate::cli::Failure;
use crate::cli::args::AccessArgs;
use crate::edge::sys::service_user::ACL_ATTRIBUTE;

use super::PrivateFile;
use super::target::Target;

/// Maximum size of an extended attribute (xattr(7)).
const ACL_BYTES_MAX: usize = 64 * 1024;

/// Replaces a file, and returns a warning about the access to it, if there is one.
///
/// # Errors
/// Fails if the file cannot be written, cannot be given what `args` demands, or would let every user read it although
/// `args` has no mode.
pub(in crate::cli) fn write(name: &Path, args: &AccessArgs, bytes: &[u8]) -> Result<Option<String>, Failure> {
    let target = Target::of(name).map_err(|error| Failure::in_file(name, error))?;
    let kept = target.meta.as_ref().filter(|old| old.is_file() && target.is_trusted && !target.is_special());
    if let Some(mode) = kept.map(|old| old.mode() & 0o777).filter(|mode| args.mode.is_none() && mode & 0o004 != 0) {
        let remedy = format!("give --mode 0600, or --mode {mode:04o} if the content is no secret");
        return Err(Failure::in_file(
            name,
            format!("nothing was written, because every user can read this file: {remedy}"),
        ));
    }
    rewrite(name, args, bytes)
}

/// Like [`write()`], for a file that this process has written before. Its user's command may have opened it to all since.
///
/// # Errors
/// Fails if the file cannot be written, or cannot be given what `args` demands.
pub(in crate::cli) fn rewrite(name: &Path, args: &AccessArgs, bytes: &[u8]) -> Result<Option<String>, Failure> {
    let failed = |error| Failure::in_file(name, error);
    let mut new = PrivateFile::create(name)?;
    new.write_all(bytes)?;
    let warning = if new.target.is_special() { None } else { grant(&new.file, &new.target, args).map_err(failed)? };
    new.keep()?;
    Ok(warning.map(|text| format!("warning: {}: {text}", name.display())))
}

/// Begins a file that is to replace `name`, and has the same readers.
///
/// # Errors
/// Fails if the file cannot be created, or its group would lose access.
pub(in crate::cli) fn successor(name: &Path) -> Result<PrivateFile, Failure> {
    let (new, failed) = (PrivateFile::create(name)?, |error| Failure::in_file(name, error));
    if let Some(old) = new.target.meta.as_ref().filter(|old| old.is_file()) {
        let group = (old.mode() & 0o040 != 0).then(|| old.gid());
        grant(&new.file, &new.target, &AccessArgs { group, ..AccessArgs::default() }).map_err(failed)?;
    }
    Ok(new)
}

/// Returns whether a file contains `bytes`.
///
/// # Errors
/// Fails if the name cannot be followed, or does not lead to a regular or a missing file.
pub(in crate::cli) fn contains(name: &Path, bytes: &[u8]) -> Result<bool, Failure> {
    let target = Target::of(name).map_err(|error| Failure::in_file(name, error))?;
    if target.is_special() {
        return Err(Failure::in_file(name, "--out must name a regular file"));
    }
    // The file may have been replaced by a link or a pipe meanwhile.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(file) = openat(&target.folder, &target.entry, flags, Mode::empty()) else { return Ok(false) };
    let mut content = Vec::new();
    Ok(File::from(file).take(bytes.len() as u64 + 1).read_to_end(&mut content).is_ok() && content == bytes)
}

/// Whether every user can use a file, or its group can and the file may have been planted.
pub(in crate::cli) fn is_exposed(name: &Path) -> bool {
    let Ok(Target { meta: Some(meta), is_trusted, .. }) = Target::of(name) else { return false };
    meta.mode() & if is_trusted { 0o006 } else { 0o077 } != 0
}

/// Gives a new file the access that `args` demands, and otherwise that of the file that it replaces.
fn grant(new: &File, target: &Target, args: &AccessArgs) -> io::Result<Option<String>> {
    if args.owner.is_some() || args.group.is_some() {
        let given = fchown(new, args.owner, args.group);
        given.map_err(|error| io::Error::other(format!("--owner or --group: {error}")))?;
    }
    let old = target.meta.as_ref().filter(|_| target.is_trusted);
    if let Some(old) = old {
        // Only root may give a file away, and others only to their own groups. The result is examined below.
        let _ = fchown(new, None, args.group.or(Some(old.gid())));
        let _ = fchown(new, args.owner.or(Some(old.uid())), None);
    }
    let got = new.metadata()?;
    let is_group_settled = |old: &Metadata| args.group.is_some() || old.gid() == got.gid();
    // The old mode must not let another group in.
    let old_mode = old.filter(|old| is_group_settled(old)).map(|old| {
        // Another group may only read.
        old.mode() & if old.gid() == got.gid() { 0o777 } else { 0o757 }
    });
    let for_group = if args.group.is_some() { 0o040 } else { 0 };
    let mode = args.mode.unwrap_or(old_mode.unwrap_or(0o600) | for_group);
    let mut acl = vec![0; ACL_BYTES_MAX];
    match old_mode
        .filter(|_| args.mode.is_none())
        .and_then(|_| lgetxattr(&target.path, ACL_ATTRIBUTE, acl.as_mut_slice()).ok())
    {
        Some(length) => fsetxattr(new, ACL_ATTRIBUTE, acl.get(..length).unwrap_or_default(), XattrFlags::empty())?,
        // The directory's default ACL may name users that the old file did not.
        None if old.is_some() => drop(fremovexattr(new, ACL_ATTRIBUTE)),
        None => {}
    }
    // Some file systems have one mode for all files, and refuse another.
    if (mode != 0o600 || old.is_some()) && new.metadata()?.mode() & 0o777 != mode {
        new.set_permissions(Permissions::from_mode(mode))?;
    }
    let is_changed = target.meta.as_ref().is_some_and(|old| {
        (args.owner.is_none() && old.uid() != got.uid())
            || (!is_group_settled(old) && old.mode() & 0o070 != 0)
            || (args.mode.is_none() && args.group.is_none() && old.mode() & 0o077 & !mode != 0)
    });
    let why = if target.is_trusted { "this user may not set them" } else { "another user could have put it there" };
    Ok(if is_changed {
        Some(format!("its owner, group or mode is not kept, because {why}; see --owner, --group and --mode"))
    } else {
        (args.mode.is_none() && mode & 0o006 != 0)
            .then(|| format!("every user of this machine can use it, with mode {mode:04o}; see --mode"))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn mode_of(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn a_link_is_followed_and_the_mode_is_kept_except_for_an_export() {
        let folder = tempfile::tempdir().unwrap();
        let [file, link, circle] = ["file", "link", "circle"].map(|name| folder.path().join(name));
        symlink("file", &link).and_then(|()| symlink("circle", &circle)).unwrap();
        let plain = AccessArgs::default();
        assert_eq!((write(&link, &plain, b"new"), mode_of(&file)), (Ok(None), 0o600));
        for (before, asked, after, warns) in
            [(0o640, None, 0o640, false), (0o4644, None, 0o644, true), (0o644, Some(0o440), 0o440, false)]
        {
            set_mode(&file, before);
            let args = AccessArgs { mode: asked, ..plain };
            assert_eq!(write(&link, &args, b"next").is_err(), warns);
            let warning = rewrite(&link, &args, b"next").unwrap();
            assert_eq!((mode_of(&file), warning.is_some()), (after, warns), "{before:o}");
        }
        assert_eq!(
            [&b"next"[..], b"nex", b"next\n"].map(|bytes| contains(&link, bytes).unwrap()),
            [true, false, false]
        );
        PrivateFile::create(&link).unwrap().write_and_keep(b"export").unwrap();
        assert_eq!((link.is_symlink(), mode_of(&file), fs::read(&file).unwrap()), (true, 0o600, b"export".to_vec()));
        assert!(write(&circle, &plain, b"").is_err());
    }

    #[test]
    fn nothing_is_trusted_below_a_directory_that_others_can_change() {
        let folder = tempfile::tempdir().unwrap();
        let inner = folder.path().join("inner");
        let [file, link] = ["file", "link"].map(|name| inner.join(name));
        fs::create_dir(&inner).and_then(|()| fs::write(&file, "old")).and_then(|()| symlink("file", &link)).unwrap();
        for (shared, mode, is_trusted) in
            [(&*inner, 0o1777, true), (&inner, 0o777, false), (folder.path(), 0o777, false)]
        {
            set_mode(&file, 0o640);
            set_mode(shared, mode);
            assert_eq!(PrivateFile::create(&link).is_ok(), is_trusted);
            let warning = write(&file, &AccessArgs::default(), b"new").unwrap();
            assert_eq!((mode_of(&file) == 0o640, warning.is_none()), (is_trusted, is_trusted), "{warning:?}");
            set_mode(shared, 0o700);
        }
    }

    #[test]
    #[ignore = "needs a file system with ACLs"]
    fn an_acl_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        // Version 2, then the owner, this user by name, the group, the mask and others (linux/posix_acl_xattr.h).
        let named = rustix::process::geteuid().as_raw();
        let entries = [(1, 6, !0), (2, 4, named), (4, 0, !0), (0x10, 4, !0), (0x20, 0, !0)];
        let words =
            entries.into_iter().flat_map(|(tag, permissions, id): (u32, u32, u32)| [tag | (permissions << 16), id]);
        let acl: Vec<u8> = [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect();
        let set = fsetxattr(File::create(&file).unwrap(), ACL_ATTRIBUTE, &acl, XattrFlags::empty());
        assert!(set.is_ok(), "SKIP: the temporary directory has no ACLs");
        assert_eq!(write(&file, &AccessArgs::default(), b"new"), Ok(None));
        let mut kept = vec![0; acl.len()];
        lgetxattr(&file, ACL_ATTRIBUTE, kept.as_mut_slice()).unwrap();
        assert_eq!(kept, acl);
    }

    #[test]
    #[ignore = "needs root"]
    fn the_owner_is_kept_only_if_that_user_cannot_have_planted_the_file() {
        assert!(rustix::process::geteuid().is_root(), "SKIP: only root can give a file away");
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        let written = |owner, group| {
            write(&file, &AccessArgs { mode: None, owner, group }, b"new").unwrap();
            fs::metadata(&file).map(|meta| (meta.uid(), meta.gid(), mode_of(&file))).unwrap()
        };
        assert_eq!(written(Some(54_321), Some(54_322)), (54_321, 54_322, 0o640));
        assert_eq!(written(None, None), (54_321, 54_322, 0o640));
        // The former group's right to write does not pass to another.
        set_mode(&file, 0o660);
        assert_eq!([54_322, 54_323, 54_322].map(|group| written(None, Some(group)).2), [0o660, 0o640, 0o640]);
        set_mode(folder.path(), 0o1777);
        assert_eq!(written(None, None), (0, 0, 0o600));
        set_mode(folder.path(), 0o755);
        chown(folder.path(), Some(54_321), None).and_then(|()| chown(&file, Some(54_321), None)).unwrap();
        assert_eq!(written(None, None), (0, 0, 0o600));
    }
}
