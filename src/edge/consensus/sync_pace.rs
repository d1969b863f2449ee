//! Decides whether the consensus thread of a cluster member syncs a write itself.
//!
//! That saves two context switches, but messages wait meanwhile. It pays only while small writes follow each other
//! closely and the disk is fast.

use std::time::Duration;

use crate::base::time::Instant;

/// The mean time of a write on a fast disk is below this.
const FAST: Duration = Duration::from_millis(1);
/// After a longer pause the disk has to show again that it is fast. Batches of many writers can be over 10 ms apart.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Mean write time assumed after a pause. It takes six writes or more to fall below [`FAST`].
const UNKNOWN: Duration = Duration::from_millis(2);
/// Bytes of entries in a small write.
const SMALL_BYTES: usize = 128 * 1024;

/// Timing of recent writes.
#[derive(Debug)]
pub(in crate::edge) struct SyncPace {
    /// Time at which a write last began or ended.
    last: Instant,
    /// Moving average of the write time, in which the newest write has a weight of 1/8.
    mean: Duration,
}

impl Default for SyncPace {
    fn default() -> SyncPace {
        SyncPace { last: Instant::ZERO, mean: UNKNOWN }
    }
}

impl SyncPace {
    /// Records the start of a write of `bytes` bytes. Returns whether it is likely to be brief.
    pub(super) fn on_begin(&mut self, now: Instant, bytes: usize) -> bool {
        if now.since(self.last) > PAUSE_MAX {
            self.mean = self.mean.max(UNKNOWN);
        }
        self.last = now;
        self.mean < FAST && bytes <= SMALL_BYTES
    }

    /// Records the end of the write.
    pub(super) fn on_end(&mut self, now: Instant) {
        self.mean = (self.mean * 7 + now.since(self.last)) / 8;
        self.last = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_writes_in_a_series_on_a_fast_disk_are_brief() {
        let (mut pace, mut now) = (SyncPace::default(), Instant::ZERO);
        for (what, writes, pause_us, bytes, took_us, last_is_brief) in [
            ("the first ones", 6, 100, 300, 200, false),
            ("a series", 6, 100, 300, 200, true),
            ("a large one", 1, 100, SMALL_BYTES + 1, 200, false),
            ("one that stalls", 1, 100, 300, 50_000, true),
            ("those after it", 10, 100, 300, 200, false),
            ("much later ones", 20, 100, 300, 200, true),
            ("batches", 50, 11_000, 20_000, 200, true),
            ("one now and then", 50, 21_000, 300, 200, false),
            ("a slow disk", 50, 100, 300, 1_500, false),
        ] {
            let mut is_brief = false;
            for _ in 0..writes {
                now += Duration::from_micros(pause_us);
                is_brief = pace.on_begin(now, bytes);
                now += Duration::from_micros(took_us);
                pace.on_end(now);
            }
            assert_eq!(is_brief, last_is_brief, "{what}");
        }
    }
}
