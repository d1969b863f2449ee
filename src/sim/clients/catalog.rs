//! A client that registers and removes services without an agent, and creates Consul sessions that name checks.

use crate::base::service::CheckStatus;
use crate::sim::agents::registrants::FIRST_PORT;
use crate::sim::context::SimContext;
use crate::wire::body::agentless::{DeregisterRequest, RegisterRequest};
use crate::wire::body::kv::KvSessionCreateRequest;
use crate::wire::body::query::WriteRequest;
use crate::wire::entry::catalog::{CatalogCheck, CatalogInstance, CatalogRegistration, CatalogRemoval};
use crate::wire::entry::kv::KvSessionChecks;
use crate::wire::entry::service::InstanceDetails;
use crate::wire::msgpack::Msg;

use super::workload::pick;

/// The service of all instances without an agent.
pub(in crate::sim) const SERVICE: &str = "external";
/// The nodes without an agent. The name of each is also its ID.
pub(in crate::sim) const NODES: [&str; 2] =
    ["00000000-0000-4000-8000-000000000085", "00000000-0000-4000-8000-000000000086"];
/// The IDs of the instances on each node. An instance has one check, with the same ID.
const INSTANCES: [&str; 2] = ["one", "two"];
/// The TTL of a session. Nobody renews it, so it ends before the simulation does.
const TTL: &str = "15s";

/// A write to the catalog, or a new session.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CatalogRequest {
    /// Adds or replaces an instance with its check.
    Register { node: &'static str, instance: &'static str, is_critical: bool },
    /// Removes an instance, or else a check, or else the node. An empty ID names nothing.
    Deregister { node: &'static str, instance: &'static str, check: &'static str },
    /// Creates a session that names one check.
    Session { node_id: String, check: String },
}

impl CatalogRequest {
    /// Chooses a request at random.
    pub(super) fn next(cx: &mut SimContext) -> CatalogRequest {
        let (node, instance) = (pick(cx, &NODES), pick(cx, &INSTANCES));
        let (machine, port) = (cx.rng.below(cx.options.agents as u64) as usize, FIRST_PORT + pick(cx, &[0, 1]));
        let agent = cx.history.machines.all.get(machine).and_then(|machine| cx.fleet.get(machine.node));
        let agent_id = agent.map(|node| node.id.clone()).unwrap_or_default();
        match cx.rng.below(20) {
            0..7 => CatalogRequest::Register { node, instance, is_critical: cx.rng.chance(1, 4) },
            7 => CatalogRequest::Deregister { node, instance, check: "" },
            8 => CatalogRequest::Deregister { node, instance: "", check: instance },
            9 => CatalogRequest::Deregister { node, instance: "", check: "" },
            10..14 => CatalogRequest::Session { node_id: node.to_owned(), check: instance.to_owned() },
            _ => CatalogRequest::Session { node_id: agent_id, check: format!("service:program-{port}") },
        }
    }

    /// Returns the method and the encoded body.
    pub(super) fn encode(&self, write: WriteRequest) -> (&'static str, Vec<u8>) {
        match *self {
            CatalogRequest::Register { node, instance, is_critical } => {
                let status = if is_critical { CheckStatus::Critical } else { CheckStatus::Passing }.as_str().to_owned();
                let details = InstanceDetails { id: instance.into(), ..InstanceDetails::default() };
                let check =
                    CatalogCheck { id: instance.into(), service_id: instance.into(), status, ..Default::default() };
                let registration = CatalogRegistration {
                    node: node.into(),
                    node_id: node.into(),
                    address: "192.0.2.85".into(),
                    instance: Some(CatalogInstance { name: SERVICE.into(), details, ..CatalogInstance::default() }),
                    checks: vec![check],
                    ..CatalogRegistration::default()
                };
                (
                    "Holdfast.CatalogRegister",
                    RegisterRequest { definitions: Vec::new(), registration, write }.to_bytes(),
                )
            }
            CatalogRequest::Deregister { node, instance, check } => {
                let removal = CatalogRemoval { node: node.into(), service_id: instance.into(), check_id: check.into() };
                ("Holdfast.CatalogDeregister", DeregisterRequest { has_own_token: false, removal, write }.to_bytes())
            }
            CatalogRequest::Session { ref node_id, ref check } => {
                let (node_id, checks) = (node_id.as_str().into(), vec![check.clone()]);
                let checks = Some(KvSessionChecks { node_id, checks, ..KvSessionChecks::default() });
                let request = KvSessionCreateRequest { ttl: TTL.into(), checks, write, ..Default::default() };
                ("Holdfast.KVSessionCreateChecked", request.to_bytes())
            }
        }
    }
}
