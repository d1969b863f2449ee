//! Tracks the sequence numbers of a session's writes: which were assigned, and which were answered. Does no I/O and
//! reads no clock.

use std::collections::{BTreeSet, VecDeque};

use crate::wire::body::session::{SessionKey, WriteStamp};

/// Maximum number of writes with an unknown outcome that the server is asked to remember. The oldest is given up first.
pub(crate) const MAX_UNKNOWN: usize = 64;
/// Number of earlier sessions whose keys are kept for outcome queries.
const MAX_PAST: usize = 8;

/// The sequence state of one handle: its current session, and the keys of its earlier ones.
#[derive(Debug, Default)]
pub(crate) struct SequenceTracker {
    id: u64,
    key: SessionKey,
    /// Whether there is no open session: none was opened yet, or the last one has ended.
    is_over: bool,
    next: u64,
    /// Sequence numbers whose results the client may still ask for.
    unanswered: BTreeSet<u64>,
    unknown: VecDeque<u64>,
    /// The write in progress that has the session to itself, because it would hold back later acknowledgements.
    reserved_for: Option<u64>,
    past: VecDeque<(u64, SessionKey)>,
}

impl SequenceTracker {
    pub(crate) fn new() -> SequenceTracker {
        SequenceTracker { is_over: true, ..SequenceTracker::default() }
    }

    /// Makes the newly opened session `id` the current one.
    pub(crate) fn open(&mut self, id: u64, key: SessionKey) {
        if self.id != 0 {
            self.past.push_back((self.id, std::mem::take(&mut self.key)));
            if self.past.len() > MAX_PAST {
                self.past.pop_front();
            }
        }
        (self.id, self.key, self.is_over, self.next) = (id, key, false, 1);
        self.unanswered.clear();
        self.unknown.clear();
        self.reserved_for = None;
    }

    /// Returns the ID of the open session, if there is one.
    pub(crate) fn current(&self) -> Option<u64> {
        (!self.is_over).then_some(self.id)
    }

    /// Returns the key of the current session or of an earlier one.
    pub(crate) fn key(&self, id: u64) -> Option<SessionKey> {
        if id == self.id && id != 0 {
            return Some(self.key.clone());
        }
        self.past.iter().find(|(past, _)| *past == id).map(|(_, key)| key.clone())
    }

    /// Marks session `id` as ended if it is the current one.
    pub(crate) fn end(&mut self, id: u64) {
        self.is_over |= id == self.id;
    }

    /// Returns whether the open session takes no new writes, because it is reserved for one in progress.
    pub(crate) fn is_reserved(&self) -> bool {
        !self.is_over && self.reserved_for.is_some()
    }

    /// Returns whether no write is in progress, and none has an unknown outcome.
    pub(crate) fn is_idle(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// Reserves session `id`, which is full, for its oldest write in progress.
    pub(crate) fn reserve_for_oldest(&mut self, id: u64) {
        if id == self.id && self.reserved_for.is_none() {
            self.reserved_for = self.unanswered.iter().copied().find(|sequence| !self.unknown.contains(sequence));
        }
    }

    /// Assigns the next sequence number and returns it after the session ID. A write that `may_wait` reserves the
    /// session. Returns `None` if no session is open, or if it is reserved.
    pub(crate) fn begin(&mut self, may_wait: bool) -> Option<(u64, u64)> {
        let id = self.current().filter(|_| !self.is_reserved())?;
        let sequence = self.next;
        self.reserved_for = may_wait.then_some(sequence);
        self.next += 1;
        self.unanswered.insert(sequence);
        Some((id, sequence))
    }

    /// Returns the stamp for the next attempt of a write, or `None` if its session has ended.
    pub(crate) fn stamp(&self, id: u64, sequence: u64) -> Option<WriteStamp> {
        if self.current() != Some(id) {
            return None;
        }
        let acknowledged_below = self.unanswered.first().copied().unwrap_or(self.next);
        Some(WriteStamp { id, key: self.key.clone(), sequence, acknowledged_below })
    }

    /// Marks a write as settled: the client will not ask for its result again.
    pub(crate) fn settle(&mut self, id: u64, sequence: u64) {
        if id == self.id {
            self.unanswered.remove(&sequence);
            self.reserved_for.take_if(|reserved| *reserved == sequence);
            self.unknown.retain(|unknown| *unknown != sequence);
        }
    }

    /// Frees a slot after the session was full for a write that acknowledged everything below `lowest`: gives up write
    /// `lowest` if its outcome is unknown. Returns whether a retry would acknowledge more.
    pub(crate) fn free_slot(&mut self, id: u64, lowest: u64) -> bool {
        if self.unknown.contains(&lowest) {
            self.settle(id, lowest);
        }
        self.current() == Some(id) && self.unanswered.first().is_some_and(|first| *first > lowest)
    }

    /// Records that a write's outcome is unknown. The write stays unacknowledged, so that the server remembers its
    /// result, until [`MAX_UNKNOWN`] newer ones displace it.
    pub(crate) fn mark_unknown(&mut self, id: u64, sequence: u64) {
        if id != self.id {
            return;
        }
        self.reserved_for.take_if(|reserved| *reserved == sequence);
        self.unknown.push_back(sequence);
        if self.unknown.len() > MAX_UNKNOWN
            && let Some(oldest) = self.unknown.pop_front()
        {
            self.unanswered.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // R2.25: the lowest number that may be asked for again is told with each write.
    #[test]
    fn answered_writes_are_acknowledged_in_order() {
        let mut sequences = SequenceTracker::new();
        assert_eq!((sequences.begin(false), sequences.current()), (None, None));
        sequences.open(9, SessionKey(vec![1]));
        let numbers: Vec<u64> = (0..4).map(|_| sequences.begin(false).unwrap().1).collect();
        assert_eq!(numbers, [1, 2, 3, 4]);
        let below = |sequences: &SequenceTracker| sequences.stamp(9, 4).unwrap().acknowledged_below;
        sequences.settle(9, 2);
        assert_eq!(below(&sequences), 1);
        sequences.settle(9, 1);
        assert_eq!(below(&sequences), 3);
        sequences.settle(9, 3);
        sequences.settle(9, 4);
        assert_eq!(below(&sequences), 5);
    }

    // R2.28: a session that is over stamps nothing more, and can be asked about.
    #[test]
    fn ended_session_stamps_nothing_but_keeps_its_key() {
        let mut sequences = SequenceTracker::new();
        sequences.open(9, SessionKey(vec![1]));
        let (id, sequence) = sequences.begin(false).unwrap();
        sequences.end(9);
        assert_eq!((sequences.stamp(id, sequence), sequences.begin(false)), (None, None));
        sequences.open(20, SessionKey(vec![2]));
        sequences.end(9);
        assert_eq!(sequences.begin(false), Some((20, 1)));
        assert_eq!(sequences.stamp(id, sequence), None);
        sequences.settle(id, sequence);
        assert_eq!(sequences.stamp(20, 1).unwrap().acknowledged_below, 1, "the number of another session");
        assert_eq!(sequences.key(9), Some(SessionKey(vec![1])));
        assert_eq!(sequences.key(5), None);
    }

    #[test]
    fn writes_of_unknown_outcome_are_given_up_at_last() {
        let mut sequences = SequenceTracker::new();
        sequences.open(9, SessionKey(vec![1]));
        for _ in 0..=MAX_UNKNOWN {
            let (id, sequence) = sequences.begin(false).unwrap();
            sequences.mark_unknown(id, sequence);
        }
        assert_eq!(sequences.stamp(9, 1).unwrap().acknowledged_below, 2);
    }
}
