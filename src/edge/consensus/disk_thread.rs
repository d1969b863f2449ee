//! Performs log writes in order, each on the thread that its [`Writer`] selects. Every write is one sync.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::base::id::Index;
use crate::consensus::raft::{self, HardState, Log, Persist};
use crate::consensus::{AppendError, SnapshotMeta};
use crate::edge::consensus::{Answer, SnapshotWriter};
use crate::edge::sys::panics::{catch_panic, lock};
use crate::edge::sys::receive::next_message;
use crate::state::State;

/// Maximum number of queued writes. The replica has one at a time, plus an occasional compaction.
const JOBS_MAX: usize = 64;

/// A write to the log.
pub(in crate::edge) enum Job {
    Persist(Persist),
    Compact(Index),
    Erase(Index),
    /// Reads entries, in order with the compactions, and sends them on this channel.
    Read(RangeInclusive<Index>, Sender<Answer>),
    /// Installs a leader's snapshot and restarts the log after it.
    Install(u64, SnapshotMeta, Arc<State>, HardState),
}

impl Job {
    fn ticket(&self) -> Option<u64> {
        match self {
            Job::Persist(persist) => Some(persist.ticket),
            Job::Install(ticket, ..) => Some(*ticket),
            Job::Compact(_) | Job::Erase(_) | Job::Read(..) => None,
        }
    }
}

/// The result of a write.
pub(in crate::edge) struct WriteResult {
    /// Ticket to acknowledge to the replica, if any.
    pub(in crate::edge) ticket: Option<u64>,
    pub(in crate::edge) result: Result<(), AppendError>,
}

impl WriteResult {
    fn is_broken(&self) -> bool {
        matches!(self.result, Err(AppendError::Broken(_)))
    }
}

/// The thread that performs a write. A write queued behind an unfinished one always goes to the log thread.
#[derive(Clone, Copy)]
pub(in crate::edge) enum Writer {
    /// The calling thread, synchronously. For a single server, which has nothing else to do meanwhile.
    AtOnce,
    /// The calling thread, through [`Disk::take_own_write`], so that the takeover thread can run its work meanwhile.
    Own,
    /// A dedicated thread, so that a leader with a slow disk keeps ticking (R8.4).
    LogThread,
}

/// The log and its pending writes.
pub(in crate::edge) struct Disk {
    store: Arc<Store>,
    done: Receiver<WriteResult>,
    thread: Option<LogThread>,
    own: Option<PendingOwnWrite>,
    /// Number of writes whose completion has not been handled yet.
    under_way: usize,
}

/// State shared by all writers.
struct Store {
    log: Mutex<Box<dyn Log + Send>>,
    write_snapshot: Arc<SnapshotWriter>,
    done: Sender<WriteResult>,
}

struct LogThread {
    jobs: Sender<Job>,
    thread: JoinHandle<()>,
}

/// A [`Writer::Own`] write whose completion has not been handled yet.
struct PendingOwnWrite {
    /// The write, or `None` once it has been taken.
    job: Option<Job>,
    /// Writes requested meanwhile. They are held back because on the log thread they could overtake this one.
    behind: Vec<Job>,
}

/// A write that can be made without the [`Disk`].
pub(in crate::edge) struct OwnWrite(Arc<Store>, Job);

impl OwnWrite {
    /// Performs the write. Its result arrives on [`Disk::done`].
    pub(in crate::edge) fn perform(self) {
        self.0.perform_and_report(self.1);
    }
}

impl Disk {
    pub(in crate::edge) fn new(log: Box<dyn Log + Send>, write_snapshot: Arc<SnapshotWriter>) -> Disk {
        let (sender, done) = bounded(JOBS_MAX * 2);
        let store = Arc::new(Store { log: Mutex::new(log), write_snapshot, done: sender });
        Disk { store, done, thread: None, own: None, under_way: 0 }
    }

    /// Performs or queues a write. Returns its result if it was performed synchronously; otherwise returns `None`, and
    /// the result arrives on [`Disk::done`].
    pub(in crate::edge) fn write(&mut self, job: Job, writer: Writer) -> Result<Option<WriteResult>, String> {
        match (writer, &mut self.own) {
            (_, Some(own)) => own.behind.push(job),
            (Writer::AtOnce, _) if self.under_way == 0 => return Ok(Some(self.store.perform(job))),
            (Writer::Own, _) if self.under_way == 0 => {
                self.own = Some(PendingOwnWrite { job: Some(job), behind: Vec::new() })
            }
            _ => self.hand_over(job)?,
        }
        self.under_way += 1;
        Ok(None)
    }

    /// Takes the write that the calling thread must perform itself, if any.
    pub(super) fn take_own_write(&mut self) -> Option<OwnWrite> {
        self.own.as_mut()?.job.take().map(|job| OwnWrite(Arc::clone(&self.store), job))
    }

    /// Whether such a write has been taken and its completion not yet handled.
    pub(super) fn is_in_own_write(&self) -> bool {
        self.own.as_ref().is_some_and(|own| own.job.is_none())
    }

    /// Returns the channel of write results, or `None` if no write is pending.
    pub(in crate::edge) fn done(&self) -> Option<&Receiver<WriteResult>> {
        (self.under_way > 0).then_some(&self.done)
    }

    /// Records the completion of the oldest write, and releases the writes held back behind it.
    pub(super) fn on_completed(&mut self, done: &WriteResult) -> Result<(), String> {
        self.under_way = self.under_way.saturating_sub(1);
        let Some(own) = self.own.take().filter(|_| !done.is_broken()) else { return Ok(()) };
        own.behind.into_iter().try_for_each(|job| self.hand_over(job))
    }

    /// Waits for the log thread to finish its writes.
    pub(in crate::edge) fn end(&mut self) -> Result<(), String> {
        let Some(LogThread { jobs, thread }) = self.thread.take() else { return Ok(()) };
        drop(jobs);
        let failed = self.done.iter().take(self.under_way).find_map(|done| done.result.err());
        let _ = thread.join();
        failed.map_or(Ok(()), |error| Err(error.to_string()))
    }

    fn hand_over(&mut self, job: Job) -> Result<(), String> {
        let thread = self.thread.take().map_or_else(|| self.start(), Ok)?;
        self.thread.insert(thread).jobs.send(job).map_err(|_| "the thread that writes the log has ended".to_owned())
    }

    fn start(&self) -> Result<LogThread, String> {
        let (jobs, inbox) = bounded(JOBS_MAX);
        let store = Arc::clone(&self.store);
        let work = move || while next_message(&inbox).is_some_and(|job| store.perform_and_report(job)) {};
        let thread = Builder::new().name("log".to_owned()).spawn(work);
        let thread = thread.map_err(|e| format!("starting the thread that writes the log: {e}"))?;
        Ok(LogThread { jobs, thread })
    }
}

impl Store {
    /// Performs a write and sends its result. Returns whether further writes may follow.
    fn perform_and_report(&self, job: Job) -> bool {
        let ticket = job.ticket();
        let done = catch_panic(|| self.perform(job))
            .unwrap_or_else(|panic| WriteResult { ticket, result: Err(AppendError::Broken(panic)) });
        let is_broken = done.is_broken();
        self.done.send(done).is_ok() && !is_broken
    }

    fn perform(&self, job: Job) -> WriteResult {
        let mut log = lock(&self.log);
        let ticket = job.ticket();
        let result = match job {
            Job::Persist(persist) => log.persist(&persist),
            Job::Compact(index) => log.compact(index).map_err(AppendError::Broken),
            Job::Erase(index) => log.erase(index).map(drop).map_err(AppendError::Broken),
            Job::Read(range, answer) => {
                let _ = answer.send(Ok(raft::Input::Read(log.read(range)).into()));
                Ok(())
            }
            Job::Install(_, meta, state, hard_state) => {
                // The snapshot first: a crash between finds it whole, and drops what the old log holds behind it.
                let written = (self.write_snapshot)(&meta, &state).and_then(|()| log.begin_anew(hard_state));
                written.map_err(AppendError::Broken)
            }
        };
        WriteResult { ticket, result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails each append, or none.
    struct FakeLog(bool);

    impl Log for FakeLog {
        fn persist(&mut self, _: &Persist) -> Result<(), AppendError> {
            if self.0 { Err(AppendError::Broken("no disk".to_owned())) } else { Ok(()) }
        }

        fn compact(&mut self, _: Index) -> Result<(), String> {
            Ok(())
        }

        fn begin_anew(&mut self, _: HardState) -> Result<(), String> {
            Ok(())
        }
    }

    #[test]
    fn disk_jobs_wait_for_an_inline_write_and_stop_if_it_fails() {
        for fails in [false, true] {
            let mut disk = Disk::new(Box::new(FakeLog(fails)), Arc::new(|_, _| Ok(())));
            disk.write(Job::Persist(Persist::default()), Writer::Own).unwrap();
            let write = disk.take_own_write().unwrap();
            for writer in [Writer::AtOnce, Writer::Own, Writer::LogThread] {
                assert!(disk.write(Job::Compact(Index(1)), writer).unwrap().is_none());
            }
            assert!(disk.is_in_own_write() && disk.thread.is_none());
            write.perform();
            let done = disk.done().unwrap().recv().unwrap();
            disk.on_completed(&done).unwrap();
            assert_eq!((disk.is_in_own_write(), disk.thread.is_none()), (false, fails));
            disk.end().unwrap();
        }
    }
}
