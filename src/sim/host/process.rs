//! A simulated server process. It drives the server's state machine as `edge::event_loop` does, and performs every
//! output in memory. The consensus thread is in [`super::writer`], the handler threads in [`super::jobs`], and the
//! sockets in `sockets.rs`.
//!
//! Mutants hook in at several points here, never in the product.
//!
//! The file exceeds five hundred lines because the steps of the event loop share their state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::base::id::{CallId, ConnId, ReplicaId};
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::consensus::driver::queue::ProposalQueue;
use crate::consensus::{Notice, Proposal, Resolution};
use crate::server::Server;
use crate::server::io::{ClusterSecrets, Input, Output, ProcessStats, Settings, Work};
use crate::server::machine::Machine;
use crate::state::State;
use crate::wire::entry::Command;

use super::background::PendingIo;
use super::jobs::Jobs;
use super::machine::{HostNumber, replica_id, server_id};
use super::sockets::Socket;
use super::writer::ConsensusThread;
use crate::sim::agents::registrants::LocalCall;
use crate::sim::clients::logins;
use crate::sim::context::{Event, ProcessEvent, SimContext};
use crate::sim::history::{OperationId, Outcome, Reply, Request, SERVER};
use crate::sim::mutants::cluster::ClusterMutants;
use crate::sim::mutants::fault::Mutant;
use crate::sim::mutants::relay::RelayMutants;
use crate::sim::mutants::sessions::SessionMutants;
use crate::sim::mutants::vars::VarMutants;
use crate::sim::network::{LinkId, Side};
use crate::sim::operations::GENERATION;
use crate::sim::options::ELECTION_TIMEOUT;

/// Duration of an event loop iteration that only reads.
const TURN: Duration = Duration::from_micros(100);
/// Interval at which the process samples its own statistics.
const STATS_EVERY: Duration = Duration::from_secs(10);

/// A simulated server or relay process.
pub struct Process {
    /// Number of this process among all processes, from 0.
    pub(crate) incarnation: usize,
    /// The host that the process runs on.
    pub(crate) host: HostNumber,
    /// The state machine of the server or relay.
    pub server: Box<dyn Machine>,
    pub(in crate::sim) current_state: Arc<ArcSwap<State>>,
    pub(in crate::sim) writer: ConsensusThread,
    pub(in crate::sim) jobs: Jobs,
    pub(in crate::sim) sockets: BTreeMap<ConnId, Socket>,
    /// The connections of the programs on an agent's machine, which do not cross the network.
    pub(in crate::sim) local_calls: BTreeMap<ConnId, LocalCall>,
    pub(in crate::sim) ids: Slab<()>,
    pub(super) by_link: BTreeMap<(LinkId, Side), ConnId>,
    pub(super) dirty: BTreeSet<ConnId>,
    pub(super) flush_queued: bool,
    /// Inputs produced while performing outputs.
    pub(super) follow_ups: VecDeque<Input<'static>>,
    proposals: ProposalQueue,
    retry_queued: bool,
    /// The server's own proposals.
    own: BTreeMap<CallId, OperationId>,
    pub(super) accepting: bool,
    /// The exit status, once the server has asked to exit.
    pub exit: Option<u8>,
    /// The process is paused until this time.
    pub(crate) paused_until: Instant,
    /// Start of the current one-second window, and the number of timeouts in it.
    pub(in crate::sim) timeouts: (Instant, u32),
    pub(super) last_notices_at: Instant,
    pub(in crate::sim) background: PendingIo,
    pub(in crate::sim) var_mutants: VarMutants,
    pub(in crate::sim) cluster_mutants: ClusterMutants,
    pub(in crate::sim) session_mutants: SessionMutants,
    pub(in crate::sim) relay_mutants: RelayMutants,
    /// A state whose publication a mutant has delayed.
    pub(super) late_state: Option<Arc<State>>,
    /// The leader last reported to the event loop.
    reported_leader: Option<ReplicaId>,
    /// The last status line.
    pub(in crate::sim) status: String,
    /// The conditions of an outage that the process reports.
    pub(in crate::sim) outages: BTreeSet<&'static str>,
}

impl Process {
    /// Starts a process from the contents of the host's disk.
    ///
    /// # Errors
    /// Fails if the recovered data is invalid or differs from what was written.
    pub fn start(cx: &mut SimContext, host: HostNumber, incarnation: usize) -> Result<Process, String> {
        let mut recovered = cx.host(host).disk.recover()?;
        cx.host(host).log.recover(&recovered)?;
        cx.oracle.check_snapshot(&recovered)?;
        let seed = cx.rng.next_u64();
        // Every other start treats its log as a long one.
        if seed.is_multiple_of(2) {
            recovered.apply_committed()?;
        }
        cx.faults_done += u64::from(matches!(cx.options.fault, Some(Mutant::LongHold | Mutant::QueueBehindWaits)));
        let (now, shown, wall) = (cx.now, cx.clock(host), cx.wall(host));
        // Mutant: backdate the replica's start, so that it does not wait before voting.
        let since = if cx.fault(Mutant::VoteAtOnce, 100) { ELECTION_TIMEOUT } else { Duration::ZERO };
        let began = Instant::from_nanos(shown.as_nanos().saturating_sub(u64::try_from(since.as_nanos()).unwrap_or(0)));
        let identity = cx.identity(host);
        let mut writer = ConsensusThread::new(&cx.options, identity, seed, recovered, began)?;
        writer.channels.inputs.extend(cx.recall(host).map(|input| vec![input]));
        let current_state = Arc::new(ArcSwap::from(writer.replica_state()));
        let cluster = cx.host(host).cluster.clone();
        let secrets = ClusterSecrets { kept: cx.host(host).secret.clone(), ..cx.options.cluster_secrets() };
        let (server_id, replica) = (server_id(identity), cx.options.replica_id(identity));
        let settings = Settings {
            cluster_secrets: secrets,
            server_id,
            replica,
            ..cx.options.settings(host, incarnation, cluster)
        };
        let settings = cx.with_site(host, cx.with_forming(host, settings));
        let server = Box::new(Server::new(cx.with_agent(host, settings), Arc::clone(&current_state), shown, wall));
        cx.trace.step("start", &[incarnation as u64, current_state.load().index().0]);
        let mut process = Process {
            incarnation,
            host,
            server,
            current_state,
            writer,
            jobs: Jobs::default(),
            sockets: BTreeMap::new(),
            local_calls: BTreeMap::new(),
            ids: Slab::default(),
            by_link: BTreeMap::new(),
            dirty: BTreeSet::new(),
            flush_queued: false,
            follow_ups: VecDeque::new(),
            proposals: ProposalQueue::default(),
            retry_queued: false,
            own: BTreeMap::new(),
            accepting: true,
            exit: None,
            paused_until: Instant::ZERO,
            timeouts: (now, 0),
            last_notices_at: now,
            background: PendingIo::default(),
            var_mutants: VarMutants::default(),
            cluster_mutants: ClusterMutants::default(),
            session_mutants: SessionMutants::default(),
            relay_mutants: RelayMutants::default(),
            late_state: None,
            reported_leader: None,
            status: String::new(),
            outages: BTreeSet::new(),
        };
        process.inner(cx, ProcessEvent::SampleStats);
        process.measure_disk(cx, true);
        process.turn_writer(cx);
        Ok(process)
    }

    /// Returns the virtual time of the process's next timer.
    pub(crate) fn next_at(&self, cx: &SimContext) -> Option<Instant> {
        let late =
            if cx.options.fault == Some(Mutant::LateTimeouts) { Duration::from_secs(60) } else { Duration::ZERO };
        let server = self.server.poll_timeout().map(|at| if at == Instant::ZERO { at } else { at + late });
        let server = server.map(|at| match self.unskewed(cx, at) {
            // Input that arrived before the deadline is read first.
            due if due <= cx.now && at > self.input_read_until(cx) => cx.now + TURN,
            due => due,
        });
        let is_relay = cx.options.is_relay(self.host);
        let writer = self.writer.next_at().filter(|_| !is_relay).map(|at| cx.when(self.host, at));
        let at = [server, writer].into_iter().flatten().min()?;
        Some(at.max(self.paused_until))
    }

    /// Reads the event loop's clock, which one mutant makes jump with the wall clock.
    pub(in crate::sim) fn loop_now(&self, cx: &SimContext) -> Instant {
        let shown = cx.clock(self.host);
        match cx.options.fault {
            Some(Mutant::SkewedTimers) => {
                let offset = cx.hosts.get(self.host).map_or(0, |host| host.calendar_offset);
                shown + Duration::from_nanos(offset.clamp(0, 3_600_000_000_000).unsigned_abs())
            }
            _ => shown,
        }
    }

    /// Returns the virtual time at which the event loop's clock reads `at`.
    fn unskewed(&self, cx: &SimContext, at: Instant) -> Instant {
        let skew = self.loop_now(cx).since(cx.clock(self.host));
        let shown = at.as_nanos().saturating_sub(u64::try_from(skew.as_nanos()).unwrap_or(0));
        cx.when(self.host, Instant::from_nanos(shown))
    }

    /// Returns the time up to which all input has been read, on the event loop's clock.
    pub(in crate::sim) fn input_read_until(&self, cx: &SimContext) -> Instant {
        let unread = cx.now.since(cx.heard_at(self.host));
        let shown = self.loop_now(cx).as_nanos();
        Instant::from_nanos(shown.saturating_sub(u64::try_from(unread.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Passes an input to the server and performs its outputs, including all follow-up inputs.
    pub fn feed(&mut self, cx: &mut SimContext, input: Input<'_>) {
        self.feed_one(cx, input);
        while let Some(input) = self.follow_ups.pop_front() {
            self.feed_one(cx, input);
        }
    }

    pub(super) fn feed_one(&mut self, cx: &mut SimContext, input: Input<'_>) {
        trace_input(cx, &input);
        let (now, wall) = (self.loop_now(cx), cx.wall(self.host));
        self.server.handle_input(now, wall, input);
        self.note_ping(cx);
        self.drain_outputs(cx);
    }

    pub(in crate::sim) fn drain_outputs(&mut self, cx: &mut SimContext) {
        while let Some(output) = self.server.poll_output() {
            self.perform(cx, output);
        }
    }

    fn perform(&mut self, cx: &mut SimContext, output: Output) {
        match output {
            Output::Flush(conn) => {
                cx.trace.step("flush", &[conn.0]);
                self.dirty.insert(conn);
                if !std::mem::replace(&mut self.flush_queued, true) {
                    let wait = cx.a_while(Duration::from_micros(200));
                    cx.after(wait, Event::Process(self.incarnation, ProcessEvent::Flush));
                }
            }
            Output::Close { conn, linger, abort } => self.close(cx, conn, linger, abort),
            Output::Read { conn, on } => {
                cx.trace.step("read", &[conn.0, u64::from(on)]);
                if let Some(socket) = self.sockets.get(&conn).filter(|socket| socket.lingering.is_none()) {
                    cx.set_reading(socket.link, socket.side, on);
                }
            }
            Output::Cluster(output) => self.perform_cluster(cx, output),
            Output::Run(job) if matches!(job.work, Work::Reseal { .. }) && cx.fault(Mutant::LoseReencryption, 100) => {}
            Output::Run(job) => {
                cx.trace.step("run", &[job.id.0]);
                if let Some((job, outcome)) = self.jobs.take(cx, self.incarnation, job) {
                    self.follow_ups.push_back(Input::Ran { job, outcome });
                }
            }
            Output::Propose(proposals) => self.propose(cx, proposals),
            Output::MakeSigningKey { key_id, fresh } => {
                let wait = cx.a_while(Duration::from_millis(50));
                cx.after(wait, Event::Process(self.incarnation, ProcessEvent::SigningKey(key_id, fresh)));
            }
            Output::FetchKeys { source, delay } => {
                let wait = delay + cx.a_while(Duration::from_millis(300));
                cx.after(wait, Event::Process(self.incarnation, ProcessEvent::KeysFetched(source)));
            }
            Output::ForgetKey { key_id } => self.set_key_aside(cx, &key_id),
            Output::Log { text, .. } => {
                cx.trace.bytes(text.as_bytes());
                self.note_outage(&text);
                cx.note(&format!("server {}: {text}", self.host));
            }
            // A simulated server has no backup interval, so it takes no backups.
            Output::Backup(_) => {}
            Output::SaveBeforeRestore(backup) => {
                let result = Ok("before-restore.snap".to_owned());
                self.follow_ups.push_back(Input::SavedBeforeRestore { id: backup.id, result });
            }
            Output::Node(output) => self.serve_agent(cx, output),
            Output::Datagram { bytes, .. } => self.on_dns_response(cx, &bytes),
            // A simulated process has no recursors.
            Output::AskRecursor { .. } | Output::CloseRecursor { .. } => {}
            Output::RememberServers(_) | Output::Renew(_) | Output::NeedsOperator | Output::CloseDns => {}
            Output::Audit(line) => cx.trace.bytes(line.as_bytes()),
            Output::SyncAudit { ticket, .. } => self.sync_audit(cx, ticket),
            Output::Stop => self.follow_ups.push_back(Input::Stop),
            Output::Leave => self.follow_ups.push_back(Input::Leave),
            // A simulated agent has no server beside it.
            Output::ToOwnServer(_) | Output::ToOwnAgent(_) => {}
            Output::Reload | Output::ReloadServices(_) => cx.trace.step("reload", &[]),
            Output::Monitor(_) => cx.trace.step("monitor", &[]),
            Output::StopAccepting => {
                cx.trace.step("stop accepting", &[]);
                self.accepting = false;
            }
            Output::Status(text) => self.note_status(cx, &text),
            Output::Ready => {
                let now = cx.now;
                cx.trace.step("ready", &[now.as_nanos()]);
                if let Some(incarnation) = cx.history.incarnations.get_mut(self.incarnation) {
                    incarnation.ready = Some(now);
                }
            }
            Output::Exit { status } => {
                cx.trace.step("exit", &[u64::from(status)]);
                self.exit = Some(status);
            }
        }
    }

    // Proposals.

    fn propose(&mut self, cx: &mut SimContext, mut proposals: Vec<Proposal>) {
        self.var_mutants.proposals(cx, self.host, &self.current_state.load(), &mut proposals);
        self.session_mutants.proposals(cx, self.host, &self.current_state.load(), &mut proposals);
        for proposal in &proposals {
            cx.trace.step("propose", &[proposal.id.0]);
            self.note_own(cx, proposal);
            self.check_expiry(cx, proposal);
            self.check_unlisting(cx, &proposal.command);
        }
        let now = cx.clock(self.host);
        let refused = self.proposals.propose(now, proposals, self.writer.channels.sender(cx, self.incarnation));
        self.after_enqueue(cx, refused);
    }

    fn note_own(&mut self, cx: &mut SimContext, proposal: &Proposal) {
        let request = match &proposal.command {
            Command::NodeUpdateStatus { node_id, expected_modify_index: Some(expected), .. } => {
                cx.history.number(node_id).map(|node| Request::Expire { node, expected: *expected })
            }
            Command::NodeDrainComplete { node_id } => {
                cx.history.number(node_id).map(|node| Request::DrainComplete { node })
            }
            _ => None,
        };
        if let Some(request) = request {
            let operation = cx.history.ask(SERVER, self.incarnation, cx.now, request);
            self.own.insert(proposal.id, operation);
        }
    }

    /// Reports the proposals that the queue has refused, and schedules a retry of those that wait.
    fn after_enqueue(&mut self, cx: &mut SimContext, refused: Vec<CallId>) {
        self.follow_ups.extend(refused.into_iter().map(|id| Input::NotEnqueued { id }));
        if let Some(at) = self.proposals.next_retry(cx.clock(self.host))
            && !std::mem::replace(&mut self.retry_queued, true)
        {
            cx.queue.push(cx.when(self.host, at), Event::Process(self.incarnation, ProcessEvent::RetryProposals));
        }
    }

    /// Records leadership changes and contacts with the leader in the history.
    fn note_leadership(&mut self, cx: &mut SimContext, notices: &[Notice]) {
        let now = cx.now;
        for notice in notices {
            if let Notice::Heard(at) = notice {
                let contact = cx.when(self.host, *at);
                if let Some(incarnation) = cx.history.incarnations.get_mut(self.incarnation) {
                    let place = incarnation.heard.partition_point(|at| *at <= contact);
                    incarnation.heard.insert(place, contact);
                }
            }
            let Notice::Leadership(known) = notice else { continue };
            self.reported_leader = known.leader;
            let Some(incarnation) = cx.history.incarnations.get_mut(self.incarnation) else { continue };
            let open = incarnation.led.last_mut().filter(|(_, to)| to.is_none());
            match (known.is_self, open) {
                (true, None) => incarnation.led.push((now, None)),
                (false, Some((_, to))) => *to = Some(now),
                _ => {}
            }
        }
    }

    /// Whether the loop takes itself for the leader.
    pub(super) fn takes_itself_for_leader(&self, cx: &SimContext) -> bool {
        self.reported_leader == Some(replica_id(cx.identity(self.host)))
    }

    /// Records a contact in the history if the bytes about to be read come from the presumed leader.
    pub(super) fn note_contact(&self, cx: &mut SimContext, from: HostNumber) {
        let now = cx.now;
        // Bytes may still be in flight from the server that the host ran before a wipe.
        let identity = cx.identity(from);
        let mut senders = [identity].into_iter().chain(identity.checked_sub(GENERATION));
        if senders.any(|sender| self.reported_leader == Some(replica_id(sender)))
            && let Some(incarnation) = cx.history.incarnations.get_mut(self.incarnation)
        {
            incarnation.heard.push(now);
        }
    }

    /// Records the results of the server's own proposals in the history.
    fn note_resolved(&mut self, cx: &mut SimContext, notices: &[Notice]) {
        for notice in notices {
            let Notice::Resolved { id, resolution } = notice else { continue };
            let Some(operation) = self.own.remove(id) else { continue };
            let outcome = match resolution {
                Resolution::Applied { index, result: crate::state::ApplyResult::Refused(text) } => {
                    let _ = index;
                    Outcome::Refused(text.clone())
                }
                Resolution::Applied { index, .. } => Outcome::Done(Reply::Written(index.0)),
                Resolution::Unknown => Outcome::Unknown,
                other => Outcome::Refused(format!("{other:?}")),
            };
            cx.history.end(operation, cx.now, outcome);
        }
    }

    /// Handles a message from another thread, or an internal timer.
    pub(crate) fn inner(&mut self, cx: &mut SimContext, inner: ProcessEvent) {
        match inner {
            ProcessEvent::Commands(since, proposals) => {
                self.writer.channels.on_proposals(since, proposals);
                self.turn_writer(cx);
            }
            ProcessEvent::Inputs(inputs) => {
                self.writer.channels.inputs.push_back(inputs);
                self.turn_writer(cx);
            }
            ProcessEvent::Done(operation) => self.complete_background(cx, operation),
            ProcessEvent::DialTimeout(link) => self.dial_timeout(cx, link),
            ProcessEvent::RetryProposals => {
                self.retry_queued = false;
                let late = self.proposals.retry(cx.clock(self.host), self.writer.channels.sender(cx, self.incarnation));
                self.after_enqueue(cx, late);
                while let Some(input) = self.follow_ups.pop_front() {
                    self.feed_one(cx, input);
                }
            }
            ProcessEvent::LateState => {
                if let Some(current_state) = self.late_state.take() {
                    self.current_state.store(current_state);
                }
            }
            ProcessEvent::MeasureDisk(is_periodic) => self.measure_disk(cx, is_periodic),
            ProcessEvent::Synced => self.synced(cx),
            ProcessEvent::SnapshotWritten(index) => self.snapshot_written(cx, index),
            ProcessEvent::Notices(notices) => {
                self.note_resolved(cx, &notices);
                self.note_leadership(cx, &notices);
                self.feed(cx, Input::Notices(notices));
            }
            ProcessEvent::RunJob(key) => self.jobs.run(cx, self.incarnation, key, &self.current_state),
            ProcessEvent::Ran(job, outcome) => self.feed(cx, Input::Ran { job, outcome: *outcome }),
            ProcessEvent::SigningKey(wanted, fresh) => self.signing_key(cx, wanted, fresh),
            ProcessEvent::KeysFetched(source) => {
                let result = logins::fetch(cx, &source);
                self.feed(cx, Input::KeysFetched(source, result));
            }
            ProcessEvent::Node(input) => self.feed(cx, Input::Node(input)),
            ProcessEvent::ReloadAgent => self.reload_agent(cx),
            ProcessEvent::Flush => self.flush(cx),
            ProcessEvent::Parting(link, side) => self.end_linger(cx, link, side),
            ProcessEvent::SampleStats => {
                let stats = ProcessStats { handler_queue: self.jobs.waiting(), ..ProcessStats::default() };
                self.feed(cx, Input::Process(stats));
                cx.after(STATS_EVERY, Event::Process(self.incarnation, ProcessEvent::SampleStats));
            }
        }
    }

    fn signing_key(&mut self, cx: &mut SimContext, wanted: Option<String>, fresh: bool) {
        match cx.hosts[self.host].load_keys(&mut cx.rng, wanted, fresh) {
            Some(keys) => self.feed(cx, keys),
            None => cx.violation("a signing key cannot be made".to_owned()),
        }
    }

    /// Cleans up after the process has ended. Lingering sockets close gracefully; the others close or reset at random.
    pub fn end(&mut self, cx: &mut SimContext) {
        for (conn, socket) in std::mem::take(&mut self.sockets) {
            let _ = conn;
            if socket.lingering.is_some() || cx.rng.chance(1, 2) {
                cx.close(socket.link, socket.side);
            } else {
                cx.abort(socket.link, socket.side);
            }
        }
        self.abort_dials(cx);
        self.end_writer(cx);
        cx.watch_end(self.host, self.incarnation);
        for operation in std::mem::take(&mut self.own).into_values() {
            cx.history.end(operation, cx.now, Outcome::Unknown);
        }
    }

    /// The state that readers see.
    pub fn published_state(&self) -> Arc<State> {
        self.current_state.load_full()
    }

    /// Sockets that are open.
    pub(crate) fn socket_count(&self) -> usize {
        self.sockets.len()
    }
}

fn trace_input(cx: &mut SimContext, input: &Input<'_>) {
    let now = cx.now.as_nanos();
    match input {
        Input::Accepted { conn, .. } => cx.trace.step("accepted", &[now, conn.0]),
        Input::Received { conn, bytes } => {
            cx.trace.step("received", &[now, conn.0]);
            cx.trace_payload(bytes);
        }
        Input::Eof { conn } => cx.trace.step("eof", &[now, conn.0]),
        Input::Failed { conn, .. } => cx.trace.step("failed", &[now, conn.0]),
        Input::Ran { job, .. } => cx.trace.step("ran", &[now, job.0]),
        Input::Notices(notices) => cx.trace.step("notices", &[now, notices.len() as u64]),
        Input::NotEnqueued { id } => cx.trace.step("not enqueued", &[now, id.0]),
        Input::Timeout => cx.trace.step("timeout", &[now]),
        Input::Stop => cx.trace.step("stop", &[now]),
        _ => cx.trace.step("other", &[now]),
    }
}
