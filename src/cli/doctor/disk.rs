//! Checks the data folder: ownership, permissions, free space and sync latency.
//!
//! Writes 8 KiB to a temporary file in the folder, and removes it.

use std::fs;
use std::fs::{File, OpenOptions};
use std::io;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Access, access};
use rustix::process::geteuid;

use crate::base::suggest::shell_word;
use crate::base::time::format_duration;
use crate::config::Config;
use crate::edge::storage::files::free_bytes;
use crate::edge::storage::log_store;
use crate::edge::storage::snapshots::parse_name;
use crate::edge::sys::advice::{for_directory, give_to};
use crate::edge::sys::service_user::ServiceUser;
use crate::wire::raft::DiskStatus;

use super::finding::Finding;

/// Number of writes to time.
const WRITES: usize = 32;
/// Size of each write.
const WRITE_BYTES: usize = 256;
/// Time limit for the measurement, however few writes have completed.
const MEASURING_MAX: Duration = Duration::from_millis(2_500);
/// Maximum number of files to check in the data folder. A server has a few dozen.
const FILES_MAX: usize = 100_000;
/// Median sync latency above which every client write is slow.
const SLOW_SYNC: Duration = Duration::from_millis(10);

/// Checks the data folder.
pub(super) fn check(config: &Config, user: Option<&ServiceUser>) -> Vec<Finding> {
    let Some(dir) = config.data_dir.as_deref() else { return Vec::new() };
    let meta = match fs::metadata(dir) {
        Ok(meta) => meta,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let is_other_user = user.is_some_and(|user| user.uid != geteuid().as_raw());
            return vec![missing(dir, |above| is_other_user || access(above, Access::WRITE_OK).is_ok())];
        }
        Err(error) => return vec![Finding::unseen("data_dir", &error)],
    };
    if !meta.is_dir() {
        return vec![Finding::fail("data_dir", format!("{} is not a directory", dir.display()), "")];
    }
    let mut found = vec![owner(dir, meta.uid(), meta.mode())];
    found.extend(user.and_then(|user| files(dir, user)));
    found.extend(space(dir, config.min_free_bytes));
    found.extend(kind(dir));
    found.push(match time_syncs(dir) {
        Ok(times) => check_sync_times(times, config.election_timeout),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Finding::note(
            "sync",
            format!("this user cannot measure it: {error}"),
            user_hint(dir, meta.uid(), meta.gid()),
        ),
        Err(error) => Finding::fail("sync", format!("{}: {error}", dir.display()), "the server could not write either"),
    });
    found
}

/// Returns the advice for a user who may not write to a data folder with this owner and group.
fn user_hint(dir: &Path, uid: u32, gid: u32) -> String {
    if uid == 0 {
        return format!("run it as root; {}", for_this_user(dir));
    }
    format!(
        "as root, run it as the server's user, with the same options: setpriv --reuid {uid} --regid {gid} \
         --clear-groups holdfast doctor"
    )
}

fn for_this_user(dir: &Path) -> String {
    let user = geteuid().as_raw().to_string();
    format!("if the server is to run as user {user}, have root {}", give_to(&user, dir))
}

/// Reports a missing data folder as a note if the server may be able to create it and its parents.
fn missing(dir: &Path, may_create_in: impl FnOnce(&Path) -> bool) -> Finding {
    let above = dir.ancestors().skip(1).find(|folder| folder.is_dir());
    let above = above.unwrap_or(Path::new(if dir.is_absolute() { "/" } else { "." }));
    if !may_create_in(above) {
        let detail = format!("{} does not exist, and this user cannot write to {}", dir.display(), above.display());
        return Finding::warn("data_dir", detail, for_this_user(dir));
    }
    let hint = format!("the server creates it if it can write to {}", above.display());
    Finding::note("data_dir", format!("{} does not exist", dir.display()), hint)
}

fn owner(dir: &Path, uid: u32, mode: u32) -> Finding {
    let (name, mode) = (dir.display(), mode & 0o777);
    let hint = || for_directory(dir, |dir| format!("chmod 0700 {dir}"));
    match mode {
        _ if mode & 0o022 != 0 => {
            let detail = format!("{name}, of user {uid}, mode {mode:03o}: writable by users other than its owner");
            Finding::fail("data_dir", detail, hint())
        }
        // The group may list the folder: the package sets it up so, and its contents are closed to the group.
        _ if mode & 0o005 != 0 => {
            let detail = format!("{name}, of user {uid}, mode {mode:03o}: readable by all users");
            Finding::warn("data_dir", detail, hint())
        }
        _ => Finding::ok("data_dir", format!("{name}, of user {uid}, mode {mode:03o}")),
    }
}

/// Checks that the server's user can use everything in the folder, and that no other user can change it.
fn files(dir: &Path, user: &ServiceUser) -> Option<Finding> {
    let (mut seen, mut unusable, mut open) = (0, Vec::new(), Vec::new());
    let mut folders = vec![dir.to_owned()];
    let own = fs::symlink_metadata(dir).ok()?;
    if !user.may_use(&own) {
        unusable.push(dir.to_owned());
    }
    // If this user cannot list the folder, the sync measurement reports that.
    fs::read_dir(dir).ok()?;
    while let Some(folder) = folders.pop() {
        let Ok(entries) = fs::read_dir(&folder) else { continue };
        for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
            // `lost+found` belongs to the file system.
            let is_foreign = path.file_name().is_some_and(|name| name == "lost+found");
            let Some(meta) = fs::metadata(&path).ok().filter(|_| !is_foreign && seen < FILES_MAX) else { continue };
            seen += 1;
            if !user.may_use(&meta) {
                unusable.push(path.clone());
            } else if meta.mode() & 0o022 != 0 {
                open.push(path.clone());
            }
            if meta.is_dir() && !path.is_symlink() {
                folders.push(path);
            }
        }
    }
    let name = &user.name;
    let describe = |paths: &[PathBuf]| match paths {
        [one] => one.display().to_string(),
        [first, rest @ ..] => format!("{} and {} more", first.display(), rest.len()),
        [] => String::new(),
    };
    Some(if !unusable.is_empty() {
        let detail = format!("the user {name}, who runs the server, may not read and write {}", describe(&unusable));
        let owner = shell_word(&user.gids.first().map_or_else(|| name.clone(), |gid| format!("{name}:{gid}")));
        let command = |dir: &str| format!("with the server stopped: chown -R {owner} {dir} && chmod -R u+rwX {dir}");
        Finding::fail("files", detail, for_directory(dir, command))
    } else if !open.is_empty() {
        let detail = format!("users other than {name} can change {}", describe(&open));
        Finding::fail("files", detail, for_directory(dir, |dir| format!("chmod -R go-w {dir}")))
    } else {
        Finding::ok(
            "files",
            format!(
                "the user {name}, who runs the server, may use all files ({seen} checked), and nobody else may change them"
            ),
        )
    })
}

fn space(dir: &Path, floor_bytes: u64) -> Option<Finding> {
    let snapshots = file_sizes(&dir.join("snapshots"), |path| parse_name(path).map(|(_, index)| index));
    let total: u64 = snapshots.iter().map(|(_, bytes)| bytes).sum();
    // Before the first snapshot, the log holds the whole state.
    let log = || file_sizes(&dir.join(log_store::FOLDER), |_| Some(0)).iter().map(|(_, bytes)| bytes).sum();
    let snapshot_bytes = snapshots.iter().max().map_or_else(log, |(_, bytes)| *bytes);
    let surplus_bytes = total.saturating_sub(snapshot_bytes);
    Some(check_space(DiskStatus {
        free_bytes: free_bytes(dir)?,
        floor_bytes,
        is_short: false,
        snapshot_bytes,
        surplus_bytes,
    }))
}

/// Returns the key and the size of each file in a folder that has a key.
fn file_sizes(folder: &Path, key: impl Fn(&Path) -> Option<u64>) -> Vec<(u64, u64)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().take(FILES_MAX);
    entries.filter_map(|entry| Some((key(&entry.path())?, entry.metadata().ok()?.len()))).collect()
}

fn check_space(disk: DiskStatus) -> Finding {
    let (free, reserve, snapshot) = (disk.free_bytes >> 20, disk.reserve_bytes() >> 20, disk.snapshot_bytes >> 20);
    let detail =
        format!("{free} MiB free, writes are refused below {reserve} MiB; a snapshot takes about {snapshot} MiB");
    let hint = "enlarge the disk, remove other files from it, or delete variables; see cluster.min_free_space";
    if disk.free_after_snapshot() < disk.floor_bytes {
        Finding::fail("space", detail, hint)
    } else if disk.free_bytes < disk.floor_bytes.saturating_add(disk.snapshot_bytes).saturating_mul(2) {
        Finding::warn("space", detail, hint)
    } else {
        Finding::ok("space", detail)
    }
}

/// Warns if the folder is on a volatile or a network file system (`statfs(2)`).
fn kind(dir: &Path) -> Option<Finding> {
    let kind = rustix::fs::statfs(dir).ok()?.f_type;
    match u64::try_from(kind).ok()? {
        0x0102_1994 => Some(Finding::warn(
            "file system",
            "tmpfs: the data is lost when the machine restarts",
            "put data_dir on a disk",
        )),
        0x6969 | 0xff53_4d42 | 0xfe53_4d42 => Some(Finding::warn(
            "file system",
            "on a network: the server stalls when the network does",
            "put data_dir on a local disk",
        )),
        _ => None,
    }
}

/// A temporary file that is removed on drop.
struct Probe {
    file: File,
    path: PathBuf,
}

impl Drop for Probe {
    fn drop(&mut self) {
        // A leftover file is harmless.
        let _ = fs::remove_file(&self.path);
    }
}

fn time_syncs(dir: &Path) -> io::Result<Vec<Duration>> {
    let path = dir.join(format!(".doctor-{}", std::process::id()));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    let mut probe = Probe { file, path };
    let began = Instant::now();
    let mut times = Vec::with_capacity(WRITES);
    while times.len() < WRITES && began.elapsed() < MEASURING_MAX {
        let at = Instant::now();
        probe.file.write_all(&[0xa5; WRITE_BYTES])?;
        probe.file.sync_data()?;
        times.push(at.elapsed());
    }
    Ok(times)
}

fn check_sync_times(mut times: Vec<Duration>, election_timeout: Duration) -> Finding {
    times.sort();
    let half = times.get(times.len() / 2).copied().unwrap_or_default();
    let worst = times.last().copied().unwrap_or_default();
    let short = |time: Duration| format_duration(Duration::from_micros(u64::try_from(time.as_micros()).unwrap_or(0)));
    let detail = format!("{} synced writes: half within {}, all within {}", times.len(), short(half), short(worst));
    if worst > election_timeout {
        let hint = format!(
            "a leader with this disk loses leadership every {}: use another disk",
            format_duration(election_timeout)
        );
        return Finding::fail("sync", detail, hint);
    }
    if half > SLOW_SYNC {
        return Finding::warn("sync", detail, "each write of a client takes at least that long: use a faster disk");
    }
    Finding::ok("sync", detail)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::finding::Verdict;
    use super::*;

    #[test]
    fn slow_disk_warns_and_very_slow_disk_fails() {
        let times = |millis: u64, worst: u64| {
            let mut times = vec![Duration::from_millis(millis); 31];
            times.push(Duration::from_millis(worst));
            check_sync_times(times, Duration::from_secs(1)).verdict
        };
        assert_eq!((times(1, 9), times(11, 12), times(1, 1001)), (Verdict::Ok, Verdict::Warn, Verdict::Fail));
        assert_eq!(times(1, 900), Verdict::Ok, "once is no rule");
    }

    // R8.17
    #[test]
    fn free_space_is_checked_against_the_floor_and_the_snapshot() {
        let verdict = |free_bytes, floor_bytes, snapshot_bytes| {
            check_space(DiskStatus { free_bytes, floor_bytes, snapshot_bytes, ..DiskStatus::default() }).verdict
        };
        for (free, expected) in [(99, Verdict::Fail), (150, Verdict::Warn), (200, Verdict::Ok)] {
            assert_eq!((verdict(free, 100, 0), verdict(free, 10, 90)), (expected, expected), "{free}");
        }
        assert_eq!(verdict(0, 0, 0), Verdict::Ok, "without a floor there is none to be below");
    }

    #[test]
    fn permissive_data_directory_mode_warns_or_fails() {
        let verdicts = [(0o700, Verdict::Ok), (0o750, Verdict::Ok), (0o755, Verdict::Warn), (0o770, Verdict::Fail)];
        for (mode, verdict) in verdicts {
            assert_eq!(owner(Path::new("/data"), 7, mode).verdict, verdict, "{mode:o}");
        }
        assert_eq!(missing(Path::new("/tmp/data-that-is-not-there"), |_| true).verdict, Verdict::Note);
        let closed = missing(Path::new("/hfdata-none"), |_| false);
        assert!(closed.verdict == Verdict::Warn && closed.hint.contains("install -d"), "{closed:?}");
        assert_eq!([0, 7].map(|uid| user_hint(Path::new("/data"), uid, uid).contains("setpriv")), [false, true]);
        let deep = missing(Path::new("/tmp/not-there/nor/this"), |_| true);
        assert_eq!(
            (deep.verdict, deep.hint.as_str()),
            (Verdict::Note, "the server creates it if it can write to /tmp")
        );
    }

    #[test]
    fn data_file_access_is_checked_for_the_service_user() {
        let folder = tempfile::tempdir().unwrap();
        let (dir, inner) = (folder.path(), folder.path().join("raft"));
        fs::create_dir(&inner).unwrap();
        fs::write(inner.join("1.raftlog"), "").unwrap();
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        let meta = fs::metadata(dir).unwrap();
        // Root may use any file, so the test checks another user of the owner's group.
        for (path, mode) in [(dir, 0o770), (inner.as_path(), 0o770), (inner.join("1.raftlog").as_path(), 0o640)] {
            set(path, mode);
        }
        let user = |gid| ServiceUser { name: "keeper".to_owned(), uid: 54_321, gids: vec![gid] };
        let found = files(dir, &user(meta.gid())).unwrap();
        assert_eq!(found.verdict, Verdict::Fail);
        assert!(found.detail.contains("1.raftlog") && found.hint.contains("chown -R keeper:"), "{found:?}");
        assert!(files(dir, &user(54_321)).unwrap().detail.contains("and 2 more"));
        let root = ServiceUser { name: "root".to_owned(), uid: 0, gids: vec![0] };
        assert!(files(dir, &root).unwrap().detail.contains("can change"));
        for (path, mode) in [(dir, 0o700), (inner.as_path(), 0o700), (inner.join("1.raftlog").as_path(), 0o600)] {
            set(path, mode);
        }
        assert_eq!(files(dir, &root).unwrap().verdict, Verdict::Ok);

        fs::write(dir.join("thesis.tex"), "").unwrap();
        for found in [files(dir, &user(54_321)).unwrap(), owner(dir, 0, 0o777), owner(Path::new("/"), 0, 0o755)] {
            assert!(found.hint.contains("a directory of their own"), "{found:?}");
        }
    }

    #[test]
    fn sync_measurement_leaves_no_files() {
        let folder = tempfile::tempdir().unwrap();
        let times = time_syncs(folder.path()).unwrap();
        assert!(!times.is_empty() && times.len() <= WRITES);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(time_syncs(Path::new("/nowhere/at/all")).is_err());
    }
}
