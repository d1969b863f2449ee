//! The process behind a Consul listener, as `agent/self` describes it and as sessions are tied to it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::json;

use crate::api::ServerStatus;
use crate::api::answer::nanos;
use crate::api::http::Plan;
use crate::api::http::reply::json_reply;
use crate::api::http::router::PlanResult;
use crate::api::kv::session::MIN_TTL;
use crate::api::outcome::Redacted;
use crate::api::service::agent_call::AgentCall;
use crate::api::service::catalog::member::{CONSUL_REVISION, CONSUL_VERSION, Member};

use super::{ConsulRendering, ConsulRequest};

/// The date of a build of Consul that was given none.
const NO_DATE: &str = "1970-01-01T00:00:01Z";

/// The process that a Consul listener belongs to.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConsulAgent {
    /// The name of the server or relay.
    pub(crate) name: String,
    /// The names of the process's own site and of the linked ones.
    pub(crate) sites: std::sync::Arc<crate::api::site::names::SiteNames>,
    /// The address or host name at which other machines reach this one.
    pub(crate) host: String,
    /// The server's ID; `None` for a relay.
    pub(crate) server_id: Option<String>,
    /// The advertised `host:port` of a server's RPC, or of a relay's HTTP API.
    pub(crate) advertised: String,
    /// `consul.max_value_size`, which also limits the body of a transaction.
    pub(crate) max_value_bytes: usize,
    /// Whether the agent shows the servers a token in place of a certificate.
    pub(crate) lacks_certificate: bool,
    /// Whether the relay's process also runs a server.
    pub(crate) is_beside_server: bool,
    /// `consul.open`
    pub(crate) is_open: bool,
    /// `consul.token_only_for_https`
    pub(crate) token_only_for_https: bool,
    /// The ports by which an address to join is understood.
    pub(crate) join_ports: crate::config::consul::JoinPorts,
    /// Whether the agent has no server to ask until `agent/join` gives it one.
    pub(crate) awaits_join: bool,
    /// The RPC address of the leader, if one is known.
    pub(crate) leader: String,
    /// Whether the servers are known to require no tokens.
    pub(crate) lacks_acls: bool,
    /// Whether this is a relay that reaches no server.
    pub(crate) lacks_servers: bool,
    /// `dns.domain`
    pub(crate) dns_domain: String,
    /// `consul.ui`
    pub(crate) has_ui: bool,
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
    /// The node's metadata, if the request is for `agent/self`.
    pub(crate) meta: BTreeMap<String, String>,
    /// The node's address, once the agent has found it.
    pub(crate) address: Option<IpAddr>,
}

impl ConsulAgent {
    /// Returns the name by which the process calls its site.
    pub(in crate::api::http) fn datacenter(&self) -> &str {
        &self.sites.shown
    }

    /// Returns the name of the node or, if there is none, of the process.
    pub(super) fn node_name(&self) -> &str {
        self.node.as_ref().map_or(&self.name, |node| &node.name)
    }

    fn id(&self) -> &str {
        self.node.as_ref().map(|node| &node.id).or(self.server_id.as_ref()).map_or("", String::as_str)
    }

    fn is_server(&self) -> bool {
        self.server_id.is_some() || self.is_beside_server
    }

    /// Returns the process as a member of Consul's.
    pub(super) fn member(&self, has_acls: bool) -> serde_json::Value {
        let address = self.node.as_ref().and_then(|node| node.address);
        let address = &address.map_or_else(|| self.host.clone(), |address| address.to_string());
        let port = self.advertised.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0);
        let (id, name, datacenter, is_server) = (self.id(), self.node_name(), self.datacenter(), self.is_server());
        Member { id, name, address, port, datacenter, is_server, has_acls, status: ServerStatus::Alive }.to_json()
    }
}

impl ConsulRequest<'_> {
    /// Answers `agent/metrics` as `/v1/metrics`. Consul also takes the media types that Prometheus asks for as a format.
    ///
    /// A caller that is not on loopback gets them only after a call has shown its permission.
    pub(super) fn metrics(&self) -> PlanResult {
        let accepted = self.request.header("accept").unwrap_or_default().replace(' ', "");
        let is_scraper =
            ["application/openmetrics-text", "text/plain;version=0.0.4"].iter().any(|it| accepted.contains(it));
        let prometheus = is_scraper || self.query.get("format") == Some("prometheus");
        let info = self.info;
        // A relay may not know yet whether its servers have ACLs.
        let lacks_acls = info.agent.server_id.is_some() && !info.visitors.acl_enabled;
        if info.is_loopback || info.is_loopback_with_tls || lacks_acls || info.fronts_nomad {
            return Ok(Plan::Metrics { prometheus, pretty: self.query.has("pretty") });
        }
        let request = self.agent_request(AgentCall::ReadMetrics, info.agent.node_name());
        self.call_agent(request, ConsulRendering::Metrics { prometheus })
    }

    /// Answers `agent/version`. A build has no date, so that it can be reproduced.
    pub(super) fn agent_version(&self) -> PlanResult {
        let version =
            json!({ "HumanVersion": CONSUL_VERSION, "SHA": CONSUL_REVISION, "BuildDate": NO_DATE, "FIPS": "" });
        self.constant(version.to_string())
    }

    /// Answers `agent/self`, which needs no token. `consul lock` reads the name, Patroni the least TTL, and Vault
    /// without `api_addr` the address.
    ///
    /// Nomad places a sidecar or a gateway only where `GRPCPort` is above 0.
    pub(super) fn agent_self(&self) -> PlanResult {
        let (agent, name) = (&self.info.agent, self.info.agent.node_name());
        let (id, datacenter, is_server) = (agent.id(), agent.datacenter(), agent.is_server());
        // Only a server knows who may read the metadata, and probes must not wait for one.
        let node =
            agent.node.as_ref().filter(|node| !node.meta.is_empty() && (agent.lacks_acls || !agent.lacks_servers));
        let meta = node.map_or_else(|| json!({}), |node| json!(node.meta));
        let has_acls = self.info.visitors.acl_enabled;
        let member = agent.member(has_acls);
        let mut json = json!({
            "Meta": meta, "Coord": null, "xDS": null,
            "Config": {
                "PrimaryDatacenter": datacenter,
                "NodeName": name, "NodeID": id, "Datacenter": datacenter, "Server": is_server,
                "Version": CONSUL_VERSION, "Revision": CONSUL_REVISION, "SessionTTLMin": nanos(MIN_TTL),
            },
            "DebugConfig": {
                "ConnectEnabled": false, "GRPCPort": -1, "ACLsEnabled": has_acls, "Datacenter": datacenter,
                "NodeName": name, "ServerMode": is_server, "AdvertiseAddrLAN": member["Addr"],
                "DNSDomain": format!("{}.", agent.dns_domain),
                "SerfAdvertiseAddrLAN": format!("tcp://{}", agent.advertised),
            },
            "Member": member,
            "Stats": {
                "build": { "version": CONSUL_VERSION, "revision": CONSUL_REVISION, "prerelease": "" },
                "consul": {
                    "server": is_server.to_string(), "leader_addr": agent.leader,
                    "acl": if has_acls { "enabled" } else { "disabled" },
                },
            },
        });
        if is_server {
            let leads = agent.leader == agent.advertised;
            json["Stats"]["consul"]["leader"] = leads.to_string().into();
            json["Stats"]["raft"] = json!({ "state": if leads { "Leader" } else { "Follower" } });
        }
        if node.is_some() && !agent.lacks_acls {
            return self.call_agent(self.agent_request(AgentCall::ReadSelf(json), name), ConsulRendering::Agent);
        }
        Ok(Plan::Reply(json_reply(200, json.to_string(), self.query.has("pretty"))))
    }
}
