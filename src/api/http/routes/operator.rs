//! Routes for `/v1/operator` and `/v1/system`.
//!
//! Source of the error texts: Nomad `command/agent/operator_endpoint.go`.

use std::net::SocketAddr;

use crate::base::uuid::{UUID_BYTES, is_uuid};
use crate::wire::body::keyring::{KeyringDeleteRequest, KeyringRotateRequest};
use crate::wire::body::operator::{
    AutopilotConfig, AutopilotSetConfigRequest, RaftPeerByIdRequest, RaftPeerRequest, SchedulerConfiguration,
    SchedulerSetConfigurationRequest, WriteOnly,
};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::top::TopRequest;
use crate::wire::methods;

use super::{PlanResult, Route, RouteRequest};
use crate::api::http::query::parse_int;
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{INVALID_METHOD, Refusal, empty_reply, refusal};
use crate::api::http::{Plan, shapes, snapshot};

/// Below `/v1/operator`.
pub(super) static OPERATOR: &[Route] = &[
    Route { pattern: "raft/configuration", plan: raft_configuration },
    Route { pattern: "raft/peer", plan: raft_peer },
    Route { pattern: "raft/transfer-leadership", plan: transfer_leadership },
    Route { pattern: "cluster-secret/rotate", plan: rotate_secret },
    Route { pattern: "autopilot/configuration", plan: autopilot },
    Route { pattern: "autopilot/health", plan: health },
    Route { pattern: "scheduler/configuration", plan: scheduler },
    Route { pattern: "snapshot", plan: snapshot },
    Route { pattern: "license", plan: license },
    Route { pattern: "keyring/keys", plan: |ask| ask.get(methods::KeyringList, Rendering::List("Keys")) },
    Route { pattern: "keyring/rotate", plan: rotate },
    Route { pattern: "keyring/key/*", plan: key },
];

/// Below `/v1/system`.
pub(super) static SYSTEM: &[Route] = &[Route { pattern: "gc", plan: collect_garbage }];

fn raft_configuration(ask: &RouteRequest<'_>) -> PlanResult {
    if ask.method() != "GET" {
        return Err(empty_reply(405).into());
    }
    ask.get(methods::OperatorRaftGetConfiguration, Rendering::Whole(MetaHeaders::None))
}

fn raft_peer(ask: &RouteRequest<'_>) -> PlanResult {
    if ask.method() != "DELETE" {
        return Err(refusal(404, INVALID_METHOD));
    }
    if ask.query.has("address") {
        let text = "Removing a peer by address is not supported in the current raft protocol version";
        return Err(refusal(400, text));
    }
    let Some(id) = ask.query.non_empty("id") else {
        return Err(refusal(400, "Must specify the peer's ID to remove"));
    };
    let arguments = RaftPeerByIdRequest { id: id.to_owned(), write: ask.write() };
    ask.call(methods::OperatorRaftRemovePeerById, &arguments, Rendering::Empty(MetaHeaders::None))
}

fn rotate_secret(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    ask.call(methods::SecretRotate, &WriteOnly { write: ask.write() }, Rendering::Empty(MetaHeaders::None))
}

fn transfer_leadership(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let (ids, addresses) = (ask.query.has("id"), ask.query.has("address"));
    match (ids, addresses) {
        (false, false) => return Err(refusal(400, "must specify id or address")),
        (true, true) => return Err(refusal(400, "must specify either id or address")),
        _ => {}
    }
    let name = if ids { "id" } else { "address" };
    if ask.query.all(name).count() > 1 {
        return Err(refusal(400, &format!("must specify only one {name}")));
    }
    let value = ask.query.text(name);
    if value.is_empty() {
        return Err(refusal(400, &format!("{name} must be non-empty")));
    }
    let mut arguments = RaftPeerRequest { write: ask.write(), ..RaftPeerRequest::default() };
    if ids {
        check_uuid(&value).map_err(|error| refusal(400, &format!("id must be a uuid: {error}")))?;
        arguments.id = value;
    } else {
        value
            .parse::<SocketAddr>()
            .map_err(|error| refusal(400, &format!("address must be in IP:port format: {error}")))?;
        arguments.address = value;
    }
    ask.call(methods::OperatorTransferLeadershipToPeer, &arguments, Rendering::Whole(MetaHeaders::None))
}

/// Whether a text has the form of a UUID; the words are those of go-uuid.
fn check_uuid(text: &str) -> Result<(), &'static str> {
    if text.len() != UUID_BYTES {
        return Err("uuid string is wrong length");
    }
    if is_uuid(text) { Ok(()) } else { Err("uuid is improperly formatted") }
}

fn autopilot(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.method() {
        "GET" => ask.get(methods::OperatorAutopilotGetConfiguration, Rendering::Autopilot),
        "PUT" => {
            let mut config: AutopilotConfig = ask.body_or(
                methods::OperatorAutopilotSetConfiguration,
                "Error parsing autopilot config: ",
                shapes::AUTOPILOT,
            )?;
            let cas = ask.query.guard("cas", "Error parsing cas value")?;
            if let Some(index) = cas {
                config.modify_index = index;
            }
            let arguments =
                AutopilotSetConfigRequest { datacenter: String::new(), config, cas: cas.is_some(), write: ask.write() };
            let shown = if cas.is_some() { Rendering::Whole(MetaHeaders::None) } else { Rendering::True };
            ask.call(methods::OperatorAutopilotSetConfiguration, &arguments, shown)
        }
        _ => Err(refusal(404, INVALID_METHOD)),
    }
}

fn health(ask: &RouteRequest<'_>) -> PlanResult {
    if ask.method() != "GET" {
        return Err(refusal(404, INVALID_METHOD));
    }
    // Only the leader knows, so it answers even a stale query.
    let query = QueryOptions { allow_stale: false, ..ask.read()? };
    ask.call(methods::OperatorServerHealth, &GenericRequest { query }, Rendering::ServerHealth)
}

fn scheduler(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.method() {
        "GET" => ask.get(methods::OperatorSchedulerGetConfiguration, Rendering::Whole(MetaHeaders::Read)),
        "PUT" | "POST" => {
            let mut config: SchedulerConfiguration = ask.body_or(
                methods::OperatorSchedulerSetConfiguration,
                "Error parsing scheduler config: ",
                shapes::SCHEDULER,
            )?;
            let cas = ask.query.guard("cas", "Error parsing cas value")?;
            if let Some(index) = cas {
                config.modify_index = index;
            }
            let arguments = SchedulerSetConfigurationRequest { config, cas: cas.is_some(), write: ask.write() };
            ask.call(methods::OperatorSchedulerSetConfiguration, &arguments, Rendering::Whole(MetaHeaders::Write))
        }
        _ => Err(refusal(405, INVALID_METHOD)),
    }
}

/// GET `/v1/holdfast/top`.
pub(super) fn top(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get_only()?;
    ask.call(
        methods::HoldfastTop,
        &TopRequest { local: false, query: ask.read()? },
        Rendering::Whole(MetaHeaders::None),
    )
}

fn snapshot(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.method() {
        "GET" => snapshot::save(ask.read()?),
        "PUT" | "POST" => snapshot::restore(&ask.query, ask.write()),
        _ => Err(refusal(405, INVALID_METHOD)),
    }
}

/// Answers 204, since there is no licence to read or install.
fn license(ask: &RouteRequest<'_>) -> PlanResult {
    ask.not_for_nomad()?;
    ask.only_read_here()?;
    Ok(Plan::Reply(empty_reply(204)))
}

fn rotate(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let algorithm = ask.query.non_empty("algorithm").or_else(|| ask.query.non_empty("algo")).unwrap_or_default();
    let publish_time = match ask.query.non_empty("publish_time") {
        None => 0,
        Some(text) => parse_int(text).map_err(|error| refusal(400, &format!("invalid publish_time: {error}")))?,
    };
    let arguments = KeyringRotateRequest {
        algorithm: algorithm.to_owned(),
        full: flag(ask, "full")?,
        publish_time,
        write: ask.write(),
    };
    ask.call(methods::KeyringRotate, &arguments, Rendering::Whole(MetaHeaders::Write))
}

/// Reads a boolean parameter that is true if present, unless its value says otherwise.
fn flag(ask: &RouteRequest<'_>, name: &str) -> Result<bool, Refusal> {
    let given = ask.query.bool(name).map_err(|error| refusal(400, &format!("invalid {name}: {error}")))?;
    Ok(given.unwrap_or(ask.query.has(name)))
}

fn key(ask: &RouteRequest<'_>) -> PlanResult {
    ask.only(&["DELETE"])?;
    let arguments = KeyringDeleteRequest { key_id: ask.part(0).to_owned(), write: ask.write() };
    ask.call(methods::KeyringDelete, &arguments, Rendering::Whole(MetaHeaders::Write))
}

fn collect_garbage(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    ask.call(methods::SystemGarbageCollect, &WriteOnly { write: ask.write() }, Rendering::Empty(MetaHeaders::None))
}
