//! Disks of limited size. The log, the snapshots and another program's files take space, and the process measures what
//! is left as `edge::event_loop` does. A log write that does not fit is a violation, since it would end a real server.

use std::time::Duration;

use crate::base::id::Index;
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::consensus::{Proposal, raft};
use crate::server::io::Input;
use crate::wire::entry::Command;
use crate::wire::raft::DiskStatus;

use super::machine::HostNumber;
use super::process::Process;
use crate::sim::context::{Event, ProcessEvent, SimContext};
use crate::sim::mutants::fault::Mutant;
use crate::sim::options::Options;

/// `cluster.min_free_space` on a small disk.
const FLOOR_BYTES: u64 = 32 * 1024;
/// Space that the log has allocated ahead, which other files cannot take.
const PREALLOCATED_BYTES: u64 = 8 * 1024;
/// Interval between readings while nothing is written.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// The size of every server's disk, and the times at which another program fills it.
#[derive(Clone, Debug)]
pub struct SmallDisk {
    bytes: u64,
    fills: Vec<Fill>,
}

/// A period during which another program's files take most of the free space.
#[derive(Clone, Debug)]
struct Fill {
    from: Instant,
    to: Instant,
    /// Bit mask of the hosts.
    hosts: u64,
    /// The free space that is left at the beginning.
    free_bytes: u64,
}

/// The part of a host's disk usage that is not in [`super::disk::Disk`].
#[derive(Clone, Debug, Default)]
pub struct HostSpace {
    /// The start of the current fill, and the bytes that it takes.
    foreign: Option<(Instant, u64)>,
    /// Bytes that a mutant failed to free.
    leaked_bytes: u64,
    /// The free bytes that the server was last told of.
    reported_bytes: u64,
    /// The first time at which the server was told that there is no space for renewals.
    pub(in crate::sim) critical_since: Option<Instant>,
}

impl Options {
    /// Gives the servers small disks in one of four seeds. The other options and the other seeds are unchanged.
    #[must_use]
    pub fn sometimes_on_small_disks(self) -> Options {
        if Rng::from_seed(self.seed ^ 0x736d_616c_6c00).chance(1, 4) { self.on_small_disks() } else { self }
    }

    /// Gives the servers disks that hold the state and the reserve, and little more.
    #[must_use]
    pub fn on_small_disks(self) -> Options {
        let mut rng = Rng::from_seed(self.seed ^ 0x6469_736b_7300);
        let state_bytes = (self.nodes + self.silent_nodes) as u64 * 4500 + 8 * 1024;
        let bytes = FLOOR_BYTES + 2 * state_bytes + (2048 << rng.below(6));
        let (mut fills, mut to) = (Vec::new(), Instant::ZERO + Duration::from_secs(4));
        for _ in 0..rng.below(4) {
            let from = to + Duration::from_secs(2) + rng.jitter(Duration::from_secs(12));
            to = from + Duration::from_secs(2) + rng.jitter(Duration::from_secs(8));
            let hosts = if rng.chance(1, 2) { u64::MAX } else { rng.next_u64() };
            fills.push(Fill { from, to, hosts, free_bytes: (FLOOR_BYTES * 3 / 2) >> rng.below(7) });
        }
        fills.retain(|fill| fill.to < self.quiet_at());
        Options { small_disk: Some(SmallDisk { bytes, fills }), ..self }
    }

    /// Gives the servers ample disks. Another program fills that of one host between `from` and `to`.
    #[must_use]
    pub fn with_full_disk(self, host: HostNumber, from: Instant, to: Instant) -> Options {
        let fills = vec![Fill { from, to, hosts: 1 << (host % 64), free_bytes: FLOOR_BYTES / 64 }];
        Options { small_disk: Some(SmallDisk { bytes: 64 * FLOOR_BYTES, fills }), ..self }
    }

    /// Returns `cluster.min_free_space`.
    pub(in crate::sim) fn floor_bytes(&self) -> u64 {
        if self.small_disk.is_some() { FLOOR_BYTES } else { 0 }
    }
}

impl Process {
    /// Returns the bytes that the process and another program occupy, and the size of the disk, if it is limited.
    fn disk_usage(&self, cx: &mut SimContext) -> Option<(u64, u64)> {
        let small = cx.options.small_disk.as_ref().filter(|_| !cx.options.is_relay(self.host))?;
        let (size, now) = (small.bytes, cx.now);
        let is_on = |fill: &&Fill| fill.from <= now && now < fill.to && fill.hosts >> (self.host % 64) & 1 == 1;
        let fill = small.fills.iter().find(is_on).cloned();
        let host = cx.host(self.host);
        let files = host.disk.used_bytes() + self.writer.snapshot_file_bytes() + self.background.received_bytes();
        let own = files + host.space.leaked_bytes;
        let Some(fill) = fill else { return Some((own, size)) };
        if host.space.foreign.is_none_or(|(from, _)| from != fill.from) {
            host.space.foreign = Some((fill.from, size.saturating_sub(own + fill.free_bytes)));
            cx.inject("filled disks");
            cx.record_fault(fill.to.since(now));
        }
        Some((own + cx.host(self.host).space.foreign.map_or(0, |(_, bytes)| bytes), size))
    }

    /// Reads the disk, if its size is limited.
    fn disk_status(&self, cx: &mut SimContext) -> Option<DiskStatus> {
        let (used, size) = self.disk_usage(cx)?;
        let surplus_bytes = cx.host(self.host).disk.older_snapshot_bytes() + self.writer.snapshot_file_bytes();
        let free_bytes = size.saturating_sub(used);
        Some(DiskStatus { free_bytes, floor_bytes: FLOOR_BYTES, surplus_bytes, ..DiskStatus::default() })
    }

    /// Tells the server of its disk: always if the reading `is_periodic`, otherwise only after a marked change.
    pub(super) fn measure_disk(&mut self, cx: &mut SimContext, is_periodic: bool) {
        let Some(mut disk) = self.disk_status(cx) else { return };
        if is_periodic {
            cx.after(MEASURE_EVERY, Event::Process(self.incarnation, ProcessEvent::MeasureDisk(true)));
        }
        if cx.options.fault == Some(Mutant::OverstateFreeSpace) {
            cx.faults_done += 1;
            disk.free_bytes += 4 * FLOOR_BYTES;
        }
        let now = cx.now;
        let space = &mut cx.host(self.host).space;
        if is_periodic || disk.has_moved_from(space.reported_bytes) {
            let has_ended = space.reported_bytes < disk.critical_bytes() && disk.free_bytes >= disk.critical_bytes();
            space.reported_bytes = disk.free_bytes;
            if disk.free_bytes < disk.critical_bytes() {
                space.critical_since.get_or_insert(now);
            }
            if has_ended && let Some(incarnation) = cx.history.incarnations.get_mut(self.incarnation) {
                incarnation.shortage_ends.push(now);
            }
            self.feed(cx, Input::DiskSpace { free_bytes: disk.free_bytes, surplus_bytes: disk.surplus_bytes });
        }
    }

    /// Checks that what was just written has fitted, and lets the event loop notice the change.
    pub(super) fn on_disk_written(&self, cx: &mut SimContext) {
        let Some((used, size)) = self.disk_usage(cx) else { return };
        if used > size + PREALLOCATED_BYTES {
            cx.violation(format!("server {} dies of a full disk: {used} of {size} bytes are used", self.host));
        }
        cx.after(Duration::ZERO, Event::Process(self.incarnation, ProcessEvent::MeasureDisk(false)));
    }

    /// Compacts the log. On a small disk, this also removes the snapshots that the log no longer reaches back to.
    pub(super) fn compact_disk(&self, cx: &mut SimContext, up_to: Index) {
        cx.host(self.host).disk.compact(up_to);
        if cx.options.small_disk.is_none() {
            return;
        }
        let freed = cx.host(self.host).disk.free_before(up_to);
        if cx.options.fault == Some(Mutant::KeepCompactedFiles) {
            cx.faults_done += 1;
            cx.host(self.host).space.leaked_bytes += freed;
        }
        self.on_disk_written(cx);
    }

    /// Returns whether a snapshot of `bytes` fits. If not, the replica hears of it as from the snapshot writer.
    pub(super) fn admit_snapshot(&mut self, cx: &mut SimContext, index: Index, bytes: usize) -> bool {
        if self.disk_status(cx).is_none_or(|disk| disk.fits(bytes as u64)) {
            return true;
        }
        cx.inject("snapshots that did not fit");
        self.writer.channels.send_inputs(cx, self.incarnation, vec![raft::Input::SnapshotDidNotFit { index }.into()]);
        false
    }

    /// Checks that a server which has no space for renewals expires no lock and no session.
    pub(super) fn check_expiry(&self, cx: &mut SimContext, proposal: &Proposal) {
        let disk = DiskStatus { floor_bytes: cx.options.floor_bytes(), ..DiskStatus::default() };
        let is_expiry = matches!(
            proposal.command,
            Command::LocksExpire { .. }
                | Command::SessionsExpire { .. }
                | Command::KvSessionsExpire { .. }
                | Command::KvSessionsEndWithNodes { .. }
        );
        if is_expiry && cx.host(self.host).space.reported_bytes < disk.critical_bytes() {
            cx.violation(format!("server {} refuses renewals and proposes {:?}", self.host, proposal.command));
        }
    }
}
