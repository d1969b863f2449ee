//! Pending proposals, keyed by the index and term that they were assigned.
//!
//! A proposal is resolved by index and term (R2.18). If the entry applied at its index has its term, it succeeded, even
//! if leadership was lost meanwhile. If another entry is applied there, it did not happen. The outcome is unknown only
//! if neither occurs in time; it is never inferred from leadership alone.

use std::collections::BTreeMap;

use crate::base::id::{CallId, Index, Term};
use crate::base::time::Instant;
use crate::consensus::{Notice, Resolution};
use crate::wire::entry::Entry;

/// Encoded bytes of all waiting proposals together; one more is rejected.
pub(crate) const MAX_WAITING_BYTES: usize = 64 * 1024 * 1024;
/// Size of the largest proposal that may exceed that limit a little.
const SMALL_BYTES: usize = 1024;

/// The waiting proposals.
pub(crate) struct Proposals {
    /// Proposals by index and term. An index can be assigned twice if leadership is lost and regained.
    by_place: BTreeMap<(Index, Term), PendingProposal>,
    bytes: usize,
    max_waiting: usize,
    max_bytes: usize,
    /// Time at which the remaining proposals become unknown. Set when leadership is lost.
    deadline: Option<Instant>,
}

/// A proposal that has been assigned a log index.
pub(crate) struct PendingProposal {
    pub(crate) id: CallId,
    /// Encoded size of the entry.
    pub(crate) bytes: usize,
    /// The decoded entry, or `None` if it must be decoded from the log.
    pub(crate) entry: Option<Box<Entry>>,
}

impl Proposals {
    /// Creates an empty set that holds at most `max_waiting` proposals and `max_bytes`.
    pub(crate) fn new(max_waiting: usize, max_bytes: usize) -> Proposals {
        Proposals {
            by_place: BTreeMap::new(),
            bytes: 0,
            max_waiting,
            max_bytes: max_bytes.min(MAX_WAITING_BYTES),
            deadline: None,
        }
    }

    /// Returns the reason, if any, for rejecting a proposal of `bytes` bytes, counting `more` accepted proposals of
    /// `more_bytes` in total that have not been inserted yet.
    pub(crate) fn refuse(&self, bytes: usize, more: usize, more_bytes: usize) -> Option<String> {
        if self.by_place.len() + more >= self.max_waiting {
            return Some(format!("too many writes wait to be agreed on (limit {})", self.max_waiting));
        }
        // Large writes must leave room for renewals and heartbeats.
        let reserve = if bytes <= SMALL_BYTES { self.max_bytes / 16 } else { 0 };
        if self.bytes + more_bytes + bytes > self.max_bytes + reserve {
            return Some(format!("the writes that wait to be agreed on are over {} bytes", self.max_bytes));
        }
        None
    }

    /// Whether no proposal is pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_place.is_empty()
    }

    /// Takes in a proposal that was appended.
    pub(crate) fn insert(&mut self, index: Index, term: Term, waiting: PendingProposal) {
        self.bytes += waiting.bytes;
        self.by_place.insert((index, term), waiting);
    }

    /// Takes the decoded entry of the proposal at `index` and `term`. Equal index and term imply an equal entry (Raft's
    /// log matching).
    pub(crate) fn entry_at(&mut self, index: Index, term: Term) -> Option<Box<Entry>> {
        self.by_place.get_mut(&(index, term))?.entry.take()
    }

    /// Resolves the proposals up to `index`, now that the entry with this index and term has been `applied`.
    pub(crate) fn settle(&mut self, index: Index, term: Term, applied: Resolution, notices: &mut Vec<Notice>) {
        let mut applied = Some(applied);
        while let Some(first) = self.by_place.first_entry().filter(|first| first.key().0 <= index) {
            let (place, waiting) = first.remove_entry();
            self.bytes -= waiting.bytes;
            let resolution = applied.take_if(|_| place == (index, term)).unwrap_or(Resolution::NotLeader);
            notices.push(resolved(waiting.id, resolution));
        }
        if self.by_place.is_empty() {
            self.deadline = None;
        }
    }

    /// Resolves the proposals up to `index` as unknown, because a leader's snapshot replaced those entries.
    pub(crate) fn skip_to(&mut self, index: Index, notices: &mut Vec<Notice>) {
        while let Some(first) = self.by_place.first_entry().filter(|first| first.key().0 <= index) {
            let waiting = first.remove();
            self.bytes -= waiting.bytes;
            notices.push(resolved(waiting.id, Resolution::Unknown));
        }
        if self.by_place.is_empty() {
            self.deadline = None;
        }
    }

    /// Resolves the proposals from `index` on with `resolution`, because their entries did not reach the log.
    pub(crate) fn withdraw(&mut self, index: Index, resolution: &Resolution, notices: &mut Vec<Notice>) {
        for waiting in self.by_place.split_off(&(index, Term(0))).into_values() {
            self.bytes -= waiting.bytes;
            notices.push(resolved(waiting.id, resolution.clone()));
        }
        if self.by_place.is_empty() {
            self.deadline = None;
        }
    }

    /// Gives the pending proposals until `deadline` to resolve, after leadership is lost or given up.
    pub(crate) fn leadership_lost(&mut self, deadline: Instant) {
        if !self.by_place.is_empty() && self.deadline.is_none() {
            self.deadline = Some(deadline);
        }
    }

    /// Returns the time at which [`Proposals::expire`] must be called.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.deadline
    }

    /// Resolves all pending proposals as unknown once the deadline has passed.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Notice> {
        if self.deadline.is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }
        self.deadline = None;
        self.bytes = 0;
        std::mem::take(&mut self.by_place)
            .into_values()
            .map(|waiting| resolved(waiting.id, Resolution::Unknown))
            .collect()
    }
}

/// The notice that a proposal has ended.
pub(crate) fn resolved(id: CallId, resolution: Resolution) -> Notice {
    Notice::Resolved { id, resolution }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::applier::tests::applied;
    use std::time::Duration;

    fn of(id: u64, bytes: usize) -> PendingProposal {
        PendingProposal { id: CallId(id), bytes, entry: None }
    }

    fn waiting() -> Proposals {
        let mut proposals = Proposals::new(3, usize::MAX);
        proposals.insert(Index(11), Term(2), of(1, 10));
        proposals.insert(Index(12), Term(2), of(2, 10));
        proposals
    }

    fn settle(proposals: &mut Proposals, index: u64, term: u64) -> Vec<Notice> {
        let mut notices = Vec::new();
        proposals.settle(Index(index), Term(term), applied(index), &mut notices);
        notices
    }

    // R2.18
    #[test]
    fn index_and_term_settle_a_proposal_in_one_of_three_ways() {
        let mut proposals = waiting();
        proposals.leadership_lost(Instant::ZERO + Duration::from_secs(5));
        let done = vec![resolved(CallId(1), applied(11))];
        assert_eq!(settle(&mut proposals, 11, 2), done, "applied with its term, although leadership was lost");
        let gone = vec![resolved(CallId(2), Resolution::NotLeader)];
        assert_eq!(settle(&mut proposals, 12, 3), gone, "another entry at its index");
        assert_eq!(settle(&mut proposals, 13, 3), vec![]);
        assert_eq!((proposals.poll_timeout(), proposals.bytes), (None, 0));

        let mut proposals = waiting();
        let deadline = Instant::ZERO + Duration::from_secs(5);
        proposals.leadership_lost(deadline);
        proposals.leadership_lost(deadline + Duration::from_secs(5));
        assert_eq!(proposals.poll_timeout(), Some(deadline), "a second loss does not put it off");
        assert_eq!(proposals.expire(Instant::from_nanos(deadline.as_nanos() - 1)), Vec::new());
        let unknown = [1, 2].map(|id| resolved(CallId(id), Resolution::Unknown));
        assert_eq!(proposals.expire(deadline), unknown);
        assert_eq!((proposals.poll_timeout(), proposals.bytes), (None, 0));
    }

    #[test]
    fn an_index_given_twice_is_settled_for_both() {
        for (term, first, second) in [(2, applied(12), Resolution::NotLeader), (4, Resolution::NotLeader, applied(12))]
        {
            let mut proposals = waiting();
            settle(&mut proposals, 11, 2);
            proposals.insert(Index(12), Term(4), of(3, 5));
            assert_eq!(settle(&mut proposals, 12, term), vec![resolved(CallId(2), first), resolved(CallId(3), second)]);
            assert_eq!(proposals.bytes, 0);
        }
    }

    #[test]
    fn waiting_proposals_are_capped_by_count_and_bytes() {
        let proposals = waiting();
        assert_eq!(proposals.refuse(1, 0, 0), None);
        assert!(proposals.refuse(1, 1, 1).is_some_and(|why| why.contains("limit 3")));
        assert_eq!(proposals.refuse(MAX_WAITING_BYTES - 20, 0, 0), None);
        assert!(proposals.refuse(MAX_WAITING_BYTES - 19, 0, 0).is_some());
        assert!(proposals.refuse(MAX_WAITING_BYTES - 20, 0, 1).is_some());
        assert_eq!(proposals.refuse(SMALL_BYTES, 0, MAX_WAITING_BYTES), None);
        assert!(Proposals::new(3, 100).refuse(107, 0, 0).is_some());
    }
}
