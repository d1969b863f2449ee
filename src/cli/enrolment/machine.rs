//! The server or the agent on this machine: its files, its user and its unit.
//!
//! All files but the configuration are handled as the service's user. No file of an operator's is ever overwritten:
//! data is set aside, and an edited configuration stays.

mod consul_files;
mod consul_ports;
mod sandbox;
mod set_aside;

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use crate::base::host::Host;
use crate::base::suggest::shell_path;
use crate::cli::args::MachineArgs;
use crate::cli::{Failure, config_source};
use crate::config::{Config, Overrides};
use crate::console::log_line;
use crate::edge::daemon::host_name;
use crate::edge::daemon::recover::holds_data;
use crate::edge::enrolment::store::{Credentials, KEY, RECORD, TOKEN, read_text, write_text};
use crate::edge::net::own_address::Advertised;
use crate::edge::node::state_dir;
use crate::edge::storage::cluster_file;
use crate::edge::storage::files::{SERVER_ID_FILE, make_private_folder, sync_folder, unusable};
use crate::edge::sys::as_user::as_user;
use crate::edge::sys::service_user;

use super::agent_settings::AgentSettings;
use super::config_file::{Common, DEFAULT_DATACENTER, is_replaceable};
use super::unit::Unit;

pub(super) use self::consul_ports::ConsulPort;

/// The enrolment of the package's server. It is outside the data directory, so that it outlasts a loss of the data.
const SERVER_ENROLMENT: &str = "/var/lib/holdfast-enrolment";
/// A file among the enrolment's, which exists while the data directory is being replaced and holds nothing of value.
/// While the data is being set aside, it has the name of the folder.
const UNFINISHED: &str = "unfinished";
const RPC_PORT: u16 = 4647;
/// The user of the package's agent.
const AGENT_USER: &str = "holdfast-relay";

/// A server or an agent, whether it is set up or not.
pub(super) struct Machine {
    pub(super) is_server: bool,
    /// The value of `--dir`, made absolute; `None` for the package's paths.
    dir: Option<PathBuf>,
    pub(super) config_file: PathBuf,
    /// A server's data directory, or an agent's state directory.
    pub(super) data_dir: PathBuf,
    pub(super) enrolment_dir: PathBuf,
    /// The configuration, if it is that of an enrolled process.
    config: Option<Config>,
    /// Whether an operator has written in the configuration.
    is_edited: bool,
    /// The service's user and group, if they are not the caller's.
    user: Option<(u32, u32)>,
    unit: Option<Unit>,
}

/// The names and the addresses that a machine is to have.
pub(super) struct Plan {
    pub(super) name: String,
    pub(super) datacenter: String,
    /// A server's advertised addresses for RPC and HTTP.
    pub(super) advertised: [String; 2],
    /// The addresses to listen on: RPC and HTTP, and for an agent Consul and DNS.
    pub(super) listen: Vec<SocketAddr>,
    pub(super) agent: AgentSettings,
}

impl Machine {
    /// Finds the files of the server or the agent. Changes nothing.
    pub(super) fn find(is_server: bool, dir: Option<&Path>) -> Result<Machine, Failure> {
        let dir = dir.map(|dir| std::path::absolute(dir).map_err(|error| Failure::in_file(dir, error))).transpose()?;
        if dir.is_none() && !geteuid().is_root() {
            return Err(Failure::Usage("this command needs root, or a directory of your own in --dir".to_owned()));
        }
        dir.as_deref().map_or(Ok(()), check_is_own)?;
        let paths = match (&dir, is_server) {
            (Some(dir), true) => ["holdfastd.toml", "data", "enrolment"].map(|name| dir.join(name)),
            (Some(dir), false) => ["relay.toml", "agent", "agent/enrolment"].map(|name| dir.join(name)),
            (None, true) => ["/etc/holdfast/holdfastd.toml", "/var/lib/holdfast", SERVER_ENROLMENT].map(PathBuf::from),
            (None, false) => {
                ["/etc/holdfast/relay.toml", "/var/lib/holdfast-relay", "/var/lib/holdfast-relay/enrolment"]
                    .map(PathBuf::from)
            }
        };
        let [config_file, mut data_dir, mut enrolment_dir] = paths;
        let text = read_text(&config_file).map_err(Failure::Usage)?.unwrap_or_default();
        let config = Config::parse("", &text, &Overrides::default(), &host_name()).ok();
        let config = config.filter(|config| config.tls.enrolment_dir.is_some() && config.relay.is_none() == is_server);
        if let Some(config) = &config {
            data_dir =
                if is_server { config.data_dir.clone().unwrap_or(data_dir) } else { config.node.state_dir.clone() };
            enrolment_dir = config.tls.enrolment_dir.clone().unwrap_or(enrolment_dir);
        }
        let (user, unit) =
            if is_server { ("holdfast", "holdfastd.service") } else { (AGENT_USER, "holdfast-relay.service") };
        let user = dir.is_none().then(|| service_user::by_name(user)).flatten();
        let unit = user.as_ref().and_then(|_| Unit::find(unit, &config_file));
        let user = user.and_then(|user| Some((user.uid, *user.gids.first()?)));
        let is_edited = !is_replaceable(&text) || config_file.is_symlink();
        Ok(Machine { is_server, dir, config_file, data_dir, enrolment_dir, config, is_edited, user, unit })
    }

    /// Runs file operations as the service's user.
    pub(super) fn as_user<T: Send>(&self, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, Failure> {
        as_user(self.user, &[], work).map_err(Failure::Other)
    }

    /// Returns the enrolment, if the machine has one.
    pub(super) fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        self.as_user(|| {
            self.enrolment_dir.join(RECORD).exists().then(|| Credentials::read(&self.enrolment_dir)).transpose()
        })
    }

    /// Reads a file of the service's that has one word; `None` if it does not exist.
    fn read_word(&self, path: &Path) -> Result<Option<String>, Failure> {
        Ok(self.as_user(|| read_text(path))?.map(|text| text.trim().to_owned()))
    }

    /// Returns the secret of an agent's ACL token; empty if it has none.
    pub(super) fn acl_token(&self) -> Result<String, Failure> {
        self.read_word(&self.enrolment_dir.join(TOKEN)).map(Option::unwrap_or_default)
    }

    /// Returns the ID in a server's data directory.
    pub(super) fn server_id(&self) -> Result<Option<String>, Failure> {
        self.read_word(&self.data_dir.join(SERVER_ID_FILE))
    }

    /// Returns the addresses in an agent's `relay.servers`.
    pub(super) fn configured_servers(&self) -> &[String] {
        self.config.as_ref().and_then(|config| config.relay.as_ref()).map_or(&[], |relay| &relay.servers)
    }

    /// Returns the RPC address that a server is configured to advertise.
    pub(super) fn advertised(&self) -> Option<String> {
        self.config.as_ref().map(|it| it.advertise_rpc.clone().unwrap_or_else(|| it.listen_rpc.to_string()))
    }

    /// Whether the configuration is that of an enrolled process.
    pub(super) fn is_configured(&self) -> bool {
        self.config.is_some()
    }

    /// Whether the data directory belongs to a cluster.
    pub(super) fn has_cluster(&self) -> bool {
        self.as_user(|| cluster_file::read(&self.data_dir)).is_ok_and(|file| !file.cluster_id.is_empty())
    }

    /// Chooses the name and the addresses: those of the flags, else those of the configuration, else the defaults.
    pub(super) fn plan(&self, args: &MachineArgs, region: &str) -> Result<Plan, Failure> {
        let file = shell_path(&self.config_file);
        if self.is_edited && self.config.is_none() {
            let faults = config_source(&self.config_file, &[]).read().err().unwrap_or_default();
            let faults = faults.first().map(|fault| format!(" ({fault})")).unwrap_or_default();
            let what = if self.config_file.is_symlink() { "is a link" } else { "has been edited" };
            return Err(Failure::Other(format!(
                "{file} {what}{faults}, and is never overwritten; move it away, or use --dir"
            )));
        }
        let old = self.config.as_ref();
        if let Some(Unit { name, .. }) = self.unit.filter(|unit| unit.is_masked) {
            return Err(Failure::Other(format!("{name} is masked; run \"systemctl unmask {name}\" first")));
        }
        let is_repeated = || old.is_some() && !args.reset && (!self.is_server || self.has_cluster());
        if let Some(Unit { name, .. }) = self.unit.filter(|unit| unit.is_edited && !is_repeated()) {
            return Err(Failure::Other(format!(
                "{name} has an edited ExecStart or mount, so its files may be elsewhere; undo that, or use --dir"
            )));
        }
        let name = args.name.clone().or(old.map(|old| old.name.clone())).unwrap_or_else(host_name);
        let parse = |text: &str| Host::parse(text).map(|host| (host, None)).or_else(|| Host::parse_with_port(text));
        let given = args.advertise.as_deref().map(|text| {
            let parsed = parse(text).filter(|(_, port)| port.is_none_or(|port| (2..=u16::MAX - 6).contains(&port)));
            let parsed = parsed.filter(|(host, _)| !matches!(host, Host::Address(ip) if ip.is_unspecified()));
            parsed.ok_or_else(|| {
                Failure::Usage("--advertise needs this machine's name or address, and may have a port".to_owned())
            })
        });
        // A running agent's own ports would count as taken.
        let is_unmoved = |(host, port): &(Host, Option<u16>)| {
            let ip = loopback_of(host).unwrap_or(Ipv4Addr::LOCALHOST.into());
            !self.is_server && port.is_none() && old.is_some_and(|old| old.listen_rpc.ip() == ip)
        };
        let mut agent = old.map(AgentSettings::of).unwrap_or_default();
        // Root may start the agent by hand. In a directory of its own, an agent needs no user of the package.
        let has_user = (self.dir.is_none() || geteuid().is_root()) && service_user::by_name(AGENT_USER).is_some();
        if has_user && !self.is_edited {
            agent.command_user = Some(AGENT_USER.to_owned());
        }
        // A copy of a machine must not publish the address of its original.
        agent.address.take_if(|_| args.reset && old.is_some_and(|old| old.name != name));
        let datacenter = old.map_or(DEFAULT_DATACENTER, |old| old.datacenter.as_str()).to_owned();
        let plan = match (given.transpose()?.filter(|given| !is_unmoved(given)), old) {
            (None, Some(old)) => {
                let advertised = [&old.advertise_rpc, &old.advertise_http].map(|one| one.clone().unwrap_or_default());
                Plan { name, datacenter, advertised, listen: listen_addresses(old).collect(), agent }
            }
            (given, _) if self.is_server => server_plan(name, datacenter, given)?,
            (given, _) => {
                let listen = agent_ports(given, &self.server_ports()?);
                Plan { name, datacenter, advertised: Default::default(), listen, agent }
            }
        };
        let differs = |old: &Config| self.is_moved(&plan) || old.name != plan.name || old.region != region;
        if self.is_edited && old.is_some_and(differs) {
            return Err(Failure::Other(format!(
                "{file} has been edited, and is never overwritten; change its name, region or addresses there"
            )));
        }
        if !self.is_edited {
            let text = self.config_text(&plan, region, &["server.invalid:4647".to_owned()]);
            let parsed = Config::parse("the new configuration", &text, &Overrides::default(), &plan.name);
            parsed.map_err(|errors| {
                Failure::Usage(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
            })?;
        }
        Ok(plan)
    }

    /// Whether this server has an RPC address, or is to get it.
    pub(super) fn is_own_address(&self, address: &String, plan: &Plan) -> bool {
        *address == plan.advertised[0]
            || self.config.as_ref().and_then(|old| old.advertise_rpc.as_ref()) == Some(address)
    }

    /// Whether the plan has other addresses than the configuration.
    pub(super) fn is_moved(&self, plan: &Plan) -> bool {
        self.config.as_ref().is_some_and(|old| {
            old.listen_rpc != plan.listen[0]
                || (self.is_server && old.advertise_rpc.as_deref().unwrap_or_default() != plan.advertised[0])
        })
    }

    /// Returns the addresses of the servers once this machine has those of the plan, with `peers` added.
    pub(super) fn servers_after_move(&self, servers: &[String], plan: &Plan, peers: &[String]) -> Vec<String> {
        let is_own = |address: &String| self.is_server && self.is_own_address(address, plan);
        let moved = servers.iter().map(|address| if is_own(address) { &plan.advertised[0] } else { address });
        let mut all: Vec<String> = Vec::new();
        for address in moved.chain(peers) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
    }

    /// Returns a path below `--dir`, or else the package's.
    fn path(&self, below_dir: &str, packaged: &str) -> PathBuf {
        self.dir.as_ref().map_or_else(|| packaged.into(), |dir| dir.join(below_dir))
    }

    pub(super) fn backup_dir(&self) -> PathBuf {
        let configured = self.config.as_ref().and_then(|config| config.backup_dir.clone());
        configured.unwrap_or_else(|| self.path("backups", "/var/backups/holdfast"))
    }

    fn audit_file(&self) -> PathBuf {
        self.path("audit.json", "/var/log/holdfast/audit.json")
    }

    /// Returns the default directory of an agent's services.
    pub(super) fn services_dir(&self) -> PathBuf {
        self.path("services.d", "/etc/holdfast/services.d")
    }

    fn config_text(&self, plan: &Plan, region: &str, servers: &[String]) -> String {
        let common = Common {
            name: &plan.name,
            region,
            datacenter: &plan.datacenter,
            data_dir: &self.data_dir,
            enrolment_dir: &self.enrolment_dir,
        };
        match plan.listen[..] {
            [rpc, http, consul, dns] if !self.is_server => {
                common.agent([rpc, http, consul, dns], servers, &self.services_dir(), &plan.agent)
            }
            _ => common.server(
                [plan.listen[0], plan.listen[1]],
                &plan.advertised,
                &self.audit_file(),
                &self.backup_dir(),
            ),
        }
    }

    /// Creates the directories that are missing.
    pub(super) fn make_directories(&self) -> Result<(), Failure> {
        let failed = |path: &Path, error| Failure::Other(unusable("making the directory", path, &error));
        let shared = [self.config_file.parent().map(Path::to_owned), (!self.is_server).then(|| self.services_dir())];
        for path in shared.into_iter().flatten().filter(|path| !path.exists()) {
            let made =
                fs::create_dir_all(&path).and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)));
            made.map_err(|error| failed(&path, error))?;
        }
        let mut own = vec![self.data_dir.clone()];
        if self.is_server {
            own.extend([self.enrolment_dir.clone(), self.backup_dir()]);
            own.extend(self.audit_file().parent().map(Path::to_owned));
        }
        for path in own.into_iter().filter(|path| !path.exists()) {
            // The directory gets its name only once it has its owner.
            let (part, (uid, gid)) = (path.with_extension("part"), self.user.unzip());
            let made = make_private_folder(&part).and_then(|()| std::os::unix::fs::lchown(&part, uid, gid));
            made.and_then(|()| fs::rename(&part, &path)).map_err(|error| failed(&path, error))?;
        }
        self.as_user(|| {
            make_private_folder(&self.enrolment_dir)
                .map_err(|error| unusable("making the directory", &self.enrolment_dir, &error))
        })
    }

    /// Writes the configuration, unless it has been edited. Returns whether it has changed.
    pub(super) fn write_config(&self, plan: &Plan, region: &str, servers: &[String]) -> Result<bool, Failure> {
        let (path, text) = (&self.config_file, self.config_text(plan, region, servers));
        if self.is_edited || read_text(path).map_err(Failure::Other)?.as_ref() == Some(&text) {
            return Ok(false);
        }
        // No operator keeps a draft under this name. The file gets its own name only once the service can read it.
        let part = path.with_file_name(".holdfast.part");
        write_text(&part, &text).map_err(Failure::Other)?;
        let shared = chown(&part, None, self.user.map(|(_, gid)| gid));
        let shared = shared.and_then(|()| fs::set_permissions(&part, fs::Permissions::from_mode(0o640)));
        shared
            .and_then(|()| fs::rename(&part, path))
            .map_err(|error| Failure::Other(unusable("writing", path, &error)))?;
        path.parent().map_or(Ok(()), sync_folder).map(|()| true).map_err(Failure::Other)
    }

    /// Removes the enrolment's record, so that the process cannot start before [`Machine::install`].
    pub(super) fn withdraw(&self) -> Result<(), Failure> {
        self.as_user(|| remove(&self.enrolment_dir.join(RECORD)))
    }

    /// Stores an enrolment, with the secret of its token if it is an agent's.
    pub(super) fn install(&self, new: &Credentials, token: Option<&str>) -> Result<(), Failure> {
        let dir = &self.enrolment_dir;
        if self.credentials().ok().flatten().is_none_or(|old| old.key != new.key) {
            self.withdraw()?;
        }
        self.as_user(|| {
            token.map_or(Ok(()), |token| write_text(&dir.join(TOKEN), &format!("{token}\n")))?;
            write_text(&dir.join(KEY), &new.key).and_then(|()| new.write(dir))?;
            if dir == Path::new(SERVER_ENROLMENT) {
                // Every file in it has mode 0600. See `has_enrolled_server`.
                let opened = fs::set_permissions(dir, fs::Permissions::from_mode(0o711));
                opened.map_err(|error| unusable("changing the mode of", dir, &error))?;
            }
            remove(&dir.join(UNFINISHED))
        })
    }

    /// Stops the unit, if there is one.
    pub(super) fn stop(&self) -> Result<(), Failure> {
        self.unit.map_or(Ok(()), Unit::stop)
    }

    /// Stops the unit, if there is one, and keeps it from starting again.
    pub(super) fn retire(&self) -> Result<(), Failure> {
        self.unit.map_or(Ok(()), Unit::retire)
    }

    /// Whether the package's server is as it was installed, apart from its data.
    fn is_untouched(&self) -> bool {
        !self.is_edited && self.config.is_none() && self.unit.is_none_or(|it| !it.is_edited && it.sockets().is_empty())
    }

    fn is_empty(&self) -> bool {
        matches!(self.as_user(|| holds_data(&self.data_dir)), Ok(false))
    }

    /// Stops the package's server for good, if it is untouched and empty.
    pub(super) fn retire_if_unused(&self) -> Result<(), Failure> {
        let Some(unit) = self.unit.filter(|unit| !unit.is_masked && self.is_untouched()) else { return Ok(()) };
        let was_running = unit.pause()?;
        if self.is_empty() { unit.disable() } else { self.resume(was_running) }
    }

    /// Starts a server again that was stopped to look at its data.
    fn resume(&self, was_running: bool) -> Result<(), Failure> {
        let Some(unit) = self.unit.filter(|_| was_running) else { return Ok(()) };
        unit.resume().inspect(|()| log_line(&format!("{} was restarted to look at its data", unit.name)))
    }

    /// Returns the ports of the package's server, which it keeps while it is stopped, unless it is unused and disabled.
    fn server_ports(&self) -> Result<Vec<u16>, Failure> {
        let usual = vec![RPC_PORT, RPC_PORT - 1];
        if self.dir.is_some() {
            return Ok(if has_enrolled_server() { usual } else { Vec::new() });
        }
        let server = Machine::find(true, None)?;
        if server.is_untouched() && !server.unit.is_some_and(Unit::is_enabled) && server.is_empty() {
            return Ok(Vec::new());
        }
        let config = config_source(&server.config_file, &[]).read().ok();
        let config = config.filter(|_| !server.unit.is_some_and(|unit| unit.is_edited));
        let ports = config.map_or(usual, |config| listen_addresses(&config).map(|address| address.port()).collect());
        Ok([ports, server.unit.map(Unit::socket_ports).unwrap_or_default()].concat())
    }

    /// Whether systemd runs the process, so that commands can start it.
    pub(super) fn has_unit(&self) -> bool {
        self.unit.is_some()
    }

    /// Whether the process runs, with or without a unit.
    pub(super) fn is_running(&self) -> bool {
        let is_in_use = if self.is_server { service_user::is_in_use } else { state_dir::is_in_use };
        is_in_use(&self.data_dir)
    }

    /// Whether [`Machine::start`] would change anything.
    pub(super) fn needs_start(&self) -> bool {
        self.unit.is_some_and(|unit| !(unit.is_enabled() && unit.is_running() == Ok(true)))
    }

    /// Starts the unit, now and at every boot. Without one, returns the command that starts the process.
    pub(super) fn start(&self) -> Result<Option<String>, Failure> {
        let Some(unit) = self.unit else { return Ok(Some(format!("holdfastd -c {}", shell_path(&self.config_file)))) };
        unit.enable().map(|()| None)
    }

    /// Returns the failure of a process that has not come up in time.
    pub(super) fn is_late(&self, what: &str) -> Failure {
        let unit = self.unit.map_or("", |unit| unit.name);
        Failure::Other(format!("{what} in time, and goes on trying; see \"journalctl -u {unit}\""))
    }
}

/// Whether the package's server is enrolled. Every user can tell.
pub(in crate::cli) fn has_enrolled_server() -> bool {
    Path::new(SERVER_ENROLMENT).join(RECORD).exists()
}

/// Refuses a `--dir` in which somebody else could plant links or a configuration.
fn check_is_own(dir: &Path) -> Result<(), Failure> {
    let others_write = if geteuid().is_root() { 0o022 } else { 0o002 };
    if fs::metadata(dir).is_ok_and(|meta| meta.uid() != geteuid().as_raw() || meta.mode() & others_write != 0) {
        return Err(Failure::in_file(dir, "another user can write here; run this as the owner of a private directory"));
    }
    Ok(())
}

/// Removes a file durably, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), String> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(unusable("removing", path, &error)),
        Ok(()) => path.parent().map_or(Ok(()), sync_folder),
    }
}

fn listen_addresses(config: &Config) -> impl Iterator<Item = SocketAddr> {
    [config.listen_rpc, config.listen_http]
        .into_iter()
        .chain(config.listen_consul.first().copied())
        .chain(config.listen_dns.first().copied())
}

fn loopback_of(host: &Host) -> Option<IpAddr> {
    match host {
        Host::Address(ip) => Some(*ip).filter(IpAddr::is_loopback),
        Host::Name(name) => (name == "localhost").then_some(Ipv4Addr::LOCALHOST.into()),
    }
}

fn server_plan(name: String, datacenter: String, given: Option<(Host, Option<u16>)>) -> Result<Plan, Failure> {
    let (host, port) = match given {
        Some(given) => given,
        None => {
            let any: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
            let found = any.into_iter().filter_map(|any| Advertised::instead_of(SocketAddr::new(any, RPC_PORT)));
            let chosen = found.min_by_key(|chosen| chosen.address.ip().is_loopback());
            let chosen =
                chosen.ok_or_else(|| Failure::Usage("name this machine's address with --advertise".to_owned()))?;
            if chosen.is_doubtful() {
                log_line(&format!("warning: advertising {chosen}; --advertise names another"));
            }
            (Host::Address(chosen.address.ip()), None)
        }
    };
    let ports = [0, 1].map(|below| port.unwrap_or(RPC_PORT) - below);
    let takes_v6 = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    let ip = loopback_of(&host).unwrap_or_else(|| match &host {
        Host::Address(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Host::Name(_) if takes_v6() => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    });
    let advertised = ports.map(|port| match &host {
        Host::Address(ip) => SocketAddr::new(*ip, port).to_string(),
        Host::Name(name) => format!("{name}:{port}"),
    });
    let listen = ports.map(|port| SocketAddr::new(ip, port)).to_vec();
    Ok(Plan { name, datacenter, advertised, listen, agent: AgentSettings::default() })
}

/// Returns an agent's addresses for RPC, HTTP, Consul and DNS. Without a given port, each is the first of the usual one
/// and those 1000, 2000 and so on above it that is free and not `reserved`.
fn agent_ports(given: Option<(Host, Option<u16>)>, reserved: &[u16]) -> Vec<SocketAddr> {
    let (host, port) = given.unzip();
    let ip = host.as_ref().and_then(loopback_of);
    if host.is_some() && ip.is_none() {
        log_line("warning: an agent listens only on loopback, so the host of --advertise is ignored");
    }
    let (ip, rpc) = (ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port.flatten().unwrap_or(RPC_PORT));
    let free = |usual: u16| {
        let ports = (0..10).filter(|_| port.flatten().is_none()).map(|step| usual + 1000 * step);
        let mut candidates = ports.filter(|port| !reserved.contains(port)).map(|port| SocketAddr::new(ip, port));
        candidates.find(|address| TcpListener::bind(address).is_ok()).unwrap_or(SocketAddr::new(ip, usual))
    };
    [rpc, rpc - 1, rpc + 3, rpc + 6].map(free).to_vec()
}
