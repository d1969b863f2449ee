//! Sends a raft link's bulk data (appends and snapshots) in fragments, so that other frames can pass between them.
//!
//! A frame cannot overtake bytes that the kernel or a router has queued. The sender therefore keeps only as many bytes
//! unacknowledged as the path has recently delivered in a little more than a round trip. The rest waits here.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::time::Instant;
use crate::conn::outbox::Outbox;
use crate::wire::raft::{self, RaftFrame};

/// Maximum size of a fragment, and the number of bytes after which an acknowledgement is requested.
const FRAGMENT_BYTES: usize = 16 * 1024;
/// Window of a link that has been idle. It exceeds [`FRAGMENT_BYTES`], so a full window always awaits an acknowledgement.
const WINDOW_BYTES_MIN: u64 = 32 * 1024;
/// Maximum window.
const WINDOW_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Time for which the window may keep bytes queued on the path, in addition to half a round trip.
const QUEUE_DELAY: Duration = Duration::from_millis(50);

/// A request for an acknowledgement.
#[derive(Clone, Copy, Debug)]
struct Request {
    /// Bytes sent up to the end of the fragment that carried the request.
    offset: u64,
    sent_at: Instant,
    /// Whether no other request was outstanding, so that the link's own data did not delay this one.
    was_alone: bool,
}

/// The queue and the window of one direction of a link.
#[derive(Debug, Default)]
pub(super) struct BulkSender {
    /// Encoded frames that have not been sent.
    queue: Outbox,
    /// Offset of the last request.
    requested: u64,
    /// Offset of the last acknowledged request.
    acknowledged: u64,
    outstanding: VecDeque<Request>,
    /// Time of each recent acknowledgement, and the value of `acknowledged` before it.
    recent: VecDeque<(Instant, u64)>,
    /// Estimated round trip of the path without queues.
    round_trip: Option<Duration>,
}

impl BulkSender {
    /// Queues a frame. Returns false if it is too large.
    pub(super) fn push(&mut self, frame: &RaftFrame) -> bool {
        raft::encode(frame, self.queue.tail())
    }

    /// Returns the number of bytes that wait for room in the window.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.len()
    }

    /// Returns the next fragment, if there is data and the window has room.
    pub(super) fn poll_fragment(&mut self, now: Instant) -> Option<RaftFrame> {
        if self.queue.is_empty() || self.queue.total_sent() - self.acknowledged >= self.window_bytes(now) {
            return None;
        }
        let bytes = self.queue.waiting().chunks(FRAGMENT_BYTES).next()?.to_vec();
        self.queue.sent(bytes.len());
        let offset = self.queue.total_sent();
        let wants_ack = offset - self.requested >= FRAGMENT_BYTES as u64;
        if wants_ack {
            self.requested = offset;
            self.outstanding.push_back(Request { offset, sent_at: now, was_alone: self.outstanding.is_empty() });
        }
        Some(RaftFrame::Fragment { bytes, wants_ack })
    }

    /// Handles the acknowledgement of the oldest request. Returns false if there is none.
    pub(super) fn on_ack(&mut self, now: Instant) -> bool {
        let Some(request) = self.outstanding.pop_front() else { return false };
        let sample = now.since(request.sent_at);
        self.round_trip = Some(match self.round_trip {
            // The estimate rises slowly, since a stalled peer or other traffic may be the cause.
            Some(known) if sample > known && request.was_alone => known + sample.saturating_sub(known) / 8,
            Some(known) => known.min(sample),
            None => sample,
        });
        self.forget_old(now);
        self.recent.push_back((now, self.acknowledged));
        self.acknowledged = request.offset;
        true
    }

    /// Returns the number of bytes that may be unacknowledged.
    fn window_bytes(&mut self, now: Instant) -> u64 {
        self.forget_old(now);
        let delivered = self.recent.front().map_or(0, |(_, before)| self.acknowledged - before);
        (WINDOW_BYTES_MIN + delivered).min(WINDOW_BYTES_MAX)
    }

    /// Forgets the acknowledgements that no longer count toward the window. The period is longer than a round trip, so
    /// the window grows until the path is full.
    fn forget_old(&mut self, now: Instant) {
        let period = self.round_trip.unwrap_or_default() * 3 / 2 + QUEUE_DELAY;
        while self.recent.front().is_some_and(|(at, _)| now.since(*at) > period) {
            self.recent.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: usize = 1024 * 1024;

    /// Sends `chunks` MiB over a path with one queue. Returns the time taken and the longest wait in that queue.
    fn transfer(
        sender: &mut BulkSender,
        now: &mut Instant,
        chunks: u32,
        (bytes_per_second, round_trip): (u64, Duration),
    ) -> (Duration, Duration) {
        for number in 0..chunks {
            let bytes = vec![7; CHUNK_BYTES];
            assert!(sender.push(&RaftFrame::SnapshotChunk { transfer: 1, number, bytes, last: false }));
        }
        let (start, mut free_at, mut longest, mut acks) = (*now, *now, Duration::ZERO, VecDeque::new());
        loop {
            while let Some(RaftFrame::Fragment { bytes, wants_ack }) = sender.poll_fragment(*now) {
                free_at = free_at.max(*now) + Duration::from_micros(bytes.len() as u64 * 1_000_000 / bytes_per_second);
                longest = longest.max(free_at.since(*now));
                acks.extend(wants_ack.then_some(free_at + round_trip));
            }
            let Some(at) = acks.pop_front() else { break };
            *now = at;
            assert!(sender.on_ack(at));
        }
        assert_eq!(sender.queued_bytes(), 0);
        (now.since(start), longest)
    }

    #[test]
    fn the_window_fills_a_path_and_keeps_its_queue_short() {
        for bytes_per_second in [300_000, 1_250_000, 5_000_000, 25_000_000] {
            for round_trip in [0, 50, 200].map(Duration::from_millis) {
                let (mut sender, mut now) = (BulkSender::default(), Instant::ZERO);
                let (took, queued) = transfer(&mut sender, &mut now, 16, (bytes_per_second, round_trip));
                let ideal = Duration::from_millis(16 * CHUNK_BYTES as u64 * 1000 / bytes_per_second);
                let case = format!("{bytes_per_second} B/s, {round_trip:?}: took {took:?}, queued {queued:?}");
                assert!(took < ideal * 11 / 10 + round_trip * 15, "{case}");
                assert!(queued < Duration::from_millis(300) + round_trip / 2, "{case}");
            }
        }
    }

    #[test]
    fn a_path_that_became_slow_while_idle_is_not_flooded() {
        let (mut sender, mut now) = (BulkSender::default(), Instant::ZERO);
        transfer(&mut sender, &mut now, 16, (500_000_000, Duration::from_millis(1)));
        now += Duration::from_millis(100);
        let (_, queued) = transfer(&mut sender, &mut now, 4, (1_250_000, Duration::from_millis(1)));
        assert!(queued < Duration::from_millis(150), "{queued:?}");
    }

    #[test]
    fn an_acknowledgement_needs_a_request() {
        assert!(!BulkSender::default().on_ack(Instant::ZERO));
    }
}
