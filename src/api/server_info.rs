//! The facts about this server that handlers read from their context.

use std::sync::Arc;
use std::time::Duration;

use super::{auth, quotas};
use crate::base::network::Network;
use crate::base::time::WallTime;

/// The status of the local raft replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The last term.
    pub last_term: u64,
    /// The last index in the log.
    pub last_index: u64,
    /// Time since which this server has known the leader.
    pub stable_since: Option<WallTime>,
    /// The last index that is applied here, and so known to be committed.
    pub applied: u64,
    /// Members with a vote.
    pub voters: u64,
    /// Members without a vote.
    pub learners: u64,
    /// Whether the log is in a shared database, so that no quorum of servers is needed.
    pub shares_log: bool,
}

/// A server's identity and settings. They change only on a reload, or when another region becomes known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Name without the region.
    pub name: String,
    /// A UUID.
    pub id: String,
    /// The region.
    pub region: String,
    /// The datacenter.
    pub datacenter: String,
    /// All known regions, sorted.
    pub regions: Vec<String>,
    /// This server's advertised `ip:port`.
    pub rpc_addr: String,
    /// Number of servers that the cluster was bootstrapped with.
    pub bootstrap_expect: u64,
    /// Whether certificates' names are to be checked (TLS and `tls.verify_server_hostname`).
    pub verify_tls_names: bool,
    /// Networks of the load balancers and relays that are trusted to name the original caller.
    pub proxies: Arc<[Network]>,
    /// Whether callers need a token.
    pub acl_enabled: bool,
    /// `consul.open`
    pub is_open: bool,
    /// Whether `consul.default_policy` allows what no rule of Consul's policies covers.
    pub consul_allows: bool,
    /// Whether this server has its certificate from the cluster's own CA.
    pub is_enrolled: bool,
    /// Maximum size of a variable's item names and values, combined, in bytes.
    pub variables_max_bytes: usize,
    /// Whether the settings turn the history of variables on.
    pub keeps_history: bool,
    /// Whether `variables.history_versions` leaves room for more than the newest version.
    pub keeps_replaced: bool,
    /// The shortest TTL of a lock.
    pub locks_min_ttl: Duration,
    /// The longest lifetime of a new token that expires.
    pub max_token_ttl: Duration,
    /// The namespace whose policies and quotas apply to Consul's keys.
    pub consul_namespace: String,
    /// Maximum size of the value of a Consul key, in bytes.
    pub consul_max_value_bytes: usize,
    /// Whether the log is in a database, so that the leader needs no majority of the servers.
    pub shares_log: bool,
    /// Whether an administrator's snapshot has its keys unencrypted, as under `holdfastd agent`.
    pub gives_open_snapshots: bool,
    /// The secret that derives from Consul's gossip key, which agents may ask this server to prove. Empty for none.
    pub gossip_secret: crate::wire::raft::KeyFile,
    /// Quotas per namespace and per client address.
    pub quotas: quotas::Quotas,
    /// Key material for the secrets that this server generates.
    pub entropy: auth::secrets::Entropy,
    /// The effective configuration as JSON, without secrets; for Holdfast.AgentSelf.
    pub config_json: Arc<str>,
}
