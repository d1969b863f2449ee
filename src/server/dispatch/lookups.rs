//! Drives the lookups of services, which get old results while the leader does not answer.

use std::time::Duration;

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::context;
use crate::server::forwarding::Forwarding;
use crate::server::lookups::{Due, Reach};
use crate::server::relay::role::RelayRole;

fn reach(relay: Option<&RelayRole>, forwarding: &Forwarding) -> Reach {
    match relay {
        Some(relay) => relay.reach(forwarding),
        // A server always reaches its own replica.
        None if forwarding.leaderless_since.is_some() => Reach::Followers,
        None => Reach::Leader,
    }
}

impl Server {
    /// Lets a new call fall back on an old result after `limit`, if it is a lookup.
    pub(super) fn watch_lookup(&mut self, now: Instant, id: CallId, limit: Duration) {
        let reach = reach(self.relay.as_ref(), &self.forwarding);
        self.lookups.watch(context!(self, now), id, limit, reach);
    }

    pub(super) fn on_lookups_due(&mut self, now: Instant, read_until: Instant) {
        loop {
            let reach = reach(self.relay.as_ref(), &self.forwarding);
            match self.lookups.pop_due(context!(self, now), &mut self.forwarding, read_until, reach) {
                None => return,
                Some((id, Due::Step(next))) => self.advance_call(now, id, next),
                Some((id, Due::OldResult(body))) => self.dns.on_old_result(context!(self, now), id, body),
            }
            self.process_outbound(now);
            self.health.arm();
        }
    }
}
