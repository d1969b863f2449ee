//! Limits the memory of the large jobs that run at once to their share of `limits.memory`, or to that of one job.
//!
//! A job waits only for running jobs, which wait only for the event loop to take their replies. Jobs begin in the order
//! in which they were taken.

use std::sync::{Condvar, Mutex, PoisonError};

use crate::api::cost::{filter_bytes, listed_bytes, patterns_bytes};
use crate::api::outcome::ReplyResult;
use crate::api::portions;
use crate::edge::sys::panics::lock;
use crate::server::io::{Job, Work};
use crate::state::State;

/// Size up to which a job is never large, in bytes.
const FREE_BYTES: usize = 1024 * 1024;
/// Memory for decoding a request and for building a reply, as multiples of their size.
const REQUEST_COPIES: usize = 6;
const REPLY_COPIES: usize = 3;

#[derive(Default)]
struct Running {
    bytes: usize,
    /// Number of jobs that have arrived, and of those that have begun.
    arrived: u64,
    begun: u64,
}

/// The memory of the running jobs.
#[derive(Default)]
pub(super) struct WorkingMemory {
    running: Mutex<Running>,
    changed: Condvar,
}

/// Returns the most memory that a job may take.
pub(super) fn estimate(job: &Job, state: &State) -> usize {
    match &job.work {
        Work::Call { method, body, .. } => {
            let listed = listed_bytes(method, body, state);
            let copies = usize::try_from(listed * REPLY_COPIES as u64).unwrap_or(usize::MAX);
            copies.max(body.len() * REQUEST_COPIES).saturating_add(filter_bytes(body))
        }
        Work::Filter { json, filter } => json.len() * REQUEST_COPIES + patterns_bytes(filter),
        Work::Streaming { body, .. } => body.len() * REQUEST_COPIES,
        Work::Parse(request) => request.bytes() * REQUEST_COPIES,
        Work::Show { result: ReplyResult::Body(body), .. } => body.len() * REPLY_COPIES,
        _ => 0,
    }
}

/// Whether a job must be counted. Other jobs fit into their own share, even on all `threads` at once.
pub(super) fn is_large(job: &Job, state: &State, threads: usize) -> bool {
    estimate(job, state) > FREE_BYTES.max(portions::SMALL_JOBS.of(job.ctx.memory_bytes, job.ctx.taken_bytes) / threads)
}

impl WorkingMemory {
    /// Runs `work`, which must not panic, once there is room for `bytes`.
    pub(super) fn run<T>(&self, bytes: usize, most_bytes: usize, work: impl FnOnce() -> T) -> T {
        let mut running = lock(&self.running);
        let place = running.arrived;
        running.arrived += 1;
        while running.begun != place || (running.bytes > 0 && running.bytes.saturating_add(bytes) > most_bytes) {
            running = self.changed.wait(running).unwrap_or_else(PoisonError::into_inner);
        }
        running.begun += 1;
        running.bytes += bytes;
        self.wake(&running);
        drop(running);
        let result = work();
        let mut running = lock(&self.running);
        running.bytes -= bytes;
        self.wake(&running);
        result
    }

    fn wake(&self, running: &Running) {
        if running.arrived > running.begun {
            self.changed.notify_all();
        }
    }
}
