//! Decides when the agent sends pings, and how much slack it asks for.
//!
//! A *round* begins every second with a ping to the best server. Until one is answered, further attempts go to the other
//! servers in turn, which forward them to the leader.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::body::node_agent::{PING_INTERVAL, PING_INTERVAL_MAX, SLACK_MAX};

/// Time without an answer after which another server is tried too.
const HEDGE_AFTER: Duration = Duration::from_millis(500);
/// Number of attempts of a round after which the next ones follow at [`PING_INTERVAL`].
const QUICK_ATTEMPTS: usize = 20;
/// Number of rounds from which the quality of the link is judged.
const ROUNDS_KEPT: usize = 32;
/// Delay of an answer from which a packet may have been lost, which TCP needs 200 ms to repair. Shorter ones come from
/// a busy server.
const DELAY_OF_LOSS: Duration = Duration::from_millis(190);
/// The part of a delay that does not count.
const DELAY_IGNORED: Duration = Duration::from_millis(120);
/// The most that one round's delay counts.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// Ratio of the slack to the sum of the delays. TCP doubles its timeout with each loss, so rare delays are far longer
/// than those that have been seen.
const SLACK_FACTOR: u32 = 8;

/// A round without an answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    pub(crate) since: Instant,
    /// Number of attempts before the present one.
    pub(crate) attempts: usize,
    /// Whether the servers are the reason for the round's length, not the link.
    is_excused: bool,
}

/// The state machine of the pings' timing.
#[derive(Debug, Default)]
pub(crate) struct PingSchedule {
    next_at: Instant,
    /// The interval that the leader has asked for.
    pub(crate) interval: Duration,
    round: Option<Round>,
    /// The lengths of the last rounds.
    lengths: VecDeque<Duration>,
}

impl PingSchedule {
    /// Returns the time of the next attempt.
    pub(crate) fn due(&self) -> Instant {
        self.next_at
    }

    /// Returns whether the next attempt is so late that the instances may have been unlisted.
    pub(crate) fn has_paused(&self, now: Instant) -> bool {
        now.since(self.next_at) >= 2 * PING_INTERVAL
    }

    /// Begins an attempt, and returns its round.
    pub(crate) fn attempt(&mut self, now: Instant) -> Round {
        let first = Round { since: now, attempts: 0, is_excused: false };
        let round = self.round.map_or(first, |round| Round { attempts: round.attempts + 1, ..round });
        self.next_at = now + if round.attempts < QUICK_ATTEMPTS { HEDGE_AFTER } else { PING_INTERVAL };
        *self.round.insert(round)
    }

    /// Begins a new round at once, because the leader has changed or there is news for it.
    pub(crate) fn restart(&mut self, now: Instant) {
        (self.round, self.next_at) = (None, self.next_at.min(now));
    }

    /// Returns whether a round waits for its answer.
    pub(crate) fn is_open(&self) -> bool {
        self.round.is_some()
    }

    /// Returns whether a round has needed more than one attempt, and is still open.
    pub(crate) fn is_late(&self) -> bool {
        self.round.is_some_and(|round| round.attempts > 0)
    }

    /// Ends the round with the leader's answer to a ping. Returns `false` if that ping was of an earlier round.
    pub(crate) fn on_answered(&mut self, now: Instant, sent_at: Instant) -> bool {
        let Some(round) = self.round.take_if(|round| round.since <= sent_at) else { return false };
        if !round.is_excused {
            self.lengths.truncate(ROUNDS_KEPT - 1);
            self.lengths.push_front(now.since(round.since));
        }
        // The answer may be slow, which must not look like a pause of this process.
        self.next_at = (sent_at + self.interval.clamp(PING_INTERVAL, PING_INTERVAL_MAX)).max(self.next_at.min(now));
        true
    }

    /// Notes that a server has refused a ping, as it does without a leader.
    pub(crate) fn on_refused(&mut self) {
        if let Some(round) = &mut self.round {
            round.is_excused = true;
        }
    }

    /// Notes that a ping has lost its connection or got none. If it began the round, its server has probably ended.
    pub(crate) fn on_failed(&mut self, sent_at: Instant) {
        if self.round.is_some_and(|round| round.since == sent_at) {
            self.on_refused();
        }
    }

    /// Returns the time that the leader should wait for this agent beyond `heartbeat.unlist_after`.
    ///
    /// The longest round is left out, since one outage says nothing about the link.
    pub(crate) fn slack(&self, now: Instant) -> Duration {
        let Some(round_trip) = self.lengths.iter().min().copied() else { return Duration::ZERO };
        let open = self.round.filter(|round| !round.is_excused).map(|round| now.since(round.since));
        let delay = |length: Duration| length.saturating_sub(round_trip + DELAY_IGNORED).min(DELAY_MAX);
        let delays =
            self.lengths.iter().copied().chain(open).filter(|length| *length >= round_trip + DELAY_OF_LOSS).map(delay);
        let sum = delays.clone().sum::<Duration>() - delays.max().unwrap_or_default();
        let distance = if self.lengths.len() > 1 { round_trip.min(DELAY_MAX) } else { Duration::ZERO };
        ((sum + distance) * SLACK_FACTOR).min(SLACK_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the slack in milliseconds after rounds of these lengths.
    fn slack_after(lengths_millis: &[u64]) -> u128 {
        let (mut schedule, mut now) = (PingSchedule::default(), Instant::ZERO);
        for length in lengths_millis {
            let sent_at = schedule.attempt(now.max(schedule.due())).since;
            now = sent_at + Duration::from_millis(*length);
            assert!(schedule.on_answered(now, sent_at));
        }
        schedule.slack(now).as_millis()
    }

    #[test]
    fn slack_grows_with_loss_and_distance_but_not_with_one_outage() {
        assert_eq!(slack_after(&[1, 180, 1, 40_000, 150, 1]), 8);
        assert_eq!(slack_after(&[200; 40]), 1600);
        assert!(slack_after(&[1, 620, 210, 1, 1400, 510]) > 7000);
        assert_eq!(slack_after(&[1, 3000].repeat(9)), SLACK_MAX.as_millis());
        assert_eq!(slack_after(&[[3000; 32], [1; 32]].concat()), 8);
    }

    #[test]
    fn rounds_that_begin_at_a_dead_server_earn_no_slack() {
        let mut schedule = PingSchedule::default();
        for length in [0, 0, 3, 3, 3].map(Duration::from_secs) {
            let sent_at = schedule.attempt(schedule.due()).since;
            if !length.is_zero() {
                schedule.on_failed(sent_at);
            }
            schedule.on_answered(sent_at + length, sent_at + length);
        }
        assert_eq!(schedule.slack(schedule.due()), Duration::ZERO);
    }

    #[test]
    fn attempts_repeat_until_a_ping_of_the_same_round_is_answered() {
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        let mut schedule = PingSchedule::default();
        assert_eq!((schedule.attempt(at(0)).attempts, schedule.due()), (0, at(500)));
        assert_eq!((schedule.attempt(at(500)).attempts, schedule.due()), (1, at(1000)));
        assert_eq!((schedule.on_answered(at(510), at(500)), schedule.due()), (true, at(1500)));
        assert_eq!(schedule.attempt(at(1500)).attempts, 0);
        assert_eq!((schedule.on_answered(at(1600), at(0)), schedule.due()), (false, at(2000)));
        schedule.interval = Duration::from_secs(60);
        assert_eq!((schedule.on_answered(at(1600), at(1500)), schedule.due()), (true, at(2750)));
    }
}
