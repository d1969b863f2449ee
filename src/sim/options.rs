//! What a world is like: everything follows from its seed, so that a seed alone replays it.

use std::time::Duration;

use crate::base::id::ReplicaId;
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::conn;
use crate::consensus;
use crate::consensus::engine::Engine;
use crate::consensus::lease::io::Times;
use crate::mux::limits::Limits as MuxLimits;
use crate::server::io::{Belonging, ClusterFile, Relay, Settings, Token};
use crate::wire::raft::KeyFile;

use super::host::site::{SiteNumber, address, replica_id, server_id};
use super::mutants::fault::Fault;
use super::scenarios::Drill;

/// What a world is like.
#[derive(Clone, Debug)]
pub struct Options {
    /// All chance.
    pub seed: u64,
    /// How servers agree.
    pub engine: Engine,
    /// Times of the lease, where the engine has one.
    pub lease: Times,
    /// A mistake of the edge.
    pub fault: Option<Fault>,
    /// Keeps the last lines of what happened.
    pub keep_log: bool,
    /// How long clients are busy.
    pub busy: Duration,
    /// Nodes of the fleet.
    pub nodes: usize,
    /// More nodes, that are registered once and never heard again: a list of so many is run on a handler thread.
    pub silent_nodes: usize,
    /// Clients beside the nodes.
    pub others: usize,
    /// Servers that the world begins with.
    pub servers: usize,
    /// More machines, whose servers join later.
    pub spares: usize,
    /// Relays, behind which all clients are.
    pub relays: usize,
    /// The consensus thread does nothing else while it syncs.
    pub disk_blocks: bool,
    /// How wrong the monotonic clocks of machines go at most, millionths.
    pub skew_ppm: i64,
    /// Bytes of a snapshot's chunk between servers.
    pub chunk_bytes: usize,
    /// Clients that take turns at locks.
    pub lockers: usize,
    /// Clients that write and read variables.
    pub keepers: usize,
    /// Clients that write in sessions.
    pub sessions: usize,
    /// Of one way over a wire, about.
    pub latency: Duration,
    /// What a sync takes, about.
    pub sync_time: Duration,
    /// Between the threads of the server, at most.
    pub thread_delay: Duration,
    /// Of a hundred wires, how many come to a bad end.
    pub bad_wires: u64,
    /// Things done to the server.
    pub nemeses: u64,
    /// One kind of trouble that comes beside them, again and again.
    pub drill: Option<Drill>,
    /// Entries between snapshots.
    pub snapshot_entries: u64,
    /// Bytes of a yamux window.
    pub window_bytes: u32,
    /// Of a hundred jobs, how many find the queue of the handler threads full.
    pub pool_full: u64,
    /// Batches of proposals that may wait for the consensus thread.
    pub commands_max: usize,
}

impl Options {
    /// The world of a seed.
    pub fn from_seed(seed: u64) -> Options {
        let mut rng = Rng::from_seed(seed ^ 0x7369_6d00);
        let pick = |rng: &mut Rng, from: &[u64]| from[rng.below(from.len() as u64) as usize];
        let silent_nodes = pick(&mut rng, &[0, 0, 0, 0, 0, 70]) as usize;
        Options {
            seed,
            silent_nodes,
            engine: Engine::Raft,
            lease: Times::default(),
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
            drill: None,
            servers: 1,
            spares: 0,
            relays: 0,
            disk_blocks: true,
            skew_ppm: 0,
            chunk_bytes: 64 * 1024,
        }
    }

    /// The world of a seed with several servers.
    pub fn cluster(seed: u64) -> Options {
        let mut rng = Rng::from_seed(seed ^ 0x636c_7573_7465_7200);
        let pick = |rng: &mut Rng, from: &[u64]| from[rng.below(from.len() as u64) as usize];
        let alone = Options::from_seed(seed);
        let drills = [
            Drill::KillLeader,
            Drill::PauseLeader,
            Drill::ChangeAlone,
            Drill::Restart,
            Drill::Blackout,
            Drill::Minority,
            Drill::FlipFlop,
            Drill::Calendars,
            Drill::StrandLeader,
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
            drill: drills.get(rng.below(24) as usize).copied(),
            sessions: pick(&mut rng, &[0, 1, 2]) as usize,
            ..alone
        }
    }

    /// The world of a seed whose clients are behind a relay.
    pub fn relayed(seed: u64) -> Options {
        Options { relays: 1, spares: 0, ..Options::cluster(seed) }
    }

    /// The same with a mistake in it.
    pub fn planted_behind_a_relay(seed: u64, fault: Fault) -> Options {
        let planted = Options { relays: 1, spares: 0, ..Options::planted(seed, fault) };
        match fault {
            Fault::SkipEntries | Fault::TearMessage | Fault::LoseWhileMoving => {
                Options { drill: Some(Drill::KillLeader), nemeses: 0, bad_wires: 0, ..planted }
            }
            Fault::LongerWait => Options { nemeses: 0, drill: None, bad_wires: 0, others: 4, ..planted },
            _ => planted,
        }
    }

    /// The world of a seed whose servers lead by a lease in a database.
    pub fn with_database(seed: u64) -> Options {
        let mut rng = Rng::from_seed(seed ^ 0x6c65_6173_6500);
        let usual = Options::cluster(seed);
        let lease = Times { duration: Duration::from_secs(2), refresh: Duration::from_millis(200) };
        let drill = [None, None, Some(Drill::KillLeader), Some(Drill::PauseLeader), Some(Drill::Calendars)];
        let drill = drill.get(rng.below(5) as usize).copied().flatten();
        Options { engine: Engine::Postgres, lease, servers: 2 + rng.below(2) as usize, spares: 0, drill, ..usual }
    }

    /// The same with a mistake in it.
    pub fn planted_in_database(seed: u64, fault: Fault) -> Options {
        let usual = Options { fault: Some(fault), nemeses: 8, ..Options::with_database(seed) };
        let drill = |drill| Options { drill: Some(drill), nemeses: 4, keepers: 3, ..usual.clone() };
        match fault {
            Fault::OwnClock => drill(Drill::Calendars),
            // Long enough to be overtaken in between: a dead leader's last entries are on their way.
            Fault::ShareKeyOnly => {
                Options { sync_time: Duration::from_millis(200), nemeses: 0, ..drill(Drill::KillLeader) }
            }
            Fault::FenceInMemory | Fault::TakeForSuccess => drill(Drill::PauseLeader),
            _ => usual,
        }
    }

    /// Whether the log is in a database that the servers share.
    pub fn has_database(&self) -> bool {
        self.engine == Engine::Postgres
    }

    /// All machines: servers, then those that join later, then relays.
    pub fn machines(&self) -> usize {
        self.servers + self.spares + self.relays
    }

    /// The name of the server or relay of a machine.
    pub fn name(&self, site: SiteNumber) -> String {
        format!("hf{}", site + 1)
    }

    /// Whether a machine has a relay on it.
    pub fn is_relay(&self, site: SiteNumber) -> bool {
        site >= self.servers + self.spares
    }

    /// The world of a seed with several servers and a mistake in it: much happens, so that the mistake shows soon.
    pub fn planted(seed: u64, fault: Fault) -> Options {
        let usual = Options::cluster(seed);
        let usual = Options { fault: Some(fault), nemeses: usual.nemeses.max(8), ..usual };
        let drill = |drill| Options { drill: Some(drill), nemeses: 0, ..usual.clone() };
        match fault {
            Fault::SnapshotWithoutTail | Fault::ForgetInstall => Options { snapshot_entries: 8, ..usual },
            Fault::RetrySentWrite => {
                let latency = Duration::from_millis(20);
                Options { keepers: 3, lockers: 0, latency, ..drill(Drill::KillLeader) }
            }
            Fault::ClockStopsInPause => drill(Drill::PauseLeader),
            // Hardly anything but parked queries waits for the lease.
            Fault::StaleAtDeadline => {
                Options { nodes: 1, others: 2, keepers: 3, lockers: 0, sessions: 0, ..drill(Drill::StrandLeader) }
            }
            // Long enough for the power to go in between.
            Fault::AckBeforeSync => Options { sync_time: Duration::from_millis(50), ..drill(Drill::Blackout) },
            // Of three, two are a majority whatever is counted.
            Fault::SwapSender => Options { servers: 5, ..drill(Drill::Minority) },
            Fault::ChangeAtOnce => Options { servers: 5, ..drill(Drill::ChangeAlone) },
            Fault::VoteAtOnce => Options { servers: 3, ..drill(Drill::Restart) },
            Fault::NewSequence | Fault::LeaderMemory => Options { sessions: 3, ..drill(Drill::KillLeader) },
            // Writes are under way for a while.
            Fault::Restamp => {
                let latency = Duration::from_millis(20);
                Options { keepers: 8, lockers: 0, sessions: 0, latency, ..drill(Drill::KillLeader) }
            }
            Fault::LocalExpiry | Fault::CalendarExpiry => Options { sessions: 3, ..drill(Drill::Calendars) },
            Fault::DropReplies | Fault::AnyKey => Options { sessions: 3, ..usual },
            _ => usual,
        }
    }

    /// The world of a seed with one server and a mistake in it.
    pub fn planted_in_one(seed: u64, fault: Fault) -> Options {
        Options { fault: Some(fault), ..Options::from_seed(seed) }
    }

    /// As raft names the server of a machine.
    pub fn replica_id(&self, site: SiteNumber) -> ReplicaId {
        if self.servers == 1 && !self.has_database() { ReplicaId(1) } else { replica_id(site) }
    }

    /// When clients stop to begin new things.
    pub fn quiet_at(&self) -> Instant {
        Instant::ZERO + self.busy
    }

    /// A world that does more than this has run away.
    pub fn max_steps(&self) -> u64 {
        if self.servers == 1 { 3_000_000 } else { 30_000_000 }
    }

    /// Yamux, of both sides.
    pub fn mux(&self) -> MuxLimits {
        MuxLimits { window_bytes: self.window_bytes, ..MuxLimits::default() }
    }

    /// Of the replica.
    pub fn replica(&self) -> consensus::Limits {
        let alone = self.servers == 1;
        consensus::Limits {
            max_entry_bytes: 1024 * 1024,
            warn_entry_bytes: 1024 * 1024,
            snapshot_entries: self.snapshot_entries,
            snapshot_bytes: 64 * 1024 * 1024,
            tick: if alone { Duration::from_millis(100) } else { ELECTION_TIMEOUT / 20 },
            election_ticks: if alone { 10 } else { 20 },
            heartbeat_ticks: if alone { 1 } else { 4 },
            stalled_sync: if alone { Duration::from_secs(10) } else { 2 * ELECTION_TIMEOUT },
            max_waiting_proposals: 4096,
        }
    }

    /// What an operator gives all servers, where some join later: those that are founded alone make their own secret.
    pub fn belonging(&self) -> Belonging {
        let given = if self.spares > 0 || self.has_database() { vec![5; 32] } else { Vec::new() };
        Belonging { given: KeyFile(given), ..Belonging::default() }
    }

    /// Of the server of a machine. `life` numbers its processes, `cluster` is what the last one kept.
    pub fn settings(&self, site: SiteNumber, life: usize, cluster: ClusterFile) -> Settings {
        let founders = (0..self.servers).filter(|other| *other != site).map(address);
        let (join, relay) = match self.is_relay(site) {
            true => (Vec::new(), Some(Relay { servers: founders.collect(), ..RELAY })),
            false if self.has_database() => (Vec::new(), None),
            false => (founders.collect(), None),
        };
        // Who shares a database is of one cluster, whoever comes first.
        let (bootstrap_expect, cluster) = match self.has_database() {
            true => (1, ClusterFile { cluster_id: "shared".to_owned(), ..cluster }),
            false => (self.servers as u64, cluster),
        };
        let base = Settings::for_tests();
        Settings {
            name: self.name(site),
            server_id: server_id(site),
            region: REGION.to_owned(),
            advertise_rpc: address(site),
            advertise_http: format!("10.0.0.{}:4646", site + 1),
            bootstrap_expect,
            relay,
            join,
            replica: self.replica_id(site),
            cluster,
            belonging: self.belonging(),
            election_timeout: ELECTION_TIMEOUT,
            shares_log: self.has_database(),
            digest_entries: if self.servers == 1 { 0 } else { 16 },
            conn: conn::Limits { max_unsent_bytes: 1024 * 1024, mux: self.mux(), ..base.conn },
            hold_timeout: HOLD_TIMEOUT,
            heartbeat_min_ttl: MIN_TTL,
            heartbeat_grace: GRACE,
            heartbeat_failover_ttl: FAILOVER_TTL,
            events_buffer_bytes: 32 * 1024 * 1024,
            entropy: crate::api::auth::secrets::Entropy([life as u8; 32]),
            locks_min_ttl: Duration::from_secs(2),
            seed: self.seed.wrapping_mul(31).wrapping_add(life as u64),
            version: "sim".to_owned(),
            ..base
        }
    }
}

/// What all relays have.
const RELAY: Relay = Relay {
    servers: Vec::new(),
    token: Token(String::new()),
    says_who: false,
    migrates: true,
    transfer_timeout: Duration::from_secs(15),
    replay_bytes: 1024 * 1024,
};

/// The region of the world.
pub const REGION: &str = "global";
/// Without a word for so long, a leader is elected anew.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a request waits for a leader.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// The least TTL of a heartbeat.
pub const MIN_TTL: Duration = Duration::from_secs(10);
/// Added to it before a node is down.
pub const GRACE: Duration = Duration::from_secs(5);
/// What nodes get from a process that has just begun to lead.
pub const FAILOVER_TTL: Duration = Duration::from_secs(30);
