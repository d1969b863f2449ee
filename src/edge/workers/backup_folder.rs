//! The backup directory: writes and verifies archives in the format of `holdfast operator snapshot save`, on a separate
//! thread (R8.16).
//!
//! A backup is written under a temporary name, synced and renamed, and the directory is synced. It counts only after it
//! has been read back and validated as the upload of a restore is. Files with other names and the backups of other
//! clusters are never touched, and a good regular backup is removed only when `keep` newer good ones exist. Extra backups
//! are counted apart. The server state machine decides when to take one.
//!
//! Servers that share the directory take turns, and skip a backup that another has just taken.

mod before_restore;
mod lock;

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
use crate::server::tasks::backups::{Backup, BackupContents, BackupOwner, BackupReport, BackupRequest, Occasion};
use crate::state::State;
use crate::state::snapshot::summary::first_pass;
use crate::state::snapshot::{self, nomad_rows};
use crate::wire::archive::{Envelope, MAX_ARCHIVE_BYTES, Meta, peek_meta};

use self::lock::FolderLock;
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
/// Follows the index in the name of an extra backup.
const EXTRA: &str = "-extra";
/// Number of extra backups that are kept, unless `keep` is lower.
const EXTRAS_MAX: usize = 3;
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

/// Age up to which a backup that is ahead of the state counts as another server's, in nanoseconds. An older one is of a
/// history that the cluster has lost.
const AHEAD_NANOS: i64 = 60 * ONE_SECOND_NANOS;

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
    index: u64,
    is_extra: bool,
}

/// This cluster's backups in the directory, newest first.
#[derive(Debug, Default)]
struct BackupListing {
    all: Vec<BackupFile>,
    /// Valid backups and their sizes, at most `keep` regular ones. Older ones were not read.
    good: Vec<(BackupFile, u64)>,
    damaged: Vec<(BackupFile, String)>,
    /// The backups of other clusters or users, oldest first.
    foreign: Vec<BackupFile>,
}

impl BackupListing {
    fn good_regular(&self) -> impl Iterator<Item = &BackupFile> {
        self.good.iter().map(|(file, _)| file).filter(|file| !file.is_extra)
    }

    /// Returns the time of the newest good regular backup, unless that is in the future.
    fn regular_at(&self) -> Option<WallTime> {
        self.good_regular().next().filter(|file| file.is_past).map(|file| file.at)
    }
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
        let mut report = BackupReport::default();
        let mut found = BackupListing::default();
        report.error = self.work(request, owner, now, &mut found, &mut report).err();
        report.newest = found.good.first().filter(|(named, _)| named.is_past).map(|(named, bytes)| {
            let file = self.path.join(&named.name).display().to_string();
            Backup { at: named.at, index: named.index, bytes: *bytes, file }
        });
        if let Some(future) = found.all.iter().find(|file| report.looked && !file.is_past) {
            let path = self.path.join(&future.name);
            report.troubles.push(format!("{} is dated in the future, and counts as old", path.display()));
        }
        (report.good, report.regular_at) = (found.good_regular().count(), found.regular_at());
        report.has_foreign = !found.foreign.is_empty();
        report.damaged = found.damaged.into_iter().map(|(_, what)| what).collect();
        report
    }

    /// Performs a request, and leaves in `found` what the directory then holds.
    fn work(
        &self,
        request: BackupRequest,
        owner: &BackupOwner,
        now: WallTime,
        found: &mut BackupListing,
        report: &mut BackupReport,
    ) -> Result<(), String> {
        self.make()?;
        let lock = FolderLock::take(self.path.join(format!("holdfast-{}.{}.lock", self.region, owner.tag())))?;
        *found = self.list(owner, now, &mut report.troubles)?;
        let (keep, occasion, contents) = match request {
            BackupRequest::Take { keep, occasion, contents } => (keep, occasion, contents),
            BackupRequest::Look { keep } => {
                drop(lock);
                self.verify(found, keep);
                self.log_foreign(found);
                report.looked = true;
                return Ok(());
            }
        };
        if self.is_needed(found, keep, occasion, &contents, report) {
            let (at, (state, meta)) = (contents.at, contents.finish());
            let is_extra = matches!(occasion, Occasion::Change(_));
            let (named, bytes) = self.take(found, &state, (owner.mark(meta), owner.tag()), at, is_extra)?;
            report.taken = true;
            found.all.insert(0, named.clone());
            found.good.insert(0, (named, bytes));
            self.remove_old(found, keep, &mut report.troubles);
        }
        Ok(())
    }

    /// Verifies the backups that an occasion is worth, and returns whether it still needs a new one.
    fn is_needed(
        &self,
        found: &mut BackupListing,
        keep: usize,
        occasion: Occasion,
        contents: &BackupContents,
        report: &mut BackupReport,
    ) -> bool {
        let newest = found.all.first().filter(|file| file.is_past).cloned();
        let is_recent = |file: &BackupFile| contents.at.unix_nanos().saturating_sub(file.at.unix_nanos()) < AHEAD_NANOS;
        // The newest file must never have an older state than the one before it.
        if let Some(ahead) = newest.as_ref().filter(|file| file.index > contents.meta.index && is_recent(file)) {
            self.verify_one(found, ahead.clone());
            if !found.good.is_empty() {
                return false;
            }
            found.damaged.retain(|(file, _)| file != ahead);
        }
        match occasion {
            Occasion::Interval(known) => {
                self.verify(found, keep);
                report.looked = true;
                found.regular_at() <= known
            }
            Occasion::Change(index) => {
                let has_change = |file: &BackupFile| (index..=contents.meta.index).contains(&file.index);
                newest.filter(has_change).into_iter().for_each(|file| self.verify_one(found, file));
                found.good.is_empty()
            }
        }
    }

    fn log_foreign(&self, found: &BackupListing) {
        if !found.foreign.is_empty() {
            let names: Vec<&str> = found.foreign.iter().take(LOGGED_MAX).map(|file| &*file.name).collect();
            let files = format!("dir={} count={} files={}", self.path.display(), found.foreign.len(), names.join(","));
            info!(target: "holdfast::server", "the backups of other clusters or users are not removed: {files}");
        }
    }

    /// Creates the directory, but not its parents: what should lie on a disk that is not mounted is not put elsewhere.
    fn make(&self) -> Result<(), String> {
        match DirBuilder::new().mode(0o700).create(&self.path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(unusable("making", &self.path, &error)),
            Ok(()) => sync_name(&self.path).map_err(|error| unusable("syncing the name of", &self.path, &error)),
        }
    }

    /// Verifies the backups, newest first, until `keep` good regular ones are found.
    fn verify(&self, found: &mut BackupListing, keep: usize) {
        for named in found.all.clone() {
            if found.good_regular().count() >= keep {
                break;
            }
            self.verify_one(found, named);
        }
    }

    fn verify_one(&self, found: &mut BackupListing, named: BackupFile) {
        let path = self.path.join(&named.name);
        match check(&path) {
            Ok((_, bytes)) => found.good.push((named, bytes)),
            // The file was removed after the listing.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => found.damaged.push((named, format!("{}: {error}", path.display()))),
        }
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
            let Some((at, index, is_extra)) = parse_name(self.prefix, &self.region, stem) else { continue };
            if !entry.file_type().is_ok_and(|kind| kind.is_file()) {
                continue;
            }
            let is_unfinished = unfinished.is_some();
            let is_foreign = tagged.map_or_else(|| is_foreign(&entry.path(), owner), |(_, tag)| Ok(tag != owner.tag()));
            let is_past = at.unix_nanos().saturating_sub(now.unix_nanos()) <= SKEW_NANOS;
            let file = BackupFile { is_past, at, name, index, is_extra };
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
        is_extra: bool,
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
        let kind = if is_extra { EXTRA } else { "" };
        let name_at = |at| {
            format!("{}-{}-{}-{index}{kind}.snap", self.prefix, self.region, WallTime::from_unix_nanos(at).basic_utc())
        };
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
        let at = parse_name(self.prefix, &self.region, &name).map_or(at, |(at, ..)| at);
        Ok((BackupFile { is_past: true, at, name, index, is_extra }, bytes))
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

    /// Removes the backups that are older than the newest `keep` good regular ones, and all but the newest extra ones. A
    /// backup that was just found damaged stays for another round, so that an operator can inspect it.
    fn remove_old(&self, found: &mut BackupListing, keep: usize, troubles: &mut Vec<String>) {
        let oldest = found.good_regular().nth(keep.saturating_sub(1)).cloned();
        let is_old = |file: &BackupFile| oldest.as_ref().is_some_and(|oldest| file < oldest);
        let mut extras = 0;
        for file in found.all.iter().filter(|file| found.damaged.iter().all(|(damaged, _)| damaged != *file)) {
            extras += usize::from(file.is_extra);
            if is_old(file) || (file.is_extra && extras > keep.min(EXTRAS_MAX)) {
                self.remove(&file.name, troubles);
            }
        }
        found.good.retain(|(file, _)| !is_old(file));
    }

    fn remove(&self, name: &str, troubles: &mut Vec<String>) {
        let path = self.path.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => troubles.push(unusable("removing", &path, &error)),
            _ => {}
        }
    }
}

/// Parses the file name of a region's backup into its time, its index, and whether it is an extra one. Returns `None` for
/// other files.
fn parse_name(prefix: &str, region: &str, name: &str) -> Option<(WallTime, u64, bool)> {
    let rest = name.strip_prefix(prefix)?.strip_prefix('-')?.strip_prefix(region)?.strip_prefix('-')?;
    let (time, rest) = rest.split_at_checked(TIME_BYTES)?;
    let rest = rest.strip_prefix('-')?.strip_suffix(".snap")?;
    let index =
        Some(rest.strip_suffix(EXTRA).unwrap_or(rest)).filter(|it| it.bytes().all(|byte| byte.is_ascii_digit()))?;
    Some((WallTime::from_basic_utc(time)?, index.parse().ok()?, rest.ends_with(EXTRA)))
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
