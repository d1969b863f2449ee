//! The I/O of a relay's node agent. The agent's decisions are in the server state machine.
//!
//! At startup and on a reload, [`NodeFiles`] turns the configuration into a [`NodeSetup`]. At run time, [`NodeWorkers`]
//! performs each [`NodeOutput`].

mod background_file;
mod command;
mod default_token;
pub(crate) mod exposure;
pub(crate) mod from_consul;
mod host_info;
pub(crate) mod identity;
mod maintenance;
mod own_permissions;
mod probe;
pub(crate) mod registrations;
mod renewals;
mod secrets;
pub(crate) mod servers_file;
pub(crate) mod services_dir;
mod shell;
mod spare;
pub(crate) mod state_dir;
mod stats;

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::geteuid;

use crate::agent::io::SaveError;
use crate::api::service::agent_call::TokenOrders;
use crate::base::service::{Probe, Source};
use crate::config::Config;
use crate::server::io::{KnownServers, NodeInput, NodeOutput, NodeSetup, Token};

use self::background_file::BackgroundFile;
use self::command::Commands;
use self::host_info::HostInfo;
pub(in crate::edge) use self::probe::CheckTls;
use self::probe::Prober;
pub(in crate::edge) use self::probe::{DOCUMENT_BYTES_MAX, download, download_as};
pub(crate) use self::probe::{server_verifier, verifier_of};
pub(in crate::edge) use self::state_dir::check_state_dir;
use self::stats::Sampler;
use super::net::own_address;
use super::sys::service_user::ServiceUser;
use super::workers::inbox::{InboxMessage, InboxSender};
use super::workers::reload::{TOKEN_BYTES_MAX, read_token};
use super::workers::resolver::{STACK_BYTES, system_lookup};

/// Maximum size of the file of an introduction token, which is a JWT, in bytes.
const INTRO_TOKEN_BYTES_MAX: u64 = 16 * 1024;

/// Everything that is read from files for the agent, except its identity. A reload reads it again.
#[derive(Clone, Debug)]
pub(in crate::edge) struct NodeFiles {
    host_info: HostInfo,
    service_token: Option<Token>,
    intro_token: Option<Token>,
    /// The default token and the one for DNS, once [`NodeFiles::settle_tokens`] has run.
    lent_tokens: [Token; 2],
    /// Likewise the token for those services of Consul's files that have none of their own.
    file_token: Token,
    /// The token from `agent/token/agent`, or else Consul's `acl.tokens.agent`.
    agent_token: Token,
    maintenance: maintenance::Stored,
    /// The TLS configurations of `https` checks.
    pub(in crate::edge) check_tls: Arc<CheckTls>,
}

impl NodeFiles {
    /// Reads the tokens, the host information and the trusted CAs.
    ///
    /// # Errors
    /// One of them cannot be read. The message names the configuration key and its line.
    pub(in crate::edge) fn read(config: &Config) -> Result<NodeFiles, String> {
        let node = &config.node;
        let token = |key: &str, file: &Option<PathBuf>, bytes_max: u64| {
            file.as_deref().map(|file| read_token(&node.place_of(key), file, bytes_max)).transpose()
        };
        Ok(NodeFiles {
            service_token: token("node.token_file", &node.token_file, TOKEN_BYTES_MAX)?,
            lent_tokens: Default::default(),
            file_token: Token::default(),
            agent_token: config.given.agent.clone(),
            intro_token: token("node.intro_token_file", &node.intro_token_file, INTRO_TOKEN_BYTES_MAX)?,
            host_info: HostInfo::read().map_err(|why| format!("{}: {why}", node.place_of("node.enabled")))?,
            maintenance: maintenance::Stored::read(&node.state_dir).map_err(|why| node.state_dir_error(&why))?,
            check_tls: NodeFiles::read_check_tls(config)?,
        })
    }

    /// Finds and returns the tokens that [`default_token::in_force`] describes. Under `holdfastd agent`, the services of
    /// the files may be published with the default one.
    pub(in crate::edge) fn settle_tokens(
        &mut self,
        config: &Config,
        configured: [&Token; 2],
        orders: &TokenOrders,
    ) -> Result<[Token; 2], String> {
        self.lent_tokens = default_token::in_force(config, configured, orders)?;
        [self.file_token, self.agent_token] = default_token::for_files_and_agent(&config.node.state_dir)?;
        if self.agent_token.0.is_empty() {
            self.agent_token.clone_from(&config.given.agent);
        }
        if config.like_consul.is_consul_agent && config.node.token_file.is_none() {
            let all = [&config.given.node, &self.lent_tokens[0], &self.agent_token];
            self.service_token = all.into_iter().find(|token| !token.0.is_empty()).cloned();
        }
        Ok(self.lent_tokens.clone())
    }

    /// Reads the CAs that checks trust.
    pub(in crate::edge) fn read_check_tls(config: &Config) -> Result<Arc<CheckTls>, String> {
        // Consul's checks do not trust the members' CA.
        let ca_file = config.tls.ca_file.as_deref().filter(|_| config.tls.agent.domain.is_none());
        Ok(Arc::new(CheckTls::read(&config.node, ca_file)?.with_registered(ca_file)))
    }

    /// Returns the value of [`NodeSetup::boot_id`]. Containers share the kernel's boot ID, so it is extended by the
    /// device and the inode of the state directory, which no copy of the directory has.
    pub(in crate::edge) fn boot_id(&self, state_dir: &Path) -> std::io::Result<String> {
        let directory = std::fs::metadata(state_dir)?;
        Ok(format!("{}.{:x}.{:x}", self.host_info.boot_id, directory.dev(), directory.ino()))
    }

    /// Returns the setup of the node with this identity.
    pub(in crate::edge) fn setup(&self, config: &Config, id: String, secret: Token, boot_id: String) -> Arc<NodeSetup> {
        let NodeFiles {
            host_info,
            service_token,
            intro_token,
            lent_tokens: [default_token, dns_token],
            maintenance,
            ..
        } = self.clone();
        let (mut instances, checks) = config.node.to_run();
        for instance in &mut instances {
            if let Source::ConsulFile(details) = &mut instance.source
                && details.token.0.is_empty()
            {
                details.token.clone_from(&self.file_token);
            }
        }
        let mut all = instances.iter().flat_map(|one| &one.checks).chain(&checks);
        let runs_commands_as_root =
            config.node.command_user.is_none() && geteuid().is_root() && all.any(|check| check.command().is_some());
        Arc::new(NodeSetup {
            maintenance: maintenance.of(&id),
            id,
            secret,
            name: config.name.clone(),
            address: config.node.address,
            class: config.node.class.clone(),
            pool: config.node.pool.clone(),
            meta: config.node.meta.clone(),
            attributes: host_info.attributes,
            cpu_cores: host_info.cpu_cores,
            cpu_mhz: host_info.cpu_mhz,
            memory_mib: host_info.memory_mib,
            boot_id,
            service_token,
            intro_token,
            default_token,
            agent_token: self.agent_token.clone(),
            dns_token,
            services: Vec::new(),
            instances: instances.into_iter().map(Arc::new).collect(),
            checks,
            unchecked: config.node.consul.unchecked.clone(),
            checked_by_file: config.node.consul.checked_by_file.clone(),
            faults: config.node.faults(),
            unread_file: config.node.consul.unread_file(),
            runs_commands_as_root,
            has_sandboxed_commands: config.node.allows_commands && command::is_sandboxed(),
        })
    }
}

/// Checks, without changing anything, that an enabled agent could start. `user` runs the relay, if known.
///
/// # Errors
/// The reason why it could not, with the key and its line.
pub(crate) fn diagnose(config: &Config, user: Option<&ServiceUser>) -> Result<(), String> {
    NodeFiles::read(config)?;
    check_state_dir(&config.node, user)
}

/// The threads that work for the agent. Each starts when it is first needed and ends when this is dropped.
#[derive(Default)]
pub(in crate::edge) struct NodeWorkers {
    prober: Option<Prober>,
    commands: Commands,
    sampler: Option<Sampler>,
    servers_file: BackgroundFile,
    renewals_file: BackgroundFile,
    rights_file: BackgroundFile,
    /// Whether the registrations or the orders of maintenance are being written.
    pub(in crate::edge) is_saving: bool,
    /// Whether the last write of the registrations, and that of the orders, has failed.
    pub(in crate::edge) has_failed: [bool; 2],
    registrations: registrations::LastWrite,
}

impl NodeWorkers {
    /// Performs an output without blocking. Returns the answer if it is known at once; otherwise it is sent to `inbox`.
    /// `state_dir` is `None` while a successor starts, which would miss a change.
    pub(in crate::edge) fn perform(
        &mut self,
        output: NodeOutput,
        (tls, command_user): (Option<&CheckTls>, Option<&str>),
        state_dir: Option<&Path>,
        inbox: &InboxSender,
    ) -> Option<NodeInput> {
        let reply = || {
            let inbox = inbox.clone();
            move |input: NodeInput| inbox.tell(InboxMessage::Node(input))
        };
        match output {
            NodeOutput::Probe { ticket, probe: Probe::Command(command), timeout } => {
                let queued = self.commands.run((ticket, command, timeout), command_user, reply());
                queued.err().map(|why| NodeInput::Probed { ticket, result: Err(why) })
            }
            NodeOutput::Probe { ticket, probe, timeout } => {
                let prober = started(&mut self.prober, || Prober::start(Box::new(reply())));
                let tls = tls.and_then(|tls| tls.of(&probe));
                let queued = prober.and_then(|prober| prober.probe(ticket, probe, timeout, tls));
                queued.err().map(|why| NodeInput::Probed { ticket, result: Err(why) })
            }
            NodeOutput::CancelProbe(ticket) => {
                self.commands.cancel(ticket);
                self.prober.iter().for_each(|prober| prober.cancel(ticket));
                None
            }
            NodeOutput::SaveMaintenance(node_id, orders) => {
                self.save(state_dir, inbox, NodeInput::MaintenanceSaved, |to| maintenance::save(to, node_id, orders))
            }
            NodeOutput::SaveRegistrations(node_id, all) => {
                let last = self.registrations.clone();
                let write = move |to: &Path| last.guard(to, false, || registrations::save(to, node_id, all));
                self.save(state_dir, inbox, NodeInput::RegistrationsSaved, write)
            }
            NodeOutput::AmendRegistrations(amendment) => {
                let last = self.registrations.clone();
                let write = move |to: &Path| last.guard(to, true, || registrations::amend(to, amendment));
                self.save(state_dir, inbox, NodeInput::RegistrationsSaved, write)
            }
            NodeOutput::SaveRenewals(times) => {
                self.renewals_file.store(&renewals::FILE, state_dir?, renewals::to_bytes(times));
                None
            }
            NodeOutput::SavePermissions(permissions) => {
                self.rights_file.store(&own_permissions::FILE, state_dir?, own_permissions::to_bytes(*permissions.0));
                None
            }
            NodeOutput::Resolve(host) => {
                let name = host.clone();
                let resolve = move || NodeInput::Resolved(name.clone(), first_address(&name));
                on_thread("resolve", inbox, resolve).err().map(|why| NodeInput::Resolved(host, Err(why)))
            }
            NodeOutput::FindAddress { towards } => Some(NodeInput::Address(address_towards(towards))),
            NodeOutput::ReadHostStats => {
                let sampler = started(&mut self.sampler, || Sampler::start(reply()));
                sampler.and_then(Sampler::sample).err().map(|why| NodeInput::HostStats(Err(why)))
            }
        }
    }

    /// Writes a file on a new thread. Returns the answer if that cannot begin.
    fn save(
        &mut self,
        state_dir: Option<&Path>,
        inbox: &InboxSender,
        answer: fn(Result<(), SaveError>) -> NodeInput,
        write: impl FnOnce(&Path) -> Result<(), String> + Send + 'static,
    ) -> Option<NodeInput> {
        let Some(to) = state_dir.map(Path::to_owned) else { return Some(answer(Err(SaveError::Upgrading))) };
        let started = on_thread("save", inbox, move || answer(write(&to).map_err(SaveError::Failed)));
        self.is_saving = started.is_ok();
        started.err().map(|why| answer(Err(SaveError::Failed(why))))
    }

    /// Stores the servers for the next start, without blocking.
    pub(in crate::edge) fn remember_servers(&mut self, state_dir: &Path, known: &KnownServers) {
        self.servers_file.store(&servers_file::FILE, state_dir, servers_file::to_text(known).into_bytes());
    }
}

/// Reserves the space in which removals and maintenances are saved on a full disk. No other relay may use `state_dir`.
pub(in crate::edge) fn reserve_space(state_dir: &Path, node_id: &str) {
    maintenance::reserve(state_dir, node_id);
    registrations::reserve(state_dir);
}

/// Returns the lowest address of a host name, so that their order does not matter. IPv4 comes first.
fn first_address(host: &str) -> Result<IpAddr, String> {
    let all = system_lookup(host)?.into_iter().map(|address| address.ip());
    all.min().ok_or_else(|| "it has no address".to_owned())
}

/// Runs blocking work on a new thread, which sends the result to `inbox`.
fn on_thread(name: &str, inbox: &InboxSender, work: impl FnOnce() -> NodeInput + Send + 'static) -> Result<(), String> {
    let inbox = inbox.clone();
    let started = std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || inbox.tell(InboxMessage::Node(work())));
    started.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

/// Returns a worker, which is started first if necessary.
fn started<T>(worker: &mut Option<T>, start: impl FnOnce() -> std::io::Result<T>) -> Result<&T, String> {
    let running = worker.take().map_or_else(start, Ok).map_err(|error| format!("cannot start a thread: {error}"))?;
    Ok(worker.insert(running))
}

fn address_towards(server: IpAddr) -> Result<IpAddr, String> {
    own_address::route_source(server.to_canonical()).map_err(|error| format!("no route to {server}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::config::Overrides;
    use crate::edge::workers::reload::{ConfigSource, Reloader};

    #[test]
    fn the_address_towards_a_local_server_is_loopback() {
        for server in ["127.0.0.1", "::ffff:127.0.0.1"] {
            assert_eq!(address_towards(server.parse().unwrap()), Ok([127, 0, 0, 1].into()));
        }
    }

    #[test]
    fn a_reload_reads_the_token_again_and_keeps_identity_name_and_pool() {
        let folder = tempfile::tempdir().unwrap();
        let (file, token) = (folder.path().join("relay.toml"), folder.path().join("token"));
        let source = ConfigSource { file: Some(file.clone()), overrides: Overrides::default(), host_name: "h".into() };
        let read = |lines: &str| {
            let head = format!("role = 'relay'\nrelay.servers = ['a:1']\nnode.token_file = {token:?}\n");
            fs::write(&file, format!("{head}{lines}")).unwrap();
            source.read_all()
        };
        let missing = read("node.enabled = true").unwrap_err().concat();
        assert!(missing.contains("relay.toml:3: node.token_file = ") && missing.contains("No such file"), "{missing}");

        fs::write(&token, "first\n").unwrap();
        let mut loaded = read("node.enabled = true").unwrap();
        let setup =
            loaded.node.as_ref().unwrap().setup(&loaded.config, "id".into(), Token("secret".into()), "b".into());
        loaded.relay.as_mut().unwrap().as_mut().unwrap().node = Some(setup);
        let mut reloader = Reloader::new(source.clone().into(), loaded);

        fs::write(&token, "second\n").unwrap();
        let lines =
            "name = 'n'\nnode.enabled = true\nnode.pool = 'p'\nnode.class = 'c'\nnode.service = [{name='a',port=1}]";
        let new = read(lines).unwrap();
        let node = reloader.take(new.clone()).0.relay.unwrap().node.unwrap();
        assert_eq!([&node.id, &node.secret.0, &node.name, &node.pool], ["id", "secret", "h", "default"]);
        assert_eq!((node.class.as_str(), node.instances.len()), ("c", 1));
        assert_eq!(node.service_token, Some(Token("second".into())));
        assert_eq!(reloader.unapplied(&new.config), ["name", "node.pool"]);

        let disabled = read("").unwrap();
        assert_eq!(reloader.take(disabled.clone()).0.relay.unwrap().node, Some(node));
        assert_eq!(reloader.unapplied(&disabled.config), ["node.enabled"]);
    }
}
