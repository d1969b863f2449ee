//! Ends the calls that nobody is known to be able to serve.
//!
//! **Invariant:** such a call ends one hold timeout after its arrival or after the outage became known, whichever is
//! later. It does not matter how many attempts the call has made, or what it waits for. Only bytes on its own connection
//! postpone the end, because its answer may be behind a backlog.

use std::time::Duration;

use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::forward::outbound::Stage;
use crate::forward::reachability::LATE;
use crate::forward::retry::LOST_AFTER_SENT;
use crate::forward::route::needs_leader;
use crate::server::conns::ConnOrigin;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{Destination, Step};
use crate::server::waiting::holding::{LOSS_MIN, loss_limit, timeout_of};
use crate::wire::class::Class;

use super::{Forwarding, is_repeatable};

/// Least time between two checks for deadlines, since each reads all calls.
const CHECK_PAUSE: Duration = Duration::from_millis(25);

impl Forwarding {
    /// Ends the calls and streams whose deadlines have passed, and asks for the next check.
    pub(super) fn enforce_deadlines(&mut self, cx: &mut ServerContext<'_>) {
        let reachability = &self.servers.reachability;
        let concerned = if self.leaderless_since.is_some() || reachability.are_all_silent() {
            cx.calls.ids().collect()
        } else if reachability.has_silent() {
            self.forwarded_to(|to| reachability.is_silent(to))
        } else {
            return;
        };
        for id in concerned {
            let Some(deadline) = self.deadline_of(cx, id) else { continue };
            // The end of a call may release others that have waited for it, so it needs another check too.
            self.check_by(deadline.clamp(cx.now + CHECK_PAUSE, cx.now + 2 * LATE));
            let next = if deadline <= cx.now { self.give_up(cx, id) } else { self.pass_over_silent_server(cx, id) };
            cx.calls.resume(id, next);
        }
        self.limit_pending_streams(cx.settings);
        if !cx.settings.is_relay() {
            self.close_silent_streams(cx);
        }
    }

    /// Returns the deadline of a call, if it waits for something that is known to be missing.
    fn deadline_of(&self, cx: &mut ServerContext<'_>, id: CallId) -> Option<Instant> {
        let (active, reachability) = (cx.calls.active(id)?, &self.servers.reachability);
        let (silent_since, ticket) = match active.step() {
            Step::Forwarded(call) => (reachability.silent_since(&call.to), Some(call.ticket)),
            Step::Held { .. } | Step::Sharing { .. } | Step::Proposing(_) => (reachability.all_silent_since(), None),
            _ => return None,
        };
        // A blocking query is ended by the lack of a confirmation, which is the earlier sign.
        let is_query = active.fields.min_query_index > 0;
        let leaderless_since = self.leaderless_since.filter(|_| !is_query && active.needs_own_leader(cx.settings));
        let known_since = silent_since.into_iter().chain(leaderless_since).min()?;
        let accepts_silence = active.accepts_old_result || !needs_leader(active.query.method.access, &active.fields);
        let received_at = ticket.and_then(|ticket| self.outbound.received_at(&cx.conns.table, ticket));
        let postponed = received_at.max(active.until.filter(|_| accepts_silence)).unwrap_or_default();
        Some(known_since.max(active.since).max(postponed) + timeout_of(active, cx.settings).max(LOSS_MIN))
    }

    /// Ends a call's wait, and returns the step that fails it.
    fn give_up(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let unknown_outcome = match active.step() {
            Step::Forwarded(call)
                if matches!(call.destination, Destination::Region { .. } | Destination::Node { .. }) =>
            {
                return self.on_forward_timeout(cx, id);
            }
            Step::Forwarded(call) if matches!(self.outbound.stage(call.ticket), Some(Stage::Waiting(_))) => None,
            Step::Forwarded(_) => Some(Next::fail_in(Class::OutcomeUnknown, LOST_AFTER_SENT)),
            Step::Proposing(_) => Some(Next::leadership_lost()),
            _ => None,
        };
        // A forwarder repeats its own write if it has time left.
        active.maybe_applied |= unknown_outcome.is_some() && active.stamp.is_some() && !active.fields.hop;
        let error = unknown_outcome.filter(|_| !is_repeatable(active.query.method));
        if self.cancel_forward(cx, id).is_some() {
            cx.outputs.metrics.add(Id::OutcomeUnknown, u64::from(error.is_some()));
            cx.outputs.metrics.count_labelled(Id::Forwarded, "timeout");
        }
        error.unwrap_or_else(|| Next::after_hold(cx.leader.view()))
    }

    /// Moves a call from a silent server of another region to the next one, if that is safe.
    fn pass_over_silent_server(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let Step::Forwarded(call) = active.step() else { return Next::Wait };
        let Destination::Region { rest, causes } = &call.destination else { return Next::Wait };
        let is_safe =
            is_repeatable(active.query.method) || matches!(self.outbound.stage(call.ticket), Some(Stage::Waiting(_)));
        let Some((next, rest)) = rest.split_last().filter(|_| is_safe) else { return Next::Wait };
        let (next, rest) = (next.clone(), rest.to_vec());
        let causes = causes.iter().cloned().chain([format!("{}: i/o timeout", call.to)]).collect();
        self.cancel_forward(cx, id);
        self.forward_to(cx, id, next, Destination::Region { rest, causes })
    }

    /// Closes the connections on which a server has passed streams to another that stays silent. Unlike a relay, it
    /// cannot move them all.
    fn close_silent_streams(&mut self, cx: &mut ServerContext<'_>) {
        let silent = cx.conns.table.iter().filter_map(|(id, conn, info)| {
            let ConnOrigin::Pool(to) = &info.via else { return None };
            let since = self.servers.reachability.silent_since(to).filter(|_| info.is_busy())?;
            Some((id, since.max(conn.received_at) + loss_limit(cx.settings)))
        });
        for (id, deadline) in silent.collect::<Vec<_>>() {
            if deadline <= cx.now {
                cx.with_conn(id, |now, conn| conn.close(now));
            } else {
                self.check_by(deadline);
            }
        }
    }
}
