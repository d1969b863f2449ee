//! The backup directory: writes and verifies archives in the format of `holdfast operator snapshot save`, on a separate
//! thread (R8.16).
//!
//! A backup is written under a temporary name, synced and renamed, and the directory is synced. It counts only after it
//! has been read back and validated as the upload of a restore is. Files with other names and the backups of other
//! clusters are never touched, and a good backup is removed only when `keep` newer good ones exist. The server state
//! machine decides when to take one.

mod before_restore;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;

use log::info;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::base::time::WallTime;
use crate::config::Config;
use crate::server::tasks::backups::{Backup, BackupOwner, BackupReport, BackupRequest};
use crate::state::State;
use crate::state::snapshot::summary::first_pass;
use crate::state::snapshot::{self, nomad_rows};
use crate::wire::archive::{Envelope, MAX_ARCHIVE_BYTES, Meta, peek_meta};

use super::inbox::{InboxMessage, InboxSender};
use crate::edge::database::TABLES_ID;
use crate::edge::storage::direct_read;
use crate::edge::storage::files::{free_bytes, sync_folder, sync_name, unusable};
use crate::edge::sys::clock;
use crate::edge::sys::panics::{catch_panic, lock};

/// Default backup directory, relative to the data directory.
const FOLDER: &str = "backups";
/// Suffix of a backup that is still being written. The cluster's tag precedes it, except in earlier versions.
const UNFINISHED: &str = ".tmp";
/// Length of the timestamp in a file name, in bytes.
const TIME_BYTES: usize = 16;
/// Length of the start of an archive that holds its metadata, in bytes.
const HEAD_BYTES: u64 = 64 * 1024;
/// Number of successive seconds that are tried for a backup's name.
const NAMES_MAX: i64 = 16;
/// Number of other clusters' backups that the log names.
const LOGGED_MAX: usize = 20;
/// Resolution of the timestamp in a file name.
const ONE_SECOND_NANOS: i64 = 1_000_000_000;

/// Time by which a backup may be dated in the future, because of another server's clock, in nanoseconds.
const SKEW_NANOS: i64 = 300 * ONE_SECOND_NANOS;

/// The directory that holds the backups.
#[derive(Clone, Debug)]
pub(crate) struct BackupFolder {
    path: PathBuf,
    /// The start of the files' names, which the region follows.
    prefix: &'static str,
    region: String,
    /// Free space that backups must leave on the file system, in bytes.
    floor_bytes: u64,
    /// The data directory, if snapshots are written to it. On its file system, backups also leave space for one.
    data_dir: Option<PathBuf>,
}

/// A file whose name matches the pattern of a backup. Files are ordered from the oldest to the newest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BackupFile {
    /// False if the file is dated in the future. Its age is then unknown, so it must not pass for a fresh backup.
    is_past: bool,
    at: WallTime,
    name: String,
}

/// This cluster's backups in the directory, newest first.
#[derive(Debug, Default)]
struct BackupListing {
    all: Vec<BackupFile>,
    /// Valid backups and their sizes, at most `keep` of them. Older ones were not read.
    good: Vec<(BackupFile, u64)>,
    damaged: Vec<(BackupFile, String)>,
    /// The backups of other clusters or users, oldest first.
    foreign: Vec<BackupFile>,
}

impl BackupFolder {
    /// Returns the configured directory. Does not touch the disk.
    pub(crate) fn new(config: &Config, data_dir: &Path) -> BackupFolder {
        let path = config.backup_dir.clone().unwrap_or_else(|| data_dir.join(FOLDER));
        let data_dir = config.postgres.is_none().then(|| data_dir.to_owned());
        BackupFolder {
            path,
            prefix: "holdfast",
            region: config.region.clone(),
            floor_bytes: config.min_free_bytes,
            data_dir,
        }
    }

    /// Runs a backup request on a new thread, which sends [`InboxMessage::BackedUp`] to the event loop.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(in crate::edge) fn start(
        &self,
        request: BackupRequest,
        owner: BackupOwner,
        inbox: &InboxSender,
    ) -> Result<(), String> {
        let (folder, inbox, owner) = (self.clone(), inbox.clone(), owner.within(&lock(&TABLES_ID)));
        let work = move || {
            let report = catch_panic(|| folder.perform(request, &owner, clock::wall())).unwrap_or_else(|panic| {
                let error = format!("{}: {panic}", folder.path.display());
                BackupReport { error: Some(error), ..BackupReport::default() }
            });
            inbox.tell(InboxMessage::BackedUp(Box::new(report)));
        };
        let started = thread::Builder::new().name("backup".to_owned()).spawn(work);
        started.map(drop).map_err(|error| format!("starting the thread for backups: {error}"))
    }

    fn perform(&self, request: BackupRequest, owner: &BackupOwner, now: WallTime) -> BackupReport {
        let (BackupRequest::Look { keep } | BackupRequest::Take { keep, .. }) = request;
        let mut report = BackupReport::default();
        let mut found = match self.look(keep, owner, now, &mut report.troubles) {
            Ok(found) => found,
            Err(error) => return BackupReport { error: Some(error), ..report },
        };
        if let BackupRequest::Take { state, history_bytes, meta, at, .. } = request {
            let state = State::clone(&state).with_history_within(history_bytes);
            match self.take(&found, &state, (owner.mark(*meta), owner.tag()), at) {
                Ok((named, bytes)) => {
                    report.taken = true;
                    found.all.insert(0, named.clone());
                    found.good.insert(0, (named, bytes));
                    self.remove_old(&mut found, keep, &mut report.troubles);
                }
                Err(error) => report.error = Some(error),
            }
        } else if !found.foreign.is_empty() {
            let names: Vec<&str> = found.foreign.iter().take(LOGGED_MAX).map(|file| &*file.name).collect();
            let files = format!("dir={} count={} files={}", self.path.display(), found.foreign.len(), names.join(","));
            info!(target: "holdfast::server", "the backups of other clusters or users are not removed: {files}");
        }
        report.looked = true;
        report.good = found.good.len();
        if let Some(future) = found.all.iter().find(|file| !file.is_past) {
            let path = self.path.join(&future.name);
            report.troubles.push(format!("{} is dated in the future, and counts as old", path.display()));
        }
        report.newest = found.good.first().filter(|(named, _)| named.is_past).map(|(named, bytes)| {
            let file = self.path.join(&named.name).display().to_string();
            Backup { at: named.at, bytes: *bytes, file }
        });
        report.damaged = found.damaged.into_iter().map(|(_, what)| what).collect();
        report
    }

    /// Lists the backups and verifies them, newest first, until `keep` good ones are found.
    fn look(
        &self,
        keep: usize,
        owner: &BackupOwner,
        now: WallTime,
        troubles: &mut Vec<String>,
    ) -> Result<BackupListing, String> {
        // Only the last folder is made: what should lie on a disk that is not mounted is not put elsewhere.
        match DirBuilder::new().mode(0o700).create(&self.path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(unusable("making", &self.path, &error)),
            Ok(()) => sync_name(&self.path).map_err(|error| unusable("syncing the name of", &self.path, &error))?,
        }
        let mut found = self.list(owner, now, troubles)?;
        for named in &found.all {
            if found.good.len() >= keep {
                break;
            }
            let path = self.path.join(&named.name);
            match check(&path) {
                Ok((_, bytes)) => found.good.push((named.clone(), bytes)),
                // The file was removed after the listing.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => found.damaged.push((named.clone(), format!("{}: {error}", path.display()))),
            }
        }
        Ok(found)
    }

    /// Lists the backups, and removes partial files left by a crash.
    fn list(&self, owner: &BackupOwner, now: WallTime, troubles: &mut Vec<String>) -> Result<BackupListing, String> {
        let listing = |error: io::Error| unusable("listing", &self.path, &error);
        let mut found = BackupListing::default();
        for entry in fs::read_dir(&self.path).map_err(listing)? {
            let entry = entry.map_err(listing)?;
            let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
            let unfinished = name.strip_suffix(UNFINISHED);
            let tagged = unfinished.and_then(|name| name.rsplit_once('.')).filter(|(stem, _)| stem.ends_with(".snap"));
            let stem = tagged.map(|(stem, _)| stem).or(unfinished).unwrap_or(&name);
            let Some(at) = time_of(self.prefix, &self.region, stem) else { continue };
            if !entry.file_type().is_ok_and(|kind| kind.is_file()) {
                continue;
            }
            let is_unfinished = unfinished.is_some();
            let is_foreign = tagged.map_or_else(|| is_foreign(&entry.path(), owner), |(_, tag)| Ok(tag != owner.tag()));
            let file = BackupFile { is_past: at.unix_nanos().saturating_sub(now.unix_nanos()) <= SKEW_NANOS, at, name };
            match is_foreign {
                Ok(false) if is_unfinished => self.remove(&file.name, troubles),
                Ok(false) => found.all.push(file),
                Ok(true) => found.foreign.push(file),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => found.foreign.push(file),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // A file that cannot be read may be anybody's, so it is never removed.
                Err(error) => found.damaged.push((file, format!("{}: {error}", entry.path().display()))),
            }
        }
        found.all.sort_unstable_by(|one, other| other.cmp(one));
        found.foreign.sort_unstable();
        Ok(found)
    }

    /// Writes a backup and verifies it by reading it back.
    fn take(
        &self,
        found: &BackupListing,
        state: &State,
        (meta, tag): (Meta, &str),
        at: WallTime,
    ) -> Result<(BackupFile, u64), String> {
        self.check_free_space(0, state)?;
        let index = meta.index;
        let id = meta.id.clone();
        let envelope = Envelope::new(meta, snapshot::write(state), nomad_rows::write(state));
        let envelope = envelope.map_err(|error| format!("{}: {error}", self.path.display()))?;
        // Names must sort in the order of creation, even if two are taken in one second or clocks differ a little.
        let after = found
            .all
            .iter()
            .chain(&found.foreign)
            .max()
            .filter(|newest| newest.is_past)
            .map(|newest| newest.at.unix_nanos().saturating_add(ONE_SECOND_NANOS));
        let at = after.unwrap_or(i64::MIN).max(at.unix_nanos());
        let name_at =
            |at| format!("{}-{}-{}-{index}.snap", self.prefix, self.region, WallTime::from_unix_nanos(at).basic_utc());
        let unfinished = self.path.join(format!("{}.{tag}{UNFINISHED}", name_at(at)));
        let names = (0..NAMES_MAX).map(|nth| name_at(at.saturating_add(nth * ONE_SECOND_NANOS)));
        let name = self.write(&unfinished, envelope, state).and_then(|()| self.rename(&unfinished, names));
        // Free the space in case the disk is full, and report the first error.
        let name = name.inspect_err(|_| _ = fs::remove_file(&unfinished))?;
        let (path, at) = (self.path.join(&name), WallTime::from_unix_nanos(at));
        let sound = sync_folder(&self.path).and_then(|()| {
            let (read, bytes) = check(&path).map_err(|error| format!("reading back {}: {error}", path.display()))?;
            let same = (read.id, read.index) == (id, index);
            same.then_some(bytes)
                .ok_or_else(|| format!("reading back {}: other bytes than were written", path.display()))
        });
        let bytes = sound.inspect_err(|_| _ = fs::remove_file(&path))?;
        Ok((BackupFile { is_past: true, at: time_of(self.prefix, &self.region, &name).unwrap_or(at), name }, bytes))
    }

    /// Gives a file the first of `names` that is free, since another cluster may be taking a backup too.
    fn rename(&self, from: &Path, names: impl Iterator<Item = String>) -> Result<String, String> {
        for name in names {
            let to = self.path.join(&name);
            let renamed = match renameat_with(CWD, from, CWD, &to, RenameFlags::NOREPLACE) {
                Err(Errno::EXIST) => continue,
                // Network file systems lack the flag.
                Err(_) if to.exists() => continue,
                Err(_) => fs::rename(from, &to),
                Ok(()) => Ok(()),
            };
            return renamed.map(|()| name).map_err(|error| unusable("renaming", from, &error));
        }
        Err(unusable("renaming", from, &ErrorKind::AlreadyExists.into()))
    }

    /// Writes and syncs an archive, unless it would take the space that must stay free.
    fn write(&self, path: &Path, envelope: Envelope, state: &State) -> Result<(), String> {
        let failed = |error: io::Error| unusable("writing", path, &error);
        let pieces = |envelope: Envelope| envelope.pieces(snapshot::write(state), nomad_rows::write(state));
        // The exact size takes a second compression, which only a nearly full disk is worth.
        if self.check_free_space(envelope.max_archive_bytes(), state).is_err() {
            self.check_free_space(pieces(envelope.clone()).map(|piece| piece.len() as u64).sum(), state)?;
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
        pieces(envelope).try_for_each(|piece| file.write_all(&piece)).and_then(|()| file.sync_all()).map_err(failed)
    }

    /// Checks that writing `bytes` leaves the configured minimum of free space and, on the data disk, space for a
    /// snapshot of `state` (R8.17).
    fn check_free_space(&self, bytes: u64, state: &State) -> Result<(), String> {
        let Some(free) = free_bytes(&self.path) else { return Ok(()) };
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let is_shared = self.data_dir.as_deref().is_some_and(|data_dir| device(data_dir) == device(&self.path));
        let floor = self.floor_bytes.saturating_add(if is_shared { state.bytes_about() } else { 0 });
        if free >= floor.saturating_add(bytes) {
            return Ok(());
        }
        let path = self.path.display();
        Err(format!("{path}: {free} bytes are free on its disk; {bytes} are needed, and {floor} are kept free"))
    }

    /// Removes backups older than the newest `keep` good ones. A backup that was just found damaged stays for another
    /// round, so that an operator can inspect it.
    fn remove_old(&self, found: &mut BackupListing, keep: usize, troubles: &mut Vec<String>) {
        found.good.truncate(keep);
        let Some((oldest, _)) = found.good.get(keep.saturating_sub(1)) else { return };
        for old in found.all.iter().filter(|one| *one < oldest) {
            if found.damaged.iter().all(|(damaged, _)| damaged != old) {
                self.remove(&old.name, troubles);
            }
        }
    }

    fn remove(&self, name: &str, troubles: &mut Vec<String>) {
        let path = self.path.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => troubles.push(unusable("removing", &path, &error)),
            _ => {}
        }
    }
}

/// Parses the timestamp from the file name of a region's backup. Returns `None` for other files.
fn time_of(prefix: &str, region: &str, name: &str) -> Option<WallTime> {
    let rest = name.strip_prefix(prefix)?.strip_prefix('-')?.strip_prefix(region)?.strip_prefix('-')?;
    let (time, rest) = rest.split_at_checked(TIME_BYTES)?;
    let index = rest.strip_prefix('-')?.strip_suffix(".snap")?;
    let is_index = !index.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit());
    WallTime::from_basic_utc(time).filter(|_| is_index)
}

/// Whether a file is another cluster's backup. One whose metadata is destroyed can be restored by nobody, and counts as a
/// damaged backup of this cluster.
fn is_foreign(path: &Path, owner: &BackupOwner) -> io::Result<bool> {
    let mut head = Vec::new();
    File::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(peek_meta(&head).is_some_and(|meta| !owner.owns(&meta)))
}

/// Validates a backup's on-disk contents, not what the page cache holds. Returns its metadata and its size.
fn check(path: &Path) -> io::Result<(Meta, u64)> {
    let open = || direct_read::open(path).map(|file| file.take(MAX_ARCHIVE_BYTES as u64));
    let ((meta, _, bytes), rest) = first_pass(open()?, |_| ()).map_err(io::Error::other)?;
    rest.finish(|| open().map_err(|error| error.to_string())).map_err(io::Error::other)?;
    Ok((meta, bytes))
}

#[cfg(test)]
mod tests;
