//! The parameters of a simulation. All of them derive from the seed, so the seed alone reproduces a run.

use std::time::Duration;

use crate::base::id::ReplicaId;
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::config::{Config, RelayConfig};
use crate::conn;
use crate::consensus;
use crate::consensus::engine::Engine;
use crate::consensus::lease::io::LeaseTimes;
use crate::mux::limits::Limits as MuxLimits;
use crate::server::io::{ClusterFile, ClusterSecrets, Relay, Settings, Token};
use crate::wire::raft::KeyFile;

use super::clients::logins::ROOT;
use super::forming::Forming;
use super::host::machine::{HostNumber, address, replica_id, server_id};
use super::host::space::SmallDisk;
use super::mutants::fault::Mutant;
use super::scenarios::Scenario;
use super::uplinks::Uplink;

/// The parameters of a simulation.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of all randomness.
    pub seed: u64,
    /// The consensus engine.
    pub engine: Engine,
    /// Times of the lease, where the engine has one.
    pub lease: LeaseTimes,
    /// The mutant to inject, if any.
    pub fault: Option<Mutant>,
    /// Whether to keep the last log lines for the report.
    pub keep_log: bool,
    /// Time for which clients start new operations.
    pub busy: Duration,
    /// Nodes of the fleet.
    pub nodes: usize,
    /// Additional nodes that register once and then stay silent. A list of this many runs on a handler thread.
    pub silent_nodes: usize,
    /// Clients beside the nodes.
    pub others: usize,
    /// Number of initial servers.
    pub servers: usize,
    /// Number of additional hosts, whose servers join later.
    pub spares: usize,
    /// The way in which the cluster forms, unless all initial servers expect and name each other.
    pub forming: Option<Forming>,
    /// Number of servers of each site, if the servers form several clusters. Each of the first sites gets one relay.
    pub site_sizes: Vec<usize>,
    /// Number of relays. If there are any, all clients but an agent's connect through a relay.
    pub relays: usize,
    /// Number of machines whose relay runs the node agent. One of them has two clients of its own.
    pub agents: usize,
    /// The consensus thread does nothing else while it syncs.
    pub disk_blocks: bool,
    /// Maximum drift of a host's monotonic clock, in parts per million.
    pub skew_ppm: i64,
    /// Bytes of a snapshot's chunk between servers.
    pub chunk_bytes: usize,
    /// Clients that take turns at locks.
    pub lockers: usize,
    /// Clients that write and read variables.
    pub keepers: usize,
    /// Clients that write in sessions.
    pub sessions: usize,
    /// Clients that use Consul's keys and sessions.
    pub consul_clients: usize,
    /// Channels of one client that write Consul's keys at the same time, so that a forwarder merges their writes.
    pub key_writers: usize,
    /// Approximate one-way latency of a link.
    pub latency: Duration,
    /// The uplink of each host, by number. Hosts beyond the end of the list have no limit.
    pub uplinks: Vec<Uplink>,
    /// Approximate duration of a sync.
    pub sync_time: Duration,
    /// By host, the time that each sync of its log takes in addition. Hosts beyond the list add nothing.
    pub sync_delays: Vec<Duration>,
    /// Whether the servers have `audit.enforce`. Until the quiet phase, one in 50 syncs of their audit logs fails.
    pub enforces_audit: bool,
    /// Maximum delay of a message between the threads of a server.
    pub thread_delay: Duration,
    /// Percentage of client links that are reset or go silent.
    pub bad_wires: u64,
    /// Number of random faults to inject.
    pub nemeses: u64,
    /// A scenario that repeats in addition to the random faults.
    pub drill: Option<Scenario>,
    /// Whether data directories are copied, wiped and put back. Needs one spare host, and no other faults.
    pub operations: bool,
    /// Whether an operator restores earlier snapshots, and wall clocks are set wrong by up to a year.
    pub restores: bool,
    /// Whether an operator rotates and removes keys.
    pub rotations: bool,
    /// Whether the database loses the end of its log. Acknowledged writes are then lost, and only fences are checked.
    pub loses_log: bool,
    /// Entries between snapshots.
    pub snapshot_entries: u64,
    /// The size of the servers' disks, if it is limited.
    pub small_disk: Option<SmallDisk>,
    /// Whether a client fills the memory of the initial servers.
    pub has_full_memory: bool,
    /// Whether a client registers services without an agent, and creates sessions that name checks.
    pub has_catalog: bool,
    /// Whether the servers have ACLs, and jobs log in. The only other client with a token is the administrator.
    pub has_logins: bool,
    /// Bytes of a yamux window.
    pub window_bytes: u32,
    /// Streams that a yamux session may have open.
    pub max_streams: usize,
    /// Percentage of jobs that find the handler queue full.
    pub pool_full: u64,
    /// Batches of proposals that may wait for the consensus thread.
    pub commands_max: usize,
}

impl Options {
    /// Derives the options of a single-server simulation from a seed.
    pub fn from_seed(seed: u64) -> Options {
        let mut rng = Rng::from_seed(seed ^ 0x7369_6d00);
        let pick = |rng: &mut Rng, from: &[u64]| from[rng.below(from.len() as u64) as usize];
        let silent_nodes = pick(&mut rng, &[0, 0, 0, 0, 0, 70]) as usize;
        Options {
            seed,
            silent_nodes,
            engine: Engine::Raft,
            lease: LeaseTimes::default(),
            fault: None,
            keep_log: false,
            busy: Duration::from_secs(pick(&mut rng, &[20, 40, 70])),
            nodes: pick(&mut rng, &[1, 2, 3, 5]) as usize,
            others: pick(&mut rng, &[2, 3, 4]) as usize,
            latency: Duration::from_micros(pick(&mut rng, &[50, 1_000, 20_000])),
            sync_time: Duration::from_micros(pick(&mut rng, &[50, 2_000, 50_000])),
            thread_delay: Duration::from_micros(pick(&mut rng, &[20, 2_000, 100_000])),
            bad_wires: pick(&mut rng, &[0, 15, 40]),
            nemeses: pick(&mut rng, &[0, 2, 4, 6]),
            snapshot_entries: pick(&mut rng, &[8, 30, 10_000]),
            window_bytes: pick(&mut rng, &[2 * 1024, 16 * 1024, 256 * 1024]).max(silent_nodes as u64 * 256) as u32,
            pool_full: pick(&mut rng, &[0, 0, 0, 15]),
            commands_max: pick(&mut rng, &[2, 1024, 1024]) as usize,
            lockers: pick(&mut rng, &[0, 2, 3, 4]) as usize,
            keepers: pick(&mut rng, &[0, 1, 1]) as usize,
            sessions: pick(&mut rng, &[0, 0, 1]) as usize,
            max_streams: MuxLimits::default().max_streams,
            uplinks: Vec::new(),
            consul_clients: 0,
            key_writers: 0,
            drill: None,
            operations: false,
            restores: false,
            rotations: false,
            loses_log: false,
            servers: 1,
            spares: 0,
            forming: None,
            site_sizes: Vec::new(),
            relays: 0,
            agents: 0,
            disk_blocks: true,
            skew_ppm: 0,
            chunk_bytes: 64 * 1024,
            small_disk: None,
            has_full_memory: false,
            has_catalog: false,
            has_logins: false,
            sync_delays: Vec::new(),
            enforces_audit: false,
        }
    }

    /// Derives the options of a cluster simulation from a seed.
    pub fn cluster(seed: u64) -> Options {
        let mut rng = Rng::from_seed(seed ^ 0x636c_7573_7465_7200);
        let pick = |rng: &mut Rng, from: &[u64]| from[rng.below(from.len() as u64) as usize];
        let alone = Options::from_seed(seed);
        let scenarios = [
            Scenario::KillLeader,
            Scenario::PauseLeader,
            Scenario::ChangeAlone,
            Scenario::Restart,
            Scenario::Blackout,
            Scenario::Minority,
            Scenario::FlipFlop,
            Scenario::Calendars,
            Scenario::StrandLeader,
        ];
        Options {
            silent_nodes: 0,
            nodes: alone.nodes.min(3),
            busy: Duration::from_secs(pick(&mut rng, &[30, 40, 60])),
            latency: Duration::from_micros(pick(&mut rng, &[50, 1_000, 5_000])),
            sync_time: Duration::from_micros(pick(&mut rng, &[50, 1_000, 5_000])),
            thread_delay: Duration::from_micros(pick(&mut rng, &[20, 500, 5_000])),
            bad_wires: pick(&mut rng, &[0, 0, 10]),
            nemeses: pick(&mut rng, &[0, 3, 6, 10]),
            snapshot_entries: pick(&mut rng, &[8, 30, 10_000]),
            window_bytes: 256 * 1024,
            commands_max: 1024,
            lockers: alone.lockers.min(2),
            servers: pick(&mut rng, &[3, 3, 3, 5]) as usize,
            spares: pick(&mut rng, &[0, 0, 1]) as usize,
            disk_blocks: pick(&mut rng, &[0, 1]) == 1,
            skew_ppm: i64::try_from(pick(&mut rng, &[0, 50, 500])).unwrap_or(0),
            chunk_bytes: pick(&mut rng, &[200, 4096, 256 * 1024]) as usize,
            drill: scenarios.get(rng.below(24) as usize).copied(),
            sessions: pick(&mut rng, &[0, 1, 2]) as usize,
            sync_delays: (0..6).map(|_| Duration::from_millis(pick(&mut rng, &[0, 0, 0, 5, 20]))).collect(),
            ..alone
        }
    }

    /// Derives the options of a cluster whose data directories are copied, wiped and put back.
    pub fn with_operations(seed: u64) -> Options {
        let busy = Duration::from_secs(70);
        Options { operations: true, busy, spares: 1, nemeses: 0, drill: None, ..Options::cluster(seed) }
    }

    /// Derives the options of a cluster of any kind with restores and wrong clocks, in addition to its other faults.
    pub fn with_restores(seed: u64) -> Options {
        let usual = match seed % 3 {
            0 => Options::cluster(seed),
            1 => Options::relayed(seed),
            _ => Options::with_database(seed),
        };
        Options { restores: true, keepers: 2, lockers: 3, ..usual }
    }

    /// Derives the options of a cluster with restores whose clients log in and out.
    pub fn with_restores_and_logins(seed: u64) -> Options {
        Options { restores: true, ..Options::with_logins(seed) }
    }

    /// Derives the options of a world of any kind in which keys are rotated and removed, under its usual faults.
    pub fn with_rotations(seed: u64) -> Options {
        let usual = match seed % 5 {
            0 | 1 => Options::cluster(seed),
            2 => Options::with_database(seed),
            3 => Options::with_restores(seed),
            _ => Options::from_seed(seed),
        };
        Options { rotations: true, keepers: 2, ..usual }
    }

    /// Derives the options of a world of any kind that also has clients of Consul's keys and sessions.
    pub fn with_consul(seed: u64) -> Options {
        let usual = match seed % 8 {
            0 => Options::from_seed(seed),
            1 => Options::cluster(seed).sometimes_on_slow_links(),
            2 => Options::relayed(seed),
            3 => Options::with_database(seed),
            4 => Options::with_restores(seed),
            5 => Options::with_operations(seed),
            6 => Options::with_rotations(seed),
            _ => Options::cluster(seed).on_small_disks(),
        };
        let has_outage = (1..=3).contains(&(seed % 16));
        Options { consul_clients: 3, drill: has_outage.then_some(Scenario::Outage).or(usual.drill), ..usual }
    }

    /// Derives the options of a cluster of any kind whose clients are jobs that log in.
    pub fn with_logins(seed: u64) -> Options {
        let usual = match seed % 3 {
            0 => Options::cluster(seed),
            1 => Options::relayed(seed),
            _ => Options::with_database(seed),
        };
        Options { has_logins: true, nodes: 0, others: 0, keepers: 0, lockers: 0, sessions: 0, ..usual }
    }

    /// Derives the options of a cluster whose clients connect through a relay.
    pub fn relayed(seed: u64) -> Options {
        let usual = Options::cluster(seed);
        let scenario = usual.drill.or((seed % 5 < 2).then_some(Scenario::FailingTargets));
        Options { relays: 1, spares: 0, drill: scenario, ..usual }
    }

    /// Derives the options of a cluster with a relay and a mutant.
    pub fn with_mutant_behind_a_relay(seed: u64, mutant: Mutant) -> Options {
        let with_mutant = Options { relays: 1, spares: 0, ..Options::with_mutant(seed, mutant) };
        match mutant {
            Mutant::SkipEntries | Mutant::TearMessage => {
                Options { drill: Some(Scenario::KillLeader), nemeses: 0, bad_wires: 0, ..with_mutant }
            }
            // After a fault, a call may go unanswered.
            Mutant::LoseWhileMoving => {
                Options { drill: Some(Scenario::MoveRelay), nemeses: 0, bad_wires: 0, ..with_mutant }
            }
            Mutant::LongerWait => Options { nemeses: 0, drill: None, bad_wires: 0, others: 4, ..with_mutant },
            _ => with_mutant,
        }
    }

    /// Derives the options of a cluster that uses the database lease engine.
    pub fn with_database(seed: u64) -> Options {
        let mut rng = Rng::from_seed(seed ^ 0x6c65_6173_6500);
        let usual = Options::cluster(seed);
        let lease = LeaseTimes { duration: Duration::from_secs(2), refresh: Duration::from_millis(200) };
        let scenario = [None, None, Some(Scenario::KillLeader), Some(Scenario::PauseLeader), Some(Scenario::Calendars)];
        let scenario = scenario.get(rng.below(5) as usize).copied().flatten();
        Options {
            engine: Engine::Postgres,
            lease,
            servers: 2 + rng.below(2) as usize,
            spares: 0,
            drill: scenario,
            ..usual
        }
    }

    /// Derives the options of a cluster whose database loses the end of its log.
    pub fn with_lossy_database(seed: u64) -> Options {
        Options { loses_log: true, lockers: 4, sessions: 0, silent_nodes: 0, ..Options::with_database(seed) }
    }

    /// Derives the options of a cluster with the database lease engine and a mutant.
    pub fn with_mutant_in_database(seed: u64, mutant: Mutant) -> Options {
        let usual = Options { fault: Some(mutant), nemeses: 8, ..Options::with_database(seed) };
        let scenario = |scenario| Options { drill: Some(scenario), nemeses: 4, keepers: 3, ..usual.clone() };
        match mutant {
            Mutant::OwnClock => scenario(Scenario::Calendars),
            // Slow enough for a takeover while a dead leader's last entries are still in flight.
            Mutant::ShareKeyOnly => {
                Options { sync_time: Duration::from_millis(200), nemeses: 0, ..scenario(Scenario::KillLeader) }
            }
            Mutant::FenceInMemory | Mutant::TakeForSuccess => scenario(Scenario::PauseLeader),
            _ => usual,
        }
    }

    /// Whether the log is in a database that the servers share.
    pub(crate) fn has_database(&self) -> bool {
        self.engine == Engine::Postgres
    }

    /// Returns the number of hosts. They are numbered in this order: initial servers, spares, agents, relays.
    pub(crate) fn machines(&self) -> usize {
        self.servers + self.spares + self.agents + self.relays
    }

    /// Returns the name of the server or relay on a host.
    pub fn name(&self, host: HostNumber) -> String {
        format!("hf{}", host + 1)
    }

    /// Returns whether a host runs a relay, with or without an agent.
    pub(crate) fn is_relay(&self, host: HostNumber) -> bool {
        host >= self.servers + self.spares
    }

    /// Derives the options of a cluster with a mutant, with enough faults to expose it quickly.
    pub fn with_mutant(seed: u64, mutant: Mutant) -> Options {
        let usual = Options::cluster(seed);
        let usual = Options { fault: Some(mutant), nemeses: usual.nemeses.max(8), ..usual };
        let scenario = |scenario| Options { drill: Some(scenario), nemeses: 0, ..usual.clone() };
        match mutant {
            Mutant::SnapshotWithoutTail | Mutant::ForgetInstall => Options { snapshot_entries: 8, ..usual },
            // A write must be the last bytes of its connection when the leader dies, so there is little other traffic.
            Mutant::RetrySentWrite => Options {
                keepers: 8,
                lockers: 0,
                sessions: 0,
                nodes: 1,
                others: 0,
                servers: 3,
                spares: 0,
                bad_wires: 0,
                pool_full: 0,
                busy: Duration::from_secs(60),
                latency: Duration::from_millis(40),
                sync_time: Duration::from_millis(20),
                ..scenario(Scenario::KillLeader)
            },
            Mutant::ClockStopsInPause => scenario(Scenario::PauseLeader),
            // Hardly anything but parked queries waits for the lease.
            Mutant::StaleAtDeadline => {
                Options { nodes: 1, others: 2, keepers: 3, lockers: 0, sessions: 0, ..scenario(Scenario::StrandLeader) }
            }
            // Long enough for the power to go in between.
            Mutant::AckBeforeSync => Options { sync_time: Duration::from_millis(50), ..scenario(Scenario::Blackout) },
            // With three servers, any two are a majority, whichever follower is counted.
            Mutant::SwapSender => Options { servers: 5, ..scenario(Scenario::Minority) },
            Mutant::ChangeAtOnce => Options { servers: 5, ..scenario(Scenario::ChangeAlone) },
            Mutant::VoteAtOnce => Options { servers: 3, ..scenario(Scenario::Restart) },
            Mutant::NewSequence | Mutant::LeaderMemory => Options { sessions: 3, ..scenario(Scenario::KillLeader) },
            // Writes are under way for a while.
            Mutant::Restamp => {
                let latency = Duration::from_millis(20);
                Options { keepers: 8, lockers: 0, sessions: 0, latency, ..scenario(Scenario::KillLeader) }
            }
            Mutant::LocalExpiry | Mutant::CalendarExpiry => Options { sessions: 3, ..scenario(Scenario::Calendars) },
            Mutant::HideConditions => scenario(Scenario::Outage),
            Mutant::DropReplies | Mutant::AnyKey => Options { sessions: 3, ..usual },
            _ => usual,
        }
    }

    /// Derives the options of a single server with a mutant.
    pub fn with_mutant_in_one(seed: u64, mutant: Mutant) -> Options {
        Options { fault: Some(mutant), ..Options::from_seed(seed) }
    }

    /// Returns the raft ID of a host's server.
    pub(crate) fn replica_id(&self, host: HostNumber) -> ReplicaId {
        if self.servers == 1 && !self.has_database() { ReplicaId(1) } else { replica_id(host) }
    }

    /// Returns the time at which clients stop starting new operations.
    pub(crate) fn quiet_at(&self) -> Instant {
        Instant::ZERO + self.busy
    }

    /// Returns the number of steps beyond which a run is considered a runaway.
    pub(crate) fn max_steps(&self) -> u64 {
        if self.servers == 1 { 3_000_000 } else { 30_000_000 }
    }

    /// Returns the yamux limits of both clients and servers.
    pub fn mux(&self) -> MuxLimits {
        MuxLimits { window_bytes: self.window_bytes, max_streams: self.max_streams, ..MuxLimits::default() }
    }

    /// Returns the limits of a replica.
    pub fn replica(&self) -> consensus::Limits {
        let alone = self.servers == 1;
        consensus::Limits {
            max_entry_bytes: self.max_message_bytes(),
            warn_entry_bytes: 1024 * 1024,
            snapshot_entries: self.snapshot_entries,
            snapshot_bytes: 64 * 1024 * 1024,
            tick: if alone { Duration::from_millis(100) } else { ELECTION_TIMEOUT / 20 },
            election_ticks: if alone { 10 } else { 20 },
            heartbeat_ticks: if alone { 1 } else { 4 },
            // The shorter limit would end a server before its hanging disk could mislead anybody.
            stalled_sync: if alone || self.drill == Some(Scenario::HangDisk) {
                Duration::from_secs(10)
            } else {
                2 * ELECTION_TIMEOUT
            },
            max_waiting_proposals: 4096,
            max_waiting_bytes: usize::MAX,
        }
    }

    /// Returns the cluster secret that an operator gives all servers if some join later or they share a database.
    /// Otherwise the servers generate their own at bootstrap.
    pub(crate) fn cluster_secrets(&self) -> ClusterSecrets {
        let given = if self.spares > 0 || self.has_database() { vec![5; 32] } else { Vec::new() };
        ClusterSecrets { given: KeyFile(given), ..ClusterSecrets::default() }
    }

    /// Returns the settings of a host's server. `incarnation` is the number of the process, and `cluster` is the file that the
    /// previous one stored.
    pub(crate) fn settings(&self, host: HostNumber, incarnation: usize, cluster: ClusterFile) -> Settings {
        let founders = (0..self.servers).filter(|other| *other != host).map(address);
        let token = Token(if self.has_logins { ROOT } else { "" }.to_owned());
        let (join, relay) = match self.is_relay(host) {
            true => (Vec::new(), Some(Relay { token: token.clone(), ..relay_of(founders.collect()) })),
            false if self.has_database() => (Vec::new(), None),
            false => (founders.collect(), None),
        };
        // Servers that share a database belong to one cluster, whichever starts first.
        let (bootstrap_expect, cluster) = match self.has_database() {
            true => (1, ClusterFile { cluster_id: "shared".to_owned(), ..cluster }),
            false => (self.servers as u64, cluster),
        };
        let (base, has_large_values) = (Settings::for_tests(), self.has_large_values() || self.has_full_memory);
        let config = Config {
            name: self.name(host),
            enforces_audit: self.enforces_audit,
            acl_enabled: self.has_logins && !self.is_relay(host),
            region: REGION.to_owned(),
            bootstrap_expect,
            join,
            election_timeout: ELECTION_TIMEOUT,
            digest_entries: if self.servers == 1 { 0 } else { 16 },
            min_free_bytes: self.floor_bytes(),
            variables_max_bytes: if has_large_values { 1024 * 1024 } else { base.variables_max_bytes },
            // The servers must keep the same history although their settings differ.
            history_versions: [10, 3, 10, 2, 0, 10, 4][(self.seed % 7 + host as u64) as usize % 7],
            history_time: if self.seed.wrapping_add(host as u64).is_multiple_of(3) {
                SHORT_HISTORY
            } else {
                base.history_time
            },
            hold_timeout: if self.fault == Some(Mutant::LongHold) { 4 * HOLD_TIMEOUT } else { HOLD_TIMEOUT },
            heartbeat_min_ttl: MIN_TTL,
            heartbeat_grace: GRACE,
            heartbeat_failover_ttl: FAILOVER_TTL,
            events_buffer_bytes: 32 * 1024 * 1024,
            locks_min_ttl: Duration::from_secs(2),
            ..base.config
        };
        Settings {
            config,
            audit: self.enforces_audit || base.audit,
            initial_token: if self.is_relay(host) { Token::default() } else { token },
            server_id: server_id(host),
            advertise_rpc: address(host),
            advertise_http: format!("10.0.0.{}:4646", host + 1),
            relay,
            replica: self.replica_id(host),
            cluster,
            cluster_secrets: self.cluster_secrets(),
            shares_log: self.has_database(),
            keeps_recovery_key: self.rotations,
            conn: conn::Limits {
                max_message_bytes: self.max_message_bytes(),
                max_partial_bytes: self.max_message_bytes(),
                max_unsent_bytes: 1024 * 1024,
                idle_streams: base.conn.idle_streams.min(self.max_streams / 4),
                mux: self.mux(),
                ..base.conn
            },
            wait_conns_max: if self.fault == Some(Mutant::QueueBehindWaits) { 0 } else { base.wait_conns_max },
            memory_bytes: self.memory_bytes(host).unwrap_or(base.memory_bytes),
            entropy: crate::api::auth::secrets::Entropy([incarnation as u8; 32]),
            seed: self.seed.wrapping_mul(31).wrapping_add(incarnation as u64),
            version: "sim".to_owned(),
            ..base
        }
    }
}

/// Returns the settings of a relay that contacts these servers first.
pub(super) fn relay_of(servers: Vec<String>) -> Relay {
    let (transfer_timeout, replay_bytes) = (Duration::from_secs(15), 1024 * 1024);
    let keys = RelayConfig { servers, transfer_timeout, replay_bytes, ..RelayConfig::default() };
    RelayConfig { migrate: true, stale_lookups: true, ..keys }.into()
}

/// A time for which versions are kept that ends within a simulation.
const SHORT_HISTORY: Duration = Duration::from_secs(8);
/// The region of all simulated servers.
pub(crate) const REGION: &str = "global";
/// Time without contact with the leader after which an election starts.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for which a request waits for a leader.
pub(crate) const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// The least TTL of a heartbeat.
pub(crate) const MIN_TTL: Duration = Duration::from_secs(10);
/// Grace period added to the TTL before a node is marked down.
pub const GRACE: Duration = Duration::from_secs(5);
/// The TTL that a new leader gives all nodes.
pub(crate) const FAILOVER_TTL: Duration = Duration::from_secs(30);
