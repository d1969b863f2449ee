//! Routes for services and their instances.

use crate::wire::body::node_agent::MaintenanceRequest;
use crate::wire::body::service::{ServiceDeleteRequest, ServiceInstancesRequest};
use crate::wire::methods::{self};

use super::{PlanResult, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::refusal;
use crate::wire::json::var::LIST_AS_JSON;

pub(super) fn get(ask: &RouteRequest<'_>) -> PlanResult {
    let (choose, options) = (ask.query.text("choose"), ask.read_options()?);
    ask.sparse_call(methods::ServiceGetService, Rendering::List("Services"), |map| {
        options.add_to(map.flag(LIST_AS_JSON, true).text("ServiceName", ask.part(0)).text("Choose", choose))
    })
}

pub(super) fn list(ask: &RouteRequest<'_>) -> PlanResult {
    let options = ask.read_options()?;
    ask.sparse_call(methods::ServiceList, Rendering::List("Services"), |map| {
        options.add_to(map.flag(LIST_AS_JSON, true))
    })
}

/// DELETE `/v1/service/:name/:id`. As in Nomad, the name is ignored for a long ID.
pub(super) fn delete(ask: &RouteRequest<'_>) -> PlanResult {
    let (service_name, id) = (ask.part(0).to_owned(), ask.part(1).to_owned());
    let arguments = ServiceDeleteRequest { id, service_name, node: ask.query.text("node"), write: ask.write() };
    ask.call(methods::ServiceDeleteById, &arguments, Rendering::Empty(MetaHeaders::Write))
}

pub(super) fn malformed(ask: &RouteRequest<'_>) -> PlanResult {
    let text = match ask.part(0).matches('/').count() {
        0 => "missing service name",
        1 => "missing service id",
        _ => "invalid URI",
    };
    Err(refusal(400, text))
}

pub(super) fn health(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get(methods::ServiceHealth, Rendering::Item("Health", "the server has sent no health"))
}

pub(super) fn instances(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = ServiceInstancesRequest {
        service_name: ask.query.text("name"),
        node_id: ask.query.text("node"),
        query: ask.read()?,
    };
    ask.call(methods::ServiceInstances, &arguments, Rendering::List("Instances"))
}

pub(super) fn maintenance(ask: &RouteRequest<'_>) -> PlanResult {
    let port = ask.query.get("port").map_or(Some(0), |text| text.parse().ok().filter(|port| *port > 0));
    let arguments = MaintenanceRequest {
        node_id: ask.part(0).to_owned(),
        service_name: ask.part(1).to_owned(),
        port: port.ok_or_else(|| refusal(400, "the port must be from 1 to 65535"))?,
        enable: ask.method() != "DELETE",
        reason: ask.query.text("reason"),
        query: ask.read()?,
    };
    ask.call(methods::ServiceMaintenance, &arguments, Rendering::OfNodeEmpty)
}
