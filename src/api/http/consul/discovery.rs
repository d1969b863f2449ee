//! Consul's routes for services: the catalog, health and the members, which the servers answer.

use std::collections::BTreeMap;

use crate::api::http::query::parse_bool;
use crate::api::http::reply::{Refusal, empty_reply, json_reply, refusal};
use crate::api::http::router::PlanResult;
use crate::api::http::{Plan, accepts_gzip};
use crate::wire::body::catalog::{CatalogRequest, view};
use crate::wire::body::query::{QueryMeta, QueryOptions};
use crate::wire::methods::{self};

use super::{ConsulRendering, ConsulRequest, meta_headers};

impl ConsulRequest<'_> {
    /// Plans a read under `catalog` or `health`.
    pub(super) fn catalog(&self, view: &str) -> PlanResult {
        // Consul takes a status in any letter case, but `any` only in lower case. No check has the status `unknown`.
        let is_no_status = view == view::CHECKS && self.name() != "any" && self.name().eq_ignore_ascii_case("any");
        self.view(view, if is_no_status { "unknown" } else { self.name() }, self.read()?)
    }

    pub(super) fn datacenters(&self) -> PlanResult {
        self.allows_stale()?;
        let sites = &self.info.agent.sites;
        self.constant(serde_json::json!(Vec::from_iter([&sites.shown].into_iter().chain(&sites.linked))).to_string())
    }

    /// Plans `agent/members`, which does not block.
    pub(super) fn members(&self) -> PlanResult {
        if self.query.all("segment").any(|segment| !["", "_all"].contains(&segment)) {
            return Err(refusal(400, "network segments are not served: remove segment"));
        }
        if self.info.agent.awaits_join {
            return self
                .constant(serde_json::json!([self.info.agent.member(self.info.visitors.acl_enabled)]).to_string());
        }
        let name = if self.switch("wan")? { view::WAN } else { "" };
        let (region, auth_token) = (self.info.region.to_string(), self.token().to_owned());
        let allow_stale = self.query.has("stale") || self.info.agent.is_open;
        self.view(view::MEMBERS, name, QueryOptions { region, auth_token, allow_stale, ..QueryOptions::default() })
    }

    /// Answers that a node has no coordinates, with the headers that Go's client needs of every read.
    pub(super) fn node_coordinates(&self) -> PlanResult {
        self.read_options()?;
        let meta = QueryMeta { index: 1, known_leader: !self.info.agent.lacks_servers, ..QueryMeta::default() };
        Err(empty_reply(404).with_headers(meta_headers(&meta)).into())
    }

    pub(super) fn datacenter_coordinates(&self) -> PlanResult {
        let name = self.info.agent.datacenter();
        self.constant(serde_json::json!([{ "Datacenter": name, "AreaID": "wan", "Coordinates": [] }]).to_string())
    }

    /// Plans a read of the catalog. `tag`, `passing` and `node-meta` apply only where the route has them.
    fn view(&self, view: &str, name: &str, query: QueryOptions) -> PlanResult {
        let values = |name| self.query.all(name).filter(|value| !value.is_empty());
        if let Some(name) = ["peer", "sameness-group"].into_iter().find(|name| values(name).next().is_some()) {
            return Err(refusal(400, &format!("other clusters are not served: remove {name}")));
        }
        let taken = |name: &'static str| self.query.pairs().filter(move |it| it.0 == name && self.route.takes(name));
        let pairs = taken("node-meta").map(|(_, pair)| pair.split_once(':').unwrap_or((pair, "")));
        let node_meta: BTreeMap<_, _> = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let arguments = CatalogRequest {
            version: Vec::new(),
            has_meta: false,
            view: view.to_owned(),
            name: name.to_owned(),
            instance: String::new(),
            tags: taken("tag").map(|(_, tag)| tag.to_owned()).collect(),
            passing: view == view::SERVICE_HEALTH && self.switch("passing")?,
            datacenter: self.site().to_owned(),
            limit: 0,
            failover: None,
            domain: String::new(),
            node_meta,
            query: QueryOptions { filter: self.query.text("filter"), ..query },
        };
        let mut plan =
            self.sparse_call(methods::HoldfastCatalog, ConsulRendering::Catalog, |map| arguments.add_to(map))?;
        // One compressed response serves all watchers of a list, and is far cheaper to send to each.
        if let Plan::Call { view, .. } = &mut plan {
            view.gzip = arguments.query.min_query_index > 0 && accepts_gzip(self.request);
        }
        Ok(plan)
    }

    pub(super) fn constant(&self, json: String) -> PlanResult {
        Ok(Plan::Reply(json_reply(200, json, self.query.has("pretty"))))
    }

    /// Reads a parameter that is on if it is present, unless its value is false.
    pub(super) fn switch(&self, name: &str) -> Result<bool, Refusal> {
        let value = self.query.non_empty(name).map_or(Ok(self.query.has(name)), parse_bool);
        value.map_err(|_| refusal(400, &format!("Invalid value for ?{name}: write true or false")))
    }
}
