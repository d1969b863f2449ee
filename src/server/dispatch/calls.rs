//! Drives a call from its arrival to its reply.
//!
//! A call enters at `on_call` or `on_http`, and a large one is parsed first (`parsing.rs`). `route_call` decides which
//! server serves it, `run_call` runs its handler, and `on_outcome` acts on the handler's result. A write continues in
//! `on_resolved` once its entry is applied, and `calls/ending.rs` sends the reply. Each step returns a [`Next`], and
//! `advance_call` takes these steps until the call waits. The event that ends the wait queues the next step.

mod audit_gate;
mod effects;
mod ending;
mod handler_ctx;

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::api::outcome::{Effect, Finish, Outcome, Reply, ReplyResult};
use crate::api::{self, Access, cost, replay};
use crate::base::id::{CallId, ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::{Answer, RpcCall};
use crate::consensus::Resolution;
use crate::server::Server;
use crate::server::calls::accounting;
use crate::server::calls::audit::{self, gate::Waiter};
use crate::server::calls::handlers::{self, is_heavy};
use crate::server::calls::http::HttpWork;
use crate::server::calls::jobs::JobPurpose;
use crate::server::calls::key_fetches;
use crate::server::calls::parsing::SCANNED_BYTES_MAX;
use crate::server::calls::proposing;
use crate::server::calls::reloads;
use crate::server::calls::reply;
use crate::server::calls::sessions;
use crate::server::conns::StreamUse;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::{Next, context};
use crate::server::forwarding::{SessionOpenResult, early_effects, is_on_loopback};
use crate::server::io::work::AppliedWrite;
use crate::server::lookups;
use crate::server::report::top;
use crate::server::tables::calls::{CALLS_A_STEP, Origin, Step, Written};
use crate::server::tables::parked::Query;
use crate::server::tasks;
use crate::server::usage::Usage;
use crate::server::waiting::holding;
use crate::state::secret::commands::has_secret;
use crate::state::session::results::StoredResult;
use crate::wire::class::ErrorKind;
use crate::wire::class::server::NOT_REPEATED;
use crate::wire::entry::Command;
use crate::wire::http::HttpRequest;
use crate::wire::methods::{self};
use crate::wire::raft::disk::Shortage;

impl Server {
    /// Adds an incoming RPC to the table of calls and routes it.
    pub(super) fn on_call(&mut self, now: Instant, conn: ConnId, mut call: RpcCall) {
        if !self.forwarding.admit_site_call(context!(self, now), conn, &mut call) {
            return;
        }
        if let Some(enrolled) = &mut self.enrolled
            && !enrolled.guard_enrolment(context!(self, now), conn, &call)
        {
            return;
        }
        let mut foreign = || self.relay.as_mut()?.discovery.foreign_method(&call.method, &call.body);
        let method = match api::method(&call.method).or_else(|unknown| foreign().ok_or(unknown)) {
            Ok(method) => method,
            Err(unknown) => {
                self.outputs.metrics.count(Id::RpcRequestError);
                if let Some(caller) = self.conns.caller_of(conn) {
                    let usage = Usage::call(call.body.len(), unknown.0.len());
                    self.outputs.usage.add_by_address(now, caller.peer.ip(), "(unknown)", usage);
                }
                self.conns.with(now, conn, |now, c| {
                    c.reply(now, call.stream, call.seq, &call.method, Answer::LastError(&unknown.0));
                });
                return;
            }
        };
        let Some(mut caller) = self.conns.caller_of(conn) else { return };
        let origin = Origin::Rpc { conn, stream: call.stream, seq: call.seq };
        if method.row().agentless {
            let noted = call.body.get(..SCANNED_BYTES_MAX).unwrap_or(&call.body);
            let mut links = self.peers.inbound_links().into_iter();
            let is_linked =
                links.any(|link| self.conns.caller_of(link).is_some_and(|it| it.peer.ip() == caller.peer.ip()));
            let is_local = is_on_loopback(context!(self, now), &caller, is_linked, noted);
            Arc::make_mut(&mut caller).provenance.is_on_loopback = Some(is_local);
        }
        let (body, large) = match call.body.len() {
            ..=SCANNED_BYTES_MAX => (call.body.into(), None),
            _ => {
                let Some(claim) = self.budget.claim_unparsed(context!(self, now), conn, caller.peer.ip(), &call) else {
                    return;
                };
                (Arc::default(), Some((call.body, claim)))
            }
        };
        let peer = caller.peer;
        let id = handlers::begin(context!(self, now), origin, method, body, call.base, caller);
        if method.is(methods::KvBatch)
            && let Some(batch) = self.calls.active(id)
        {
            batch.has_trusted_ports = batch.query.caller.peer != peer;
        }
        self.conns.set_busy(conn, call.stream, Some(StreamUse::Call(id)));
        match large {
            Some((body, claim)) => {
                self.calls.set_claim(id, Some(claim));
                self.parse_rpc(id, body.into());
            }
            None => self.admit_call(now, id),
        }
    }

    /// Routes a new call, unless it exceeds the memory budget or its address's quota.
    pub(super) fn admit_call(&mut self, now: Instant, id: CallId) {
        let Some(Query { method, body, .. }) = self.calls.active(id).map(|active| &active.query) else { return };
        let (registers, bytes) = (method.heartbeat && method.row().registers, body.len());
        if !self.budget.charge_call(context!(self, now), id, bytes) {
            return;
        }
        if registers && let Some(why) = self.quotas.refuse_new_node(context!(self, now), id) {
            accounting::over_quota(context!(self, now), id, &why);
            return self.calls.fail(id, why);
        }
        self.calls.resume(id, Next::Route);
    }

    /// Handles an HTTP request, which is answered at once or becomes a call or a stream.
    pub(super) fn on_http(&mut self, now: Instant, conn: ConnId, request: HttpRequest, lacks_body: bool) {
        if !request.body.is_empty()
            && !lacks_body
            && let Some(StreamUse::Call(id)) = self.conns.busy(conn, StreamId(0))
        {
            return self.on_http_body(now, id, request);
        }
        self.http.info.has_node = self.settings.relay.as_ref().is_some_and(|relay| relay.node.is_some());
        self.http.info.fronts_nomad = self.forwarding.fronts_nomad();
        self.refresh_consul_node(&request);
        let state = self.current_state.load();
        match self.stream_context(now).1.on_http(conn, request, lacks_body, &state) {
            None => {}
            Some(HttpWork::Metrics(scrape)) => self.scrape(now, conn, scrape),
            Some(HttpWork::Body) => self.demand_body(now, conn),
            Some(HttpWork::Call { method, body, view, unparsed, for_agent, bytes }) => {
                let Some(caller) = self.conns.caller_of(conn) else { return };
                let id =
                    handlers::begin(context!(self, now), Origin::Http { conn, view }, method, body.into(), 0, caller);
                self.conns.set_busy(conn, StreamId(0), Some(StreamUse::Call(id)));
                if let Some(active) = self.calls.active(id) {
                    (active.unparsed, active.lacks_body) = (unparsed, lacks_body);
                }
                if !self.budget.charge_call(context!(self, now), id, bytes) {
                    return;
                }
                if let Some(request) = for_agent.filter(|_| self.relay.is_some()) {
                    return self.call_agent(now, id, *request);
                }
                self.watch_lookup(now, id, lookups::END_AFTER);
                self.calls.resume(id, Next::Route);
            }
            Some(HttpWork::Stream(call)) => self.with_streams(now, |streams, cx| streams.begin_http(cx, conn, call)),
        }
    }

    /// Takes the steps of a call until it waits or has ended.
    pub(super) fn advance_call(&mut self, now: Instant, id: CallId, mut next: Next) {
        loop {
            next = match next {
                Next::Wait => return,
                Next::Route => self.route_call(now, id),
                Next::RouteAfter(effects) => {
                    self.effects_for(now, id, effects);
                    Next::Route
                }
                Next::Run => self.run_call(now, id),
                Next::Hold => {
                    let known = self.forwarding.known_leader(context!(self, now));
                    holding::hold(context!(self, now), id, known)
                }
                Next::Answer(reply) if reply.effects.contains(&Effect::Reload) => {
                    self.effects_for(now, id, reply.effects);
                    return self.reloads.await_reload(context!(self, now), id);
                }
                Next::Answer(reply) if matches!(reply.effects[..], [Effect::ReportUsage]) => {
                    self.top_calls.begin(context!(self, now), &mut self.forwarding, id)
                }
                Next::Answer(mut reply) => {
                    if self.relay.is_some() {
                        top::add_relay_rows(context!(self, now), id, &mut reply);
                    }
                    let code = reply.code();
                    self.effects_for(now, id, reply.effects);
                    self.answer(now, id, None, (&reply.result, code))
                }
                Next::Repeat(answered) => return self.answer_again(now, id, answered),
                Next::Fail(text, code) => {
                    self.forwarding.on_query_failed(context!(self, now), id, &text);
                    reply::own_error(context!(self, now), id, text, code)
                }
                Next::FailAs(text, code) => self.answer(now, id, None, (&ReplyResult::Error(text), code)),
            };
        }
    }

    /// Decides which server serves a call, and forwards it if that is another.
    fn route_call(&mut self, now: Instant, id: CallId) -> Next {
        if let Some(next) = self.intercept_unparsed(now, id) {
            return next;
        }
        if let Some(next) = self.forwarding.resolve_site_name(context!(self, now), id) {
            return next;
        }
        if let Some(text) = self.forwarding.check_region(context!(self, now), id) {
            return Next::refuse(ErrorKind::NoPathToRegion, text);
        }
        if self.relay.is_some()
            && let Some(next) = self.intercept_relay_call(now, id)
        {
            return next;
        }
        if let Some(active) = self.calls.active(id) {
            self.health.outages.on_call(now, id, active, &self.settings.region);
        }
        let next = self.forwarding.route_call(context!(self, now), id);
        if matches!(next, Next::Wait) {
            let effects = early_effects(context!(self, now), id);
            self.effects_for(now, id, effects);
        }
        next
    }

    /// Runs a call's handler: now if its work is small, and otherwise on the pool.
    fn run_call(&mut self, now: Instant, id: CallId) -> Next {
        if let Some(next) = self.intercept_unparsed(now, id) {
            return next;
        }
        let (seen, decided_at) = (self.notified_index, self.current_state.load().api_index().0);
        self.calls.enter(id, Step::Running { seen });
        let Some(active) = self.calls.active(id) else { return Next::Wait };
        active.decided_at = decided_at;
        let (query, last_run) = (active.query.clone(), active.last_run);
        let has_other_voters = self.peers.has_other_voters();
        if let Some(next) = sessions::before_run(context!(self, now), &mut self.forwarding.stamps, id, has_other_voters)
        {
            return next;
        }
        if query.method.is(methods::KvBatch) && self.calls.active(id).is_some_and(|batch| batch.is_resent()) {
            return self.on_outcome(now, id, Outcome::Reply(Reply::of(ReplyResult::Error(NOT_REPEATED.to_owned()))));
        }
        if self.settings.enforces_audit && audit::must_announce(context!(self, now), id) {
            self.await_audit(now, Waiter::Call(id));
            return Next::Wait;
        }
        let heavy = is_heavy(&self.current_state, &query);
        if heavy
            && query.method.access != Access::Write
            && let Some(park) = self.calls.active(id).and_then(|active| self.parking.park_like_twin(active))
        {
            return self.park(now, id, park);
        }
        if matches!(query.method.access, Access::Read | Access::AnyServer) && !last_run {
            self.outputs.metrics.count(Id::RpcQuery);
        }

        if heavy {
            self.run_heavy(now, query, last_run, JobPurpose::Call(id));
            return Next::Wait;
        }
        let outcome = self.run_light(now, Some(id), &query, last_run);
        self.on_outcome(now, id, outcome)
    }

    /// Answers a write that has already been applied with its original result.
    fn answer_again(&mut self, now: Instant, id: CallId, answered: Arc<StoredResult>) {
        let Some(active) = self.calls.active(id) else { return };
        active.is_replayed = true;
        // The leader that proposed the write may have died before it audited it.
        let (result, finish) = replay::result_and_finish(&answered);
        let ids = finish.filter(|_| !result.is_refusal()).as_ref().map(api::audit::written_ids).unwrap_or_default();
        (active.written, active.written_ids) = (Some(Written::of(answered.index, &result)), ids);
        let query = active.query.clone();
        self.outputs.metrics.count(Id::SessionRepeats);
        // The body is hashed, and the handler may have to run again.
        let is_small = !is_heavy(&self.current_state, &query) && cost::is_small_result(&answered.result);
        self.reply_to_write(now, id, AppliedWrite::repeated(query, answered), is_small)
    }

    /// Acts on a handler's outcome: starts the wait or write that the handler asked for, or returns its reply.
    pub(super) fn on_outcome(&mut self, now: Instant, id: CallId, outcome: Outcome) -> Next {
        match outcome {
            Outcome::Reply(reply)
                if self.calls.active(id).is_some_and(|active| sessions::must_take_number(active, &reply)) =>
            {
                if let (ErrorKind::OverQuota, ReplyResult::Error(text)) = (reply.kind, &reply.result) {
                    accounting::over_quota(context!(self, now), id, text);
                }
                self.effects_for(now, id, reply.effects);
                if let Some(text) = self.space.refusal_from(Shortage::Exhausted) {
                    return Next::refuse(ErrorKind::Overloaded, text);
                }
                proposing::propose(context!(self, now), id, Command::Noop, Finish::Decided(reply.result));
                Next::Wait
            }
            Outcome::Reply(reply) => self.forwarding.on_reply(context!(self, now), id, reply),
            Outcome::Park(park) => self.park(now, id, park),
            // The entry would follow the conversion in the log, and still have its secret.
            Outcome::Propose { command, .. } if self.tasks.conversion.is_in_flight && has_secret(&command) => {
                Next::Hold
            }
            Outcome::Propose { command, finish } => self.propose_write(now, id, command, finish, None),
            Outcome::ProposeFromReserve(write) => {
                self.propose_write(now, id, write.command, write.finish, Some(&write.claims))
            }
            Outcome::ToNode(to_node) => self.forwarding.call_node(context!(self, now), id, &to_node),
            Outcome::Queue(queue) => {
                self.lock_queue.queue(context!(self, now), id, queue);
                Next::Wait
            }
            Outcome::MakeKey { replaces_recovery_key, finish } => self.make_key(now, id, replaces_recovery_key, finish),
            Outcome::FailOver(plan) => self.forwarding.fail_over(context!(self, now), id, *plan),
            Outcome::FetchKeys(wait) => self.key_fetches.await_keys(context!(self, now), id, wait),
            Outcome::Cluster { change, reply } => self.peers.change_cluster(context!(self, now), id, change, *reply),
        }
    }

    /// Passes the resolution of a proposal to the call or the internal task that proposed it.
    pub(super) fn on_resolved(&mut self, now: Instant, id: CallId, resolution: Resolution) {
        self.lock_queue.on_settled(id);
        if matches!(resolution, Resolution::NotLeader | Resolution::Unknown) {
            self.lock_queue.order.await_again(now, id);
        }
        self.writes.on_resolved(now, id, matches!(resolution, Resolution::Applied { .. }));
        // An entry that is too large is the caller's fault.
        if let Resolution::Rejected(kind, _) = resolution
            && kind != ErrorKind::EntryTooLarge
            && !self.writes.is_own(id)
            && let Some(active) = self.calls.active(id)
        {
            self.health.outages.on_refusal(now, active);
        }
        match self.writes.settle(id) {
            None => match proposing::settle(context!(self, now), &mut self.forwarding, id, resolution) {
                ControlFlow::Continue((finish, resolved)) => {
                    let is_small = cost::is_small_finish(&finish, &resolved);
                    self.reply_to_write(now, id, AppliedWrite::first(finish, resolved), is_small);
                }
                ControlFlow::Break(next) => self.calls.resume(id, next),
            },
            Some(OwnProposal::Task(purpose)) => self.drive_tasks(now, tasks::Input::Settled(purpose, &resolution)),
            Some(OwnProposal::InitialToken) => self.on_initial_token(now, &resolution),
            Some(OwnProposal::NewKey) => self.keys.on_settled(resolution),
            Some(OwnProposal::Restore(id)) => self.restores.on_settled(id, resolution, &self.current_state.load()),
            Some(OwnProposal::ServerWritten) => self.peers.on_server_written(),
            Some(OwnProposal::Member) => self.peers.on_change_resolved(context!(self, now), id, resolution),
            Some(OwnProposal::OwnSession(key)) => {
                self.on_session_open_result(now, SessionOpenResult::settled(key, resolution))
            }
            Some(OwnProposal::StreamRead(_) | OwnProposal::Other) => {}
        }
    }

    /// Fails a proposal that the consensus thread did not accept in time (R1.81).
    pub(super) fn on_not_enqueued(&mut self, now: Instant, id: CallId) {
        let text = "timed out enqueuing operation";
        if self.writes.is_own(id) {
            self.on_resolved(now, id, Resolution::Rejected(ErrorKind::Overloaded, text.to_owned()));
        } else {
            self.lock_queue.on_settled(id);
            self.writes.on_resolved(now, id, false);
            self.calls.resume(id, Next::refuse(ErrorKind::Overloaded, text));
        }
    }

    /// Ends the waits of the calls whose deadlines have passed.
    pub(super) fn on_calls_due(&mut self, now: Instant) {
        let (read_until, cx) = (self.stalls.read_until(now), context!(self, now));
        for _ in 0..CALLS_A_STEP {
            let Some(id) = cx.calls.pop_due(read_until) else { break };
            // R1.89: a timeout is not an error. The query runs a last time, on the current leader.
            self.parking.unpark(cx, id);
            let next = match cx.calls.active(id).map(|active| active.step()) {
                Some(Step::Forwarded(_)) => self.forwarding.on_forward_timeout(cx, id),
                Some(Step::AtNode { .. }) => self.forwarding.on_node_due(cx, id),
                Some(Step::FetchingKeys { .. }) => key_fetches::end_wait(cx.calls, id),
                Some(Step::Reloading { .. }) => Next::fail(reloads::overdue()),
                Some(Step::ChangingMembership { .. }) => Next::fail(super::relay::membership::NOT_ADMITTED),
                Some(Step::Queued { .. }) => {
                    self.lock_queue.run_turn(cx, id, true);
                    Next::Wait
                }
                Some(_) => Next::Route,
                None => Next::Wait,
            };
            cx.calls.resume(id, next);
        }
    }
}
