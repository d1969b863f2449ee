//! The timed behaviour of a raft replica: ticks, heartbeats and the leader lease, leadership transfer, and shutdown.
//!
//! **Invariant:** a lease expires before any follower that answered its heartbeat could help elect another leader. The
//! lease runs from when the heartbeat was sent, and the follower's election timeout from when it arrived. (Raft
//! dissertation 6.4.1.)

use raft::{ProgressState, StateRole};

use super::{CommitBroadcast, RaftReplica, SpareFollowers, reads};
use crate::base::id::{CallId, ReplicaId};
use crate::base::time::Instant;
use crate::consensus::{LEASE_FOR_EVER, Notice, Resolution};
use crate::state::ApplyResult;
use crate::wire::class::ErrorKind;

/// Number of pending reads at which heartbeats stop requesting a lease renewal.
const READS_MAX: usize = 1024;

/// Syncs that a leadership transfer or a read may have to wait for, one after another.
const SYNCS_PER_ROUND: u32 = 4;

/// Maximum entries by which a voter may lag and still be preferred for its free disk space.
const PREFERRED_LAG_MAX: u64 = 1000;

/// A leadership transfer in progress.
pub(super) struct LeaderTransfer {
    to: ReplicaId,
    /// The call that waits for the transfer, and the reason, which determines its answer on success.
    request: Option<(CallId, TransferReason)>,
    /// Deadline of the transfer.
    until: Instant,
    /// Whether the target was told to campaign. Followers accept that campaign even while they hear from this leader.
    sent_timeout_now: bool,
}

/// Reason for a leadership transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TransferReason {
    Transfer,
    /// This replica is to be removed, which the next leader must do.
    Removal,
}

impl RaftReplica {
    /// Returns the election timeout as a duration.
    pub(super) fn election_timeout(&self) -> std::time::Duration {
        let ticks = u32::try_from(self.limits.election_ticks).unwrap_or(u32::MAX);
        self.limits.tick.saturating_mul(ticks)
    }

    /// Returns the time to allow for an exchange among the members that includes syncs.
    pub(super) fn round_timeout(&self) -> std::time::Duration {
        // One sync that hung must not let a transfer, during which nothing is written, last as long.
        let sync_time = self.disk.sync_time().min(self.election_timeout() * 2);
        self.election_timeout() + sync_time * SYNCS_PER_ROUND
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if self.next_tick.is_none_or(|due| now < due) {
            return;
        }
        self.next_tick = Some(now + self.limits.tick);
        self.tick_node();
        self.watch_followers(now);
        if self.node.raft.state == StateRole::Leader {
            self.ticks_since_beat += 1;
            if self.ticks_since_beat >= self.limits.heartbeat_ticks {
                self.beat(now);
            }
            self.note_progress(now);
        }
    }

    /// Sends a round of heartbeats. Where possible it is sent as a read-index request, whose result shows when a quorum
    /// has answered and renews the lease.
    pub(super) fn beat(&mut self, now: Instant) {
        self.ticks_since_beat = 0;
        let raft = &self.node.raft;
        let plain = raft.prs().is_singleton()
            || !raft.commit_to_current_term()
            || self.lease_barred
            || raft.pending_read_count() >= READS_MAX;
        if plain {
            self.node.ping();
        } else {
            self.beats += 1;
            self.node.read_index(reads::context(reads::LEASE, self.id, self.seed, self.beats, now));
        }
    }

    /// Sends the commit index to the followers if no append has carried it in time.
    pub(super) fn broadcast_commit(&mut self, now: Instant) {
        if self.commit_news.on_applied(now, self.applier.index().0) && self.node.raft.state == StateRole::Leader {
            self.node.raft.bcast_append();
        }
    }

    /// Extends the lease after a quorum has answered a heartbeat sent at `sent`.
    pub(super) fn renew_lease(&mut self, sent: Instant) {
        if self.node.raft.state != StateRole::Leader || self.lease_barred || self.lease == LEASE_FOR_EVER {
            return;
        }
        let timeout = self.election_timeout().saturating_sub(self.limits.tick);
        self.set_lease(self.lease.max(sent + timeout / 10 * 9));
    }

    pub(super) fn set_lease(&mut self, until: Instant) {
        if until != self.lease {
            self.lease = until;
            self.applier.notify_lease(until);
        }
    }

    pub(super) fn transfer(&mut self, now: Instant, id: CallId, to: Option<ReplicaId>) {
        if self.stopping || self.node.raft.state != StateRole::Leader {
            self.applier.resolve(id, Resolution::NotLeader);
        } else if let Err(why) = self.hand_over(now, to, Some((id, TransferReason::Transfer))) {
            self.applier.resolve(id, Resolution::Rejected(ErrorKind::Other, why));
        }
    }

    pub(super) fn hand_over_before_removal(&mut self, now: Instant, id: CallId) {
        if let Err(why) = self.hand_over(now, None, Some((id, TransferReason::Removal))) {
            self.applier.resolve(id, Resolution::Rejected(ErrorKind::Other, why));
        }
    }

    /// Gives up leadership because of a stalled disk: by a transfer if one can be started, otherwise at once.
    pub(super) fn resign(&mut self, now: Instant) {
        if self.handing_over.is_none() && self.hand_over(now, None, None).is_err() {
            self.step_down(now);
        }
    }

    fn hand_over(
        &mut self,
        now: Instant,
        to: Option<ReplicaId>,
        request: Option<(CallId, TransferReason)>,
    ) -> Result<(), String> {
        if self.handing_over.is_some() {
            return Err("leadership is being handed over".to_owned());
        }
        let to = match to {
            Some(to) if to == self.id => return Err("it leads already".to_owned()),
            Some(to) if !self.members.voters.contains(&to) => return Err(format!("replica {to} has no vote")),
            Some(to) => to,
            None => self.successor(now).ok_or("no other member can be reached")?,
        };
        self.set_lease(Instant::ZERO);
        self.lease_barred = true;
        self.handing_over =
            Some(LeaderTransfer { to, request, until: now + self.round_timeout(), sent_timeout_now: false });
        self.node.transfer_leader(to.0);
        Ok(())
    }

    /// Returns the most up-to-date of the recently heard voters, preferring those with enough disk space.
    fn successor(&self, now: Instant) -> Option<ReplicaId> {
        let raft = &self.node.raft;
        let is_active =
            |id: &ReplicaId| self.last_contact.get(&id.0).is_some_and(|at| now.since(*at) < self.election_timeout());
        let others = self.members.voters.iter().filter(|id| **id != self.id && is_active(id)).copied();
        let progress = others.filter_map(|id| raft.prs().get(id.0).map(|one| (id, one)));
        let able = progress.filter(|(_, one)| one.state != ProgressState::Snapshot);
        let enough = raft.raft_log.last_index().saturating_sub(PREFERRED_LAG_MAX);
        let has_space = |id: &ReplicaId| !self.disks.short.contains(id);
        able.max_by_key(|(id, one)| (has_space(id) && one.matched >= enough, one.matched)).map(|(id, _)| id)
    }

    /// Records that the transfer's target is being told to campaign immediately.
    pub(super) fn on_timeout_now_sent(&mut self) {
        if let Some(handing_over) = &mut self.handing_over {
            handing_over.sent_timeout_now = true;
        }
    }

    /// Completes a leadership transfer that has succeeded or timed out.
    pub(super) fn watch_hand_over(&mut self, now: Instant) {
        let Some(handing_over) = &self.handing_over else { return };
        let leads = self.node.raft.state == StateRole::Leader;
        let elsewhere = !leads && self.node.raft.leader_id != raft::INVALID_ID;
        if !elsewhere && now < handing_over.until {
            // The crate abandons a transfer after one election timeout, in which a slow disk may not have caught up.
            if leads && self.node.raft.lead_transferee.is_none() {
                self.node.transfer_leader(handing_over.to.0);
            }
            return;
        }
        let (sent_timeout_now, request) = (handing_over.sent_timeout_now, handing_over.request);
        self.handing_over = None;
        if let Some((id, why)) = request {
            let resolution = match (elsewhere, why) {
                (true, TransferReason::Transfer) => {
                    Resolution::Applied { index: self.applier.index(), result: ApplyResult::Done }
                }
                // Nothing was appended, so the call can be retried at the new leader.
                (true, TransferReason::Removal) => Resolution::NotLeader,
                (false, _) => {
                    Resolution::Rejected(ErrorKind::Other, "leadership was not handed over in time".to_owned())
                }
            };
            self.applier.resolve(id, resolution);
        }
        if !leads {
            return;
        }
        self.node.raft.abort_leader_transfer();
        if sent_timeout_now || self.stopping || self.disk.is_stalled() {
            // The request to campaign may still arrive, and that campaign would be heard regardless of this leader's
            // lease, so there must be no further lease in this term. Later terms are safe. The request carries this
            // term: a replica that has seen a later one drops it, and any other campaigns for the next term only. A
            // leader of that term was elected by a majority whose votes are cast and on disk. A leader of a later term
            // was elected by a majority that ignores campaigns for earlier terms. Neither can lose its lease to this
            // campaign.
            self.become_follower();
        } else {
            self.lease_barred = false;
        }
    }

    /// Gives up leadership immediately, and tells the successor to campaign if it is fully caught up.
    pub(super) fn step_down(&mut self, now: Instant) {
        let last = self.node.raft.raft_log.last_index();
        let is_caught_up = |id: &ReplicaId| self.node.raft.prs().get(id.0).is_some_and(|one| one.matched == last);
        self.step_down_for(self.successor(now).filter(is_caught_up));
    }

    /// Gives up leadership immediately, and tells `next` to campaign.
    pub(super) fn step_down_for(&mut self, next: Option<ReplicaId>) {
        self.set_lease(Instant::ZERO);
        self.lease_barred = true;
        if let Some(next) = next {
            self.node.raft.send_timeout_now(next.0);
        }
        self.become_follower();
    }

    pub(super) fn become_follower(&mut self) {
        self.set_lease(Instant::ZERO);
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, raft::INVALID_ID);
    }

    /// Starts shutdown: transfers leadership if possible, and sets a deadline for pending proposals and changes.
    pub(super) fn stop(&mut self, now: Instant) {
        if self.stopping {
            return;
        }
        if self.node.raft.state == StateRole::Leader
            && !self.node.raft.prs().is_singleton()
            && self.handing_over.is_none()
        {
            // With nobody to hand over to it just ends.
            let _ = self.hand_over(now, None, None);
        }
        self.stopping = true;
        // The server has closed its links by now, so only messages that have arrived can still commit anything.
        let until = now + self.settle_wait().min(self.election_timeout().saturating_mul(2));
        self.applier.settle_until(until);
        if self.changing.is_some() {
            self.change_until.get_or_insert(until);
        }
    }

    /// Resets the leader's bookkeeping when leadership is gained or lost.
    pub(super) fn leadership_changed(&mut self, now: Instant, gained: bool) {
        self.commit_news = CommitBroadcast::default();
        self.spare = SpareFollowers::default();
        self.last_contact.clear();
        self.active.clear();
        self.progress_at = None;
        self.ticks_since_beat = 0;
        if gained {
            self.lease_barred = false;
            self.applier.begin_term(now, self.last_unapplied());
        } else {
            self.set_lease(Instant::ZERO);
            self.applier.settle_until(now + self.settle_wait());
            if self.changing.is_some() {
                self.change_until = Some(now + self.settle_wait());
            }
        }
    }

    /// Expires overdue proposals, membership changes and reads, and checks the disk.
    pub(super) fn expire(&mut self, now: Instant) {
        self.applier.expire(now);
        if self.changing.is_none() {
            self.change_until = None;
        } else if self.change_until.is_some_and(|until| now >= until) {
            self.change_until = None;
            self.give_change_up();
        }
        self.expire_reads(now);
        self.watch_disk(now);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let disk = if self.is_alone() { None } else { self.disk.timer.poll_timeout(self.limits.stalled_sync) };
        let handing_over = self.handing_over.as_ref().map(|one| one.until);
        let change = self.change_until.filter(|_| self.changing.is_some());
        let all = [self.next_tick, self.applier.poll_timeout(), disk, handing_over, change, self.reads.poll_timeout()];
        let delayed = [self.unapplied_since, self.commit_news.poll_timeout(), self.spare.poll_timeout()];
        all.into_iter().chain(delayed).flatten().min()
    }

    /// Reports the result of a read.
    pub(super) fn answer_read(&mut self, id: CallId, ok: bool) {
        self.applier.notify(Notice::ReadReady { id, ok });
    }
}
