//! Forwards a single call to another server: sends it, and handles the reply, loss or timeout.

use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult};
use crate::api::{Access, Method, Weight};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::forward::outbound::{OutboundRequest, OutboundResult, Stage, Ticket};
use crate::forward::retry::{self, ForwardFailure, Idempotency, LOST_AFTER_SENT, RetryDecision, SITE_LOST_AFTER_SENT};
use crate::forward::retry_budget::FailedAttempt;
use crate::forward::route::needs_leader;
use crate::forward::servers::Servers;
use crate::server::context::{Next, ServerContext};
use crate::server::io::Settings;
use crate::server::tables::calls::{ActiveCall, Call, Destination, Forwarded, Phase, Step};
use crate::server::waiting::holding::{JITTER_FRACTION, timeout_of};
use crate::server::waiting::lock_queue::wait_deadline;
use crate::wire::body::catalog::UNCHANGED;
use crate::wire::class::client::says_first_hop_has_no_leader;
use crate::wire::class::{Class, ErrorCode, ErrorKind, says_session_is_full, without_prefixes};

use super::Forwarding;
use super::Purpose;
use super::batching::is_lookup;
use super::body::body_for;
use super::callers::{effects_of, for_client};
use super::errors::{no_path_to_region, region_unreachable, reply_too_large, request_too_large, too_many_waits};
use super::node_proof;
use super::own_sessions::SequenceGrant;
use super::trust::NOT_A_MAP;

/// Time allowed for a forwarded non-blocking read, on top of the hold timeout.
const READ_LIMIT: Duration = Duration::from_secs(30);
/// Margin added to the time for which another server may block a query, and the longest pause within a late answer.
const SLACK: Duration = Duration::from_secs(5);
/// Time allowed for connecting to a server other than the leader, after which it is skipped.
const CONNECT_LIMIT: Duration = Duration::from_secs(11);
/// Minimum time that a deposed leader gets to resolve a write that was forwarded to it.
const MIN_DEPOSED_WAIT: Duration = Duration::from_secs(1);

impl Forwarding {
    /// Forwards a call to the leader, or holds it if none is known.
    pub(in crate::server) fn forward_to_leader(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let may_wait = !cx.shutdown.is_draining();
        match self.servers.leader() {
            Some(_) if may_wait && (self.batches.join(cx, id) || self.write_batches.join(cx, id)) => Next::Wait,
            Some(address) => self.forward_to(cx, id, Arc::clone(address), Destination::Leader),
            None => Next::Hold,
        }
    }

    /// Forwards a relay's call to any live server, which serves it or forwards it in turn.
    pub(in crate::server) fn forward_to_any(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let candidates = self.servers.alive_drawn(cx.rng);
        self.forward_to_next(cx, id, candidates)
    }

    /// Forwards a relay's call to the last of the remaining candidates, or holds it if there is none.
    fn forward_to_next(&mut self, cx: &mut ServerContext<'_>, id: CallId, mut rest: Vec<Arc<str>>) -> Next {
        match rest.pop() {
            Some(first) => self.forward_to(cx, id, first, Destination::Any { rest }),
            None => Next::Hold,
        }
    }

    /// Forwards a call to a server of the region that it names (R1.64).
    pub(in crate::server) fn forward_to_region(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let Some(region) = cx.calls.active(id).map(|active| active.fields.region.clone()) else {
            return Next::Wait;
        };
        let mut rest = self.servers.drawn(&region, cx.rng);
        let Some(first) = rest.pop() else {
            let is_site = cx.settings.sites.is_linked(&region);
            return if is_site { self.forward_to_site(cx, id) } else { no_path_to_region(cx, id) };
        };
        cx.outputs.metrics.count_labelled(Id::RpcCrossRegion, &region);
        self.forward_to(cx, id, first, Destination::Region { rest, causes: Vec::new() })
    }

    /// Sends a call to another server.
    pub(super) fn forward_to(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        to: Arc<str>,
        mut toward: Destination,
    ) -> Next {
        let now = cx.now;
        if let Destination::Region { rest, .. } = &mut toward
            && self.is_lost_site_server(&to)
        {
            let Some(next) = rest.pop() else {
                return Next::fail_in(Class::NotSent, retry::no_connection("i/o timeout"));
            };
            return self.forward_to(cx, id, next, toward);
        }
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let is_own = active.is_for_own_region(cx.settings);
        let is_of_us = matches!(toward, Destination::Leader) || (is_own && matches!(toward, Destination::Any { .. }));
        // Nomad's servers have no sessions.
        if is_of_us && !self.fronts_nomad() && self.stamps.assign_sequence(cx, id, true) == SequenceGrant::Waits {
            return Next::Hold;
        }
        let state = cx.current_state.load();
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        if cx.shutdown.is_draining() {
            // This server is draining, so the call must not wait: ask for the current state.
            active.until = (active.fields.min_query_index > 0).then_some(now);
            active.fields.wait_time = active.fields.wait_time.min(1);
        }
        let Some(body) = body_for(now, active, cx.settings, &state, &toward) else {
            // The body cannot be decoded. The local handler reports that, with the decoder's error.
            return if cx.settings.is_relay() || active.abroad.is_some() { Next::fail(NOT_A_MAP) } else { Next::Run };
        };
        let deadline = match toward {
            Destination::Leader => active.retries.wait(now) + timeout_of(active, cx.settings),
            Destination::Any { .. } | Destination::Region { .. } | Destination::Node { .. } => now + CONNECT_LIMIT,
        };
        let mut outgoing = OutboundRequest {
            waits: active.may_wait(),
            newer_than: active.retries.newer_than(),
            ..OutboundRequest::call(active.query.method.name, body)
        };
        if let Some(failure) = request_too_large(cx, &outgoing) {
            return failure;
        }
        if is_of_us && !self.fronts_nomad() && self.shared.join(cx, id, !self.queries.contains(id)) {
            return Next::Wait;
        }
        let batched = self.batches.attach(&mut outgoing.body);
        let ticket = self.outbound.call(now, &mut cx.conns.table, &to, Purpose::Call(id), outgoing);
        let forwarded = Forwarded { ticket, since: now, to, destination: toward, deadline, batched };
        cx.calls.enter(id, Step::Forwarded(Box::new(forwarded)));
        Next::Wait
    }

    // Outcomes of a forwarded call.

    /// Replaces a call's connect deadline with its reply deadline once it has been sent.
    pub(in crate::server) fn on_forward_sent(&mut self, cx: &mut ServerContext<'_>, id: CallId, ticket: Ticket) {
        let now = cx.now;
        let (hold, max) = (cx.settings.hold_timeout, cx.settings.max_query_time);
        let Some(active) = cx.calls.active(id) else { return };
        let deadline = match active.until {
            Some(until) => until.max(now) + max / JITTER_FRACTION + hold + SLACK,
            None if is_repeatable(active.query.method) => now + hold + READ_LIMIT,
            // A write may wait for its turn at a lock, a call to a node for that node.
            None => now + hold + max,
        };
        let Some(elsewhere) = active.forwarded_mut().filter(|elsewhere| elsewhere.ticket == ticket) else { return };
        elsewhere.since = now;
        cx.calls.set_forward_deadline(id, deadline);
        self.on_query_sent(cx, id);
    }

    /// Stops forwarding the call and resets its upstream stream, if open. Returns `None` if the call is not being
    /// forwarded.
    pub(in crate::server) fn cancel_forward(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Option<Forwarded> {
        self.shared.leave(id);
        cx.calls.active(id)?.forwarded_mut()?;
        let Some(Step::Forwarded(elsewhere)) = cx.calls.enter(id, Step::Running { seen: 0 }) else { return None };
        self.outbound.give_up(cx.now, &mut cx.conns.table, elsewhere.ticket);
        self.batches.release(&elsewhere.batched);
        Some(*elsewhere)
    }

    /// Gives up whatever was forwarded for a call that has left the table of calls.
    pub(in crate::server) fn on_call_ended(&mut self, cx: &mut ServerContext<'_>, id: CallId, call: &Call) {
        self.shared.leave(id);
        self.stamps.call_is_over(call);
        let Phase::Active(active) = &call.phase else { return };
        match active.step() {
            Step::Forwarded(elsewhere) => {
                self.outbound.give_up(cx.now, &mut cx.conns.table, elsewhere.ticket);
                self.batches.release(&elsewhere.batched);
            }
            Step::AtNode { ticket, .. } => self.outbound.give_up(cx.now, &mut cx.conns.table, *ticket),
            Step::Merged { batch } => {
                let next = self.on_member_gone(cx, *batch);
                cx.calls.resume(*batch, next);
            }
            _ => {}
        }
    }

    /// Handles the reply to a forwarded call, or its failure. Ignores the result of a superseded attempt.
    pub(in crate::server) fn on_forward_result(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        ticket: Ticket,
        how: OutboundResult,
    ) -> Next {
        let attempt = cx.calls.active(id).and_then(ActiveCall::forwarded_mut);
        let Some(attempt) = attempt.filter(|attempt| attempt.ticket == ticket) else { return Next::Wait };
        match how {
            OutboundResult::Answered(Ok(body)) => {
                let (batched, took) = (std::mem::take(&mut attempt.batched), cx.now.since(attempt.since));
                let Some(active) = cx.calls.active(id) else { return Next::Wait };
                self.write_batches.on_reply(active, took);
                let body = for_client(cx.settings, active.query.method, body);
                let body = if is_lookup(&active.query) {
                    let confirmed = active.last_reply.take().filter(|_| *body == *UNCHANGED);
                    let body = confirmed.unwrap_or_else(|| body.into());
                    self.shared.answer_all(&batched, &body);
                    body
                } else {
                    self.batches.on_reply(cx.now, &batched, &body)
                };
                self.shared.on_reply(cx.now, id, &active.query, &body);
                self.cancel_forward(cx, id);
                cx.outputs.metrics.count_labelled(Id::Forwarded, "ok");
                let (own_region, state) = (&*cx.settings.region, cx.current_state.load());
                let Some(active) = cx.calls.active(id) else { return Next::Wait };
                active.answered_remotely = true;
                let effects = effects_of(active, own_region, &state);
                if node_proof::is_wanted(active, cx.settings, &state) {
                    return node_proof::on_proven(active, effects);
                }
                Next::Answer(Reply { effects, ..Reply::of(ReplyResult::Body(body)) })
            }
            OutboundResult::Answered(Err(refusal)) => {
                cx.outputs.metrics.count_labelled(Id::Forwarded, "error");
                let failure = match refusal.kind {
                    ErrorKind::ReplyTooLarge => ForwardFailure::ReplyTooLarge,
                    _ => ForwardFailure::Error(&refusal.text, refusal.class),
                };
                self.on_forward_failed(cx, id, failure, refusal.kind)
            }
            OutboundResult::Lost | OutboundResult::Opened(..) => {
                cx.outputs.metrics.count_labelled(Id::Forwarded, "lost");
                self.on_forward_failed(cx, id, ForwardFailure::Lost, ErrorKind::Other)
            }
            OutboundResult::TimedOut => self.on_forward_failed(cx, id, ForwardFailure::TimedOut, ErrorKind::TimedOut),
            OutboundResult::Full => {
                cx.outputs.metrics.count_labelled(Id::Forwarded, "unsent");
                self.shared.on_error(id);
                self.cancel_forward(cx, id);
                Next::fail(too_many_waits(cx.settings))
            }
            OutboundResult::Unsent { error, had_connection, .. } => {
                if had_connection && let Some(active) = cx.calls.active(id) {
                    active.retries.lose(cx.now);
                    cx.outputs.metrics.count(Id::PoolRetry);
                }
                cx.outputs.metrics.count_labelled(Id::Forwarded, "unsent");
                self.on_forward_unsent(cx, id, &error)
            }
        }
    }

    /// Handles the timeout of a forwarded call. An answer that is still arriving gets more time, and so does a call
    /// whose queue for streams still moves.
    pub(in crate::server) fn on_forward_timeout(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let ticket = cx.calls.active(id).and_then(ActiveCall::forwarded_mut).map(|elsewhere| elsewhere.ticket);
        let is_advancing =
            ticket.and_then(|ticket| self.outbound.queue_moved_at(ticket)).is_some_and(|at| cx.now < at + SLACK);
        if is_advancing || ticket.is_some_and(|ticket| self.outbound.answer_has_grown(&cx.conns.table, ticket)) {
            cx.calls.set_forward_deadline(id, cx.now + SLACK);
            return Next::Wait;
        }
        cx.outputs.metrics.count_labelled(Id::Forwarded, "timeout");
        match ticket.map(|ticket| !matches!(self.outbound.stage(ticket), Some(Stage::Waiting(_)))) {
            Some(true) => self.on_forward_failed(cx, id, ForwardFailure::TimedOut, ErrorKind::TimedOut),
            Some(false) => self.on_forward_unsent(cx, id, "i/o timeout"),
            None => Next::Wait,
        }
    }

    /// Gives up on the server that has a forwarded call.
    pub(super) fn abandon_forward(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let ticket = cx.calls.active(id).and_then(ActiveCall::forwarded_mut).map(|elsewhere| elsewhere.ticket);
        match ticket.and_then(|ticket| self.outbound.stage(ticket)) {
            Some(Stage::Sent(_)) => self.on_forward_failed(cx, id, ForwardFailure::Lost, ErrorKind::Other),
            Some(Stage::Waiting(_)) => self.on_forward_unsent(cx, id, "i/o timeout"),
            None => Next::Wait,
        }
    }

    /// Handles a call of which no byte was sent: tries the next candidate server, holds the call or fails it.
    fn on_forward_unsent(&mut self, cx: &mut ServerContext<'_>, id: CallId, error: &str) -> Next {
        self.shared.on_error(id);
        let Some(elsewhere) = self.cancel_forward(cx, id) else { return Next::Wait };
        self.on_query_attempt_failed(cx, id, &elsewhere.to, error);
        match elsewhere.destination {
            Destination::Leader => Next::Hold,
            Destination::Any { rest } => self.forward_to_next(cx, id, rest),
            Destination::Node { no_path } => Next::refuse(ErrorKind::NoPathToNode, no_path),
            Destination::Region { mut rest, mut causes } => {
                causes.push(format!("{}: {error}", elsewhere.to));
                if let Some(next) = rest.pop() {
                    return self.forward_to(cx, id, next, Destination::Region { rest, causes });
                }
                let region = cx.calls.active(id).map(|active| active.fields.region.clone()).unwrap_or_default();
                Next::fail_in(Class::NotSent, region_unreachable(cx, &region, &causes, error))
            }
        }
    }

    /// Handles a call that was sent but failed: retries it if that is safe and within budget, and otherwise fails it.
    fn on_forward_failed(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        ended: ForwardFailure<'_>,
        error_kind: ErrorKind,
    ) -> Next {
        let now = cx.now;
        let most = cx.settings.max_query_time;
        let Some(hold) = cx.calls.active(id).map(|active| timeout_of(active, cx.settings)) else { return Next::Wait };
        self.shared.on_error(id);
        let Some(elsewhere) = self.cancel_forward(cx, id) else { return Next::Wait };
        if ended == ForwardFailure::Lost {
            self.on_query_left(cx, id, &elsewhere.to, Some("stream closed"));
        }
        let leader = self.servers.leader();
        // A leader that has kept a call waiting says this when it steps down, often before anybody else knows.
        let waits_for_lock = cx.calls.active(id).is_some_and(|active| active.lock_wait_deadline(most).is_some());
        let stepped_down = matches!(ended, ForwardFailure::Error(text, _) if says_first_hop_has_no_leader(text))
            && now.since(elsewhere.since) >= hold
            && (waits_for_lock || !cx.settings.is_relay());
        let leads_another = matches!(elsewhere.destination, Destination::Leader)
            && (stepped_down
                || cx.leader.leads_with_lease(now)
                || leader.is_some_and(|leader| *leader != elsewhere.to));
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let kind = kind_of(active, cx.settings, &self.servers);
        if ended == ForwardFailure::ReplyTooLarge {
            return reply_too_large(retry::after(ended, kind));
        }
        if let (ForwardFailure::Error(text, class), ErrorKind::OverBudget) = (ended, error_kind) {
            // The other server has counted its refusal. Only the refusal of its answer here has an unknown outcome.
            active.answered_remotely = class != Class::OutcomeUnknown;
            // The call has waited for memory already, so it is not repeated.
            let is_harmless = kind == Idempotency::Read || class.surely_not_applied();
            return if is_harmless { Next::refuse(error_kind, text) } else { Next::unknown(without_prefixes(text)) };
        }
        active.maybe_applied |= kind == Idempotency::Stamped && ended.leaves_unsure();
        if let ForwardFailure::Error(text, class) = ended
            && (class == Class::SessionExpired || (active.fields.stamp.is_none() && says_session_is_full(text)))
        {
            return self.stamps.on_refused(cx, id, text);
        }
        let stay = FailedAttempt {
            was_lost: ended == ForwardFailure::Lost,
            lasted: now.since(elsewhere.since),
            is_light: active.waits(),
            is_awaited: active.until.or_else(|| active.lock_wait_deadline(most)).is_some_and(|until| now < until),
            leads_another,
            leaderless_since: self.leaderless_since.filter(|_| active.needs_own_leader(cx.settings)),
        };
        // The other region, or the node's server, has already held the call.
        let was_held = matches!(elsewhere.destination, Destination::Region { .. } | Destination::Node { .. });
        let may_retry = if stay.was_lost { cx.settings.migrates() } else { !was_held };
        match retry::after(ended, kind) {
            RetryDecision::Again if may_retry => {
                if !active.retries.goes_on(now, hold, &stay) {
                    return Next::no_leader();
                }
                cx.outputs.metrics.count(Id::ForwardRetry);
                if ended == ForwardFailure::Lost {
                    cx.outputs.metrics.count(Id::PoolRetry);
                }
                match elsewhere.destination {
                    Destination::Any { rest } if stay.was_lost => self.forward_to_next(cx, id, rest),
                    // An immediate retry could hit the same server over and over.
                    Destination::Leader | Destination::Any { .. } | Destination::Node { .. } => Next::Hold,
                    Destination::Region { mut rest, mut causes } => {
                        causes.push(format!("{}: stream closed", elsewhere.to));
                        // The last server is tried again, over a fresh connection (R3.11).
                        match rest.pop().or(active.retries.may_repeat().then_some(elsewhere.to)) {
                            Some(next) => self.forward_to(cx, id, next, Destination::Region { rest, causes }),
                            None => Next::fail_in(Class::Broken, retry::told("stream closed")),
                        }
                    }
                }
            }
            RetryDecision::Unknown if matches!(elsewhere.destination, Destination::Node { .. }) => {
                Next::fail(retry::told("connection to the node's server ended before it answered"))
            }
            RetryDecision::Unknown => {
                cx.outputs.metrics.count(Id::OutcomeUnknown);
                let text = if active.abroad.is_some() { SITE_LOST_AFTER_SENT } else { LOST_AFTER_SENT };
                Next::fail_in(Class::OutcomeUnknown, text)
            }
            RetryDecision::Again | RetryDecision::Tell => match ended {
                ForwardFailure::Error(text, class) => {
                    active.answered_remotely = true;
                    Next::FailAs(retry::told(text), ErrorCode { class, kind: error_kind })
                }
                ForwardFailure::Lost => Next::fail_in(Class::Broken, retry::told("stream closed")),
                _ => Next::refuse(ErrorKind::TimedOut, retry::told(&format!("no answer in time: {}", elsewhere.to))),
            },
        }
    }

    /// Reroutes a forwarded call whose server is no longer the leader or no longer alive, or that is on a detour.
    ///
    /// Calls that are unsent or safe to repeat move at once. Any other write gets a short time for the old server to
    /// answer.
    pub(in crate::server) fn reroute_forward(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let is_on_detour = self.is_on_detour(cx, id);
        // A deposed leader that still runs resolves its writes within an election; a stopped one never answers.
        let timeout = (cx.settings.election_timeout * 2).max(MIN_DEPOSED_WAIT).min(cx.settings.hold_timeout);
        let awaits_election = !cx.settings.is_relay() && !cx.leader.known.is_self && self.servers.leader().is_none();
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        if is_on_detour {
            active.retries.start_anew();
            return self.recall_query(cx, id);
        }
        // Stale reads that were forwarded do not wait for the next leader.
        if awaits_election && active.needs_own_leader(cx.settings) {
            return Next::Wait;
        }
        let Some(elsewhere) = active.forwarded_mut() else { return Next::Wait };
        let stays = match elsewhere.destination {
            Destination::Leader => self.servers.leader() == Some(&elsewhere.to),
            Destination::Any { .. } => self.servers.is_alive(&elsewhere.to),
            Destination::Region { .. } | Destination::Node { .. } => true,
        };
        let (began, deadline, is_sent) = (elsewhere.since, elsewhere.deadline, self.outbound.is_sent(elsewhere.ticket));
        // The result of one call can reroute others whose results are still queued. Only its result shows whether such
        // a write was sent.
        let awaits_result = self.outbound.stage(elsewhere.ticket).is_none()
            && (active.stamp.is_some() || kind_of(active, cx.settings, &self.servers) == Idempotency::Write);
        if stays || awaits_result || (is_sent && !cx.settings.migrates()) {
            return Next::Wait;
        }
        if kind_of(active, cx.settings, &self.servers) != Idempotency::Write || !is_sent {
            active.maybe_applied |= active.stamp.is_some() && is_sent;
            match self.leaderless_since.filter(|_| active.needs_own_leader(cx.settings)) {
                None => active.retries.start_anew(),
                since if is_sent => active.retries.restart(cx.now, began, since),
                // The call has had no leader all along.
                Some(_) => _ = active.retries.wait(began),
            }
            if let Some(left) = self.cancel_forward(cx, id).filter(|_| is_sent) {
                self.on_query_left(cx, id, &left.to, Some("the server is down or no longer leads"));
            }
            cx.outputs.metrics.count(Id::ForwardRetry);
            return Next::Route;
        }
        cx.calls.set_forward_deadline(id, deadline.min(cx.now + timeout));
        Next::Wait
    }

    /// Repeats a call at Nomad's new leader, if it needs a leader and is safe to repeat. The server that has it may have
    /// passed it to a hung leader, and would wait for that one until its connection times out.
    pub(in crate::server) fn repeat_at_leader(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let (Some(leader), Some(active)) = (self.servers.leader().cloned(), cx.calls.active(id)) else {
            return Next::Wait;
        };
        let is_safe = kind_of(active, cx.settings, &self.servers) == Idempotency::Read && cx.settings.migrates();
        if !(active.needs_own_leader(cx.settings) && is_safe)
            || active.forwarded_mut().is_none_or(|call| call.to == leader)
        {
            return Next::Wait;
        }
        active.retries.start_anew();
        if let Some(left) = self.cancel_forward(cx, id) {
            self.on_query_left(cx, id, &left.to, Some("another server leads"));
        }
        cx.outputs.metrics.count(Id::ForwardRetry);
        self.forward_to(cx, id, leader, Destination::Any { rest: Vec::new() })
    }

    /// Cancels a forwarded blocking query and routes it again. Other calls are left alone.
    pub(in crate::server) fn recall_query(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let is_query = cx
            .calls
            .active(id)
            .is_some_and(|active| active.fields.min_query_index > 0 && active.forwarded_mut().is_some());
        let Some(left) = is_query.then(|| self.cancel_forward(cx, id)).flatten() else { return Next::Wait };
        self.on_query_left(cx, id, &left.to, None);
        Next::Route
    }

    /// Returns the calls that are being forwarded to an address that matches `is_meant`.
    pub(in crate::server) fn forwarded_to(&self, is_meant: impl Fn(&str) -> bool) -> Vec<CallId> {
        let calls = self.outbound.under_way().filter_map(|(purpose, to, _)| match purpose {
            Purpose::Call(id) if is_meant(to) => Some(*id),
            _ => None,
        });
        calls.collect()
    }
}

impl ActiveCall {
    /// Returns whether the call cannot be served without a leader in this server's region.
    pub(in crate::server) fn needs_own_leader(&self, settings: &Settings) -> bool {
        needs_leader(self.query.method.access, &self.fields) && self.is_for_own_region(settings)
    }

    pub(in crate::server) fn is_for_own_region(&self, settings: &Settings) -> bool {
        self.fields.region == settings.region || self.fields.region.is_empty()
    }

    /// Returns whether the call can take long only by waiting for a change or for a lock.
    fn waits(&self) -> bool {
        self.fields.min_query_index > 0 || self.query.method.weight == Weight::Light
    }

    /// Returns the deadline of the call's wait for a lock, if it asked to wait.
    pub(super) fn lock_wait_deadline(&self, most: Duration) -> Option<Instant> {
        let wait = u64::try_from(self.fields.wait_time).ok().filter(|wait| *wait > 0)?;
        Some(wait_deadline(self.since, Duration::from_nanos(wait), most))
    }
}

/// Classifies a call by whether it is safe to repeat.
fn kind_of(active: &ActiveCall, settings: &Settings, servers: &Servers) -> Idempotency {
    match &active.stamp {
        _ if is_repeatable(active.query.method) => Idempotency::Read,
        // Nomad has no sessions. Its agents repeat heartbeats and registrations themselves, only later.
        _ if active.query.method.heartbeat && servers.are_nomad => Idempotency::Read,
        Some(_) if settings.sends_again(active.query.body.len()) => Idempotency::Stamped,
        _ => Idempotency::Write,
    }
}

/// Returns whether calls of this method are safe to repeat.
pub(in crate::server) fn is_repeatable(method: &Method) -> bool {
    matches!(method.access, Access::Read | Access::LocalRegion | Access::Local) || method.row().repeatable
}
