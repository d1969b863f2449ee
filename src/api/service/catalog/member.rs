//! Describes a server or an agent as a member of Consul's gossip pool.

use serde_json::{Value, json};

use crate::api::ServerStatus;

/// The version that Consul's clients are told. Nomad 1.11.3 places no service below 1.8.0, and takes build metadata
/// that contains `ent` for Consul Enterprise.
pub(crate) const CONSUL_VERSION: &str = "1.8.0+holdfast";
/// The value that stands for Consul's commit: the version of the process that answers.
pub(crate) const CONSUL_REVISION: &str = concat!("holdfast-", env!("CARGO_PKG_VERSION"));

/// An entry of `agent/members`, or the `Member` of `agent/self`.
pub(in crate::api) struct Member<'a> {
    pub(in crate::api) id: &'a str,
    pub(in crate::api) name: &'a str,
    pub(in crate::api) address: &'a str,
    /// There is no gossip port, so this is a server's RPC port or an agent's HTTP port.
    pub(in crate::api) port: u16,
    pub(in crate::api) datacenter: &'a str,
    pub(in crate::api) is_server: bool,
    pub(in crate::api) has_acls: bool,
    pub(in crate::api) status: ServerStatus,
}

impl Member<'_> {
    /// Returns the member with the protocol numbers of Consul, without which Orbitz cannot decode it.
    pub(in crate::api) fn to_json(&self) -> Value {
        let status = match self.status {
            ServerStatus::Alive => 1,
            ServerStatus::Left => 3,
            ServerStatus::Failed => 4,
        };
        let mut tags = json!({
            "role": if self.is_server { "consul" } else { "node" },
            "acls": if self.has_acls { "1" } else { "0" },
            "dc": self.datacenter,
            "id": self.id,
            "build": format!("{CONSUL_VERSION}:{CONSUL_REVISION}"),
            "segment": "",
            "vsn": "2",
        });
        if self.is_server {
            tags["port"] = self.port.to_string().into();
        }
        json!({
            "Name": self.name, "Addr": self.address, "Port": self.port, "Tags": tags, "Status": status,
            "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2,
            "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
        })
    }
}
