//! Dispatch for node agents only: the calls with which programs register services.

use crate::agent::registrar::{CallStep, Source};
use crate::api::outcome::{Reply, ReplyResult};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::context::{Next, context};
use crate::server::tables::calls::Step;
use crate::wire::body::catalog::CatalogResponse;
use crate::wire::body::registration::{AGENT_SERVICE, AgentServiceRequest, ServiceRights};
use crate::wire::class::OUTCOME_UNKNOWN;
use crate::wire::msgpack::{Bytes, Msg};

impl Server {
    /// Passes a new HTTP call to the node agent, if it is for that. Returns `false` for any other.
    pub(super) fn intercept_registration(&mut self, now: Instant, id: CallId) -> bool {
        let active = self.calls.active(id).filter(|active| active.query.method.name == AGENT_SERVICE);
        let Some((active, relay)) = active.zip(self.relay.as_mut()) else { return false };
        let is_loopback = active.query.caller.peer.ip().to_canonical().is_loopback();
        let source = Source { is_loopback, has_acls: relay.server_rules.has_acls() };
        match AgentServiceRequest::from_bytes(&active.query.body) {
            Ok(request) => relay.agent.registrar.on_call(now, id, request, source),
            Err(error) => self.answer_error(now, id, &error.to_string()),
        }
        self.with_agent(now, |agent, cx, links| agent.advance_registrar(cx, links));
        true
    }

    /// Takes over an answer if it has the permissions that the agent has asked for. An error goes to the caller.
    pub(super) fn intercept_service_rights(&mut self, now: Instant, id: CallId, result: &ReplyResult) -> bool {
        let Some(relay) = self.relay.as_mut().filter(|relay| relay.agent.registrar.is_asking(id)) else { return false };
        let ReplyResult::Body(body) = result else {
            relay.agent.registrar.forget(id);
            return false;
        };
        relay.agent.registrar.on_rights(id, ServiceRights::from_bytes(body).unwrap_or_default());
        self.calls.enter(id, Step::Running { seen: 0 });
        self.with_agent(now, |agent, cx, links| agent.advance_registrar(cx, links));
        true
    }

    /// Drops a call of the agent whose caller is gone, and audits it if it may still take effect.
    pub(super) fn abandon_registration(&mut self, now: Instant, id: CallId) {
        let accessor = self.relay.as_mut().and_then(|relay| relay.agent.registrar.forget(id));
        if let Some(accessor) = accessor.filter(|_| self.settings.audit) {
            audit::relay_command(context!(self, now), id, accessor, OUTCOME_UNKNOWN);
        }
    }

    /// Takes the steps that the agent has decided on.
    pub(super) fn advance_registrations(&mut self, now: Instant) {
        while let Some((id, step)) = self.relay.as_mut().and_then(|relay| relay.agent.registrar.poll_step()) {
            self.forwarding.cancel_forward(context!(self, now), id);
            let Some(active) = self.calls.active(id) else { continue };
            let next = match step {
                CallStep::Ask(question) => {
                    active.query.body = question.to_shared();
                    active.retries.start_anew();
                    Next::Route
                }
                CallStep::Answer(result, accessor) => {
                    // A server has at most reported the permissions, so a refusal is counted and logged here.
                    active.answered_remotely &= result.is_ok();
                    if let Some(accessor) = accessor.filter(|_| self.settings.audit) {
                        let error = result.as_ref().err().map_or("", String::as_str);
                        audit::relay_command(context!(self, now), id, accessor, error);
                    }
                    let body =
                        result.map(|json| CatalogResponse { json: Bytes(json), ..Default::default() }.to_shared());
                    Next::Answer(Reply::of(body.map_or_else(ReplyResult::Error, ReplyResult::Body)))
                }
            };
            self.advance_call(now, id, next);
        }
    }
}
