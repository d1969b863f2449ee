//! Routes for services and their instances.

use crate::wire::body::node_agent::MaintenanceRequest;
use crate::wire::body::service::{ServiceByNameRequest, ServiceDeleteRequest, ServiceInstancesRequest};

use super::{PlanResult, Route, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::refusal;

/// Below `/v1/services`.
pub(super) static SERVICES: &[Route] =
    &[Route { pattern: "", plan: |ask| ask.get("ServiceRegistration.List", Rendering::List("Services")) }];

/// Below `/v1/service`.
pub(super) static SERVICE: &[Route] = &[
    Route { pattern: ":", plan: get },
    Route { pattern: ":/:", plan: delete },
    Route { pattern: "*", plan: malformed },
];

fn get(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get_only()?;
    let arguments = ServiceByNameRequest {
        service_name: ask.part(0).to_owned(),
        choose: ask.query.text("choose"),
        query: ask.read()?,
    };
    ask.call("ServiceRegistration.GetService", &arguments, Rendering::List("Services"))
}

/// DELETE `/v1/service/:name/:id`. As in Nomad, the name is ignored.
fn delete(ask: &RouteRequest<'_>) -> PlanResult {
    ask.only(&["DELETE"])?;
    let arguments = ServiceDeleteRequest { id: ask.part(1).to_owned(), write: ask.write() };
    ask.call("ServiceRegistration.DeleteByID", &arguments, Rendering::Empty(MetaHeaders::Write))
}

fn malformed(ask: &RouteRequest<'_>) -> PlanResult {
    let text = match ask.part(0).matches('/').count() {
        0 => "missing service name",
        1 => "missing service id",
        _ => "invalid URI",
    };
    Err(refusal(400, text))
}

/// GET `/v1/holdfast/service-instances`.
pub(super) fn instances(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get_only()?;
    let arguments = ServiceInstancesRequest {
        service_name: ask.query.text("name"),
        node_id: ask.query.text("node"),
        query: ask.read()?,
    };
    ask.call("Holdfast.ServiceInstances", &arguments, Rendering::List("Instances"))
}

/// PUT and DELETE `/v1/holdfast/service-maintenance/:node/:name`.
pub(super) fn maintenance(ask: &RouteRequest<'_>) -> PlanResult {
    ask.only(&["PUT", "POST", "DELETE"])?;
    let port = ask.query.get("port").map_or(Some(0), |text| text.parse().ok().filter(|port| *port > 0));
    let arguments = MaintenanceRequest {
        node_id: ask.part(0).to_owned(),
        service_name: ask.part(1).to_owned(),
        port: port.ok_or_else(|| refusal(400, "the port must be from 1 to 65535"))?,
        enable: ask.method() != "DELETE",
        reason: ask.query.text("reason"),
        query: ask.read()?,
    };
    ask.call("Holdfast.ServiceMaintenance", &arguments, Rendering::OfNodeEmpty)
}
