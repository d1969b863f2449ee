//! Test harness that runs complete servers with their replicas in one thread, with virtual time, an in-memory network
//! and in-memory disks.
//!
//! This file exceeds 500 lines because it holds the whole harness, which the neighbouring tests share.

mod basics;
mod changes;
mod floor;
mod health;
mod identity;
mod joining;
mod keys;
mod machine;
mod memory;
mod permissions;
mod rules;
mod snapshots;
mod space;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::base::id::{CallId, ConnId, Index, ReplicaId};
use crate::base::time::{Instant, WallTime};
use crate::consensus::raft::{self, HardState, Persist, RaftReplica};
use crate::consensus::{self, Limits, LogEntry, Notice, Proposal, Recovered, Replica, Resolution, SnapshotMeta};
use crate::server::Server;
use crate::server::calls::run::run_job;
use crate::server::io::{ClusterOutput, Input, Listener, Output, Settings};
use crate::server::tests::rig::{pkcs8, settings};
use crate::state::{State, snapshot};
use crate::wire::class::ErrorKind;
use crate::wire::entry::Command;
use crate::wire::raft::KeyFile;

const START: i64 = 1_795_261_300_000_000_000;
/// A name that resolves to all running servers, the one that asks first.
const SERVICE: &str = "holdfast:4647";
const DELAY: Duration = Duration::from_millis(1);

struct Host {
    settings: Settings,
    server: Option<Server>,
    replica: Option<RaftReplica>,
    state: Arc<ArcSwap<State>>,
    keys: BTreeMap<String, Vec<u8>>,
    /// Whether the disk refuses new keys.
    full: bool,
    keys_refused: Vec<Output>,
    chunks: BTreeMap<u64, VecDeque<(u32, Vec<u8>, bool)>>,
    kept: BTreeMap<u64, Vec<u8>>,
    lines: Vec<String>,
    /// Status last reported to the init system.
    status: String,
    exited: bool,
    disk: Disk,
}

/// A replica's data on disk.
#[derive(Clone, Default)]
struct Disk {
    entries: Vec<LogEntry>,
    hard_state: HardState,
    snapshot: Option<(SnapshotMeta, State)>,
}

impl Disk {
    fn persist(&mut self, what: &Persist) {
        if let Some(first) = what.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(what.entries.iter().cloned());
        }
        self.hard_state = what.hard_state.unwrap_or(self.hard_state);
    }

    fn recovered(&self) -> Recovered {
        let after = self.snapshot.as_ref().map_or(Index(0), |(meta, _)| meta.index);
        let entries = self.entries.iter().filter(|entry| entry.index > after).cloned().collect();
        Recovered { snapshot: self.snapshot.clone(), replayed: None, entries, hard_state: self.hard_state }
    }
}

#[allow(clippy::large_enum_variant)]
enum Event {
    Input(Input<'static>),
    Bytes(ConnId, Vec<u8>),
    /// A slow link may take more.
    Flush(ConnId),
    Dial(u64, String),
    Persisted(u64),
}

#[derive(Default)]
struct World {
    now: Instant,
    hosts: Vec<Host>,
    events: BTreeMap<(Instant, u64), (usize, Event)>,
    scheduled: u64,
    conns: u64,
    /// The other end of each connection.
    ends: BTreeMap<(usize, ConnId), (usize, ConnId)>,
    /// Servers that are cut off in both directions.
    cut: BTreeSet<usize>,
    /// Bytes that clients have received, by connection.
    received: BTreeMap<(usize, ConnId), Vec<u8>>,
    /// A server that takes bytes in slowly, so many a second on each connection; and when it has taken what was sent.
    slow: Option<(usize, u64)>,
    slow_until: BTreeMap<ConnId, Instant>,
    flushes: BTreeSet<(usize, ConnId)>,
    /// Each chunk of a snapshot that was sent: from, and its number.
    chunks: Vec<(usize, u32)>,
    /// Replicas refuse to change the members, as they do while they hand over.
    refuse_changes: bool,
    /// Whether every dial fails.
    refuse_dials: bool,
    /// Servers whose writes to the log never finish.
    hung_disks: BTreeSet<usize>,
}

fn limits(snapshot_entries: u64) -> Limits {
    Limits {
        max_entry_bytes: 1 << 20,
        warn_entry_bytes: 1 << 20,
        snapshot_entries,
        snapshot_bytes: 1 << 40,
        tick: Duration::from_millis(25),
        election_ticks: 20,
        heartbeat_ticks: 4,
        stalled_sync: Duration::from_secs(10),
        max_waiting_proposals: 1000,
        max_waiting_bytes: usize::MAX,
    }
}

impl Host {
    /// Returns the earliest deadline of the host's server and replica.
    fn next_timeout(&self) -> Option<Instant> {
        let server = self.server.as_ref().and_then(Server::poll_timeout);
        server.into_iter().chain(self.replica.as_ref().and_then(RaftReplica::poll_timeout)).min()
    }
}

impl World {
    fn new(count: usize, founders: usize) -> World {
        let join: Vec<String> = (0..founders).map(|n| format!("10.0.0.{n}:4647")).collect();
        let host = |n: usize| Host {
            settings: Settings {
                server_id: format!("00000000-0000-4000-8000-{n:012}"),
                advertise_rpc: format!("10.0.0.{n}:4647"),
                replica: ReplicaId(100 + n as u64),
                seed: n as u64,
                ..settings()
            }
            .with(|it| {
                it.name = format!("s{n}");
                it.bootstrap_expect = founders as u64;
                it.join = join.clone();
                it.dead_server_after = Duration::from_secs(60);
            }),
            server: None,
            replica: None,
            state: Arc::new(ArcSwap::from_pointee(State::new())),
            keys: BTreeMap::new(),
            full: false,
            keys_refused: Vec::new(),
            chunks: BTreeMap::new(),
            kept: BTreeMap::new(),
            lines: Vec::new(),
            status: String::new(),
            exited: false,
            disk: Disk::default(),
        };
        World { now: Instant::ZERO + Duration::from_secs(1), hosts: (0..count).map(host).collect(), ..World::default() }
    }

    fn wall(&self) -> WallTime {
        WallTime::from_unix_nanos(START + i64::try_from(self.now.as_nanos()).unwrap())
    }

    /// Begins with what is on its disk.
    fn start(&mut self, n: usize, snapshot_entries: u64) {
        let (now, wall) = (self.now, self.wall());
        let host = &mut self.hosts[n];
        let (id, limits) = (host.settings.replica, limits(snapshot_entries));
        self.scheduled += 1;
        let seed = n as u64 + self.scheduled * 100;
        let alone = (host.settings.bootstrap_expect == 1).then(|| vec![id]);
        let replica = RaftReplica::new(id, seed, limits, host.disk.recovered(), alone, now).unwrap();
        host.state = Arc::new(ArcSwap::new(replica.state()));
        host.server = Some(Server::new(host.settings.clone(), Arc::clone(&host.state), now, wall));
        host.replica = Some(replica);
        self.drain(n);
    }

    /// Starts the first `count` servers, and returns their leader after `time`.
    fn elect(&mut self, count: usize, snapshot_entries: u64, time: Duration) -> usize {
        (0..count).for_each(|n| self.start(n, snapshot_entries));
        self.run(time);
        self.leader().unwrap_or_else(|| panic!("no leader: {:#?}", self.hosts[0].lines))
    }

    /// Starts a server with the secret of `member`.
    fn join(&mut self, member: usize, n: usize, snapshot_entries: u64) {
        self.give_secret(member, n);
        self.start(n, snapshot_entries);
    }

    /// Kills a server's process and closes its connections.
    fn kill(&mut self, n: usize) {
        let host = &mut self.hosts[n];
        (host.server, host.replica) = (None, None);
        host.kept.clear();
        host.chunks.clear();
        self.end_conns(n);
        self.events.retain(|_, (host, _)| *host != n);
    }

    /// Ends all connections of a server as a network does that forgets them.
    fn end_conns(&mut self, n: usize) {
        let ends: Vec<_> = self.ends.iter().filter(|((host, _), _)| *host == n).map(|(a, b)| (*a, *b)).collect();
        for (own, other) in ends {
            self.ends.remove(&own);
            self.ends.remove(&other);
            for (host, conn) in [own, other] {
                self.schedule(host, Event::Input(Input::Failed { conn, error: "connection reset".to_owned() }));
            }
        }
    }

    /// From now on a server reaches nobody.
    fn cut(&mut self, n: usize) {
        self.cut.insert(n);
        self.end_conns(n);
    }

    /// Asks for something by HTTP; [`World::received`] has the answer.
    fn ask(&mut self, n: usize, method: &str, target: &str) -> ConnId {
        self.ask_on(n, Listener::Http, method, target)
    }

    fn ask_on(&mut self, n: usize, listener: Listener, method: &str, target: &str) -> ConnId {
        self.conns += 2;
        let conn = ConnId(self.conns);
        let peer = "10.0.0.8:1".parse().unwrap();
        self.received.insert((n, conn), Vec::new());
        self.input(n, Input::Accepted { conn, listener, peer });
        let text = format!("{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n");
        self.input(n, Input::Received { conn, bytes: text.as_bytes() });
        conn
    }

    fn received(&self, n: usize, conn: ConnId) -> String {
        String::from_utf8_lossy(&self.received[&(n, conn)]).into_owned()
    }

    fn schedule(&mut self, host: usize, event: Event) {
        self.schedule_at(self.now + DELAY, host, event);
    }

    fn schedule_at(&mut self, at: Instant, host: usize, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), (host, event));
    }

    fn input(&mut self, n: usize, input: Input<'_>) {
        let (now, wall) = (self.now, self.wall());
        if let Some(server) = &mut self.hosts[n].server {
            server.handle_input(now, wall, input);
            self.drain(n);
        }
    }

    fn consensus(&mut self, n: usize, input: consensus::Input) {
        let (now, wall) = (self.now, self.wall());
        if let (consensus::Input::Raft(raft::Input::ChangeMember { id, .. }), true) = (&input, self.refuse_changes) {
            let resolution = Resolution::Rejected(ErrorKind::Other, "leadership is being handed over".to_owned());
            let notices = vec![Notice::Resolved { id: *id, resolution }];
            return self.schedule(n, Event::Input(Input::Notices(notices)));
        }
        if let Some(replica) = &mut self.hosts[n].replica {
            replica.handle_input(now, wall, input);
        }
    }

    /// Performs all that server and replica want.
    fn drain(&mut self, n: usize) {
        loop {
            if let Some(output) = self.hosts[n].server.as_mut().and_then(Server::poll_output) {
                self.perform(n, output);
            } else if let Some(output) = self.hosts[n].replica.as_mut().and_then(RaftReplica::poll_output) {
                self.perform_consensus(n, output);
            } else {
                return;
            }
        }
    }

    fn perform_consensus(&mut self, n: usize, output: consensus::Output) {
        match output {
            consensus::Output::Raft(raft::Output::MarkSecrets(_) | raft::Output::EraseSecrets(_)) => {}
            consensus::Output::Raft(raft::Output::Step(text)) => self.hosts[n].lines.push(text),
            consensus::Output::Raft(raft::Output::Persist(persist)) => {
                self.hosts[n].disk.persist(&persist);
                self.schedule(n, Event::Persisted(persist.ticket));
            }
            consensus::Output::Raft(raft::Output::Install { ticket, meta, state, hard_state }) => {
                self.hosts[n].disk = Disk { entries: Vec::new(), hard_state, snapshot: Some((meta, (*state).clone())) };
                self.schedule(n, Event::Persisted(ticket));
            }
            consensus::Output::Append(_) | consensus::Output::Lease(_) => panic!("raft has a log of its own"),
            consensus::Output::Publish { state, notices } => {
                if let Some(state) = state {
                    self.hosts[n].state.store(state);
                }
                for notice in &notices {
                    assert!(!matches!(notice, Notice::Fatal(_)), "server {n}: {notice:?}");
                }
                self.input(n, Input::Notices(notices));
            }
            consensus::Output::WriteSnapshot(meta, state) => {
                self.hosts[n].disk.snapshot = Some((meta.clone(), (*state).clone()));
                self.consensus(n, consensus::Input::SnapshotWritten { index: meta.index });
            }
            consensus::Output::Raft(raft::Output::Read(range)) => {
                let entries = self.hosts[n].disk.entries.iter().filter(|entry| range.contains(&entry.index));
                self.consensus(n, raft::Input::Read(Ok(entries.cloned().collect())).into());
            }
            consensus::Output::Apply(entry) => self.consensus(n, entry.apply()),
            consensus::Output::Compact(index) => self.hosts[n].disk.entries.retain(|entry| entry.index > index),
        }
    }

    fn perform(&mut self, n: usize, output: Output) {
        match output {
            Output::Flush(conn) => self.flush(n, conn),
            Output::Close { conn, .. } => {
                if let Some((host, other)) = self.ends.remove(&(n, conn)) {
                    self.ends.remove(&(host, other));
                    self.schedule(host, Event::Input(Input::Eof { conn: other }));
                }
            }
            Output::Run(job) => {
                let outcome = run_job(&job, &self.hosts[n].state.load());
                self.schedule(n, Event::Input(Input::Ran { job: job.id, outcome }));
            }
            Output::Propose(proposals) => self.consensus(n, consensus::Input::Propose(proposals)),
            Output::Cluster(ClusterOutput::Consensus(inputs)) => {
                inputs.into_iter().for_each(|input| self.consensus(n, input))
            }
            Output::Cluster(ClusterOutput::Dial { ticket, address, .. }) => {
                self.schedule(n, Event::Dial(ticket, address))
            }
            Output::Cluster(ClusterOutput::KeepCluster(file)) => {
                self.hosts[n].settings.cluster = file;
                self.schedule(n, Event::Input(Input::ClusterKept));
            }
            Output::Cluster(ClusterOutput::KeepSecret(file)) => {
                self.hosts[n].settings.cluster_secrets.kept = file;
                self.schedule(n, Event::Input(Input::SecretKept));
            }
            Output::Log { text, .. } | Output::Audit(text) => self.hosts[n].lines.push(text),
            Output::Status(text) => self.hosts[n].status = text,
            Output::Exit { .. } => self.hosts[n].exited = true,
            output => self.perform_files(n, output),
        }
    }

    /// Bytes are taken from a server as fast as its peer takes them in.
    fn flush(&mut self, n: usize, conn: ConnId) {
        let now = self.now;
        let other = self.ends.get(&(n, conn)).copied();
        let Some(server) = &mut self.hosts[n].server else { return };
        if server.to_send(conn).is_empty() {
            return;
        }
        let mut bytes = server.to_send(conn).to_vec();
        if let (Some((host, other)), Some((slow, per_second))) = (other, self.slow)
            && host == slow
        {
            let until = self.slow_until.get(&conn).copied().unwrap_or(now);
            if until > now {
                return self.flush_at(until, n, conn);
            }
            let most = usize::try_from(per_second / 50).unwrap();
            bytes.truncate(most);
            let nanos = bytes.len() as u64 * 1_000_000_000 / per_second;
            let at = now + Duration::from_nanos(nanos);
            self.slow_until.insert(conn, at);
            server.sent(now, conn, bytes.len());
            self.schedule_at(at, host, Event::Bytes(other, bytes));
            return self.flush_at(at, n, conn);
        }
        server.sent(now, conn, bytes.len());
        if let Some((host, conn)) = other {
            self.schedule(host, Event::Bytes(conn, bytes));
        } else if let Some(received) = self.received.get_mut(&(n, conn)) {
            received.extend(bytes);
        }
    }

    fn flush_at(&mut self, at: Instant, n: usize, conn: ConnId) {
        if self.flushes.insert((n, conn)) {
            self.schedule_at(at, n, Event::Flush(conn));
        }
    }

    fn perform_files(&mut self, n: usize, output: Output) {
        let host = &mut self.hosts[n];
        match output {
            Output::Cluster(ClusterOutput::ReadSnapshot { ticket, state, from }) => {
                let parts: Vec<Vec<u8>> = snapshot::write(&state).collect();
                let all: Vec<Vec<u8>> = parts.chunks(2).map(<[Vec<u8>]>::concat).collect();
                let count = all.len();
                let numbered = all.into_iter().enumerate().skip(from as usize);
                let chunks = numbered.map(|(nth, bytes)| (nth as u32, bytes, nth + 1 == count)).collect();
                host.chunks.insert(ticket, chunks);
            }
            Output::Cluster(ClusterOutput::NextChunk { ticket }) => {
                let next = host.chunks.get_mut(&ticket).and_then(VecDeque::pop_front);
                if let Some((number, bytes, last)) = next {
                    self.chunks.push((n, number));
                    self.schedule(n, Event::Input(Input::SnapshotChunk { ticket, number, bytes, last }));
                }
            }
            Output::Cluster(ClusterOutput::KeepChunk { ticket, number, bytes, last }) => {
                let kept = host.kept.entry(ticket).or_default();
                if number == 0 {
                    kept.clear();
                }
                kept.extend(bytes);
                if last {
                    let result = snapshot::read(kept).map(Arc::new).map_err(|error| error.to_string());
                    self.schedule(n, Event::Input(Input::SnapshotWhole { ticket, result }));
                }
            }
            Output::Cluster(ClusterOutput::ReadKeys(ids)) => {
                let there = ids.into_iter().filter_map(|id| Some((id.clone(), KeyFile(host.keys.get(&id)?.clone()))));
                let files = there.collect();
                self.schedule(n, Event::Input(Input::KeyFiles(files)));
            }
            Output::Cluster(ClusterOutput::KeepKey { key_id, secret }) => {
                host.keys.insert(key_id.clone(), secret.0);
                self.schedule(n, Event::Input(Input::KeyKept { key_id, error: None }));
            }
            Output::MakeSigningKey { ref key_id, .. }
                if host.full && key_id.as_ref().is_none_or(|id| !host.keys.contains_key(id)) =>
            {
                host.keys_refused.push(output);
            }
            Output::MakeSigningKey { key_id, fresh } => {
                let known = match key_id {
                    Some(id) => Some(id).filter(|id| host.keys.contains_key(id)),
                    None => host.keys.keys().next().cloned(),
                };
                let id = known.filter(|_| !fresh).unwrap_or_else(|| {
                    let id = format!("00000000-0000-4000-8000-{n:06}{:06}", host.keys.len());
                    host.keys.insert(id.clone(), vec![n as u8 + 1; 32]);
                    id
                });
                let seed: [u8; 32] = host.keys[&id].clone().try_into().unwrap();
                let signer = Signer::new(&id, &pkcs8(&seed)).unwrap();
                let keys = host.keys.iter().map(|(id, seed)| {
                    let seed: [u8; 32] = seed.clone().try_into().unwrap();
                    EncryptionKey::derive(id, &seed).unwrap()
                });
                let cipher = VariableCipher::new(keys.collect(), &id).unwrap();
                let input = Input::Keys { signer: Arc::new(signer), cipher: Arc::new(cipher) };
                self.schedule(n, Event::Input(input));
            }
            _ => {}
        }
    }

    fn happen(&mut self, n: usize, event: Event) {
        match event {
            Event::Input(input) => self.input(n, input),
            Event::Bytes(conn, bytes) => self.input(n, Input::Received { conn, bytes: &bytes }),
            Event::Flush(conn) => {
                self.flushes.remove(&(n, conn));
                self.flush(n, conn);
                self.drain(n);
            }
            Event::Persisted(_) if self.hung_disks.contains(&n) => {}
            Event::Persisted(ticket) => {
                self.consensus(n, consensus::Input::Persisted { ticket });
                self.drain(n);
            }
            Event::Dial(ticket, address) if address == SERVICE => {
                let others = (0..self.hosts.len()).filter(|other| *other != n && self.hosts[*other].server.is_some());
                let all = [n].into_iter().chain(others).map(|host| &self.hosts[host].settings.advertise_rpc);
                let addresses = all.map(|address| address.parse().unwrap()).collect();
                self.input(n, Input::Resolved { ticket, addresses });
                self.happen(n, Event::Dial(ticket, self.hosts[n].settings.advertise_rpc.clone()));
            }
            Event::Dial(ticket, address) => {
                let is_there = |other: &usize| {
                    let host = &self.hosts[*other];
                    let is_cut = *other != n && (self.cut.contains(other) || self.cut.contains(&n));
                    host.settings.advertise_rpc == address && host.server.is_some() && !is_cut && !self.refuse_dials
                };
                let Some(there) = (0..self.hosts.len()).find(is_there) else {
                    return self.input(n, Input::DialFailed { ticket, error: "connection refused".to_owned() });
                };
                self.conns += 2;
                let (own, other) = (ConnId(self.conns), ConnId(self.conns + 1));
                self.ends.insert((n, own), (there, other));
                self.ends.insert((there, other), (n, own));
                let at = |host: usize| format!("10.0.0.{host}:1").parse().unwrap();
                self.input(there, Input::Accepted { conn: other, listener: Listener::Rpc, peer: at(n) });
                self.input(n, Input::Dialled { ticket, conn: own, peer: at(there) });
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        let mut still = 0;
        // A step changes only the hosts that it drives, and asking all for their deadlines would cost more than the step.
        let mut due: Vec<Option<Instant>> = self.hosts.iter().map(Host::next_timeout).collect();
        loop {
            let event = self.events.first_key_value().map(|((at, _), _)| *at);
            let next = due.iter().flatten().copied().chain(event).min();
            let Some(next) = next.filter(|next| *next <= until) else { break };
            // Whoever wants a timeout again and again does not see to it when it comes.
            still = if next > self.now { 0 } else { still + 1 };
            assert!(still < 100_000, "at {}: event={event:?} {:?}", self.now, self.timeouts());
            self.now = self.now.max(next);
            if event == Some(next) {
                let (_, (n, event)) = self.events.pop_first().unwrap();
                let driven = if matches!(event, Event::Dial(..)) { 0..due.len() } else { n..n + 1 };
                self.happen(n, event);
                driven.for_each(|n| due[n] = self.hosts[n].next_timeout());
                continue;
            }
            let now = self.now;
            for (n, due) in due.iter_mut().enumerate().filter(|(_, due)| due.is_some_and(|at| at <= now)) {
                if self.hosts[n].server.as_ref().and_then(Server::poll_timeout).is_some_and(|at| at <= now) {
                    self.input(n, Input::Timeout);
                }
                if self.hosts[n].replica.as_ref().and_then(RaftReplica::poll_timeout).is_some_and(|at| at <= now) {
                    self.consensus(n, consensus::Input::Timeout);
                    self.drain(n);
                }
                *due = self.hosts[n].next_timeout();
            }
        }
        self.now = until;
    }

    fn timeouts(&self) -> Vec<(Option<Instant>, Option<Instant>, String)> {
        let of = |host: &Host| {
            let server = host.server.as_ref();
            let peers = server.map(|server| format!("{:?} {:?}", server.peers.next(), server.peers.transfers));
            let due = server.and_then(Server::poll_timeout);
            (due, host.replica.as_ref().and_then(RaftReplica::poll_timeout), peers.unwrap_or_default())
        };
        self.hosts.iter().map(of).collect()
    }

    fn leader(&self) -> Option<usize> {
        (0..self.hosts.len()).find(|n| self.hosts[*n].server.as_ref().is_some_and(|server| server.ctx.is_leader))
    }

    fn server(&self, n: usize) -> &Server {
        self.hosts[n].server.as_ref().unwrap()
    }

    fn propose(&mut self, n: usize, command: Command) {
        self.scheduled += 1;
        let proposals = vec![Proposal { id: CallId(self.scheduled), session: None, command }];
        self.consensus(n, consensus::Input::Propose(proposals));
        self.drain(n);
    }

    fn write(&mut self, n: usize, count: u64) {
        for nth in 0..count {
            self.propose(n, Command::Noop);
            if nth % 50 == 0 {
                self.run(Duration::from_millis(5));
            }
        }
        self.run(Duration::from_millis(200));
    }

    /// An operator gives a server the secret of another.
    fn give_secret(&mut self, from: usize, to: usize) {
        let secret = self.hosts[from].settings.cluster_secrets.kept.secret.clone();
        assert!(!secret.0.is_empty());
        self.hosts[to].settings.cluster_secrets.given = secret;
    }

    fn logged(&self, n: usize, part: &str) -> bool {
        self.hosts[n].lines.iter().any(|line| line.contains(part))
    }
}

fn cluster() -> (World, usize) {
    let mut world = World::new(4, 3);
    let leader = world.elect(3, 1 << 40, Duration::from_secs(5));
    (world, leader)
}
