//! Detects stalls of the process, and tracks the time up to which network input has been read.
//!
//! Nodes, locks, sessions, connections and links to other servers all expire when the other side is silent. A process
//! can stall (stopped, on a suspended host, or starved of CPU), and then wakes up with all timers due while the
//! messages that would renew them are still unread. Two rules prevent false expiries:
//!
//! - A deadline for hearing from someone takes effect only once all input that had arrived by then has been read. The
//!   event loop reports that time ([`crate::server::io::Input::Heard`]).
//! - While it waits to hear from anyone, the server asks to be woken every second. A longer gap without any input is a
//!   stall, and does not count as silence.

use std::time::Duration;

use crate::base::time::Instant;

/// Maximum interval between two inputs while the server waits to hear from anyone.
const PULSE: Duration = Duration::from_secs(1);
/// Delay of a wake-up from which the process counts as having stalled.
const LATE: Duration = Duration::from_secs(1);

/// The stall detector, and the event loop's read progress.
#[derive(Debug, Default)]
pub(in crate::server) struct StallDetector {
    /// Time up to which all input has been delivered. `None` if the driver never reports it, and so is never behind.
    read_until: Option<Instant>,
    /// Time of the latest input.
    pub(in crate::server) last_input: Instant,
    pulse: Option<Instant>,
}

impl StallDetector {
    /// Returns the time by which the next input is due.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.pulse
    }

    /// Records that all input that had arrived by `until` has been delivered.
    pub(in crate::server) fn on_input_read(&mut self, until: Instant) {
        self.read_until = Some(until);
    }

    /// Returns the time up to which the absence of a message really means silence.
    pub(in crate::server) fn read_until(&self, now: Instant) -> Instant {
        self.read_until.map_or(now, |read_until| read_until.min(now))
    }

    /// Records the time of an input, and returns the duration of the stall before it, if any. `awaits` is true while
    /// the server waits to hear from anyone.
    pub(in crate::server) fn step(&mut self, now: Instant, awaits: bool) -> Option<Duration> {
        let late = self.pulse.is_some_and(|pulse| now.since(pulse) >= LATE);
        let stall = late.then(|| now.since(self.last_input));
        self.last_input = now;
        if !awaits {
            self.pulse = None;
        } else if self.pulse.is_none_or(|pulse| pulse <= now) {
            self.pulse = Some(now + PULSE);
        }
        stall
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::io::Input;
    use crate::server::tests::rig::{Rig, registration};
    use crate::wire::body::node_call::NodeUpdateResponse;
    use crate::wire::entry::Command;

    const SECOND: Duration = Duration::from_secs(1);

    /// Registers a node, and returns how long it may be silent, including the grace period.
    fn register(rig: &mut Rig) -> Duration {
        let conn = rig.call("Node.Register", &registration(1, "n"));
        let ttl = rig.answer::<NodeUpdateResponse>(conn).unwrap().heartbeat_ttl;
        Duration::from_nanos(u64::try_from(ttl).unwrap()) + Duration::from_secs(10)
    }

    fn downs(rig: &Rig) -> usize {
        rig.proposed.iter().filter(|command| matches!(command, Command::NodeUpdateStatus { .. })).count()
    }

    #[test]
    fn deadline_fires_only_after_earlier_input_is_read() {
        let mut rig = Rig::new();
        let most = register(&mut rig);
        let (registered, received) = (rig.now, rig.now + (most - SECOND));
        rig.wait(most - SECOND);
        while rig.now < registered + most + 5 * SECOND {
            rig.now += SECOND / 2;
            rig.hand_in(Input::Heard(received));
            rig.hand_in(Input::Timeout);
        }
        assert_eq!(downs(&rig), 0, "something may wait to be read");
        assert!(rig.server.poll_timeout().is_some_and(|at| at <= rig.now), "another turn is wanted at once");
        rig.feed(Input::Heard(rig.now));
        assert_eq!(downs(&rig), 1);
    }

    #[test]
    fn process_stall_does_not_count_against_node_heartbeats() {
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
    fn stall_is_detected_only_by_a_missed_tick() {
        let mut listening = StallDetector::default();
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
