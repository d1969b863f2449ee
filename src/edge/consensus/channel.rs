//! The channel for all input to the consensus thread except proposals, mainly messages from other replicas. It is
//! separate so that a flood of writes cannot delay a heartbeat (R8.23).
//!
//! Sending never blocks. Inputs that do not fit are queued here in order, up to a limit. Beyond it, Raft messages are
//! dropped, which Raft tolerates. No other input is ever dropped.

use std::collections::VecDeque;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError};

use crate::base::time::Instant;
use crate::consensus::{Input, raft};

/// Capacity of the channel, in batches.
pub(crate) const LANE_BATCHES_MAX: usize = 1024;
/// Batches queued in addition to the channel before Raft messages are dropped.
const WAITING_MAX: usize = 1024;
/// Interval between retries while batches are queued.
const RETRY: Duration = Duration::from_millis(5);

/// Sender of all input to the consensus thread except proposals.
#[derive(Debug)]
pub(crate) struct ConsensusChannel {
    sender: Sender<Vec<Input>>,
    waiting: VecDeque<Vec<Input>>,
    dropped: u64,
}

impl ConsensusChannel {
    /// Returns the sender and the consensus thread's receiver.
    pub(crate) fn new() -> (ConsensusChannel, Receiver<Vec<Input>>) {
        let (sender, receiver) = crossbeam_channel::bounded(LANE_BATCHES_MAX);
        (ConsensusChannel { sender, waiting: VecDeque::new(), dropped: 0 }, receiver)
    }

    /// Sends `inputs`, after any that are already queued.
    pub(crate) fn send(&mut self, mut inputs: Vec<Input>) {
        if self.waiting.len() >= WAITING_MAX {
            let before = inputs.len();
            inputs.retain(|input| !matches!(input, Input::Raft(raft::Input::Messages(_))));
            self.dropped += (before - inputs.len()) as u64;
        }
        if !inputs.is_empty() {
            self.waiting.push_back(inputs);
        }
        self.retry();
    }

    /// Tries again to send the queued inputs.
    pub(crate) fn retry(&mut self) {
        while let Some(inputs) = self.waiting.pop_front() {
            match self.sender.try_send(inputs) {
                Ok(()) => {}
                Err(TrySendError::Full(inputs)) => return self.waiting.push_front(inputs),
                // The loop learns that the thread has ended from the channel of notices.
                Err(TrySendError::Disconnected(_)) => return self.waiting.clear(),
            }
        }
        if self.dropped > 0 {
            log::warn!("the consensus thread was too slow: dropped_batches={}", self.dropped);
            self.dropped = 0;
        }
    }

    /// Returns when [`ConsensusChannel::retry`] should next be called.
    pub(crate) fn next_retry(&self, now: Instant) -> Option<Instant> {
        (!self.waiting.is_empty()).then(|| now + RETRY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{CallId, ReplicaId};

    fn read(id: u64) -> Vec<Input> {
        vec![Input::ReadIndex { id: CallId(id) }]
    }

    fn id_of(batch: &[Input]) -> u64 {
        match batch {
            [Input::ReadIndex { id }] => id.0,
            other => panic!("{other:?}"),
        }
    }

    // R8.23
    #[test]
    fn overflow_of_a_full_channel_is_retried_in_order() {
        let (mut channel, receiver) = ConsensusChannel::new();
        let count = LANE_BATCHES_MAX as u64 + 10;
        (0..count).for_each(|id| channel.send(read(id)));
        assert!(channel.next_retry(Instant::ZERO).is_some());
        let mut seen = Vec::new();
        while seen.len() < count as usize {
            seen.extend(receiver.try_iter().map(|batch| id_of(&batch)));
            channel.retry();
        }
        assert!(seen.into_iter().eq(0..count));
        assert_eq!(channel.next_retry(Instant::ZERO), None);
    }

    // R8.23
    #[test]
    fn over_the_cap_only_messages_are_dropped() {
        let (mut channel, receiver) = ConsensusChannel::new();
        let count = (LANE_BATCHES_MAX + WAITING_MAX) as u64;
        (0..count).for_each(|id| channel.send(read(id)));
        channel.send(vec![
            Input::Raft(raft::Input::Messages(Vec::new())),
            Input::Raft(raft::Input::Unreachable(ReplicaId(1))),
        ]);
        channel.send(vec![Input::Raft(raft::Input::Messages(Vec::new()))]);
        let mut last = None;
        for _ in 0..3 {
            last = receiver.try_iter().last().or(last);
            channel.retry();
        }
        assert!(matches!(last.unwrap().as_slice(), [Input::Raft(raft::Input::Unreachable(ReplicaId(1)))]));
    }
}
