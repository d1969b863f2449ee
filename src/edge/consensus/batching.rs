//! Batching policy of the consensus thread: when it takes the next proposals, and how many.
//!
//! In a cluster each batch costs every server a sync, two messages and their replies, however few entries it has. While
//! several writes await commit, later ones therefore accumulate in the queue. A single write delays nothing.

use std::time::Duration;

use crate::base::time::Instant;
use crate::consensus::Proposal;
use crate::wire::entry::Command;

/// Maximum time that proposals accumulate. Distant servers need several batches in flight.
const GATHER_MAX: Duration = Duration::from_millis(2);

/// Maximum number of proposals in a batch. The rest wait for the next sync, and Raft messages go before them (R8.23).
pub(super) const MAX_GATHERED: usize = 4096;
/// Maximum size of a batch in bytes: no heartbeat is sent while they are copied into entries and messages.
const MAX_GATHERED_BYTES: usize = 4 * 1024 * 1024;

/// Size of a batch, in proposals and bytes.
#[derive(Debug, Default)]
pub(in crate::edge) struct BatchSize {
    pub(in crate::edge) proposals: usize,
    bytes: usize,
}

impl BatchSize {
    /// Counts `proposals` towards the batch.
    pub(in crate::edge) fn add(&mut self, proposals: &[Proposal]) {
        self.proposals += proposals.len();
        self.bytes += proposals.iter().map(|proposal| bulk_bytes(&proposal.command)).sum::<usize>();
    }

    /// Whether further proposals must wait for the next batch.
    pub(super) fn is_full(&self) -> bool {
        self.proposals >= MAX_GATHERED || self.bytes >= MAX_GATHERED_BYTES
    }
}

/// Estimates, without encoding it, the size of a command that a whole fleet may send at once. Other commands count as
/// 0.
fn bulk_bytes(command: &Command) -> usize {
    match command.inner() {
        Command::NodeRegister { node } => node.0.len(),
        Command::NodeEmitEvents { events } => events.values().flatten().map(|event| event.message.len()).sum(),
        Command::ServicesUpdate(update) => update.put.iter().map(|spec| spec.tag_bytes()).sum(),
        Command::VarApply(apply) => apply.ops.iter().flat_map(|op| &op.sealed).map(|items| items.bytes.0.len()).sum(),
        _ => 0,
    }
}

/// Tracks whether the previous batch is delaying the next one.
#[derive(Debug, Default)]
pub(in crate::edge) struct Batching {
    until: Option<Instant>,
}

impl Batching {
    /// Records that a batch of `proposals` was passed to the replica.
    pub(super) fn on_batch(&mut self, now: Instant, proposals: usize) {
        self.until = (proposals > 1).then(|| now + GATHER_MAX);
    }

    /// Ends the delay, because a proposal was resolved or the thread's timer expired.
    pub(super) fn stop_gathering(&mut self) {
        self.until = None;
    }

    /// Returns the time until which proposals stay queued, or `None` if they are taken immediately.
    pub(super) fn gathers_until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gathering_follows_a_multi_proposal_batch_until_stopped_or_timed_out() {
        let (mut batching, now, end) = (Batching::default(), Instant::ZERO, Instant::ZERO + GATHER_MAX);
        batching.on_batch(now, 1);
        assert_eq!(batching.gathers_until(now), None);
        batching.on_batch(now, 2);
        assert_eq!((batching.gathers_until(now), batching.gathers_until(end)), (Some(end), None));
        batching.stop_gathering();
        assert_eq!(batching.gathers_until(now), None);
    }
}
