//! Dispatch for node agents only: Consul's `agent/join`, `agent/leave` and `agent/token/`.
//!
//! The agent decides who may make these calls, and passes them on to the server in its process, if there is one. A call is
//! answered once the table of servers shows its effect.

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::outcome::{Reply, ReplyResult};
use crate::api::service::agent_call::{AgentCall, AgentRequest};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::OutboundResult;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::context::{Next, context};
use crate::server::forwarding::Purpose;
use crate::server::io::{Output, ServerOrder};
use crate::server::relay::authorization::ANONYMOUS;
use crate::server::tables::calls::Step;
use crate::wire::body::catalog::CatalogResponse;
use crate::wire::body::registration::{ServicePermissions, token_digest};
use crate::wire::body::status::ServersResponse;
use crate::wire::class::with_status;
use crate::wire::msgpack::Msg;

/// Time for which the server at the address of a join may take to answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Time limit of a whole call. A departure has a shorter one of its own.
const CALL_LIMIT: Duration = Duration::from_secs(10);

/// The error of a join that has reached [`CALL_LIMIT`].
pub(in crate::server::dispatch) const NOT_ADMITTED: &str = "the server answers, but has not admitted this process \
    yet; the logs have the reason, and a server that was removed while it ran must be restarted";
const NOT_FOR_ENROLLED: &str = "only \"holdfastd agent\" joins by this call; a machine joins a cluster from \"holdfast \
                                init\" with \"holdfast join\", and any other through its configuration";
const NEEDS_TOKEN: &str = "Permission denied: this call needs a token of its own that may write the agent";
const NEEDS_RECOVERY_TOKEN: &str =
    "Permission denied: no server can check a token yet, so this call needs that of acl.tokens.agent_recovery";
const NEEDS_PLACE: &str = "Permission denied: without ACLs, this call is taken only over loopback";

impl Server {
    /// Begins a join, a departure or a change of the default token.
    pub(super) fn on_membership_call(&mut self, now: Instant, id: CallId, request: &AgentRequest) {
        let (Some(relay), like) = (&self.relay, &self.settings.like_consul) else { return };
        if matches!(request.call, AgentCall::Join(_)) && !like.is_consul_agent {
            return self.end_membership_call(now, id, Err(with_status(403, NOT_FOR_ENROLLED)));
        }
        let token = &request.query.auth_token;
        let recovery = self.reloads.recovery_token.as_ref().map_or(&self.settings.given.recovery.0, |set| &set.0);
        if !recovery.is_empty() && !request.is_token_lent && token_digest(token) == token_digest(recovery) {
            let all = ServicePermissions { has_acls: true, writes_agent: true, ..ServicePermissions::default() };
            let permissions = ServicePermissions { accessor: "agent_recovery".into(), ..all };
            return self.on_membership_permissions(now, id, &permissions);
        }
        // Until a server has told its rules, the process's own settings say whether there are ACLs, as in Consul.
        let rules = &relay.server_rules;
        if rules.lacks_acls() || (like.is_consul_agent && !rules.has_acls() && !like.expects_acls) {
            return self.on_membership_permissions(now, id, &ServicePermissions::default());
        }
        if like.expects_acls && self.forwarding.servers.neighbours().is_empty() {
            return self.end_membership_call(now, id, Err(with_status(403, NEEDS_RECOVERY_TOKEN)));
        }
        self.ask_about_caller(now, id, request.question());
    }

    /// Carries out such a call if its caller's permissions allow that.
    pub(super) fn on_membership_permissions(&mut self, now: Instant, id: CallId, permissions: &ServicePermissions) {
        let conn = self.calls.get(id).and_then(|call| call.origin.conn());
        let is_near = self.settings.is_open && conn.is_some_and(|it| self.conns.is_in_local_network(it));
        let Some((active, relay)) = self.calls.active(id).zip(self.relay.as_mut()) else { return };
        let Some(request) = active.for_agent.clone() else { return };
        active.accessor.clone_from(&permissions.accessor);
        let refusal = match permissions.has_acls {
            true => (!permissions.writes_agent || request.is_token_lent || permissions.accessor == ANONYMOUS)
                .then_some(NEEDS_TOKEN),
            false => (!is_near && !active.query.caller.peer.ip().to_canonical().is_loopback()).then_some(NEEDS_PLACE),
        };
        if let Some(text) = refusal {
            return self.end_membership_call(now, id, Err(with_status(403, text)));
        }
        match request.call {
            AgentCall::SetToken(_) | AgentCall::SetRecoveryToken(_) if !permissions.has_acls => {
                return self.end_membership_call(now, id, Err(with_status(400, "ACL support disabled")));
            }
            AgentCall::SetToken(orders) => return self.reloads.set_tokens(context!(self, now), id, orders),
            AgentCall::SetRecoveryToken(token) => {
                self.reloads.recovery_token = Some(token);
                return self.end_membership_call(now, id, Ok(()));
            }
            _ => {}
        }
        self.calls.enter(id, Step::ChangingMembership { deadline: now + CALL_LIMIT });
        if let AgentCall::Join(address) = request.call {
            let (query, limit) = (relay.discovery.first_query(&self.settings), Deadline::at(now + ANSWER_LIMIT));
            self.forwarding.call(context!(self, now), &address.into(), Purpose::Join(id), query, Some(limit));
        } else if self.shutdown.is_stopping() && !self.shutdown.is_handing_over() {
            self.end_membership_call(now, id, Err("the agent is stopping already".to_owned()));
        } else {
            relay.leave_calls.retain(|other| self.calls.get(*other).is_some());
            relay.leave_calls.push(id);
            relay.discovery.forget_joined_cluster(context!(self, now));
            self.outputs.output(Output::Leave);
        }
    }

    /// Handles the answer of the server that a join names.
    pub(in crate::server::dispatch) fn on_join_answer(
        &mut self,
        now: Instant,
        id: CallId,
        to: &Arc<str>,
        how: OutboundResult,
    ) {
        let Some(relay) = &mut self.relay else { return };
        let table = how.answer().map_err(|refusal| format!("no server answers there: {}", refusal.text));
        let table = table.and_then(|body| ServersResponse::from_bytes(&body).map_err(|error| error.to_string()));
        let objection = |table| relay.discovery.objection_to_join(table, &self.settings, &self.forwarding.servers);
        let table = match table.as_ref().map_err(String::clone).and_then(|it| objection(it).map_or(Ok(it), Err)) {
            Ok(table) => table.clone(),
            Err(why) => return self.end_membership_call(now, id, Err(format!("Failed to join {to}: {why}"))),
        };
        if self.settings.own_server.is_none() {
            relay.discovery.join(now, (to, &table), &self.settings);
        } else {
            self.outputs.output(Output::ToOwnServer(ServerOrder::Join(to.to_string())));
            if relay.discovery.are_both_unformed(&table) {
                return self.end_membership_call(now, id, Ok(()));
            }
        }
        relay.join_calls.push((id, table));
        self.answer_joins(now);
    }

    /// Answers the joins whose cluster the relay follows by now.
    pub(super) fn answer_joins(&mut self, now: Instant) {
        let Some(relay) = &mut self.relay else { return };
        relay.join_calls.retain(|(id, _)| self.calls.get(*id).is_some());
        if self.forwarding.is_own_server_outside(&self.settings) {
            return;
        }
        let done: Vec<_> = relay.join_calls.extract_if(.., |(_, table)| relay.discovery.follows(table)).collect();
        done.into_iter().for_each(|(id, _)| self.end_membership_call(now, id, Ok(())));
    }

    /// Removes the agent's node, and has the server in this process give up its vote unless it is the only one.
    pub(in crate::server::dispatch) fn begin_departure(&mut self, now: Instant) {
        self.outputs.log(Level::Info, "leaving the cluster".to_owned());
        self.with_agent(now, |agent, cx, links| agent.leave(cx, links));
        if self.settings.own_server.is_some() && self.forwarding.servers.neighbours().len() > 1 {
            self.outputs.output(Output::ToOwnServer(ServerOrder::Leave));
        }
    }

    /// Whether the server in this process is a member, and another server runs that could remove it.
    fn awaits_own_server(&self) -> bool {
        let (Some((own, _)), servers) = (&self.settings.own_server, &self.forwarding.servers) else { return false };
        servers.alive().any(|other| **other != **own) && !self.forwarding.is_own_server_outside(&self.settings)
    }

    /// Whether a departure has nothing left to wait for.
    pub(in crate::server::dispatch) fn has_departed(&self) -> bool {
        self.relay.as_ref().is_some_and(|relay| !relay.agent.is_active()) && !self.awaits_own_server()
    }

    /// Reports what a departure has not achieved, and answers the calls that have asked for it.
    pub(in crate::server::dispatch) fn end_departure(&mut self, now: Instant) {
        let keeps_vote = self.awaits_own_server();
        let Some(relay) = &mut self.relay else { return };
        let result = match (keeps_vote, relay.agent.has_left()) {
            (true, _) => Err("the server stops, but keeps its vote: the others have not removed it in time"),
            (_, false) => Err("the agent stops, but its node stays: no leader has removed it in time"),
            _ => Ok(()),
        };
        for id in std::mem::take(&mut relay.leave_calls) {
            self.end_membership_call(now, id, result.map_err(str::to_owned));
        }
        result.unwrap_or_else(|text| self.outputs.log(Level::Warn, text.to_owned()));
        self.with_agent(now, |agent, cx, links| agent.end_departure(cx, links));
    }

    fn end_membership_call(&mut self, now: Instant, id: CallId, result: Result<(), String>) {
        let Some(accessor) = self.calls.active(id).map(|active| std::mem::take(&mut active.accessor)) else { return };
        audit::relay_command(context!(self, now), id, accessor, Some(result.as_ref().err().map_or("", String::as_str)));
        let done = |()| ReplyResult::Body(CatalogResponse::default().to_shared());
        self.calls.resume(id, Next::Answer(Reply::of(result.map_or_else(ReplyResult::Error, done))));
    }
}
