//! Consul's routes for services: the catalog, health and the members, which the servers answer.

use std::collections::BTreeMap;

use crate::api::http::query::parse_bool;
use crate::api::http::reply::{Refusal, json_reply, refusal};
use crate::api::http::routes::PlanResult;
use crate::api::http::{Plan, accepts_gzip};
use crate::wire::body::catalog::{CatalogRequest, RaftConfigurationRequest, view};
use crate::wire::body::query::QueryOptions;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;

use super::{ConsulRendering, ConsulRequest};

impl ConsulRequest<'_> {
    /// Plans a request under `catalog` or `health`.
    pub(super) fn catalog(&self, group: &str, rest: &str) -> PlanResult {
        let (kind, name) = rest.split_once('/').unwrap_or((rest, ""));
        let datacenter = &self.info.agent.datacenter;
        let missing = |what: &str| Err(refusal(400, &format!("Missing {what}")));
        let view = match (group, kind, name) {
            ("catalog", "datacenters", "") => return self.constant(serde_json::json!([datacenter]).to_string()),
            ("catalog", "services", "") => view::SERVICES,
            ("catalog", "nodes", "") => view::NODES,
            (_, "service", "") | ("health", "checks", "") => return missing("service name"),
            (_, "node", "") | ("catalog", "node-services", "") => return missing("node name"),
            ("health", "state", "") => return missing("check state"),
            ("catalog", "service", _) => view::SERVICE,
            ("catalog", "node", _) => view::NODE,
            ("catalog", "node-services", _) => view::NODE_SERVICES,
            ("health", "service", _) => view::SERVICE_HEALTH,
            ("health", "checks", _) => view::SERVICE_CHECKS,
            ("health", "node", _) => view::NODE_HEALTH,
            ("health", "state", _) => view::CHECKS,
            _ => return Err(self.not_served()),
        };
        self.only("GET")?;
        self.view(view, name, self.read()?)
    }

    /// Plans `agent/members`, which does not block.
    pub(super) fn members(&self) -> PlanResult {
        self.only("GET")?;
        if self.query.all("segment").any(|segment| !["", "_all"].contains(&segment)) {
            return Err(refusal(400, "network segments are not served: remove segment"));
        }
        if self.info.agent.awaits_join {
            return self.constant(serde_json::json!([self.info.agent.member()]).to_string());
        }
        let name = if self.switch("wan")? { view::WAN } else { "" };
        let query = self.read()?;
        let allow_stale = query.allow_stale || self.info.agent.is_open;
        self.view(view::MEMBERS, name, QueryOptions { min_query_index: 0, allow_stale, ..query })
    }

    /// Plans `operator/raft/configuration`.
    pub(super) fn raft_configuration(&self) -> PlanResult {
        self.only("GET")?;
        let kind = ConsulRendering::Raft { region_bytes: u8::try_from(self.info.region.len()).unwrap_or(0) };
        self.call_with_body(
            methods::OperatorRaftGetConfiguration,
            RaftConfigurationRequest { is_for_consul: true, query: self.read()? }.to_bytes(),
            kind,
        )
    }

    /// Plans `operator/autopilot/health`.
    pub(super) fn autopilot_health(&self) -> PlanResult {
        self.only("GET")?;
        let kind = ConsulRendering::Autopilot { region_bytes: u8::try_from(self.info.region.len()).unwrap_or(0) };
        self.call_with_body(
            methods::OperatorServerHealth,
            RaftConfigurationRequest { is_for_consul: true, query: self.read()? }.to_bytes(),
            kind,
        )
    }

    /// Plans a read of network coordinates, of which there are none.
    pub(super) fn coordinates(&self, rest: &str) -> PlanResult {
        let datacenter = &self.info.agent.datacenter;
        match rest.split_once('/').unwrap_or((rest, "")) {
            // No service has this name, so the list is empty, and a blocking query waits.
            ("nodes", "") => self.only("GET").and_then(|()| self.view(view::SERVICE_CHECKS, "", self.read()?)),
            ("node", _) => self.only("GET").and(Err(refusal(404, "holdfast has no network coordinates"))),
            ("datacenters", "") => self.constant(
                serde_json::json!([{ "Datacenter": datacenter, "AreaID": "wan", "Coordinates": [] }]).to_string(),
            ),
            _ => Err(self.not_served()),
        }
    }

    /// Plans a read of the catalog. `tag`, `passing` and `node-meta` apply to the views in which Consul 1.7.3 has them.
    fn view(&self, view: &str, name: &str, query: QueryOptions) -> PlanResult {
        let values = |name| self.query.all(name).filter(|value| !value.is_empty());
        if let Some(name) = ["peer", "sameness-group"].into_iter().find(|name| values(name).next().is_some()) {
            return Err(refusal(400, &format!("other clusters are not served: remove {name}")));
        }
        let takes_tags = matches!(view, view::SERVICE | view::SERVICE_HEALTH);
        let takes_meta = !matches!(view, view::NODE | view::NODE_SERVICES | view::NODE_HEALTH | view::MEMBERS);
        let pairs = values("node-meta").filter(|_| takes_meta).map(|pair| pair.split_once(':').unwrap_or((pair, "")));
        let node_meta: BTreeMap<_, _> = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let arguments = CatalogRequest {
            version: Vec::new(),
            view: view.to_owned(),
            name: name.to_owned(),
            instance: String::new(),
            tags: values("tag").filter(|_| takes_tags).map(str::to_owned).collect(),
            passing: view == view::SERVICE_HEALTH && self.switch("passing")?,
            datacenter: self.info.agent.datacenter.clone(),
            domain: String::new(),
            node_meta,
            query: QueryOptions { filter: self.query.text("filter"), ..query },
        };
        let mut plan =
            self.call_with_body(methods::HoldfastCatalog, arguments.to_sparse().to_vec(), ConsulRendering::Catalog)?;
        // One compressed response serves all watchers of a list, and is far cheaper to send to each.
        if let Plan::Call { view, .. } = &mut plan {
            view.gzip = arguments.query.min_query_index > 0 && accepts_gzip(self.request);
        }
        Ok(plan)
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
