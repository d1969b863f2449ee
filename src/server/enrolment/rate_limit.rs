//! Limits the calls to enrol and to renew per client, by the generic cell rate algorithm.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;

/// The average interval between two calls of one client.
const INTERVAL: Duration = Duration::from_millis(500);
/// Number of calls that a client may make at once.
const BURST: u32 = 60;
/// Maximum number of clients that are tracked. Further ones are refused until some have rested.
const CLIENTS_MAX: usize = 4096;

/// The time at which each client will have its whole burst again.
#[derive(Debug)]
pub(super) struct RateLimit<K>(BTreeMap<K, Instant>);

impl<K: Ord> RateLimit<K> {
    pub(super) fn new() -> RateLimit<K> {
        RateLimit(BTreeMap::new())
    }

    /// Counts a call, and returns whether it is within the limit.
    pub(super) fn admit(&mut self, now: Instant, client: K) -> bool {
        if self.0.len() >= CLIENTS_MAX {
            self.0.retain(|_, rested_at| *rested_at > now);
        }
        if self.0.len() >= CLIENTS_MAX && !self.0.contains_key(&client) {
            return false;
        }
        let rested_at = self.0.entry(client).or_insert(now);
        let next = now.max(*rested_at) + INTERVAL;
        let is_admitted = next.since(now) <= INTERVAL * BURST;
        if is_admitted {
            *rested_at = next;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_bounded_and_recovers() {
        let mut limit = RateLimit::new();
        let admitted = (0..5000).filter(|nth| limit.admit(Instant::ZERO, *nth)).count();
        assert_eq!((admitted, limit.0.len()), (CLIENTS_MAX, CLIENTS_MAX));
        assert!(limit.admit(Instant::ZERO + INTERVAL, -1));
    }
}
