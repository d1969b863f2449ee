//! Runs the daemon as a relay: the event loop and the server state machine, without a data directory or consensus.

use std::sync::Arc;

use arc_swap::ArcSwap;
use log::{error, info, warn};
use mio::Poll;

use crate::base::rng::Rng;
use crate::base::time::Clock;
use crate::server::Server;
use crate::state::State;

use super::listeners::{addresses, open_listeners};
use super::settings::settings as common_settings;
use super::{dev_summary, run_loop};
use crate::edge::consensus::channel::ConsensusChannel;
use crate::edge::consensus::proposals::Proposals;
use crate::edge::event_loop::upgrade::{self, Succession};
use crate::edge::event_loop::{BELL_TOKEN, Channels, EventLoop, LoopParts, Services};
use crate::edge::node::identity::{self, Fingerprint};
use crate::edge::node::state_dir::StateDir;
use crate::edge::node::{from_consul, registrations, servers_file};
use crate::edge::sys::clock::SystemClock;
use crate::edge::sys::entropy;
use crate::edge::sys::signals::Signals;
use crate::edge::sys::systemd::Notifier;
use crate::edge::tls::expiry;
use crate::edge::workers::audit::Audit;
use crate::edge::workers::handler_pool::{self, HandlerPool};
use crate::edge::workers::inbox::{InboxMessage, InboxSender, LoopWaker};
use crate::edge::workers::logging::Logs;
use crate::edge::workers::reload::{ConfigReader, LoadedConfig, Reloader};

/// Adds the node's setup to the relay's settings, if `[node]` is enabled. Returns the locked state directory.
fn set_up_node(loaded: &mut LoadedConfig) -> Result<Option<StateDir>, String> {
    let (Some(files), Ok(Some(_))) = (&mut loaded.node, &loaded.relay) else { return Ok(None) };
    let node = &loaded.config.node.clone();
    let wrong = |why: String| node.state_dir_error(&why);
    let predecessor = upgrade::is_successor().then(std::os::unix::process::parent_id);
    let state_dir = StateDir::open(&node.state_dir, predecessor).map_err(wrong)?;
    from_consul::inherit_volume(&loaded.config)?;
    let identity = identity::load_or_create(&node.state_dir, &Fingerprint::of_this_machine()).map_err(wrong)?;
    files.take_over(&loaded.config, &identity.id).map_err(wrong)?;
    if predecessor.is_none() {
        crate::edge::node::reserve_space(&node.state_dir, &identity.id);
    }
    loaded.settle_tokens().map_err(wrong)?;
    let (Some(files), Ok(Some(relay))) = (&loaded.node, &mut loaded.relay) else { return Ok(None) };
    let services = node.services.len() + node.consul.services.len();
    info!("node agent enabled: id={} services={services}", identity.id);
    let boot_id = files.boot_id(&node.state_dir).map_err(|error| wrong(error.to_string()))?;
    relay.node = Some(files.setup(&loaded.config, identity.id, identity.secret, boot_id));
    // Only its own server tells the agent beside it which cluster to follow.
    relay.known_servers = loaded.config.own_server.is_none().then(|| servers_file::load(&node.state_dir));
    Ok(Some(state_dir))
}

/// Runs a relay until it is asked to stop. Returns the exit status.
///
/// # Errors
/// The relay cannot start.
pub(super) fn serve(
    source: &ConfigReader,
    mut loaded: LoadedConfig,
    signals: Signals,
    logs: Logs,
    notifier: Notifier,
    own_server: Option<super::Listening>,
) -> Result<u8, String> {
    let _state_dir = set_up_node(&mut loaded)?;
    let config = &loaded.config;
    let system = |error: std::io::Error| error.to_string();
    let clock = SystemClock::start();
    let seed = entropy::seed()?;
    let poll = Poll::new().map_err(system)?;
    let waker = Arc::new(LoopWaker::new(poll.registry(), BELL_TOKEN).map_err(system)?);
    let (inbox, messages) = InboxSender::new(waker.clone());
    let listeners = open_listeners(config)?;
    let current_state = Arc::new(ArcSwap::from_pointee(State::new()));
    let threads = handler_pool::thread_count(config.handler_threads);
    let pool = HandlerPool::start(threads, handler_pool::QUEUED_JOBS_MAX, &current_state, &inbox).map_err(system)?;
    // A relay's ID need not survive a restart.
    let id = Rng::from_seed(seed).uuid();
    let mut settings = common_settings(config, &loaded, id, seed, &listeners)?;
    settings.cluster_secrets.given = super::gossip_secret(config);
    if let Some(node) = settings.relay.as_ref().and_then(|relay| relay.node.as_ref()) {
        let stored = registrations::load(&config.node.state_dir, &node.id, upgrade::is_successor());
        let stored = stored.map_err(|why| config.node.state_dir_error(&why))?;
        settings.registrations = stored.with_alias_tokens(node.service_token.as_ref());
    }
    let addresses = addresses(&listeners)?;
    let (name, region, version) = (&settings.name, &settings.region, &settings.version);
    info!("starting: role=relay name={name} region={region} version={version} servers={:?}", settings.relay_servers());
    info!("listening: {addresses}");
    dev_summary::add(config, &settings, &listeners, &logs);
    config.warnings().iter().chain(&loaded.tls.warnings).for_each(|warning| warn!("{warning}"));
    for fault in &loaded.tls.faults {
        error!("others will refuse this relay's certificate, replace it and reload: {fault}");
    }
    let machine = Server::new(settings, current_state, clock.now(), clock.wall());
    let mut expiry = expiry::ExpiryWarnings::default();
    expiry.watch_all(&loaded.tls);
    let channels = Channels { messages, notices: crossbeam_channel::never(), log_lines: logs.connect_tap(&waker) };
    if let Some(reports) = own_server.as_ref().map(|server| server.reports.clone()) {
        let inbox = inbox.clone();
        let pass_on = move || reports.into_iter().all(|report| inbox.tell(InboxMessage::FromOwnServer(report)));
        std::thread::Builder::new().name("reports".to_owned()).spawn(pass_on).map_err(system)?;
    }
    let services = Services {
        pool,
        // A relay never proposes anything.
        proposals: Proposals::new(Box::new(|_, _| Ok(()))),
        consensus: ConsensusChannel::new().0,
        files: None,
        snapshot_keeper: None,
        disk: None,
        logs: Some(logs),
        audit: config.audit_file.as_deref().map(Audit::start).transpose()?.map(|audit| audit.with_rotation(config)),
        backups: None,
        notifier,
        keyring: None,
        reloader: Some(Reloader::new(source.clone(), loaded.clone())),
        expiry,
        succession: Some(Succession::new().map_err(system)?),
        bootstrap_reset: None,
        inbox,
        own_server: own_server.map(|server| server.inbox),
        own_agent: None,
    };
    let parts =
        LoopParts { machine, poll, bell: waker, clock, listeners, signals: Some(signals), channels, hands: services };
    let status = run_loop(EventLoop::new(parts).map_err(system)?).map_err(system)?;
    info!("stopped: status={status}");
    Ok(status)
}
