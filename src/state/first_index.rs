//! Chooses the index at which a cluster continues after a restore or a recovery.

use crate::base::time::WallTime;

/// The start of 2020, in nanoseconds since the Unix epoch.
const EPOCH: i64 = 1_577_836_800_000_000_000;
/// Highest index that a clock can lead to. Indexes and fences thus stay below 2^53, so JavaScript reads them exactly.
const MAX_CLOCK_INDEX: u64 = 1 << 52;
/// Distance above the snapshot's index if the clock is of no use.
const BLIND_GAP: u64 = 1 << 32;
/// Time by which a snapshot may be dated in the future without discrediting the clock, in nanoseconds.
const SKEW: i64 = 60_000_000_000;

/// Whether a snapshot's date is so far after `wall` that one of the two is wrong.
pub(crate) fn is_postdated(saved_at: i64, wall: WallTime) -> bool {
    saved_at.saturating_sub(wall.unix_nanos()) > SKEW
}

/// Returns the least index at which a cluster continues after restoring a snapshot with this index and date.
///
/// The index must exceed all that a lost cluster gave out, even if that was itself restored from this or a later
/// snapshot. No fixed gap does that, but the time in microseconds does, since no cluster writes that fast.
pub(crate) fn first_index(saved: u64, saved_at: i64, wall: WallTime) -> u64 {
    let micros_since = |from: i64| u64::try_from(wall.unix_nanos().saturating_sub(from) / 1_000).unwrap_or(0);
    let by_clock = micros_since(EPOCH).max(saved.saturating_add(micros_since(saved_at)));
    let is_blind = is_postdated(saved_at, wall) || by_clock > MAX_CLOCK_INDEX;
    by_clock.min(MAX_CLOCK_INDEX).max(if is_blind { saved.saturating_add(BLIND_GAP) } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;
    const YEAR: i64 = 365 * 86_400 * SECOND;
    const NOW: i64 = EPOCH + 7 * YEAR;

    fn at(saved: u64, saved_at: i64, now: i64) -> u64 {
        first_index(saved, saved_at, WallTime::from_unix_nanos(now))
    }

    #[test]
    fn a_later_restore_continues_above_an_earlier_one_whichever_snapshot_it_takes() {
        let first = at(23, NOW - YEAR, NOW);
        let busy = 100_000;
        let second = at(first + busy, NOW + SECOND, NOW + 2 * SECOND);
        assert!(second > first + 2 * busy);
        assert!(at(23, NOW - YEAR, NOW + 3 * SECOND) > second + busy);
        assert!(at(first + busy, NOW + SECOND, NOW + 3 * SECOND) > second + busy);
    }

    #[test]
    fn a_wrong_clock_still_leaves_a_gap_and_stays_below_two_to_the_53() {
        let ahead = at(23, NOW, NOW + YEAR);
        assert!(at(ahead, NOW, NOW + SECOND) >= ahead + 1_000_000, "the clock has been corrected");
        assert!(at(ahead, NOW + YEAR, NOW) >= ahead + BLIND_GAP, "the snapshot is dated in the future");
        assert!(at(23, NOW + YEAR, NOW + SECOND) > at(23, NOW + YEAR, NOW), "such a snapshot is restored twice");
        assert_eq!(at(23, NOW, 0), 23 + BLIND_GAP);
        assert_eq!(at(23, NOW, i64::MAX), MAX_CLOCK_INDEX);
        assert_eq!(at(MAX_CLOCK_INDEX + 5, NOW, NOW + SECOND), MAX_CLOCK_INDEX + 5 + BLIND_GAP);
    }
}
