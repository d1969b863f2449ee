//! Remembers the refusals that have been logged, so that a client's repetitions are not.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::Duration;

use crate::base::time::Instant;
use crate::conn::report::Cause;

/// Time after which a refusal is logged again.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// Maximum number of reasons that are logged for one address and cause. A client can vary some of them at will.
const REASONS_MAX: usize = 10;

/// The identity of a refusal: the client's address, the cause, and a hash of the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server) struct RefusalKey(IpAddr, pub(in crate::server) Cause, u64);

impl RefusalKey {
    pub(in crate::server) fn new(address: IpAddr, cause: Cause, reason: impl Hash) -> RefusalKey {
        let mut hasher = DefaultHasher::new();
        reason.hash(&mut hasher);
        RefusalKey(address.to_canonical(), cause, hasher.finish())
    }
}

/// The refusals that have been logged lately. The log's rate limit bounds their number, so none is evicted early.
#[derive(Default)]
pub(in crate::server) struct LoggedRefusals {
    keys: BTreeSet<RefusalKey>,
    in_order: VecDeque<(Instant, RefusalKey)>,
}

impl LoggedRefusals {
    /// Returns whether a refusal is to be logged.
    pub(in crate::server) fn is_new(&mut self, now: Instant, key: RefusalKey) -> bool {
        while let Some((_, old)) = self.in_order.front().filter(|(at, _)| now.since(*at) >= REPEAT_AFTER) {
            self.keys.remove(old);
            self.in_order.pop_front();
        }
        let RefusalKey(address, cause, _) = key;
        let alike = RefusalKey(address, cause, 0)..=RefusalKey(address, cause, u64::MAX);
        !self.keys.contains(&key) && self.keys.range(alike).count() < REASONS_MAX
    }

    /// Records that a new refusal has been logged.
    pub(in crate::server) fn insert(&mut self, now: Instant, key: RefusalKey) {
        self.keys.insert(key);
        self.in_order.push_back((now, key));
    }
}
