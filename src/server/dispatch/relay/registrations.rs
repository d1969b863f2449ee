//! Dispatch for node agents only: the calls with which programs register services.
//!
//! The agent is the handler of these calls. It asks a server for the caller's permissions with a call of its own.

use std::time::Duration;

use serde_json::json;

use crate::agent::changes::{CallStep, Peer};
use crate::api::outcome::{Reply, ReplyResult};
use crate::api::service::agent_call::{AgentCall, AgentRequest, Read::Service};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::calls::jobs::JobPurpose;
use crate::server::context::{Next, context};
use crate::server::io::Work;
use crate::server::lookups::is_outage;
use crate::server::tables::calls::{Call, Origin, Phase, Step};
use crate::server::tables::parked::Query;
use crate::wire::body::catalog::CatalogResponse;
use crate::wire::body::registration::{PermissionQuery, ServicePermissions};
use crate::wire::class::ErrorCode;
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::patch::text_at;

impl Server {
    /// Passes a new call to the node agent.
    pub(in crate::server::dispatch) fn call_agent(&mut self, now: Instant, id: CallId, mut request: AgentRequest) {
        use AgentCall::*;
        let conn = self.calls.get(id).and_then(|call| call.origin.conn());
        let is_in_local_network = conn.is_some_and(|conn| self.conns.is_in_local_network(conn));
        let Some((active, relay)) = self.calls.active(id).zip(self.relay.as_mut()) else { return };
        let from = active.query.caller.peer.ip().to_canonical();
        let (is_loopback, is_own) =
            (from.is_loopback(), is_in_local_network && relay.agent.node_address() == Some(from));
        let (is_open, has_acls) = (is_in_local_network && self.settings.is_open, relay.server_rules.has_acls());
        // Until the servers have told their rules, they may have ACLs.
        let is_loopback = is_loopback || (is_open && relay.server_rules.lacks_acls());
        let peer = Peer { is_local: is_loopback || is_in_local_network, is_loopback, is_open, has_acls };
        let has_token = !request.query.auth_token.is_empty() && !request.is_token_lent;
        if let Read(Service(_)) = request.call {
            let requested = Duration::from_nanos(u64::try_from(request.query.max_query_time).unwrap_or(0));
            let wait = if self.shutdown.is_draining() { Duration::ZERO } else { self.settings.query_time(requested) };
            request.query.max_query_time = i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX);
        }
        match request.call {
            Register(..) | Deregister | Maintain(_) | AddChecks(_) | RemoveCheck | SetCheck(..) | Read(_) => {
                relay.agent.changes.on_call(now, id, request, peer);
                self.with_agent(now, |agent, cx, links| agent.advance_changes(cx, links));
            }
            Reload if is_loopback || is_own || !has_token => {
                self.reloads.reload_services(context!(self, now), id, is_loopback || is_own);
            }
            ReadMetrics if relay.server_rules.lacks_acls() => {
                self.answer_with(id, &ServicePermissions { reads_agent: true, ..ServicePermissions::default() });
            }
            Reload | ReadMetrics | ReadSelf(_) => {
                let question = active.for_agent.insert(Box::new(request)).question();
                self.ask_about_caller(now, id, question);
            }
            Join(_) | Leave | SetToken(_) | SetRecoveryToken(_) => {
                active.for_agent = Some(Box::new(request.clone()));
                self.on_membership_call(now, id, &request);
            }
        }
    }

    /// Asks a server for the permissions of the caller of `id`.
    pub(super) fn ask_about_caller(&mut self, now: Instant, id: CallId, mut question: PermissionQuery) {
        let Some(active) = self.calls.active(id) else { return };
        question.denies_by_default = self.settings.is_open && !self.settings.allows_by_default();
        let (query, fields) = (Query { body: question.to_shared(), ..active.query.clone() }, active.fields.clone());
        self.calls.ask(now, Origin::Agent(id), query, fields);
    }

    fn answer_with(&mut self, id: CallId, reply: &impl Msg) {
        self.calls.resume(id, Next::Answer(Reply::of(ReplyResult::Body(reply.to_shared()))));
    }

    /// Handles the answer to the agent's question about the caller of `id`. An error goes to that caller, unless the
    /// agent can do without the servers.
    pub(in crate::server::dispatch) fn on_service_permissions(
        &mut self,
        now: Instant,
        (id, request): (CallId, &Call),
        (result, code): (&ReplyResult, ErrorCode),
    ) {
        let Some((active, relay)) = self.calls.active(id).zip(self.relay.as_mut()) else { return };
        // The server that has answered has counted the call.
        active.answered_remotely = matches!(&request.phase, Phase::Active(asked) if asked.answered_remotely);
        let denied = |_| ServicePermissions { has_acls: true, ..ServicePermissions::default() };
        let verdict = match result {
            ReplyResult::Body(body) => Ok(ServicePermissions::from_bytes(body).unwrap_or_else(denied)),
            ReplyResult::Error(text) | ReplyResult::BadArguments(text) => Err(text),
        };
        match (active.for_agent.as_mut().map(|request| &mut request.call), verdict) {
            (Some(AgentCall::ReadSelf(json)), verdict) => {
                if !verdict.is_ok_and(|permissions| permissions.reads_agent || permissions.reads_node) {
                    json["Meta"] = json!({});
                }
                let json = Bytes(json.to_string().into_bytes());
                return self.answer_with(id, &CatalogResponse { json, ..Default::default() });
            }
            (Some(AgentCall::Reload), Ok(it)) => {
                return self.reloads.reload_services(context!(self, now), id, it.has_acls && it.writes_agent);
            }
            (Some(AgentCall::ReadMetrics), Ok(permissions)) => return self.answer_with(id, &permissions),
            (
                Some(AgentCall::Join(_) | AgentCall::Leave | AgentCall::SetToken(_) | AgentCall::SetRecoveryToken(_)),
                Ok(permissions),
            ) => {
                return self.on_membership_permissions(now, id, &permissions);
            }
            (_, Ok(permissions)) => relay.agent.changes.on_permissions(id, permissions),
            (None, Err(_)) if !relay.agent.changes.needs_permissions(now, id, !is_outage(code)) => {}
            (_, Err(text)) => {
                relay.agent.changes.forget(id);
                return self.calls.resume(id, Next::FailAs(text.clone(), code));
            }
        }
        self.with_agent(now, |agent, cx, links| agent.advance_changes(cx, links));
    }

    /// Drops a call of the agent whose caller is gone, and audits it if it may still take effect.
    pub(in crate::server::dispatch) fn abandon_registration(&mut self, now: Instant, id: CallId) {
        let accessor = self.relay.as_mut().and_then(|relay| relay.agent.changes.forget(id));
        if let Some(accessor) = accessor.filter(|_| self.settings.audit) {
            audit::relay_command(context!(self, now), id, accessor, None);
        }
    }

    /// Takes a step that the agent has decided on.
    pub(in crate::server::dispatch) fn on_agent_step(&mut self, now: Instant, id: CallId, step: CallStep) {
        let Some(active) = self.calls.active(id) else { return };
        match step {
            CallStep::Ask(question) => self.ask_about_caller(now, id, *question),
            CallStep::Answer(result, accessor) => {
                // A server has at most reported the permissions, so a refusal is counted and logged here.
                active.answered_remotely &= result.is_ok();
                let Query { body, caller, .. } = active.query.clone();
                if let Some(accessor) = accessor.filter(|_| self.settings.audit) {
                    let error = result.as_ref().err().map_or("", String::as_str);
                    audit::relay_command(context!(self, now), id, accessor, Some(error));
                }
                let filter = text_at(&body, &["Filter"]).unwrap_or_default().trim();
                match result {
                    Ok(json) if !filter.is_empty() => {
                        self.calls.enter(id, Step::Running { seen: 0 });
                        let work = Work::Filter { json: json.into(), filter: filter.into() };
                        self.submit_job(work, caller, JobPurpose::Call(id));
                    }
                    Ok(json) => self.answer_with(id, &CatalogResponse { json: Bytes(json), ..Default::default() }),
                    Err(text) => self.calls.resume(id, Next::Answer(Reply::of(ReplyResult::Error(text)))),
                }
            }
        }
    }
}
