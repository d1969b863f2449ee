//! Watches whether the holder that the database names renews its lease there.
//!
//! A copy of the database names the original's leader until the copied lease expires. A server that is not a member
//! therefore follows a holder only after it has seen a renewal, and a leader adds only servers that follow it.

use crate::base::time::Instant;
use crate::consensus::Notice;

use super::LeaseReplica;

/// Lease durations after which a lease that is neither renewed nor expired is reported.
const STUCK_DURATIONS: u32 = 2;

/// The observations of another server's lease.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    /// The expiry of the lease at the last claim, if it was valid, and the time since which it has been the same.
    last: Option<(u64, Instant)>,
    has_seen_one: bool,
    has_warned: bool,
}

impl LeaseReplica {
    /// Records the expiry of another server's lease, or `None` if it has expired.
    pub(super) fn note_expiry(&mut self, now: Instant, expiry: Option<u64>) {
        let renewals = &mut self.renewals;
        let Some((_, since)) = renewals.last.filter(|(last, _)| Some(*last) == expiry) else {
            renewals.has_seen_one |= renewals.last.is_some() && expiry.is_some();
            (renewals.last, renewals.has_warned) = (expiry.map(|expiry| (expiry, now)), false);
            return;
        };
        if now.since(since) >= self.times.duration * STUCK_DURATIONS
            && !std::mem::replace(&mut renewals.has_warned, true)
        {
            let text = "the lease is neither renewed nor expired: the database's clock was set back, or the holder has a \
                        longer lease_duration; if the holder is down, set expires_at = now() in the table lease";
            self.applier.notify(Notice::Warning(text.to_owned()));
        }
    }

    /// Whether the holder that the database names is known to use this database.
    pub(super) fn trusts_holder(&self) -> bool {
        self.renewals.has_seen_one || self.members.contains(&self.id)
    }
}
