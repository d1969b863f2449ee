//! Passes proposals to the consensus thread. If its channel is full, they are queued here in order, for a limited time
//! (R1.81).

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

/// A function that sends proposals, with the time they were accepted, without blocking. It returns them if the channel
/// is full.
pub type HandOver = Box<dyn FnMut(Instant, Vec<Proposal>) -> Result<(), Vec<Proposal>> + Send>;

/// Sender of proposals to the consensus thread, with an overflow queue.
pub struct Proposals {
    hand_over: HandOver,
    waiting: VecDeque<(Instant, Vec<Proposal>)>,
    count: usize,
}

impl std::fmt::Debug for Proposals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proposals").field("waiting", &self.count).finish_non_exhaustive()
    }
}

impl Proposals {
    /// Creates a sender with an empty queue.
    pub fn new(hand_over: HandOver) -> Proposals {
        Proposals { hand_over, waiting: VecDeque::new(), count: 0 }
    }

    /// Sends `proposals`, after any that are already queued. Returns the IDs of those rejected because the queue is
    /// full.
    #[must_use]
    pub fn propose(&mut self, now: Instant, proposals: Vec<Proposal>) -> Vec<CallId> {
        let proposals = if self.waiting.is_empty() {
            match (self.hand_over)(now, proposals) {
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
    pub fn retry(&mut self, now: Instant) -> Vec<CallId> {
        while let Some((since, proposals)) = self.waiting.pop_front() {
            let count = proposals.len();
            if let Err(proposals) = (self.hand_over)(since, proposals) {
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

    /// Returns when [`Proposals::retry`] should next be called.
    pub fn next_retry(&self, now: Instant) -> Option<Instant> {
        let (since, _) = self.waiting.front()?;
        Some((now + RETRY).min(*since + WAIT_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::entry::Command;
    use std::sync::{Arc, Mutex};

    type Taken = Arc<Mutex<(usize, Vec<u64>)>>;

    /// Takes as many batches as the first number says.
    fn way() -> (Proposals, Taken) {
        let taken: Taken = Arc::default();
        let inner = Arc::clone(&taken);
        let hand_over: HandOver = Box::new(move |_, proposals: Vec<Proposal>| {
            let mut taken = inner.lock().unwrap();
            if taken.0 == 0 {
                return Err(proposals);
            }
            taken.0 -= 1;
            taken.1.extend(proposals.iter().map(|proposal| proposal.id.0));
            Ok(())
        });
        (Proposals::new(hand_over), taken)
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
        let (mut way, taken) = way();
        taken.lock().unwrap().0 = 1;
        assert!(way.propose(at(0), batch(0..2)).is_empty());
        assert_eq!(way.next_retry(at(0)), None);
        for (time, ids) in [(0, 2..3), (1, 3..5), (2, 5..6)] {
            assert!(way.propose(at(time), batch(ids)).is_empty());
        }
        assert_eq!(way.next_retry(at(0)), Some(at(0) + RETRY));
        taken.lock().unwrap().0 = 1;
        assert!(way.retry(at(3)).is_empty());
        assert_eq!(taken.lock().unwrap().1, [0, 1, 2]);
        assert_eq!(way.retry(at(31)), [CallId(3), CallId(4)]);
        // A late one never overtakes one that waits.
        taken.lock().unwrap().0 = 9;
        assert!(way.propose(at(31), batch(6..7)).is_empty());
        assert!(way.retry(at(31)).is_empty());
        assert_eq!(taken.lock().unwrap().1, [0, 1, 2, 5, 6]);
        assert_eq!((way.count, way.next_retry(at(31))), (0, None));
    }

    #[test]
    fn proposals_over_the_queue_cap_are_refused_at_once() {
        let (mut way, _) = way();
        assert!(way.propose(at(0), batch(0..WAITING_MAX as u64)).is_empty());
        assert_eq!(way.propose(at(0), batch(0..2)), [CallId(0), CallId(1)]);
    }
}
