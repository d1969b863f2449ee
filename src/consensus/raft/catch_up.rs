//! Keeps the log on disk for followers that are catching up, and reads it back for them. Otherwise a follower whose
//! snapshot takes longer than the leader's next one would need snapshot after snapshot.
//!
//! Retention ends when the follower stops making progress, when a snapshot would be cheaper, when the disk is tight
//! (`space.rs`), and when secrets must be erased (`purge.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use raft::{Progress, ProgressState, StateRole};

use super::log::{page_from, to_raft};
use super::{RaftReplica, io};
use crate::base::id::Index;
use crate::base::time::Instant;
use crate::consensus::{LogEntry, Notice};

/// Bytes of entries that stay in memory although every follower has been sent them.
const SENT_BYTES: u64 = 512 * 1024;
/// Bytes of applied entries that stay in memory for a follower that lags.
const UNSENT_BYTES: u64 = 2 * 1024 * 1024;
/// Bytes of entries that are read from the disk at once, unless the first is larger.
const PAGE_BYTES: u64 = 2 * 1024 * 1024;
/// Time without progress after which nothing is kept for a follower. It covers the installation of a snapshot, during
/// which the follower is silent.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of snapshots after which a retained log is shortened to what is still needed. raft-engine 0.4.2 copies a
/// long log after ten compactions, so they are made rare.
const SNAPSHOTS_PER_COMPACTION: u32 = 8;

/// A leader's knowledge of the followers that catch up.
#[derive(Default)]
pub(super) struct CatchUp {
    followers: BTreeMap<u64, Follower>,
    /// The follower for which a page is being read, and the page's first index.
    reading: Option<(u64, u64)>,
    /// While the log is retained: the index up to which it could otherwise go, and the number of snapshots since.
    retained: Option<(Index, u32)>,
}

struct Follower {
    /// The index after which it needs the log.
    position: u64,
    /// Time of its last progress.
    moved_at: Instant,
    /// Whether it has been sent a snapshot and is still behind.
    follows_snapshot: bool,
    /// Whether the log is kept for it.
    is_awaited: bool,
}

fn position_of(progress: &Progress) -> u64 {
    match progress.state {
        ProgressState::Snapshot => progress.pending_snapshot,
        ProgressState::Probe => progress.next_idx.saturating_sub(1),
        ProgressState::Replicate => progress.matched,
    }
}

impl RaftReplica {
    /// Notes which followers make progress, and releases the log that none of them needs. Called on each tick.
    pub(super) fn watch_followers(&mut self, now: Instant) {
        let (raft, silence_max) = (&self.node.raft, self.round_timeout() * 2);
        let (followers, leads) = (&mut self.catch_up.followers, raft.state == StateRole::Leader);
        followers.retain(|id, _| leads && raft.prs().get(*id).is_some());
        for (id, progress) in raft.prs().iter().filter(|(id, _)| leads && **id != raft.id) {
            let position = position_of(progress);
            let new = Follower { position, moved_at: now, follows_snapshot: false, is_awaited: false };
            let one = followers.entry(*id).or_insert(new);
            // A transfer that stalls is ended by its sender.
            let is_receiving = progress.state == ProgressState::Snapshot;
            if is_receiving || position > one.position || position >= raft.raft_log.last_index() {
                one.moved_at = now;
            }
            one.position = position;
            let has_caught_up =
                progress.state == ProgressState::Replicate && position >= self.applier.last_snapshot().0;
            one.follows_snapshot = is_receiving || (one.follows_snapshot && !has_caught_up);
            let is_heard = progress.state == ProgressState::Replicate
                && self.last_contact.get(id).is_some_and(|at| now.since(*at) < silence_max);
            one.is_awaited = (one.follows_snapshot || is_heard) && now.since(one.moved_at) < CATCH_UP_TIMEOUT;
        }
        if let Some((up_to, _)) = self.catch_up.retained
            && self.awaited_positions().all(|position| position >= up_to.0)
        {
            self.catch_up.retained = None;
            self.compact(up_to);
        }
    }

    fn awaited_positions(&self) -> impl Iterator<Item = u64> {
        let first = self.node.raft.raft_log.first_index();
        let awaited = self.catch_up.followers.values().filter(|one| one.is_awaited);
        awaited.map(|one| one.position).filter(move |position| position + 1 >= first)
    }

    /// Decides what followers need of the log, now that the snapshot at `index` has followed that at `previous`.
    /// Returns the index after which they need it, if that is before `index`, and the index up to which the disk
    /// may drop it.
    pub(super) fn retain_log(&mut self, now: Instant, index: Index, previous: Index) -> (Option<u64>, Index) {
        self.watch_followers(now);
        // A follower whose link is faster than the writes falls behind by less than the state during its snapshot.
        let state_bytes = self.applier.state().bytes_about();
        let max_bytes = self.limits.snapshot_bytes.saturating_mul(4).saturating_add(2 * state_bytes);
        let is_worthwhile = |position: &u64| {
            let bytes: u64 = (position + 1..=index.0).map(|index| self.node.store().bytes_of(index)).sum();
            // The disk must have room for the copy that raft-engine may make.
            (1..=max_bytes).contains(&bytes) && !self.space.is_tight() && self.space.fits(bytes + state_bytes)
        };
        let needed = self.awaited_positions().filter(is_worthwhile).min();
        let snapshots = self.catch_up.retained.take().map_or(1, |(_, snapshots)| snapshots + 1);
        let Some(position) = needed.filter(|position| *position < previous.0) else { return (needed, previous) };
        self.catch_up.retained = Some((previous, snapshots));
        (needed, Index(if snapshots.is_multiple_of(SNAPSHOTS_PER_COMPACTION) { position } else { 0 }))
    }

    /// Evicts applied entries from memory, and requests the next page that a follower needs.
    pub(super) fn page_log(&mut self) {
        let (raft, applied) = (&self.node.raft, self.applier.index().0);
        let (own, leads) = (raft.id, raft.state == StateRole::Leader);
        let followers = raft.prs().iter().filter(|(id, _)| leads && **id != own);
        let sent = followers.map(|(_, one)| one.next_idx.saturating_sub(1)).fold(applied, u64::min);
        let log = self.node.mut_store();
        log.evict(sent, SENT_BYTES);
        log.evict(applied, UNSENT_BYTES);
        log.forget_evicted(self.space.compacted.0);
        if sent < log.last_evicted() || !log.pages.is_empty() {
            self.turn_pages();
        }
    }

    fn turn_pages(&mut self) {
        let (raft, log) = (&self.node.raft, self.node.store());
        let lags = |id: u64, one: &Progress| {
            let is_served = raft.state == StateRole::Leader && id != raft.id && one.state != ProgressState::Snapshot;
            is_served && log.is_evicted(one.next_idx)
        };
        let lagging = raft.prs().iter().filter(|(id, one)| lags(**id, one));
        let next: BTreeMap<u64, u64> = lagging.map(|(id, one)| (*id, one.next_idx)).collect();
        let log = self.node.mut_store();
        log.pages.retain(|id, page| next.get(id).is_some_and(|index| page_from(page, *index).is_some()));
        let wanted = next.into_iter().find(|(id, _)| !log.pages.contains_key(id));
        let Some((id, first)) = wanted.filter(|_| self.catch_up.reading.is_none() && !self.stopping) else { return };
        let (mut last, mut bytes) = (first, log.bytes_of(first));
        while last < log.last_evicted() && bytes + log.bytes_of(last + 1) <= PAGE_BYTES {
            last += 1;
            bytes += log.bytes_of(last);
        }
        self.catch_up.reading = Some((id, first));
        self.outputs.push_back(io::Output::Read(Index(first)..=Index(last)).into());
    }

    /// Sends a page that has been read. If it could not be read, its follower gets a snapshot.
    pub(super) fn on_read(&mut self, read: Result<Vec<LogEntry>, String>) {
        let Some((id, first)) = self.catch_up.reading.take() else { return };
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || raft.prs().get(id).is_none() || !self.node.store().is_evicted(first) {
            return;
        }
        let is_expected =
            |(entry, index): (&LogEntry, u64)| entry.index.0 == index && raft.raft_log.match_term(index, entry.term.0);
        let page = read.and_then(|entries| {
            if entries.is_empty() || !entries.iter().zip(first..).all(is_expected) {
                return Err("the disk has other entries".to_owned());
            }
            entries.iter().map(to_raft).collect()
        });
        match page {
            Ok(page) => drop(self.node.mut_store().pages.insert(id, page)),
            Err(why) => {
                self.node.mut_store().forget_evicted(u64::MAX);
                let text = format!("cannot read the log for a follower: replica={id} index={first} error={why:?}");
                self.applier.notify(Notice::Warning(text));
            }
        }
        self.node.raft.send_append(id);
    }
}
