//! Runs a server and a node agent in one process, each with its own event loop: for `--dev --agent` and for `holdfastd
//! agent`, which may also run an agent alone.

use std::ffi::OsString;
use std::io::Write;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::config::consul::GivenSecrets;
use crate::config::keys::{self, Halves};
use crate::config::node::consul::ConsulFiles;
use crate::config::{AgentTls, Assignment, Config, LikeConsul, Overrides};
use crate::edge::consul::server_dir::{AGENT_DIR, check_no_consul_data};
use crate::edge::consul::settings::flags::CommandLine;
use crate::edge::consul::settings::keys::{Translation, translate};
use crate::edge::net::interfaces;
use crate::edge::storage::files::DataFolder;
use crate::edge::sys::signals::Signals;
use crate::edge::sys::systemd::Notifier;
use crate::edge::workers::logging::Logs;
use crate::edge::workers::reload::{ConfigReader, ConfigSource, LoadedConfig};

use super::{BAD_CONFIGURATION, LEFT, LOST, Listening, STOPPED, dev_summary, relay, report, run_with, serve};

/// The keys of the agent beside a server, unless they are set.
const AGENT_DEFAULTS: [&str; 6] = [
    "role=relay",
    "node.enabled=true",
    "listen.rpc=127.0.0.1:0",
    "listen.http=127.0.0.1:0",
    "listen.consul=127.0.0.1:4650",
    "listen.dns=127.0.0.1:4653",
];

/// Time in which `consul leave` in a container reports its success, before the end of the container kills it.
const LAST_COMMAND: Duration = Duration::from_millis(300);

const HELP: &str = "\
Usage: holdfastd agent [FLAGS]

Runs holdfast with the flags and the files of \"consul agent\", on Consul's ports.

  -dev                     Run one server whose data is temporary
  -server                  Run a server beside the agent
  -bootstrap-expect N      Start a cluster once N servers know each other
  -retry-join HOST         Join the server on HOST; may be repeated
  -client ADDRESS          Serve HTTP and DNS on this address
  -bind ADDRESS            Listen for other servers and agents on this address
  -data-dir DIR            Keep the data in DIR/holdfast
  -config-dir DIR          Read Consul's files in DIR
  -hcl TEXT                Read settings from TEXT
  -ui                      Serve the web page at /ui/
  --set KEY=VALUE          Set a key of holdfastd.toml(5)

holdfast-containers(7) describes the other flags, and TLS.
";

/// Reads the settings of the whole process, at the start and for each reload.
type ReadAll = Arc<dyn Fn() -> Result<Translation, Vec<String>> + Send + Sync>;

/// Runs a server and a node agent until they are asked to stop. Returns the exit status.
pub fn run_with_agent(source: &ConfigSource, signals: Signals) -> u8 {
    let all = Translation { overrides: source.overrides.clone(), is_server: true, ..Translation::default() };
    run(&all.clone(), Arc::new(move || Ok(all.clone())), source.host_name.clone(), signals, dev_summary::begin)
}

/// Implements `holdfastd agent`, which these arguments follow. Returns the exit status.
#[allow(clippy::print_stdout)]
pub fn run_as_consul(arguments: &[OsString], signals: Signals) -> u8 {
    let read = CommandLine::parse(arguments).map_err(|why| vec![why]).and_then(|line| {
        if line.wants_help {
            return Ok(None);
        }
        let read_all: ReadAll = Arc::new(move || translate(&line, interfaces::list()));
        Ok(Some((read_all()?, read_all)))
    });
    crate::edge::node::exposure::trust_read_only_mounts();
    // Unlike holdfast, Consul keeps the domain in the name of its node.
    let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    match read {
        // The addresses of a summary would be wrong outside a container.
        Ok(Some((all, read_all))) => run(&all, read_all, host_name, signals, |_, _| ()),
        Ok(None) => {
            print!("{HELP}");
            STOPPED
        }
        Err(errors) => {
            report(&errors);
            BAD_CONFIGURATION
        }
    }
}

/// Runs the agent, with a server if there is to be one. `prepare_log` is called before that server starts.
fn run(
    all: &Translation,
    read_all: ReadAll,
    host_name: String,
    mut signals: Signals,
    prepare_log: fn(&Config, &Logs),
) -> u8 {
    signals.leaves_on = all.leaves_on;
    let data_dir = all.former.as_ref().map(|former| former.data_dir.as_path());
    let begin = || {
        all.warnings.iter().for_each(|text| log::warn!("{text}"));
        data_dir.map_or(Ok(()), |dir| all.gossip_key.remember(dir))
    };
    if !all.is_server {
        let reader = ConfigReader::new(move |before| agent_config(read_all()?, &host_name, before));
        return run_with(&reader, |loaded, logs| {
            begin()?;
            serve(&reader, loaded, signals, logs, Notifier::from_environment(), drop).map(after_leaving)
        });
    }
    let for_server = Arc::clone(&read_all);
    let reader = ConfigReader::new(move |_| server_config(for_server()?, &host_name));
    run_with(&reader, |loaded, logs| {
        if loaded.config.relay.is_some() {
            return Err("this process starts a relay beside a server: leave role out".to_owned());
        }
        data_dir.filter(|_| !loaded.config.may_start_empty).map_or(Ok(()), check_no_consul_data)?;
        begin()?;
        prepare_log(&loaded.config, &logs);
        serve_both(&reader, loaded, read_all, signals, logs)
    })
}

fn serve_both(
    reader: &ConfigReader,
    loaded: LoadedConfig,
    read_all: ReadAll,
    mut signals: Signals,
    logs: Logs,
) -> Result<u8, String> {
    let temporary = loaded.config.data_dir.is_none().then(DataFolder::temporary).transpose()?;
    let data_dir = loaded.config.data_dir.as_deref().or(temporary.as_ref().map(DataFolder::path));
    let (config, state_dir) = (loaded.config.clone(), data_dir.map(|dir| dir.join(AGENT_DIR)).unwrap_or_default());
    let system = |error: std::io::Error| error.to_string();
    let server_signals = signals.split_off().map_err(system)?;
    let (mut stop, mut stop_agent) = (server_signals.stopper().map_err(system)?, signals.stopper().map_err(system)?);
    let (sender, listening) = crossbeam_channel::bounded(1);
    let (server_logs, server_notifier) = (logs.clone(), Notifier::from_environment());
    let notifier = server_notifier.split_off();
    thread::scope(|scope| {
        let server = scope.spawn(move || {
            let status =
                serve(reader, loaded, server_signals, server_logs, server_notifier, move |at| _ = sender.send(at));
            let _ = stop_agent.write_all(&[0]);
            status
        });
        let agent = listening.recv().map_or(Ok(STOPPED), |listening: Listening| {
            let other_half = Some(listening.clone());
            let server = OwnServer { config, listening, state_dir };
            let reader = ConfigReader::new(move |before| server.agent_config(read_all()?, before));
            let loaded = reader.read_all().inspect_err(|errors| report(errors));
            loaded.map_or(Ok(BAD_CONFIGURATION), |loaded| {
                relay::serve(&reader, loaded, signals, logs, notifier, other_half)
            })
        });
        // The write fails if the server has ended first.
        let _ = stop.write_all(&[0]);
        Ok(server.join().unwrap_or(Ok(LOST))?.max(after_leaving(agent?)))
    })
}

/// Returns the exit status for that of the agent. A container's runtime would take any but 0 for a failure.
fn after_leaving(status: u8) -> u8 {
    if status != LEFT {
        return status;
    }
    thread::sleep(LAST_COMMAND);
    STOPPED
}

/// Returns the halves that get an assignment. The server reports one whose key is unknown.
fn halves_of(set: &Assignment) -> Halves {
    set.split().and_then(|(name, _)| keys::find(name)).map_or(Halves::Server, |key| key.halves)
}

fn server_config(mut all: Translation, host_name: &str) -> Result<Config, Vec<String>> {
    all.overrides.set.retain(|set| halves_of(set) != Halves::Agent);
    let mut config = ConfigSource { file: None, overrides: all.overrides, host_name: host_name.to_owned() }.read()?;
    (config.given.cluster, config.given.initial, config.is_half) = (all.secrets.cluster, all.secrets.initial, true);
    (config.like_consul.has_consul_membership, config.node.former) = (true, all.former);
    config.pod_queries = all.pod_queries;
    Ok(config)
}

fn agent_config(all: Translation, host_name: &str, before: &ConsulFiles) -> Result<Config, Vec<String>> {
    let source = ConfigSource { file: None, overrides: all.overrides, host_name: host_name.to_owned() };
    let mut config = source.read_with(all.sources, before)?;
    let (cluster, initial) = Default::default();
    (config.given, config.node.former) = (GivenSecrets { cluster, initial, ..all.secrets.clone() }, all.former);
    config.pod_queries = all.pod_queries;
    if let Some((expects_acls, join_ports)) = all.as_consul {
        config.like_consul = LikeConsul { is_consul_agent: true, expects_acls, join_ports, ..config.like_consul };
    }
    // The agent beside a server follows whichever cluster that server has.
    if !all.is_server {
        (config.given.cluster, config.like_consul.has_consul_membership) = (all.secrets.cluster, true);
    }
    Ok(config)
}

/// The server of this process, as its agent needs to know it.
struct OwnServer {
    config: Config,
    listening: Listening,
    state_dir: PathBuf,
}

impl OwnServer {
    fn agent_config(&self, mut all: Translation, before: &ConsulFiles) -> Result<Config, Vec<String>> {
        let Listening { mut bound, advertised, .. } = self.listening.clone();
        if bound.ip().is_unspecified() {
            bound.set_ip(if bound.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        // The server tells the agent of the others. The join list may lead to another cluster.
        let servers = [format!("relay.servers={advertised}")];
        let address = advertised.parse().ok().map(|address: SocketAddr| format!("node.address={}", address.ip()));
        let derived = [
            format!("node.state_dir={}", self.state_dir.display()),
            format!("datacenter={}", self.config.datacenter),
            format!("region={}", self.config.region),
        ];
        all.overrides.set.retain(|set| halves_of(set) != Halves::Server);
        let agent_tls = AgentTls { is_beside_server: true, admits_clients: false, ..all.overrides.agent_tls };
        let own = AGENT_DEFAULTS.map(str::to_owned).into_iter().chain(servers).chain(address).chain(derived);
        let set = own.map(Assignment::from).chain(all.overrides.set).collect();
        let overrides = Overrides { set, log: all.overrides.log, agent_tls, ..Overrides::default() };
        let mut config = agent_config(Translation { overrides, ..all }, &self.config.name, before)?;
        (config.is_half, config.own_server) = (true, Some((advertised, bound)));
        Ok(config)
    }
}
