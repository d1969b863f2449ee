//! Drives the lookups of services, which get old results while the leader does not answer.

use std::time::Duration;

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::context;
use crate::server::forwarding::Forwarding;
use crate::server::lookups::Reach;
use crate::server::relay::role::RelayRole;
use crate::wire::class::ErrorKind;
use crate::wire::patch::text_at;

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
        // A server that lags may still accept a revoked agent.
        if self.relay.is_some() && self.enrolled.as_ref().is_some_and(|enrolled| enrolled.renewer.is_refused) {
            return;
        }
        let reach = reach(self.relay.as_ref(), &self.forwarding);
        self.lookups.watch(context!(self, now), id, limit, reach);
    }

    /// Ends a relay's old results for the token of this request, which a server has refused with an error of this kind.
    pub(super) fn on_token_refused(&mut self, now: Instant, request: &[u8], kind: ErrorKind) {
        if let Some(token) = text_at(request, &["AuthToken"]).filter(|_| self.relay.is_some()) {
            self.lookups.on_refusal(context!(self, now), &mut self.forwarding, token, kind != ErrorKind::Denied);
        }
    }

    /// Ends all old results of a relay that a server has shut out.
    pub(super) fn on_relay_refused(&mut self) {
        if self.relay.is_some() {
            self.lookups.clear();
        }
    }

    pub(super) fn on_lookups_due(&mut self, now: Instant) {
        let (read_until, reach) = (self.stalls.read_until(now), reach(self.relay.as_ref(), &self.forwarding));
        while let Some((id, old)) = self.lookups.pop_due(context!(self, now), &mut self.forwarding, read_until, reach) {
            old.into_iter().for_each(|body| self.dns.on_old_result(context!(self, now), id, body));
            self.health.arm();
        }
    }
}
