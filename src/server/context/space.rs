//! Monitors free space on the servers' data disks, to transfer leadership or refuse writes before a disk fills up.
//!
//! A log write that finds the disk full ends the process. Writes that may enlarge the state are therefore refused while
//! the reserve is not free: the floor plus a snapshot (R8.17). The floor is left to the writes that keep locks, sessions
//! and nodes alive, and to deletions (`admission.rs`); the replica reclaims what they use with early snapshots.
//!
//! Servers report their disks to each other with each heartbeat. A leader that is short of space hands over to a server
//! that has more, and refuses writes only if there is none. It also refuses them if so many voters are short that the
//! others are no majority, since those voters would fail one by one.

mod admission;
mod conditions;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::api::{ServerEntry, ServerStatus};
use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::consensus::raft::Disks;
use crate::server::tasks::liveness::RECONNECT_MAX;
use crate::wire::raft::DiskStatus;
use crate::wire::raft::disk::Shortage;

use self::admission::check_restore;
pub(in crate::server) use self::admission::{refused_from, refused_from_for_call};

/// Minimum interval between attempts to transfer leadership for lack of space.
const RETRY: Duration = Duration::from_secs(5);
/// Maximum number of entries that a new leader may lag behind, since all writes wait for it to catch up.
const LAG_MAX: u64 = 1000;

/// Number of free inodes below which a disk is short of space, and from which it is no longer.
const INODES_SHORT: u64 = 64;
const INODES_ENOUGH: u64 = 80;
/// Number of inodes that are kept for elections and small files.
const INODES_KEPT: u64 = 8;

/// The free space on this server's disk, and the conclusions drawn from that of all servers.
#[derive(Debug, Default)]
pub(in crate::server) struct SpaceMonitor {
    /// This server's disk; `None` before the first reading, or if it cannot be measured.
    pub(in crate::server) own: Option<DiskStatus>,
    /// The free inodes of that disk, or of the one with an agent's state directory, if they have a limit.
    pub(in crate::server) free_inodes: Option<u64>,
    /// The disk status last sent to the consensus thread.
    reported: Disks,
    /// Whether a snapshot of this server is due and does not fit.
    is_postponed: bool,
    /// Estimated size of the leader's snapshot; 0 if unknown or if this server leads.
    leader_snapshot_bytes: u64,
    /// Whether the data directory was moved or deleted under this server.
    pub(in crate::server) is_gone: bool,
    /// The writes that this server refuses, if any.
    refusal: Option<Refusal>,
    /// The writes that the leader refuses, judging by the servers' reports. The leader may be this server.
    leader_refusal: Option<Refusal>,
    /// The last period in which the leader refused all writes: its start, and its end if it is over. It outlasts an
    /// election.
    exhaustion: Option<(Instant, Option<Instant>)>,
    /// A warning that lists the servers that refuse writes, with reasons; empty if there are none.
    warning: Arc<str>,
    /// Whether leadership is being transferred to a server with free space.
    handing_over: bool,
    /// Earliest time of the next transfer attempt.
    again_at: Option<Instant>,
    actions: VecDeque<SpaceAction>,
}

/// The level up to which writes are refused, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Refusal {
    shortage: Shortage,
    text: String,
}

/// Returns the status of a disk from a reading, with the hysteresis of [`is_short`].
pub(crate) fn disk_status(was_short: bool, reading: DiskStatus) -> DiskStatus {
    DiskStatus { is_short: is_short(was_short, reading.free_after_snapshot(), reading.floor_bytes), ..reading }
}

/// Returns the free bytes that count. Space is of no use without a file for it, so the last inodes stand for ever smaller
/// parts of the floor, and a lack of them takes the same steps as a lack of bytes.
pub(crate) fn usable_bytes(free_bytes: u64, free_inodes: Option<u64>, floor_bytes: u64, was_short: bool) -> u64 {
    match free_inodes.filter(|free| floor_bytes > 0 && are_few(*free, was_short)) {
        Some(inodes) => free_bytes.min(floor_bytes / INODES_ENOUGH * inodes.saturating_sub(INODES_KEPT)),
        None => free_bytes,
    }
}

fn are_few(free_inodes: u64, was_short: bool) -> bool {
    free_inodes < if was_short { INODES_ENOUGH } else { INODES_SHORT }
}

/// Returns whether a disk is short of space: from when it falls below the floor until it is a tenth above it again.
pub(crate) fn is_short(was_short: bool, free_bytes: u64, floor_bytes: u64) -> bool {
    free_bytes < if was_short { floor_bytes.saturating_add(floor_bytes / 10) } else { floor_bytes }
}

/// Returns the time after a shortage of this length in which the missed failures are recorded. Agents try again within 5
/// seconds, sooner after a brief shortage, and silent ones first get the time to reconnect that follows an outage.
fn settling_time(length: Duration) -> Duration {
    length.min(RECONNECT_MAX) + (length * 4).min(Duration::from_secs(5))
}

fn is_short_of_space(server: &ServerEntry) -> bool {
    server.disk.is_some_and(|disk| disk.is_short)
}

fn shortage_of(server: &ServerEntry) -> Option<Shortage> {
    server.disk?.shortage()
}

/// Picks the successor for a leader that is short of space or has laxer rules than the others: among the eligible
/// voters with the least shortage, the one with the longest log.
fn next_leader(servers: &[ServerEntry], own: u64) -> Option<&ServerEntry> {
    let itself = servers.iter().find(|server| server.replica == own);
    let end = itself.map_or(0, |server| server.matched);
    let is_lax = itself.is_some_and(|server| server.lax.is_some());
    let shortage = itself.and_then(shortage_of);
    let able = servers.iter().filter(|server| {
        let is_there = server.voter && server.status == ServerStatus::Alive && server.replica != own;
        let is_fit = server.lax.is_none() && (is_lax || shortage_of(server) < shortage);
        is_there && is_fit && server.matched > 0 && server.matched.saturating_add(LAG_MAX) >= end
    });
    able.max_by_key(|server| (std::cmp::Reverse(shortage_of(server)), server.matched))
}

/// Returns whether so many voters are short of space that the others are no majority. A voter that is down counts by
/// its last report.
fn too_many_are_short(servers: &[ServerEntry]) -> bool {
    let voters = || servers.iter().filter(|server| server.voter);
    let short = voters().filter(|server| is_short_of_space(server)).count();
    short > 0 && short * 2 >= voters().count()
}

/// Returns whether there is no majority without the voters whose disks are `lacking`, given that others may be down.
fn is_any_needed(servers: &[ServerEntry], lacking: impl Fn(&DiskStatus) -> bool) -> bool {
    let voters = || servers.iter().filter(|server| server.voter);
    let lacks = |server: &ServerEntry| server.disk.as_ref().is_some_and(&lacking);
    let idle = voters().filter(|server| lacks(server) || server.status != ServerStatus::Alive).count();
    voters().any(lacks) && idle * 2 >= voters().count()
}

/// Returns whether the group commits entries without the server `own`: it has no vote, or a majority of the voters are
/// others that are alive and have space.
fn is_dispensable(servers: &[ServerEntry], own: u64) -> bool {
    let voters = || servers.iter().filter(|server| server.voter);
    let is_sound = |server: &&ServerEntry| server.status == ServerStatus::Alive && !is_short_of_space(server);
    let others = voters().filter(|server| server.replica != own).filter(is_sound).count();
    // A server that knows no configuration yet is listed as the only voter.
    let has_vote = voters().any(|server| server.replica == own) && voters().count() > 1;
    !has_vote || others * 2 > voters().count()
}

/// Returns the worst shortage among the voters that a write cannot do without.
fn shortage_of_majority(servers: &[ServerEntry]) -> Option<Shortage> {
    let is_needed = |level: &Shortage| is_any_needed(servers, |disk| disk.shortage() >= Some(*level));
    let is_short = || too_many_are_short(servers) || is_any_needed(servers, DiskStatus::is_full);
    [Shortage::Exhausted, Shortage::Critical]
        .into_iter()
        .find(is_needed)
        .or_else(|| is_short().then_some(Shortage::Reserve))
}

/// Returns the writes that the server `own` must refuse, if any.
fn refusal(servers: &[ServerEntry], own: u64, leads: bool) -> Option<Refusal> {
    let itself = servers.iter().find(|server| server.replica == own)?;
    let shortage = shortage_of(itself).max(shortage_of_majority(servers).filter(|_| leads))?;
    let why = match itself.disk.filter(|disk| disk.shortage() == Some(shortage)) {
        Some(disk) => {
            let (name, free, reserve) = (&itself.name, disk.free_bytes, disk.reserve_bytes());
            format!("the disk of the data directory of {name} has {free} bytes free and needs {reserve}")
        }
        None => {
            let others = servers.iter().filter(|server| server.replica != own);
            let short: Vec<String> = others.filter_map(ServerEntry::refuses_writes).collect();
            format!("the disks of other servers are nearly full: {}", short.join("; "))
        }
    };
    Some(Refusal { shortage, text: format!("writes are refused: {why}") })
}

/// The cluster status that free space is evaluated against.
pub(in crate::server) struct SpaceContext<'a> {
    pub(in crate::server) all: &'a [ServerEntry],
    /// This server's replica ID.
    pub(in crate::server) own: ReplicaId,
    /// The leader's replica ID, if one is known.
    pub(in crate::server) leader: Option<ReplicaId>,
    pub(in crate::server) is_alone: bool,
    pub(in crate::server) leads: bool,
    /// Whether this server leads and may transfer leadership.
    pub(in crate::server) may_hand_over: bool,
    /// Whether this server's rules are laxer than the others', so that it must not lead.
    pub(in crate::server) is_lax: bool,
}

/// An action that the space monitor asks the server to perform.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::server) enum SpaceAction {
    /// Report, in the log and the unit's status, that users' writes are refused (`true`) or accepted again.
    Refuses(bool, String),
    /// Locks and sessions can be renewed again, so their expiry resumes after a grace period.
    ResumeExpiry,
    /// Send this disk status to the consensus thread.
    Tell(Disks),
    /// Transfer leadership to this server, and log the reason.
    LeadElsewhere(ReplicaId, String),
}

impl SpaceMonitor {
    /// Returns the next action.
    pub(in crate::server) fn poll_action(&mut self) -> Option<SpaceAction> {
        self.actions.pop_front()
    }

    /// Records a reading of this server's disk. Returns whether its level of shortage has changed.
    pub(in crate::server) fn read(&mut self, reading: DiskStatus) -> bool {
        let before = self.own.unwrap_or_default();
        let is_short = disk_status(before.is_short, self.once_caught_up(reading)).is_short;
        let mut disk = DiskStatus { is_short, ..reading };
        // A quota, or a snapshot that is larger than its estimate, shows only in a snapshot that does not fit.
        disk.is_short |= self.is_postponed && disk.floor_bytes > 0;
        self.own = Some(disk);
        (disk.shortage(), disk.is_full()) != (before.shortage(), before.is_full())
    }

    /// Returns the number of free inodes, if they are running out.
    fn few_inodes(&self) -> Option<u64> {
        self.free_inodes.filter(|free| are_few(*free, self.own.is_some_and(|disk| disk.is_short)))
    }

    /// Returns the status of this server's disk with a snapshot at least as large as the leader's.
    fn once_caught_up(&self, disk: DiskStatus) -> DiskStatus {
        DiskStatus { snapshot_bytes: disk.snapshot_bytes.max(self.leader_snapshot_bytes), ..disk }
    }

    /// Records whether a snapshot waits for space. This takes effect with the next reading.
    pub(in crate::server) fn set_postponed(&mut self, is_postponed: bool) {
        self.is_postponed = is_postponed;
    }

    /// Evaluates all servers' disks: updates the refusal and the warning, informs consensus, and may transfer
    /// leadership.
    pub(in crate::server) fn evaluate(&mut self, now: Instant, servers: &SpaceContext<'_>) {
        self.leader_refusal = servers.leader.and_then(|leader| refusal(servers.all, leader.0, true));
        let leader =
            servers.all.iter().find(|server| !servers.leads && servers.leader == Some(ReplicaId(server.replica)));
        self.leader_snapshot_bytes = leader.and_then(|server| server.disk).map_or(0, |disk| disk.snapshot_bytes);
        let (was_refused, took_renewals) = (self.refusal.is_some(), self.takes_renewals());
        self.refusal = self
            .lost_storage(servers.all, servers.own.0)
            .or_else(|| refusal(servers.all, servers.own.0, servers.leads));
        if let Some((inodes, refusal)) = self.few_inodes().zip(self.refusal.as_mut()) {
            refusal.text.push_str(&format!("; only {inodes} inodes are free, and less space counts for that reason"));
        }
        if self.refusal.is_some() != was_refused {
            let free = self.own.unwrap_or_default().free_bytes;
            let text = self.refusal.as_ref().map(|refusal| refusal.text.clone());
            let text = text.unwrap_or_else(|| format!("writes are accepted again: free_bytes={free}"));
            self.actions.push_back(SpaceAction::Refuses(!was_refused, text));
        }
        if servers.leader.is_some() {
            let of_leader = if servers.leads { &self.refusal } else { &self.leader_refusal };
            let is_exhausted = of_leader.as_ref().is_some_and(|refusal| refusal.shortage == Shortage::Exhausted);
            let last = self.exhaustion.filter(|_| self.unrecorded_for(now).is_some());
            self.exhaustion = match is_exhausted {
                true => Some((last.map_or(now, |(since, _)| since), None)),
                false => last.map(|(since, end)| (since, end.or(Some(now)))),
            };
        }
        if self.takes_renewals() && !took_renewals {
            self.actions.push_back(SpaceAction::ResumeExpiry);
        }
        let short: Vec<String> = servers.all.iter().filter_map(ServerEntry::refuses_writes).collect();
        if !short.is_empty() || !self.warning.is_empty() {
            self.warning = short.join("; ").into();
        }
        if servers.is_alone {
            return;
        }
        let unfit = servers.all.iter().filter(|server| is_short_of_space(server) || server.lax.is_some());
        let short: BTreeSet<ReplicaId> = unfit.map(|server| ReplicaId(server.replica)).collect();
        // If there is no majority without this server, it keeps accepting entries: the leader proposes only what is
        // needed to keep locks and to free space.
        let is_spared = !too_many_are_short(servers.all) && !is_any_needed(servers.all, DiskStatus::is_full);
        // If the leader's state is smaller, the entries that follow are deletions and worth their space.
        let smaller = |disk: DiskStatus| match self.leader_snapshot_bytes {
            0 => disk,
            bytes => DiskStatus { snapshot_bytes: disk.snapshot_bytes.min(bytes), ..disk },
        };
        let is_full = self.own.is_some_and(|disk| smaller(disk).is_full()) && is_spared;
        let disks = Disks { short, is_full, snapshot_reserve_bytes: self.snapshot_reserve_bytes(servers) };
        if disks != self.reported {
            self.reported = disks.clone();
            self.actions.push_back(SpaceAction::Tell(disks));
        }
        self.lead_elsewhere(now, servers);
    }

    /// Refuses every write if the data directory is gone and no other voter would keep what is written.
    fn lost_storage(&self, servers: &[ServerEntry], own: u64) -> Option<Refusal> {
        (self.is_gone && servers.iter().all(|server| !server.voter || server.replica == own)).then(|| Refusal {
            shortage: Shortage::Exhausted,
            text: "writes are refused: the data directory of the only server was moved or deleted".to_owned(),
        })
    }

    /// Checks that the state can be replaced with one of `bytes`. `own` is this server, which leads.
    pub(in crate::server) fn check_restore(&self, servers: &[ServerEntry], own: u64, bytes: u64) -> Result<(), String> {
        self.lost_storage(servers, own).map_or_else(|| check_restore(servers, own, bytes), |refusal| Err(refusal.text))
    }

    /// Returns the free space that the leader's entries must leave. A server that catches up would otherwise fill its
    /// disk with the log, and have no space for the snapshot that lets it drop that log.
    fn snapshot_reserve_bytes(&self, servers: &SpaceContext<'_>) -> u64 {
        let floor_bytes = self.own.map_or(0, |disk| disk.floor_bytes);
        if floor_bytes == 0 || servers.leads || !is_dispensable(servers.all, servers.own.0) {
            return 0;
        }
        // A new server learns who leads only from the first entries.
        let largest = || servers.all.iter().filter_map(|server| server.disk).map(|disk| disk.snapshot_bytes).max();
        let snapshot_bytes = if servers.leader.is_some() { Some(self.leader_snapshot_bytes) } else { largest() };
        // Rounded up, so that the replica is not told of every change of the state.
        (snapshot_bytes.unwrap_or(0) + floor_bytes / 2).next_multiple_of(floor_bytes.div_ceil(32))
    }

    /// Transfers leadership if this server is short of space or has laxer rules, and another is eligible.
    fn lead_elsewhere(&mut self, now: Instant, servers: &SpaceContext<'_>) {
        let is_short = self.own.is_some_and(|disk| disk.is_short);
        let is_soon = self.again_at.is_some_and(|at| now < at);
        if !(is_short || servers.is_lax) || !servers.may_hand_over || self.handing_over || is_soon {
            return;
        }
        let Some(next) = next_leader(servers.all, servers.own.0) else { return };
        let (name, id) = (&next.name, &next.id);
        let why = if servers.is_lax { "others accept less than this server" } else { "the disk here is short of room" };
        let what = format!("handing leadership over, {why}: to={name} id={id}");
        self.handing_over = true;
        self.again_at = Some(now + RETRY);
        self.actions.push_back(SpaceAction::LeadElsewhere(ReplicaId(next.replica), what));
    }

    /// Notes that the leadership transfer has ended, successfully or not.
    pub(in crate::server) fn on_led_elsewhere(&mut self) {
        self.handing_over = false;
    }

    /// Returns the reason why writes that may enlarge the state are refused for lack of space, if they are.
    pub(in crate::server) fn refusal(&self) -> Option<String> {
        self.refusal_from(Shortage::Reserve)
    }

    /// Returns the reason why writes are refused, if the shortage has reached `level`.
    ///
    /// During a leadership transfer they are not refused: the consensus thread returns them, and they wait for the next
    /// leader.
    pub(in crate::server) fn refusal_from(&self, level: Shortage) -> Option<String> {
        let refusal = self.refusal.as_ref().filter(|refusal| refusal.shortage >= level && !self.handing_over)?;
        Some(refusal.text.clone())
    }

    /// Returns whether there is space for renewals. While there is not, nothing may expire.
    pub(in crate::server) fn takes_renewals(&self) -> bool {
        self.refusal.as_ref().is_none_or(|refusal| refusal.shortage < Shortage::Critical)
    }

    /// Returns whether there is space for deletions, and for unlisting the instances of silent agents.
    pub(in crate::server) fn takes_deletions(&self) -> bool {
        self.refusal.as_ref().is_none_or(|refusal| refusal.shortage < Shortage::Exhausted)
    }

    /// Returns for how long failures may have gone unrecorded because the leader refused all writes.
    pub(in crate::server) fn unrecorded_for(&self, now: Instant) -> Option<Duration> {
        let (since, end) = self.exhaustion?;
        let is_settled = |end: Instant| now >= end + settling_time(end.since(since));
        (!end.is_some_and(is_settled)).then(|| now.since(since))
    }

    /// Returns whether there is space for another chunk of a snapshot from the leader.
    pub(in crate::server) fn takes_snapshots(&self) -> bool {
        self.own.is_none_or(|disk| disk.shortage() < Some(Shortage::Exhausted))
    }

    /// Returns whether a whole snapshot from the leader is expected to fit.
    pub(in crate::server) fn fits_leader_snapshot(&self) -> bool {
        self.own.is_none_or(|disk| disk.fits(self.leader_snapshot_bytes))
    }

    /// Returns whether this server takes no entries from the leader, since the others can do without it.
    pub(in crate::server) fn refuses_entries(&self) -> bool {
        self.reported.is_full
    }

    /// Returns whether this server may be refusing the leader's entries or snapshot for lack of space.
    pub(in crate::server) fn holds_back_log(&self) -> bool {
        self.own.is_some_and(|disk| disk.is_short) || !self.fits_leader_snapshot()
    }

    /// Returns a warning that lists the servers that refuse writes, with reasons; empty if there are none.
    pub(in crate::server) fn warning(&self) -> Arc<str> {
        Arc::clone(&self.warning)
    }
}

#[cfg(test)]
mod tests;
