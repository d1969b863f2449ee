//! A test harness that runs a whole server with in-memory I/O: calls go in, entries are applied at once, and replies
//! come out.

mod parts;

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::base::id::{ConnId, Index, ReplicaId, Term};
use crate::base::time::{Instant, WallTime};
use crate::conn::Limits;
use crate::consensus::{LEASE_FOR_EVER, Leadership, Notice, Proposal, Resolution};
use crate::server::Server;
use crate::server::calls::run::run_job;
use crate::server::io::ClusterOutput;
use crate::server::io::{Input, Job, JobOutcome, Listener, Output, Settings};
use crate::server::tasks::backups::BackupRequest;
use crate::state::State;
use crate::wire::body::node_call::{NodeArgument, NodeRegisterRequest};
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::entry::session::SessionStamp;
use crate::wire::entry::{Command, Entry};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Raw};
use crate::wire::raft::KeyFile;
use crate::wire::rpc::{ReplyHead, RequestHead};
use arc_swap::ArcSwap;
use ring::signature::{Ed25519KeyPair, KeyPair};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub(in crate::server) const START: i64 = 1_795_261_300_000_000_000;

/// Returns the options of a read in the rig's region.
pub(in crate::server) fn query_options() -> QueryOptions {
    QueryOptions { region: "global".to_owned(), ..QueryOptions::default() }
}

/// Returns the options of a write in the rig's region.
pub(in crate::server) fn write() -> WriteRequest {
    WriteRequest { region: "global".to_owned(), ..WriteRequest::default() }
}

/// The id of a node.
pub(in crate::server) fn node_id(number: u64) -> String {
    format!("{number:08x}-0000-4000-8000-000000000000")
}

/// Returns the registration request of a ready node called `name`.
pub(in crate::server) fn registration(number: u64, name: &str) -> NodeRegisterRequest {
    described(number, name, "")
}

/// Returns a registration that `ballast` makes large, also in lists.
pub(in crate::server) fn large_registration(number: u64, ballast: &str) -> NodeRegisterRequest {
    described(number, "n", ballast)
}

fn described(number: u64, name: &str, description: &str) -> NodeRegisterRequest {
    let id = node_id(number);
    let mut e = Encoder::new();
    e.map(7);
    e.str("StatusDescription");
    e.str(description);
    for (key, value) in
        [("ID", id.as_str()), ("SecretID", &id), ("Datacenter", "dc1"), ("Name", name), ("Status", "ready")]
    {
        e.str(key);
        e.str(value);
    }
    e.str("Attributes");
    e.map(1);
    e.str("nomad.version");
    e.str("2.0.5");
    let write = write();
    NodeRegisterRequest { node: NodeArgument { head: None, raw: Raw(e.out.into()) }, write, ..Default::default() }
}

/// Behaviour of the simulated log for proposals.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::server) enum Log {
    Applies,
    /// Every proposal has an unknown outcome, as after a loss of leadership.
    Loses,
    /// Proposals wait until [`Rig::agree`].
    Waits,
}

pub(in crate::server) struct Rig {
    pub(in crate::server) server: Server,
    pub(in crate::server) current_state: Arc<ArcSwap<State>>,
    pub(in crate::server) now: Instant,
    pub(in crate::server) keys: BTreeMap<String, [u8; 32]>,
    /// Whether keys can be made, and whether they are made at once.
    pub(in crate::server) disk: Result<bool, &'static str>,
    pub(in crate::server) wanted: VecDeque<(Option<String>, bool)>,
    pub(in crate::server) log: Log,
    /// Proposals that wait to be agreed on.
    pub(in crate::server) waiting: Vec<Proposal>,
    /// Every command proposed so far.
    pub(in crate::server) proposed: Vec<Command>,
    /// Every other input for the consensus thread so far.
    pub(in crate::server) inputs: Vec<crate::consensus::Input>,
    /// Lines of the audit log.
    pub(in crate::server) audited: Vec<String>,
    /// IDs of the keys that were deleted.
    pub(in crate::server) forgotten: Vec<String>,
    /// The files of deleted keys, and whether the disk refuses to rename a file.
    pub(super) set_aside: BTreeMap<String, [u8; 32]>,
    pub(super) is_read_only: bool,
    pub(in crate::server) lines: Vec<String>,
    pub(in crate::server) received: BTreeMap<ConnId, Vec<u8>>,
    pub(in crate::server) conns: u64,
    /// Tickets of the dials that the server has requested.
    pub(in crate::server) dials: Vec<u64>,
    /// Jobs are run at once.
    pub(in crate::server) runs: bool,
    /// Jobs that wait for [`Rig::run_jobs`], if they are not run at once.
    pub(super) held_jobs: Option<Vec<Job>>,
    /// A peer that takes no bytes.
    pub(super) deaf: Option<ConnId>,
    /// Time by which the timestamps of new entries are behind the server's clock.
    pub(super) log_lag: Duration,
    /// The result of the backup before a restore; `None` for one that never ends.
    pub(super) backup_file: Option<Result<String, String>>,
    /// The requests for scheduled backups so far.
    pub(super) backups: Vec<BackupRequest>,
}

pub(in crate::server) fn settings() -> Settings {
    let base = Settings::for_tests();
    let conn = Limits { handshake_timeout: Duration::ZERO, max_unsent_bytes: 64 * 1024 * 1024, ..base.conn };
    Settings { conn, ..base }
}

/// An Ed25519 key in PKCS#8 version 2 form (RFC 8410, section 7; RFC 5958).
pub(in crate::server) fn pkcs8(seed: &[u8; 32]) -> Vec<u8> {
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).unwrap();
    let mut der = vec![0x30, 0x51, 0x02, 0x01, 0x01, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
    der.extend(seed);
    der.extend([0x81, 0x21, 0x00]);
    der.extend(pair.public_key().as_ref());
    der
}

impl Rig {
    /// A server that leads, on a state.
    pub(in crate::server) fn on(state: State, keys: BTreeMap<String, [u8; 32]>) -> Rig {
        Rig::with(settings(), state, keys)
    }

    pub(in crate::server) fn with(settings: Settings, state: State, keys: BTreeMap<String, [u8; 32]>) -> Rig {
        let mut rig = Rig::idle(settings, state, keys);
        rig.lead(2);
        rig
    }

    /// A server that knows no leader yet.
    pub(super) fn idle(settings: Settings, state: State, keys: BTreeMap<String, [u8; 32]>) -> Rig {
        let current_state = Arc::new(ArcSwap::from_pointee(state));
        let now = Instant::ZERO + Duration::from_secs(1);
        let server = Server::new(settings, Arc::clone(&current_state), now, WallTime::from_unix_nanos(START));
        Rig {
            server,
            current_state,
            now,
            keys,
            disk: Ok(true),
            wanted: VecDeque::new(),
            log: Log::Applies,
            waiting: Vec::new(),
            proposed: Vec::new(),
            inputs: Vec::new(),
            audited: Vec::new(),
            forgotten: Vec::new(),
            set_aside: BTreeMap::new(),
            is_read_only: false,
            lines: Vec::new(),
            received: BTreeMap::new(),
            conns: 0,
            dials: Vec::new(),
            runs: true,
            held_jobs: None,
            deaf: None,
            log_lag: Duration::ZERO,
            backups: Vec::new(),
            backup_file: Some(Ok("/backups/before-restore.snap".to_owned())),
        }
    }

    pub(in crate::server) fn new() -> Rig {
        Rig::on(State::new(), BTreeMap::new())
    }

    pub(in crate::server) fn lead(&mut self, term: u64) {
        let leader = Some(ReplicaId(1));
        let leadership = Leadership { term: Term(term), leader, is_self: true, ready: true, ..Leadership::default() };
        self.feed(Input::Notices(vec![Notice::Lease(LEASE_FOR_EVER), Notice::Leadership(leadership)]));
    }

    pub(in crate::server) fn feed(&mut self, input: Input<'_>) {
        let wall = self.wall();
        self.server.handle_input(self.now, wall, input);
        loop {
            let Some(output) = self.server.poll_output() else {
                match self.server.poll_timeout() {
                    Some(at) if at <= self.now => self.server.handle_input(self.now, wall, Input::Timeout),
                    _ => return,
                }
                continue;
            };
            for input in self.perform(output) {
                self.server.handle_input(self.now, wall, input);
            }
        }
    }

    fn perform(&mut self, output: Output) -> Vec<Input<'static>> {
        match output {
            Output::Propose(proposals) => return vec![Input::Notices(self.propose(proposals))],
            Output::Run(job) if self.held_jobs.is_some() => self.held_jobs.get_or_insert_default().push(job),
            Output::Run(job) if self.runs => {
                return vec![Input::Ran { job: job.id, outcome: run_job(&job, &self.current_state.load()) }];
            }
            Output::Run(job) => return vec![Input::Ran { job: job.id, outcome: JobOutcome::Overloaded }],
            Output::MakeSigningKey { key_id, fresh } => {
                self.wanted.push_back((key_id, fresh));
                if self.disk == Ok(true) {
                    return self.answer_keys();
                }
            }
            Output::Cluster(ClusterOutput::ReadKeys(key_ids)) => {
                let file = |id: String| self.keys.get(&id).map(|seed| (id, KeyFile(pkcs8(seed))));
                return vec![Input::KeyFiles(key_ids.into_iter().filter_map(file).collect())];
            }
            Output::Backup(request) => self.backups.push(request),
            Output::SaveBeforeRestore(backup) => {
                let answer = |result| Input::SavedBeforeRestore { id: backup.id, result };
                return self.backup_file.clone().map(answer).into_iter().collect();
            }
            Output::Cluster(ClusterOutput::Dial { ticket, .. }) => self.dials.push(ticket),
            Output::ForgetKey { key_id } => {
                if !self.is_read_only {
                    self.set_aside.extend(self.keys.remove_entry(&key_id));
                }
                self.forgotten.push(key_id);
            }
            Output::Cluster(ClusterOutput::PutBackKeys(key_ids)) => {
                self.keys.extend(key_ids.iter().filter_map(|key_id| self.set_aside.remove_entry(key_id)))
            }
            Output::Flush(conn) if self.deaf == Some(conn) => {}
            Output::Flush(conn) => {
                let bytes = self.server.to_send(conn).to_vec();
                self.received.entry(conn).or_default().extend(&bytes);
                self.server.sent(self.now, conn, bytes.len());
            }
            Output::Cluster(ClusterOutput::Consensus(inputs)) => self.inputs.extend(inputs),
            Output::Audit(line) => self.audited.push(line),
            Output::SyncAudit { lines, .. } => self.audited.extend(lines),
            Output::Log { text, .. } => self.lines.push(text),
            _ => {}
        }
        Vec::new()
    }

    /// Runs the held jobs, and returns them. The jobs that follow from them are held.
    pub(super) fn run_jobs(&mut self) -> Vec<Job> {
        let jobs = self.held_jobs.replace(Vec::new()).unwrap_or_default();
        for job in &jobs {
            let outcome = run_job(job, &self.current_state.load());
            self.feed(Input::Ran { job: job.id, outcome });
        }
        jobs
    }

    /// Commits and applies the waiting proposals.
    pub(in crate::server) fn agree(&mut self) {
        self.log = Log::Applies;
        let waiting = std::mem::take(&mut self.waiting);
        let notices = self.propose(waiting);
        self.feed(Input::Notices(notices));
    }

    fn propose(&mut self, proposals: Vec<Proposal>) -> Vec<Notice> {
        if self.log == Log::Waits {
            self.waiting.extend(proposals);
            return Vec::new();
        }
        let mut notices = Vec::new();
        for Proposal { id, session, command } in proposals {
            self.proposed.push(command.clone());
            if self.log == Log::Loses {
                notices.push(Notice::Resolved { id, resolution: Resolution::Unknown });
                continue;
            }
            let (index, applied) = self.apply_in(session, command);
            notices.push(Notice::IndexOffset(self.current_state.load().index_offset()));
            notices.push(Notice::Applied { index, touched: applied.touched, events: applied.events });
            let resolution =
                Resolution::Applied { index: self.current_state.load().api_index(), result: applied.result };
            notices.push(Notice::Resolved { id, resolution });
        }
        notices
    }

    pub(in crate::server) fn apply(&mut self, command: Command) -> (Index, crate::state::Applied) {
        self.apply_in(None, command)
    }

    /// Applies a command, and notifies the server of its entry.
    pub(in crate::server) fn apply_and_notify(&mut self, command: Command) {
        let (index, applied) = self.apply(command);
        self.feed(Input::Notices(vec![Notice::Applied { index, touched: applied.touched, events: applied.events }]));
    }

    pub(super) fn apply_in(
        &mut self,
        session: Option<SessionStamp>,
        command: Command,
    ) -> (Index, crate::state::Applied) {
        let mut state = State::clone(&self.current_state.load());
        let index = Index(state.index().0 + 1);
        let passed = i64::try_from(self.now.since(Instant::ZERO + self.log_lag).as_nanos()).unwrap();
        let entry = Entry { time_unix_nanos: START + passed, session, command };
        let applied = state.apply(index, Term(2), &entry);
        self.current_state.store(Arc::new(state));
        (index, applied)
    }

    /// Returns the keyring's reply to the oldest key request.
    pub(super) fn answer_keys(&mut self) -> Vec<Input<'static>> {
        let Some((wanted, fresh)) = self.wanted.pop_front() else { return Vec::new() };
        if let Err(error) = self.disk {
            return vec![Input::NoKey { error: error.to_owned() }];
        }
        let known = wanted.filter(|id| self.keys.contains_key(id)).or_else(|| self.keys.keys().next().cloned());
        let id = match known.filter(|_| !fresh) {
            Some(id) => id,
            None => {
                let nth = self.keys.len() as u8 + self.forgotten.len() as u8;
                let id = format!("00000000-0000-4000-8000-0000000000{nth:02}");
                self.keys.insert(id.clone(), [nth; 32]);
                id
            }
        };
        let signer = Signer::new(&id, &pkcs8(&self.keys[&id])).unwrap();
        vec![Input::Keys { signer: Arc::new(signer), cipher: Arc::new(self.cipher(&id)) }]
    }

    pub(in crate::server) fn cipher(&self, active: &str) -> VariableCipher {
        let keys = self.keys.iter().map(|(id, seed)| EncryptionKey::derive(id, seed).unwrap());
        VariableCipher::new(keys.collect(), active).unwrap()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_unix_nanos(START + i64::try_from(self.now.since(Instant::ZERO).as_nanos()).unwrap())
    }

    /// Passes an input to the server without performing its outputs.
    pub(in crate::server) fn hand_in(&mut self, input: Input<'_>) {
        self.server.handle_input(self.now, self.wall(), input);
    }

    /// Lets time pass, with every time-out that is wanted.
    pub(in crate::server) fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.server.poll_timeout().filter(|at| *at < end) {
            self.now = self.now.max(at);
            self.feed(Input::Timeout);
        }
        self.now = end;
        self.feed(Input::Timeout);
    }

    /// Waits for `step`, `count` times.
    pub(in crate::server) fn wait_in_steps(&mut self, count: usize, step: Duration) {
        (0..count).for_each(|_| self.wait(step));
    }

    /// Opens a connection from `peer` to a listener.
    pub(in crate::server) fn accept(&mut self, listener: Listener, peer: &str) -> ConnId {
        self.conns += 1;
        let conn = ConnId(self.conns);
        self.feed(Input::Accepted { conn, listener, peer: peer.parse().unwrap() });
        conn
    }

    /// Opens an RPC connection and sends its first byte.
    pub(in crate::server) fn dial(&mut self, first: u8) -> ConnId {
        let conn = self.accept(Listener::Rpc, "192.0.2.7:4000");
        self.feed(Input::Received { conn, bytes: &[first] });
        conn
    }

    /// A connection to the HTTP port.
    pub(in crate::server) fn dial_http(&mut self) -> ConnId {
        self.accept(Listener::Http, "192.0.2.7:4000")
    }

    pub(in crate::server) fn say(&mut self, conn: ConnId, bytes: &[u8]) {
        self.feed(Input::Received { conn, bytes });
    }

    /// Takes the bytes that the server has sent on a connection since the last call.
    pub(in crate::server) fn received(&mut self, conn: ConnId) -> Vec<u8> {
        std::mem::take(self.received.entry(conn).or_default())
    }

    /// Begins a call on a connection of its own.
    pub(in crate::server) fn call(&mut self, method: &str, body: &impl Msg) -> ConnId {
        let conn = self.dial(1);
        let head = RequestHead { seq: 1, service_method: method.to_owned() };
        self.say(conn, &[head.to_bytes(), body.to_bytes()].concat());
        conn
    }

    /// The answer to a call, or the text of its error.
    pub(in crate::server) fn answer<T: Msg>(&mut self, conn: ConnId) -> Result<T, String> {
        let bytes = self.received(conn);
        let mut d = Decoder::new(&bytes);
        let head = ReplyHead::decode(&mut d).unwrap();
        if head.error.is_empty() { Ok(T::decode(&mut d).unwrap()) } else { Err(head.error) }
    }
}
