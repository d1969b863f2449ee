//! Drives a large request from its arrival until it can be routed: checks its token, and has the handler pool parse it.

use crate::base::id::{CallId, StreamId};
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::jobs::JobPurpose;
use crate::server::calls::parsing;
use crate::server::context::{Next, context};
use crate::server::io::Work;
use crate::server::io::work::{LargeRequest, ParsedRequest};
use crate::server::tables::calls::{Call, Origin, Step};
use crate::wire::http::{HttpReply, HttpRequest};

impl Server {
    /// Submits the body of an RPC to the handler pool.
    pub(super) fn parse_rpc(&mut self, id: CallId, body: Vec<u8>) {
        let Some(query) = self.calls.active(id).map(|active| active.query.clone()) else { return };
        let request = LargeRequest::rpc(query.method, body, query.base, self.settings.audit);
        self.submit_job(Work::Parse(request.clone()), query.caller, JobPurpose::Parse(id, Some(request)));
    }

    /// Takes over a call whose HTTP body has not been parsed. Returns `None` for any other call.
    pub(super) fn intercept_unparsed(&mut self, now: Instant, id: CallId) -> Option<Next> {
        self.calls.active(id)?.unparsed.as_ref()?;
        let known = self.forwarding.known_leader(context!(self, now));
        // A follower that lags cannot catch up in time, so it leaves the token to the leader, as a relay does.
        let leader_index = self.peers.leader_beat(context!(self, now)).map_or(0, |beat| beat.applied);
        let lags = leader_index > self.notified_index;
        if !lags && let Some(next) = parsing::check_token(context!(self, now), id, known) {
            return Some(next);
        }
        self.parse_http(now, id);
        Some(Next::Wait)
    }

    /// Continues a call that began at the head of its request, now that the body has arrived.
    pub(super) fn on_http_body(&mut self, now: Instant, id: CallId, request: HttpRequest) {
        let Some(active) = self.calls.active(id) else { return };
        active.restart_clock(now);
        active.lacks_body = false;
        let bytes = active.unparsed.insert(Box::new(request)).body.len();
        self.calls.set_claim(id, None);
        if self.budget.charge_call(context!(self, now), id, bytes) {
            self.parse_http(now, id);
        }
    }

    fn parse_http(&mut self, now: Instant, id: CallId) {
        self.calls.enter(id, Step::Running { seen: 0 });
        let Some(&Call { origin: Origin::Http { conn, .. }, .. }) = self.calls.get(id) else { return };
        let Some(active) = self.calls.active(id) else { return };
        if active.lacks_body {
            return self.demand_body(now, conn);
        }
        let (Some(request), caller) = (active.unparsed.take(), active.query.caller.clone()) else { return };
        self.conns.fill_http_info(conn, &mut self.http.info);
        let info = self.http.info.clone();
        let work = Work::Parse(LargeRequest::http(*request, info, self.settings.audit));
        self.submit_job(work, caller, JobPurpose::Parse(id, None));
    }

    /// Continues a call whose request has been parsed, unless its caller is gone.
    pub(super) fn on_parsed(&mut self, now: Instant, id: CallId, mut parsed: ParsedRequest) {
        if self.calls.active(id).is_none() {
            return;
        }
        let for_agent = parsed.for_agent.take();
        match (parsing::adopt(context!(self, now), id, parsed), for_agent) {
            (Ok(()), Some(request)) => self.call_agent(now, id, *request),
            (Ok(()), None) => self.admit_call(now, id),
            (Err(text), _) => self.calls.fail(id, text),
        }
    }

    /// Ends a call whose HTTP request is malformed, with the response that says so.
    pub(super) fn on_malformed(&mut self, now: Instant, id: CallId, reply: &HttpReply) {
        let Some(Call { origin: Origin::Http { conn, .. }, .. }) = self.calls.remove(id) else { return };
        self.conns.set_busy(conn, StreamId(0), None);
        self.stream_context(now).1.count_without_call(conn, 0, reply);
        self.stream_context(now).1.send_dated(conn, reply);
    }
}
