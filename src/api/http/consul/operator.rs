//! Consul's routes for the members of Raft and their health, and the JSON of their replies.

use serde_json::{Map, Value, json};

use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::router::PlanResult;
use crate::api::service::catalog::member::CONSUL_VERSION;
use crate::wire::body::catalog::{FOR_CONSUL, RaftConfigurationRequest};
use crate::wire::body::operator::{OperatorHealthReply, RaftConfigurationResponse, RaftServer, ServerHealth};
use crate::wire::json::{go_duration_text, go_time_text};
use crate::wire::methods::{self, Takes};

use super::{ConsulRendering, ConsulRequest};

impl Takes<RaftConfigurationRequest> for methods::OperatorRaftGetConfiguration {}
impl Takes<RaftConfigurationRequest> for methods::OperatorServerHealth {}

impl ConsulRequest<'_> {
    fn region_bytes(&self) -> u8 {
        u8::try_from(self.info.region.len()).unwrap_or(0)
    }

    fn operator_read(&self) -> Result<RaftConfigurationRequest, Refusal> {
        Ok(RaftConfigurationRequest { is_for_consul: true, query: self.read()? })
    }

    pub(super) fn raft_configuration(&self) -> PlanResult {
        let kind = ConsulRendering::Raft { region_bytes: self.region_bytes() };
        self.call(methods::OperatorRaftGetConfiguration, &self.operator_read()?, kind)
    }

    pub(super) fn autopilot_health(&self) -> PlanResult {
        let kind = ConsulRendering::Autopilot { region_bytes: self.region_bytes() };
        self.call(methods::OperatorServerHealth, &self.operator_read()?, kind)
    }

    pub(super) fn autopilot_state(&self) -> PlanResult {
        let kind = ConsulRendering::AutopilotState { region_bytes: self.region_bytes() };
        self.call(methods::OperatorServerHealth, &self.operator_read()?, kind)
    }

    /// Refuses a change of Raft that neither a token nor the caller's place could authorize.
    fn require_operator(&self) -> Result<(), Refusal> {
        if self.info.visitors.acl_enabled || self.info.agent.is_open || self.info.is_loopback {
            return Ok(());
        }
        Err(refusal(403, "Permission denied: without ACLs, this call is taken only over loopback"))
    }

    pub(super) fn remove_peer(&self) -> PlanResult {
        self.require_operator()?;
        let (id, address) = (self.query.text("id"), self.query.text("address"));
        if id.is_empty() == address.is_empty() {
            return Err(refusal(400, "Must specify either ?id with the server's ID or ?address with its IP:port"));
        }
        let write = self.write_with_own_token();
        self.sparse_call(methods::OperatorRaftRemovePeerById, ConsulRendering::Empty, |map| {
            map.text("Region", &write.region).text("AuthToken", &write.auth_token);
            map.text("ID", &id).text("Address", &address).flag(FOR_CONSUL, true);
        })
    }

    /// Plans `operator/raft/transfer-leader`. Without an `id`, the leader chooses its successor.
    pub(super) fn transfer_leader(&self) -> PlanResult {
        self.require_operator()?;
        self.sparse_call(methods::OperatorTransferLeadershipToPeer, ConsulRendering::Transferred, |map| {
            map.text("Region", self.region()).text("AuthToken", self.token());
            map.text("ID", self.query.text("id")).flag(FOR_CONSUL, true);
        })
    }
}

/// Returns a server's name without the region that holdfast's own API appends.
fn bare_name(name: &str, region_bytes: u8) -> &str {
    let start = name.get(..name.len().saturating_sub(region_bytes.into()));
    start.and_then(|start| start.strip_suffix('.')).unwrap_or(name)
}

/// Returns the fields that both routes of autopilot have for a server. They differ in the name of that for its liveness.
fn autopilot_row(server: &ServerHealth, liveness: &str, region_bytes: u8) -> Value {
    let status = ["none", "alive", "leaving", "left", "failed"].get(server.serf_status as usize).unwrap_or(&"none");
    json!({
        "ID": server.id, "Name": bare_name(&server.name, region_bytes), "Address": server.address,
        liveness: status, "Version": CONSUL_VERSION, "LastContact": go_duration_text(server.last_contact),
        "LastTerm": server.last_term, "LastIndex": server.last_index, "Healthy": server.healthy,
        "StableSince": go_time_text(&server.stable_since.0),
    })
}

pub(super) fn health(reply: &OperatorHealthReply, region_bytes: u8) -> String {
    let row = |server: &ServerHealth| {
        let mut row = autopilot_row(server, "SerfStatus", region_bytes);
        row["Leader"] = server.leader.into();
        row["Voter"] = server.voter.into();
        row
    };
    let servers = Vec::from_iter(reply.servers.iter().map(row));
    json!({ "Healthy": reply.healthy, "FailureTolerance": reply.failure_tolerance, "Servers": servers }).to_string()
}

pub(super) fn state(reply: &OperatorHealthReply, region_bytes: u8) -> String {
    let row = |server: &ServerHealth| {
        let mut row = autopilot_row(server, "NodeStatus", region_bytes);
        row["Status"] = match (server.leader, server.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "non-voter",
        }
        .into();
        row["NodeType"] = "voter".into();
        row["ReadReplica"] = false.into();
        row["Meta"] = json!({});
        (server.id.clone(), row)
    };
    let servers: Map<String, Value> = reply.servers.iter().map(row).collect();
    let state = json!({
        "Healthy": reply.healthy, "FailureTolerance": reply.failure_tolerance, "OptimisticFailureTolerance": 0,
        "Leader": reply.leader, "Voters": reply.voters, "Servers": servers,
    });
    state.to_string()
}

pub(super) fn raft(reply: &RaftConfigurationResponse, region_bytes: u8) -> String {
    let row = |server: &RaftServer| {
        json!({
            "ID": server.id, "Node": bare_name(&server.node, region_bytes), "Address": server.address,
            "Leader": server.leader, "Voter": server.voter, "ProtocolVersion": server.raft_protocol,
            "LastIndex": server.last_index,
        })
    };
    json!({ "Servers": reply.servers.iter().map(row).collect::<Vec<_>>(), "Index": reply.index }).to_string()
}
