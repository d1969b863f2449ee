//! Routes for `/v1/nodes`, `/v1/node/` and `/v1/client/`: the registry, and calls that are forwarded to a node.
//!
//! Source: Nomad `command/agent/node_endpoint.go`.

use crate::wire::body::node::DrainStrategy;
use crate::wire::body::node::go_zero_time;
use crate::wire::body::node_call::{
    NodeDeregisterRequest, NodeEvaluateRequest, NodeItemFields, NodeListFields, NodeListRequest, NodeSpecificRequest,
    NodeUpdateDrainRequest, NodeUpdateEligibilityRequest,
};
use crate::wire::body::node_pool::{
    NodePool, NodePoolDeleteRequest, NodePoolNodesRequest, NodePoolRequest, NodePoolUpsertRequest,
};
use crate::wire::methods::{self, Takes};

use super::{PlanResult, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::shapes::{self, DrainBody, NodeMetaApplyRequest};

pub(super) fn list(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(
        methods::NodeList,
        &NodeListRequest { query: ask.read()?, list: list_fields(ask)? },
        Rendering::List("Nodes"),
    )
}

/// Returns the optional fields that a list of nodes is asked to include.
fn list_fields(ask: &RouteRequest<'_>) -> Result<NodeListFields, Refusal> {
    let wanted = |name: &str| match ask.query.bool(name) {
        Ok(wanted) => Ok(wanted.unwrap_or(false)),
        Err(error) => {
            let value = ask.query.text(name);
            let text = format!(
                "Failed to parse node list fields: Failed to parse value of {name:?} ({value}) as a bool: {error}"
            );
            Err(refusal(400, &text))
        }
    };
    Ok(NodeListFields {
        fields: Some(NodeItemFields { resources: wanted("resources")?, os: wanted("os")? }),
        wants_silence: false,
    })
}

fn of_node(ask: &RouteRequest<'_>, node_id: &str) -> Result<NodeSpecificRequest, Refusal> {
    Ok(NodeSpecificRequest { node_id: node_id.to_owned(), secret_id: String::new(), query: ask.read()? })
}

pub(super) fn one(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::NodeGetNode, &of_node(ask, ask.part(0))?, Rendering::Node)
}

pub(super) fn checks(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::NodeChecks, &of_node(ask, ask.part(0))?, Rendering::Item("Node", "node not found"))
}

pub(super) fn last_heartbeat(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::NodeHeard, &of_node(ask, ask.part(0))?, Rendering::Only(&["LastHeartbeat"]))
}

pub(super) fn allocations(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::NodeGetAllocs, &of_node(ask, ask.part(0))?, Rendering::List("Allocs"))
}

pub(super) fn drain(ask: &RouteRequest<'_>) -> PlanResult {
    let body: DrainBody = ask.body(methods::NodeUpdateDrain, shapes::DRAIN)?;
    let drain_strategy = body.drain_spec.map(|spec| DrainStrategy {
        deadline: spec.deadline,
        ignore_system_jobs: spec.ignore_system_jobs,
        force_deadline: go_zero_time(),
        started_at: go_zero_time(),
    });
    let arguments = NodeUpdateDrainRequest {
        node_id: ask.part(0).to_owned(),
        drain_strategy,
        mark_eligible: body.mark_eligible,
        meta: body.meta,
        write: ask.write(),
        ..NodeUpdateDrainRequest::default()
    };
    ask.call(methods::NodeUpdateDrain, &arguments, Rendering::Whole(MetaHeaders::Write))
}

pub(super) fn eligibility(ask: &RouteRequest<'_>) -> PlanResult {
    let mut arguments: NodeUpdateEligibilityRequest = ask.body(methods::NodeUpdateEligibility, shapes::ELIGIBILITY)?;
    if arguments.node_id.is_empty() {
        arguments.node_id = ask.part(0).to_owned();
    }
    arguments.write = ask.write();
    ask.call(methods::NodeUpdateEligibility, &arguments, Rendering::Whole(MetaHeaders::Write))
}

pub(super) fn purge(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = NodeDeregisterRequest { node_id: ask.part(0).to_owned(), write: ask.write() };
    ask.call(methods::NodeDeregister, &arguments, Rendering::Whole(MetaHeaders::Write))
}

pub(super) fn evaluate(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = NodeEvaluateRequest { node_id: ask.part(0).to_owned(), write: ask.write() };
    ask.call(methods::NodeEvaluate, &arguments, Rendering::Whole(MetaHeaders::Write))
}

/// Returns the target node's ID from the `node_id` parameter, or else from the body.
fn wanted_node(ask: &RouteRequest<'_>, in_body: &str) -> Result<String, Refusal> {
    match ask.query.non_empty("node_id").unwrap_or(in_body) {
        "" => Err(refusal(400, "No local Node and node_id not provided")),
        id => Ok(id.to_owned()),
    }
}

pub(super) fn stats(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::ClientStatsStats, &of_node(ask, &wanted_node(ask, "")?)?, Rendering::HostStats)
}

const METADATA: Rendering = Rendering::OfNode(&["Dynamic", "Meta", "Static"]);

impl Takes<NodeMetaApplyRequest> for methods::NodeMetaApply {}

pub(super) fn metadata(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.method() {
        "GET" => ask.call(methods::NodeMetaRead, &of_node(ask, &wanted_node(ask, "")?)?, METADATA),
        _ => {
            let mut arguments: NodeMetaApplyRequest = ask.body(methods::NodeMetaApply, shapes::NODE_META)?;
            arguments.node_id = wanted_node(ask, &arguments.node_id)?;
            arguments.query = ask.read()?;
            ask.call(methods::NodeMetaApply, &arguments, METADATA)
        }
    }
}

pub(super) fn identity(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::NodeIdentityGet, &of_node(ask, &wanted_node(ask, "")?)?, Rendering::OfNode(&["Claims"]))
}

pub(super) fn renew_identity(ask: &RouteRequest<'_>) -> PlanResult {
    let in_body = if ask.request.body.is_empty() {
        String::new()
    } else {
        ask.body::<NodeSpecificRequest>(methods::NodeIdentityRenew, shapes::NODE_ONLY)?.node_id
    };
    ask.call(methods::NodeIdentityRenew, &of_node(ask, &wanted_node(ask, &in_body)?)?, Rendering::OfNode(&[]))
}

pub(super) fn collect_garbage(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(
        methods::ClientAllocationsGarbageCollectAll,
        &of_node(ask, &wanted_node(ask, "")?)?,
        Rendering::OfNodeEmpty,
    )
}

pub(super) fn pools(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.method() {
        "PUT" | "POST" => put_pool(ask),
        _ => ask.get(methods::NodePoolList, Rendering::List("NodePools")),
    }
}

pub(super) fn nodes_of_pool(ask: &RouteRequest<'_>) -> PlanResult {
    let (name, query) = (ask.part(0).to_owned(), ask.read()?);
    let arguments = NodePoolNodesRequest { name, query, list: list_fields(ask)? };
    ask.call(methods::NodePoolListNodes, &arguments, Rendering::List("Nodes"))
}

pub(super) fn pool(ask: &RouteRequest<'_>) -> PlanResult {
    let name = ask.part(0).to_owned();
    match ask.method() {
        "PUT" | "POST" => put_pool(ask),
        "DELETE" => {
            let arguments = NodePoolDeleteRequest { names: vec![name], write: ask.write() };
            ask.call(methods::DeleteNodePools, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
        _ => {
            let arguments = NodePoolRequest { name, query: ask.read()? };
            ask.call(methods::GetNodePool, &arguments, Rendering::Item("NodePool", "node pool not found"))
        }
    }
}

fn put_pool(ask: &RouteRequest<'_>) -> PlanResult {
    let pool: NodePool = ask.body(methods::UpsertNodePools, shapes::NODE_POOL)?;
    ask.check_name("Node pool name", &pool.name)?;
    let arguments = NodePoolUpsertRequest { node_pools: vec![pool], write: ask.write() };
    ask.call(methods::UpsertNodePools, &arguments, Rendering::Empty(MetaHeaders::Write))
}
