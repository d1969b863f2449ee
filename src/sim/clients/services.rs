//! Clients that watch services, and an operator who drains and purges their nodes and deletes their instances,
//! and a caller of the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::sim::agents::SERVICES;
use crate::sim::context::SimContext;
use crate::sim::history::{Outcome, Reply, Request};
use crate::wire::body::kv::KvSessionCreateResponse;
use crate::wire::body::query::{GenericRequest, WriteMeta, WriteRequest};
use crate::wire::body::service::{
    ServiceByNameRequest, ServiceByNameResponse, ServiceDeleteRequest, ServiceListResponse, ServiceRegistration,
};
use crate::wire::msgpack::{self, Msg};

use super::catalog::CatalogRequest;
use super::requests::options;
use super::workload::{ChannelAction, pick};

/// A request about services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceRequest {
    /// ServiceRegistration.GetService, or ServiceRegistration.List.
    Read {
        /// The service, or `None` for the list.
        name: Option<&'static str>,
        /// MinQueryIndex.
        min: u64,
        /// MaxQueryTime, nanoseconds.
        wait_nanos: u64,
    },
    /// ServiceRegistration.DeleteByID of the instance with this ID.
    Delete(String),
    /// A change to a service without an agent, or a new session that names a check.
    Catalog(CatalogRequest),
}

/// A listed instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Name of the service.
    pub service: String,
    /// ID of the node.
    pub node_id: String,
    /// IP address of the instance.
    pub address: String,
    /// Port of the instance.
    pub port: i64,
    /// Tags of the instance.
    pub tags: Vec<String>,
    /// Index of the last change.
    pub modify_index: u64,
}

/// The reply to a [`ServiceRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceReply {
    /// The index, and the listed instances of a service by ID.
    Instances(u64, BTreeMap<String, Listed>),
    /// The index, and the tags of each service.
    List(u64, BTreeMap<String, BTreeSet<String>>),
    /// The index of a deletion.
    Deleted(u64),
    /// A service without an agent is as it was requested.
    Changed,
    /// The ID of a new session.
    Session(String),
}

impl ServiceRequest {
    /// Returns the method and the encoded body.
    pub(super) fn encode(&self, write: WriteRequest) -> (&'static str, Vec<u8>) {
        match self {
            ServiceRequest::Read { name: Some(name), min, wait_nanos } => {
                let (service_name, query) = ((*name).to_owned(), options(*min, *wait_nanos, ""));
                let request = ServiceByNameRequest { service_name, choose: String::new(), query };
                ("ServiceRegistration.GetService", request.to_bytes())
            }
            ServiceRequest::Read { name: None, min, wait_nanos } => {
                ("ServiceRegistration.List", GenericRequest { query: options(*min, *wait_nanos, "") }.to_bytes())
            }
            ServiceRequest::Delete(id) => (
                "ServiceRegistration.DeleteByID",
                ServiceDeleteRequest { id: id.clone(), write, ..Default::default() }.to_bytes(),
            ),
            ServiceRequest::Catalog(request) => request.encode(write),
        }
    }

    pub(super) fn decode_reply(&self, body: &[u8]) -> msgpack::Result<ServiceReply> {
        Ok(match self {
            ServiceRequest::Read { name: Some(_), .. } => {
                let reply = ServiceByNameResponse::from_bytes(body)?;
                let listed = |one: ServiceRegistration| {
                    let ServiceRegistration { id, service_name, node_id, address, port, tags, modify_index, .. } = one;
                    (id, Listed { service: service_name, node_id, address, port, tags, modify_index })
                };
                ServiceReply::Instances(reply.meta.index, reply.services.into_iter().map(listed).collect())
            }
            ServiceRequest::Read { name: None, .. } => {
                let reply = ServiceListResponse::from_bytes(body)?;
                let stubs = reply.services.into_iter().flat_map(|namespace| namespace.services);
                let tags = stubs.map(|stub| (stub.service_name, stub.tags.into_iter().collect()));
                ServiceReply::List(reply.meta.index, tags.collect())
            }
            ServiceRequest::Delete(_) => ServiceReply::Deleted(WriteMeta::from_bytes(body)?.index),
            ServiceRequest::Catalog(CatalogRequest::Session { .. }) => {
                ServiceReply::Session(KvSessionCreateResponse::from_bytes(body)?.id.to_string())
            }
            ServiceRequest::Catalog(_) => ServiceReply::Changed,
        })
    }
}

/// The workload of a channel that deals with services.
#[derive(Clone, Debug)]
pub(crate) enum ServiceRole {
    /// Follows one service, or the list.
    Watcher {
        /// The service, or `None` for the list.
        name: Option<&'static str>,
        /// The index last seen.
        seen: u64,
    },
    /// Drains and purges all machines but the first. Deletes the instance with this ID next, if the run waits
    /// long enough for its agent to publish it again.
    Operator(Option<String>),
    /// Changes the services without an agent, and creates sessions that name checks.
    Catalog,
}

impl ServiceRole {
    /// Returns a watcher for each service, and one for the list.
    pub(in crate::sim) fn watchers() -> impl Iterator<Item = ServiceRole> {
        SERVICES.into_iter().map(Some).chain([None]).map(|name| ServiceRole::Watcher { name, seen: 0 })
    }

    pub(super) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        let read = |name, min, seconds: u64| {
            Request::Service(ServiceRequest::Read { name, min, wait_nanos: seconds * 1_000_000_000 })
        };
        let target = match self {
            ServiceRole::Watcher { name, seen } => {
                return ChannelAction::Ask(read(*name, *seen, 2 + cx.rng.below(19)));
            }
            ServiceRole::Catalog => {
                return ChannelAction::Ask(Request::Service(ServiceRequest::Catalog(CatalogRequest::next(cx))));
            }
            ServiceRole::Operator(target) => target,
        };
        if let Some(id) = target.take().filter(|_| cx.history.machines.has_restores) {
            return ChannelAction::Ask(Request::Service(ServiceRequest::Delete(id)));
        }
        let machine = 1 + cx.rng.below(cx.options.agents.saturating_sub(1).max(1) as u64) as usize;
        let Some(node) = cx.history.machines.all.get(machine).map(|machine| machine.node) else {
            return ChannelAction::Sleep(cx.options.busy);
        };
        ChannelAction::Ask(match cx.rng.below(12) {
            0..3 => Request::Drain { node, nonce: cx.nonce() },
            3..5 => Request::EndDrain { node, mark: cx.rng.chance(1, 2), nonce: cx.nonce() },
            5..9 => Request::Eligibility { node, eligible: cx.rng.chance(3, 4) },
            9 => Request::Deregister { node },
            _ => read(Some(pick(cx, &SERVICES)), 0, 0),
        })
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(super) fn learn(&mut self, cx: &mut SimContext, outcome: &Outcome) -> Duration {
        let reply = match outcome {
            Outcome::Done(Reply::Service(reply)) => Some(reply),
            _ => None,
        };
        match self {
            ServiceRole::Watcher { seen, .. } => {
                if let Some(ServiceReply::Instances(index, _) | ServiceReply::List(index, _)) = reply {
                    *seen = *index;
                }
                cx.rng.jitter(Duration::from_millis(300))
            }
            ServiceRole::Catalog => {
                match reply {
                    Some(ServiceReply::Session(_)) => cx.inject("sessions with checks"),
                    Some(_) => cx.inject("changes without an agent"),
                    None => {}
                }
                cx.rng.jitter(Duration::from_secs(2))
            }
            ServiceRole::Operator(target) => {
                if let Some(ServiceReply::Instances(_, instances)) = reply {
                    let spared = cx.history.machines.all.first().and_then(|machine| cx.fleet.get(machine.node));
                    let is_spared = |one: &Listed| spared.is_some_and(|node| node.id == one.node_id);
                    *target = instances.iter().find(|(_, one)| !is_spared(one)).map(|(id, _)| id.clone());
                }
                cx.rng.jitter(Duration::from_secs(8))
            }
        }
    }
}
