//! Remembers the indexes that callers have sent although they are ahead of the leader's, to slow down a caller that
//! never lowers its index.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;

/// Time for which a query waits if it repeats such an index.
pub(super) const REPEAT_WAIT: Duration = Duration::from_secs(1);
/// Time after its last use at which an index is forgotten.
const MEMORY: Duration = Duration::from_secs(10);
const INDEXES_MAX: usize = 1024;

/// The time at which each index is forgotten.
#[derive(Default)]
pub(in crate::server) struct AheadIndexes(BTreeMap<u64, Instant>);

impl AheadIndexes {
    /// Notes a use of an index, and returns whether it is a repeat. An index for which there is no room counts as one,
    /// so that many callers cannot displace each other.
    pub(super) fn is_repeat(&mut self, now: Instant, index: u64) -> bool {
        if self.0.len() >= INDEXES_MAX && !self.0.contains_key(&index) {
            self.0.retain(|_, until| now < *until);
            if self.0.len() >= INDEXES_MAX {
                return true;
            }
        }
        self.0.insert(index, now + MEMORY).is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_remembered_while_it_is_in_use_and_the_table_has_a_cap() {
        let (mut seen, at) = (AheadIndexes::default(), |seconds| Instant::ZERO + Duration::from_secs(seconds));
        assert_eq!([0, 9, 18, 28].map(|seconds| seen.is_repeat(at(seconds), 7)), [false, true, true, false]);
        let first_uses = (100..5000).filter(|index| !seen.is_repeat(at(40), *index)).count();
        assert_eq!((first_uses, seen.0.len()), (INDEXES_MAX, INDEXES_MAX));
        assert!(!seen.is_repeat(at(50), 7));
    }
}
