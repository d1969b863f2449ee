//! The state shared by all parts of the simulation: virtual time, randomness, the event queue, the network, the hosts
//! and the recorded history. It makes no decisions of its own.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::api::acl::jwt::keys::KeySource;
use crate::base::id::{CallId, Index};
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::consensus::{self, Notice, Proposal};
use crate::server::io::{JobOutcome, NodeInput};

use super::agents::Machines;
use super::agents::faults::MachineFault;
use super::agents::turns::LocalProgram;
use super::clients::sessions::ClientSession;
use super::database::{Database, Step};
use super::history::History;
use super::host::background::BackgroundOp;
use super::host::machine::{Host, HostNumber};
use super::invariants::Invariants;
use super::mutants::fault::Mutant;
use super::nemesis::ClusterNemesis;
use super::network::{LinkId, Network, Side};
use super::options::Options;
use super::oracle::Oracle;
use super::sites::layout::SiteContext;
use super::trace::Trace;

/// Wall-clock time at the start of a simulation: 2026-01-01T00:00:00Z.
pub(super) const EPOCH_UNIX_NANOS: i64 = 1_767_225_600_000_000_000;

/// Number of log lines kept for diagnosing a failure: all of an ordinary run, whose cause may lie minutes back.
const LOG_LINES_KEPT: usize = 20_000;

/// A scheduled event.
#[derive(Debug)]
pub enum Event {
    /// A network event.
    Net(NetEvent),
    /// An event inside the process with this number.
    Process(usize, ProcessEvent),
    /// A client's channel takes its next action: client and channel.
    Channel(usize, usize),
    /// The timer of a client's connection fires.
    ClientTimer(usize),
    /// An operation reaches its deadline: client and operation.
    Timeout(usize, usize),
    /// A client answers a call from the server: client, connection number, stream and reply bytes.
    Answer(usize, u64, u32, Vec<u8>),
    /// A fault is injected into one server.
    Nemesis(HostNumber, Nemesis),
    /// A fault is injected into the cluster.
    Cluster(ClusterNemesis),
    /// An event in the database of the lease engine.
    Database(Step),
    /// A fault is injected into the machine with this number.
    Machine(usize, MachineFault),
    /// A program on the host of an agent takes its turn.
    Turn(HostNumber, LocalProgram),
}

/// A network event.
#[derive(Debug)]
pub enum NetEvent {
    /// A connection reaches a server.
    Accept(LinkId),
    /// A server's outgoing connection is established.
    Connected(LinkId),
    /// Bytes reach an end.
    Arrive(LinkId, Side, Vec<u8>),
    /// A FIN reaches an end.
    Fin(LinkId, Side),
    /// A reset reaches an end.
    Reset(LinkId, Side),
    /// An end reads.
    Read(LinkId, Side),
    /// An end can write again.
    Writable(LinkId, Side),
    /// A connection that has gone silent times out.
    Expire(LinkId),
    /// A connection times out if the hold with this number is still in effect.
    GiveUp(LinkId, u64),
}

/// A message between the threads of a process, or one of its internal timers.
#[derive(Debug)]
pub enum ProcessEvent {
    /// Proposals reach the consensus thread.
    Commands(Instant, Vec<Proposal>),
    /// Inputs reach the replica, ahead of any waiting proposal.
    Inputs(Vec<consensus::Input>),
    /// A background operation completes.
    Done(BackgroundOp),
    /// A dial reaches its deadline.
    DialTimeout(LinkId),
    /// Proposals that wait for space in the channel are retried or given up.
    RetryProposals,
    /// A state is published late (a mutant).
    LateState,
    /// A sync completes.
    Synced,
    /// The process reads its free disk space: periodically (`true`), or after a write.
    MeasureDisk(bool),
    /// A snapshot is on disk.
    SnapshotWritten(Index),
    /// Notices reach the loop.
    Notices(Vec<Notice>),
    /// A handler thread takes a job.
    RunJob(u64),
    /// A job's outcome reaches the loop.
    Ran(CallId, Box<JobOutcome>),
    /// A signing key reaches the loop: the one wanted, or a new one in any case.
    SigningKey(Option<String>, bool),
    /// A fetch of the keys of an auth method ends.
    KeysFetched(KeySource),
    /// The loop writes to sockets, at the end of its turn.
    Flush,
    /// A lingering close reaches its deadline.
    Parting(LinkId, Side),
    /// The process samples its own statistics.
    SampleStats,
    /// The result of an agent's output reaches the loop.
    Node(NodeInput),
    /// The process reloads the configuration of its agent.
    ReloadAgent,
}

/// A fault or phase change that the simulator applies to one server.
#[derive(Clone, Debug)]
pub enum Nemesis {
    /// The host loses power.
    CutPower,
    /// The process is killed; the disk's cache survives.
    Kill,
    /// SIGTERM.
    Terminate,
    /// The process starts.
    Start,
    /// The process is paused for this long.
    Pause(Duration),
    /// The wall clock's offset is set to this many nanoseconds.
    SetCalendar(i64),
    /// The next sync fails.
    FailDisk,
    /// Syncs take this long until the time is set again.
    SlowDisk(Duration),
    /// The quiet phase begins: clients start no new operations.
    Quiet,
    /// Clients hang up.
    HangUp,
}

/// The event queue, ordered by time and then by insertion.
#[derive(Debug, Default)]
pub struct EventQueue {
    events: BTreeMap<(Instant, u64), Event>,
    next: u64,
}

impl EventQueue {
    /// Schedules an event.
    pub fn push(&mut self, at: Instant, event: Event) {
        self.next += 1;
        self.events.insert((at, self.next), event);
    }

    /// Returns the time of the next event.
    pub(crate) fn next_at(&self) -> Option<Instant> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes and returns the next event.
    pub fn pop(&mut self) -> Option<(Instant, Event)> {
        self.events.pop_first().map(|((at, _), event)| (at, event))
    }
}

/// The state shared by all parts of the simulation.
pub struct SimContext {
    /// The current virtual time.
    pub now: Instant,
    /// The only source of randomness.
    pub rng: Rng,
    /// The scheduled events.
    pub queue: EventQueue,
    /// The running hash of all events so far.
    pub(crate) trace: Trace,
    /// The simulated network.
    pub(crate) network: Network,
    /// The database that holds the log and the lease, if the engine uses one.
    pub database: Database,
    /// The hosts of the servers and relays.
    pub hosts: Vec<Host>,
    /// The recorded requests and replies.
    pub history: History,
    /// The oracle: every entry that any server has applied.
    pub oracle: Oracle,
    /// State of the invariants checked during the run.
    pub watch: Invariants,
    /// Number of injected faults, by kind.
    pub injected: BTreeMap<&'static str, u64>,
    /// The parameters of this simulation.
    pub options: Options,
    /// The last lines of the server's log, with their times.
    pub log: VecDeque<String>,
    /// Number of times the mutant took effect.
    pub faults_done: u64,
    /// The nodes, by number.
    pub fleet: Vec<FleetNode>,
    /// Whether the quiet phase has begun, in which clients start no new operations.
    pub quiet: bool,
    /// The sessions of the clients that write exactly once.
    pub(crate) holders: Vec<ClientSession>,
    /// The further state of a world with several sites.
    pub(super) sites: Option<SiteContext>,
    next_nonce: u64,
}

/// The identity of a simulated node.
#[derive(Clone, Debug)]
pub struct FleetNode {
    /// The node's ID.
    pub id: String,
    /// The node's SecretID.
    pub secret: String,
    /// The node's name.
    pub name: String,
    /// The version of the node's agent.
    pub version: &'static str,
}

fn new_host(options: &Options, rng: &mut Rng) -> Host {
    let mut host = Host { sync_time: options.sync_time, ..Host::default() };
    host.disk.trusts_tail = options.fault == Some(Mutant::ForgetTornTail);
    if options.servers > 1 {
        let most = options.skew_ppm;
        host.clock.ppm = i64::try_from(rng.below(2 * most.unsigned_abs() + 1)).unwrap_or(0) - most;
        host.clock.offset = rng.below(1_000_000_000_000);
    }
    host
}

impl SimContext {
    /// Creates the initial state of a simulation.
    pub fn new(options: Options) -> SimContext {
        let mut rng = Rng::from_seed(options.seed);
        let fleet: Vec<FleetNode> = (0..options.nodes + options.silent_nodes + options.agents)
            .map(|number| FleetNode {
                id: rng.uuid(),
                secret: rng.uuid(),
                name: format!("node-{number}"),
                version: ["1.8.2", "2.0.5"][number % 2],
            })
            .collect();
        let nodes = fleet.iter().map(|node| node.id.clone()).collect();
        let machines = Machines::new(&options);
        let history = History { nodes, machines, is_cluster: options.servers > 1, ..History::default() };
        let hosts = (0..options.machines()).map(|_| new_host(&options, &mut rng)).collect();
        SimContext {
            now: Instant::ZERO,
            rng,
            queue: EventQueue::default(),
            trace: Trace::default(),
            network: Network::default(),
            database: Database::default(),
            hosts,
            history,
            oracle: Oracle::default(),
            watch: Invariants::default(),
            injected: BTreeMap::new(),
            log: VecDeque::new(),
            faults_done: 0,
            fleet,
            quiet: false,
            holders: Vec::new(),
            sites: None,
            next_nonce: 0,
            options,
        }
    }

    /// Returns the process that a call to this host reaches, or `usize::MAX` for a relay, behind which any server may
    /// answer.
    pub(crate) fn incarnation_at(&self, host: HostNumber) -> usize {
        if self.options.is_relay(host) { usize::MAX } else { self.history.current_incarnation(host) }
    }

    /// Returns the number that the IDs of a host's server derive from.
    pub(super) fn identity(&self, host: HostNumber) -> usize {
        self.hosts.get(host).and_then(|host| host.identity).unwrap_or(host)
    }

    /// Reads a host's wall clock.
    pub(crate) fn wall(&self, host: HostNumber) -> WallTime {
        let offset = self.hosts.get(host).map_or(0, |host| host.calendar_offset);
        WallTime::from_unix_nanos(self.true_wall().unix_nanos().saturating_add(offset))
    }

    /// Reads a wall clock that nobody has set.
    pub(crate) fn true_wall(&self) -> WallTime {
        let nanos = i64::try_from(self.now.as_nanos()).unwrap_or(i64::MAX);
        WallTime::from_unix_nanos(EPOCH_UNIX_NANOS.saturating_add(nanos))
    }

    /// Reads a host's monotonic clock.
    pub fn clock(&self, host: HostNumber) -> Instant {
        self.hosts.get(host).map_or(self.now, |host| host.clock.read(self.now))
    }

    /// Returns the virtual time at which a host's monotonic clock reads `shown`.
    pub(crate) fn when(&self, host: HostNumber, shown: Instant) -> Instant {
        self.hosts.get(host).map_or(shown, |host| host.clock.when(shown))
    }

    /// Returns a host.
    pub(crate) fn host(&mut self, host: HostNumber) -> &mut Host {
        &mut self.hosts[host]
    }

    /// Counts an injected fault.
    pub(crate) fn inject(&mut self, kind: &'static str) {
        *self.injected.entry(kind).or_default() += 1;
    }

    /// Schedules an event `wait` from now.
    pub fn after(&mut self, wait: Duration, event: Event) {
        self.queue.push(self.now + wait, event);
    }

    /// Returns a number that is unique in this simulation.
    pub fn nonce(&mut self) -> u64 {
        self.next_nonce += 1;
        self.next_nonce
    }

    /// Returns a random delay: usually short, occasionally up to `most`.
    pub(crate) fn a_while(&mut self, most: Duration) -> Duration {
        match self.rng.below(20) {
            0 => self.rng.jitter(most),
            1..6 => self.rng.jitter(most / 10),
            _ => self.rng.jitter(most / 200),
        }
    }

    /// Returns whether the mutant `mutant` takes effect now: with a probability of `of` percent if it is the selected
    /// one, otherwise never.
    pub(crate) fn fault(&mut self, mutant: Mutant, of: u64) -> bool {
        if mutant.is_of_cluster() && self.options.servers == 1 {
            return false;
        }
        // Draw in any case, so that a mutant does not change the run before it takes effect.
        let draw = self.rng.chance(of, 100);
        let now = draw && self.options.fault == Some(mutant);
        self.faults_done += u64::from(now);
        now
    }

    /// Picks the number of bytes of a host's log that survive a power cut.
    pub(crate) fn torn_at(&mut self, host: HostNumber) -> usize {
        let disk = &self.host(host).disk;
        let (synced, len) = (disk.synced(), disk.len());
        synced + self.rng.below((len - synced) as u64 + 1) as usize
    }

    /// Logs a line for diagnosing a failure, if `keep_log` is set.
    pub(crate) fn note(&mut self, text: &str) {
        if self.options.keep_log {
            self.log.push_back(format!("t={} {text}", self.now));
            if self.log.len() > LOG_LINES_KEPT {
                self.log.pop_front();
            }
        }
    }

    /// Records a violation found during the run, independently of the checkers.
    pub(crate) fn violation(&mut self, text: String) {
        let text = format!("t={} {text}", self.now);
        self.note(&text);
        self.history.violations.push(text);
    }
}
