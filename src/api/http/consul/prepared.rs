//! Consul's routes for prepared queries.

use serde_json::Value;

use crate::api::site::prepared::check;
use crate::wire::body::catalog::{CatalogRequest, view};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::site::prepared::{QueryApplyRequest, QueryReadRequest, action};
use crate::wire::entry::prepared::PreparedQuery;
use crate::wire::methods;

use super::registration::{Object, Parsed, parse};
use super::{ConsulRendering, ConsulRequest};
use crate::api::http::reply::refusal;
use crate::api::http::router::PlanResult;
use crate::base::service::in_field;

const TEMPLATE_TYPE: &str = "name_prefix_match";

impl ConsulRequest<'_> {
    /// Plans the creation of a query or, if the path has an ID, its replacement.
    pub(super) fn store_query(&self) -> PlanResult {
        let query = parse(&self.request.body, query)?;
        match self.name() {
            "" => self.apply_query(action::CREATE, query, ConsulRendering::QueryId),
            id => {
                self.apply_query(action::UPDATE, PreparedQuery { id: id.to_owned(), ..query }, ConsulRendering::Empty)
            }
        }
    }

    pub(super) fn delete_query(&self) -> PlanResult {
        let query = PreparedQuery { id: self.name().to_owned(), ..PreparedQuery::default() };
        self.apply_query(action::DELETE, query, ConsulRendering::Empty)
    }

    fn apply_query(&self, action: &str, query: PreparedQuery, kind: ConsulRendering) -> PlanResult {
        self.call(
            methods::QueryApply,
            &QueryApplyRequest { action: action.to_owned(), query, write: self.write() },
            kind,
        )
    }

    /// Plans the read of one query, or of all if the path names none.
    pub(super) fn read_queries(&self, explains: bool) -> PlanResult {
        let arguments = QueryReadRequest { id: self.name().to_owned(), explains, query: self.read()? };
        self.call(methods::QueryRead, &arguments, ConsulRendering::Catalog)
    }

    /// Plans an execution, which never blocks.
    pub(super) fn execute_query(&self) -> PlanResult {
        if self.switch("connect")? {
            return Err(refusal(400, "the service mesh is not served: remove connect"));
        }
        let limit = self.query.non_empty("limit").map_or(Ok(0), str::parse);
        let arguments = CatalogRequest {
            view: view::QUERY.to_owned(),
            name: self.name().to_owned(),
            datacenter: self.site().to_owned(),
            limit: limit.map_err(|_| refusal(400, "Bad limit: write a number of instances"))?,
            query: QueryOptions { min_query_index: 0, max_query_time: 0, ..self.read()? },
            ..CatalogRequest::default()
        };
        self.sparse_call(methods::HoldfastCatalog, ConsulRendering::Catalog, |map| arguments.add_to(map))
    }
}

/// Reads a query in Consul's JSON, as it is sent or listed.
///
/// # Errors
/// Names a field that is wrong, or that is set and not served.
pub(crate) fn read_query(value: &Value) -> Result<PreparedQuery, String> {
    let query = Object::read(value, "the query", query)?;
    check(&query).map(|()| query)
}

fn query(object: &mut Object<'_>) -> Parsed<PreparedQuery> {
    ["CreateIndex", "ModifyIndex", "RaftIndex"].into_iter().for_each(|name| _ = object.take(name));
    let is_template = part(object, "Template", |it| match &*it.text("Type")? {
        kind @ ("" | TEMPLATE_TYPE) => Ok(!kind.is_empty()),
        _ => Err(format!("Type must be {TEMPLATE_TYPE}")),
    })?;
    let ttl = part(object, "DNS", |it| it.text("TTL"))?;
    let of_service = part(object, "Service", |it| {
        it.refuse_unless_default(&["Namespace", "Partition"])?;
        let (nearest, sites) =
            part(it, "Failover", |it| Ok((it.get("NearestN", "a number of sites")?, it.texts("Datacenters")?)))?;
        let (service, tags, only_passing) = (it.text("Service")?, it.texts("Tags")?, it.flag("OnlyPassing")?);
        Ok(PreparedQuery { service, tags, only_passing, nearest, sites, ..PreparedQuery::default() })
    })?;
    Ok(PreparedQuery { id: object.text("ID")?, name: object.text("Name")?, is_template, ttl, ..of_service })
}

/// Reads a field that is an object, if it is present.
fn part<'a, T: Default>(
    object: &mut Object<'a>,
    name: &str,
    read: impl FnOnce(&mut Object<'a>) -> Parsed<T>,
) -> Parsed<T> {
    object.take(name).map_or_else(|| Ok(T::default()), |value| in_field(name, Object::read(value, "it", read)))
}
