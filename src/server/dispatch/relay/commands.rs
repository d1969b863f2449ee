//! Dispatch for relays only: the calls that a relay answers itself.

use crate::api::methods::RelayRequest;
use crate::api::outcome::{Effect, Outcome, Reply, ReplyResult};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::calls::parsing::SCANNED_BYTES_MAX;
use crate::server::context::{Next, context};
use crate::server::relay::authorization::{self, Verdict};
use crate::server::relay::calls::{self};
use crate::server::tables::calls::{Call, Origin, Phase};
use crate::server::tables::parked::Query;
use crate::wire::body::health::HealthResponse;
use crate::wire::body::query::GenericResponse;
use crate::wire::class::{ErrorKind, with_status};
use crate::wire::msgpack::Msg;

impl Server {
    /// Takes over a call if it is about this relay. Returns `None` for a call that is to be forwarded.
    pub(in crate::server::dispatch) fn intercept_relay_call(&mut self, now: Instant, id: CallId) -> Option<Next> {
        let active = self.calls.origin_and_active(id).filter(|(origin, _)| !matches!(origin, Origin::Command(_)))?.1;
        let request = active.query.method.row().at_relay?;
        // These calls are decoded on the event loop. None needs a large body, but a ping may be padded to test a link.
        if active.query.body.len() > SCANNED_BYTES_MAX {
            let text = with_status(400, format_args!("a command to a relay is limited to {SCANNED_BYTES_MAX} bytes"));
            return Some(if request == RelayRequest::Ping { Next::Run } else { Next::fail(text) });
        }
        let verdict = authorization::begin(context!(self, now), id, request);
        Some(verdict.map_or(Next::Wait, |verdict| self.on_verdict(now, id, verdict)))
    }

    /// Handles the servers' answer to a question about the token of the command `id`.
    pub(in crate::server::dispatch) fn on_command_checked(
        &mut self,
        now: Instant,
        (id, request): (CallId, &Call),
        answer: (&ReplyResult, ErrorKind),
    ) {
        let Phase::Active(request) = &request.phase else { return };
        if let Some(active) = self.calls.active(id) {
            // The server that has answered has counted the call.
            active.answered_remotely = request.answered_remotely;
        }
        let (asked, at_nomad) = (request.query.method, self.forwarding.fronts_nomad());
        if let Some(verdict) = authorization::on_answer(context!(self, now), (id, asked), answer, at_nomad) {
            let next = self.on_verdict(now, id, verdict);
            self.calls.resume(id, next);
        }
    }

    fn on_verdict(&mut self, now: Instant, id: CallId, Verdict { request, accessor, result }: Verdict) -> Next {
        let Some(query) = self.calls.active(id).map(|active| active.query.clone()) else { return Next::Wait };
        let result =
            result.and_then(|()| self.serve_relay_request(now, request, &query).map_err(|it| (ErrorKind::Other, it)));
        let error = result.as_ref().err().map_or("", |(_, text)| text);
        // The web UI and the `nomad` CLI read the configuration routinely, so that is audited only if it is refused.
        let is_routine = request == RelayRequest::AgentSelf && error.is_empty();
        if !is_routine && !matches!(request, RelayRequest::Ping | RelayRequest::Health) {
            audit::relay_command(context!(self, now), id, accessor, Some(error));
        }
        result.map_or_else(|(kind, text)| Next::refuse(kind, text), Next::Answer)
    }

    /// Carries out a request that has been allowed.
    fn serve_relay_request(&mut self, now: Instant, request: RelayRequest, query: &Query) -> Result<Reply, String> {
        let relay = self.relay.as_ref().ok_or("internal error")?;
        let with_effect = |effect| Ok(Reply { effects: vec![effect], ..Reply::default() });
        let body = match request {
            RelayRequest::Reload => return with_effect(Effect::Reload),
            RelayRequest::Drain => return with_effect(Effect::Drain),
            RelayRequest::Ping => return self.run_own_handler(now, query),
            RelayRequest::Health => {
                let reply = self.run_own_handler(now, query)?;
                let ReplyResult::Body(body) = &reply.result else { return Ok(reply) };
                let health = HealthResponse::from_bytes(body).map_err(|error| error.to_string())?;
                let relay = Some(calls::info(&self.settings, &self.forwarding));
                HealthResponse { relay, ..health }.to_shared()
            }
            RelayRequest::AgentSelf => {
                calls::agent_self(&self.settings, &self.forwarding, relay.server_rules.has_acls()).to_shared()
            }
            RelayRequest::Connections => self.conns.list_conns().to_shared(),
            RelayRequest::Table => {
                calls::table(&self.forwarding, &relay.node_sessions, &self.streams, &self.conns).to_shared()
            }
            RelayRequest::Leave => {
                let server = calls::server_to_leave(&query.body, &self.forwarding.servers)?;
                self.leave(now, &server);
                GenericResponse::default().to_shared()
            }
        };
        Ok(Reply::of(ReplyResult::Body(body)))
    }

    /// Runs the ordinary handler of a method that reports on this process and needs no token.
    fn run_own_handler(&mut self, now: Instant, query: &Query) -> Result<Reply, String> {
        match self.run_light(now, None, query, true) {
            Outcome::Reply(reply) => Ok(reply),
            _ => Err("internal error".to_owned()),
        }
    }
}
