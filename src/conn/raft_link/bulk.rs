//! Sends a raft link's bulk data (appends and snapshots) in fragments, so that other frames can pass between them.
//!
//! A frame cannot overtake bytes that the kernel or a router has queued. The sender therefore keeps only as many bytes
//! unacknowledged as the path delivers in a little more than a round trip. The rest waits here.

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
/// Time for which the window may keep bytes queued on the path, in addition to a quarter of a round trip.
const QUEUE_DELAY: Duration = Duration::from_millis(50);
/// Interval at which even a small append requests an acknowledgement, to measure the round trip while the path is empty.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// A request for an acknowledgement.
#[derive(Clone, Copy, Debug)]
struct Request {
    /// Bytes sent up to the end of the fragment that carried the request.
    offset: u64,
    /// Bytes that were unacknowledged then.
    in_flight_bytes: u64,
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
    /// Time of the last acknowledgement.
    acknowledged_at: Option<Instant>,
    /// Size of the window beyond [`WINDOW_BYTES_MIN`].
    extra_bytes: u64,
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
        let is_alone = self.outstanding.is_empty();
        let quiet = self.acknowledged_at.map_or(Duration::MAX, |at| now.since(at));
        if is_alone && quiet > self.target_delay() {
            // The path may have changed since it was last used.
            self.extra_bytes = 0;
        }
        if self.queue.total_sent() - self.acknowledged >= WINDOW_BYTES_MIN + self.extra_bytes {
            return None;
        }
        let bytes = self.queue.waiting().chunks(FRAGMENT_BYTES).next()?.to_vec();
        self.queue.sent(bytes.len());
        let offset = self.queue.total_sent();
        let wants_ack = offset - self.requested >= FRAGMENT_BYTES as u64 || (is_alone && quiet >= MEASURE_EVERY);
        if wants_ack {
            self.requested = offset;
            let in_flight_bytes = offset - self.acknowledged;
            self.outstanding.push_back(Request { offset, in_flight_bytes, sent_at: now, was_alone: is_alone });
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
        (self.acknowledged, self.acknowledged_at) = (request.offset, Some(now));
        // The rate is taken over a whole round trip, because acknowledgements can arrive in bursts. The window at most
        // doubles in that time, because a path can let a short burst through faster than it sustains.
        let delivered = u128::from(request.in_flight_bytes);
        let fitting = (delivered * self.target_delay().as_micros() / sample.as_micros().max(1)).min(2 * delivered);
        self.extra_bytes = u64::try_from(fitting).unwrap_or(u64::MAX).min(WINDOW_BYTES_MAX - WINDOW_BYTES_MIN);
        true
    }

    /// Returns the time in which the path should deliver the window. It exceeds a round trip, so that the window grows
    /// until the path is full.
    fn target_delay(&self) -> Duration {
        self.round_trip.unwrap_or_default() * 5 / 4 + QUEUE_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: usize = 1024 * 1024;

    /// Sends `chunks` MiB over a path with one queue. Returns the time taken and the longest wait in that queue.
    /// Acknowledgements arrive in bursts, `ack_interval` apart.
    fn transfer(
        sender: &mut BulkSender,
        now: &mut Instant,
        chunks: u32,
        (bytes_per_second, round_trip): (u64, Duration),
        ack_interval: Duration,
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
            if at > *now {
                *now = at.max(*now + ack_interval);
            }
            assert!(sender.on_ack(*now));
        }
        assert_eq!(sender.queued_bytes(), 0);
        (now.since(start), longest)
    }

    #[test]
    fn the_window_fills_a_path_and_keeps_its_queue_short() {
        for bytes_per_second in [300_000, 1_250_000, 5_000_000, 25_000_000] {
            for round_trip in [0, 50, 200].map(Duration::from_millis) {
                let (mut sender, mut now) = (BulkSender::default(), Instant::ZERO);
                let (took, queued) =
                    transfer(&mut sender, &mut now, 16, (bytes_per_second, round_trip), Duration::ZERO);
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
        transfer(&mut sender, &mut now, 16, (500_000_000, Duration::from_millis(1)), Duration::ZERO);
        now += Duration::from_millis(100);
        let (_, queued) = transfer(&mut sender, &mut now, 4, (1_250_000, Duration::from_millis(1)), Duration::ZERO);
        assert!(queued < Duration::from_millis(150), "{queued:?}");
    }

    #[test]
    fn bursts_of_acknowledgements_do_not_inflate_the_window() {
        let (mut sender, mut now) = (BulkSender::default(), Instant::ZERO);
        let path = (1_250_000, Duration::from_millis(50));
        transfer(&mut sender, &mut now, 1, path, Duration::ZERO);
        let (_, queued) = transfer(&mut sender, &mut now, 16, path, Duration::from_millis(700));
        assert!(queued < Duration::from_millis(200), "{queued:?}");
    }

    #[test]
    fn an_acknowledgement_needs_a_request() {
        assert!(!BulkSender::default().on_ack(Instant::ZERO));
    }
}
