//! Consul's routes for the services and checks of this machine, which its agent answers.

use serde_json::Value;

use crate::api::http::Plan;
use crate::api::http::reply::{Refusal, json_bytes_reply, refusal, text_reply};
use crate::api::http::router::PlanResult;
use crate::api::service::agent_call::{AgentCall, AgentRequest, Read};
use crate::base::service::{CheckStatus, NODE_MAINTENANCE, OUTPUT_BYTES_MAX, SERVICE_MAINTENANCE};
use crate::wire::body::query::QueryOptions;
use crate::wire::http::HttpReply;
use crate::wire::methods::{self};

use super::registration::{Object, Parsed};
use super::{ConsulRendering, ConsulRequest, check, registration};

const NO_AGENT: &str = "services are registered at the node agent of their machine, and this process is none; start one \
    with: holdfastd --set role=relay --set relay.servers=SERVER:4647 --set node.enabled=true \
    --set listen.consul=127.0.0.1:4650, or try: holdfastd --dev --agent";

impl ConsulRequest<'_> {
    /// Returns the ID in the path of a change, which is that of a `kind`.
    fn id_to_change(&self, kind: &str) -> Result<&str, Refusal> {
        self.require_agent()?;
        if self.name().is_empty() { Err(refusal(400, &format!("Missing {kind} ID"))) } else { Ok(self.name()) }
    }

    fn require_agent(&self) -> Result<(), Refusal> {
        if self.info.has_node { Ok(()) } else { Err(refusal(501, NO_AGENT)) }
    }

    /// Reads the body of a call to the agent, off the event loop if it is large.
    fn read_body<T>(&self, read: fn(&mut Object<'_>) -> Parsed<T>) -> Result<T, Refusal> {
        let question = || self.agent_request(AgentCall::AddChecks(Vec::new()), "").question();
        registration::parse_large(
            self.body(|| self.call(methods::AgentService, &question(), ConsulRendering::Agent))?,
            read,
        )
    }

    pub(super) fn reload(&self) -> PlanResult {
        self.require_agent()?;
        self.call_about_agent(AgentCall::Reload)
    }

    pub(super) fn register_service(&self) -> PlanResult {
        self.require_agent()?;
        let new = Box::new(self.read_body(registration::service)?);
        let id = new.id.clone();
        self.change(AgentCall::Register(new, self.switch("replace-existing-checks")?), &id)
    }

    pub(super) fn deregister_service(&self) -> PlanResult {
        self.change(AgentCall::Deregister, self.id_to_change("service")?)
    }

    pub(super) fn register_check(&self) -> PlanResult {
        self.require_agent()?;
        let (id, check) = self.read_body(check::lone)?;
        self.change(AgentCall::AddChecks(vec![check]), &id)
    }

    /// Begins or ends the maintenance of the instance in the path or, if the pattern has none, of the node.
    pub(super) fn maintain(&self) -> PlanResult {
        let id = if self.parts.is_empty() { self.require_agent().map(|()| "") } else { self.id_to_change("service") }?;
        self.query.non_empty("enable").ok_or_else(|| refusal(400, "Missing value for enable"))?;
        let reason = self.switch("enable")?.then(|| check::cut(self.query.text("reason"), OUTPUT_BYTES_MAX));
        self.change(AgentCall::Maintain(reason), id)
    }

    pub(super) fn deregister_check(&self) -> PlanResult {
        let id = self.id_to_change("check")?;
        let of_service = id.strip_prefix(SERVICE_MAINTENANCE).filter(|id| !id.is_empty());
        match of_service.or((id == NODE_MAINTENANCE).then_some("")) {
            Some(owner) => self.change(AgentCall::Maintain(None), owner),
            None => self.change(AgentCall::RemoveCheck, id),
        }
    }

    /// Reports the result of a TTL check. Without a `status`, that result is in the body.
    pub(super) fn set_check(&self, status: Option<CheckStatus>) -> PlanResult {
        let id = self.id_to_change("check")?;
        let (status, output) = match status {
            Some(status) => (status, self.query.text("note")),
            None => self.read_body(check::update)?,
        };
        self.change(AgentCall::SetCheck(status, output), id)
    }

    fn change(&self, call: AgentCall, id: &str) -> PlanResult {
        self.call_agent(self.agent_request(call, id), ConsulRendering::Agent)
    }

    pub(super) fn agent_list(&self, read: Read) -> PlanResult {
        if !self.info.has_node {
            return self.constant("{}".to_owned());
        }
        let mut request = self.agent_request(AgentCall::Read(read), "");
        request.query.filter = self.query.text("filter");
        self.call_agent(request, ConsulRendering::Agent)
    }

    pub(super) fn agent_service(&self) -> PlanResult {
        // Only `hash` makes this read wait, but Consul refuses a malformed index here too.
        self.index()?;
        self.agent_read(Read::Service(self.query.text("hash")), ConsulRendering::AgentService)
    }

    pub(super) fn agent_health(&self, read: Read) -> PlanResult {
        let accepts_text = self.request.header("accept").is_some_and(|kinds| kinds.starts_with("text/plain"));
        let is_text = self.query.non_empty("format").map_or(accepts_text, |format| format == "text");
        self.agent_read(read, ConsulRendering::AgentHealth { is_text })
    }

    /// Plans a read of the instances with one ID or name.
    fn agent_read(&self, read: Read, kind: ConsulRendering) -> PlanResult {
        match self.name() {
            "" => Err(refusal(400, "Missing service ID or name")),
            _ if !self.info.has_node => Err(refusal(404, NO_AGENT)),
            wanted => {
                let wait = if let Read::Service(_) = read { self.query.wait()? } else { 0 };
                let mut request = self.agent_request(AgentCall::Read(read), wanted);
                request.query.max_query_time = wait;
                self.call_agent(request, kind)
            }
        }
    }

    pub(super) fn agent_request(&self, call: AgentCall, id: &str) -> AgentRequest {
        let (region, auth_token) = (self.info.region.to_string(), self.token().to_owned());
        let query = QueryOptions { region, auth_token, allow_stale: true, ..QueryOptions::default() };
        AgentRequest { call, id: id.to_owned(), is_token_lent: self.is_token_lent(), query }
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
