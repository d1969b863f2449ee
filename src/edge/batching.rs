//! When the consensus thread takes the next proposals.
//!
//! In a cluster each batch costs every server a sync, two messages and their answers, however few entries it has. While
//! several writes wait for agreement, the next ones therefore gather in their queue. A single write holds up nobody.

use std::time::Duration;

use crate::base::time::Instant;

/// How long proposals gather at most: between distant servers several batches have to be on their way.
const GATHER_MAX: Duration = Duration::from_millis(2);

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
