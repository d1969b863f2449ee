//! Consul's routes for services: the catalog and health, which the servers answer, and those of the node agent.

use crate::api::http::Plan;
use crate::api::http::query::parse_bool;
use crate::api::http::reply::{Refusal, json_reply, refusal};
use crate::api::http::routes::PlanResult;
use crate::base::service::CheckStatus;
use crate::wire::body::catalog::{CATALOG, CatalogRequest, view};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::registration::{AGENT_SERVICE, AgentServiceRequest, Registration, action};
use crate::wire::msgpack::Raw;

use super::{ConsulRendering, ConsulRequest, registration};

/// Maximum length of a filter that the agent evaluates on its event loop.
const AGENT_FILTER_BYTES_MAX: usize = 256;
const NO_AGENT: &str = "services are registered at the node agent of their machine, and this process is none; start one \
    with: holdfastd --set role=relay --set relay.servers=SERVER:4647 --set node.enabled=true \
    --set listen.consul=127.0.0.1:4650, or try: holdfastd --dev --agent";

impl ConsulRequest<'_> {
    /// Plans a request under `catalog` or `health`.
    pub(super) fn catalog(&self, group: &str, rest: &str) -> PlanResult {
        let (kind, name) = rest.split_once('/').unwrap_or((rest, ""));
        let datacenter = self.info.agent.datacenter.clone();
        let view = match (group, kind, name) {
            ("catalog", "datacenters", "") => return self.constant(serde_json::json!([datacenter]).to_string()),
            ("catalog", "services", "") => view::SERVICES,
            ("catalog", "nodes", "") => view::NODES,
            (_, "service", "") | ("health", "node", "") => return Err(refusal(400, &format!("Missing {kind} name"))),
            ("catalog", "service", _) => view::SERVICE,
            ("health", "service", _) => view::SERVICE_HEALTH,
            ("health", "node", _) => view::NODE_HEALTH,
            ("health", "state", "any" | "passing" | "warning" | "critical") => view::CHECKS,
            _ => return Err(self.not_served()),
        };
        self.only("GET")?;
        if let Some(name) = ["node-meta", "peer"].into_iter().find(|it| self.query.all(it).any(|it| !it.is_empty())) {
            return Err(refusal(400, &format!("{name} is not served: select instances with tag or filter")));
        }
        let arguments = CatalogRequest {
            view: view.to_owned(),
            name: name.to_owned(),
            tags: self.query.all("tag").filter(|tag| !tag.is_empty()).map(str::to_owned).collect(),
            passing: view == view::SERVICE_HEALTH && self.switch("passing")?,
            datacenter,
            query: QueryOptions { filter: self.query.text("filter"), ..self.read()? },
        };
        self.call(CATALOG, &Raw(arguments.to_sparse()), ConsulRendering::Catalog)
    }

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

    fn constant(&self, json: String) -> PlanResult {
        self.only("GET")?;
        Ok(Plan::Reply(json_reply(200, json, self.query.has("pretty"))))
    }

    /// Reads a parameter that is on if it is present, unless its value is false.
    fn switch(&self, name: &str) -> Result<bool, Refusal> {
        let value = self.query.non_empty(name).map_or(Ok(self.query.has(name)), parse_bool);
        value.map_err(|_| refusal(400, &format!("Invalid value for ?{name}: write true or false")))
    }
}
