//! Routes a call by the current leadership, and intercepts handler errors that only mean it must be served elsewhere or
//! later.

use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult};
use crate::api::{self, Access};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::forward::route::{Decision, Known, after_hold, route};
use crate::server::context::{Next, Reach};
use crate::server::tables::calls::Active;
use crate::server::waiting::holding;
use crate::wire::class::HEARTBEAT_NOT_RESET;

use super::Forwarding;
use super::calls::no_path_to_region;

/// The alternative to returning an error that only means that this server cannot answer yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Instead {
    /// Forward the call to the leader.
    AtLeader,
    /// Hold the call and route it again.
    Later,
    /// Run the call again once this replica has caught up with the leader.
    CaughtUp,
}

impl Active {
    /// Returns the alternative to sending a local handler's error, if there is one. `patience` is how long the call may
    /// wait, and is zero during shutdown.
    fn instead_of(&mut self, now: Instant, error: &str, known: Known, patience: Duration) -> Option<Instead> {
        match self.query.method.access {
            // A server that has just started, or a key that is new: the leader has it, and this server gets it soon.
            Access::Read if api::lacks_a_key(error) => {
                if known.elsewhere && !self.fields.hop {
                    return Some(Instead::AtLeader);
                }
                let may_wait = !known.here && !patience.is_zero();
                (may_wait && now.since(*self.keyless_since.get_or_insert(now)) < patience).then_some(Instead::Later)
            }
            // An agent that has just registered through this server can be called through it at once.
            Access::AnyServer if error.contains("Unknown node") && known.elsewhere && !self.caught_up => {
                Some(Instead::CaughtUp)
            }
            // The current leader has to reset the heartbeat timer. If the call wrote an entry, only its session
            // sequence number prevents a second write. A forwarder retries with the same number itself.
            _ if error == HEARTBEAT_NOT_RESET => {
                let was_written = self.written.is_some();
                let is_ours = self.stamp.is_some() && !self.fields.hop;
                self.unsure |= was_written && is_ours;
                (!was_written || is_ours).then_some(Instead::Later)
            }
            _ => None,
        }
    }
}

impl Forwarding {
    /// Returns the current leadership status for routing.
    pub(in crate::server) fn known_leader(&self, r: &Reach<'_>) -> Known {
        let view = r.leader.view();
        Known {
            here: r.leader.leads_alone(r.now),
            // R1.68: a leader whose address is unknown counts as no leader.
            elsewhere: !view.is_self && self.servers.leader().is_some(),
            applied: r.notified_index,
            is_barred: r.leader.is_barred,
            is_relay: r.settings.is_relay(),
        }
    }

    /// Decides where a call is served, and sends it there if that is elsewhere.
    pub(in crate::server) fn route_call(&mut self, r: &mut Reach<'_>, id: CallId) -> Next {
        let known = self.known_leader(r);
        let Some(active) = r.calls.active(id) else { return Next::Wait };
        let served = active.query.method.served(r.settings.acl_enabled);
        if r.leader.diverged && served != Access::Local {
            // R8.18: this server's state cannot be trusted.
            return Next::fail(after_hold(r.leader.view()));
        }
        match route(served, &active.fields, &r.settings.region, known) {
            Decision::Here => Next::Run,
            Decision::HereOnceCaughtUp => holding::catch_up(r, id),
            Decision::Leader => self.forward_to_leader(r, id),
            Decision::AnyServer => self.forward_to_any(r, id),
            Decision::Region => self.forward_to_region(r, id),
            Decision::Hold => Next::Hold,
            Decision::Refuse(text) => Next::fail(text),
            Decision::NoPathToRegion => no_path_to_region(r, id),
        }
    }

    /// Turns a handler's reply into the call's answer, unless it is an error that calls for forwarding or a retry.
    pub(in crate::server) fn on_reply(&mut self, r: &mut Reach<'_>, id: CallId, reply: Reply) -> Next {
        let ReplyResult::Error(error) = &reply.result else { return Next::Answer(reply) };
        let patience = if r.ending.is_draining() { Duration::ZERO } else { r.settings.hold_timeout };
        let known = self.known_leader(r);
        match r.calls.active(id).and_then(|active| active.instead_of(r.now, error, known, patience)) {
            None => Next::Answer(reply),
            Some(Instead::AtLeader) => self.forward_to_leader(r, id),
            Some(Instead::Later) => Next::Hold,
            Some(Instead::CaughtUp) => holding::catch_up(r, id),
        }
    }
}
