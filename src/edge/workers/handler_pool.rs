//! The handler threads and their bounded queue. Expensive requests run here, against the state that is current when
//! they start.
//!
//! A handler never blocks; it returns what it needs to wait for. Clients are served round-robin (`fair_queue.rs`). A job is
//! rejected at once if the queue is full.
//!
//! Jobs that may have to wait for memory have their own queue and threads, so that no other job waits behind them.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, RecvTimeoutError};

use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::api::portions;
use crate::edge::sys::{address_space, allocator};
use crate::server::calls::run::run_job;
use crate::server::io::{Job, JobOutcome};
use crate::state::State;

use super::fair_queue::{FairQueue, address_of};
use super::inbox::{InboxMessage, InboxSender};
use super::working_memory::{WorkingMemory, estimate, is_large};

/// Maximum number of queued jobs of one client, which is half the total capacity. A further job gets
/// [`JobOutcome::Overloaded`].
pub(crate) const QUEUED_JOBS_MAX: usize = 4096;
/// Most large jobs of one client that run at once.
const LARGE_AT_ONCE_MAX: usize = 4;
/// Time allowed at shutdown for running handlers to finish.
const STOP_WAIT_MAX: Duration = Duration::from_secs(2);
/// Size of the largest reply that a thread leaves in the inbox without waiting for the event loop, in bytes.
const UNAWAITED_REPLY_BYTES_MAX: usize = 256 * 1024;
/// Interval at which a thread that waits for the event loop checks whether the pool has been stopped.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Threads that run jobs.
#[derive(Debug)]
pub(crate) struct HandlerPool {
    queue: Arc<FairQueue>,
    /// Number of the threads that serve `queue`.
    ordinary_threads: usize,
    large_queue: Arc<FairQueue>,
    current_state: Arc<ArcSwap<State>>,
    threads: Vec<JoinHandle<()>>,
    /// Channel that carries no messages and disconnects when the last thread has ended.
    all_ended: Receiver<()>,
}

/// Returns how many jobs of one client may run at once, given `rpc.handler_threads`. 0 means one per core. A limit on
/// the address space may allow fewer.
pub(crate) fn thread_count(setting: usize) -> usize {
    let wanted = match setting {
        0 => thread::available_parallelism().map_or(1, std::num::NonZero::get),
        count => count,
    };
    wanted.min(address_space::handler_threads_max())
}

impl HandlerPool {
    /// Starts `threads` threads that any one client may occupy, plus one for the other clients. The queue holds
    /// `queued_max` jobs of one client and twice as many in total. Large jobs get a second queue and a few more threads.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(crate) fn start(
        threads: usize,
        queued_max: usize,
        current_state: &Arc<ArcSwap<State>>,
        inbox: &InboxSender,
    ) -> io::Result<HandlerPool> {
        let queue = Arc::new(FairQueue::new(2 * queued_max, threads));
        let (ended, all_ended) = crossbeam_channel::bounded::<()>(0);
        let (ordinary_threads, large_at_once) = (threads + 1, threads.min(LARGE_AT_ONCE_MAX));
        let large_queue = Arc::new(FairQueue::new(2 * queued_max, large_at_once));
        let mut pool = HandlerPool {
            queue,
            ordinary_threads,
            large_queue,
            current_state: Arc::clone(current_state),
            threads: Vec::new(),
            all_ended,
        };
        let memory = Arc::new(WorkingMemory::default());
        for number in 0..=ordinary_threads + large_at_once {
            let memory = (number >= ordinary_threads).then(|| Arc::clone(&memory));
            let jobs = Arc::clone(if memory.is_some() { &pool.large_queue } else { &pool.queue });
            let (current_state, inbox, ended) = (Arc::clone(current_state), inbox.clone(), ended.clone());
            let thread = thread::Builder::new().name(format!("handler-{number}")).spawn(move || {
                work(&jobs, memory.as_deref(), &current_state, &inbox);
                drop(ended);
            })?;
            pool.threads.push(thread);
        }
        Ok(pool)
    }

    /// Queues a job, whose outcome then arrives in the inbox. If the queue is full, returns the job and its outcome
    /// instead.
    pub(crate) fn run(&self, job: Job) -> Option<(Job, JobOutcome)> {
        let may_wait = is_large(&job, &self.current_state.load(), self.ordinary_threads);
        let queue = if may_wait { &self.large_queue } else { &self.queue };
        queue.push(job).err().map(|job| (job, JobOutcome::Overloaded))
    }

    /// Returns the number of queued jobs.
    pub(crate) fn queued(&self) -> usize {
        self.queue.len() + self.large_queue.len()
    }

    /// Drops queued jobs and waits up to two seconds for running ones. Returns `false` if a handler is still running
    /// then; its thread ends with the process.
    pub(crate) fn stop(self) -> bool {
        self.queue.close();
        self.large_queue.close();
        if self.all_ended.recv_timeout(STOP_WAIT_MAX) == Err(RecvTimeoutError::Timeout) {
            return false;
        }
        self.threads.into_iter().all(|thread| thread.join().is_ok())
    }
}

fn work(jobs: &FairQueue, memory: Option<&WorkingMemory>, current_state: &ArcSwap<State>, inbox: &InboxSender) {
    while let Some(job) = jobs.pop() {
        let is_delivered = match memory {
            Some(memory) => {
                let bytes = estimate(&job, &current_state.load());
                let most_bytes = portions::LARGE_JOBS.of(job.ctx.memory_bytes, job.ctx.taken_bytes);
                memory.run(bytes, most_bytes, || run_and_deliver(job, jobs, current_state, inbox))
            }
            None => run_and_deliver(job, jobs, current_state, inbox),
        };
        if !is_delivered {
            return;
        }
    }
}

/// Runs a job and sends its outcome to the event loop. Returns `false` if the loop has ended.
///
/// The loop's budget counts a reply only once the loop has it. Until then a large reply counts as its job's working
/// memory, so the job does not end before that.
fn run_and_deliver(job: Job, jobs: &FairQueue, current_state: &ArcSwap<State>, inbox: &InboxSender) -> bool {
    let outcome = run_job(&job, &current_state.load());
    let (id, address) = (job.id, address_of(&job));
    drop(job);
    if matches!(outcome, JobOutcome::Unpacked(_)) {
        // The restore goes on to copy the state, which must take the place of the archive.
        allocator::trim_now();
    }
    let is_large = reply_bytes(&outcome) > UNAWAITED_REPLY_BYTES_MAX;
    let is_delivered =
        inbox.tell(InboxMessage::Ran { job: id, outcome: Box::new(outcome) }) && (!is_large || await_loop(jobs, inbox));
    // Only now, or one client's replies could occupy every thread.
    jobs.done(address);
    is_delivered
}

fn reply_bytes(outcome: &JobOutcome) -> usize {
    match outcome {
        JobOutcome::Call(Outcome::Reply(Reply { result: ReplyResult::Body(body), .. })) => body.len(),
        JobOutcome::Shown(response) => response.body.len(),
        _ => 0,
    }
}

/// Waits until the event loop has handled this thread's messages. Returns `false` if the loop has ended.
fn await_loop(jobs: &FairQueue, inbox: &InboxSender) -> bool {
    let (receipt, dropped) = crossbeam_channel::bounded(0);
    if !inbox.tell(InboxMessage::Receipt(receipt)) {
        return false;
    }
    // A loop that ends leaves its unread messages in the channel.
    while dropped.recv_timeout(STOP_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if jobs.is_closed() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    use crate::api::tests::World;
    use crate::api::{Access, Caller, Ctx, Method, Request, Weight};
    use crate::base::id::CallId;
    use crate::edge::workers::inbox::LoopWaker;
    use crate::server::io::Work;

    fn job(id: u64, method: &'static Method) -> Job {
        job_of("127.0.0.1:1", id, method)
    }

    fn job_of(peer: &str, id: u64, method: &'static Method) -> Job {
        let caller = Caller::at(peer.parse().unwrap());
        let work = Work::Call { method, body: Arc::from([]), base: 0, last_run: false };
        Job { id: CallId(id), work, caller: Arc::new(caller), ctx: Arc::new(World::new().ctx) }
    }

    const fn method(name: &'static str, run: fn(&Request<'_>, &State, &Ctx) -> Outcome) -> Method {
        Method { name, access: Access::Local, weight: Weight::Heavy, heartbeat: false, run }
    }

    /// A handler is held up while this is locked.
    static GATE: Mutex<()> = Mutex::new(());
    static WAITS: Method = method("Test.Waits", |request, _, _| {
        drop(GATE.lock());
        Outcome::Reply(Reply::of(ReplyResult::Error(request.method.to_owned())))
    });
    static PANICS: Method = method("Test.Panics", |_, _, _| panic!("a fault of ours"));

    fn answer() -> JobOutcome {
        let result = ReplyResult::Error("Test.Waits".to_owned());
        JobOutcome::Call(Outcome::Reply(Reply::of(result)))
    }

    #[test]
    fn clients_are_scheduled_fairly_and_none_fills_the_queue() {
        let turns = FairQueue::new(100, 100);
        let (busy, other, third) = ("10.0.0.1:1", "10.0.0.1:2", "10.0.0.2:1");
        let pushed = (0..100).filter(|id| turns.push(job_of(busy, *id, &WAITS)).is_ok()).count();
        assert_eq!(pushed, 50);
        for (peer, id) in [(third, 200), (third, 201), (third, 202)] {
            assert!(turns.push(job_of(peer, id, &WAITS)).is_ok());
        }
        assert_eq!(turns.push(job_of(other, 300, &WAITS)).unwrap_err().id, CallId(300));
        let next = || turns.pop().unwrap().id.0;
        let first: Vec<u64> = (0..5).map(|_| next()).collect();
        assert_eq!(first, [0, 200, 1, 201, 2]);
        // Connections of one address take turns too.
        assert!(turns.push(job_of(other, 300, &WAITS)).is_ok());
        let rest: Vec<u64> = (0..4).map(|_| next()).collect();
        assert_eq!(rest, [202, 3, 300, 4]);
        assert_eq!(turns.len(), 45);
        turns.close();
        assert!(turns.pop().is_none() && turns.push(job_of(busy, 1, &WAITS)).is_err());
    }

    #[test]
    fn large_requests_are_limited_in_bytes_and_small_ones_pass_them() {
        let turns = FairQueue::new(1000, 1000);
        let body: Arc<[u8]> = vec![0; 16 << 20].into();
        let large = |peer| {
            let work = Work::Call { method: &WAITS, body: Arc::clone(&body), base: 0, last_run: false };
            turns.push(Job { work, ..job_of(peer, 1, &WAITS) }).is_ok()
        };
        let (busy, other) = ("10.0.0.1:1", "10.0.0.2:1");
        for _ in 0..2 {
            assert_eq!((0..100).filter(|_| large(busy)).count(), 16);
            assert!(turns.push(job_of(busy, 2, &WAITS)).is_ok());
            assert_eq!((0..100).filter(|_| large(other)).count(), 8);
            (0..turns.len()).for_each(|_| drop(turns.pop()));
        }
    }

    #[test]
    fn no_client_occupies_all_handler_threads() {
        let turns = FairQueue::new(100, 2);
        let (busy, other) = ("10.0.0.1:1", "10.0.0.2:1");
        for (peer, id) in [(busy, 1), (busy, 2), (busy, 3), (busy, 4), (other, 5)] {
            assert!(turns.push(job_of(peer, id, &WAITS)).is_ok());
        }
        let next = || turns.pop().unwrap().id.0;
        // The other's comes second by turn; then the busy one's second, and no third while two run.
        assert_eq!([next(), next(), next()], [1, 5, 2]);
        assert!(turns.push(job_of(other, 6, &WAITS)).is_ok());
        assert_eq!(next(), 6);
        turns.done(busy.parse::<std::net::SocketAddr>().unwrap().ip());
        assert_eq!(next(), 3);
        assert_eq!(turns.len(), 1);
    }

    // R6.7, R6.9
    #[test]
    fn full_queue_refuses_at_once_and_a_panic_fails_only_its_job() {
        let poll = mio::Poll::new().unwrap();
        let waker = Arc::new(LoopWaker::new(poll.registry(), mio::Token(0)).unwrap());
        let (inbox, messages) = InboxSender::new(waker);
        let current_state = Arc::new(ArcSwap::from_pointee(State::default()));
        let pool = HandlerPool::start(2, 3, &current_state, &inbox).unwrap();
        let gate = GATE.lock().unwrap();
        // Two run, three wait; which of the first two a thread takes when is the system's choice, so all are offered
        // until one comes back.
        let mut taken = 0;
        let refused = loop {
            match pool.run(job(taken, &WAITS)) {
                None => taken += 1,
                Some((job, outcome)) => {
                    assert_eq!(outcome, JobOutcome::Overloaded);
                    break job.id;
                }
            }
        };
        assert!((3..=5).contains(&taken) && refused == CallId(taken));
        assert!(messages.is_empty());
        drop(gate);
        let receive = |messages: &Receiver<InboxMessage>| match messages.recv_timeout(Duration::from_secs(60)).unwrap()
        {
            InboxMessage::Ran { job, outcome } => (job.0, *outcome),
            other => panic!("{other:?}"),
        };
        let mut done: Vec<u64> = (0..taken)
            .map(|_| {
                let (job, outcome) = receive(&messages);
                assert_eq!(outcome, answer());
                job
            })
            .collect();
        done.sort_unstable();
        assert_eq!(done, (0..taken).collect::<Vec<_>>());
        assert!(pool.run(job(100, &PANICS)).is_none());
        assert_eq!(receive(&messages), (100, JobOutcome::Panicked("a fault of ours".to_owned())));
        assert!(pool.run(job(101, &WAITS)).is_none());
        assert_eq!(receive(&messages), (101, answer()));
        assert!(pool.stop());
    }

    #[test]
    fn large_replies_do_not_pile_up_while_the_loop_is_behind() {
        static LIST: Method = method("Test.List", |_, _, _| {
            Outcome::Reply(Reply::of(ReplyResult::Body(vec![0; UNAWAITED_REPLY_BYTES_MAX + 1].into())))
        });
        let poll = mio::Poll::new().unwrap();
        let (inbox, messages) = InboxSender::new(Arc::new(LoopWaker::new(poll.registry(), mio::Token(0)).unwrap()));
        let pool = HandlerPool::start(1, 8, &Arc::new(ArcSwap::from_pointee(State::default())), &inbox).unwrap();
        (0..4).for_each(|id| assert!(pool.run(job(id, &LIST)).is_none()));
        let next = || messages.recv_timeout(Duration::from_secs(60)).unwrap();
        for id in 0..2 {
            assert!(matches!(next(), InboxMessage::Ran { job, .. } if job == CallId(id)));
            let receipt = next();
            assert!(matches!(receipt, InboxMessage::Receipt(_)), "another reply was built");
            // Another client is served meanwhile, and the first one's jobs stay in the queue.
            assert!(pool.run(job_of("10.0.0.2:1", 9, &PANICS)).is_none());
            assert!(matches!(next(), InboxMessage::Ran { job: CallId(9), .. }));
            assert_eq!(pool.queued() as u64, 3 - id);
        }
        assert!(matches!(next(), InboxMessage::Ran { job: CallId(2), .. }));
        assert!(pool.stop(), "a thread that waits for the loop ends with the pool");
    }

    #[test]
    fn a_small_job_passes_the_large_ones_of_its_client() {
        static HELD: Mutex<()> = Mutex::new(());
        static LARGE: Method = method("Test.Large", |_, _, _| {
            drop(HELD.lock());
            Outcome::Reply(Reply::of(ReplyResult::Error(String::new())))
        });
        let poll = mio::Poll::new().unwrap();
        let (inbox, messages) = InboxSender::new(Arc::new(LoopWaker::new(poll.registry(), mio::Token(0)).unwrap()));
        let pool = HandlerPool::start(1, 8, &Arc::new(ArcSwap::from_pointee(State::default())), &inbox).unwrap();
        let held = HELD.lock().unwrap();
        for id in 0..3 {
            let work = Work::Call { method: &LARGE, body: vec![0_u8; 1 << 20].into(), base: 0, last_run: false };
            let mut ctx = World::new().ctx;
            ctx.memory_bytes = 64 << 20;
            assert!(pool.run(Job { work, ctx: Arc::new(ctx), ..job(id, &LARGE) }).is_none());
        }
        assert!(pool.run(job(9, &WAITS)).is_none());
        let first = messages.recv_timeout(Duration::from_secs(60));
        assert!(matches!(first, Ok(InboxMessage::Ran { job: CallId(9), .. })));
        drop(held);
        assert!(pool.stop());
    }
}
