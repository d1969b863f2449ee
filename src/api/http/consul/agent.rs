//! Consul's routes for the services and checks of this machine, which its agent answers.

use serde_json::Value;

use crate::api::http::Plan;
use crate::api::http::reply::{json_bytes_reply, refusal, text_reply};
use crate::api::http::routes::PlanResult;
use crate::api::service::agent_call::{AgentCall, AgentRequest, Read};
use crate::base::service::{CheckStatus, NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use crate::wire::body::query::QueryOptions;
use crate::wire::http::HttpReply;
use crate::wire::methods::{self};

use super::{ConsulRendering, ConsulRequest, check, registration, token_in};

const NO_AGENT: &str = "services are registered at the node agent of their machine, and this process is none; start one \
    with: holdfastd --set role=relay --set relay.servers=SERVER:4647 --set node.enabled=true \
    --set listen.consul=127.0.0.1:4650, or try: holdfastd --dev --agent";

impl ConsulRequest<'_> {
    /// Plans a request under `agent`.
    pub(super) fn agent(&self, rest: &str) -> PlanResult {
        let mut parts = rest.splitn(3, '/');
        let [kind, verb, id] = [(); 3].map(|()| parts.next().unwrap_or_default());
        match (kind, verb, id) {
            ("services", "", "") => return self.agent_list(Read::Services),
            ("checks", "", "") => return self.agent_list(Read::Checks),
            ("leave", "", "") => return self.leave(),
            ("token", "default" | "acl_token", "") => return self.set_default_token(),
            ("token", "agent" | "acl_agent_token" | "replication" | "acl_replication_token", "") => {
                return self.only("PUT").map(|()| Plan::Reply(text_reply(200, "holdfast needs no such token")));
            }
            ("join", address, "") => return self.join(address),
            ("force-leave", node, "") => return self.force_leave(node),
            ("health", "service", _) => return self.agent_health(id),
            ("maintenance" | "reload", "", "") | ("service" | "check", "register", "") => {}
            ("service", "maintenance" | "deregister", _) => {}
            ("service", ..) => return self.agent_service(rest.strip_prefix("service/").unwrap_or_default()),
            ("check", "deregister" | "pass" | "warn" | "fail" | "update", _) => {}
            _ => return Err(self.not_served()),
        }
        self.only("PUT")?;
        if !self.info.has_node {
            return Err(refusal(501, NO_AGENT));
        }
        let change = |call, id: &str| self.call_agent(self.agent_request(call, id), ConsulRendering::Agent);
        let body = &self.request.body;
        match (kind, verb) {
            ("service", "register") => {
                let new = Box::new(registration::parse(body, registration::service)?);
                let id = new.id.clone();
                change(AgentCall::Register(new, self.switch("replace-existing-checks")?), &id)
            }
            ("check", "register") => {
                let (id, check) = registration::parse(body, check::lone)?;
                change(AgentCall::AddChecks(vec![check]), &id)
            }
            ("reload", _) => self.call_about_agent(AgentCall::Reload),
            _ if id.is_empty() && kind != "maintenance" => Err(refusal(400, &format!("Missing {kind} ID"))),
            ("maintenance", _) | (_, "maintenance") => {
                self.query.non_empty("enable").ok_or_else(|| refusal(400, "Missing value for enable"))?;
                change(AgentCall::Maintain(self.switch("enable")?.then(|| self.query.text("reason"))), id)
            }
            ("service", _) => change(AgentCall::Deregister, id),
            (_, "deregister") if id == NODE_MAINTENANCE => change(AgentCall::Maintain(None), ""),
            (_, "deregister") => match id.strip_prefix(SERVICE_MAINTENANCE).filter(|id| !id.is_empty()) {
                Some(owner) => change(AgentCall::Maintain(None), owner),
                None => change(AgentCall::RemoveCheck, id),
            },
            _ => {
                let (status, output) = match verb {
                    "update" => registration::parse(body, check::update)?,
                    "pass" => (CheckStatus::Passing, self.query.text("note")),
                    "warn" => (CheckStatus::Warning, self.query.text("note")),
                    _ => (CheckStatus::Critical, self.query.text("note")),
                };
                change(AgentCall::SetCheck(status, output), id)
            }
        }
    }

    fn agent_list(&self, read: Read) -> PlanResult {
        if !self.info.has_node {
            return self.constant("{}".to_owned());
        }
        self.only("GET")?;
        let mut request = self.agent_request(AgentCall::Read(read), "");
        request.query.filter = self.query.text("filter");
        self.call_agent(request, ConsulRendering::Agent)
    }

    fn agent_service(&self, id: &str) -> PlanResult {
        self.agent_read(Read::Service(self.query.text("hash")), id, ConsulRendering::AgentService)
    }

    fn agent_health(&self, rest: &str) -> PlanResult {
        let (read, wanted) = match rest.split_once('/') {
            Some(("name", name)) => (Read::HealthByName, name),
            Some(("id", id)) => (Read::HealthById, id),
            _ => return Err(self.not_served()),
        };
        let accepts_text = self.request.header("accept").is_some_and(|kinds| kinds.starts_with("text/plain"));
        let is_text = self.query.non_empty("format").map_or(accepts_text, |format| format == "text");
        self.agent_read(read, wanted, ConsulRendering::AgentHealth { is_text })
    }

    /// Plans a read of the instances with one ID or name.
    fn agent_read(&self, read: Read, wanted: &str, kind: ConsulRendering) -> PlanResult {
        self.only("GET")?;
        match wanted {
            "" => Err(refusal(400, "Missing service ID or name")),
            _ if !self.info.has_node => Err(refusal(404, NO_AGENT)),
            _ => {
                let wait = if let Read::Service(_) = read { self.query.wait()? } else { 0 };
                let mut request = self.agent_request(AgentCall::Read(read), wanted);
                request.query.max_query_time = wait;
                self.call_agent(request, kind)
            }
        }
    }

    pub(super) fn agent_request(&self, call: AgentCall, id: &str) -> AgentRequest {
        let (region, auth_token) = (self.info.region.to_string(), self.token());
        let is_token_lent = !auth_token.is_empty() && token_in(self.request, &self.query).is_empty();
        let query = QueryOptions { region, auth_token, allow_stale: true, ..QueryOptions::default() };
        AgentRequest { call, id: id.to_owned(), is_token_lent, query }
    }

    pub(super) fn call_agent(&self, request: AgentRequest, kind: ConsulRendering) -> PlanResult {
        let mut plan = self.call(methods::AgentService, &request.question(), kind)?;
        if let Plan::Call { for_agent, .. } = &mut plan {
            *for_agent = Some(Box::new(request));
        }
        Ok(plan)
    }
}

/// Renders the health of one instance or of a list, with the HTTP status that stands for the worst.
pub(super) fn health_reply(json: Vec<u8>, is_text: bool, pretty: bool) -> HttpReply {
    let value: Value = serde_json::from_slice(&json).unwrap_or_default();
    let rows = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
    let has = |word: &str| rows.iter().any(|row| row.get("AggregatedStatus").is_some_and(|status| status == word));
    let worst = [("maintenance", 503), ("critical", 503), ("warning", 429)].into_iter().find(|(word, _)| has(word));
    let is_unknown = rows.iter().all(|row| row.get("Service").is_none_or(Value::is_null));
    let (word, status) = if is_unknown { ("not found", 404) } else { worst.unwrap_or(("passing", 200)) };
    if is_text { text_reply(status, word) } else { json_bytes_reply(status, json, pretty) }
}
