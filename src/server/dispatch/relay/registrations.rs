//! Dispatch for node agents only: the calls with which programs register services.
//!
//! The agent is the handler of these calls. It asks a server for the caller's permissions with a call of its own.

use std::time::Duration;

use serde_json::{Value, json};

use crate::agent::changes::{CallStep, Peer};
use crate::api::outcome::{Reply, ReplyResult};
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
use crate::wire::body::registration::{AgentServiceRequest, ServicePermissions, action};
use crate::wire::class::{ErrorCode, OUTCOME_UNKNOWN};
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::patch::text_at;

impl Server {
    /// Passes a new call to the node agent, which its method names as the handler.
    pub(in crate::server::dispatch) fn call_agent(&mut self, now: Instant, id: CallId) {
        let conn = self.calls.get(id).and_then(|call| call.origin.conn());
        let is_in_local_network = conn.is_some_and(|conn| self.conns.is_in_local_network(conn));
        let Some((active, relay)) = self.calls.active(id).zip(self.relay.as_mut()) else { return };
        let from = active.query.caller.peer.ip().to_canonical();
        let (is_loopback, is_own) =
            (from.is_loopback(), is_in_local_network && relay.agent.node_address() == Some(from));
        let (is_open, has_acls) =
            (is_in_local_network && self.settings.like_consul.is_open, relay.server_rules.has_acls());
        // Until the servers have told their rules, they may have ACLs.
        let is_loopback = is_loopback || (is_open && relay.server_rules.lacks_acls());
        let peer = Peer { is_local: is_loopback || is_in_local_network, is_loopback, is_open, has_acls };
        match AgentServiceRequest::from_bytes(&active.query.body) {
            Ok(request) if action::ON_AGENT.contains(&&*request.action) => {
                return self.on_membership_call(now, id, request);
            }
            Ok(request) if request.action == action::RELOAD => {
                let has_token = !request.query.auth_token.is_empty() && !request.is_token_lent;
                if is_loopback || is_own || !has_token {
                    return self.reloads.reload_services(context!(self, now), id, is_loopback || is_own);
                }
                return self.on_agent_step(now, id, CallStep::Ask(Box::new(request)));
            }
            Ok(request) if request.action == action::READ_METRICS && relay.server_rules.lacks_acls() => {
                let permissions = ServicePermissions { reads_agent: true, ..ServicePermissions::default() };
                return self.calls.resume(id, Next::Answer(Reply::of(ReplyResult::Body(permissions.to_shared()))));
            }
            Ok(request) if request.action == action::READ_METRICS => {
                return self.on_agent_step(now, id, CallStep::Ask(Box::new(request)));
            }
            Ok(request) if request.action == action::READ_SELF => {
                let (action, note) = (action::READ_METRICS.to_owned(), String::new());
                let noted = AgentServiceRequest { action, note, ..request };
                return self.on_agent_step(now, id, CallStep::Ask(Box::new(noted)));
            }
            Ok(mut request) => {
                if request.action == action::READ_SERVICE {
                    let requested = Duration::from_nanos(u64::try_from(request.query.max_query_time).unwrap_or(0));
                    let wait =
                        if self.shutdown.is_draining() { Duration::ZERO } else { self.settings.query_time(requested) };
                    request.query.max_query_time = i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX);
                }
                relay.agent.changes.on_call(now, id, request, peer);
            }
            Err(error) => self.calls.fail(id, error.to_string()),
        }
        self.with_agent(now, |agent, cx, links| agent.advance_changes(cx, links));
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
        let asked = text_at(&active.query.body, &["Op"]).unwrap_or_default();
        if asked == action::READ_SELF {
            let permissions =
                if let ReplyResult::Body(body) = result { ServicePermissions::from_bytes(body).ok() } else { None };
            let mut json: Value =
                serde_json::from_str(text_at(&active.query.body, &["Note"]).unwrap_or_default()).unwrap_or_default();
            if !permissions.is_some_and(|permissions| permissions.reads_agent || permissions.reads_node) {
                json["Meta"] = json!({});
            }
            let body = CatalogResponse { json: Bytes(json.to_string().into_bytes()), ..Default::default() };
            return self.calls.resume(id, Next::Answer(Reply::of(ReplyResult::Body(body.to_shared()))));
        }
        let (is_reload, is_scrape) = (asked == action::RELOAD, asked == action::READ_METRICS);
        let is_membership = action::ON_AGENT.contains(&asked);
        let body = match result {
            ReplyResult::Body(body) if is_membership => {
                let denied = |_| ServicePermissions { has_acls: true, ..ServicePermissions::default() };
                return self.on_membership_permissions(
                    now,
                    id,
                    &ServicePermissions::from_bytes(body).unwrap_or_else(denied),
                );
            }
            ReplyResult::Body(body) if is_reload => {
                let is_allowed = ServicePermissions::from_bytes(body).is_ok_and(|it| it.has_acls && it.writes_agent);
                return self.reloads.reload_services(context!(self, now), id, is_allowed);
            }
            ReplyResult::Body(body) if is_scrape => {
                return self.calls.resume(id, Next::Answer(Reply::of(ReplyResult::Body(body.clone()))));
            }
            ReplyResult::Body(body) => body,
            ReplyResult::Error(text) | ReplyResult::BadArguments(text) => {
                let is_refused = !is_outage(code);
                if !is_reload
                    && !is_scrape
                    && !is_membership
                    && !relay.agent.changes.needs_permissions(now, id, is_refused)
                {
                    return self.with_agent(now, |agent, cx, links| agent.advance_changes(cx, links));
                }
                relay.agent.changes.forget(id);
                return self.calls.resume(id, Next::FailAs(text.clone(), code));
            }
        };
        relay.agent.changes.on_permissions(id, ServicePermissions::from_bytes(body).unwrap_or_default());
        self.with_agent(now, |agent, cx, links| agent.advance_changes(cx, links));
    }

    /// Drops a call of the agent whose caller is gone, and audits it if it may still take effect.
    pub(in crate::server::dispatch) fn abandon_registration(&mut self, now: Instant, id: CallId) {
        let accessor = self.relay.as_mut().and_then(|relay| relay.agent.changes.forget(id));
        if let Some(accessor) = accessor.filter(|_| self.settings.audit) {
            audit::relay_command(context!(self, now), id, accessor, OUTCOME_UNKNOWN);
        }
    }

    /// Takes a step that the agent has decided on.
    pub(in crate::server::dispatch) fn on_agent_step(&mut self, now: Instant, id: CallId, step: CallStep) {
        let Some(active) = self.calls.active(id) else { return };
        match step {
            CallStep::Ask(mut request) => {
                let like = &self.settings.like_consul;
                request.denies_by_default = like.is_open && !like.allows_by_default;
                let query = Query { body: request.to_shared(), ..active.query.clone() };
                let fields = active.fields.clone();
                self.calls.ask(now, Origin::Agent(id), query, fields);
            }
            CallStep::Answer(result, accessor) => {
                // A server has at most reported the permissions, so a refusal is counted and logged here.
                active.answered_remotely &= result.is_ok();
                let Query { body, caller, .. } = active.query.clone();
                if let Some(accessor) = accessor.filter(|_| self.settings.audit) {
                    let error = result.as_ref().err().map_or("", String::as_str);
                    audit::relay_command(context!(self, now), id, accessor, error);
                }
                let text = |name| text_at(&body, &[name]).unwrap_or_default();
                let filter = text("Filter").trim();
                let result = match result {
                    Ok(json)
                        if !filter.is_empty() && matches!(text("Op"), action::LIST_SERVICES | action::LIST_CHECKS) =>
                    {
                        self.calls.enter(id, Step::Running { seen: 0 });
                        let work = Work::Filter { json: json.into(), filter: filter.into() };
                        return self.submit_job(work, caller, JobPurpose::Call(id));
                    }
                    result => result,
                };
                let body = result.map(|json| CatalogResponse { json: Bytes(json), ..Default::default() }.to_shared());
                let reply = Reply::of(body.map_or_else(ReplyResult::Error, ReplyResult::Body));
                self.calls.resume(id, Next::Answer(reply));
            }
        }
    }
}
