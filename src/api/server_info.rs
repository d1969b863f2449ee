//! The facts about this server that handlers read from their context.

use std::ops::Deref;
use std::sync::Arc;

use super::auth;
use crate::base::time::WallTime;
use crate::config::Config;
use crate::state::history::Store;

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
#[derive(Clone, Debug)]
pub struct ServerInfo {
    /// The configuration in force, whose keys are read through `Deref`.
    pub config: Config,
    /// A UUID.
    pub id: String,
    /// All known regions, sorted.
    pub regions: Vec<String>,
    /// This server's advertised `ip:port`.
    pub rpc_addr: String,
    /// Whether this server has its certificate from the cluster's own CA.
    pub is_enrolled: bool,
    /// Whether the settings turn the history on. That of keys also needs `consul.history`.
    pub keeps_history: bool,
    /// Whether the log is in a database, so that the leader needs no majority of the servers.
    pub shares_log: bool,
    /// The secret that derives from Consul's gossip key, which agents may ask this server to prove. Empty for none.
    pub gossip_secret: crate::wire::raft::KeyFile,
    /// Key material for the secrets that this server generates.
    pub entropy: auth::secrets::Entropy,
    /// The effective configuration as JSON, without secrets; for Holdfast.AgentSelf.
    pub config_json: Arc<str>,
}

impl ServerInfo {
    /// Whether the settings turn the history of this store on.
    pub(crate) fn keeps_history_of(&self, store: Store) -> bool {
        self.keeps_history && (store == Store::Variables || self.consul_history)
    }
}

impl Deref for ServerInfo {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}
