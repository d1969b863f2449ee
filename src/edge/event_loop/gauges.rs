//! Samples gauges of the process and its disk, and passes them to the server state machine.
//!
//! Sampling happens in turns that run anyway, so the values are fresh for a caller who asks and cost nothing while the
//! daemon is idle. Free space is sampled more often, and reported at once when it has changed markedly. Only while it is
//! low does a timer force sampling, so that writes resume soon after space is freed (R8.17).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustix::time::{ClockId, clock_gettime};

use crate::base::time::{Clock, Instant};
use crate::edge::net::own_address::machine_addresses;
use crate::edge::storage::data_dir::part_ids;
use crate::edge::storage::files::{free_bytes, free_inodes};
use crate::edge::storage::snapshots::SnapshotFiles;
use crate::server::context::space::{disk_status, usable_bytes};
use crate::server::io::{Input, ProcessStats, TlsStatus};
use crate::server::machine::Machine;
use crate::state::State;
use crate::wire::raft::DiskStatus;

use super::{EventLoop, Services, Timer};
use crate::edge::database::DATABASE;
use crate::edge::net::gateways::default_gateways;
use crate::edge::sys::open_files::{self, SocketCaps};
use crate::edge::sys::procfs;
use crate::edge::workers::logging::Logs;

/// Maximum age of the gauges before they are sampled again.
const GAUGES_AGE: Duration = Duration::from_secs(10);
/// Maximum age of the gauges while audit lines are being lost or the disk is low on space.
const GAUGES_AGE_SHORT: Duration = Duration::from_secs(1);
/// Maximum age of the reading of free space. It is cheap, because the file system keeps the figure in memory.
const SPACE_AGE: Duration = Duration::from_secs(1);
/// Minimum interval between readings of free space.
const SPACE_AGE_MIN: Duration = Duration::from_millis(10);
/// The rate at which the disk is assumed to fill, which decides how soon it is read again.
const FILL_BYTES_PER_MILLI: u64 = 1024 * 1024;

/// Elapsed time of turns after which the thread's processor time is read again.
const TURN_RESOLUTION: Duration = Duration::from_millis(1);

/// Monitor of the free space on the data directory's disk.
pub(crate) struct DiskSpace {
    path: PathBuf,
    /// `cluster.min_free_space`, bytes.
    floor_bytes: u64,
    /// The snapshots on this disk, and the state that the next one will hold.
    snapshots: Option<(SnapshotFiles, Arc<ArcSwap<State>>)>,
    /// The last reading, and the time until which it is valid.
    read: Option<(Instant, Option<DiskStatus>)>,
    /// The free bytes that the server was last told of.
    reported_bytes: u64,
    /// Device and inode of the directory's lock file and log folder at the start, and of its last key folder.
    parts: [Option<(u64, u64)>; 3],
    /// Whether, at the last reading, the path no longer led to the directory that this process writes to.
    is_gone: bool,
}

impl fmt::Debug for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskSpace").field("path", &self.path).field("read", &self.read).finish_non_exhaustive()
    }
}

impl DiskSpace {
    /// Watches the disk that holds this folder.
    pub(crate) fn new(data_dir: &Path, floor_bytes: u64) -> DiskSpace {
        let (path, parts) = (data_dir.to_owned(), part_ids(data_dir));
        DiskSpace { path, floor_bytes, snapshots: None, read: None, reported_bytes: 0, parts, is_gone: false }
    }

    /// Takes the snapshots of `state` into account, if they are kept on this disk.
    pub(in crate::edge) fn of(self, files: Option<SnapshotFiles>, state: &Arc<ArcSwap<State>>) -> DiskSpace {
        DiskSpace { snapshots: files.map(|files| (files, Arc::clone(state))), ..self }
    }

    /// Returns a recent reading. The closer the disk is to its reserve, the more recent it is.
    fn status(&mut self, now: Instant) -> Option<DiskStatus> {
        if let Some((_, disk)) = self.read.filter(|(until, _)| now < *until) {
            return disk;
        }
        let disk = self.measure();
        let ([lock, log, keys], [own_lock, own_log, own_keys]) = (part_ids(&self.path), &mut self.parts);
        // Key files are opened by name, so their folder may be created later or replaced.
        *own_keys = keys.or(*own_keys);
        self.is_gone = lock != *own_lock || (log != *own_log && self.snapshots.is_some()) || keys != *own_keys;
        let spare = disk.map_or(u64::MAX, |disk| disk.free_bytes.saturating_sub(disk.reserve_bytes()));
        let age = Duration::from_millis(spare / FILL_BYTES_PER_MILLI).clamp(SPACE_AGE_MIN, SPACE_AGE);
        self.read = Some((now + age, disk));
        disk
    }

    fn measure(&self) -> Option<DiskStatus> {
        let surplus = || self.snapshots.as_ref().map_or(0, |(files, _)| files.surplus_bytes());
        // A file that is removed between the two figures must count in one of them.
        let before = surplus();
        let was_short = self.read.and_then(|(_, disk)| disk).is_some_and(|disk| disk.is_short);
        let free_bytes = usable_bytes(free_bytes(&self.path)?, free_inodes(&self.path), self.floor_bytes, was_short);
        let reading = DiskStatus {
            free_bytes,
            floor_bytes: self.floor_bytes,
            is_short: false,
            snapshot_bytes: self.snapshots.as_ref().map_or(0, |(_, state)| state.load().bytes_about()),
            surplus_bytes: surplus().max(before),
        };
        Some(disk_status(was_short, reading))
    }
}

/// Measures the processor time of turns. Reading the thread's clock is a system call, so short turns share one reading.
pub(super) struct TurnTimer {
    /// The thread's processor time at the last reading.
    used: Duration,
    /// Elapsed time of the turns since then.
    unmeasured: Duration,
}

impl TurnTimer {
    /// Starts measuring the calling thread.
    pub(super) fn start() -> TurnTimer {
        TurnTimer { used: thread_time(), unmeasured: Duration::ZERO }
    }

    /// Returns the processor time of a turn that lasted `elapsed`. It may include that of the short turns before it.
    pub(super) fn end_turn(&mut self, elapsed: Duration) -> Duration {
        self.unmeasured += elapsed;
        if self.unmeasured < TURN_RESOLUTION {
            return elapsed;
        }
        let before = std::mem::replace(self, TurnTimer::start());
        elapsed.min(self.used.saturating_sub(before.used))
    }
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl<M: Machine> EventLoop<M> {
    /// Returns the number of lost audit lines, and whether the audit file has stalled.
    fn audit_status(&self) -> (u64, bool) {
        self.services.audit.as_ref().map_or((0, false), |audit| (audit.lost(), audit.is_stalled()))
    }

    pub(super) fn report_gauges(&mut self) {
        let now = self.clock.now();
        let has_age = |age| self.gauges_at.is_none_or(|at| now.since(at) >= age);
        let polls_audit = has_age(GAUGES_AGE_SHORT) && self.audit_poll_at <= now;
        if polls_audit {
            self.audit_poll_at = now + GAUGES_AGE_SHORT;
        }
        let is_urgent = || self.disk_is_short || (polls_audit && self.audit_status() != self.audit_report);
        let is_old = has_age(GAUGES_AGE_SHORT) && (has_age(GAUGES_AGE) || is_urgent());
        let is_gone = |services: &Services| services.disk.as_ref().is_some_and(|disk| disk.is_gone);
        let was_gone = is_gone(&self.services);
        let disk = self.services.disk.as_mut().and_then(|disk| disk.status(now));
        let data_dir_is_gone = is_gone(&self.services);
        let was_short = std::mem::replace(&mut self.disk_is_short, disk.is_some_and(|disk| disk.is_short));
        let has_changed = self.disk_is_short != was_short || data_dir_is_gone != was_gone;
        let is_due = has_changed || is_old;
        if let (Some(monitor), Some(disk)) = (&mut self.services.disk, disk)
            && (is_due || disk.has_moved_from(monitor.reported_bytes))
        {
            monitor.reported_bytes = disk.free_bytes;
            if !is_due {
                self.feed(Input::DiskSpace { free_bytes: disk.free_bytes, surplus_bytes: disk.surplus_bytes });
            }
        }
        if !is_due {
            return;
        }
        self.gauges_at = Some(now);
        self.audit_report = self.audit_status();
        let (audit_lines_lost, audit_is_stalled) = self.audit_report;
        if self.disk_is_short {
            self.timers.set(now + GAUGES_AGE_SHORT, Timer::Gauges);
        }
        let resident_bytes = procfs::resident_bytes();
        #[cfg(target_env = "gnu")]
        crate::edge::sys::allocator::trim_soon(resident_bytes);
        let needs_gateways = self.services.reloader.as_ref().is_some_and(|it| it.config().recursion.needs_gateways());
        // The port forwarder of a rootless container passes on the questions of outsiders under the container's address.
        let is_open = self.services.reloader.as_ref().is_some_and(|reloader| reloader.config().is_open);
        let own_addresses = if needs_gateways && is_open { machine_addresses() } else { Vec::new() };
        let config = self.services.reloader.as_ref().map(|reloader| reloader.config());
        let state_dir = config.filter(|config| config.node.enabled).map(|config| &config.node.state_dir);
        self.caps = SocketCaps::of(open_files::limit(), state_dir.is_some(), config.is_some_and(|it| it.is_half));
        let own_dir = self.services.disk.as_ref().map(|disk| &disk.path).or(state_dir);
        let stats = ProcessStats {
            connections_max: Some(self.caps.connections()),
            free_inodes: own_dir.and_then(|dir| free_inodes(dir)),
            resident_bytes,
            descriptors: procfs::descriptors(),
            certificates: self.services.expiry.info(),
            tls: TlsStatus {
                public: self.certificates.public.status(),
                has_refused_files: self.certificates.watches.iter().any(|watch| watch.refusal.is_some()),
                ..self.services.expiry.status()
            },
            handler_queue: self.services.pool.queued(),
            log_lines_lost: self.services.logs.as_ref().map_or(0, Logs::lost),
            audit_lines_lost,
            audit_is_stalled,
            data_dir_is_gone,
            disk_free_bytes: disk.map(|disk| disk.free_bytes),
            disk_surplus_bytes: disk.map_or(0, |disk| disk.surplus_bytes),
            database: DATABASE.read(now),
            acl_bootstrap_reset: None,
            gateways: needs_gateways.then(default_gateways).flatten(),
            own_addresses,
        };
        self.feed(Input::Process(stats));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_log_or_key_folder_is_noticed() {
        for name in ["raft", "keyring"] {
            let folder = tempfile::tempdir().unwrap();
            let dir = crate::edge::storage::data_dir::DataDir::open(folder.path()).unwrap();
            let mut disk = DiskSpace::new(folder.path(), 0).of(Some(dir.snapshots), &Arc::default());
            std::fs::create_dir(folder.path().join("keyring")).unwrap();
            disk.status(Instant::ZERO);
            assert!(!disk.is_gone);
            std::fs::remove_dir_all(folder.path().join(name)).unwrap();
            disk.status(Instant::ZERO + SPACE_AGE);
            assert!(disk.is_gone, "{name}");
        }
    }

    // R8.17
    #[test]
    fn disk_status_has_free_space_unless_the_directory_is_missing() {
        let mut here = DiskSpace::new(&std::env::temp_dir(), 0);
        assert!(here.status(Instant::ZERO).is_some_and(|disk| disk.free_bytes > 0));
        assert_eq!(DiskSpace::new(Path::new("/nowhere/at/all"), 0).status(Instant::ZERO), None);
    }
}
