//! Assembles the daemon from its settings, threads and event loop, runs it, and shuts it down cleanly.

mod config_json;
mod consensus_thread;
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

use crossbeam_channel::Receiver;
use log::{error, info, warn};
use mio::Poll;
use ring::digest::{SHA256, digest};

use self::consensus_thread::{REPORTS_MAX, hand_over, start_consensus};
pub(in crate::edge) use self::consensus_thread::{replica_id, replica_of_disk};
use crate::base::time::Clock;
use crate::config::Config;
use crate::server::Server;
use crate::server::io::{ClusterFile, ClusterSecrets, Listener, Settings};
use crate::wire::raft::KeyFile;

use self::listeners::{address_of, addresses, open_listeners};
pub use self::pair::{run_as_consul, run_with_agent};
use self::settings::settings;
use super::consensus::proposals::Proposals;
use super::event_loop::gauges::DiskSpace;
use super::event_loop::{BELL_TOKEN, Channels, EventLoop, LoopParts, Services};
use super::storage::bootstrap_reset::BootstrapReset;
use super::storage::files::DataFolder;
use super::storage::owner::OwnerGuard;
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
        serve(source, loaded, signals, logs, Notifier::from_environment(), drop)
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
    notifier: Notifier,
    on_listening: impl FnOnce(Listening),
) -> Result<u8, String> {
    if loaded.config.relay.is_some() {
        return relay::serve(source, loaded, signals, logs, notifier, None);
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
    let services = Services {
        pool,
        proposals: Proposals::new(hand_over(consensus.commands.clone())),
        consensus: consensus.channel.take().ok_or("the consensus thread has no channel")?,
        files: Some(FileWorker::start(folder.path(), keyring.clone(), &inbox).map_err(system)?),
        snapshot_keeper: Some(SnapshotReceiver::start(folder.path(), &inbox).map_err(system)?),
        disk: Some(
            DiskSpace::new(folder.path(), config.min_free_bytes)
                .of(consensus.snapshots.take(), &consensus.current_state),
        ),
        logs: Some(logs),
        audit,
        backups: Some(BackupFolder::new(config, folder.path())),
        notifier,
        keyring: Some(keyring),
        reloader: Some(Reloader::new(source.clone(), loaded.clone())),
        expiry,
        succession: None,
        bootstrap_reset: config.acl_enabled.then(|| {
            BootstrapReset::new(folder.path(), config.node.former.as_ref().map(|former| former.data_dir.as_path()))
        }),
        inbox,
        own_server: None,
        own_agent: config.is_half.then_some(own_agent),
    };
    let needs_others = config.bootstrap_expect > 1 || !config.join.is_empty();
    if needs_others && !loaded.tls.faults.is_empty() {
        // A server that its peers reject may never become ready, and a new certificate arrives by a reload.
        services.notifier.needs_operator();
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
