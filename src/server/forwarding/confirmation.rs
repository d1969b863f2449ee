//! Ends the reads whose silence a client would take for "nothing has changed", once no leader has been confirmed for the
//! hold timeout.
//!
//! Such reads wait at the leader, which ends them when it loses its lease. Every process on their way only has to know
//! that it still reaches the leader. To a follower, any byte from the leader shows that. A relay does not learn that its
//! leader is deposed, so it needs an answer that only a leader gives. A probe asks for one when no sign comes.
//!
//! **Invariant:** a process that has none of these reads, and has not lost its leader, sends no probe and has no timer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::api::Access;
use crate::api::http::Rendering;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{OutboundRequest, OutboundResult};
use crate::server::context::ServerContext;
use crate::server::io::Settings;
use crate::server::tables::calls::{ActiveCall, Origin, Step};
use crate::server::waiting::holding::loss_limit;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;

use super::{Forwarding, Purpose};

/// Returns the time without a sign of the leader after which it is asked for one. The rest is left for an election.
pub(in crate::server) fn quiet_limit(settings: &Settings) -> Duration {
    loss_limit(settings) / 4
}

/// A read that ends without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Watched {
    /// A blocking query. One that arrives during an outage is held like any call.
    Query,
    /// A read with `?consistent` at Consul's port. The holder of a lock repeats it several times before it stops, so it
    /// is not held once the leader is lost.
    Recheck,
}

impl Watched {
    fn of(origin: &Origin, active: &ActiveCall, settings: &Settings) -> Option<Watched> {
        let watched = match origin {
            _ if active.fields.min_query_index > 0 => Watched::Query,
            Origin::Http { view, .. } if active.fields.consistent && matches!(view.kind, Rendering::Consul(_)) => {
                Watched::Recheck
            }
            _ => return None,
        };
        let is_read = active.query.method.access == Access::Read;
        (is_read && active.needs_own_leader(settings) && !active.accepts_old_result).then_some(watched)
    }
}

/// The state of this process's way to the leader.
#[derive(Debug, Default)]
pub(super) struct Confirmation {
    /// Time of the last sign of a leader, or since which one is awaited.
    confirmed_at: Instant,
    /// Whether the hold timeout has passed since then.
    is_lost: bool,
    check_at: Option<Instant>,
    /// The servers that have a probe.
    probed: BTreeSet<Arc<str>>,
}

impl Confirmation {
    /// Returns the time at which to call [`Forwarding::unconfirmed_reads`].
    pub(super) fn next(&self) -> Option<Instant> {
        self.check_at
    }

    /// Notes a sign of a leader at this time.
    pub(super) fn confirm(&mut self, at: Instant) {
        if at > self.confirmed_at {
            (self.confirmed_at, self.is_lost) = (at, false);
        }
    }
}

impl Forwarding {
    /// Watches a call that is being routed, if it is such a read. Returns `false` if it must fail at once.
    pub(super) fn watch_read(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> bool {
        let watched =
            cx.calls.origin_and_active(id).and_then(|(origin, active)| Watched::of(origin, active, cx.settings));
        // Nomad's servers name no leader to a relay in time.
        if watched.is_none() || cx.leader.leads_with_lease(cx.now) || self.fronts_nomad() {
            return true;
        }
        if self.confirmation.check_at.is_none() {
            self.confirmation.confirm(self.leaderless_since.unwrap_or(cx.now));
            self.confirmation.is_lost = cx.now.since(self.confirmation.confirmed_at) >= loss_limit(cx.settings);
            self.confirmation.check_at = Some(cx.now + quiet_limit(cx.settings));
        }
        if watched == Some(Watched::Recheck) && self.confirmation.is_lost {
            self.take_sign_of_leader(cx);
            return !self.confirmation.is_lost;
        }
        true
    }

    /// Notes an answer that only a leader gives.
    pub(in crate::server) fn confirm_leader(&mut self, now: Instant) {
        self.confirmation.confirm(now);
    }

    fn take_sign_of_leader(&mut self, cx: &ServerContext<'_>) {
        self.confirmation.confirm(match (self.leaderless_since, self.servers.leader()) {
            _ if cx.leader.leads_with_lease(cx.now) => cx.now,
            _ if cx.settings.is_relay() => Instant::ZERO,
            // The log may reach a follower whose calls do not reach the leader, so it counts only once it has stopped.
            (None, Some(leader)) => cx.conns.received_at(leader),
            (None, None) => Instant::ZERO,
            (Some(since), _) => cx.leader.heard.unwrap_or_default().min(since),
        });
    }

    /// Checks the way to the leader if that is due. Returns the reads that have to fail.
    pub(in crate::server) fn unconfirmed_reads(&mut self, cx: &mut ServerContext<'_>) -> Vec<CallId> {
        let (now, hold, quiet) = (cx.now, loss_limit(cx.settings), quiet_limit(cx.settings));
        let Some(due) = self.confirmation.check_at.take_if(|at| *at <= now) else { return Vec::new() };
        // A process that was stalled has asked nobody meanwhile.
        if now.since(due) >= quiet && !self.confirmation.is_lost {
            self.confirmation.confirmed_at += now.since(due);
            self.confirmation.confirmed_at = self.confirmation.confirmed_at.min(now);
        }
        self.take_sign_of_leader(cx);
        if !self.has_forwarded_read(cx)
            && cx.calls.held() == 0
            && !self.is_catching_up(cx)
            && !self.confirmation.is_lost
        {
            return Vec::new();
        }
        let confirmed_at = self.confirmation.confirmed_at;
        if now < confirmed_at + quiet {
            self.confirmation.check_at = Some(confirmed_at + quiet);
            return Vec::new();
        }
        self.probe_leader(cx);
        self.confirmation.is_lost = now >= confirmed_at + hold;
        let next = now + quiet / 2;
        self.confirmation.check_at = Some(if self.confirmation.is_lost { next } else { next.min(confirmed_at + hold) });
        let all = self.confirmation.is_lost.then(|| cx.calls.ids()).into_iter().flatten();
        all.filter(|id| {
            cx.calls.origin_and_active(*id).is_some_and(|(origin, active)| {
                let waits = matches!(
                    active.step(),
                    Step::Held { .. } | Step::CatchingUp { .. } | Step::Forwarded(_) | Step::Sharing { .. }
                );
                let is_over = |watched| watched == Watched::Recheck || now >= active.since + hold;
                waits && Watched::of(origin, active, cx.settings).is_some_and(is_over)
            })
        })
        .collect()
    }

    /// Whether reads may be waiting for a leader without being held or forwarded.
    fn is_catching_up(&self, cx: &ServerContext<'_>) -> bool {
        self.leaderless_since.is_some() && !cx.settings.is_relay()
    }

    /// Whether a watched read has been forwarded.
    fn has_forwarded_read(&self, cx: &mut ServerContext<'_>) -> bool {
        self.outbound.under_way().any(|(purpose, ..)| {
            let Purpose::Call(id) = purpose else { return false };
            cx.calls
                .origin_and_active(*id)
                .and_then(|(origin, active)| Watched::of(origin, active, cx.settings))
                .is_some()
        })
    }

    /// Makes a read that only a leader answers. While the leader's answer is late, a relay asks the other servers too.
    fn probe_leader(&mut self, cx: &mut ServerContext<'_>) {
        let others = self.servers.alive().filter(|_| cx.settings.is_relay());
        let next = self.servers.leader().into_iter().chain(others).find(|to| !self.confirmation.probed.contains(*to));
        let Some(to) = next.cloned() else { return };
        let query = QueryOptions { region: cx.settings.region.clone(), ..QueryOptions::default() };
        let probe = OutboundRequest::of(methods::StatusLeader, &GenericRequest { query });
        self.call(cx, &to, Purpose::Confirmation, probe, Some(Deadline::at(cx.now + loss_limit(cx.settings))));
        self.confirmation.probed.insert(to);
    }

    /// Handles the end of a probe.
    pub(in crate::server) fn on_leader_probed(&mut self, now: Instant, to: &str, how: OutboundResult) {
        self.confirmation.probed.remove(to);
        if how.answer().is_ok_and(|body| String::from_bytes(&body).is_ok_and(|leader| !leader.is_empty())) {
            self.confirmation.confirm(now);
        }
    }
}
