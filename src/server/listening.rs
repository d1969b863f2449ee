//! How far this server has listened, and whether it stood still.
//!
//! Much ends when somebody is not heard: nodes, locks, sessions, connections, links to other servers. A process can
//! stand still (stopped, on a suspended machine, without a share of the processor), and then wakes up to timers that are
//! all due and to the words of all whom it missed, still unread. Two rules keep that from harming anybody:
//!
//! - A deadline for somebody's word counts once everything was read that had arrived by then. The loop says up to when
//!   that is so ([`super::port::Input::Heard`]).
//! - While somebody's word is awaited, this server wants to be woken each second. Where nothing at all was handed in for
//!   longer, it stood still, and that time counts for nobody's silence.

use std::time::Duration;

use crate::base::time::Instant;

/// Between two inputs at most, while somebody's word is awaited.
const PULSE: Duration = Duration::from_secs(1);
/// A pulse that comes so late was missed because the process stood still.
const LATE: Duration = Duration::from_secs(1);

/// What is known of the loop's own time.
#[derive(Debug, Default)]
pub(super) struct Listening {
    /// Everything that had arrived by then was handed in; `None` where nobody says so, and all always is.
    heard: Option<Instant>,
    last_input: Instant,
    pulse: Option<Instant>,
}

impl Listening {
    /// When an input is wanted at the latest.
    pub(super) fn next(&self) -> Option<Instant> {
        self.pulse
    }

    /// Everything that had arrived by then was handed in.
    pub(super) fn on_heard(&mut self, until: Instant) {
        self.heard = Some(until);
    }

    /// The time up to which somebody who was not heard was silent.
    pub(super) fn heard_by(&self, now: Instant) -> Instant {
        self.heard.map_or(now, |heard| heard.min(now))
    }

    /// Takes the time of an input. For how long this server stood still before it, if it did.
    pub(super) fn step(&mut self, now: Instant, awaits: bool) -> Option<Duration> {
        let late = self.pulse.is_some_and(|pulse| now.since(pulse) >= LATE);
        let stood = late.then(|| now.since(self.last_input));
        self.last_input = now;
        if !awaits {
            self.pulse = None;
        } else if self.pulse.is_none_or(|pulse| pulse <= now) {
            self.pulse = Some(now + PULSE);
        }
        stood
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::port::Input;
    use super::super::rig::{Rig, registration};
    use super::*;
    use crate::wire::body::node_call::NodeUpdateResponse;
    use crate::wire::entry::Command;

    const SECOND: Duration = Duration::from_secs(1);

    /// A node says that it is there; how long it may be silent, the grace included.
    fn register(rig: &mut Rig) -> Duration {
        let conn = rig.call("Node.Register", &registration(1, "n"));
        let ttl = rig.answer::<NodeUpdateResponse>(conn).unwrap().heartbeat_ttl;
        Duration::from_nanos(u64::try_from(ttl).unwrap()) + Duration::from_secs(10)
    }

    fn downs(rig: &Rig) -> usize {
        rig.proposed.iter().filter(|command| matches!(command, Command::NodeUpdateStatus { .. })).count()
    }

    #[test]
    fn a_deadline_counts_once_what_came_before_it_is_read() {
        let mut rig = Rig::new();
        let most = register(&mut rig);
        let (registered, heard) = (rig.now, rig.now + (most - SECOND));
        rig.wait(most - SECOND);
        while rig.now < registered + most + 5 * SECOND {
            rig.now += SECOND / 2;
            rig.hand_in(Input::Heard(heard));
            rig.hand_in(Input::Timeout);
        }
        assert_eq!(downs(&rig), 0, "something may wait to be read");
        assert!(rig.server.poll_timeout().is_some_and(|at| at <= rig.now), "another turn is wanted at once");
        rig.feed(Input::Heard(rig.now));
        assert_eq!(downs(&rig), 1);
    }

    #[test]
    fn a_standstill_is_nobodys_silence() {
        let mut rig = Rig::new();
        let most = register(&mut rig);
        rig.wait(most - SECOND);
        rig.now += Duration::from_secs(100);
        rig.feed(Input::Timeout);
        assert!(rig.lines.iter().any(|line| line.contains("this process was paused")), "{:?}", rig.lines);
        rig.wait(Duration::from_secs(99));
        assert_eq!(downs(&rig), 0, "who tried in vain may take as long again");
        rig.wait(2 * SECOND);
        assert_eq!(downs(&rig), 1);
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn only_a_pulse_that_was_missed_is_a_standstill() {
        let mut listening = Listening::default();
        assert_eq!((listening.step(at(0), false), listening.next()), (None, None));
        assert_eq!(listening.step(at(60_000), true), None, "nobody was awaited: it may have slept");
        assert_eq!(listening.next(), Some(at(61_000)));
        assert_eq!((listening.step(at(60_300), true), listening.next()), (None, Some(at(61_000))));
        assert_eq!((listening.step(at(61_900), true), listening.next()), (None, Some(at(62_900))), "a little late");
        assert_eq!(listening.step(at(82_900), true), Some(Duration::from_secs(21)), "since the last input");
        assert_eq!(listening.step(at(82_901), true), None);
        assert_eq!((listening.step(at(82_902), false), listening.next()), (None, None));
    }
}
