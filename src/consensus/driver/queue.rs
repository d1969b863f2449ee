//! Queues proposals, in order and for a limited time, while the channel to the consensus thread is full (R1.81).

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::consensus::Proposal;

/// Maximum time that a proposal waits for space in the channel.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Interval between retries while proposals are queued.
const RETRY: Duration = Duration::from_millis(10);
/// Proposals that may wait; the ones after are refused at once.
const WAITING_MAX: usize = 65_536;

/// The result of sending proposals without blocking. A full channel returns them.
pub(crate) type SendResult = Result<(), Vec<Proposal>>;

/// The proposals that wait for space in the channel, with the times at which they were accepted.
#[derive(Default)]
pub(crate) struct ProposalQueue {
    waiting: VecDeque<(Instant, Vec<Proposal>)>,
    count: usize,
}

impl ProposalQueue {
    /// Returns the number of queued proposals.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Sends `proposals`, after any that are already queued. Returns the IDs of those rejected because the queue is
    /// full.
    #[must_use]
    pub(crate) fn propose(
        &mut self,
        now: Instant,
        proposals: Vec<Proposal>,
        send: impl FnOnce(Instant, Vec<Proposal>) -> SendResult,
    ) -> Vec<CallId> {
        let proposals = if self.waiting.is_empty() {
            match send(now, proposals) {
                Ok(()) => return Vec::new(),
                Err(proposals) => proposals,
            }
        } else {
            proposals
        };
        if self.count + proposals.len() > WAITING_MAX {
            return proposals.iter().map(|proposal| proposal.id).collect();
        }
        self.count += proposals.len();
        self.waiting.push_back((now, proposals));
        Vec::new()
    }

    /// Retries the queued proposals. Returns the IDs of those that timed out, which were never sent.
    #[must_use]
    pub(crate) fn retry(
        &mut self,
        now: Instant,
        mut send: impl FnMut(Instant, Vec<Proposal>) -> SendResult,
    ) -> Vec<CallId> {
        while let Some((since, proposals)) = self.waiting.pop_front() {
            let count = proposals.len();
            if let Err(proposals) = send(since, proposals) {
                self.waiting.push_front((since, proposals));
                break;
            }
            self.count -= count;
        }
        let mut late = Vec::new();
        let due = self.waiting.partition_point(|(since, _)| *since + WAIT_MAX <= now);
        for (_, proposals) in self.waiting.drain(..due) {
            self.count -= proposals.len();
            late.extend(proposals.iter().map(|proposal| proposal.id));
        }
        late
    }

    /// Returns when [`ProposalQueue::retry`] should next be called.
    pub(crate) fn next_retry(&self, now: Instant) -> Option<Instant> {
        let (since, _) = self.waiting.front()?;
        Some((now + RETRY).min(*since + WAIT_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::entry::Command;

    /// A channel that has space for `free` more batches.
    #[derive(Default)]
    struct Channel {
        free: usize,
        sent: Vec<u64>,
    }

    impl Channel {
        fn sender(&mut self) -> impl FnMut(Instant, Vec<Proposal>) -> SendResult {
            |_, proposals| {
                if self.free == 0 {
                    return Err(proposals);
                }
                self.free -= 1;
                self.sent.extend(proposals.iter().map(|proposal| proposal.id.0));
                Ok(())
            }
        }
    }

    fn batch(ids: std::ops::Range<u64>) -> Vec<Proposal> {
        ids.map(|id| Proposal { id: CallId(id), session: None, command: Command::Noop }).collect()
    }

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    // R1.81
    #[test]
    fn queued_proposals_keep_their_order_and_expire() {
        let (mut queue, mut channel) = (ProposalQueue::default(), Channel::default());
        channel.free = 1;
        assert!(queue.propose(at(0), batch(0..2), channel.sender()).is_empty());
        assert_eq!(queue.next_retry(at(0)), None);
        for (time, ids) in [(0, 2..3), (1, 3..5), (2, 5..6)] {
            assert!(queue.propose(at(time), batch(ids), channel.sender()).is_empty());
        }
        assert_eq!(queue.next_retry(at(0)), Some(at(0) + RETRY));
        channel.free = 1;
        assert!(queue.retry(at(3), channel.sender()).is_empty());
        assert_eq!(channel.sent, [0, 1, 2]);
        assert_eq!(queue.retry(at(31), channel.sender()), [CallId(3), CallId(4)]);
        // A late one never overtakes one that waits.
        channel.free = 9;
        assert!(queue.propose(at(31), batch(6..7), channel.sender()).is_empty());
        assert!(queue.retry(at(31), channel.sender()).is_empty());
        assert_eq!(channel.sent, [0, 1, 2, 5, 6]);
        assert_eq!((queue.count, queue.next_retry(at(31))), (0, None));
    }

    #[test]
    fn proposals_over_the_queue_cap_are_refused_at_once() {
        let (mut queue, mut channel) = (ProposalQueue::default(), Channel::default());
        assert!(queue.propose(at(0), batch(0..WAITING_MAX as u64), channel.sender()).is_empty());
        assert_eq!(queue.propose(at(0), batch(0..2), channel.sender()), [CallId(0), CallId(1)]);
    }
}
