//! Selects the daemon's consensus engine and its limits. The engines themselves are in `consensus`.

use std::path::Path;

use crate::config::Config;
use crate::consensus::engine::Engine;
use crate::consensus::raft::HardState;
use crate::consensus::{Limits, Recovered};

use crate::edge::storage::files::{unusable, write_whole};

/// Name of the file that marks a data directory whose log is in a database.
const ELSEWHERE: &str = "engine";

/// Returns the configured engine. In a debug build, `HOLDFAST_ENGINE=memory` in the environment selects the in-memory
/// engine, so that single-server tests can run on it.
pub(in crate::edge) fn engine(config: &Config) -> Engine {
    let is_memory = cfg!(debug_assertions) && std::env::var("HOLDFAST_ENGINE").is_ok_and(|name| name == "memory");
    match &config.postgres {
        Some(_) => Engine::Postgres,
        None if is_memory => Engine::Memory,
        None => Engine::Raft,
    }
}

/// Returns the limits of the replica.
pub(in crate::edge) fn limits(config: &Config) -> Limits {
    Limits {
        max_entry_bytes: 16 * 1024 * 1024,
        warn_entry_bytes: 1024 * 1024,
        snapshot_entries: 10_000,
        snapshot_bytes: 64 * 1024 * 1024,
        tick: config.election_timeout / 20,
        election_ticks: 20,
        heartbeat_ticks: 4,
        stalled_sync: config.stalled_sync,
        max_waiting_proposals: 65_536,
    }
}

/// Checks that a data directory belongs to the configured engine, and marks a new one for postgres.
///
/// # Errors
/// The directory was used with the other engine. The message explains how to migrate the state.
pub(super) fn check_folder(config: &Config, path: &Path, recovered: &Recovered) -> Result<(), String> {
    let marker = path.join(ELSEWHERE);
    let is_elsewhere = marker.exists();
    let is_empty =
        recovered.snapshot.is_none() && recovered.entries.is_empty() && recovered.hard_state == HardState::default();
    let (from, to) = match (&config.postgres, is_elsewhere) {
        (Some(_), _) if !is_empty => ("raft", "postgres"),
        (None, true) => ("postgres", "raft"),
        (Some(_), false) => {
            return write_whole(&marker, b"postgres\n").map_err(|error| unusable("writing", &marker, &error));
        }
        _ => return Ok(()),
    };
    Err(format!(
        "{} is of a server with the engine {from}, and cluster.engine is {to:?}. To take the state along, save it with \
         \"holdfast operator snapshot save\", start with an empty data folder that has only the old one's keyring, and \
         restore it there",
        path.display()
    ))
}
