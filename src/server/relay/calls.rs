//! Calls that a relay answers itself, because they concern its own process.

use serde_json::{Value, json};

use crate::api::methods::RelayRequest;
use crate::forward::servers::{Neighbour, Servers};
use crate::wire::body::health::RelayInfo;
use crate::wire::body::operator::{AgentSelfResponse, RelayMoveRequest, RelayResponse, RelayServer};
use crate::wire::class::with_status;
use crate::wire::msgpack::Msg;

use super::node_sessions::NodeSessions;
use crate::server::conns::Connections;
use crate::server::forwarding::Forwarding;
use crate::server::io::Settings;
use crate::server::streams::ServedStreams;

/// Maximum number of streams in a listing.
const LISTED_MAX: usize = 10_000;

/// A permission that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    AgentRead,
    AgentWrite,
    OperatorRead,
}

impl RelayRequest {
    /// Returns the permission that the caller needs, if any.
    pub(super) fn permission(self) -> Option<Permission> {
        match self {
            RelayRequest::Ping | RelayRequest::Health => None,
            RelayRequest::AgentSelf => Some(Permission::AgentRead),
            RelayRequest::Connections | RelayRequest::Table => Some(Permission::OperatorRead),
            RelayRequest::Leave | RelayRequest::Reload | RelayRequest::Drain => Some(Permission::AgentWrite),
        }
    }

    /// Whether only callers on the relay's host may make the request, whatever their token.
    pub(super) fn is_local_only(self) -> bool {
        matches!(self, RelayRequest::Connections | RelayRequest::Table | RelayRequest::Leave | RelayRequest::Drain)
    }
}

/// Returns the address of the server that a request to move traffic names.
///
/// # Errors
/// The relay knows no such server, or none to move the traffic to.
pub(in crate::server) fn server_to_leave(body: &[u8], servers: &Servers) -> Result<String, String> {
    let wanted = RelayMoveRequest::from_bytes(body).map_err(|error| error.to_string())?.server;
    let addresses = || servers.neighbours().iter().map(|server| &*server.address);
    let found = addresses().find(|address| *address == wanted).or_else(|| Some(servers.named(&wanted)?));
    let Some(address) = found else {
        let known =
            if addresses().next().is_some() { addresses().collect::<Vec<_>>().join(", ") } else { "none".into() };
        return Err(with_status(400, format_args!("the relay knows no such server; it knows: {known}")));
    };
    if servers.alive().all(|other| **other == *address) {
        return Err(with_status(400, format_args!("nothing was moved: no server but {address} is alive")));
    }
    Ok(address.to_owned())
}

/// Returns the description of this relay that any caller may read.
pub(in crate::server) fn info(settings: &Settings, forwarding: &Forwarding) -> RelayInfo {
    let scheme = if settings.http_security.tls.is_some() { "https" } else { "http" };
    let ui = if settings.ui { format!("{scheme}://{}/ui/", settings.advertise_http) } else { String::new() };
    let is_agent = settings.relay.as_ref().is_some_and(|relay| relay.node.is_some());
    RelayInfo { ui, fronts_nomad: forwarding.fronts_nomad(), is_agent }
}

/// Returns the relay's configuration and statistics. `has_acls` is true if its servers require tokens.
pub(in crate::server) fn agent_self(settings: &Settings, forwarding: &Forwarding, has_acls: bool) -> AgentSelfResponse {
    let mut config: Value = serde_json::from_str(&settings.config_json).unwrap_or_default();
    if let Some(config) = config.as_object_mut() {
        // The `nomad` CLI would print links to pages of jobs, which this web UI does not have.
        let hints = settings.ui && !forwarding.fronts_nomad();
        config.insert("UI".to_owned(), json!({ "Enabled": hints, "ShowCLIHints": hints }));
        config.insert("ACL".to_owned(), json!({ "Enabled": has_acls }));
        config.insert("Server".to_owned(), json!({ "Enabled": false }));
        config.insert("Relay".to_owned(), json!({ "Enabled": true, "Servers": settings.relay_servers() }));
    }
    let servers = &forwarding.servers;
    let stats = json!({
        "relay": {
            "known_servers": servers.neighbours().len().to_string(),
            "alive_servers": servers.alive().count().to_string(),
            "leader_addr": servers.leader().map_or("", |leader| &**leader),
        },
        "runtime": { "version": settings.version },
    });
    AgentSelfResponse { config_json: config.to_string(), stats_json: stats.to_string() }
}

/// Returns the relay's status: its servers with their load, and its streams.
pub(in crate::server) fn table(
    forwarding: &Forwarding,
    node_sessions: &NodeSessions,
    streams: &ServedStreams,
    conns: &Connections,
) -> RelayResponse {
    let bridged = streams.list_bridged(conns);
    let row = |server: &Neighbour| RelayServer {
        address: server.address.to_string(),
        name: server.name.clone(),
        alive: server.is_alive && !forwarding.servers.reachability.is_silent(&server.address),
        leader: server.leads,
        calls: forwarding.outbound.under_way().filter(|(_, to, _)| **to == server.address).count() as u64,
        streams: bridged.iter().filter(|stream| *stream.server == *server.address).count() as u64,
        nodes: node_sessions.at(&server.address) as u64,
    };
    let mut servers: Vec<RelayServer> = forwarding.servers.neighbours().iter().map(row).collect();
    servers.sort_by(|one, other| one.address.cmp(&other.address));
    let total = bridged.len() as u64;
    RelayResponse { servers, streams: bridged.into_iter().take(LISTED_MAX).collect(), total }
}
