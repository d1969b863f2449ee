//! Consul's routes for services: the catalog and health, which the servers answer.

use crate::api::http::Plan;
use crate::api::http::query::parse_bool;
use crate::api::http::reply::{Refusal, json_reply, refusal};
use crate::api::http::routes::PlanResult;
use crate::wire::body::catalog::{CATALOG, CatalogRequest, view};
use crate::wire::body::query::QueryOptions;
use crate::wire::msgpack::Raw;

use super::{ConsulRendering, ConsulRequest};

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

    pub(super) fn constant(&self, json: String) -> PlanResult {
        self.only("GET")?;
        Ok(Plan::Reply(json_reply(200, json, self.query.has("pretty"))))
    }

    /// Reads a parameter that is on if it is present, unless its value is false.
    pub(super) fn switch(&self, name: &str) -> Result<bool, Refusal> {
        let value = self.query.non_empty(name).map_or(Ok(self.query.has(name)), parse_bool);
        value.map_err(|_| refusal(400, &format!("Invalid value for ?{name}: write true or false")))
    }
}
