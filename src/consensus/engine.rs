//! Selects and starts a consensus engine, for both the daemon and the simulation.

use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::base::words::words;
use crate::consensus::lease::LeaseReplica;
use crate::consensus::lease::io::LeaseTimes;
use crate::consensus::memory::MemoryReplica;
use crate::consensus::raft::RaftReplica;
use crate::consensus::{Limits, Recovered, Replica};

words! {
    /// The available consensus engines.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum Engine {
        /// A group of one to seven servers with a log each.
        #[default]
        Raft = "raft",
        /// Two servers or more beside a PostgreSQL database, which has the log.
        Postgres = "postgres",
        /// One server without votes, for tests only.
        Memory = "memory",
    }
    /// Returns the engine's name in logs and in the configuration.
    pub fn name;
}

/// Parameters for starting a replica, common to all engines.
pub struct StartParams {
    /// ID of the replica.
    pub id: ReplicaId,
    /// Seed of all randomness. Must differ between processes.
    pub seed: u64,
    /// Settings.
    pub limits: Limits,
    /// Contents of the log and the latest snapshot.
    pub recovered: Recovered,
    /// Whether the server bootstraps a single-server cluster if nothing was recovered.
    pub(crate) founds_alone: bool,
    /// Lease timing, for the engine that uses a lease.
    pub(crate) lease: LeaseTimes,
    /// The time.
    pub now: Instant,
}

impl Engine {
    /// Starts a replica. The caller must poll its outputs immediately.
    ///
    /// # Errors
    /// Fails with a description if the recovered data is inconsistent or belongs to another engine.
    pub fn start(self, beginning: StartParams) -> Result<Box<dyn Replica + Send>, String> {
        let StartParams { id, seed, limits, recovered, founds_alone, lease, now } = beginning;
        match self {
            Engine::Raft => {
                let founders = founds_alone.then(|| vec![id]);
                Ok(Box::new(RaftReplica::new(id, seed, limits, recovered, founders, now)?))
            }
            Engine::Postgres => Ok(Box::new(LeaseReplica::new(id, seed, &limits, lease, now))),
            Engine::Memory if founds_alone => Ok(Box::new(MemoryReplica::new(id, &limits, recovered)?)),
            Engine::Memory => Err("the engine memory is for one server".to_owned()),
        }
    }
}
