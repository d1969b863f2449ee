//! Ends calls. All calls leave the server's tables in the same way, and a call's [`Origin`] decides the rest.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::api::http::{ConsulRendering, Rendering};
use crate::api::outcome::ReplyResult;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::budget::replies::SharedReply;
use crate::server::calls::http::{Scrape, Scraper};
use crate::server::calls::jobs::JobOwner;
use crate::server::calls::{accounting, audit, reply};
use crate::server::context::{Next, context};
use crate::server::tables::calls::{Call, Origin, Phase};
use crate::server::tables::parked::Query;
use crate::wire::body::registration::ServicePermissions;
use crate::wire::class::ErrorCode;
use crate::wire::msgpack::Msg;
use crate::wire::patch::text_at;

/// The result with which a call ends.
type Answer<'a> = (&'a ReplyResult, ErrorCode);

impl Server {
    /// Ends a call and sends its reply, or returns the step that the call must take instead. `parked` is the query of a
    /// parked call, which does not store its own.
    pub(in crate::server::dispatch) fn answer(
        &mut self,
        now: Instant,
        id: CallId,
        parked: Option<&Query>,
        answer: Answer<'_>,
    ) -> Next {
        if let Some(next) = self.forwarding.on_site_answer(context!(self, now), id, answer) {
            return next;
        }
        if let Some(next) = self.ask_origin(now, id, answer) {
            return next;
        }
        let shared = match self.budget.claim_reply(context!(self, now), id, parked, answer.0) {
            ControlFlow::Continue(shared) => shared,
            ControlFlow::Break(next) => return next,
        };
        let Some(call) = self.remove_call(now, id) else { return Next::Wait };
        if let Some(request) = call.request() {
            self.abandon(now, request);
        }
        self.deliver_to_origin(now, (id, &call), parked, answer, shared);
        Next::Wait
    }

    /// Drops a call whose caller is gone (R1.97), and the question that was asked for it.
    pub(in crate::server::dispatch) fn abandon(&mut self, now: Instant, id: CallId) {
        let mut next = Some(id);
        while let Some(id) = next {
            self.on_origin_gone(now, id);
            next = self.remove_call(now, id).and_then(|call| call.request());
        }
    }

    /// Takes a call out of the table of calls, and out of whatever it has waited for.
    fn remove_call(&mut self, now: Instant, id: CallId) -> Option<Call> {
        self.lock_queue.leave_queue(context!(self, now), id);
        let call = self.calls.remove(id)?;
        self.forwarding.on_call_ended(context!(self, now), id, &call);
        Some(call)
    }

    /// Shows an answer to the call's origin, which may want another step instead.
    fn ask_origin(&mut self, now: Instant, id: CallId, answer: Answer<'_>) -> Option<Next> {
        match self.calls.get(id)?.origin {
            Origin::Http { .. } | Origin::Dns => {
                self.lookups.on_answer(context!(self, now), &mut self.forwarding, id, answer)
            }
            Origin::Rpc { .. } | Origin::Agent(_) | Origin::Command(_) | Origin::Batch => None,
        }
    }

    fn deliver_to_origin(
        &mut self,
        now: Instant,
        (id, call): (CallId, &Call),
        parked: Option<&Query>,
        answer: Answer<'_>,
        shared: Option<Arc<SharedReply>>,
    ) {
        let (result, code) = answer;
        // The calls that a batch or a command's question stands for are counted instead.
        if let (Phase::Active(active), false) = (&call.phase, matches!(call.origin, Origin::Batch | Origin::Command(_)))
        {
            self.health.outages.on_answer(now, active, &self.settings.region, answer);
        }
        match call.origin {
            Origin::Rpc { .. } => reply::deliver(context!(self, now), call, parked, answer, shared.as_ref()),
            Origin::Http { conn, view } => {
                reply::deliver(context!(self, now), call, parked, answer, None);
                if let Rendering::Consul(ConsulRendering::Metrics { prometheus }) = view.kind
                    && let ReplyResult::Body(body) = result
                    && ServicePermissions::from_bytes(body).is_ok_and(|permissions| permissions.reads_agent)
                {
                    let query = if let Phase::Active(active) = &call.phase { Some(&active.query) } else { parked };
                    let token = query.and_then(|query| text_at(&query.body, &["AuthToken"])).unwrap_or_default();
                    let scraper = Scraper { token: token.to_owned(), is_local: call.caller().peer.ip().is_loopback() };
                    let scrape = Scrape { prometheus, pretty: view.pretty, gzip: view.gzip, is_counted: true, scraper };
                    return self.scrape(now, conn, scrape);
                }
                if let Rendering::Consul(ConsulRendering::Logout) = view.kind
                    && let (ReplyResult::Body(_), Phase::Active(active)) = (result, &call.phase)
                {
                    let token = text_at(&active.query.body, &["AuthToken"]).unwrap_or_default();
                    self.with_agent(now, |agent, cx, links| agent.on_logout(cx, links, token));
                }
                if let Some(shared) = shared {
                    return self.respond_shared(now, conn, shared);
                }
                let is_watched = !matches!(&call.phase, Phase::Active(active) if active.fields.min_query_index == 0);
                let warning = self.space.warning();
                self.stream_context(now).1.http_answer(conn, view, answer, is_watched, &warning);
            }
            Origin::Dns => {
                reply::deliver(context!(self, now), call, parked, answer, None);
                self.on_dns_read(now, id, result, code.kind);
            }
            Origin::Agent(asker) => self.on_service_permissions(now, (asker, call), answer),
            Origin::Command(command) => self.on_command_checked(now, (command, call), (result, code.kind)),
            Origin::Batch => self.forwarding.merged.on_ended(context!(self, now), (id, call), answer),
        }
    }

    /// Records that nobody waits for a call any more, and ends what its origin has begun for it.
    fn on_origin_gone(&mut self, now: Instant, id: CallId) {
        let Some(origin) = self.calls.get(id).map(|call| call.origin) else { return };
        if let Some(active) = self.calls.active(id) {
            self.health.outages.on_abandoned(now, active, &self.settings.region);
        }
        audit::abandoned(context!(self, now), id);
        match origin {
            Origin::Http { .. } => {
                self.lookups.forget(id);
                self.abandon_registration(now, id);
            }
            Origin::Dns => self.lookups.forget(id),
            Origin::Rpc { .. } | Origin::Agent(_) | Origin::Command(_) | Origin::Batch => {}
        }
        self.jobs.abandon(JobOwner::Call(id));
        let group = match self.calls.get(id) {
            Some(Call { phase: Phase::Parked { place, .. }, .. }) => Some(place.group),
            _ => None,
        };
        self.parking.unpark(context!(self, now), id);
        if let Some(group) = group.filter(|group| self.parking.parked.close_if_deserted(*group)) {
            self.jobs.abandon(JobOwner::Group(group));
        }
        accounting::abandoned(context!(self, now), id);
    }
}
