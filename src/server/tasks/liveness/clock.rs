//! Decides which time counts as an agent's silence: only that in which a healthy agent could have been heard.

use std::time::Duration;

use crate::base::time::Instant;

/// Length from which an outage may have cost the agents their connections.
pub(in crate::server) const LONG_OUTAGE: Duration = Duration::from_secs(5);
/// The most time that agents get to connect again after a long outage. It covers a dial that hangs, and its backoff.
pub(in crate::server) const RECONNECT_MAX: Duration = Duration::from_secs(20);
/// Time that each agent of the fleet adds after any outage, for its TLS handshake.
const HANDSHAKE: Duration = Duration::from_millis(1);
/// Length of the window in which late pings are counted, and the time for which too many of them delay all verdicts.
const CONGESTION_WINDOW: Duration = Duration::from_secs(2);
/// Late pings show congestion if one agent in so many sends one, and at least two do.
const CONGESTION_ONE_IN: usize = 20;
/// The most by which congestion delays a verdict.
const CONGESTION_DELAY_MAX: Duration = Duration::from_secs(60);

/// The ability of the cluster to hear agents, as far as this server knows.
#[derive(Clone, Copy, Debug, Default)]
enum Service {
    /// This process has not seen a leader serve, so the outage may have had any length.
    #[default]
    Unknown,
    PausedSince(Instant),
    Running,
}

/// The outages and the congestion that excuse the silence of agents.
#[derive(Debug, Default)]
pub(in crate::server) struct SilenceClock {
    service: Service,
    /// End of the last outage.
    resumed_at: Instant,
    /// Time from which the silence of an agent counts that has not been heard since that outage.
    counts_from: Instant,
    /// Start of the present window, and the number of late pings in it.
    late: (Instant, usize),
    congested_until: Instant,
}

impl SilenceClock {
    /// Notes a change of leadership, after which another server leads or not.
    pub(in crate::server) fn on_leader(&mut self, now: Instant, is_another: bool) {
        if is_another { self.service = Service::Running } else { self.pause(now) }
    }

    /// Notes that no ping can be heard.
    pub(super) fn pause(&mut self, now: Instant) {
        if let Service::Running = self.service {
            self.service = Service::PausedSince(now);
        }
    }

    /// Notes that this server hears the pings of a fleet of this size.
    pub(super) fn resume(&mut self, now: Instant, fleet: usize) {
        match std::mem::replace(&mut self.service, Service::Running) {
            Service::Unknown => self.after_outage(now, Duration::MAX, fleet),
            Service::PausedSince(since) => self.after_outage(now, now.since(since), fleet),
            Service::Running => {}
        }
    }

    /// Notes that this process has been stalled.
    pub(in crate::server) fn on_stall(&mut self, now: Instant, length: Duration, fleet: usize) {
        self.after_outage(now, length, fleet);
        // The pings that have waited in the sockets do not show that their connections still work.
        self.resumed_at = self.counts_from.min(now + CONGESTION_WINDOW);
    }

    /// Notes a restore. A machine that has rebooted since the snapshot must first take its node over.
    pub(in crate::server) fn on_restore(&mut self, now: Instant, fleet: usize) {
        self.after_outage(now, Duration::MAX, fleet);
    }

    /// Starts every agent's silence anew, after an outage of this length.
    fn after_outage(&mut self, now: Instant, length: Duration, fleet: usize) {
        let reconnect = if length < LONG_OUTAGE || fleet == 0 { Duration::ZERO } else { length.min(RECONNECT_MAX) };
        let handshakes = HANDSHAKE.saturating_mul(u32::try_from(fleet).unwrap_or(u32::MAX));
        (self.resumed_at, self.counts_from) =
            (self.resumed_at.max(now), self.counts_from.max(now + reconnect + handshakes));
    }

    /// Counts a ping that came late over a link that is not known to be slow. While many do, others may be on their way.
    pub(super) fn on_late_ping(&mut self, now: Instant, fleet: usize) {
        if now.since(self.late.0) >= CONGESTION_WINDOW {
            self.late = (now, 0);
        }
        self.late.1 += 1;
        if self.late.1 >= (fleet / CONGESTION_ONE_IN).max(2) {
            self.congested_until = now + CONGESTION_WINDOW;
        }
    }

    /// Returns whether an agent with this last ping has been silent for `limit`.
    pub(super) fn has_passed(&self, now: Instant, heard: Option<Instant>, limit: Duration) -> bool {
        let deadline = heard.filter(|heard| *heard > self.resumed_at).unwrap_or(self.counts_from) + limit;
        now >= self.congested_until.clamp(deadline, deadline + CONGESTION_DELAY_MAX)
    }
}
