//! Divides a turn of the event loop into slices of time, one for each kind of work that clients can cause.
//!
//! A slice goes by the times at which its pieces of work began, which the loop reads anyway. A turn with one small call
//! therefore reads no clock for it, and a slice ends at most two pieces late.

use std::time::Duration;

use crate::base::time::Instant;

const SLICE: Duration = Duration::from_millis(2);

/// The time that one kind of work gets in a turn.
#[derive(Default)]
pub(super) enum Slice {
    #[default]
    Unused,
    /// The first piece of work has been allowed.
    Begun,
    Until(Instant),
}

impl Slice {
    /// Whether another piece of work may begin, given the time at which the last one began.
    pub(super) fn allows(&mut self, last_began: Instant) -> bool {
        match *self {
            Slice::Unused => *self = Slice::Begun,
            Slice::Begun => *self = Slice::Until(last_began + SLICE),
            Slice::Until(end) => return last_began < end,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_allows_the_work_that_fits_and_at_least_two_pieces() {
        for (cost_micros, pieces) in [(100, 21), (1_000_000, 2)] {
            let mut slice = Slice::default();
            let times = (0..).map(|nth| Instant::ZERO + Duration::from_micros(nth * cost_micros));
            assert_eq!(times.take_while(|last_began| slice.allows(*last_began)).count(), pieces);
        }
    }
}
