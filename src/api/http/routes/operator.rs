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

use super::{PlanResult, RouteRequest};
use crate::api::http::query::parse_int;
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::shapes;

pub(super) fn raft_peer(ask: &RouteRequest<'_>) -> PlanResult {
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

pub(super) fn rotate_secret(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::SecretRotate, &WriteOnly { write: ask.write() }, Rendering::Empty(MetaHeaders::None))
}

pub(super) fn transfer_leadership(ask: &RouteRequest<'_>) -> PlanResult {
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

pub(super) fn autopilot(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.method() {
        "GET" => ask.get(methods::OperatorAutopilotGetConfiguration, Rendering::Autopilot),
        _ => {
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
    }
}

pub(super) fn health(ask: &RouteRequest<'_>) -> PlanResult {
    // Only the leader knows, so it answers even a stale query.
    let query = QueryOptions { allow_stale: false, ..ask.read()? };
    ask.call(methods::OperatorServerHealth, &GenericRequest { query }, Rendering::ServerHealth)
}

pub(super) fn scheduler(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.method() {
        "GET" => ask.get(methods::OperatorSchedulerGetConfiguration, Rendering::Whole(MetaHeaders::Read)),
        _ => {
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
    }
}

pub(super) fn top(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(
        methods::HoldfastTop,
        &TopRequest { local: false, query: ask.read()? },
        Rendering::Whole(MetaHeaders::None),
    )
}

pub(super) fn rotate(ask: &RouteRequest<'_>) -> PlanResult {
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

pub(super) fn key(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = KeyringDeleteRequest { key_id: ask.part(0).to_owned(), write: ask.write() };
    ask.call(methods::KeyringDelete, &arguments, Rendering::Whole(MetaHeaders::Write))
}

pub(super) fn collect_garbage(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::SystemGarbageCollect, &WriteOnly { write: ask.write() }, Rendering::Empty(MetaHeaders::None))
}
