//! Starts and stops the daemon's consensus thread.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError};
use log::warn;
use ring::digest::{SHA256, digest};

use crate::base::id::ReplicaId;
use crate::base::time::Clock;
use crate::config::Config;
use crate::consensus::engine::{Engine, StartParams};
use crate::consensus::raft::Log;
use crate::consensus::raft::stored_members::Members;
use crate::consensus::{Notice, Recovered};
use crate::server::io::Settings;
use crate::state::State;

use super::super::consensus::channel::ConsensusChannel;
use super::super::consensus::local_snapshots::LocalSnapshots;
use super::super::consensus::{self, ConsensusCommand, ConsensusParts, SnapshotWriter};
use super::super::database::{self, Database};
use super::super::storage::cluster_file;
use super::super::storage::data_dir::DataDir;
use super::super::storage::files::DataFolder;
use super::super::storage::snapshots::SnapshotFiles;
use super::super::sys::clock::SystemClock;
use super::super::sys::signals::Signals;
use super::super::workers::inbox::LoopWaker;

use super::{COMMANDS_MAX, LAST_ENTRIES_WAIT, NOTICES_MAX, engine};

/// Handle to the consensus thread.
pub(super) struct Consensus {
    /// The snapshot files, if the raft engine keeps them on the data disk.
    pub(super) snapshots: Option<SnapshotFiles>,
    pub(super) commands: Sender<ConsensusCommand>,
    /// Channel for inputs other than proposals. `None` once the event loop has taken it.
    pub(super) channel: Option<ConsensusChannel>,
    pub(super) replica: ReplicaId,
    /// ID of the cluster as stored in the database, with the postgres engine.
    pub(super) cluster_id: Option<String>,
    pub(super) notices: Receiver<Vec<Notice>>,
    /// `None` once the thread has been joined.
    pub(super) thread: Option<thread::JoinHandle<()>>,
    pub(super) current_state: Arc<ArcSwap<State>>,
    /// Lock on the data directory, held until the log is closed.
    _lock: super::super::storage::data_dir::DataDirLock,
}

/// Capacity of the channel from a server to the agent in its process. It exceeds the number of reports that can be due.
pub(super) const REPORTS_MAX: usize = 128;

/// Opens the data directory, recovers the replica from it and starts the consensus thread. Returns `None` if the daemon
/// is stopped while it waits for the database.
pub(super) fn start_consensus(
    config: &Config,
    folder: &DataFolder,
    settings: &Settings,
    clock: SystemClock,
    waker: &Arc<LoopWaker>,
    signals: &mut Signals,
) -> Result<Option<Consensus>, String> {
    if config.postgres.is_none() && settings.cluster.known.is_empty() {
        super::super::storage::data_dir::check_only_log(folder.path())?;
    }
    super::super::sys::memory_limit::watch_loading(settings.memory_bytes);
    let dir = DataDir::open(folder.path())?;
    for warning in &dir.warnings {
        warn!("{warning}");
    }
    engine::check_folder(config, folder.path(), &dir.recovered)?;
    cluster_file::warn_if_lost(folder.path(), &dir.recovered);
    let id = replica_of_disk(&settings.server_id, &dir.recovered)?;
    let database = match &config.postgres {
        None => None,
        Some(postgres) => match engine::open_database(postgres, folder.path(), settings, id, clock, signals)? {
            None => return Ok(None),
            there => there,
        },
    };
    let replica = engine::engine(config).start(StartParams {
        id,
        seed: settings.seed,
        limits: engine::limits(config, settings.memory_bytes),
        recovered: dir.recovered,
        // Several servers bootstrap once they know each other; the server state machine decides when.
        founds_alone: settings.founds_at_once() && settings.cluster.lost_entries == 0,
        lease: config.postgres.as_ref().map(database::times).unwrap_or_default(),
        now: clock.now(),
    })?;
    let current_state = Arc::new(ArcSwap::new(replica.state()));
    let (commands, receiver) = crossbeam_channel::bounded(COMMANDS_MAX);
    let (sender, notices) = crossbeam_channel::bounded(NOTICES_MAX);
    let (channel, inputs) = ConsensusChannel::new();
    let local = (engine::engine(config) == Engine::Raft)
        .then(|| LocalSnapshots { files: dir.snapshots.clone(), floor_bytes: config.min_free_bytes });
    let (snapshots, waker) = (dir.snapshots, waker.clone());
    let on_disk: Arc<SnapshotWriter> = Arc::new(move |meta, state| snapshots.write(meta, state));
    let (cluster_id, log, write_snapshot, lease): (_, Box<dyn Log + Send>, _, _) = match database {
        Some(Database { cluster_id, channel, log, write_snapshot }) => {
            (Some(cluster_id), log, write_snapshot, Some(channel))
        }
        None => (None, Box::new(dir.log), on_disk, None),
    };
    let parts = ConsensusParts {
        replica,
        log,
        write_snapshot,
        local: local.clone(),
        lease,
        commands: receiver,
        inputs,
        state: current_state.clone(),
        notices: sender,
        wake: Box::new(move || waker.ring()),
        clock: Box::new(clock),
    };
    let thread = consensus::spawn(parts).map_err(|error| format!("the consensus thread: {error}"))?;
    Ok(Some(Consensus {
        commands,
        channel: Some(channel),
        snapshots: local.map(|local| local.files),
        replica: id,
        cluster_id,
        notices,
        thread: Some(thread),
        current_state,
        _lock: dir.lock,
    }))
}

/// Returns the replica ID for a data directory. A single server that was bootstrapped as replica 1 keeps that ID.
pub(in crate::edge) fn replica_of_disk(server_id: &str, recovered: &Recovered) -> Result<ReplicaId, String> {
    let id = replica_id(server_id);
    let members = Members::of(recovered)?;
    let is_first = members.voters.contains(&ReplicaId(1)) && !members.voters.contains(&id);
    Ok(if is_first { ReplicaId(1) } else { id })
}

/// Derives the replica ID from the server ID, so that it is stable across restarts. Never 0.
pub(in crate::edge) fn replica_id(server_id: &str) -> ReplicaId {
    let hash = digest(&SHA256, server_id.as_bytes());
    let number = hash.as_ref().iter().take(8).fold(0u64, |n, byte| n << 8 | u64::from(*byte));
    ReplicaId(number.max(1))
}

/// Returns a function that sends proposals to the consensus thread without blocking, and gives them back if the channel
/// is full.
pub(super) fn hand_over(commands: Sender<ConsensusCommand>) -> consensus::proposals::HandOver {
    Box::new(move |since, proposals| match commands.try_send(ConsensusCommand::Propose(since, proposals)) {
        Ok(()) => Ok(()),
        Err(TrySendError::Full(command) | TrySendError::Disconnected(command)) => match command {
            ConsensusCommand::Propose(_, proposals) => Err(proposals),
            ConsensusCommand::Stop => Ok(()),
        },
    })
}

impl Drop for Consensus {
    /// Stops the thread so that the log is closed cleanly, even if startup failed halfway.
    fn drop(&mut self) {
        let deadline = std::time::Instant::now() + LAST_ENTRIES_WAIT;
        let mut stop = Some(ConsensusCommand::Stop);
        // The thread may be blocked on a full channel of notices, so drain that until it disconnects.
        loop {
            if let Some(command) = stop.take()
                && let Err(TrySendError::Full(command)) = self.commands.try_send(command)
            {
                stop = Some(command);
            }
            match self.notices.recv_timeout(Duration::from_millis(50)) {
                Err(RecvTimeoutError::Disconnected) => break,
                Ok(_) | Err(RecvTimeoutError::Timeout) if std::time::Instant::now() < deadline => {}
                Ok(_) | Err(RecvTimeoutError::Timeout) => {
                    warn!("the log was not closed in time; its entries are on disk");
                    return;
                }
            }
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
