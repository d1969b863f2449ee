//! When the consensus thread takes the next proposals, and how many.
//!
//! In a cluster each batch costs every server a sync, two messages and their answers, however few entries it has. While
//! several writes wait for agreement, the next ones therefore gather in their queue. A single write holds up nobody.

use std::time::Duration;

use crate::base::time::Instant;
use crate::consensus::Proposal;
use crate::wire::entry::Command;

/// How long proposals gather at most: between distant servers several batches have to be on their way.
const GATHER_MAX: Duration = Duration::from_millis(2);

/// Proposals that are handed over at once; the rest wait for the next sync, and for raft's messages before it (R8.23).
pub(super) const MAX_GATHERED: usize = 4096;
/// The same in bytes: no heartbeat leaves while they are copied into entries and messages.
const MAX_GATHERED_BYTES: usize = 4 * 1024 * 1024;

/// How much a batch holds.
#[derive(Debug, Default)]
pub(super) struct BatchSize {
    pub(super) proposals: usize,
    bytes: usize,
}

impl BatchSize {
    /// These have joined it.
    pub(super) fn add(&mut self, proposals: &[Proposal]) {
        self.proposals += proposals.len();
        self.bytes += proposals.iter().map(|proposal| bulk_bytes(&proposal.command)).sum::<usize>();
    }

    /// Whether more would have to wait for the next one.
    pub(super) fn is_full(&self) -> bool {
        self.proposals >= MAX_GATHERED || self.bytes >= MAX_GATHERED_BYTES
    }
}

/// About the size of a write that a whole fleet may send at once, found without encoding it.
fn bulk_bytes(command: &Command) -> usize {
    match command {
        Command::NodeRegister { node } => node.0.len(),
        Command::NodeEmitEvents { events } => events.values().flatten().map(|event| event.message.len()).sum(),
        Command::VarApply(apply) => apply.ops.iter().flat_map(|op| &op.sealed).map(|items| items.bytes.0.len()).sum(),
        _ => 0,
    }
}

/// The last batch.
#[derive(Debug, Default)]
pub(super) struct Batching {
    until: Option<Instant>,
}

impl Batching {
    /// So many proposals were handed to the replica.
    pub(super) fn on_batch(&mut self, now: Instant, proposals: usize) {
        self.until = (proposals > 1).then(|| now + GATHER_MAX);
    }

    /// A proposal was settled, or the thread has slept for as long as it may.
    pub(super) fn stop_gathering(&mut self) {
        self.until = None;
    }

    /// Until when proposals stay in their queue; `None` when they are taken as they come.
    pub(super) fn gathers_until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposals_gather_behind_several_until_one_is_settled_or_the_time_is_over() {
        let (mut batching, now, end) = (Batching::default(), Instant::ZERO, Instant::ZERO + GATHER_MAX);
        batching.on_batch(now, 1);
        assert_eq!(batching.gathers_until(now), None);
        batching.on_batch(now, 2);
        assert_eq!((batching.gathers_until(now), batching.gathers_until(end)), (Some(end), None));
        batching.stop_gathering();
        assert_eq!(batching.gathers_until(now), None);
    }
}
