//! The counters of a client: errors by class, and what happened to its connections.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::wire::class::Class;

/// The live counters, shared by all clones of a client.
#[derive(Debug, Default)]
pub(crate) struct LiveCounters {
    pub(crate) open: AtomicU64,
    pub(crate) idle: AtomicU64,
    pub(crate) check: AtomicU64,
    pub(crate) check_dead: AtomicU64,
    pub(crate) retry: AtomicU64,
    pub(crate) fresh: AtomicU64,
    named: Mutex<BTreeMap<String, u64>>,
}

pub(crate) fn add(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn subtract(counter: &AtomicU64) {
    counter.fetch_sub(1, Ordering::Relaxed);
}

impl LiveCounters {
    /// Counts an attempt or a call that failed with an error of `class`.
    pub(crate) fn error(&self, class: Class) {
        self.named(format!("holdfast.client.error.{class}"));
    }

    /// Counts a connection that was closed for `reason`.
    pub(crate) fn discard(&self, reason: &str) {
        self.named(format!("holdfast.pool.discard.{reason}"));
    }

    fn named(&self, name: String) {
        *self.named.lock().unwrap_or_else(PoisonError::into_inner).entry(name).or_insert(0) += 1;
    }

    /// Returns a snapshot of all counters.
    pub(crate) fn read(&self) -> Counters {
        let mut values = self.named.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for (name, counter) in [
            ("holdfast.pool.open", &self.open),
            ("holdfast.pool.idle", &self.idle),
            ("holdfast.pool.check", &self.check),
            ("holdfast.pool.check_dead", &self.check_dead),
            ("holdfast.pool.retry", &self.retry),
            ("holdfast.pool.fresh", &self.fresh),
        ] {
            values.insert(name.to_owned(), counter.load(Ordering::Relaxed));
        }
        Counters { values }
    }
}

/// The values of a client's counters at one moment.
///
/// | name | what it counts |
/// |---|---|
/// | `holdfast.client.error.<class>` | failed attempts, also retried ones, and writes reported as `outcome-unknown` |
/// | `holdfast.pool.open` | connections that are open now |
/// | `holdfast.pool.idle` | open connections that no call uses |
/// | `holdfast.pool.check` | checks of a kept connection before its next use |
/// | `holdfast.pool.check_dead` | checks that found the connection dead |
/// | `holdfast.pool.retry` | calls that were retried because their connection was lost |
/// | `holdfast.pool.fresh` | calls that lost two connections and then used a newly dialled one |
/// | `holdfast.pool.discard.<reason>` | connections that were closed, by reason |
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    values: BTreeMap<String, u64>,
}

impl Counters {
    /// Returns the value of the counter `name`, or 0 if it has never changed.
    pub fn value(&self, name: &str) -> u64 {
        self.values.get(name).copied().unwrap_or(0)
    }

    /// Returns how many attempts and writes ended with an error of this class.
    pub fn errors(&self, class: Class) -> u64 {
        self.value(&format!("holdfast.client.error.{class}"))
    }

    /// Iterates over the names and values of all counters.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.values.iter().map(|(name, value)| (name.as_str(), *value))
    }
}
