//! The graceful shutdown state machine: hand over leadership, drain, then exit. A second stop request exits at once.
//!
//! This module knows neither connections nor other servers. The caller reports their status and performs the returned
//! actions.

use std::time::Duration;

use crate::base::time::Instant;

/// Time for which a draining process lets other servers end the wait of a call, before it fails the call itself.
const HAND_BACK_AFTER: Duration = Duration::from_secs(2);
/// Time limit of a node agent's departure. With the drains of the agent and of its server, the stop of a container then
/// takes at most 8 seconds.
const LEAVE_LIMIT: Duration = Duration::from_millis(3500);

/// The next stage of shutdown to perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum ShutdownAction {
    /// Leadership is being transferred. Keep serving until the new leader can take over the calls.
    HandOver,
    /// Stop accepting work, and answer the calls that wait.
    Drain,
    /// Fail the calls that arrived by this time and still only wait.
    HandBack(Instant),
    /// Exit the process. `in_time` is false if the drain timed out with work left.
    Exit { status: u8, in_time: bool },
}

/// The progress of shutdown.
#[derive(Debug, Default)]
pub(in crate::server) struct Shutdown {
    /// Timeouts of the leadership transfer and of the drain.
    limits: (Duration, Duration),
    /// Leadership is being handed over before the drain, until this time at most.
    handing_over: Option<Instant>,
    draining: Option<Instant>,
    /// Time of the last look at the calls that wait, once the drain has begun.
    looked_at: Option<Instant>,
    /// Whether the listeners are being closed, so that connections accepted just before may still be reported.
    closing_listeners: bool,
    ended: bool,
    /// Whether the process leaves its cluster.
    is_leaving: bool,
}

impl Shutdown {
    pub(in crate::server) fn new(handing_over: Duration, draining: Duration) -> Shutdown {
        Shutdown { limits: (handing_over, draining), ..Shutdown::default() }
    }

    /// Whether the process leaves its cluster. A server does so before it is asked to stop.
    pub(in crate::server) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Whether the process leaves or is about to stop, so that others should not count on it.
    pub(in crate::server) fn is_going(&self) -> bool {
        self.is_leaving || self.is_stopping()
    }

    /// Whether the process waits for its successor or for its departure, before it drains.
    pub(in crate::server) fn is_handing_over(&self) -> bool {
        self.handing_over.is_some()
    }

    /// Notes that a server gives up its vote.
    pub(in crate::server) fn give_up_vote(&mut self) {
        self.is_leaving = true;
    }

    /// Begins the stop of a node agent that leaves. Its departure takes the place of a handover.
    pub(in crate::server) fn on_leave(&mut self, now: Instant) {
        (self.is_leaving, self.handing_over) = (true, Some(now + LEAVE_LIMIT));
    }

    /// Whether the process is about to stop.
    pub(in crate::server) fn is_stopping(&self) -> bool {
        self.draining.is_some() || self.handing_over.is_some()
    }

    /// Returns whether the server has stopped accepting work.
    pub(in crate::server) fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// Returns whether the process has been told to exit.
    pub(in crate::server) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Handles a stop request. `has_heir` is true if another server has been asked to take over leadership.
    pub(in crate::server) fn on_stop(&mut self, now: Instant, has_heir: bool) -> Option<ShutdownAction> {
        if self.is_stopping() {
            return self.exit(0);
        }
        if has_heir {
            self.handing_over = Some(now + self.limits.0);
            return Some(ShutdownAction::HandOver);
        }
        Some(self.drain(now))
    }

    /// Begins the drain once the handover or the departure `is_done` or has timed out.
    pub(in crate::server) fn on_leader(&mut self, now: Instant, is_done: bool) -> Option<ShutdownAction> {
        let until = self.handing_over?;
        if !is_done && now < until {
            return None;
        }
        self.handing_over = None;
        Some(self.drain(now))
    }

    fn drain(&mut self, now: Instant) -> ShutdownAction {
        self.draining = Some(now + self.limits.1);
        (self.closing_listeners, self.looked_at) = (true, Some(now));
        ShutdownAction::Drain
    }

    fn hand_back_at(&self) -> Option<Instant> {
        self.looked_at.filter(|_| !self.ended).map(|at| at + HAND_BACK_AFTER.min(self.limits.1 / 2))
    }

    /// Returns the action for the calls that still wait, if it is due. It recurs, because calls may arrive late.
    pub(in crate::server) fn take_hand_back(&mut self, now: Instant) -> Option<ShutdownAction> {
        self.hand_back_at().filter(|at| *at <= now)?;
        self.looked_at.replace(now).map(ShutdownAction::HandBack)
    }

    /// Notes that every connection accepted before the listeners closed has been reported.
    pub(in crate::server) fn on_due(&mut self) {
        self.closing_listeners = false;
    }

    /// Returns the exit action once the drain is complete, as `is_deserted` reports, or has timed out.
    pub(in crate::server) fn poll_exit(
        &mut self,
        now: Instant,
        is_deserted: impl FnOnce() -> bool,
    ) -> Option<ShutdownAction> {
        let until = self.draining?;
        if self.ended || self.closing_listeners {
            return None;
        }
        if is_deserted() {
            return self.exit(0);
        }
        (now >= until).then(|| {
            self.ended = true;
            ShutdownAction::Exit { status: 0, in_time: false }
        })
    }

    /// Returns the action to exit at once, unless the process is already exiting.
    pub(in crate::server) fn exit(&mut self, status: u8) -> Option<ShutdownAction> {
        let is_news = !std::mem::replace(&mut self.ended, true);
        is_news.then_some(ShutdownAction::Exit { status, in_time: true })
    }

    /// Returns the times at which to call [`Shutdown::on_due`], [`Shutdown::take_hand_back`] and
    /// [`Shutdown::on_leader`].
    pub(in crate::server) fn deadlines(&self) -> [(&'static str, Option<Instant>); 2] {
        let draining =
            if self.closing_listeners { Some(Instant::ZERO) } else { self.draining.min(self.hand_back_at()) };
        [("draining", draining), ("handing over", self.handing_over)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXIT: Option<ShutdownAction> = Some(ShutdownAction::Exit { status: 0, in_time: true });

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn ending() -> Shutdown {
        Shutdown::new(Duration::from_secs(2), Duration::from_secs(10))
    }

    #[test]
    fn process_exits_when_drained_or_at_the_deadline() {
        for (deserted_at, gone_at, in_time) in [(3, 3, true), (99, 11, false)] {
            let mut ending = ending();
            assert_eq!(ending.poll_exit(at(0), || true), None, "nobody wants it to end");
            assert_eq!(ending.on_stop(at(1), false), Some(ShutdownAction::Drain));
            // Somebody may have connected just before.
            assert_eq!(ending.poll_exit(at(1), || true), None);
            assert_eq!(ending.deadlines()[0].1, Some(Instant::ZERO));
            ending.on_due();
            for now in 2..gone_at {
                assert_eq!(ending.poll_exit(at(now), || now >= deserted_at), None);
            }
            let action = ending.poll_exit(at(gone_at), || gone_at >= deserted_at);
            assert_eq!(action, Some(ShutdownAction::Exit { status: 0, in_time }));
            assert_eq!((ending.poll_exit(at(99), || true), ending.exit(3)), (None, None), "it ends once");
        }
    }

    #[test]
    fn stopping_leader_waits_a_bounded_time_for_its_successor() {
        for (now, is_another) in [(1, true), (2, false)] {
            let mut ending = ending();
            assert_eq!(ending.on_leader(at(0), true), None);
            assert_eq!(ending.on_stop(at(0), true), Some(ShutdownAction::HandOver));
            assert!(ending.is_stopping() && !ending.is_draining());
            assert_eq!(ending.on_leader(at(1), false), None);
            assert_eq!(ending.on_leader(at(now), is_another), Some(ShutdownAction::Drain));
            assert!(ending.is_draining());
        }
    }

    #[test]
    fn second_stop_request_exits_at_once() {
        for has_heir in [false, true] {
            let mut ending = ending();
            ending.on_stop(at(0), has_heir);
            assert_eq!(ending.on_stop(at(0), has_heir), EXIT);
            assert_eq!(ending.on_stop(at(0), has_heir), None);
        }
    }
}
