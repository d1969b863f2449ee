//! The timer queue: keyed deadlines, earliest first.
//!
//! To cancel a deadline, its owner passes the [`Instant`] it was set to. This avoids a second index by key.

use std::collections::BTreeSet;

use super::time::Instant;

/// An ordered set of (deadline, key).
#[derive(Debug, Clone)]
pub(crate) struct Timers<K> {
    entries: BTreeSet<(Instant, K)>,
}

impl<K: Ord + Copy> Default for Timers<K> {
    fn default() -> Self {
        Timers { entries: BTreeSet::new() }
    }
}

impl<K: Ord + Copy> Timers<K> {
    /// Adds a deadline. The same key may have several; each fires.
    pub(crate) fn set(&mut self, at: Instant, key: K) {
        self.entries.insert((at, key));
    }

    /// Takes a deadline away; `at` is what it was set to. False when it was not there (it has fired).
    pub(crate) fn cancel(&mut self, at: Instant, key: K) -> bool {
        self.entries.remove(&(at, key))
    }

    /// Replaces the deadline `old` of a key by `new`, unless they are equal. `None` stands for no deadline.
    #[cfg(feature = "server")]
    pub(crate) fn reschedule(&mut self, old: Option<Instant>, new: Option<Instant>, key: K) {
        if old != new {
            if let Some(at) = old {
                self.cancel(at, key);
            }
            self.entries.extend(new.map(|at| (at, key)));
        }
    }

    /// The earliest deadline.
    #[must_use]
    pub(crate) fn next(&self) -> Option<Instant> {
        self.entries.first().map(|(at, _)| *at)
    }

    /// Takes out the earliest deadline that is at or before `now`.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<(Instant, K)> {
        match self.entries.first() {
            Some((at, _)) if *at <= now => self.entries.pop_first(),
            _ => None,
        }
    }

    /// Returns the keys, that of the earliest deadline first.
    pub(crate) fn keys(&self) -> impl Iterator<Item = K> {
        self.entries.iter().map(|(_, key)| *key)
    }

    /// Returns the number of pending deadlines.
    #[cfg(any(test, debug_assertions))]
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Forgets every deadline.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn due_timers_pop_once_and_in_order() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let mut timers = Timers::default();
        timers.set(at(3), 'c');
        timers.set(at(1), 'a');
        timers.set(at(2), 'b');
        assert!(timers.cancel(at(2), 'b'));
        assert!(!timers.cancel(at(2), 'b'));
        assert_eq!(timers.next(), Some(at(1)));
        assert_eq!(timers.pop_due(at(0)), None);
        assert_eq!(timers.pop_due(at(5)), Some((at(1), 'a')));
        assert_eq!(timers.pop_due(at(5)), Some((at(3), 'c')));
        assert_eq!(timers.pop_due(at(5)), None);
    }
}
