//! Encodes the simulated clients' requests and decodes the replies, independently of any connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::state::node::NodeStatus;
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::node::{DrainStrategy, NodeEvent, go_time, go_zero_time};
use crate::wire::body::node_call::{
    EmitNodeEventsRequest, NodeArgument, NodeChangeResponse, NodeDeregisterRequest, NodeListRequest, NodeListResponse,
    NodeRegisterRequest, NodeSpecificRequest, NodeUpdateDrainRequest, NodeUpdateEligibilityRequest, NodeUpdateResponse,
    NodeUpdateStatusRequest, SingleNodeResponse,
};
use crate::wire::body::operator::{LeadershipTransferResponse, RaftPeerByIdRequest, RaftPeerRequest};
use crate::wire::body::query::{GenericResponse, QueryOptions, WriteRequest};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Raw, Result};

use super::logins::{LoginRequest, ROOT};
use super::{keys, sessions, variables};
use crate::sim::context::FleetNode;
use crate::sim::history::{NodeNumber, Reply, Request, Seen};
use crate::sim::host::machine::server_id;
use crate::sim::options::REGION;

/// The metadata key, or event message prefix, that carries a write's nonce.
pub(crate) const NONCE: &str = "sim.nonce";

/// Returns the method and encoded body of a request.
pub(crate) fn request(request: &Request, fleet: &[FleetNode], has_acls: bool) -> (&'static str, Vec<u8>) {
    let of = |node: &NodeNumber| fleet.get(*node);
    let id = |node: &NodeNumber| of(node).map_or_else(String::new, |node| node.id.clone());
    let secret = |node: &NodeNumber| of(node).map_or_else(String::new, |node| node.secret.clone());
    let by_node = |node: &NodeNumber| WriteRequest { auth_token: secret(node), ..write_request() };
    let write = WriteRequest { auth_token: if has_acls { ROOT } else { "" }.to_owned(), ..write_request() };
    let meta = |nonce: &u64| BTreeMap::from([(NONCE.to_owned(), nonce.to_string())]);
    match request {
        Request::Ping => ("Status.Ping", vec![0x80]),
        Request::Register { node, nonce } => {
            let raw = of(node).map_or_else(Vec::new, |node| node_map(node, *nonce));
            let node_argument = NodeArgument { head: None, raw: Raw(Arc::from(raw)) };
            let request =
                NodeRegisterRequest { node: node_argument, write: by_node(node), ..NodeRegisterRequest::default() };
            ("Node.Register", request.to_bytes())
        }
        Request::Status { node, status } => {
            let request = NodeUpdateStatusRequest {
                node_id: id(node),
                status: status.as_str().to_owned(),
                write: by_node(node),
                ..NodeUpdateStatusRequest::default()
            };
            ("Node.UpdateStatus", request.to_bytes())
        }
        Request::Emit { node, nonce } => {
            let event = NodeEvent {
                message: format!("{NONCE} {nonce}"),
                subsystem: "Driver".to_owned(),
                timestamp: go_time(0),
                ..NodeEvent::default()
            };
            let node_events = BTreeMap::from([(id(node), vec![event])]);
            ("Node.EmitEvents", EmitNodeEventsRequest { node_events, write: by_node(node) }.to_bytes())
        }
        Request::Drain { node, nonce } => {
            let strategy = DrainStrategy {
                force_deadline: go_zero_time(),
                started_at: go_zero_time(),
                ..DrainStrategy::default()
            };
            let request = NodeUpdateDrainRequest {
                node_id: id(node),
                drain_strategy: Some(strategy),
                meta: meta(nonce),
                write,
                ..NodeUpdateDrainRequest::default()
            };
            ("Node.UpdateDrain", request.to_bytes())
        }
        Request::EndDrain { node, mark, nonce } => {
            let request = NodeUpdateDrainRequest {
                node_id: id(node),
                mark_eligible: *mark,
                meta: meta(nonce),
                write,
                ..NodeUpdateDrainRequest::default()
            };
            ("Node.UpdateDrain", request.to_bytes())
        }
        Request::Eligibility { node, eligible } => {
            let request = NodeUpdateEligibilityRequest {
                node_id: id(node),
                eligibility: if *eligible { "eligible" } else { "ineligible" }.to_owned(),
                write,
                ..NodeUpdateEligibilityRequest::default()
            };
            ("Node.UpdateEligibility", request.to_bytes())
        }
        Request::Deregister { node } => {
            ("Node.Deregister", NodeDeregisterRequest { node_id: id(node), write }.to_bytes())
        }
        Request::Get { node, min, wait_nanos } => {
            let query = options(*min, *wait_nanos, "");
            ("Node.GetNode", NodeSpecificRequest { node_id: id(node), query, ..Default::default() }.to_bytes())
        }
        Request::List { prefix, min, wait_nanos } => {
            let query = options(*min, *wait_nanos, prefix);
            ("Node.List", NodeListRequest { query, ..NodeListRequest::default() }.to_bytes())
        }
        Request::Transfer { to } => {
            let request = RaftPeerRequest { id: server_id(*to), write, ..RaftPeerRequest::default() };
            ("Operator.TransferLeadershipToPeer", request.to_bytes())
        }
        Request::Key(request) => keys::request(request, write),
        Request::Remove { host } => {
            let request = RaftPeerByIdRequest { id: server_id(*host), write };
            ("Operator.RaftRemovePeerByID", request.to_bytes())
        }
        Request::Login(request) => request.encode(),
        Request::Var(request) => variables::request(request),
        Request::Stamped(stamped) => sessions::stamped_request(stamped),
        Request::Session(request) => sessions::request(request),
        Request::Kv(request) => request.encode(),
        Request::Service(request) => request.encode(write),
        Request::CallNode { node, nonce } => ("ClientStats.Stats", call_body(&id(node), *nonce)),
        // The server's own are not asked by anybody.
        Request::Expire { .. } | Request::DrainComplete { .. } | Request::Restore { .. } => ("", Vec::new()),
    }
}

/// Converts a duration to the nanoseconds of the protocol.
pub(in crate::sim) fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Returns the options of a write without a token.
pub(super) fn write_request() -> WriteRequest {
    WriteRequest { region: REGION.to_owned(), ..WriteRequest::default() }
}

/// Returns the options of a read, which blocks if `min` is above 0.
pub(super) fn options(min: u64, wait_nanos: u64, prefix: &str) -> QueryOptions {
    QueryOptions {
        region: REGION.to_owned(),
        min_query_index: min,
        max_query_time: i64::try_from(wait_nanos).unwrap_or(i64::MAX),
        prefix: prefix.to_owned(),
        ..QueryOptions::default()
    }
}

/// The argument of Event.Stream.
pub(crate) fn event_stream(from: i64, node: Option<&str>) -> Vec<u8> {
    let topics = match node {
        Some(id) => BTreeMap::from([("Node".to_owned(), vec![id.to_owned()])]),
        None => BTreeMap::new(),
    };
    EventStreamRequest { topics, index: from, query: options(0, 0, "") }.to_bytes()
}

/// The argument of Event.Stream for the topic of services.
pub(super) fn service_stream(from: i64) -> Vec<u8> {
    let topics = BTreeMap::from([("Service".to_owned(), vec!["*".to_owned()])]);
    EventStreamRequest { topics, index: from, query: options(0, 0, "") }.to_bytes()
}

fn node_map(node: &FleetNode, nonce: u64) -> Vec<u8> {
    let mut e = Encoder::new();
    let texts = [
        ("ID", node.id.as_str()),
        ("SecretID", node.secret.as_str()),
        ("Datacenter", "dc1"),
        ("Name", node.name.as_str()),
        ("HTTPAddr", "10.0.1.1:4646"),
        ("Status", "initializing"),
    ];
    e.map(texts.len() + 2);
    for (key, value) in texts {
        e.str(key);
        e.str(value);
    }
    e.str("Attributes");
    e.map(2);
    for (key, value) in [("nomad.version", node.version), ("os.name", "linux")] {
        e.str(key);
        e.str(value);
    }
    e.str("Meta");
    e.map(1);
    e.str(NONCE);
    e.str(&nonce.to_string());
    e.out
}

/// The body of a call to a node, and of its answer.
pub(crate) fn call_body(node_id: &str, nonce: u64) -> Vec<u8> {
    let mut e = Encoder::new();
    e.map(3);
    e.str("NodeID");
    e.str(node_id);
    e.str("Nonce");
    e.u64(nonce);
    e.str("Region");
    e.str(REGION);
    e.out
}

/// Decodes the node ID and nonce from a [`call_body`].
///
/// # Errors
/// Fails if the body is malformed.
pub(crate) fn read_call_body(body: &[u8]) -> Result<(String, u64)> {
    let mut d = Decoder::new(body);
    let (mut node, mut nonce) = (String::new(), 0);
    for _ in 0..d.map()?.unwrap_or(0) {
        match d.bytes()? {
            b"NodeID" => node = d.str()?.to_owned(),
            b"Nonce" => nonce = d.u64()?,
            _ => d.skip()?,
        }
    }
    Ok((node, nonce))
}

/// Decodes the reply to a request.
///
/// # Errors
/// Says why the body is not a valid reply to this request.
pub(crate) fn answer(request: &Request, body: &[u8], fleet: &[FleetNode]) -> std::result::Result<Reply, String> {
    let undecodable = |error: crate::wire::msgpack::DecodeError| format!("the answer to {request:?}: {error}");
    match request {
        Request::Ping => Ok(Reply::Fine),
        Request::Register { .. } | Request::Status { .. } => {
            let reply = NodeUpdateResponse::from_bytes(body).map_err(undecodable)?;
            if reply.servers.is_none_or(|servers| servers.is_empty()) {
                return Err(format!("the answer to {request:?} names no server"));
            }
            Ok(Reply::Heard(reply.meta.index, u64::try_from(reply.heartbeat_ttl).unwrap_or(0)))
        }
        Request::Deregister { .. } => {
            NodeUpdateResponse::from_bytes(body).map(|reply| Reply::Written(reply.meta.index)).map_err(undecodable)
        }
        Request::Drain { .. } | Request::EndDrain { .. } | Request::Eligibility { .. } => {
            NodeChangeResponse::from_bytes(body).map(|reply| Reply::Written(reply.meta.index)).map_err(undecodable)
        }
        Request::Emit { .. } => {
            GenericResponse::from_bytes(body).map(|reply| Reply::Written(reply.meta.index)).map_err(undecodable)
        }
        Request::Get { .. } => {
            let reply = SingleNodeResponse::from_bytes(body).map_err(undecodable)?;
            let seen = if reply.node.is_nil() { None } else { Some(seen(&reply.node.0).map_err(undecodable)?) };
            Ok(Reply::Node(reply.meta.index, seen))
        }
        Request::List { prefix, .. } => {
            let reply = NodeListResponse::from_bytes(body).map_err(undecodable)?;
            let mut nodes = BTreeMap::new();
            let is_agentless = |id: &str| super::catalog::NODES.contains(&id) && id.starts_with(prefix);
            for stub in reply.nodes.into_iter().filter(|stub| !is_agentless(&stub.id)) {
                let number = fleet.iter().position(|node| node.id == stub.id && node.id.starts_with(prefix));
                let number = number.ok_or_else(|| format!("a list of {prefix:?} holds {}", stub.id))?;
                let status = NodeStatus::from_word(&stub.status).ok_or("a stub's status is no word of ours")?;
                let seen = Seen {
                    status,
                    eligible: stub.scheduling_eligibility == "eligible",
                    draining: stub.drain,
                    create_index: stub.create_index,
                    modify_index: stub.modify_index,
                };
                nodes.insert(number, seen);
            }
            Ok(Reply::Nodes(reply.meta.index, nodes))
        }
        Request::Transfer { to } => {
            let reply = LeadershipTransferResponse::from_bytes(body).map_err(undecodable)?;
            let right = reply.to.id == server_id(*to);
            if right { Ok(Reply::Fine) } else { Err(format!("{request:?} was answered with {:?}", reply.to)) }
        }
        Request::Remove { .. } | Request::Key(_) => Ok(Reply::Fine),
        Request::Login(_) => LoginRequest::decode_reply(body).map_err(undecodable),
        Request::Var(request) => variables::answer(request, body).map(Reply::Var),
        Request::Stamped(stamped) => variables::answer(&stamped.write, body).map(Reply::Var),
        Request::Session(request) => sessions::answer(request, body),
        Request::Kv(request) => request.decode_reply(body).map(Reply::Kv),
        Request::Service(request) => request.decode_reply(body).map(Reply::Service).map_err(undecodable),
        Request::CallNode { node, nonce } => {
            let (id, answered) = read_call_body(body).map_err(undecodable)?;
            let right = fleet.get(*node).is_some_and(|node| node.id == id) && answered == *nonce;
            if right { Ok(Reply::Fine) } else { Err(format!("{request:?} was answered by {id} with {answered}")) }
        }
        Request::Expire { .. } | Request::DrainComplete { .. } | Request::Restore { .. } => {
            Err("nobody asks this".to_owned())
        }
    }
}

fn seen(node: &[u8]) -> Result<Seen> {
    let mut d = Decoder::new(node);
    let mut seen =
        Seen { status: NodeStatus::Initializing, eligible: false, draining: false, create_index: 0, modify_index: 0 };
    for _ in 0..d.map()?.unwrap_or(0) {
        match d.bytes()? {
            b"Status" => {
                let word = d.str()?;
                seen.status = NodeStatus::from_word(word).ok_or_else(|| d.error("a status"))?;
            }
            b"SchedulingEligibility" => seen.eligible = d.str()? == "eligible",
            b"DrainStrategy" => {
                seen.draining = !d.clone().nil()?;
                d.skip()?;
            }
            b"CreateIndex" => seen.create_index = d.u64()?,
            b"ModifyIndex" => seen.modify_index = d.u64()?,
            _ => d.skip()?,
        }
    }
    Ok(seen)
}
