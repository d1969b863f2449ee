//! Samples gauges of the process and its disk, and passes them to the server state machine.
//!
//! Sampling happens in turns that run anyway, so the values are fresh for a caller who asks and cost nothing while the
//! daemon is idle. Free space is sampled more often, and reported at once when it becomes low or recovers. Only while
//! it is low does a timer force sampling, so that writes resume soon after space is freed (R8.17).

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::base::time::{Clock, Instant};
use crate::edge::storage::files::free_bytes;
use crate::server::context::space::is_short;
use crate::server::io::{Input, ProcessStats};
use crate::server::machine::Machine;

use super::{EventLoop, Timer};
use crate::edge::database::DATABASE;
use crate::edge::storage::bootstrap_reset::BootstrapReset;
use crate::edge::sys::procfs;
use crate::edge::workers::audit::Audit;
use crate::edge::workers::logging::Logs;

/// Maximum age of the gauges before they are sampled again.
const GAUGES_AGE: Duration = Duration::from_secs(10);
/// Maximum age of the gauges while an ACL reset file is being watched for or the disk is low on space.
const GAUGES_AGE_SHORT: Duration = Duration::from_secs(1);
/// Maximum age of the reading of free space. It is cheap, because the file system keeps the figure in memory.
const SPACE_AGE: Duration = Duration::from_secs(1);

/// Monitor of the free space on the data directory's disk.
#[derive(Debug)]
pub struct DiskSpace {
    path: PathBuf,
    /// Threshold below which free space is low, in bytes.
    floor_bytes: u64,
    /// Time and value of the last reading.
    read: Option<(Instant, Option<u64>)>,
}

impl DiskSpace {
    /// Watches the disk that holds this folder.
    pub fn new(data_dir: &Path, floor_bytes: u64) -> DiskSpace {
        DiskSpace { path: data_dir.to_owned(), floor_bytes, read: None }
    }

    /// Returns the bytes available to this process, from a recent reading.
    fn free_bytes(&mut self, now: Instant) -> Option<u64> {
        match self.read {
            Some((at, free)) if now.since(at) < SPACE_AGE => free,
            _ => {
                let free = free_bytes(&self.path);
                self.read = Some((now, free));
                free
            }
        }
    }
}

impl<M: Machine> EventLoop<M> {
    pub(super) fn report_gauges(&mut self) {
        let now = self.clock.now();
        // An operator who has just written a reset file should not have to wait.
        let is_urgent = self.services.bootstrap_reset.is_some() || self.disk_is_short;
        let audit_lines_lost = self.services.audit.as_ref().map_or(0, Audit::lost);
        let age = if is_urgent || audit_lines_lost != self.audit_lines_lost { GAUGES_AGE_SHORT } else { GAUGES_AGE };
        let disk_free_bytes = self.services.disk.as_mut().and_then(|disk| disk.free_bytes(now));
        let floor = self.services.disk.as_ref().map_or(0, |disk| disk.floor_bytes);
        let was_short = self.disk_is_short;
        self.disk_is_short = disk_free_bytes.is_some_and(|free| is_short(was_short, free, floor));
        if self.disk_is_short == was_short && self.gauges_at.is_some_and(|at| now.since(at) < age) {
            return;
        }
        self.gauges_at = Some(now);
        self.audit_lines_lost = audit_lines_lost;
        if self.disk_is_short {
            self.timers.set(now + GAUGES_AGE_SHORT, Timer::Gauges);
        }
        let facts = ProcessStats {
            resident_bytes: procfs::resident_bytes(),
            descriptors: procfs::descriptors(),
            certificates: self.services.expiry.facts(),
            handler_queue: self.services.pool.queued(),
            log_lines_lost: self.services.logs.as_ref().map_or(0, Logs::lost),
            audit_lines_lost,
            disk_free_bytes,
            database: DATABASE.read(now),
            acl_bootstrap_reset: self.services.bootstrap_reset.as_ref().and_then(BootstrapReset::read),
        };
        self.feed(Input::Process(facts));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // R8.17
    #[test]
    fn a_disk_has_room_and_a_folder_that_is_gone_has_none_to_tell_of() {
        let mut here = DiskSpace::new(&std::env::temp_dir(), 0);
        assert!(here.free_bytes(Instant::ZERO).is_some_and(|free| free > 0));
        assert_eq!(DiskSpace::new(Path::new("/nowhere/at/all"), 0).free_bytes(Instant::ZERO), None);
    }
}
