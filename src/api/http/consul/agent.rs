//! Consul's routes for the services and checks of this machine, which its agent answers.

use serde_json::Value;

use crate::api::http::Plan;
use crate::api::http::reply::{json_bytes_reply, refusal, text_reply};
use crate::api::http::routes::PlanResult;
use crate::base::service::{CheckStatus, NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::registration::{AgentServiceRequest, action};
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
        let action = match (kind, verb, id) {
            ("services", "", "") => return self.agent_list(action::LIST_SERVICES),
            ("checks", "", "") => return self.agent_list(action::LIST_CHECKS),
            ("leave", "", "") => return self.leave(),
            ("token", "default" | "acl_token", "") => return self.set_default_token(),
            ("token", "agent" | "acl_agent_token" | "replication" | "acl_replication_token", "") => {
                return self.only("PUT").map(|()| Plan::Reply(text_reply(200, "holdfast needs no such token")));
            }
            ("join", address, "") => return self.join(address),
            ("force-leave", node, "") => return self.force_leave(node),
            ("health", "service", _) => return self.agent_health(id),
            ("maintenance", "", "") | ("service", "maintenance", _) => action::MAINTAIN,
            ("reload", "", "") => action::RELOAD,
            ("service", "register", "") => action::REGISTER,
            ("service", "deregister", _) => action::DEREGISTER,
            ("service", ..) => return self.agent_service(rest.strip_prefix("service/").unwrap_or_default()),
            ("check", "register", "") => action::ADD_CHECK,
            ("check", "deregister", _) => action::REMOVE_CHECK,
            ("check", "pass" | "warn" | "fail" | "update", _) => action::SET_CHECK,
            _ => return Err(self.not_served()),
        };
        self.only("PUT")?;
        if !self.info.has_node {
            return Err(refusal(501, NO_AGENT));
        }
        let mut call = self.agent_request(action, id);
        let body = &self.request.body;
        match action {
            action::REGISTER => {
                call.registration = registration::parse(body, registration::service)?;
                (call.id, call.is_on) = (call.registration.id.clone(), self.switch("replace-existing-checks")?);
            }
            action::ADD_CHECK => {
                let (id, check) = registration::parse(body, check::lone)?;
                (call.id, call.registration.checks) = (id, vec![check]);
            }
            action::RELOAD => self.info.agent.node_name().clone_into(&mut call.id),
            _ if id.is_empty() && kind != "maintenance" => return Err(refusal(400, &format!("Missing {kind} ID"))),
            action::MAINTAIN if self.query.non_empty("enable").is_none() => {
                return Err(refusal(400, "Missing value for enable"));
            }
            action::MAINTAIN => (call.is_on, call.note) = (self.switch("enable")?, self.query.text("reason")),
            action::REMOVE_CHECK => {
                let of_service = id.strip_prefix(SERVICE_MAINTENANCE).filter(|id| !id.is_empty());
                if let Some(owner) = of_service.or((id == NODE_MAINTENANCE).then_some("")) {
                    call = self.agent_request(action::MAINTAIN, owner);
                }
            }
            action::SET_CHECK => {
                let (status, output) = match verb {
                    "update" => registration::parse(body, check::update)?,
                    "pass" => (CheckStatus::Passing, self.query.text("note")),
                    "warn" => (CheckStatus::Warning, self.query.text("note")),
                    _ => (CheckStatus::Critical, self.query.text("note")),
                };
                (call.status, call.note) = (status.as_str().to_owned(), output);
            }
            _ => {}
        }
        self.call(methods::AgentService, &call, ConsulRendering::Agent)
    }

    fn agent_list(&self, action: &str) -> PlanResult {
        if !self.info.has_node {
            return self.constant("{}".to_owned());
        }
        self.only("GET")?;
        let mut call = self.agent_request(action, "");
        call.query.filter = self.query.text("filter");
        self.call(methods::AgentService, &call, ConsulRendering::Agent)
    }

    fn agent_service(&self, id: &str) -> PlanResult {
        self.agent_read(action::READ_SERVICE, id, ConsulRendering::AgentService)
    }

    fn agent_health(&self, rest: &str) -> PlanResult {
        let (action, wanted) = match rest.split_once('/') {
            Some(("name", name)) => (action::HEALTH_BY_NAME, name),
            Some(("id", id)) => (action::HEALTH_BY_ID, id),
            _ => return Err(self.not_served()),
        };
        let accepts_text = self.request.header("accept").is_some_and(|kinds| kinds.starts_with("text/plain"));
        let is_text = self.query.non_empty("format").map_or(accepts_text, |format| format == "text");
        self.agent_read(action, wanted, ConsulRendering::AgentHealth { is_text })
    }

    /// Plans a read of the instances with one ID or name.
    fn agent_read(&self, action: &str, wanted: &str, kind: ConsulRendering) -> PlanResult {
        self.only("GET")?;
        match wanted {
            "" => Err(refusal(400, "Missing service ID or name")),
            _ if !self.info.has_node => Err(refusal(404, NO_AGENT)),
            _ => {
                let mut call = self.agent_request(action, wanted);
                if action == action::READ_SERVICE {
                    (call.note, call.query.max_query_time) = (self.query.text("hash"), self.query.wait()?);
                }
                self.call(methods::AgentService, &call, kind)
            }
        }
    }

    pub(super) fn agent_request(&self, action: &str, id: &str) -> AgentServiceRequest {
        let (region, auth_token) = (self.info.region.to_string(), self.token());
        let is_token_lent = !auth_token.is_empty() && token_in(self.request, &self.query).is_empty();
        let query = QueryOptions { region, auth_token, allow_stale: true, ..QueryOptions::default() };
        AgentServiceRequest {
            action: action.to_owned(),
            id: id.to_owned(),
            query,
            is_token_lent,
            ..AgentServiceRequest::default()
        }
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
