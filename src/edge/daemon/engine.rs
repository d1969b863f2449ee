//! Selects the daemon's consensus engine and its limits. The engines themselves are in `consensus`.

use std::path::Path;

use crate::api::portions;
use crate::base::id::ReplicaId;
use crate::config::{Config, PostgresConfig};
use crate::consensus::engine::Engine;
use crate::consensus::raft::HardState;
use crate::consensus::{Limits, Recovered};
use crate::server::io::{ClusterFile, Settings, cluster_id_of};

use crate::edge::database::{self, Database, Member};
use crate::edge::storage::cluster_file;
use crate::edge::storage::files::{unusable, write_whole};
use crate::edge::sys::clock::SystemClock;
use crate::edge::sys::signals::Signals;

/// Name of the file that marks a data directory whose log is in a database.
const ELSEWHERE: &str = "engine";

/// Returns the configured engine.
pub(in crate::edge) fn engine(config: &Config) -> Engine {
    if config.postgres.is_some() { Engine::Postgres } else { Engine::Raft }
}

/// Returns the limits of the replica.
pub(in crate::edge) fn limits(config: &Config, memory_bytes: usize) -> Limits {
    let max_entry_bytes = 16 * 1024 * 1024;
    Limits {
        max_entry_bytes,
        warn_entry_bytes: 1024 * 1024,
        snapshot_entries: 10_000,
        snapshot_bytes: 64 * 1024 * 1024,
        tick: config.election_timeout / 20,
        election_ticks: 20,
        heartbeat_ticks: 4,
        stalled_sync: config.stalled_sync,
        max_waiting_proposals: 65_536,
        max_waiting_bytes: max_entry_bytes + portions::PROPOSALS.of(memory_bytes),
    }
}

/// Checks that a data directory belongs to the configured engine.
///
/// # Errors
/// The directory was used with the other engine. The message explains how to migrate the state.
pub(super) fn check_folder(config: &Config, path: &Path, recovered: &Recovered) -> Result<(), String> {
    let is_elsewhere = path.join(ELSEWHERE).exists();
    let is_empty =
        recovered.snapshot.is_none() && recovered.entries.is_empty() && recovered.hard_state == HardState::default();
    let (from, to) = match (&config.postgres, is_elsewhere) {
        (Some(_), _) if !is_empty => ("raft", "postgres"),
        (None, true) => ("postgres", "raft"),
        _ => return Ok(()),
    };
    Err(format!(
        "{} is of a server with the engine {from}, and cluster.engine is {to:?}. To take the state along, save it with \
         \"holdfast operator snapshot save\", start with an empty data directory that has only the old one's keyring, \
         and restore it there: see \"Change the engine\" in holdfast-setups(7)",
        path.display()
    ))
}

/// Opens the database, and records its cluster ID and the engine in the data directory. Returns `None` if the daemon is
/// stopped while it waits.
///
/// # Errors
/// The database refuses permanently, or the data directory cannot be used.
pub(super) fn open_database(
    config: &PostgresConfig,
    data_dir: &Path,
    settings: &Settings,
    replica: ReplicaId,
    clock: SystemClock,
    signals: &mut Signals,
) -> Result<Option<Database>, String> {
    let (marker, secrets) = (data_dir.join(ELSEWHERE), &settings.cluster_secrets);
    let own = cluster_id_of(std::slice::from_ref(&settings.server_id));
    let remembered = match settings.cluster.cluster_id.as_str() {
        // Released versions wrote no cluster file on a server that bootstrapped its cluster and stayed alone.
        "" => (marker.exists() && secrets.kept.number > 0).then_some(own.as_str()),
        stored => Some(stored),
    };
    let member = Member {
        replica,
        name: &settings.name,
        address: &settings.advertise_rpc,
        cluster_id: &own,
        remembered,
        data_dir,
        has_secret: secrets.kept.number > 0 || !secrets.given.0.is_empty(),
    };
    let Some(database) = database::open(config, &member, clock, signals)? else { return Ok(None) };
    if settings.cluster.cluster_id.is_empty() {
        let cluster_id = database.cluster_id.clone();
        cluster_file::keep(data_dir, &ClusterFile { cluster_id, ..settings.cluster.clone() })?;
    }
    if !marker.exists() {
        write_whole(&marker, b"postgres\n").map_err(|error| unusable("writing", &marker, &error))?;
    }
    Ok(Some(database))
}
