//! Tests of links and bootstrap, with several state machines on a minimal simulated network in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

mod forming;
mod secret;

use crate::base::id::{ConnId, ReplicaId};
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Membership;
use crate::server::io::{ClusterFile, ClusterSecrets, Settings, cluster_id_of};
use crate::server::peers::machine::{PeerAction, PeerMachine};
use crate::server::peers::proof::Proofs;
use crate::server::tests::rig::settings;
use crate::wire::raft::{Hello, KeyFile, RaftFrame, SecretFile, ServerHello};

/// One server: its state machine, while it runs, and its disk.
struct Host {
    settings: Settings,
    machine: Option<PeerMachine>,
    /// The machine's next deadline. Asking all machines at each step would cost more than the step.
    due: Option<Instant>,
    /// The cluster file on disk.
    file: ClusterFile,
    /// The voters that its log begins with.
    voters: Option<Vec<ReplicaId>>,
    lines: Vec<String>,
}

/// An event in transit to a server.
#[derive(Clone, Debug)]
enum Parcel {
    Dialled { address: Arc<str>, to: usize },
    Frame { conn: u64, to: usize, frame: Box<RaftFrame> },
    Closed { conn: u64, to: usize },
    Kept,
}

struct Net {
    now: Instant,
    rng: Rng,
    hosts: Vec<Host>,
    /// (when, number, whose, what): in order.
    parcels: BTreeMap<(Instant, u64), (usize, Parcel)>,
    sent: u64,
    conns: u64,
    /// Both ends of each connection: dialler with the address, acceptor.
    ends: BTreeMap<u64, (usize, Arc<str>, usize)>,
    /// Pairs that cannot talk.
    cut: BTreeSet<(usize, usize)>,
    /// A server whose own dials fail, while the others reach it.
    cannot_dial: Option<usize>,
    /// Dials of a hundred that fail.
    loss: u64,
}

fn id_of(n: usize) -> String {
    format!("00000000-0000-4000-8000-{n:012}")
}

fn address_of(n: usize) -> String {
    format!("10.0.0.{n}:4647")
}

impl Net {
    fn new(count: usize, expect: u64, seed: u64) -> Net {
        let join: Vec<String> = (0..count).map(address_of).collect();
        let host = |n: usize| {
            let settings = Settings {
                server_id: id_of(n),
                advertise_rpc: address_of(n),
                replica: ReplicaId(100 + n as u64),
                seed: seed ^ n as u64,
                ..settings()
            }
            .with(|it| {
                it.name = format!("s{n}");
                it.bootstrap_expect = expect;
                it.join = join.clone();
            });
            Host { settings, machine: None, due: None, file: ClusterFile::default(), voters: None, lines: Vec::new() }
        };
        Net {
            now: Instant::ZERO,
            rng: Rng::from_seed(seed),
            hosts: (0..count).map(host).collect(),
            parcels: BTreeMap::new(),
            sent: 0,
            conns: 0,
            ends: BTreeMap::new(),
            cut: BTreeSet::new(),
            cannot_dial: None,
            loss: 0,
        }
    }

    fn start(&mut self, n: usize) {
        let wall = WallTime::from_unix_nanos(1_000 + i64::try_from(self.now.as_nanos()).unwrap());
        let host = &mut self.hosts[n];
        host.settings.cluster = host.file.clone();
        let mut machine = PeerMachine::new(&host.settings, BTreeMap::new(), self.now, wall);
        let members = Membership { voters: host.voters.clone().unwrap_or_default(), ..Membership::default() };
        machine.on_members(self.now, &members);
        host.machine = Some(machine);
        self.take(n);
    }

    /// The process ends; what was not on disk is lost.
    fn kill(&mut self, n: usize) {
        self.hosts[n].machine = None;
        self.parcels.retain(|_, (whose, parcel)| !(*whose == n && matches!(parcel, Parcel::Kept)));
        let of = |(dialler, _, acceptor): &(usize, Arc<str>, usize)| *dialler == n || *acceptor == n;
        let over: Vec<u64> = self.ends.iter().filter(|(_, ends)| of(ends)).map(|(conn, _)| *conn).collect();
        for conn in over {
            self.close(conn, n);
        }
    }

    fn schedule(&mut self, whose: usize, parcel: Parcel) {
        let delay = Duration::from_micros(200 + self.rng.below(3_000));
        // A connection keeps its order.
        let mut at = self.now + delay;
        if let Parcel::Frame { conn, to, .. } | Parcel::Closed { conn, to } = &parcel {
            let last = self.parcels.iter().rev().find_map(|((at, _), (_, other))| match other {
                Parcel::Frame { conn: c, to: t, .. } if c == conn && t == to => Some(*at),
                _ => None,
            });
            at = last.map_or(at, |last| last.max(at));
        }
        self.sent += 1;
        self.parcels.insert((at, self.sent), (whose, parcel));
    }

    /// One end closes a connection: the other hears of it.
    fn close(&mut self, conn: u64, by: usize) {
        let Some((dialler, _, acceptor)) = self.ends.get(&conn).cloned() else { return };
        for to in [dialler, acceptor] {
            if to != by || dialler == acceptor {
                self.schedule(by, Parcel::Closed { conn, to });
            }
        }
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cut.contains(&(a.min(b), a.max(b)))
    }

    /// Performs what a machine wants.
    fn take(&mut self, n: usize) {
        while let Some(action) = self.hosts[n].machine.as_mut().and_then(PeerMachine::poll_action) {
            match action {
                PeerAction::Dial(address) => {
                    let to = (0..self.hosts.len()).find(|n| address_of(*n) == *address).unwrap();
                    self.schedule(n, Parcel::Dialled { address, to });
                }
                PeerAction::Admit(_) => {}
                PeerAction::Send(conn, frame) => {
                    let Some((dialler, _, acceptor)) = self.ends.get(&(conn.0 / 2)) else { continue };
                    let to = if conn.0 % 2 == 0 { *acceptor } else { *dialler };
                    let own = n;
                    if !self.is_cut(own, to) {
                        // The other end's name of the connection differs in its last bit.
                        self.schedule(n, Parcel::Frame { conn: conn.0 ^ 1, to, frame: Box::new(frame) });
                    }
                }
                PeerAction::Close(conn) => {
                    self.close(conn.0 / 2, n);
                    self.on_closed(n, conn.0);
                }
                PeerAction::Keep(file) => {
                    self.hosts[n].file_to_be(file);
                    self.schedule(n, Parcel::Kept);
                }
                PeerAction::KeepSecret(file) => {
                    self.hosts[n].settings.cluster_secrets.kept = file;
                    let now = self.now;
                    self.hosts[n].machine.as_mut().unwrap().on_secret_kept(now);
                }
                PeerAction::BootstrapGroup(voters) => {
                    assert!(self.hosts[n].voters.is_none(), "founded twice");
                    self.hosts[n].voters = Some(voters.clone());
                    let members = Membership { voters, ..Membership::default() };
                    let now = self.now;
                    self.hosts[n].machine.as_mut().unwrap().on_members(now, &members);
                }
                PeerAction::Regions(_)
                | PeerAction::Acknowledged(_)
                | PeerAction::LostEntries(_)
                | PeerAction::StopReplica => {}
                PeerAction::Log(_, line) | PeerAction::Waits(line) => self.hosts[n].lines.push(line),
            }
        }
        self.hosts[n].note_due();
    }

    fn on_closed(&mut self, n: usize, conn: u64) {
        let address =
            conn.is_multiple_of(2).then(|| self.ends.get(&(conn / 2)).map(|ends| Arc::clone(&ends.1))).flatten();
        if let Some(machine) = &mut self.hosts[n].machine {
            machine.on_closed(self.now, ConnId(conn), address.as_ref());
            self.take(n);
        }
    }

    fn deliver(&mut self, whose: usize, parcel: Parcel) {
        match parcel {
            Parcel::Kept => {
                let host = &mut self.hosts[whose];
                if let Some(machine) = &mut host.machine {
                    host.file = host.settings.cluster.clone();
                    machine.on_kept(self.now);
                    self.take(whose);
                }
            }
            Parcel::Dialled { address, to } => {
                if self.hosts[whose].machine.is_none() {
                    return;
                }
                let now = self.now;
                let lost = self.rng.below(100) < self.loss || self.cannot_dial == Some(whose);
                if lost || self.is_cut(whose, to) || self.hosts[to].machine.is_none() {
                    let machine = self.hosts[whose].machine.as_mut().unwrap();
                    machine.on_dial_failed(now, &address, "connection refused");
                } else {
                    self.conns += 1;
                    self.ends.insert(self.conns, (whose, Arc::clone(&address), to));
                    let conn = self.conns * 2;
                    self.hosts[to].machine.as_mut().unwrap().on_accepted(now, ConnId(conn + 1));
                    self.hosts[whose].machine.as_mut().unwrap().on_ready(now, ConnId(conn), &address);
                    self.take(to);
                }
                self.take(whose);
            }
            Parcel::Frame { conn, to, frame } => {
                let now = self.now;
                if let Some(machine) = &mut self.hosts[to].machine {
                    machine.on_frame(now, ConnId(conn), *frame);
                    self.take(to);
                }
            }
            Parcel::Closed { conn, to } => {
                let Some((dialler, ..)) = self.ends.get(&conn).cloned() else { return };
                if dialler == to {
                    self.on_closed(to, conn * 2);
                }
                self.on_closed(to, conn * 2 + 1);
            }
        }
    }

    /// Runs until this time.
    fn run(&mut self, until: Duration) {
        let until = Instant::ZERO + until;
        self.hosts.iter_mut().for_each(Host::note_due);
        loop {
            let parcel = self.parcels.first_key_value().map(|((at, _), _)| *at);
            let due = self.hosts.iter().filter_map(|host| host.due).min();
            let Some(next) = parcel.into_iter().chain(due).min().filter(|next| *next <= until) else { break };
            self.now = self.now.max(next);
            if parcel == Some(next) {
                let (_, (whose, parcel)) = self.parcels.pop_first().unwrap();
                self.deliver(whose, parcel);
                continue;
            }
            for n in 0..self.hosts.len() {
                let (now, host) = (self.now, &mut self.hosts[n]);
                if let Some(machine) = &mut host.machine
                    && host.due.is_some_and(|due| due <= now)
                {
                    machine.on_due(now);
                    self.take(n);
                }
            }
        }
        self.now = until;
    }

    /// Returns the IDs of the bootstrapped clusters, and asserts that each has the voters from which its ID derives.
    fn clusters(&self) -> BTreeSet<String> {
        let mut clusters = BTreeSet::new();
        for host in self.hosts.iter() {
            let Some(voters) = &host.voters else { continue };
            let ids: Vec<String> = voters.iter().map(|replica| id_of(replica.0 as usize - 100)).collect();
            assert_eq!(host.file.cluster_id, cluster_id_of(&ids));
            assert!(voters.contains(&host.settings.replica));
            clusters.insert(host.file.cluster_id.clone());
        }
        clusters
    }

    fn joined(&self) -> usize {
        self.hosts.iter().filter(|host| !host.file.cluster_id.is_empty()).count()
    }
}

impl Host {
    fn note_due(&mut self) {
        self.due = self.machine.as_ref().and_then(PeerMachine::next);
    }

    /// Written when the parcel arrives; settings hold it until then.
    fn file_to_be(&mut self, file: ClusterFile) {
        self.settings.cluster = file;
    }
}

#[test]
fn connected_servers_bootstrap_one_cluster() {
    // R8.30
    for seed in 0..24 {
        for count in [2, 3, 5] {
            let mut net = Net::new(count, count as u64, seed);
            net.loss = seed % 3 * 20;
            (0..count).for_each(|n| net.start(n));
            net.run(Duration::from_secs(if net.loss == 0 { 2 } else { 20 }));
            assert_eq!((net.clusters().len(), net.joined()), (1, count), "seed {seed}, {count} servers");
        }
    }
}

#[test]
fn all_are_linked_both_ways_within_a_second() {
    let mut net = Net::new(3, 3, 1);
    (0..3).for_each(|n| net.start(n));
    net.run(Duration::from_secs(1));
    for (n, host) in net.hosts[..3].iter().enumerate() {
        let machine = host.machine.as_ref().unwrap();
        assert_eq!(machine.links.usable().len(), 2, "server {n}");
        assert_eq!(machine.links.count(), 4, "server {n}");
    }
}

// A build without fragments sends a large entry as one frame, and closes its link if nothing comes back meanwhile.
#[test]
fn part_of_a_frame_keeps_a_link_open_and_is_answered() {
    let mut net = Net::new(2, 2, 1);
    (0..2).for_each(|n| net.start(n));
    net.run(Duration::from_secs(1));
    let machine = net.hosts[0].machine.as_mut().unwrap();
    let conn = machine.links.inbound_from(&id_of(1)).unwrap();
    for step in 1..40 {
        let now = net.now + Duration::from_millis(600) * step;
        machine.on_bytes(now, conn);
        assert!(matches!(machine.poll_action(), Some(PeerAction::Send(to, RaftFrame::Beat(_))) if to == conn));
        machine.on_due(now);
        assert!(std::iter::from_fn(|| machine.poll_action()).all(|action| action != PeerAction::Close(conn)));
    }
}

#[test]
fn restarts_during_bootstrap_still_yield_one_cluster() {
    for seed in 0..40 {
        let mut net = Net::new(3, 3, seed);
        net.loss = 10;
        let mut rng = Rng::from_seed(seed);
        (0..3).for_each(|n| net.start(n));
        let mut at = Duration::ZERO;
        for _ in 0..12 {
            at += Duration::from_micros(500 + rng.below(30_000));
            net.run(at);
            let n = rng.below(3) as usize;
            net.kill(n);
            at += rng.jitter(Duration::from_millis(20));
            net.run(at);
            net.start(n);
        }
        net.run(at + Duration::from_secs(30));
        assert_eq!((net.clusters().len(), net.joined()), (1, 3), "seed {seed}");
    }
}

#[test]
fn two_halves_with_a_shared_server_bootstrap_at_most_one_cluster() {
    // 0 and 1 see only 2; 3 and 4 see only 2.
    for seed in 0..30 {
        let mut net = Net::new(5, 3, seed);
        for (a, b) in [(0, 3), (0, 4), (1, 3), (1, 4)] {
            net.cut.insert((a, b));
        }
        let mut rng = Rng::from_seed(seed);
        let mut order = [0, 1, 2, 3, 4];
        for n in (1..5).rev() {
            order.swap(n, rng.below(n as u64 + 1) as usize);
        }
        let mut at = Duration::ZERO;
        for n in order {
            net.start(n);
            at += rng.jitter(Duration::from_millis(50));
            net.run(at);
        }
        net.run(at + Duration::from_secs(5));
        assert!(net.clusters().len() <= 1, "seed {seed}: {:?}", net.clusters());
        net.cut.clear();
        net.run(at + Duration::from_secs(30));
        assert!(net.clusters().len() <= 1, "seed {seed}");
    }
}

#[test]
fn overlapping_promises_do_not_wait_for_each_other_for_ever() {
    // Not all see each other until the network is whole again, link by link.
    let mut gave_way = 0;
    for seed in 0..200 {
        let mut net = Net::new(4, 3, seed);
        let mut rng = Rng::from_seed(seed);
        for (a, b) in [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)] {
            if rng.below(2) == 0 {
                net.cut.insert((a, b));
            }
        }
        (0..4).for_each(|n| net.start(n));
        net.run(Duration::from_secs(5));
        assert!(net.clusters().len() <= 1, "seed {seed}: {:?}", net.clusters());
        let mut at = Duration::from_secs(5);
        while net.cut.pop_first().is_some() {
            at += rng.jitter(Duration::from_millis(300));
            net.run(at);
        }
        net.run(at + Duration::from_secs(30));
        assert_eq!((net.clusters().len(), net.joined()), (1, 4), "seed {seed}");
        let lines = net.hosts.iter().flat_map(|host| &host.lines);
        gave_way += lines.filter(|line| line.contains("together with others instead")).count();
    }
    assert!(gave_way > 0, "no seed had promises that overlap");
}

#[test]
fn bootstrap_needs_a_majority_of_the_named_servers() {
    let mut net = Net::new(4, 2, 1);
    (0..4).for_each(|n| net.start(n));
    net.run(Duration::from_secs(20));
    assert_eq!(net.joined(), 0);
    assert!(net.hosts[0].lines.iter().any(|line| line.contains("more than half")), "{:?}", net.hosts[0].lines);
}

#[test]
fn late_server_adopts_the_cluster_id_and_a_foreign_one_is_refused() {
    let mut net = Net::new(4, 3, 3);
    net.hosts.iter_mut().for_each(|host| host.settings.cluster_secrets.given = KeyFile(vec![1; 32]));
    (0..3).for_each(|n| net.start(n));
    net.run(Duration::from_secs(2));
    net.start(3);
    net.run(Duration::from_secs(6));
    let cluster = net.hosts[0].file.cluster_id.clone();
    assert_eq!(net.hosts[3].file.cluster_id, cluster);
    assert_eq!(net.hosts[3].voters, None, "it waits to be added");
    net.kill(3);
    net.hosts[3].file = ClusterFile { cluster_id: cluster_id_of(&[id_of(9)]), ..ClusterFile::default() };
    net.hosts[3].voters = Some(vec![ReplicaId(103)]);
    net.start(3);
    net.run(Duration::from_secs(10));
    let machine = net.hosts[0].machine.as_ref().unwrap();
    assert_eq!(machine.links.to_server(&id_of(3)), None);
    assert!(net.hosts[0].lines.iter().any(|line| line.contains("belongs to cluster")), "{:?}", net.hosts[0].lines);
}

#[test]
fn pending_bootstrap_logs_the_missing_servers() {
    let mut net = Net::new(3, 3, 1);
    (0..2).for_each(|n| net.start(n));
    net.run(Duration::from_secs(4));
    let wanted = "waiting for 3 servers, know 2: s1; awaited: 10.0.0.2:4647";
    let logged = |net: &Net| net.hosts[0].lines.iter().filter(|line| *line == wanted).count();
    assert_eq!(logged(&net), 1, "{:?}", net.hosts[0].lines);
    net.run(Duration::from_secs(21));
    assert_eq!(logged(&net), 2, "{:?}", net.hosts[0].lines);
}

#[test]
fn moved_servers_reconnect_through_configured_addresses() {
    // R8.19: the configuration names the new addresses; what was remembered is of the past.
    let mut net = Net::new(3, 3, 1);
    (0..3).for_each(|n| net.start(n));
    net.run(Duration::from_secs(2));
    (0..3).for_each(|n| net.kill(n));
    for n in 0..3 {
        let known = (0..3).filter(|other| *other != n).map(|other| (id_of(other), address_of((other + 1) % 3)));
        net.hosts[n].file.known = known.collect();
        net.start(n);
    }
    net.run(Duration::from_secs(10));
    for (n, host) in net.hosts[..3].iter().enumerate() {
        assert_eq!(host.machine.as_ref().unwrap().links.usable().len(), 2, "server {n}");
    }
}
