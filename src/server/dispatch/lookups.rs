//! Dispatch for relays only: the lookups of services that a relay answers while its servers cannot.

use crate::api::outcome::ReplyResult;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::context;
use crate::wire::class::ErrorCode;

impl Server {
    /// Lets a new call fall back on an old result, if it is a lookup at a relay.
    pub(super) fn watch_lookup(&mut self, now: Instant, id: CallId) {
        if let Some(relay) = &mut self.relay {
            let reach = relay.reach(&self.forwarding);
            relay.lookups.watch(context!(self, now), id, reach);
        }
    }

    /// Takes over the answer to a lookup that can get a better one. Returns `false` if the answer is to be sent.
    pub(super) fn intercept_lookup_answer(
        &mut self,
        now: Instant,
        id: CallId,
        answer: (&ReplyResult, ErrorCode),
    ) -> bool {
        let Some(relay) = &mut self.relay else { return false };
        let next = relay.lookups.on_answer(context!(self, now), &mut self.forwarding, id, answer);
        next.map(|next| self.advance_call(now, id, next)).is_some()
    }

    pub(super) fn on_lookups_due(&mut self, now: Instant) {
        while let Some(relay) = &mut self.relay {
            let reach = relay.reach(&self.forwarding);
            let Some((id, next)) = relay.lookups.pop_due(context!(self, now), &mut self.forwarding, reach) else {
                return;
            };
            self.advance_call(now, id, next);
            self.process_outbound(now);
            self.health.arm();
        }
    }
}
