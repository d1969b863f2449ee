//! Consul's routes for the services and checks of this machine, which its agent answers.

use crate::api::http::reply::refusal;
use crate::api::http::routes::PlanResult;
use crate::base::service::CheckStatus;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::registration::{AGENT_SERVICE, AgentServiceRequest, Registration, action};

use super::{ConsulRendering, ConsulRequest, registration};

/// Maximum length of a filter that the agent evaluates on its event loop.
const AGENT_FILTER_BYTES_MAX: usize = 256;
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
            ("service", "register", "") => action::REGISTER,
            ("service", "deregister", _) => action::DEREGISTER,
            ("service", "maintenance", _) => action::MAINTAIN,
            ("check", "register", "") => action::ADD_CHECK,
            ("check", "pass" | "warn" | "fail" | "update", _) => action::SET_CHECK,
            _ => return Err(self.not_served()),
        };
        self.only("PUT")?;
        if !self.info.has_node {
            return Err(refusal(501, NO_AGENT));
        }
        let mut call = AgentServiceRequest { id: id.to_owned(), ..self.agent_request(action) };
        let body = &self.request.body;
        match action {
            action::REGISTER => {
                call.registration = registration::parse(body, registration::service)?;
                (call.id, call.is_on) = (call.registration.id.clone(), self.switch("replace-existing-checks")?);
            }
            action::ADD_CHECK => {
                let (id, check) = registration::parse(body, registration::lone_check)?;
                (call.id, call.registration) = (id, Registration { check: Some(check), ..Registration::default() });
            }
            _ if id.is_empty() => return Err(refusal(400, &format!("Missing {kind} ID"))),
            action::MAINTAIN if self.query.non_empty("enable").is_none() => {
                return Err(refusal(400, "Missing value for enable"));
            }
            action::MAINTAIN => (call.is_on, call.note) = (self.switch("enable")?, self.query.text("reason")),
            action::SET_CHECK => {
                let (status, output) = match verb {
                    "update" => registration::parse(body, registration::update)?,
                    "pass" => (CheckStatus::Passing, self.query.text("note")),
                    "warn" => (CheckStatus::Warning, self.query.text("note")),
                    _ => (CheckStatus::Critical, self.query.text("note")),
                };
                (call.status, call.note) = (status.as_str().to_owned(), output);
            }
            _ => {}
        }
        self.call(AGENT_SERVICE, &call, ConsulRendering::Agent)
    }

    fn agent_list(&self, action: &str) -> PlanResult {
        if !self.info.has_node {
            return self.constant("{}".to_owned());
        }
        self.only("GET")?;
        let mut call = self.agent_request(action);
        call.query.filter = self.query.text("filter");
        if call.query.filter.len() > AGENT_FILTER_BYTES_MAX {
            return Err(refusal(400, &format!("filter has at most {AGENT_FILTER_BYTES_MAX} bytes here")));
        }
        self.call(AGENT_SERVICE, &call, ConsulRendering::Agent)
    }

    fn agent_request(&self, action: &str) -> AgentServiceRequest {
        let (region, auth_token) = (self.info.region.to_string(), self.token());
        let query = QueryOptions { region, auth_token, allow_stale: true, ..QueryOptions::default() };
        AgentServiceRequest { action: action.to_owned(), query, ..AgentServiceRequest::default() }
    }
}
