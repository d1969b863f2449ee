//! Connects the queue of proposals to the consensus thread's channel.

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::consensus::Proposal;
use crate::consensus::driver::queue::ProposalQueue;

/// A function that sends proposals, with the time they were accepted, without blocking. It returns them if the channel
/// is full.
pub(crate) type HandOver = Box<dyn FnMut(Instant, Vec<Proposal>) -> Result<(), Vec<Proposal>> + Send>;

/// Sender of proposals to the consensus thread, with an overflow queue.
pub(crate) struct Proposals {
    hand_over: HandOver,
    queue: ProposalQueue,
}

impl std::fmt::Debug for Proposals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proposals").field("waiting", &self.queue.len()).finish_non_exhaustive()
    }
}

impl Proposals {
    /// Creates a sender with an empty queue.
    pub(crate) fn new(hand_over: HandOver) -> Proposals {
        Proposals { hand_over, queue: ProposalQueue::default() }
    }

    /// Sends `proposals`, after any that are already queued. Returns the IDs of those rejected because the queue is
    /// full.
    #[must_use]
    pub(crate) fn propose(&mut self, now: Instant, proposals: Vec<Proposal>) -> Vec<CallId> {
        self.queue.propose(now, proposals, &mut self.hand_over)
    }

    /// Retries the queued proposals. Returns the IDs of those that timed out, which were never sent.
    #[must_use]
    pub(crate) fn retry(&mut self, now: Instant) -> Vec<CallId> {
        self.queue.retry(now, &mut self.hand_over)
    }

    /// Returns when [`Proposals::retry`] should next be called.
    pub(crate) fn next_retry(&self, now: Instant) -> Option<Instant> {
        self.queue.next_retry(now)
    }
}
