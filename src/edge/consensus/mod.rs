//! The consensus thread: owns the replica and its log, and performs the replica's outputs.
//!
//! `consensus::driver` decides the order of its inputs and the batches of proposals. The thread publishes the new state
//! before it reports what changed, sleeps without a timer when idle, and never touches a socket. The replica decides
//! what a failed append means. After any other disk error the thread stops: a failed sync is never repeated.

pub(crate) mod channel;
mod disk_thread;
pub(super) mod local_snapshots;
pub(crate) mod proposals;
mod running;
mod sync_pace;
mod takeover;

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, RecvError, Sender, after, bounded, never, select};
use rustix::process::setpriority_process;

use crate::base::time::Clock;
use crate::consensus::AppendError;
pub use crate::consensus::driver::intake::ConsensusCommand;
use crate::consensus::driver::intake::Intake;
use crate::consensus::lease::io as lease;
use crate::consensus::raft::{self, Log, Persist};
use crate::consensus::{Append, Input, Membership, Notice, Output, Replica, SlowEntry, SnapshotMeta};
use crate::edge::consensus::disk_thread::{Disk, Job, WriteResult, Writer};
use crate::edge::consensus::local_snapshots::{LocalSnapshots, LogWithSnapshots};
use crate::edge::consensus::sync_pace::SyncPace;
use crate::edge::storage::secret_markers;
use crate::edge::sys::allocator;
use crate::edge::sys::panics::catch_panic;
use crate::state::State;

/// Answers of other threads that may wait. The replica has one request of each kind at a time.
const BACKGROUND_MAX: usize = 4;
/// Time for which the thread of a slow entry keeps the replaced state, so that no other thread has to free it.
const REPLACED_STATE_KEPT: Duration = Duration::from_secs(2);

/// The input that answers a request, or the text of a panic.
type Answer = Result<Input, String>;

/// A function that writes and syncs a snapshot. Its error names the path.
pub(crate) type SnapshotWriter = dyn Fn(&SnapshotMeta, &State) -> Result<(), String> + Send + Sync;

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
    /// The snapshots on this server's disk. With them, a snapshot that does not fit is postponed instead of fatal.
    pub local: Option<LocalSnapshots>,
    /// The way to the database, for an engine that leads by a lease.
    pub lease: Option<LeaseChannel>,
    /// Bounded channel of commands. The sender handles a full channel.
    pub commands: Receiver<ConsensusCommand>,
    /// Bounded channel of all other inputs for the replica, in order. It is drained before `commands`. `never()` for a
    /// server that will never have peers.
    pub inputs: Receiver<Vec<Input>>,
    /// Cell in which the current state is published.
    pub state: Arc<ArcSwap<State>>,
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
    Builder::new().name("consensus".to_owned()).spawn(move || {
        let ConsensusParts {
            mut replica,
            log,
            write_snapshot,
            local,
            lease,
            commands,
            inputs,
            state,
            notices,
            wake,
            clock,
        } = parts;
        if local.as_ref().is_some_and(|local| secret_markers::exist(local.files.data_dir())) {
            replica.handle_input(clock.now(), clock.wall(), raft::Input::SecretsMarked.into());
        }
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
            current_state: state,
            notices,
            wake,
            clock,
            unsent_notices: Vec::new(),
            members: Membership::default(),
            snapshot: None,
            background: bounded(BACKGROUND_MAX),
            snapshot_syncs: 0,
            awaited: 0,
            intake: Intake::default(),
            pace: SyncPace::default(),
            emptied_inputs: false,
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
    current_state: Arc<ArcSwap<State>>,
    notices: Sender<Vec<Notice>>,
    wake: Box<dyn Fn() + Send>,
    clock: Box<dyn Clock + Send>,
    /// Notices not yet sent.
    unsent_notices: Vec<Notice>,
    /// The membership last reported. A single server writes its log on this thread.
    members: Membership,
    snapshot: Option<PendingSnapshot>,
    /// Channel of the answers of other threads, apart from writes.
    background: (Sender<Answer>, Receiver<Answer>),
    /// Number of snapshot syncs that the replica has been told of.
    snapshot_syncs: u64,
    /// Number of answers that `background` has yet to bring.
    awaited: usize,
    intake: Intake,
    pace: SyncPace,
    /// Whether the last step drained `inputs`.
    emptied_inputs: bool,
    failed: bool,
}

/// A snapshot that is being written.
struct PendingSnapshot {
    done: Receiver<Result<Input, String>>,
    thread: JoinHandle<()>,
}

impl ConsensusThread {
    /// Alternates between draining `inputs` and waiting for one event of any kind.
    fn step(&mut self) -> Result<(), ExitReason> {
        self.emptied_inputs = !self.emptied_inputs;
        if self.emptied_inputs {
            self.intake.on_inputs(self.inputs.try_iter());
            return self.drain_intake();
        }
        self.handle_next_event()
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
        self.intake.is_stopping() && self.replica.poll_timeout().is_none()
    }

    /// Waits for a snapshot in progress, answers the remaining commands and finishes pending log writes.
    fn finish(&mut self) -> Result<(), ExitReason> {
        if let Some(writing) = &self.snapshot {
            self.snapshot_written(writing.done.recv())?;
        }
        while let Ok(command) = self.commands.try_recv() {
            self.intake.on_command(command, []);
            self.drain_intake()?;
        }
        self.disk.end().map_err(ExitReason::Failed)
    }

    /// Sleeps until there is an event, and handles it. Without a deadline there is no timer.
    fn handle_next_event(&mut self) -> Result<(), ExitReason> {
        let (now, deadline) = (self.clock.now(), self.replica.poll_timeout());
        if deadline.is_some_and(|at| at <= now) {
            return self.timeout();
        }
        let gathers = self.intake.gathers_until(now);
        let timer = deadline.into_iter().chain(gathers).min().map_or_else(never, |at| after(at.since(now)));
        let (no_snapshot, no_store, no_lease) = (never(), never(), never());
        let replies = self.lease.as_ref().map_or(&no_lease, |lease| &lease.answers);
        let written = self.snapshot.as_ref().map_or(&no_snapshot, |writing| &writing.done);
        let background = if self.awaited > 0 { &self.background.1 } else { &no_snapshot };
        let stored = self.disk.done().unwrap_or(&no_store);
        // While stopping, a channel that nobody fills would wake the thread for ever.
        let quiet = never();
        let commands = if gathers.is_some() || (self.intake.is_stopping() && self.commands.is_empty()) {
            &quiet
        } else {
            &self.commands
        };
        let broken = |why: &str| WriteResult { ticket: None, result: Err(AppendError::Broken(why.to_owned())) };
        select! {
            recv(self.inputs) -> inputs => {
                let Ok(inputs) = inputs else {
                    self.inputs = never();
                    return Ok(());
                };
                self.take_inputs(inputs)
            }
            recv(commands) -> command => {
                self.intake.on_command(command.unwrap_or(ConsensusCommand::Stop), self.inputs.try_iter());
                self.drain_intake()
            }
            recv(stored) -> done => {
                let done = done.unwrap_or_else(|_| broken("the thread that writes the log has ended"));
                // The end of one write begins the next, which must know the newest reading of the disk.
                let answer = self.complete_write(done)?;
                self.take_inputs(answer.into_iter().collect())
            }
            recv(replies) -> reply => match reply {
                Ok(reply) => self.input(Input::Lease(reply)),
                Err(_) => self.stored(broken("the threads that speak with the database have ended")),
            },
            recv(written) -> written => self.snapshot_written(written),
            recv(background) -> answer => {
                self.awaited -= 1;
                self.input(answer.expect("this thread has a sender").map_err(ExitReason::Failed)?)
            }
            recv(timer) -> _ => {
                self.intake.on_timeout();
                self.timeout()
            }
        }
    }

    /// Passes `first` to the replica, together with the inputs that wait in their channel.
    fn take_inputs(&mut self, first: Vec<Input>) -> Result<(), ExitReason> {
        self.intake.on_inputs(std::iter::once(first).chain(self.inputs.try_iter()));
        self.drain_intake()
    }

    /// Passes the work that was taken from the channels to the replica.
    fn drain_intake(&mut self) -> Result<(), ExitReason> {
        while let Some(input) =
            self.intake.poll_input(|| self.clock.now(), self.commands.try_iter(), &mut self.unsent_notices)
        {
            self.input(input)?;
        }
        self.send_notices()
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
                Output::Publish { state, notices } => {
                    if let Some(state) = state {
                        self.current_state.store(state);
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
                Output::Raft(raft::Output::Read(range)) => {
                    let answer = self.await_answer();
                    self.write(Job::Read(range, answer))?;
                }
                Output::Apply(entry) => self.apply_in_background(entry)?,
                Output::Compact(index) => self.write(Job::Compact(index))?,
                Output::Raft(raft::Output::MarkSecrets(index)) => {
                    self.local.iter().for_each(|local| local.mark_secrets(index))
                }
                Output::Raft(raft::Output::EraseSecrets(index)) => self.write(Job::Erase(index))?,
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
            Job::Persist(persist) if !self.intake.is_stopping() => {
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
        self.complete_write(done)?.map_or(Ok(()), |answer| self.input(answer))
    }

    /// Records the end of a write, and returns the input that reports it to the replica.
    fn complete_write(&mut self, done: WriteResult) -> Result<Option<Input>, ExitReason> {
        self.disk.on_completed(&done).map_err(ExitReason::Failed)?;
        if done.ticket.is_some() {
            self.pace.on_end(self.clock.now());
        }
        answer(done)
    }

    fn send_notices(&mut self) -> Result<(), ExitReason> {
        if self.unsent_notices.is_empty() {
            return Ok(());
        }
        for notice in &self.unsent_notices {
            self.intake.on_notice(notice);
            if let Notice::Members(members) = notice {
                self.members = members.clone();
            }
        }
        let fatal = self.unsent_notices.iter().any(Notice::is_last);
        let delivered = self.notices.send(std::mem::take(&mut self.unsent_notices)).is_ok();
        (self.wake)();
        if fatal || !delivered { Err(ExitReason::Reported) } else { Ok(()) }
    }

    /// Returns the sender for one answer.
    fn await_answer(&mut self) -> Sender<Answer> {
        self.awaited += 1;
        self.background.0.clone()
    }

    fn apply_in_background(&mut self, entry: Box<SlowEntry>) -> Result<(), ExitReason> {
        let answer = self.await_answer();
        let job = move || {
            allocator::trim_now();
            let _ = answer.send(catch_panic(|| entry.apply()));
            std::thread::sleep(REPLACED_STATE_KEPT);
        };
        let thread = Builder::new().name("restore".to_owned()).spawn(job);
        thread.map(drop).map_err(|e| ExitReason::Failed(format!("starting the thread of a restore: {e}")))
    }

    fn write_snapshot(&mut self, meta: SnapshotMeta, state: Arc<State>) -> Result<(), ExitReason> {
        let (sender, done) = bounded(1);
        let (write, local) = (Arc::clone(&self.write_snapshot), self.local.clone());
        let job = move || {
            lower_priority();
            let written = catch_panic(|| match local {
                Some(local) => local.write(&meta, &state),
                None => write(&meta, &state).map(|()| Input::SnapshotWritten { index: meta.index }),
            });
            let _ = sender.send(written.flatten());
        };
        let thread = Builder::new().name("snapshot".to_owned()).spawn(job);
        let thread = thread.map_err(|e| ExitReason::Failed(format!("starting the snapshot writer: {e}")))?;
        self.snapshot = Some(PendingSnapshot { done, thread });
        Ok(())
    }

    fn snapshot_written(&mut self, written: Result<Result<Input, String>, RecvError>) -> Result<(), ExitReason> {
        let written = written.unwrap_or_else(|_| Err("the snapshot writer ended".to_owned()));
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
