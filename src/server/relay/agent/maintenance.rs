//! Serves Holdfast.ServiceMaintenance, whose permission a server has checked.
//!
//! A change is saved, then takes effect, and is answered once the servers have it. One change is saved at a time.

use std::collections::VecDeque;
use std::time::Duration;

use log::Level;

use crate::agent::machine::Agent;
use crate::base::service::{Maintenance, SERVICES_PER_NODE_MAX, Service};
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::server::io::{NodeOutput, Output};
use crate::wire::body::node_agent::MaintenanceRequest;
use crate::wire::body::query::QueryMeta;
use crate::wire::class::with_status;
use crate::wire::msgpack::Msg;

use super::served::ReplyTo;

pub(super) const MAINTENANCE: &str = "Holdfast.ServiceMaintenance";
/// Maximum number of calls that wait.
const WAITING_MAX: usize = SERVICES_PER_NODE_MAX;
/// Time allowed for a call.
const CALL_LIMIT: Duration = Duration::from_secs(8);
/// Maximum length of the operator's words.
const REASON_BYTES_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    Saving,
    Publishing,
}

#[derive(Debug)]
struct Call {
    to: ReplyTo,
    request: MaintenanceRequest,
    deadline: Instant,
    stage: Stage,
}

/// The calls that begin or end a maintenance, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct MaintenanceCalls {
    calls: VecDeque<Call>,
    /// The orders that are being saved, with the line for the log. They may outlast their call.
    saving: Option<(Vec<Maintenance>, String)>,
}

impl MaintenanceCalls {
    /// Returns the time at which to call [`MaintenanceCalls::advance`].
    pub(super) fn due(&self) -> Option<Instant> {
        self.calls.front().map(|call| call.deadline)
    }

    pub(super) fn on_call(&mut self, cx: &mut ServerContext<'_>, agent: Option<&Agent>, to: ReplyTo, body: &[u8]) {
        match MaintenanceRequest::from_bytes(body) {
            Err(error) => to.send(cx, MAINTENANCE, &Err(with_status(400, error))),
            Ok(_) if self.calls.len() >= WAITING_MAX => {
                to.send(cx, MAINTENANCE, &Err(with_status(429, "too many changes of maintenance wait on the node")));
            }
            Ok(mut request) => {
                if request.query.namespace.is_empty() {
                    request.query.namespace = "default".to_owned();
                }
                self.calls.push_back(Call { to, request, deadline: cx.now + CALL_LIMIT, stage: Stage::Queued });
                self.advance(cx, agent);
            }
        }
    }

    pub(super) fn on_saved(
        &mut self,
        cx: &mut ServerContext<'_>,
        agent: Option<&mut Agent>,
        result: Result<(), String>,
    ) {
        let (Some((orders, line)), Some(agent)) = (self.saving.take(), agent) else { return };
        let at = self.calls.iter().position(|call| call.stage == Stage::Saving);
        if let Err(why) = result {
            let text = format!("the node cannot save the change of maintenance: {why}");
            if let Some(call) = at.and_then(|at| self.calls.remove(at)) {
                call.to.send(cx, MAINTENANCE, &Err(with_status(503, &text)));
            }
            cx.outputs.log(Level::Error, text);
        } else {
            cx.outputs.log(Level::Info, line);
            agent.set_maintenance(orders);
            if let Some(call) = at.and_then(|at| self.calls.get_mut(at)) {
                call.stage = Stage::Publishing;
            }
        }
        self.advance(cx, Some(agent));
    }

    /// Answers the calls that are done or overdue, and begins to save the next change.
    pub(super) fn advance(&mut self, cx: &mut ServerContext<'_>, agent: Option<&Agent>) {
        self.calls.retain_mut(|call| {
            let result = match (call.stage, agent) {
                (Stage::Publishing, Some(agent)) if agent.is_published() => outcome(agent, &call.request),
                (stage, _) if call.deadline <= cx.now => Err(with_status(503, overdue(stage))),
                (Stage::Queued, Some(agent)) if self.saving.is_none() => {
                    let services: Vec<_> = agent.instances().iter().map(|one| one.service.clone()).collect();
                    match changed(agent.maintenance(), &services, &call.request) {
                        Ok(orders) => {
                            let save = NodeOutput::SaveMaintenance(agent.setup().id.clone(), orders.clone());
                            cx.outputs.output(Output::Node(save));
                            (self.saving, call.stage) = (Some((orders, log_line(&call.request))), Stage::Saving);
                            return true;
                        }
                        Err(text) => Err(text),
                    }
                }
                _ => return true,
            };
            call.to.send(cx, MAINTENANCE, &result);
            false
        });
    }
}

fn is_meant(request: &MaintenanceRequest, namespace: &str, name: &str, port: u16) -> bool {
    namespace == request.query.namespace && name == request.service_name && [0, port].contains(&request.port)
}

/// Returns the answer to a published change. A maintenance that a program has begun outlasts the operator's.
fn outcome(agent: &Agent, request: &MaintenanceRequest) -> Result<Vec<u8>, String> {
    let meant = agent
        .instances()
        .iter()
        .filter(|one| is_meant(request, &one.service.namespace, &one.service.name, one.service.port));
    match meant.filter_map(|one| one.registration()).find(|stored| !request.enable && stored.maintenance.is_some()) {
        None => Ok(QueryMeta::default().to_bytes()),
        Some(stored) => {
            let remedy = "end it on the node with PUT /v1/agent/service/maintenance/ID?enable=false";
            Err(with_status(
                409,
                format_args!("the instance {:?} stays in its program's maintenance; {remedy}", stored.id),
            ))
        }
    }
}

fn overdue(stage: Stage) -> &'static str {
    match stage {
        Stage::Queued => "the node's disk is slow, and nothing was changed; try again",
        Stage::Saving => "the node's disk is slow; the change takes effect once it is saved",
        Stage::Publishing => "the node has saved the change, but could not publish it yet; see the log of its relay",
    }
}

fn log_line(MaintenanceRequest { service_name, port, enable, reason, query, .. }: &MaintenanceRequest) -> String {
    let port = if *port == 0 { String::new() } else { format!(" port={port}") };
    let name = format!("service={service_name} namespace={}{port}", query.namespace);
    if *enable { format!("maintenance begins: {name} reason={reason:?}") } else { format!("maintenance ends: {name}") }
}

/// Returns the orders after a request, or the error for its caller.
fn changed(
    before: &[Maintenance],
    services: &[Service],
    request: &MaintenanceRequest,
) -> Result<Vec<Maintenance>, String> {
    let reason = &request.reason;
    if reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control) {
        return Err(with_status(400, format_args!("the reason must be one line of at most {REASON_BYTES_MAX} bytes")));
    }
    let mut orders = before.to_vec();
    orders.retain(|one| !is_meant(request, &one.namespace, &one.name, one.port));
    let meant: Vec<_> = services.iter().filter(|one| is_meant(request, &one.namespace, &one.name, one.port)).collect();
    if meant.is_empty() && (request.enable || orders.len() == before.len()) {
        return Err(with_status(404, "the node has no such service; check its name, namespace and port"));
    }
    for Service { namespace, name, port, .. } in meant.into_iter().filter(|_| request.enable).cloned() {
        orders.push(Maintenance { namespace, name, port, reason: reason.clone() });
    }
    // While there is room, an order outlasts its service, which may be reinstalled during the maintenance.
    if orders.len() > SERVICES_PER_NODE_MAX {
        orders.retain(|order| services.iter().any(|service| order.covers(service)));
    }
    Ok(orders)
}
