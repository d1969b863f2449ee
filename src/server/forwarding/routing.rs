//! Routes a call by the current leadership, and intercepts handler errors that only mean it must be served elsewhere or
//! later.

use std::sync::Arc;
use std::time::Duration;

use crate::api::Access;
use crate::api::auth::access::is_unknown_token;
use crate::api::outcome::{Reply, ReplyResult};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::forward::route::{Decision, NO_REGION, OtherRegion, RouteStatus, region_refusal, route};
use crate::server::context::leader::Standing;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{ActiveCall, Origin};
use crate::server::waiting::holding;
use crate::wire::body::query::TOKEN_INDEX;
use crate::wire::class::server::NOT_REPEATED;
use crate::wire::class::{Class, ErrorCode, ErrorKind, PERMISSION_DENIED};
use crate::wire::methods::{self};
use crate::wire::patch::{number_at, text_at};

use super::Forwarding;
use super::errors::{no_path_to_region, revoked};
use super::own_cluster::OWN_SERVER_OUTSIDE;
use super::trust::{borrows_node_certificate, log_refusal};

/// The alternative to returning an error that only means that this server cannot answer yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fallback {
    /// Forward the call to the leader.
    AtLeader,
    /// Hold the call and route it again.
    Later,
    /// Run the call again once this replica has caught up with the leader.
    CaughtUp,
}

impl ActiveCall {
    /// Returns the alternative to sending a local handler's error, if there is one. `timeout` is how long the call may
    /// wait, and is zero during shutdown.
    fn fallback_for(
        &mut self,
        now: Instant,
        ErrorCode { class, kind }: ErrorCode,
        known: RouteStatus,
        timeout: Duration,
    ) -> Option<Fallback> {
        match self.query.method.access {
            // A server that has just started, or a key that is new: the leader has it, and this server gets it soon.
            // The same holds for a state that is recent enough.
            Access::Read if matches!(kind, ErrorKind::MissingKey | ErrorKind::TooStale) => {
                if known.elsewhere && !self.fields.hop {
                    return Some(Fallback::AtLeader);
                }
                let may_wait = !known.here && !timeout.is_zero();
                (may_wait && now.since(*self.keyless_since.get_or_insert(now)) < timeout).then_some(Fallback::Later)
            }
            // An agent that has just registered through this server can be called through it at once.
            Access::AnyServer if kind == ErrorKind::UnknownNode && known.elsewhere && !self.caught_up => {
                Some(Fallback::CaughtUp)
            }
            // Of all handlers, only those of heartbeats fail in this class.
            // The current leader has to reset the heartbeat timer. If the call wrote an entry, only its session
            // sequence number prevents a second write. A forwarder retries with the same number itself.
            _ if class == Class::LeadershipLost => {
                let was_written = self.written.is_some();
                let is_ours = self.stamp.is_some() && !self.fields.hop;
                self.maybe_applied |= was_written && is_ours;
                (!was_written || is_ours).then_some(Fallback::Later)
            }
            _ => None,
        }
    }
}

/// Whether this server has proposals in flight, and other servers that read them. During the drain no call may wait.
fn is_writing(cx: &ServerContext<'_>) -> bool {
    cx.writes.has_unresolved() && cx.ctx.servers.len() > 1 && !cx.shutdown.is_draining()
}

/// Whether a request carries a secret that this replica does not know, but may learn by catching up.
///
/// A method that concerns only this process does not wait for a leader: operators use it to find out why there is none.
pub(super) fn may_have_new_token(cx: &ServerContext<'_>, known: RouteStatus, access: Access, body: &[u8]) -> bool {
    let may_lag = !known.here && !known.is_relay && (known.elsewhere || access != Access::Local);
    may_lag
        && cx.settings.acl_enabled
        && text_at(body, &["AuthToken"]).is_some_and(|token| is_unknown_token(token, &cx.current_state.load(), cx.ctx))
        && number_at(body, TOKEN_INDEX).is_none_or(|index| index > known.applied)
}

impl Forwarding {
    /// Returns the current leadership status for routing.
    pub(in crate::server) fn known_leader(&self, cx: &ServerContext<'_>) -> RouteStatus {
        let view = cx.leader.view();
        let is_filling = cx.notified_index == 0 || cx.leader.awaits_membership;
        RouteStatus {
            here: cx.leader.leads_with_lease(cx.now),
            // R1.68: a leader whose address is unknown counts as no leader. Nomad's servers find theirs themselves.
            elsewhere: !view.is_self && self.servers.leader().is_some() && !self.fronts_nomad(),
            applied: cx.notified_api_index,
            is_barred: cx.leader.is_barred
                || cx.leader.standing != Standing::Member
                || (!cx.settings.shares_log && !cx.settings.is_relay() && is_filling)
                || cx.settings.shares_log && !cx.leader.database.is_readable,
            is_relay: cx.settings.is_relay(),
        }
    }

    /// Returns the error for a call that concerns this process but names another region.
    pub(in crate::server) fn check_region(&self, cx: &mut ServerContext<'_>, id: CallId) -> Option<String> {
        let own_region = &cx.settings.region;
        let is_http = matches!(cx.calls.get(id)?.origin, Origin::Http { .. });
        let ActiveCall { query, fields, .. } = cx.calls.active(id)?;
        if query.method.served(cx.settings.acl_enabled) != Access::Local || fields.region == *own_region {
            return None;
        }
        // A name that no region has means this one in two cases: released clients send `global` if their user named
        // no region, and Nomad ignores the region of `/v1/agent/members`.
        let may_mean_this = fields.region == "global" || (is_http && query.method.row().lenient_region);
        // A relay knows no other regions, so it leaves the decision to the server unless it answers the call itself.
        let decides = !cx.settings.is_relay() || OtherRegion::of(query.method) == OtherRegion::Refused;
        if may_mean_this && decides && !fields.forwarded && !self.servers.knows(&fields.region) {
            fields.region.clear();
        }
        region_refusal(query.method, &fields.region, own_region)
    }

    /// Decides where a call is served, and sends it there if that is elsewhere.
    pub(in crate::server) fn route_call(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        self.shared.leave(id);
        let Some((origin, active)) = cx.calls.origin_and_active(id) else { return Next::Wait };
        if matches!(origin, Origin::Batch) && !active.maybe_applied {
            return Next::fail(NOT_REPEATED);
        }
        let is_rpc = matches!(origin, Origin::Rpc { .. });
        let (method, row) = (active.query.method.name, active.query.method.row());
        let caller = Arc::clone(&active.query.caller);
        if cx.leader.standing == Standing::Revoked && !row.is(methods::HoldfastHealth) {
            let (text, code) = revoked(cx);
            return Next::Fail(text, code);
        }
        // The probes of a container ask for the leader.
        if row.is(methods::StatusLeader) && self.is_own_server_outside(cx.settings) {
            return Next::fail(OWN_SERVER_OUTSIDE);
        }
        if !cx.settings.is_relay() && borrows_node_certificate(&cx.ctx.server, method, &active.query.body) {
            log_refusal(cx, method, &caller, "the caller behind the relay has no certificate of a node");
            return Next::refuse(ErrorKind::Denied, PERMISSION_DENIED);
        }
        // Each retry is checked, since a certificate may be revoked or the servers turn out to be Nomad's meanwhile.
        if self.denies(cx, method, &caller, is_rpc) {
            return Next::refuse(ErrorKind::Denied, PERMISSION_DENIED);
        }
        if !self.watch_read(cx, id) {
            return Next::after_hold(cx.leader.view());
        }
        let known = self.known_leader(cx);
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let served = active.query.method.served(cx.settings.acl_enabled);
        if cx.leader.diverged && served != Access::Local {
            // R8.18: this server's state cannot be trusted.
            return Next::after_hold(cx.leader.view());
        }
        let is_default_read = matches!(served, Access::Read | Access::LocalRegion) && !active.fields.allow_stale;
        let skips_replica = cx.leader.is_stuck && served == Access::Read && !active.fields.hop;
        let has_live_leader = || known.elsewhere && self.servers.leader().is_some_and(|it| self.servers.is_alive(it));
        let awaits_election = skips_replica
            && !cx.shutdown.is_draining()
            && self.leaderless_since.is_some_and(|since| {
                cx.now.since(since.min(active.retries.wait(cx.now))) < holding::timeout_of(active, cx.settings) / 2
            });
        // Scripts wait for a cluster by asking for its leader, and expect an empty answer until then.
        let needs_no_state =
            served == Access::LocalRegion && cx.settings.enrolment.is_none() && !cx.settings.shares_log;
        let is_barred = if needs_no_state { cx.leader.is_barred } else { known.is_barred };
        let mut decision = route(served, &active.fields, &cx.settings.region, RouteStatus { is_barred, ..known });
        // Only a replica that has caught up can tell an index that is ahead of the leader's from its own lag.
        if decision == Decision::Here
            && holding::is_ahead(active, cx.current_state, cx.ctx)
            && (known.here || has_live_leader())
            && !cx.shutdown.is_draining()
        {
            decision = Decision::HereOnceCaughtUp;
        }
        match decision {
            Decision::Here | Decision::HereOnceCaughtUp if skips_replica && has_live_leader() => {
                self.forward_to_leader(cx, id)
            }
            // Only a longer outage is worth going back to the old state.
            Decision::Here if awaits_election => Next::Hold,
            // A follower may have read from the database an entry that this server has not applied yet.
            Decision::Here if is_default_read && cx.settings.shares_log && is_writing(cx) => holding::catch_up(cx, id),
            Decision::Here => Next::Run,
            Decision::HereOnceCaughtUp if holding::gives_up_on_replica(cx, id, known) => self.forward_to_leader(cx, id),
            Decision::HereOnceCaughtUp => holding::catch_up(cx, id),
            // Another server may still reach a leader that this relay cannot.
            Decision::Leader if known.is_relay && self.servers.leader_has_failed() => self.forward_to_any(cx, id),
            Decision::Leader => self.forward_to_leader(cx, id),
            Decision::AnyServer => self.forward_to_any(cx, id),
            Decision::Region if cx.leader.awaits_admission => Next::Hold,
            Decision::Region => self.forward_to_region(cx, id),
            Decision::Hold => Next::Hold,
            Decision::NoLeader => Next::no_leader(),
            Decision::NoRegion => Next::fail(NO_REGION),
            Decision::NoPathToRegion => no_path_to_region(cx, id),
        }
    }

    /// Turns a handler's reply into the call's answer, unless it is an error that calls for forwarding or a retry.
    pub(in crate::server) fn on_reply(&mut self, cx: &mut ServerContext<'_>, id: CallId, reply: Reply) -> Next {
        let ReplyResult::Error(_) = &reply.result else { return Next::Answer(reply) };
        let timeout = if cx.shutdown.is_draining() { Duration::ZERO } else { cx.settings.hold_timeout };
        let known = self.known_leader(cx);
        // A token that has just been created may not have reached this replica.
        let unconfirmed = cx.calls.active(id).filter(|active| !active.caught_up);
        if let Some((method, body)) = unconfirmed.map(|active| (active.query.method, Arc::clone(&active.query.body)))
            && reply.kind.is_denial()
            && may_have_new_token(cx, known, method.access, &body)
        {
            return holding::catch_up(cx, id);
        }
        match cx.calls.active(id).and_then(|active| active.fallback_for(cx.now, reply.code(), known, timeout)) {
            None => Next::Answer(reply),
            Some(Fallback::AtLeader) => self.forward_to_leader(cx, id),
            Some(Fallback::Later) => Next::Hold,
            Some(Fallback::CaughtUp) => holding::catch_up(cx, id),
        }
    }
}
