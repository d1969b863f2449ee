//! Tracks whether a follower keeps up with the leader, by the time that it takes to reach an index of the leader's.

use crate::base::time::Instant;

use super::GRACE;

/// An index that the leader had applied and this server had not.
#[derive(Clone, Copy, Debug)]
struct Sample {
    index: u64,
    taken_at: Instant,
    /// Time at which the leader had last been heard then.
    heard: Instant,
}

/// A follower's lag. It outlasts a change of leader, which brings the follower no closer.
#[derive(Debug, Default)]
pub(in crate::server) struct Lag {
    sample: Option<Sample>,
    /// A contact with the leader from which the age of the state counts, while it is behind.
    pub(in crate::server) behind_since: Option<Instant>,
}

impl Lag {
    /// Whether the leader is known to have applied entries that this server has not.
    pub(in crate::server) fn awaits_entries(&self) -> bool {
        self.sample.is_some()
    }

    /// Compares the index that this server has `applied` with the leader's, if that is known.
    pub(super) fn check(&mut self, now: Instant, applied: u64, of_leader: Option<u64>, heard: Instant) {
        let is_late = |sample: &Sample| now.since(sample.taken_at) >= GRACE;
        if let Some(reached) = self.sample.take_if(|sample| applied >= sample.index) {
            self.behind_since = self.behind_since.and(is_late(&reached).then_some(reached.heard));
        }
        match (of_leader, self.sample) {
            (Some(index), _) if applied >= index => *self = Lag::default(),
            (Some(index), None) => self.sample = Some(Sample { index, taken_at: now, heard }),
            (Some(_), Some(sample)) if is_late(&sample) => _ = self.behind_since.get_or_insert(sample.heard),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_follower_stays_behind_until_it_keeps_up() {
        let (mut lag, at) = (Lag::default(), |seconds| Instant::ZERO + Duration::from_secs(seconds));
        for (what, seconds, applied, of_leader, since) in [
            ("busy", 1, 10, Some(20), None),
            ("still busy", 5, 15, Some(90), None),
            ("late", 6, 19, Some(100), Some(1)),
            ("an election", 7, 19, None, Some(1)),
            ("a new leader", 8, 19, Some(101), Some(1)),
            ("progress", 30, 20, Some(300), Some(1)),
            ("more progress", 60, 300, Some(600), Some(30)),
            ("in time", 62, 600, Some(620), None),
            ("late again", 70, 600, Some(700), Some(62)),
            ("caught up", 71, 700, Some(700), None),
        ] {
            lag.check(at(seconds), applied, of_leader, at(seconds));
            assert_eq!(lag.behind_since, since.map(at), "{what}");
        }
    }
}
