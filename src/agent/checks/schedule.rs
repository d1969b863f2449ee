//! Spreads the probes of a node over their interval, because its services may share one worker.
//!
//! Each check has a *slot*, which recurs with its interval. A reload moves no slot, and a stall moves all alike.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;

/// Maximum number of new checks that are all probed at once.
const AT_ONCE_MAX: usize = 5;
/// Longest time between the first probes of a larger number of new checks.
const FIRST_GAP_MAX: Duration = Duration::from_millis(500);

/// The times of a check's probes.
#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    /// The next slot; `None` until [`place`] has chosen one.
    slot: Option<Instant>,
    /// Start of the next probe. The first may precede its slot, and one that follows a slow probe may be late.
    next_at: Instant,
}

impl Schedule {
    pub(super) fn new(interval: Duration) -> Schedule {
        Schedule { interval: interval.max(Duration::from_millis(1)), slot: None, next_at: Instant::ZERO }
    }

    pub(super) fn is_placed(&self) -> bool {
        self.slot.is_some()
    }

    pub(super) fn next_at(&self) -> Instant {
        self.next_at
    }

    /// Returns the time from `from` to the first slot that is not earlier.
    fn until_slot(&self, from: Instant) -> Option<Duration> {
        let ahead = i128::from(self.slot?.as_nanos()) - i128::from(from.as_nanos());
        Some(Duration::from_nanos(ahead.rem_euclid(self.interval.as_nanos() as i128) as u64))
    }

    /// Moves on to the next slot. One that follows closely is skipped, so that a brief fault does not count twice.
    pub(super) fn on_started(&mut self, now: Instant) {
        let earliest = now + self.interval / 8;
        self.next_at = earliest + self.until_slot(earliest).unwrap_or_default();
        self.slot = Some(self.next_at);
    }

    /// Makes the next probe start at once.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.next_at = now;
    }

    /// Notes the end of a probe, so that a slot which it has overrun is not mistaken for a stall.
    pub(super) fn on_ended(&mut self, now: Instant) {
        self.next_at = self.next_at.max(now);
    }

    /// Delays the probes by the length of a stall that has ended `now`.
    pub(super) fn postpone(&mut self, now: Instant, stall: Duration) {
        let Some(slot) = self.slot else { return };
        self.next_at = now.max(self.next_at.min(slot) + stall);
        self.slot = Some(slot + stall);
    }
}

/// Chooses the slot and the first probe of each new schedule.
pub(super) fn place<'a>(now: Instant, schedules: impl Iterator<Item = &'a mut Schedule>) {
    let mut by_interval: BTreeMap<Duration, Vec<&mut Schedule>> = BTreeMap::new();
    schedules.for_each(|one| by_interval.entry(one.interval).or_default().push(one));
    let (groups, mut placed) = (by_interval.len() as u32, Vec::new());
    for (nth, (interval, mut group)) in (0..).zip(by_interval) {
        let taken: Vec<Duration> = group.iter().filter_map(|one| one.until_slot(now)).collect();
        group.retain(|one| one.slot.is_none());
        let count = group.len() as u32;
        let offsets = if taken.is_empty() {
            // Checks with different intervals begin at different times.
            (0..count).map(|at| interval * (at * groups + nth) / (count * groups)).collect()
        } else {
            fill_gaps(interval, taken, count)
        };
        placed.extend(offsets.into_iter().zip(group));
    }
    placed.sort_by_key(|(offset, _)| *offset);
    let gap = if placed.len() <= AT_ONCE_MAX { Duration::ZERO } else { FIRST_GAP_MAX };
    for (nth, (offset, schedule)) in (0..).zip(placed) {
        (schedule.slot, schedule.next_at) = (Some(now + offset), now + offset.min(gap * nth));
    }
}

/// Returns `count` offsets within the interval that are as far as possible from each other and from the `taken` ones.
fn fill_gaps(interval: Duration, mut taken: Vec<Duration>, count: u32) -> Vec<Duration> {
    taken.sort();
    taken.extend(taken.first().map(|first| *first + interval));
    let mut gaps: Vec<_> = taken.windows(2).map(|pair| (pair[0], pair[1] - pair[0], 1_u32)).collect();
    for _ in 0..count {
        if let Some((_, _, parts)) = gaps.iter_mut().max_by_key(|(_, length, parts)| *length / (*parts + 1)) {
            *parts += 1;
        }
    }
    let offsets =
        gaps.into_iter().flat_map(|(start, length, parts)| (1..parts).map(move |at| start + length * at / parts));
    offsets.map(|offset| offset.checked_sub(interval).unwrap_or(offset)).collect()
}
