//! Fires the timers of a process and detects busy loops. A state machine whose next timeout is always due at once would
//! occupy a core on a real server, and would keep the simulation from ending.

use std::time::Duration;

use crate::consensus::Notice;
use crate::server::io::Input;

use super::process::Process;
use crate::sim::context::SimContext;
use crate::sim::mutants::fault::Mutant;

/// More timeouts than this in one virtual second indicate a busy loop.
const MOST_TIMEOUTS: u32 = 10_000;

impl Process {
    /// Fires the timers that are due.
    ///
    /// # Errors
    /// Returns the name of a state machine that asks for timeouts endlessly, which would occupy a core on a real
    /// server.
    pub(crate) fn timeouts(&mut self, cx: &mut SimContext) -> Result<(), &'static str> {
        let (since, count) = self.timeouts;
        let goes_on = cx.now.since(since) < Duration::from_secs(1);
        self.timeouts = if goes_on { (since, count + 1) } else { (cx.now, 1) };
        let asks = if count > MOST_TIMEOUTS { Err(self.most_urgent(cx)) } else { Ok(()) };
        self.hand_in_timeouts(cx);
        asks
    }

    /// Returns the name of the state machine with the earliest deadline.
    fn most_urgent(&self, cx: &SimContext) -> &'static str {
        if self.writer.next_at().is_some_and(|at| at <= cx.clock(self.host)) {
            return "consensus";
        }
        let deadlines = self.server.deadlines().into_iter().map(|(name, at)| (at, name));
        deadlines.min().map_or("nobody", |(_, name)| name)
    }

    fn hand_in_timeouts(&mut self, cx: &mut SimContext) {
        if cx.options.fault == Some(Mutant::IgnoreTimeouts) {
            cx.faults_done += 1;
            return;
        }
        if self.writer.next_at().is_some_and(|at| at <= cx.clock(self.host)) {
            self.turn_writer_timeout(cx);
        }
        // Computing the read progress is slow, so first check that a timer is due at all.
        let Some(due) = self.server.poll_timeout().filter(|at| *at <= self.loop_now(cx)) else { return };
        let read_until = self.input_read_until(cx);
        if due <= read_until {
            let real_lease = self.lease_at_deadline(cx);
            self.feed(cx, Input::Heard(read_until));
            self.feed(cx, Input::Timeout);
            if let Some(lease) = real_lease {
                self.feed(cx, Input::Notices(vec![Notice::Lease(lease)]));
            }
        }
    }
}
