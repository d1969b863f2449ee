//! The processes of the projects: performs the outputs of a server or agent, and of its replica, at once and in memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::base::id::{ConnId, ReplicaId};
use crate::base::time::{Instant, WallTime};
use crate::consensus::engine::{Engine, StartParams};
use crate::consensus::raft::{self, Persist};
use crate::consensus::{self, Append, Notice, Replica};
use crate::server::Server;
use crate::server::calls::run::run_job;
use crate::server::io::{ClusterOutput, Input, Listener, Output, Settings};
use crate::sim::host::disk::snapshot_bytes;
use crate::sim::options::Options;
use crate::state::{State, snapshot};

use super::containers::address;
use super::{Event, Incarnation, Network};

/// The wall clock at the start of a world, in nanoseconds.
const START: i64 = 1_800_000_000_000_000_000;
/// Time after which a dial to an unused address fails.
const NO_ROUTE_AFTER: Duration = Duration::from_secs(3);

/// The other end of a connection.
enum Peer {
    Remote(Incarnation, ConnId),
    /// A local program, with the response so far, and whether it writes.
    Local(Vec<u8>, bool),
}

pub(super) struct Process {
    container: usize,
    machine: Server,
    state: Arc<ArcSwap<State>>,
    replica: Option<Box<dyn Replica + Send>>,
    voters: Vec<ReplicaId>,
    peers: BTreeMap<ConnId, Peer>,
    follow_ups: VecDeque<Input<'static>>,
    /// The snapshots that are being sent, by ticket. Each has one chunk.
    snapshots: BTreeMap<u64, Vec<u8>>,
    accepts: bool,
    has_exited: bool,
    pub(super) due: Option<Instant>,
}

impl Process {
    pub(super) fn is_server(&self) -> bool {
        self.replica.is_some()
    }
}

impl Network {
    fn wall(&self) -> WallTime {
        WallTime::from_unix_nanos(START + self.now.as_nanos().cast_signed())
    }

    pub(super) fn incarnations_of(&self, container: usize) -> Vec<Incarnation> {
        self.processes
            .iter()
            .filter(|(_, process)| process.container == container)
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }

    pub(super) fn start(&mut self, container: usize) {
        let Some(ip) = self.free_ip() else { return self.violation("the network is full".to_owned()) };
        self.containers[container].ip = Some(ip);
        let name = self.containers[container].name.clone();
        self.note(format_args!("{name} starts at {} with volume {container}", address(ip)));
        if self.containers[container].is_server {
            let settings = self.server_settings(container, ip);
            match self.recover(container, &settings) {
                Ok(replica) => self.spawn(container, settings, Some(replica)),
                Err(why) => return self.violation(format!("{name} does not start: {why}")),
            }
        }
        let settings = self.agent_settings(container, ip);
        self.spawn(container, settings, None);
    }

    fn recover(&mut self, container: usize, settings: &Settings) -> Result<Box<dyn Replica + Send>, String> {
        let (disk, founds_alone) = (&mut self.containers[container].volume.disk, settings.founds_at_once());
        let (is_empty, recovered, options) = (disk.is_empty(), disk.recover()?, Options::cluster(settings.seed));
        if founds_alone && is_empty {
            self.on_bootstrap(container, vec![settings.replica]);
        }
        let (id, seed, limits, lease) = (settings.replica, settings.seed, options.replica(), options.lease);
        Engine::Raft.start(StartParams { id, seed, limits, recovered, founds_alone, lease, now: self.now })
    }

    fn spawn(&mut self, container: usize, settings: Settings, replica: Option<Box<dyn Replica + Send>>) {
        let state = Arc::new(ArcSwap::new(replica.as_ref().map_or_else(|| Arc::new(State::new()), |it| it.state())));
        let process = Process {
            container,
            machine: Server::new(settings, Arc::clone(&state), self.now, self.wall()),
            state,
            replica,
            voters: Vec::new(),
            peers: BTreeMap::new(),
            follow_ups: VecDeque::new(),
            snapshots: BTreeMap::new(),
            accepts: true,
            has_exited: false,
            due: None,
        };
        let incarnation = self.number() as Incarnation;
        self.processes.insert(incarnation, Box::new(process));
        self.feed(incarnation, Input::Timeout);
    }

    /// Ends a process. Its connections are reset, or fall silent as when its machine is gone.
    pub(super) fn kill(&mut self, incarnation: Incarnation) {
        let Some(process) = self.processes.remove(&incarnation) else { return };
        let is_noticed = process.has_exited || self.rng.chance(1, 2);
        for peer in process.peers.into_values().filter(|_| is_noticed) {
            if let Peer::Remote(incarnation, conn) = peer {
                let error = "connection reset by peer".to_owned();
                self.after(self.latency, Event::Input(incarnation, Input::Failed { conn, error }));
            }
        }
        if self.incarnations_of(process.container).is_empty() {
            self.containers[process.container].ip = None;
        }
    }

    /// Makes a read or a write at each agent that has no call under way.
    pub(super) fn call_agents(&mut self) {
        let is_idle =
            |it: &Process| !it.is_server() && it.accepts && !it.peers.values().any(|it| matches!(it, Peer::Local(..)));
        let idle: Vec<_> = self
            .processes
            .iter()
            .filter(|(_, it)| is_idle(it))
            .map(|(incarnation, it)| (*incarnation, it.container))
            .collect();
        for (incarnation, container) in idle {
            let (project, is_server) = (self.containers[container].project, self.containers[container].is_server);
            match self.rng.below(if is_server { 8 } else { 4 }) {
                0 => self.call(incarnation, "GET /v1/vars?stale", ""),
                1..=3 => self.call(incarnation, &format!("PUT /v1/var/project{project}/key"), r#"{"Items":{"k":"v"}}"#),
                _ => {}
            }
        }
    }

    /// Makes an HTTP request at a process, from its own container.
    pub(super) fn call(&mut self, incarnation: Incarnation, request: &str, body: &str) {
        let conn = ConnId(self.number());
        let Some(process) = self.processes.get_mut(&incarnation) else { return };
        process.peers.insert(conn, Peer::Local(Vec::new(), request.starts_with("PUT")));
        self.feed(
            incarnation,
            Input::Accepted { conn, listener: Listener::Http, peer: ([127, 0, 0, 1], 40_000).into() },
        );
        let head =
            format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        self.feed(incarnation, Input::Received { conn, bytes: format!("{head}\r\n\r\n{body}").as_bytes() });
    }

    /// Completes a dial that has arrived at an address.
    pub(super) fn connect(&mut self, from: Incarnation, ticket: u64, ip: u8) {
        let [near, far] = [(); 2].map(|()| ConnId(self.number()));
        let Some(own_ip) = self.processes.get(&from).and_then(|it| self.containers[it.container].ip) else { return };
        let is_there = |process: &Process| self.containers[process.container].ip == Some(ip);
        let server = self.processes.iter().find(|(_, it)| is_there(it) && it.is_server() && it.accepts);
        let Some(to) = server.map(|(incarnation, _)| *incarnation) else {
            let wait = if self.processes.values().any(|it| is_there(it)) { self.latency } else { NO_ROUTE_AFTER };
            return self
                .after(wait, Event::Input(from, Input::DialFailed { ticket, error: "nobody is there".to_owned() }));
        };
        for (incarnation, conn, peer) in [(from, near, Peer::Remote(to, far)), (to, far, Peer::Remote(from, near))] {
            self.processes.entry(incarnation).and_modify(|process| drop(process.peers.insert(conn, peer)));
        }
        self.feed(from, Input::Dialled { ticket, conn: near, peer: address(ip) });
        self.feed(
            to,
            Input::Accepted { conn: far, listener: Listener::Rpc, peer: ([10, 0, 0, own_ip], 40_000).into() },
        );
    }

    pub(super) fn on_timeout(&mut self, incarnation: Incarnation) {
        let (now, wall) = (self.now, self.wall());
        let Some(process) = self.processes.get_mut(&incarnation) else { return };
        if let Some(replica) = process.replica.as_mut().filter(|it| it.poll_timeout().is_some_and(|at| at <= now)) {
            replica.handle_input(now, wall, consensus::Input::Timeout);
        }
        self.feed(incarnation, Input::Timeout);
    }

    /// Passes an input to a process, and performs everything that follows from it.
    pub(super) fn feed(&mut self, incarnation: Incarnation, input: Input<'_>) {
        let Some(mut process) = self.processes.remove(&incarnation) else { return };
        let (now, wall) = (self.now, self.wall());
        if let Input::Failed { conn, .. } = &input {
            process.peers.remove(conn);
        }
        process.machine.handle_input(now, wall, input);
        loop {
            if let Some(output) = process.machine.poll_output() {
                self.perform(incarnation, &mut process, output);
            } else if let Some(output) = process.replica.as_mut().and_then(|replica| replica.poll_output()) {
                self.perform_for_replica(&mut process, output);
            } else if let Some(input) = process.follow_ups.pop_front() {
                process.machine.handle_input(now, wall, input);
            } else {
                break;
            }
        }
        let of_replica = process.replica.as_ref().and_then(|replica| replica.poll_timeout());
        // Time passes between two timeouts.
        let earliest = now + Duration::from_micros(10);
        process.due = process.machine.poll_timeout().into_iter().chain(of_replica).min().map(|at| at.max(earliest));
        let has_exited = process.has_exited;
        self.processes.insert(incarnation, process);
        if has_exited {
            self.kill(incarnation);
        }
    }

    fn flush(&mut self, process: &mut Process, conn: ConnId) {
        while let bytes @ [_, ..] = process.machine.to_send(conn) {
            let bytes = bytes.to_vec();
            process.machine.sent(self.now, conn, bytes.len());
            match process.peers.get_mut(&conn) {
                Some(Peer::Remote(incarnation, far)) => {
                    self.after(self.latency, Event::Bytes(*incarnation, *far, bytes))
                }
                Some(Peer::Local(response, _)) => response.extend(bytes),
                None => {}
            }
        }
    }

    fn hand_to_replica(&self, process: &mut Process, input: consensus::Input) {
        if let Some(replica) = &mut process.replica {
            replica.handle_input(self.now, self.wall(), input);
        }
    }

    fn perform(&mut self, incarnation: Incarnation, process: &mut Process, output: Output) {
        let container = process.container;
        match output {
            Output::Flush(conn) => self.flush(process, conn),
            Output::Close { conn, linger, .. } => {
                if linger {
                    self.flush(process, conn);
                }
                match process.peers.remove(&conn) {
                    Some(Peer::Remote(incarnation, conn)) => {
                        self.after(self.latency, Event::Input(incarnation, Input::Eof { conn }))
                    }
                    Some(Peer::Local(bytes, is_write)) => {
                        self.on_response(container, is_write, &String::from_utf8_lossy(&bytes))
                    }
                    None => {}
                }
            }
            Output::Run(job) => {
                process.follow_ups.push_back(Input::Ran { job: job.id, outcome: run_job(&job, &process.state.load()) })
            }
            Output::Propose(proposals) => self.hand_to_replica(process, consensus::Input::Propose(proposals)),
            Output::MakeSigningKey { key_id, fresh } => {
                process.follow_ups.extend(self.containers[container].volume.load_keys(&mut self.rng, key_id, fresh))
            }
            Output::Cluster(output) => self.perform_for_cluster(incarnation, process, output),
            Output::RememberServers(known) => self.containers[container].known_servers = *known,
            Output::Log { text, .. } if self.log.is_some() => {
                let (role, name) =
                    (if process.is_server() { "server" } else { "agent" }, &self.containers[container].name);
                let line = format!("{role} {name}: {text}");
                self.note(format_args!("{line}"));
            }
            Output::StopAccepting => process.accepts = false,
            Output::Exit { .. } => process.has_exited = true,
            _ => {}
        }
    }

    fn perform_for_cluster(&mut self, incarnation: Incarnation, process: &mut Process, output: ClusterOutput) {
        let container = process.container;
        let volume = &mut self.containers[container].volume;
        let input = match output {
            ClusterOutput::Consensus(inputs) => {
                for input in inputs {
                    if let consensus::Input::Raft(raft::Input::Bootstrap(voters)) = &input {
                        self.on_bootstrap(container, voters.clone());
                    }
                    self.hand_to_replica(process, input);
                }
                return;
            }
            ClusterOutput::Dial { ticket, address: to, .. } => {
                let mut ips = self.resolve(container, &to);
                let first = self.rng.below(ips.len().max(1) as u64) as usize;
                ips.rotate_left(first);
                match ips.first() {
                    Some(ip) => self.after(self.latency, Event::Connect(incarnation, ticket, *ip)),
                    None => {
                        process.follow_ups.push_back(Input::DialFailed { ticket, error: "no such host".to_owned() })
                    }
                }
                Input::Resolved { ticket, addresses: ips.into_iter().map(address).collect() }
            }
            ClusterOutput::KeepCluster(file) => {
                volume.cluster = file.clone();
                self.on_cluster_stored(container, &file.cluster_id);
                Input::ClusterKept
            }
            ClusterOutput::KeepSecret(file) => {
                volume.secret = file;
                Input::SecretKept
            }
            ClusterOutput::ReadSnapshot { ticket, state, .. } => {
                return drop(process.snapshots.insert(ticket, snapshot_bytes(&state)));
            }
            ClusterOutput::NextChunk { ticket } => match process.snapshots.remove(&ticket) {
                Some(bytes) => Input::SnapshotChunk { ticket, number: 0, bytes, last: true },
                None => return,
            },
            ClusterOutput::KeepChunk { ticket, bytes, .. } => Input::SnapshotWhole {
                ticket,
                result: snapshot::read(&bytes).map(Arc::new).map_err(|it| it.to_string()),
            },
            ClusterOutput::ReadKeys(ids) => volume.read_keys(ids),
            ClusterOutput::KeepKey { key_id, secret } => volume.keep_key(key_id, &secret),
            ClusterOutput::EndSnapshot { .. } | ClusterOutput::ForgetChunks { .. } | ClusterOutput::PutBackKeys(_) => {
                return;
            }
        };
        process.follow_ups.push_back(input);
    }

    fn perform_for_replica(&mut self, process: &mut Process, output: consensus::Output) {
        let project = self.containers[process.container].project;
        let disk = &mut self.containers[process.container].volume.disk;
        let input = match output {
            consensus::Output::Publish { state, notices } => {
                state.into_iter().for_each(|state| process.state.store(state));
                for notice in &notices {
                    if let Notice::Members(members) = notice {
                        // A change counts once it is complete.
                        process.voters =
                            if members.voters_outgoing.is_empty() { members.voters.clone() } else { Vec::new() };
                    }
                }
                if process.replica.as_ref().is_some_and(|replica| replica.leadership().is_self) {
                    self.projects[project].voters.clone_from(&process.voters);
                }
                return process.follow_ups.push_back(Input::Notices(notices));
            }
            consensus::Output::Append(Append { ticket, entries }) => {
                disk.write(&Persist { ticket, entries, hard_state: None });
                consensus::Input::Persisted { ticket }
            }
            consensus::Output::Raft(raft::Output::Persist(persist)) => {
                disk.write(&persist);
                consensus::Input::Persisted { ticket: persist.ticket }
            }
            consensus::Output::Raft(raft::Output::Install { ticket, meta, state, hard_state }) => {
                disk.install(meta, snapshot_bytes(&state), hard_state);
                consensus::Input::Persisted { ticket }
            }
            consensus::Output::WriteSnapshot(meta, state) => {
                let index = meta.index;
                disk.put_snapshot(meta, snapshot_bytes(&state));
                consensus::Input::SnapshotWritten { index }
            }
            consensus::Output::Raft(raft::Output::Read(range)) => raft::Input::Read(disk.entries_in(&range)).into(),
            consensus::Output::Apply(entry) => entry.apply(),
            consensus::Output::Compact(index) => return disk.compact(index),
            consensus::Output::Raft(_) | consensus::Output::Lease(_) => return,
        };
        self.hand_to_replica(process, input);
    }
}
