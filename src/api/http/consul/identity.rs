//! The process behind a Consul listener, as `agent/self` describes it and as sessions are tied to it.

use std::net::IpAddr;

use serde_json::json;

use crate::api::answer::nanos;
use crate::api::http::Plan;
use crate::api::http::reply::json_reply;
use crate::api::http::routes::PlanResult;
use crate::api::kv::session::MIN_TTL;
use crate::api::outcome::Redacted;

use super::ConsulRequest;

/// Serf's number for a member that is alive.
const ALIVE: u8 = 1;

/// The process that a Consul listener belongs to.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConsulAgent {
    /// The name of the server or relay.
    pub(crate) name: String,
    /// The datacenter of the server or relay.
    pub(crate) datacenter: String,
    /// The address or host name at which other machines reach this one.
    pub(crate) host: String,
    /// `consul.max_value_size`, which also limits the body of a transaction.
    pub(crate) max_value_bytes: usize,
    /// The relay's own node, if it has one.
    pub(crate) node: Option<ConsulNode>,
}

/// The node of a relay that is a node agent.
#[derive(Clone, Debug)]
pub(crate) struct ConsulNode {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) secret: Redacted,
    pub(crate) boot_id: String,
    /// The node's address, once the agent has found it.
    pub(crate) address: Option<IpAddr>,
}

impl ConsulAgent {
    /// Returns the name of the node or, if there is none, of the process.
    pub(super) fn node_name(&self) -> &str {
        self.node.as_ref().map_or(&self.name, |node| &node.name)
    }
}

impl ConsulRequest<'_> {
    /// Answers `agent/self`, which needs no token. `consul lock` reads the name, Patroni the least TTL, and Vault
    /// without `api_addr` the address.
    pub(super) fn agent_self(&self) -> PlanResult {
        self.only("GET")?;
        let (agent, name) = (&self.info.agent, self.info.agent.node_name());
        let address = agent.node.as_ref().and_then(|node| node.address);
        let address = address.map_or_else(|| agent.host.clone(), |address| address.to_string());
        let json = json!({
            "Config": { "NodeName": name, "Datacenter": agent.datacenter, "SessionTTLMin": nanos(MIN_TTL) },
            "Member": { "Name": name, "Addr": address, "Status": ALIVE, "Tags": { "dc": agent.datacenter } },
        });
        Ok(Plan::Reply(json_reply(200, json.to_string(), self.query.has("pretty"))))
    }
}
