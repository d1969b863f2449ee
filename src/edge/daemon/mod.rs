//! Assembles the daemon from its settings, threads and event loop, runs it, and shuts it down cleanly.

mod config_json;
mod dev_summary;

mod engine;
mod listeners;
mod pair;
pub(crate) mod recover;
mod relay;
mod settings;

use std::net::SocketAddr;
use std::panic;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError};
use log::{error, info, warn};
use mio::Poll;
use ring::digest::{SHA256, digest};

use crate::base::id::ReplicaId;
use crate::base::time::Clock;
use crate::config::Config;
use crate::consensus::engine::{Engine, StartParams};
use crate::consensus::raft::Log;
use crate::consensus::raft::stored_members::Members;
use crate::consensus::{Notice, Recovered};
use crate::server::Server;
use crate::server::io::{ClusterFile, ClusterSecrets, Listener, Settings};
use crate::state::State;
use crate::wire::raft::KeyFile;

use self::listeners::{address_of, addresses, open_listeners};
pub use self::pair::{run_as_consul, run_with_agent};
use self::settings::settings;
use super::consensus::channel::ConsensusChannel;
use super::consensus::local_snapshots::LocalSnapshots;
use super::consensus::proposals::Proposals;
use super::consensus::{self, ConsensusCommand, ConsensusParts, SnapshotWriter};
use super::database::{self, Database};
use super::event_loop::gauges::DiskSpace;
use super::event_loop::{BELL_TOKEN, Channels, EventLoop, LoopParts, Services};
use super::storage::bootstrap_reset::BootstrapReset;
use super::storage::data_dir::DataDir;
use super::storage::files::DataFolder;
use super::storage::owner::OwnerGuard;
use super::storage::snapshots::SnapshotFiles;
use super::storage::wrapping::WrappingKeys;
use super::storage::{cluster_file, secret_file};
use super::sys::clock::SystemClock;
use super::sys::entropy;
use super::sys::signals::Signals;
use super::sys::systemd::Notifier;
use super::tls::expiry;
use super::workers::audit::Audit;
use super::workers::backup_folder::BackupFolder;
use super::workers::file_worker::FileWorker;
use super::workers::handler_pool::{self, HandlerPool};
use super::workers::inbox::{InboxSender, LoopWaker};
use super::workers::keyring::Keyring;
use super::workers::logging::{self, Logs, Style};
use super::workers::reload::{ConfigReader, ConfigSource, LoadedConfig, Reloader};
use super::workers::snapshot_in::SnapshotReceiver;

pub use crate::server::io::LEFT;

/// Exit status after a requested shutdown.
pub const STOPPED: u8 = 0;
/// Exit status for a bad configuration or command line.
pub const BAD_CONFIGURATION: u8 = 1;
/// Exit status when the daemon could not start.
pub const NO_START: u8 = 2;
/// Exit status after a fatal error at run time.
pub const LOST: u8 = 3;

/// Batches of proposals that may wait for the consensus thread.
const COMMANDS_MAX: usize = 1024;
/// Batches of notices that may wait for the loop; the consensus thread waits when there are more.
const NOTICES_MAX: usize = 1024;
/// Time allowed at shutdown for writing the last log lines.
const LAST_LINES_WAIT: Duration = Duration::from_secs(1);
/// Time allowed at shutdown for the consensus thread to resolve its proposals and close its log. A disk that hangs
/// longer is abandoned.
const LAST_ENTRIES_WAIT: Duration = Duration::from_secs(10);

/// Runs a server until it is asked to stop. Returns the exit status.
pub fn run(source: &ConfigSource, signals: Signals) -> u8 {
    let source = &ConfigReader::from(source.clone());
    run_with(source, |loaded, logs| {
        dev_summary::begin(&loaded.config, &logs);
        serve(source, loaded, signals, logs, drop)
    })
}

/// Reads the configuration, starts the log and calls `serve`. Returns the exit status.
fn run_with(source: &ConfigReader, serve: impl FnOnce(LoadedConfig, Logs) -> Result<u8, String>) -> u8 {
    #[cfg(target_env = "gnu")]
    super::sys::allocator::configure();
    let read = if super::event_loop::upgrade::is_successor() { source.read_as_successor() } else { source.read_all() };
    let loaded = match read {
        Ok(loaded) => loaded,
        Err(errors) => {
            report(&errors);
            return BAD_CONFIGURATION;
        }
    };
    if let Err(why) = super::sys::memory_limit::check_room(handler_pool::thread_count(loaded.config.handler_threads)) {
        report(&[format!("could not start: {why}")]);
        return NO_START;
    }
    let filter = logging::filter_of(loaded.config.log_filter.as_deref());
    let logs = match Logs::start(&filter, Style::detect(), std::io::stderr()) {
        Ok(logs) => logs,
        Err(error) => {
            report(&[format!("cannot start the log: {error}")]);
            return NO_START;
        }
    };
    logs.install();
    super::sys::open_files::raise_limit();
    // A panic is a line of the log like any other, and never waits for whoever reads standard error.
    panic::set_hook(Box::new(|panic| error!("panic: {}", panic.to_string().replace('\n', " "))));
    let reaper = super::sys::processes::reap_orphans().map_err(|error| format!("cannot start a thread: {error}"));
    let status = match reaper.and_then(|()| serve(loaded, logs.clone())) {
        Ok(status) => status,
        Err(why) => {
            error!("could not start: {}", scrubbed(&why));
            NO_START
        }
    };
    logs.flush(LAST_LINES_WAIT);
    status
}

/// Prints errors to standard error before logging is set up.
#[allow(clippy::print_stderr)]
fn report(lines: &[String]) {
    for line in lines {
        eprintln!("holdfastd: {}", scrubbed(line));
    }
}

/// Returns a message without those arguments of this process that may be secrets.
fn scrubbed(text: &str) -> String {
    let line: Vec<String> = std::env::args_os().map(|one| one.to_string_lossy().into_owned()).collect();
    crate::base::secret::scrub(text, line.iter().map(String::as_str))
}

/// Handle to the consensus thread.
struct Consensus {
    /// The snapshot files, if the raft engine keeps them on the data disk.
    snapshots: Option<SnapshotFiles>,
    commands: Sender<ConsensusCommand>,
    /// Channel for inputs other than proposals. `None` once the event loop has taken it.
    channel: Option<ConsensusChannel>,
    replica: ReplicaId,
    /// ID of the cluster as stored in the database, with the postgres engine.
    cluster_id: Option<String>,
    notices: Receiver<Vec<Notice>>,
    /// `None` once the thread has been joined.
    thread: Option<thread::JoinHandle<()>>,
    current_state: Arc<ArcSwap<State>>,
    /// Lock on the data directory, held until the log is closed.
    _lock: super::storage::data_dir::DataDirLock,
}

/// Capacity of the channel from a server to the agent in its process. It exceeds the number of reports that can be due.
const REPORTS_MAX: usize = 128;

/// The addresses of a server's RPC port, the inbox of its event loop, and its reports for an agent beside it.
#[derive(Clone)]
struct Listening {
    bound: SocketAddr,
    advertised: String,
    inbox: InboxSender,
    reports: Receiver<crate::server::io::ServerReport>,
}

/// Runs a server or a relay. A server calls `on_listening` just before its event loop starts.
fn serve(
    source: &ConfigReader,
    loaded: LoadedConfig,
    mut signals: Signals,
    logs: Logs,
    on_listening: impl FnOnce(Listening),
) -> Result<u8, String> {
    if loaded.config.relay.is_some() {
        return relay::serve(source, loaded, signals, logs, None);
    }
    let config = &loaded.config;
    let clock = SystemClock::start();
    let system = |error: std::io::Error| error.to_string();
    let folder = match &config.data_dir {
        Some(path) => DataFolder::open(path)?,
        None => DataFolder::temporary()?,
    };
    let wrapping = WrappingKeys::given(config.wrapping_key_file.as_deref())?;
    let keyring = Keyring::new(folder.path()).wrapped_with(wrapping.unwrap_or_default())?;
    let owner = OwnerGuard::new(folder.path());
    let server_id = folder.server_id()?;
    let remembered = match config.postgres {
        Some(_) => cluster_file::read(folder.path())?,
        None => cluster_file::read_and_check_log(folder.path())?,
    };
    let cluster_secrets = cluster_secrets(config, folder.path(), keyring.wrapping())?;
    let seed = entropy::seed()?;
    let poll = Poll::new().map_err(system)?;
    let waker = Arc::new(LoopWaker::new(poll.registry(), BELL_TOKEN).map_err(system)?);
    let (inbox, messages) = InboxSender::new(waker.clone());
    let listeners = open_listeners(config)?;
    let audit = config.audit_file.as_deref().map(Audit::start).transpose()?;
    let audit = audit.map(|audit| {
        audit
            .with_election_timeout(config.election_timeout)
            .with_enforcement(config.enforces_audit)
            .with_rotation(config)
    });
    let settings = Settings {
        cluster: remembered.clone(),
        cluster_secrets,
        ..settings(config, &loaded, server_id, seed, &listeners)?
    };
    let Some(mut consensus) = start_consensus(config, &folder, &settings, clock, &waker, &mut signals)? else {
        return Ok(STOPPED);
    };
    keyring.rewrap()?;
    let threads = handler_pool::thread_count(config.handler_threads);
    let pool =
        HandlerPool::start(threads, handler_pool::QUEUED_JOBS_MAX, &consensus.current_state, &inbox).map_err(system)?;
    let cluster = match consensus.cluster_id.take() {
        Some(cluster_id) => ClusterFile { cluster_id, ..remembered },
        None => remembered,
    };
    let settings = Settings { replica: consensus.replica, cluster, ..settings };
    if config.bootstrap_expect > 1 && config.bootstrap_expect.is_multiple_of(2) {
        warn!("an even number of servers tolerates no more failures than one server fewer");
    }
    let addresses = addresses(&listeners)?;
    info!(
        "starting: name={} region={} datacenter={} id={} engine={} bootstrap_expect={} version={}",
        settings.name,
        settings.region,
        settings.datacenter,
        settings.server_id,
        engine::engine(config).name(),
        settings.bootstrap_expect,
        settings.version
    );
    info!("listening: {addresses}");
    dev_summary::add(config, &settings, &listeners, &logs);
    for warning in config.warnings() {
        warn!("{warning}");
    }
    for fault in &loaded.tls.faults {
        error!("others will refuse this server's certificate, replace it and reload: {fault}");
    }
    let (own_agent, reports) = crossbeam_channel::bounded(REPORTS_MAX);
    let listening = Listening {
        reports,
        bound: address_of(&listeners, Listener::Rpc)?,
        advertised: settings.advertise_rpc.clone(),
        inbox: inbox.clone(),
    };
    let machine = Server::new(settings, consensus.current_state.clone(), clock.now(), clock.wall());
    let mut expiry = expiry::ExpiryWarnings::default();
    expiry.watch_all(&loaded.tls);
    let channels = Channels { messages, notices: consensus.notices.clone(), log_lines: logs.connect_tap(&waker) };
    let mut services = Services {
        pool,
        proposals: Proposals::new(hand_over(consensus.commands.clone())),
        consensus: consensus.channel.take().ok_or("the consensus thread has no lane")?,
        files: Some(FileWorker::start(folder.path(), keyring.clone(), &inbox).map_err(system)?),
        snapshot_keeper: Some(SnapshotReceiver::start(folder.path(), &inbox).map_err(system)?),
        disk: Some(
            DiskSpace::new(folder.path(), config.min_free_bytes)
                .of(consensus.snapshots.take(), &consensus.current_state),
        ),
        logs: Some(logs),
        audit,
        backups: Some(BackupFolder::new(config, folder.path())),
        notifier: Notifier::from_environment(),
        keyring: Some(keyring),
        reloader: Some(Reloader::new(source.clone(), loaded.clone())),
        expiry,
        succession: None,
        bootstrap_reset: config.acl_enabled.then(|| BootstrapReset::new(folder.path())),
        inbox,
        own_server: None,
        own_agent: config.is_half.then_some(own_agent),
    };
    let needs_others = config.bootstrap_expect > 1 || !config.join.is_empty();
    if needs_others && !loaded.tls.faults.is_empty() {
        // A server that its peers reject may never become ready, and systemd passes no reload on before that
        // (`unit_reload`). But a new certificate arrives by a reload.
        services.notifier.ready();
    }
    owner.restore();
    on_listening(listening);
    let parts =
        LoopParts { machine, poll, bell: waker, clock, listeners, signals: Some(signals), channels, hands: services };
    let status = run_loop(EventLoop::new(parts).map_err(system)?).map_err(system)?;
    if status == LOST {
        // A log that failed is left alone: nothing is synced after a failed sync.
        std::mem::forget(consensus);
    } else {
        drop(consensus);
    }
    info!("stopped: status={status}");
    Ok(status)
}

/// Loads the stored and the configured cluster secret. A member that has a stored one needs no configured file.
fn cluster_secrets(config: &Config, data_dir: &Path, wrapping: &WrappingKeys) -> Result<ClusterSecrets, String> {
    let kept = secret_file::read(data_dir, wrapping)?;
    let given = match secret_file::given(config.secret_file.as_deref()) {
        Ok(none) if none.0.is_empty() => gossip_secret(config),
        Err(why) if kept.number > 0 => {
            warn!("{why}");
            KeyFile::default()
        }
        given => given?,
    };
    Ok(ClusterSecrets { kept, given })
}

/// Returns the secret that derives from Consul's gossip key. It is empty without such a key.
fn gossip_secret(config: &Config) -> KeyFile {
    let text = format!("holdfast: the gossip key {}", config.given.cluster.0);
    KeyFile(if config.given.cluster.0.is_empty() {
        Vec::new()
    } else {
        digest(&SHA256, text.as_bytes()).as_ref().to_vec()
    })
}

/// Runs the event loop on a named thread, then stops the audit log and the handler pool.
pub(super) fn run_loop(event_loop: EventLoop<Server>) -> std::io::Result<u8> {
    let thread = thread::Builder::new().name("event-loop".to_owned()).spawn(|| event_loop.run())?;
    match thread.join() {
        Ok(Ok((status, services))) => {
            // The audit log comes first, because the service manager may be about to kill the process.
            if let Some(audit) = services.audit {
                audit.finish();
            }
            if !services.pool.stop() {
                warn!("a request is still being handled: it ends with the process");
            }
            Ok(status)
        }
        Ok(Err(error)) => {
            error!("the event loop ended: error=\"{error}\"");
            Ok(LOST)
        }
        // The panic's own line is in the log.
        Err(_) => Ok(LOST),
    }
}

/// Opens the data directory, recovers the replica from it and starts the consensus thread. Returns `None` if the daemon
/// is stopped while it waits for the database.
fn start_consensus(
    config: &Config,
    folder: &DataFolder,
    settings: &Settings,
    clock: SystemClock,
    waker: &Arc<LoopWaker>,
    signals: &mut Signals,
) -> Result<Option<Consensus>, String> {
    if config.postgres.is_none() && settings.cluster.known.is_empty() {
        super::storage::data_dir::check_only_log(folder.path())?;
    }
    super::sys::memory_limit::watch_loading(settings.memory_bytes);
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
pub(super) fn replica_of_disk(server_id: &str, recovered: &Recovered) -> Result<ReplicaId, String> {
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
fn hand_over(commands: Sender<ConsensusCommand>) -> consensus::proposals::HandOver {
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

/// Returns the host name without its domain: the default name of a server.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // Up to the first dot: the rest is the domain.
    name.split('.').next().filter(|name| !name.is_empty()).unwrap_or("holdfast").to_owned()
}

/// Returns the text that `--version` prints.
pub fn version_text() -> String {
    format!(
        "holdfastd {}\ncommit: {}\nrustc: {}\ntls: rustls with ring, 1.2 and 1.3\nengines: {}\nprotocols: net/rpc over msgpack, \
         yamux 0, streaming; HTTP/1.1\nentry format: {}\nsnapshot format: {}\ndata directory format: {}\n",
        env!("CARGO_PKG_VERSION"),
        option_env!("HOLDFAST_COMMIT").unwrap_or("unknown"),
        option_env!("HOLDFAST_RUSTC").unwrap_or("unknown"),
        if cfg!(feature = "postgres") { "raft, postgres" } else { "raft" },
        crate::wire::entry::ENTRY_VERSION,
        crate::state::snapshot::SNAPSHOT_VERSION,
        super::storage::format::DATA_FORMAT,
    )
}
