//! Deadlines for transfers, which measure the absence of progress instead of the size of the job.
//!
//! Each byte postpones the deadline a little, but never beyond the transfer's timeout from now. A transfer of any size
//! thus completes at [`MIN_BYTES_PER_MS`] or more, and one that stalls or only trickles ends.

use std::ops::Add;
use std::time::Duration;

/// The lowest average rate at which a transfer can go on indefinitely: 64 kbit/s.
const MIN_BYTES_PER_MS: u64 = 8;

/// Returns the deadline of a transfer that has moved `bytes` at `now`, and that may stall for at most `timeout`.
pub(crate) fn extended<T>(deadline: T, now: T, bytes: usize, timeout: Duration) -> T
where
    T: Copy + Ord + Add<Duration, Output = T>,
{
    let earned = Duration::from_millis(bytes as u64 / MIN_BYTES_PER_MS);
    (deadline + earned).min(now + timeout).max(deadline)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_transfer_goes_on_and_a_stalled_or_trickling_one_ends() {
        let timeout = Duration::from_secs(60);
        let ends_at = |bytes_at: fn(u64) -> usize| {
            let mut deadline = timeout;
            (1..3_600).find(|second| {
                let now = Duration::from_secs(*second);
                deadline = extended(deadline, now, bytes_at(*second), timeout);
                deadline <= now
            })
        };
        assert_eq!(ends_at(|_| 8_000), None);
        assert_eq!(ends_at(|_| 1), Some(60));
        assert_eq!(ends_at(|_| 4_000), Some(120));
        assert_eq!(ends_at(|second| if second <= 10 { 1 << 30 } else { 0 }), Some(70));
    }
}
