//! Machines whose relay runs the real node agent, with a model of the programs that it checks. Those in this module
//! are in its configuration, `registrants` register themselves, and `dns` looks them all up.
//!
//! The first program of every machine never fails or changes, and the first machine is never powered off, cut off,
//! drained or purged. The checker relies on both: such an instance has no reason to leave the list.

pub(super) mod dns;
pub(super) mod faults;
mod io;
mod pings;
pub(super) mod registrants;
pub(super) mod turns;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::service::{Check, Probe, Service};
use crate::base::time::Instant;
use crate::server::io::{NodeSetup, Registrations, Token};

use self::dns::Lookup;
use self::registrants::Registrant;
use super::context::{FleetNode, SimContext};
use super::history::NodeNumber;
use super::host::machine::HostNumber;
use super::options::Options;
use super::scenarios::Scenario;

/// The names of all services.
pub(super) const SERVICES: [&str; 3] = ["api", "db", "web"];
/// The port of the program that never fails or changes. The others follow.
pub(super) const STEADY_PORT: u16 = 8000;
/// Time between the probes of a check.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a probe has failed.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of failed probes after which a check fails.
pub(super) const FAILURES: u32 = 2;
/// The default of `heartbeat.unlist_after`.
pub(super) const UNLIST_AFTER: Duration = Duration::from_secs(4);
/// `heartbeat.keep_for`, which ends before the simulation does.
const KEEP_FOR: Duration = Duration::from_secs(60);
/// Time within which an agent has recovered from a fault.
const RECOVERY: Duration = Duration::from_secs(90);

/// A program that provides a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) service: &'static str,
    pub(super) port: u16,
    pub(super) tags: Vec<String>,
    /// The request of its check, if it has one.
    pub(super) probe: Option<Probe>,
    /// Whether the agent's configuration names it.
    pub(super) is_configured: bool,
    pub(super) is_running: bool,
    /// Whether probes time out while it does not run; otherwise they are refused at once.
    hangs: bool,
}

impl Program {
    /// Returns whether the program belongs in the list while its node is up and not drained.
    pub(super) fn is_healthy(&self) -> bool {
        self.is_configured && (self.is_running || self.probe.is_none())
    }
}

/// The condition of a machine from one of its changes to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) since: Instant,
    pub(super) is_on: bool,
    /// Whether the machine has no path to any server.
    pub(super) is_cut_off: bool,
    /// Number of times that the machine was powered on again.
    boots: u64,
    pub(super) programs: Vec<Program>,
}

/// A machine with an agent.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    pub(super) host: HostNumber,
    pub(super) node: NodeNumber,
    /// The current condition.
    pub(super) now: Condition,
    /// The earlier conditions, oldest first. A restart of the relay also begins a new one.
    pub(super) before: Vec<Condition>,
    /// Time at which the agent sent the last ping that a leader has accepted.
    heard_at: Option<Instant>,
    /// The programs that register themselves.
    pub(super) registrants: Vec<Registrant>,
    /// The contents of the agent's files of registrations and of renewals.
    stored: Registrations,
    renewals: BTreeMap<String, i64>,
}

impl Machine {
    fn new(options: &Options, nth: usize) -> Machine {
        let program = |slot: u16| {
            let port = STEADY_PORT + slot;
            let probe = match slot {
                1 => Some(Probe::Http(format!("http://127.0.0.1:{port}/health"), Box::default())),
                2 if nth % 2 == 1 => None,
                _ => Some(Probe::Tcp(format!("127.0.0.1:{port}"))),
            };
            let (service, tags) = (SERVICES[(nth + usize::from(slot)) % SERVICES.len()], vec!["first".to_owned()]);
            Program { service, port, tags, probe, is_configured: true, is_running: true, hangs: false }
        };
        Machine {
            host: options.servers + options.spares + nth,
            node: options.nodes + options.silent_nodes + nth,
            now: Condition { is_on: true, programs: (0..3).map(program).collect(), ..Condition::default() },
            before: Vec::new(),
            heard_at: None,
            registrants: Registrant::of_machine(nth, options.seed),
            stored: Registrations::default(),
            renewals: BTreeMap::new(),
        }
    }

    /// Returns all conditions, oldest first.
    pub(super) fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.before.iter().chain([&self.now])
    }

    /// Returns the machine's IP address.
    pub(super) fn address(&self) -> std::net::IpAddr {
        [10, 0, 0, (self.host + 1) as u8].into()
    }

    /// Begins a new condition, which is equal to the current one until the caller changes it.
    fn change(&mut self, now: Instant) -> &mut Condition {
        self.before.push(self.now.clone());
        self.now.since = now;
        &mut self.now
    }

    /// Returns the agent's current configuration.
    fn setup(&self, node: &FleetNode) -> NodeSetup {
        let service = |program: &Program| Service {
            namespace: "default".to_owned(),
            name: program.service.to_owned(),
            address: None,
            port: program.port,
            tags: program.tags.clone(),
            check: program.probe.clone().map(|probe| Check {
                probe,
                interval: INTERVAL,
                timeout: PROBE_TIMEOUT,
                failures: FAILURES,
                successes: 1,
            }),
        };
        NodeSetup {
            id: node.id.clone(),
            secret: Token(node.secret.clone()),
            name: node.name.clone(),
            address: None,
            class: String::new(),
            pool: "default".to_owned(),
            meta: BTreeMap::new(),
            attributes: BTreeMap::from([("kernel.name".to_owned(), "linux".to_owned())]),
            cpu_cores: 2,
            cpu_mhz: 4000,
            memory_mib: 1024,
            boot_id: format!("boot-{}-{}", self.host, self.now.boots),
            service_token: None,
            intro_token: None,
            default_token: Token::default(),
            agent_token: Token::default(),
            dns_token: Token::default(),
            maintenance: Vec::new(),
            instances: Vec::new(),
            unchecked: BTreeMap::new(),
            checked_by_file: BTreeMap::new(),
            faults: Vec::new(),
            unread_file: None,
            runs_commands_as_root: false,
            has_sandboxed_commands: false,
            checks: Vec::new(),
            services: self.now.programs.iter().filter(|program| program.is_configured).map(service).collect(),
        }
    }
}

/// The record of the machines in a history.
#[derive(Clone, Debug, Default)]
pub(super) struct Machines {
    pub(super) all: Vec<Machine>,
    /// Time by which the lists must be right after the last fault.
    pub(super) converged_at: Instant,
    /// Time at which all machines are powered off. From `converged_at` until then they must write nothing.
    pub(super) off_at: Instant,
    /// Time before which a full memory or a restore may delay a change of the lists, without a recorded fault.
    pub(super) bounds_hold_from: Instant,
    /// The DNS questions, in the order in which they were asked.
    pub(super) lookups: Vec<Lookup>,
    /// Whether instances are deleted and snapshots restored.
    pub(super) has_restores: bool,
    /// Whether servers only die and come back. Otherwise faults can keep a running agent's heartbeats from the leader.
    pub(super) only_loses_servers: bool,
    /// Whether the clients connect through a relay.
    pub(super) is_relayed: bool,
    /// The first time that a leader found an agent silent although it had been heard in time.
    pub(super) early_verdict: Option<String>,
}

impl Machines {
    pub(super) fn new(options: &Options) -> Machines {
        Machines {
            all: (0..options.agents).map(|nth| Machine::new(options, nth)).collect(),
            converged_at: options.quiet_at() + RECOVERY,
            off_at: options.quiet_at() + 2 * RECOVERY,
            bounds_hold_from: match (options.restores, options.has_full_memory) {
                (true, _) => options.quiet_at() + RECOVERY,
                (false, true) => options.quiet_at() + RECOVERY / 3,
                (false, false) => Instant::ZERO,
            },
            lookups: Vec::new(),
            has_restores: options.restores,
            only_loses_servers: options.only_loses_servers(),
            is_relayed: options.relays > 0,
            early_verdict: None,
        }
    }

    /// Returns whether a real agent runs this node. Its calls are not in the history.
    pub(super) fn has_node(&self, node: NodeNumber) -> bool {
        self.all.iter().any(|machine| machine.node == node)
    }

    pub(super) fn on_host(&self, host: HostNumber) -> Option<&Machine> {
        self.all.iter().find(|machine| machine.host == host)
    }

    fn on_host_mut(&mut self, host: HostNumber) -> Option<&mut Machine> {
        self.all.iter_mut().find(|machine| machine.host == host)
    }
}

impl SimContext {
    /// Returns the configuration of a host's agent, if it has one.
    fn node_setup(&self, host: HostNumber) -> Option<NodeSetup> {
        let machine = self.history.machines.on_host(host)?;
        Some(machine.setup(self.fleet.get(machine.node)?))
    }
}

impl Options {
    /// Derives the options of a cluster of any kind with machines that publish services, and with few other clients.
    pub fn with_services(seed: u64) -> Options {
        let losing = |usual: Options| {
            let scenario = [None, Some(Scenario::KillLeader), Some(Scenario::Blackout)][(seed / 7 % 3) as usize];
            Options {
                drill: scenario,
                nemeses: 0,
                bad_wires: 0,
                pool_full: 0,
                spares: 0,
                busy: Duration::from_secs(70),
                ..usual
            }
        };
        let usual = match seed % 7 {
            0 => losing(Options::relayed(seed)),
            1 => losing(Options { relays: 1, ..Options::with_database(seed) }),
            2 | 3 => Options::cluster(seed),
            4 => Options::relayed(seed),
            5 => Options::with_database(seed),
            _ => Options::with_restores(seed),
        };
        Options { agents: 3, has_catalog: true, nodes: 1, others: 2, keepers: 0, lockers: 0, sessions: 0, ..usual }
    }

    fn only_loses_servers(&self) -> bool {
        let is_loss = matches!(self.drill, None | Some(Scenario::KillLeader | Scenario::Blackout));
        is_loss && self.nemeses == 0 && self.bad_wires == 0 && self.pool_full == 0 && !self.restores
    }
}
