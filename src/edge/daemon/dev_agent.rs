//! Implements `--dev --agent`: a server and a node agent in one process, each with its own event loop.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::thread;

use crate::config::{Assignment, Config, Overrides};
use crate::edge::storage::files::DataFolder;
use crate::edge::sys::signals::Signals;
use crate::edge::workers::logging::Logs;
use crate::edge::workers::reload::{ConfigSource, LoadedConfig};

use super::{BAD_CONFIGURATION, LOST, STOPPED, relay, report, run_with, serve};

/// The beginnings of the keys that `--set` gives the agent instead of the server.
const AGENT_KEYS: [&str; 6] = ["listen.consul", "listen.dns", "consul.local_networks", "dns.", "node.", "relay."];
const AGENT_DEFAULTS: [&str; 6] = [
    "role=relay",
    "node.enabled=true",
    "listen.rpc=127.0.0.1:0",
    "listen.http=127.0.0.1:0",
    "listen.consul=127.0.0.1:4650",
    "listen.dns=127.0.0.1:4653",
];

/// Runs a server and a node agent until they are asked to stop. Returns the exit status.
pub fn run_with_agent(source: &ConfigSource, signals: Signals) -> u8 {
    let is_of_agent =
        |set: &Assignment| set.split().is_some_and(|(key, _)| AGENT_KEYS.iter().any(|it| key.starts_with(it)));
    let (of_agent, set) = source.overrides.set.iter().cloned().partition(is_of_agent);
    let source = ConfigSource { overrides: Overrides { set, ..source.overrides.clone() }, ..source.clone() };
    run_with(&source, |loaded, logs| serve_both(&source, loaded, of_agent, signals, logs))
}

fn serve_both(
    source: &ConfigSource,
    loaded: LoadedConfig,
    of_agent: Vec<Assignment>,
    mut signals: Signals,
    logs: Logs,
) -> Result<u8, String> {
    if loaded.config.relay.is_some() {
        return Err("--agent starts a relay beside a server: leave role out".to_owned());
    }
    let (config, temporary) = (loaded.config.clone(), DataFolder::temporary()?);
    let state_dir = config.data_dir.as_deref().unwrap_or(temporary.path()).join("agent");
    let (server_signals, mut stop) = signals.split_off().map_err(|error| error.to_string())?;
    let (sender, address) = crossbeam_channel::bounded(1);
    let server_logs = logs.clone();
    thread::scope(|scope| {
        let server = scope.spawn(move || {
            let status = serve(source, loaded, server_signals, server_logs, move |address| _ = sender.send(address));
            Signals::request_stop();
            status
        });
        let agent = address.recv().map_or(Ok(STOPPED), |address| {
            let source = agent_source(&config, address, &state_dir, of_agent);
            let loaded = source.read_all().inspect_err(|errors| report(errors));
            loaded.map_or(Ok(BAD_CONFIGURATION), |loaded| relay::serve(&source, loaded, signals, logs))
        });
        // The write fails if the server has ended first.
        let _ = stop.write_all(&[0]);
        Ok(server.join().unwrap_or(Ok(LOST))?.max(agent?))
    })
}

/// Returns the agent's configuration. `server` is the address of the server's RPC port.
fn agent_source(config: &Config, mut server: SocketAddr, state_dir: &Path, given: Vec<Assignment>) -> ConfigSource {
    if server.ip().is_unspecified() {
        server.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let derived = [
        format!("relay.servers={server}"),
        format!("node.state_dir={}", state_dir.display()),
        format!("datacenter={}", config.datacenter),
        format!("region={}", config.region),
    ];
    let set = AGENT_DEFAULTS.map(str::to_owned).into_iter().chain(derived).map(Assignment::from).chain(given).collect();
    let overrides = Overrides { set, log: config.log_filter.clone(), ..Overrides::default() };
    ConfigSource { file: None, overrides, host_name: config.name.clone() }
}
