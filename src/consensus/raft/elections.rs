//! Decides when a replica without a leader campaigns.
//!
//! An election takes two syncs, the candidate's and then the voters'. On slow disks that is longer than the election
//! timeout. A replica therefore does not count the time of its own sync, and it waits twice as long after each term
//! that ended without a leader.

use raft::{INVALID_ID, StateRole};

use super::RaftReplica;
use crate::base::rng::Rng;

/// Election timeouts that a replica low on disk space waits before campaigning, if another voter has enough space. By
/// then each such voter has had a chance. It cannot wait forever, because its log may be the only one that can win.
const GIVES_WAY_ELECTIONS: usize = 3;

/// Number of failed elections after which the wait stops doubling.
const DOUBLINGS_MAX: u64 = 3;

/// Election timeouts that any replica waits at most, the random part included.
pub(super) const WAIT_ELECTIONS_MAX: usize = (GIVES_WAY_ELECTIONS + 1) << DOUBLINGS_MAX;

impl RaftReplica {
    /// Advances the crate's clock by one tick, unless this replica must not campaign now.
    pub(super) fn tick_node(&mut self) {
        if self.node.raft.leader_id != INVALID_ID {
            self.last_led_term = self.node.raft.term;
        }
        let ticks = self.campaign_ticks();
        self.node.raft.set_randomized_election_timeout(ticks);
        if self.node.raft.state == StateRole::Leader || (self.may_campaign() && !self.disk.holds_vote()) {
            self.node.tick();
        }
    }

    /// Returns the ticks without a leader after which this replica campaigns. The random part is fixed for each term.
    fn campaign_ticks(&self) -> usize {
        let (min, term) = (self.limits.election_ticks, self.node.raft.term);
        let mixed = self.seed ^ self.id.0.rotate_left(32) ^ term.rotate_left(48);
        let extra = Rng::from_seed(mixed).below((min as u64 / 2).max(1));
        let wait = if self.gives_way() { min.saturating_mul(GIVES_WAY_ELECTIONS) } else { min };
        // The election of the current term has not failed yet.
        let failed = term.saturating_sub(self.last_led_term).saturating_sub(1);
        (wait + usize::try_from(extra).unwrap_or(0)) << failed.min(DOUBLINGS_MAX)
    }

    /// Whether to delay campaigning because this replica is low on disk space and another voter is not.
    fn gives_way(&self) -> bool {
        let short = &self.disks.short;
        short.contains(&self.id) && self.members.voters.iter().any(|voter| !short.contains(voter))
    }

    /// Whether this replica is in a condition to campaign and lead.
    pub(super) fn may_campaign(&self) -> bool {
        let raft = &self.node.raft;
        // With no other voter the crate elects itself on the spot, and takes all of its log for stored.
        let stored = !raft.prs().is_singleton() || raft.raft_log.persisted == raft.raft_log.last_index();
        stored && self.loss.is_none() && !self.stopping && !self.disk.is_installing() && !self.disk.is_stalled()
    }
}
