//! The consensus thread: owns the replica and its log, and does what the replica asks for.
//!
//! It gathers all proposals that wait, so that they share a sync, but looks at the lane of raft's messages first and in
//! between (R8.23); publishes the root before it tells anyone what changed; and sleeps without a timer when there is
//! nothing to do. It never touches a socket. What a failed append means, the replica says; after any other error of the
//! disk the thread stops: nothing is synced twice.

mod running;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use rustix::process::setpriority_process;

use crate::base::id::Index;
use crate::base::time::{Clock, Instant};
use crate::consensus::lease::port as lease;
use crate::consensus::proposals::resolved;
use crate::consensus::raft::{self, Log, Persist};
use crate::consensus::{Append, Input, Membership, Notice, Output, Proposal, Replica, Resolution, SnapshotMeta};
use crate::edge::batching::{BatchSize, Batching};
use crate::edge::disk_thread::{Disk, Done, Job, Writer};
use crate::edge::log_store::panic_text;
use crate::edge::sync_pace::SyncPace;
use crate::state::State;

/// Batches of other inputs that are taken before proposals are looked at.
const MAX_INPUTS: usize = 256;

/// A proposal that waited longer for this thread is rejected: whoever asked has given up (R8.23).
const PROPOSAL_AGE_MAX: Duration = Duration::from_secs(30);

/// What the thread can be told.
#[derive(Debug)]
pub enum ConsensusCommand {
    /// Proposals that came together, and when they were taken up.
    Propose(Instant, Vec<Proposal>),
    /// Settle what can be settled, then end.
    Stop,
}

/// Writes a snapshot; synced when it returns, an error with the path.
pub type SnapshotWriter = dyn Fn(&SnapshotMeta, &State) -> Result<(), String> + Send + Sync;

/// The way to the threads that speak with a database.
pub struct LeaseLane {
    /// Hands a wish over; never waits.
    pub ask: Box<dyn Fn(lease::Output) + Send>,
    /// What came of it.
    pub answers: Receiver<lease::Input>,
}

/// All that the thread works with.
pub struct ConsensusParts {
    /// The replica.
    pub replica: Box<dyn Replica + Send>,
    /// Its log.
    pub log: Box<dyn Log + Send>,
    /// Writes one snapshot, on a thread of its own.
    pub write_snapshot: Arc<SnapshotWriter>,
    /// Commands. A bounded channel: a full one is answered where it is filled.
    pub commands: Receiver<ConsensusCommand>,
    /// Everything else that goes to the replica, in order; bounded too, and emptied before commands. `never()` for a
    /// server that will always be alone.
    pub inputs: Receiver<Vec<Input>>,
    /// Where the root is published.
    pub root: Arc<ArcSwap<State>>,
    /// Notices to the server, all of a round together. After [`Notice::Fatal`] nothing more is done.
    pub notices: Sender<Vec<Notice>>,
    /// Called after each send.
    pub wake: Box<dyn Fn() + Send>,
    /// The time.
    pub clock: Box<dyn Clock + Send>,
}

/// Starts the thread. It ends after [`ConsensusCommand::Stop`], when nobody is left to send one, or when it cannot
/// go on.
///
/// # Errors
/// The system has no thread to give.
pub fn spawn(parts: ConsensusParts) -> io::Result<JoinHandle<()>> {
    spawn_with(parts, None)
}

/// The same, for an engine that leads by a lease in a database.
///
/// # Errors
/// As [`spawn`].
pub fn spawn_with(parts: ConsensusParts, lease: Option<LeaseLane>) -> io::Result<JoinHandle<()>> {
    Builder::new().name("consensus".to_owned()).spawn(move || {
        let ConsensusParts { replica, log, write_snapshot, commands, inputs, root, notices, wake, clock } = parts;
        let disk = Disk::new(log, Arc::clone(&write_snapshot));
        running::run(ConsensusThread {
            replica,
            disk,
            write_snapshot,
            commands,
            inputs,
            lease,
            root,
            notices,
            wake,
            clock,
            told: Vec::new(),
            members: Membership::default(),
            snapshot: None,
            batching: Batching::default(),
            pace: SyncPace::default(),
            emptied_inputs: false,
            stopping: false,
            failed: false,
        });
    })
}

/// Why the thread ends before it was asked to.
enum End {
    /// The replica said so itself, or nobody listens.
    Told,
    /// To be told.
    Failed(String),
}

struct ConsensusThread {
    replica: Box<dyn Replica + Send>,
    disk: Disk,
    write_snapshot: Arc<SnapshotWriter>,
    commands: Receiver<ConsensusCommand>,
    inputs: Receiver<Vec<Input>>,
    lease: Option<LeaseLane>,
    root: Arc<ArcSwap<State>>,
    notices: Sender<Vec<Notice>>,
    wake: Box<dyn Fn() + Send>,
    clock: Box<dyn Clock + Send>,
    /// Not sent yet.
    told: Vec<Notice>,
    /// As told last: a server that is alone writes its log here.
    members: Membership,
    snapshot: Option<Writing>,
    batching: Batching,
    pace: SyncPace,
    /// The last step has emptied the lane.
    emptied_inputs: bool,
    stopping: bool,
    failed: bool,
}

/// A snapshot that is being written.
struct Writing {
    done: Receiver<Result<Index, String>>,
    thread: JoinHandle<()>,
}

/// What woke the thread.
enum Woken {
    Inputs(Vec<Input>),
    Command(ConsensusCommand),
    Stored(Done),
    Lease(lease::Input),
    Written(Result<Index, String>),
    Deadline,
    Alone,
    Again,
}

impl ConsensusThread {
    /// In turn: empties the lane, and waits for one thing of any kind.
    fn step(&mut self) -> Result<(), End> {
        self.emptied_inputs = !self.emptied_inputs;
        if self.emptied_inputs {
            return self.empty_inputs();
        }
        match self.wait() {
            Woken::Inputs(inputs) => self.take_inputs(inputs),
            Woken::Command(command) => self.gather(command),
            Woken::Stored(done) => self.stored(done),
            Woken::Lease(input) => self.input(Input::Lease(input)),
            Woken::Written(written) => self.snapshot_written(written),
            Woken::Deadline => self.input(Input::Timeout),
            Woken::Alone => self.stop(),
            Woken::Again => Ok(()),
        }
    }

    fn has_stopped(&self) -> bool {
        self.stopping && self.replica.poll_timeout().is_none()
    }

    /// A snapshot that is on its way is finished; what was still sent here is answered.
    fn finish(&mut self) -> Result<(), End> {
        if let Some(writing) = &self.snapshot {
            let written = writing.done.recv().unwrap_or_else(|_| Err("the snapshot writer ended".to_owned()));
            self.snapshot_written(written)?;
        }
        while let Ok(command) = self.commands.try_recv() {
            self.gather(command)?;
        }
        self.disk.end().map_err(End::Failed)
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
                let ended = |_| Done::broken("the thread that writes the log has ended".to_owned());
                Woken::Stored(done.unwrap_or_else(ended))
            }
            recv(told) -> told => match told {
                Ok(told) => Woken::Lease(told),
                Err(_) => Woken::Stored(Done::broken("the threads that speak with the database have ended".to_owned())),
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

    /// Takes what waits on the lane of raft's messages, up to a cap.
    fn empty_inputs(&mut self) -> Result<(), End> {
        let inputs: Vec<Input> = self.inputs.try_iter().take(MAX_INPUTS).flatten().collect();
        if inputs.is_empty() { Ok(()) } else { self.take_inputs(inputs) }
    }

    /// Hands inputs in; messages that stand side by side as one.
    fn take_inputs(&mut self, inputs: Vec<Input>) -> Result<(), End> {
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

    /// Takes proposals that wait, in order, and hands them over as one batch.
    fn gather(&mut self, first: ConsensusCommand) -> Result<(), End> {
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
        if stop { self.stop() } else { self.tell() }
    }

    fn reject(&mut self, proposals: &[Proposal]) {
        let why = format!("the write waited longer than {} s for the log", PROPOSAL_AGE_MAX.as_secs());
        let late = proposals.iter().map(|one| resolved(one.id, Resolution::Rejected(why.clone())));
        self.told.extend(late);
    }

    fn stop(&mut self) -> Result<(), End> {
        self.stopping = true;
        self.input(Input::Stop)
    }

    fn input(&mut self, input: Input) -> Result<(), End> {
        self.hand_in(input);
        self.follow_outputs()
    }

    fn hand_in(&mut self, input: Input) {
        let (now, wall) = (self.clock.now(), self.clock.wall());
        self.replica.handle_input(now, wall, input);
    }

    /// Does what the replica asks for, until it asks for nothing more; then tells the server, once.
    fn follow_outputs(&mut self) -> Result<(), End> {
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Publish { root, notices } => {
                    if let Some(root) = root {
                        self.root.store(root);
                    }
                    if self.told.is_empty() { self.told = notices } else { self.told.extend(notices) }
                }
                Output::Raft(raft::Output::Step(text)) => log::debug!(target: "holdfast::raft", "{text}"),
                Output::Raft(raft::Output::Persist(persist)) => self.write(Job::Persist(persist))?,
                // Raft's log takes the entries of any engine.
                Output::Append(Append { ticket, entries }) => {
                    self.write(Job::Persist(Persist { ticket, entries, hard_state: None }))?;
                }
                Output::Lease(output) => {
                    self.tell()?;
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
        self.tell()
    }

    fn write(&mut self, job: Job) -> Result<(), End> {
        // Nobody waits for a sync that is not his.
        self.tell()?;
        let writer = self.writer_of(&job);
        if let Some(done) = self.disk.write(job, writer).map_err(End::Failed)?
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

    /// Takes the end of a write, if one has ended.
    fn take_stored(&mut self) -> Result<(), End> {
        self.disk.done().and_then(|done| done.try_recv().ok()).map_or(Ok(()), |done| self.stored(done))
    }

    fn stored(&mut self, done: Done) -> Result<(), End> {
        self.disk.took_note(&done).map_err(End::Failed)?;
        if done.ticket.is_some() {
            self.pace.on_end(self.clock.now());
        }
        answer(done)?.map_or(Ok(()), |answer| self.input(answer))
    }

    fn tell(&mut self) -> Result<(), End> {
        if self.told.is_empty() {
            return Ok(());
        }
        for notice in &self.told {
            match notice {
                Notice::Members(members) => self.members = members.clone(),
                Notice::Resolved { .. } => self.batching.stop_gathering(),
                _ => {}
            }
        }
        let fatal = self.told.iter().any(Notice::is_last);
        let heard = self.notices.send(std::mem::take(&mut self.told)).is_ok();
        (self.wake)();
        if fatal || !heard { Err(End::Told) } else { Ok(()) }
    }

    fn write_snapshot(&mut self, meta: SnapshotMeta, state: Arc<State>) -> Result<(), End> {
        let (sender, done) = bounded(1);
        let write = Arc::clone(&self.write_snapshot);
        let job = move || {
            give_way();
            let written = catch_unwind(AssertUnwindSafe(|| write(&meta, &state).map(|()| meta.index)));
            let _ = sender.send(written.unwrap_or_else(|panic| Err(panic_text(&*panic))));
        };
        let thread = Builder::new().name("snapshot".to_owned()).spawn(job);
        let thread = thread.map_err(|e| End::Failed(format!("starting the snapshot writer: {e}")))?;
        self.snapshot = Some(Writing { done, thread });
        Ok(())
    }

    fn snapshot_written(&mut self, written: Result<Index, String>) -> Result<(), End> {
        if let Some(writing) = self.snapshot.take() {
            // It has sent its last word; the join only waits for its stack to go.
            let _ = writing.thread.join();
        }
        let index = written.map_err(End::Failed)?;
        self.input(Input::SnapshotWritten { index })
    }
}

/// Lets all other threads go before this one, which writes what nobody waits for.
fn give_way() {
    // On Linux the number is the thread's own. A system that refuses it only serves a little slower meanwhile.
    let _ = setpriority_process(None, 10);
}

/// What the replica is told of a write, if it waits for it. One that nobody waits for must not fail.
fn answer(done: Done) -> Result<Option<Input>, End> {
    match (done.ticket, done.result) {
        (Some(ticket), Ok(())) => Ok(Some(Input::Persisted { ticket })),
        (Some(ticket), Err(error)) => Ok(Some(Input::AppendFailed { ticket, error })),
        (None, Ok(())) => Ok(None),
        (None, Err(error)) => Err(End::Failed(error.to_string())),
    }
}

#[cfg(test)]
mod group_tests;
#[cfg(test)]
mod tests;
