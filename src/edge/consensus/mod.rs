//! The consensus thread: owns the replica and its log, and performs the replica's outputs.
//!
//! It batches waiting proposals so that they share a sync, but checks the channel of Raft messages first and between
//! batches (R8.23). It publishes the new state before it reports what changed, sleeps without a timer when idle, and
//! never touches a socket. The replica decides what a failed append means. After any other disk error the thread stops:
//! a failed sync is never repeated.

mod batching;
pub(crate) mod channel;
mod disk_thread;
pub(super) mod local_snapshots;
pub(crate) mod proposals;
mod running;
mod sync_pace;
mod takeover;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use rustix::process::setpriority_process;

use crate::base::time::{Clock, Instant};
use crate::consensus::lease::io as lease;
use crate::consensus::proposals::resolved;
use crate::consensus::raft::{self, Log, Persist};
use crate::consensus::{Append, Input, Membership, Notice, Output, Proposal, Replica, Resolution, SnapshotMeta};
use crate::edge::consensus::batching::{BatchSize, Batching};
use crate::edge::consensus::disk_thread::{Disk, Job, WriteResult, Writer};
use crate::edge::consensus::local_snapshots::{LocalSnapshots, LogWithSnapshots};
use crate::edge::consensus::sync_pace::SyncPace;
use crate::edge::storage::log_store::panic_text;
use crate::state::State;

/// Maximum number of input batches handled before proposals are checked.
const MAX_INPUTS: usize = 256;

/// Proposals that waited longer than this for the thread are rejected, because the caller has given up (R8.23).
const PROPOSAL_AGE_MAX: Duration = Duration::from_secs(30);

/// A command for the consensus thread.
#[derive(Debug)]
pub enum ConsensusCommand {
    /// A batch of proposals, and the time at which the event loop accepted it.
    Propose(Instant, Vec<Proposal>),
    /// Resolves the proposals that can still be resolved, then ends the thread.
    Stop,
}

/// A function that writes and syncs a snapshot. Its error names the path.
pub type SnapshotWriter = dyn Fn(&SnapshotMeta, &State) -> Result<(), String> + Send + Sync;

/// Channels to and from the database threads.
pub struct LeaseChannel {
    /// Sends a request without blocking.
    pub ask: Box<dyn Fn(lease::Output) + Send>,
    /// Replies to the requests.
    pub answers: Receiver<lease::Input>,
}

/// The resources that the consensus thread starts with.
pub struct ConsensusParts {
    /// The replica.
    pub replica: Box<dyn Replica + Send>,
    /// The replica's log.
    pub log: Box<dyn Log + Send>,
    /// Writes one snapshot, on a thread of its own.
    pub write_snapshot: Arc<SnapshotWriter>,
    /// Bounded channel of commands. The sender handles a full channel.
    pub commands: Receiver<ConsensusCommand>,
    /// Bounded channel of all other inputs for the replica, in order. It is drained before `commands`. `never()` for a
    /// server that will never have peers.
    pub inputs: Receiver<Vec<Input>>,
    /// Cell in which the current state is published.
    pub root: Arc<ArcSwap<State>>,
    /// Notices for the server, one batch per round. The thread stops after [`Notice::Fatal`].
    pub notices: Sender<Vec<Notice>>,
    /// Wakes the event loop. Called after each send on `notices`.
    pub wake: Box<dyn Fn() + Send>,
    /// Source of time.
    pub clock: Box<dyn Clock + Send>,
}

/// Starts the thread. It ends after [`ConsensusCommand::Stop`], when all command senders are dropped, or on a fatal
/// error.
///
/// # Errors
/// The thread cannot be spawned.
pub fn spawn(parts: ConsensusParts) -> io::Result<JoinHandle<()>> {
    spawn_with(parts, None)
}

/// Starts the thread like [`spawn`], optionally for an engine that leads by a lease in a database.
///
/// # Errors
/// As [`spawn`].
pub fn spawn_with(parts: ConsensusParts, lease: Option<LeaseChannel>) -> io::Result<JoinHandle<()>> {
    spawn_on(parts, lease, None)
}

/// Starts the thread like [`spawn_with`]. With `local`, a snapshot that does not fit is postponed instead of fatal.
pub(super) fn spawn_on(
    parts: ConsensusParts,
    lease: Option<LeaseChannel>,
    local: Option<LocalSnapshots>,
) -> io::Result<JoinHandle<()>> {
    Builder::new().name("consensus".to_owned()).spawn(move || {
        let ConsensusParts { replica, log, write_snapshot, commands, inputs, root, notices, wake, clock } = parts;
        let log = match &local {
            Some(local) => Box::new(LogWithSnapshots(log, local.files.clone())),
            None => log,
        };
        let disk = Disk::new(log, Arc::clone(&write_snapshot));
        running::run(ConsensusThread {
            replica,
            disk,
            write_snapshot,
            local,
            commands,
            inputs,
            lease,
            root,
            notices,
            wake,
            clock,
            unsent_notices: Vec::new(),
            members: Membership::default(),
            snapshot: None,
            snapshot_syncs: 0,
            batching: Batching::default(),
            pace: SyncPace::default(),
            emptied_inputs: false,
            stopping: false,
            failed: false,
        });
    })
}

/// Reason for the thread to end without being asked to.
enum ExitReason {
    /// The replica has already reported the reason, or the event loop is gone.
    Reported,
    /// A failure that must still be reported to the server.
    Failed(String),
}

struct ConsensusThread {
    replica: Box<dyn Replica + Send>,
    disk: Disk,
    write_snapshot: Arc<SnapshotWriter>,
    local: Option<LocalSnapshots>,
    commands: Receiver<ConsensusCommand>,
    inputs: Receiver<Vec<Input>>,
    lease: Option<LeaseChannel>,
    root: Arc<ArcSwap<State>>,
    notices: Sender<Vec<Notice>>,
    wake: Box<dyn Fn() + Send>,
    clock: Box<dyn Clock + Send>,
    /// Notices not yet sent.
    unsent_notices: Vec<Notice>,
    /// The membership last reported. A single server writes its log on this thread.
    members: Membership,
    snapshot: Option<PendingSnapshot>,
    /// Number of snapshot syncs that the replica has been told of.
    snapshot_syncs: u64,
    batching: Batching,
    pace: SyncPace,
    /// Whether the last step drained `inputs`.
    emptied_inputs: bool,
    stopping: bool,
    failed: bool,
}

/// A snapshot that is being written.
struct PendingSnapshot {
    done: Receiver<Result<Input, String>>,
    thread: JoinHandle<()>,
}

/// The event that woke the thread.
enum Woken {
    Inputs(Vec<Input>),
    Command(ConsensusCommand),
    Stored(WriteResult),
    Lease(lease::Input),
    Written(Result<Input, String>),
    Deadline,
    Alone,
    Again,
}

impl ConsensusThread {
    /// Alternates between draining `inputs` and waiting for one event of any kind.
    fn step(&mut self) -> Result<(), ExitReason> {
        self.emptied_inputs = !self.emptied_inputs;
        if self.emptied_inputs {
            return self.empty_inputs();
        }
        match self.wait() {
            Woken::Inputs(inputs) => self.take_inputs(inputs),
            Woken::Command(command) => {
                // Inputs that were sent before the proposals may decide how they are dated, so they go first.
                let drained = self.empty_inputs();
                drained.and(self.gather(command))
            }
            Woken::Stored(done) => self.stored(done),
            Woken::Lease(input) => self.input(Input::Lease(input)),
            Woken::Written(written) => self.snapshot_written(written),
            Woken::Deadline => self.timeout(),
            Woken::Alone => self.stop(),
            Woken::Again => Ok(()),
        }
    }

    /// Reports a deadline, and before that any progress of a snapshot, which postpones the deadline of an installation.
    fn timeout(&mut self) -> Result<(), ExitReason> {
        let syncs = self.local.as_ref().map_or(0, |local| local.files.syncs());
        if std::mem::replace(&mut self.snapshot_syncs, syncs) != syncs {
            self.hand_in(raft::Input::SnapshotSynced.into());
        }
        self.input(Input::Timeout)
    }

    fn has_stopped(&self) -> bool {
        self.stopping && self.replica.poll_timeout().is_none()
    }

    /// Waits for a snapshot in progress, answers the remaining commands and finishes pending log writes.
    fn finish(&mut self) -> Result<(), ExitReason> {
        if let Some(writing) = &self.snapshot {
            let written = writing.done.recv().unwrap_or_else(|_| Err("the snapshot writer ended".to_owned()));
            self.snapshot_written(written)?;
        }
        while let Ok(command) = self.commands.try_recv() {
            self.gather(command)?;
        }
        self.disk.end().map_err(ExitReason::Failed)
    }

    /// Sleeps until there is something to do. Without a deadline there is no timer.
    fn wait(&mut self) -> Woken {
        let (now, deadline) = (self.clock.now(), self.replica.poll_timeout());
        if deadline.is_some_and(|at| at <= now) {
            return Woken::Deadline;
        }
        let gathers = self.batching.gathers_until(now);
        let timer = deadline.into_iter().chain(gathers).min().map_or_else(never, |at| after(at.since(now)));
        let (no_snapshot, no_store, no_lease) = (never(), never(), never());
        let told = self.lease.as_ref().map_or(&no_lease, |lease| &lease.answers);
        let written = self.snapshot.as_ref().map_or(&no_snapshot, |writing| &writing.done);
        let stored = self.disk.done().unwrap_or(&no_store);
        // While stopping, a channel that nobody fills would wake the thread for ever.
        let quiet = never();
        let commands =
            if gathers.is_some() || (self.stopping && self.commands.is_empty()) { &quiet } else { &self.commands };
        select! {
            recv(self.inputs) -> inputs => match inputs {
                Ok(inputs) => Woken::Inputs(inputs),
                Err(_) => {
                    self.inputs = never();
                    Woken::Again
                }
            },
            recv(commands) -> command => command.map_or(Woken::Alone, Woken::Command),
            recv(stored) -> done => {
                let ended = |_| WriteResult::broken("the thread that writes the log has ended".to_owned());
                Woken::Stored(done.unwrap_or_else(ended))
            }
            recv(told) -> told => match told {
                Ok(told) => Woken::Lease(told),
                Err(_) => Woken::Stored(WriteResult::broken("the threads that speak with the database have ended".to_owned())),
            },
            recv(written) -> written => {
                Woken::Written(written.unwrap_or_else(|_| Err("the snapshot writer ended".to_owned())))
            }
            recv(timer) -> _ => {
                self.batching.stop_gathering();
                Woken::Deadline
            }
        }
    }

    /// Handles the inputs waiting in the channel, up to `MAX_INPUTS` batches.
    fn empty_inputs(&mut self) -> Result<(), ExitReason> {
        let inputs: Vec<Input> = self.inputs.try_iter().take(MAX_INPUTS).flatten().collect();
        if inputs.is_empty() { Ok(()) } else { self.take_inputs(inputs) }
    }

    /// Passes inputs to the replica, merging consecutive Raft messages into one input.
    fn take_inputs(&mut self, inputs: Vec<Input>) -> Result<(), ExitReason> {
        let mut messages = Vec::new();
        for input in inputs {
            match input {
                Input::Raft(raft::Input::Messages(mut more)) => messages.append(&mut more),
                other => {
                    if !messages.is_empty() {
                        self.input(Input::Raft(raft::Input::Messages(std::mem::take(&mut messages))))?;
                    }
                    self.input(other)?;
                }
            }
        }
        if messages.is_empty() { Ok(()) } else { self.input(Input::Raft(raft::Input::Messages(messages))) }
    }

    /// Passes the waiting proposals to the replica, in order and as one batch.
    fn gather(&mut self, first: ConsensusCommand) -> Result<(), ExitReason> {
        let mut batches = Vec::new();
        let mut size = BatchSize::default();
        let mut next = Some(first);
        let mut stop = false;
        let now = self.clock.now();
        while let Some(command) = next {
            match command {
                ConsensusCommand::Propose(since, more) if now.since(since) > PROPOSAL_AGE_MAX => self.reject(&more),
                ConsensusCommand::Propose(since, more) => {
                    size.add(&more);
                    batches.push((since, more));
                }
                ConsensusCommand::Stop => {
                    stop = true;
                    break;
                }
            }
            if size.is_full() {
                break;
            }
            next = self.commands.try_recv().ok();
        }
        if !batches.is_empty() {
            self.batching.on_batch(now, size.proposals);
            self.input(Input::ProposeSince(batches))?;
        }
        if stop { self.stop() } else { self.send_notices() }
    }

    fn reject(&mut self, proposals: &[Proposal]) {
        let why = format!("the write waited longer than {} s for the log", PROPOSAL_AGE_MAX.as_secs());
        let late = proposals.iter().map(|one| resolved(one.id, Resolution::Rejected(why.clone())));
        self.unsent_notices.extend(late);
    }

    fn stop(&mut self) -> Result<(), ExitReason> {
        self.stopping = true;
        self.input(Input::Stop)
    }

    fn input(&mut self, input: Input) -> Result<(), ExitReason> {
        self.hand_in(input);
        self.follow_outputs()
    }

    fn hand_in(&mut self, input: Input) {
        let (now, wall) = (self.clock.now(), self.clock.wall());
        self.replica.handle_input(now, wall, input);
    }

    /// Performs all of the replica's outputs, then sends the collected notices to the server.
    fn follow_outputs(&mut self) -> Result<(), ExitReason> {
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Publish { root, notices } => {
                    if let Some(root) = root {
                        self.root.store(root);
                    }
                    if self.unsent_notices.is_empty() {
                        self.unsent_notices = notices
                    } else {
                        self.unsent_notices.extend(notices)
                    }
                }
                Output::Raft(raft::Output::Step(text)) => log::debug!(target: "holdfast::raft", "{text}"),
                Output::Raft(raft::Output::Persist(persist)) => self.write(Job::Persist(persist))?,
                // Raft's log takes the entries of any engine.
                Output::Append(Append { ticket, entries }) => {
                    self.write(Job::Persist(Persist { ticket, entries, hard_state: None }))?;
                }
                Output::Lease(output) => {
                    self.send_notices()?;
                    if let Some(lease) = &self.lease {
                        (lease.ask)(output);
                    }
                }
                Output::WriteSnapshot(meta, state) => self.write_snapshot(meta, state)?,
                Output::Raft(raft::Output::Install { ticket, meta, state, hard_state }) => {
                    self.write(Job::Install(ticket, meta, state, hard_state))?;
                }
                Output::Compact(index) => self.write(Job::Compact(index))?,
            }
        }
        self.send_notices()
    }

    fn write(&mut self, job: Job) -> Result<(), ExitReason> {
        // Send notices first, so that no caller waits for an unrelated sync.
        self.send_notices()?;
        let writer = self.writer_of(&job);
        if let Some(done) = self.disk.write(job, writer).map_err(ExitReason::Failed)?
            && let Some(answer) = answer(done)?
        {
            self.hand_in(answer);
        }
        Ok(())
    }

    fn writer_of(&mut self, job: &Job) -> Writer {
        let alone = self.members.voters.len() <= 1
            && self.members.learners.is_empty()
            && self.members.voters_outgoing.is_empty();
        match job {
            // A database may keep its writer waiting for longer than a lease lasts.
            _ if self.lease.is_some() => Writer::LogThread,
            Job::Persist(_) | Job::Compact(_) if alone => Writer::AtOnce,
            Job::Persist(persist) if !self.stopping => {
                let bytes = persist.entries.iter().map(|entry| entry.data.len()).sum();
                if self.pace.on_begin(self.clock.now(), bytes) { Writer::Own } else { Writer::LogThread }
            }
            _ => Writer::LogThread,
        }
    }

    /// Handles the completion of a log write, if there is one.
    fn take_stored(&mut self) -> Result<(), ExitReason> {
        self.disk.done().and_then(|done| done.try_recv().ok()).map_or(Ok(()), |done| self.stored(done))
    }

    fn stored(&mut self, done: WriteResult) -> Result<(), ExitReason> {
        self.disk.on_completed(&done).map_err(ExitReason::Failed)?;
        if done.ticket.is_some() {
            self.pace.on_end(self.clock.now());
        }
        answer(done)?.map_or(Ok(()), |answer| self.input(answer))
    }

    fn send_notices(&mut self) -> Result<(), ExitReason> {
        if self.unsent_notices.is_empty() {
            return Ok(());
        }
        for notice in &self.unsent_notices {
            match notice {
                Notice::Members(members) => self.members = members.clone(),
                Notice::Resolved { .. } => self.batching.stop_gathering(),
                _ => {}
            }
        }
        let fatal = self.unsent_notices.iter().any(Notice::is_last);
        let heard = self.notices.send(std::mem::take(&mut self.unsent_notices)).is_ok();
        (self.wake)();
        if fatal || !heard { Err(ExitReason::Reported) } else { Ok(()) }
    }

    fn write_snapshot(&mut self, meta: SnapshotMeta, state: Arc<State>) -> Result<(), ExitReason> {
        let (sender, done) = bounded(1);
        let (write, local) = (Arc::clone(&self.write_snapshot), self.local.clone());
        let job = move || {
            lower_priority();
            let written = catch_unwind(AssertUnwindSafe(|| match local {
                Some(local) => local.write(&meta, &state),
                None => write(&meta, &state).map(|()| Input::SnapshotWritten { index: meta.index }),
            }));
            let _ = sender.send(written.unwrap_or_else(|panic| Err(panic_text(&*panic))));
        };
        let thread = Builder::new().name("snapshot".to_owned()).spawn(job);
        let thread = thread.map_err(|e| ExitReason::Failed(format!("starting the snapshot writer: {e}")))?;
        self.snapshot = Some(PendingSnapshot { done, thread });
        Ok(())
    }

    fn snapshot_written(&mut self, written: Result<Input, String>) -> Result<(), ExitReason> {
        if let Some(writing) = self.snapshot.take() {
            // The thread has sent its result, so the join returns almost at once.
            let _ = writing.thread.join();
        }
        self.input(written.map_err(ExitReason::Failed)?)
    }
}

/// Lowers the calling thread's priority. Used for background writes that no caller waits for.
fn lower_priority() {
    // On Linux the nice value is per thread. If the call fails, the server is only a little slower meanwhile.
    let _ = setpriority_process(None, 10);
}

/// Converts a completed write into the input that the replica awaits, if any. Failure of any other write is fatal.
fn answer(done: WriteResult) -> Result<Option<Input>, ExitReason> {
    match (done.ticket, done.result) {
        (Some(ticket), Ok(())) => Ok(Some(Input::Persisted { ticket })),
        (Some(ticket), Err(error)) => Ok(Some(Input::AppendFailed { ticket, error })),
        (None, Ok(())) => Ok(None),
        (None, Err(error)) => Err(ExitReason::Failed(error.to_string())),
    }
}

#[cfg(test)]
mod tests;
