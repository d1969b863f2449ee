//! The facts that a handler has about each server of its region.

use std::time::Duration;

use crate::base::time::WallTime;
use crate::wire::body::health::HealthCondition;
use crate::wire::raft::DiskStatus;

/// The liveness of a server of this region, as this server sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServerStatus {
    /// The server was heard from recently, or is this server.
    #[default]
    Alive,
    /// The server has been silent for longer than the failure detector allows.
    Failed,
    /// The server announced its shutdown, or was removed.
    Left,
}

/// A server of this region, as reported to agents and operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerEntry {
    /// Name without the region.
    pub name: String,
    /// The id, a UUID.
    pub id: String,
    /// `ip:port` that agents and servers dial.
    pub rpc_addr: String,
    /// The server's datacenter.
    pub datacenter: String,
    /// Whether it has a vote.
    pub voter: bool,
    /// Whether it is in raft's configuration, with a vote or without.
    pub is_member: bool,
    /// The server's replica ID in raft.
    pub replica: u64,
    /// `ip:port` of the server's HTTP listener; empty if unknown.
    pub http_addr: String,
    /// The server's build; empty if unknown.
    pub build: String,
    /// The server's liveness.
    pub status: ServerStatus,
    /// Time since the server was last heard from; zero for this server, `None` if never.
    pub last_heard: Option<Duration>,
    /// The longest silence that is normal, given how often the server is heard from.
    pub timeout: Duration,
    /// Last index of the server's log, as last reported.
    pub last_index: u64,
    /// The server's term, as last reported.
    pub last_term: u64,
    /// Last index known to be on the server's disk. Only the leader knows it; 0 elsewhere.
    pub matched: u64,
    /// Time of the last change in the server's health, as seen by the leader.
    pub stable_since: Option<WallTime>,
    /// Free space on the server's disk, as last reported; `None` if unknown.
    pub disk: Option<DiskStatus>,
    /// Set if the server accepts more than the others and so must not lead: a sentence that names it and says how.
    pub lax: Option<String>,
    /// The health conditions that another server last reported; see [`super::Ctx::conditions`] for this one.
    pub conditions: Vec<HealthCondition>,
    /// Whether the address is known only from a data directory or database that may be a copy, or that of a removed
    /// server. It may then lead to a cluster that this server is no part of, and is not given to relays and agents.
    pub may_be_foreign: bool,
    /// The server's `limits.memory`, as last reported; 0 if unknown.
    pub memory_bytes: u64,
    /// Whether the server's state is old, or may be, as last reported.
    pub is_behind: bool,
}

/// Name of the health condition of a server whose database does not answer.
pub(crate) const DATABASE_UNREACHABLE: &str = "database_unreachable";

impl ServerEntry {
    /// Whether the server runs, by its latest heartbeats. Its status shows a failure only seconds later.
    pub(in crate::api) fn answers(&self) -> bool {
        self.status == ServerStatus::Alive && self.last_heard <= Some(self.timeout)
    }

    /// Whether this other server last reported that its database does not answer.
    pub(crate) fn lacks_database(&self) -> bool {
        self.conditions.iter().any(|condition| condition.name == DATABASE_UNREACHABLE)
    }

    /// Returns the reason why this server must not lead, if any, as a sentence that names the server.
    pub(crate) fn gives_way(&self) -> Option<String> {
        self.refuses_writes().or_else(|| self.lax.clone())
    }

    /// Returns the reason why this server refuses writes and must not lead, if any, as a sentence that names it.
    pub(crate) fn refuses_writes(&self) -> Option<String> {
        let disk = self.disk.filter(|disk| disk.is_short)?;
        let (free_bytes, reserve_bytes) = (disk.free_bytes, disk.reserve_bytes());
        let name = &self.name;
        Some(format!("{name} refuses writes: its disk has {free_bytes} bytes free and needs {reserve_bytes}"))
    }
}
