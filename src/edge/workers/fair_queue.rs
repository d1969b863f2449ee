//! The fair queue of jobs for the handler threads. Client addresses are served round-robin, and so are the connections
//! of each address, so a busy client delays only itself. No address may occupy all threads, because a running job
//! cannot be preempted.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Condvar, Mutex, PoisonError};

use crate::api::cost::SMALL_BODY_BYTES;
use crate::edge::sys::panics::lock;
use crate::server::io::{Job, Work};

/// Maximum bytes of large requests in the queue. A job stays queued even if its caller has gone, so the limits on
/// connections do not bound them.
const QUEUED_BYTES_MAX: usize = 512 * 1024 * 1024;

/// One queue per key, served round-robin.
struct RoundRobin<K, L> {
    queues: BTreeMap<K, L>,
    /// Keys whose queue is not empty, the next one first.
    turns: VecDeque<K>,
}

impl<K, L> Default for RoundRobin<K, L> {
    fn default() -> RoundRobin<K, L> {
        RoundRobin { queues: BTreeMap::new(), turns: VecDeque::new() }
    }
}

impl<K: Ord + Copy, L: Default> RoundRobin<K, L> {
    /// Returns the queue of `key`, creating it if necessary. The caller must add an item.
    fn queue(&mut self, key: K) -> &mut L {
        self.queues.entry(key).or_insert_with(|| {
            self.turns.push_back(key);
            L::default()
        })
    }

    /// Takes from the next queue whose key `may` accepts. `take` returns the item and whether the queue has more.
    fn next<T>(&mut self, may: impl Fn(&K) -> bool, take: impl FnOnce(&mut L) -> (Option<T>, bool)) -> Option<T> {
        let at = self.turns.iter().position(may)?;
        let key = self.turns.remove(at)?;
        let (taken, is_left) = take(self.queues.get_mut(&key)?);
        if is_left {
            self.turns.push_back(key);
        } else {
            self.queues.remove(&key);
        }
        taken
    }
}

/// The jobs of one address, by the ports of its connections.
#[derive(Default)]
struct AddressQueue {
    by_port: RoundRobin<u16, VecDeque<Job>>,
    count: usize,
    bytes: usize,
}

impl AddressQueue {
    fn pop(&mut self) -> Option<Job> {
        let job = self.by_port.next(|_| true, |queue| (queue.pop_front(), !queue.is_empty()))?;
        self.count -= 1;
        self.bytes -= large_bytes(&job);
        Some(job)
    }
}

#[derive(Default)]
struct Waiting {
    by_address: RoundRobin<IpAddr, AddressQueue>,
    count: usize,
    bytes: usize,
    /// Jobs that were taken and are not done, by address.
    running: BTreeMap<IpAddr, usize>,
    closed: bool,
}

/// A bounded queue between the loop and the threads.
pub(in crate::edge) struct FairQueue {
    waiting: Mutex<Waiting>,
    filled: Condvar,
    most: usize,
    /// Jobs of one address that run at once.
    at_once: usize,
}

impl std::fmt::Debug for FairQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Turns").field("waiting", &self.len()).finish_non_exhaustive()
    }
}

impl FairQueue {
    /// Creates a queue that holds `most` jobs and lets `at_once` jobs of one address run concurrently.
    pub(in crate::edge) fn new(most: usize, at_once: usize) -> FairQueue {
        FairQueue { waiting: Mutex::default(), filled: Condvar::new(), most, at_once }
    }

    /// Queues a job, or returns it if there is no space. An address may hold only as many slots and bytes as remain
    /// free, so that no address can take them all.
    pub(in crate::edge) fn push(&self, job: Job) -> Result<(), Job> {
        let (address, port) = (address_of(&job), job.caller.peer.port());
        let mut waiting = lock(&self.waiting);
        let (own, own_bytes) =
            waiting.by_address.queues.get(&address).map_or((0, 0), |queue| (queue.count, queue.bytes));
        let bytes = large_bytes(&job);
        let most_bytes = QUEUED_BYTES_MAX.min((job.ctx.memory_bytes / 8).max(2 * bytes));
        let lacks_bytes = bytes > 0 && own_bytes + bytes > most_bytes.saturating_sub(waiting.bytes);
        if waiting.closed || own >= self.most.saturating_sub(waiting.count) || lacks_bytes {
            return Err(job);
        }
        let queue = waiting.by_address.queue(address);
        queue.count += 1;
        queue.bytes += bytes;
        queue.by_port.queue(port).push_back(job);
        waiting.count += 1;
        waiting.bytes += bytes;
        drop(waiting);
        self.filled.notify_one();
        Ok(())
    }

    /// Blocks until a job is available, or returns `None` once the queue is closed. Call [`FairQueue::done`] after the job.
    pub(in crate::edge) fn pop(&self) -> Option<Job> {
        let mut waiting = lock(&self.waiting);
        loop {
            if waiting.closed {
                return None;
            }
            let Waiting { by_address, running, .. } = &mut *waiting;
            let may = |address: &IpAddr| running.get(address).is_none_or(|count| *count < self.at_once);
            if let Some(job) = by_address.next(may, |queue| (queue.pop(), queue.count > 0)) {
                *running.entry(address_of(&job)).or_default() += 1;
                waiting.count -= 1;
                waiting.bytes -= large_bytes(&job);
                return Some(job);
            }
            waiting = self.filled.wait(waiting).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Records that a job of `address` has finished.
    pub(in crate::edge) fn done(&self, address: IpAddr) {
        let mut waiting = lock(&self.waiting);
        if let Some(count) = waiting.running.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                waiting.running.remove(&address);
            }
        }
        let others = waiting.count > 0;
        drop(waiting);
        if others {
            self.filled.notify_one();
        }
    }

    /// Returns the number of queued jobs.
    pub(in crate::edge) fn len(&self) -> usize {
        lock(&self.waiting).count
    }

    pub(in crate::edge) fn is_closed(&self) -> bool {
        lock(&self.waiting).closed
    }

    /// Drops all queued jobs and wakes all waiting threads.
    pub(in crate::edge) fn close(&self) {
        let mut waiting = lock(&self.waiting);
        *waiting = Waiting { closed: true, ..Waiting::default() };
        drop(waiting);
        self.filled.notify_all();
    }
}

/// Returns the size of a job's request, or 0 if it is small. The number of slots bounds the small ones.
fn large_bytes(job: &Job) -> usize {
    let bytes = match &job.work {
        Work::Call { body, .. } | Work::Streaming { body, .. } => body.len(),
        Work::Filter { json, .. } => json.len(),
        Work::Parse(request) => request.bytes(),
        Work::Finish(write) => write.bytes(),
        Work::Show { .. } | Work::Reseal { .. } | Work::Digest { .. } | Work::Compress(_) | Work::Restore { .. } => 0,
    };
    if bytes > SMALL_BODY_BYTES { bytes } else { 0 }
}

/// Returns the address of the client that sent a job.
pub(in crate::edge) fn address_of(job: &Job) -> IpAddr {
    job.caller.peer.ip().to_canonical()
}
