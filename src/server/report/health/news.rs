//! Tracks since when a server has been unable to learn of new entries, so that its silence does not pass for "nothing
//! has changed".

use std::time::Duration;

use crate::base::time::Instant;
use crate::consensus::LEASE_FOR_EVER;
use crate::server::context::leader::Leader;

/// The last sign that a server gets the entries of its cluster.
#[derive(Debug, Default)]
pub(in crate::server) struct News {
    sign_at: Instant,
    /// The applied index at the last check.
    applied: u64,
    /// The time at which the server lacks news unless a sign comes, if it has not passed.
    pub(super) lacking_at: Option<Instant>,
}

impl News {
    pub(super) fn new(now: Instant) -> News {
        News { sign_at: now, ..News::default() }
    }

    /// Returns whether there has been no sign for `limit`. An applied entry is one, and so is a leader's lease. Contact
    /// with the leader counts unless this server `awaits_entries` that the leader has applied.
    pub(in crate::server) fn is_lacking(
        &mut self,
        now: Instant,
        limit: Duration,
        leader: &Leader,
        (applied, awaits_entries): (u64, bool),
    ) -> bool {
        let sign_at = match leader.known.is_self {
            _ if std::mem::replace(&mut self.applied, applied) != applied => now,
            true => leader.lease.min(now),
            false => leader.heard.filter(|_| !awaits_entries).unwrap_or_default(),
        };
        self.sign_at = self.sign_at.max(sign_at);
        let is_lacking = now >= self.sign_at + limit;
        let can_lack = !(is_lacking || (leader.known.is_self && leader.lease >= LEASE_FOR_EVER));
        self.lacking_at = can_lack.then(|| self.sign_at + limit);
        is_lacking
    }
}
