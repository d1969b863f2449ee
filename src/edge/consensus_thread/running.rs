//! Who runs the consensus thread's steps: the thread itself, or its deputy while it is stuck in a write of its own.
//!
//! The thread holds the lock at all times but during such a write. The deputy holds it until the end of that write is
//! noted, so ticks and heartbeats go on whatever the disk does (R8.4).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, Scope};

use super::{ConsensusThread, End};
use crate::consensus::Notice;
use crate::edge::deputy::Deputy;
use crate::edge::log_store::panic_text;

/// Runs until the stop, or until it cannot go on.
pub(super) fn run(consensus: ConsensusThread) {
    let shared = Mutex::new(consensus);
    if thread::scope(|scope| take_steps(scope, &shared)).is_none() {
        // The log is not closed in order: that would sync what already failed, or wait for it. The process ends now.
        std::mem::forget(shared);
    }
}

/// `None` after a failure.
fn take_steps<'s>(scope: &'s Scope<'s, '_>, shared: &'s Mutex<ConsensusThread>) -> Option<()> {
    let (mut consensus, mut deputy) = (lock(shared), None);
    consensus.attempt(ConsensusThread::follow_outputs)?;
    loop {
        while let Some(write) = consensus.disk.take_own_write() {
            if deputy.is_none() {
                let started = Deputy::start(scope, || take_over(shared));
                let started = started.map_err(|e| End::Failed(format!("starting the deputy thread: {e}")));
                deputy = Some(consensus.attempt(|_| started)?);
            }
            drop(consensus);
            deputy.iter().for_each(Deputy::on_call);
            write.perform();
            consensus = lock(shared);
            consensus.attempt(ConsensusThread::take_stored)?;
        }
        if consensus.has_stopped() {
            return consensus.attempt(ConsensusThread::finish);
        }
        consensus.attempt(ConsensusThread::step)?;
    }
}

fn take_over(shared: &Mutex<ConsensusThread>) {
    let Ok(mut consensus) = shared.try_lock() else { return };
    while consensus.disk.is_in_own_write() && consensus.attempt(ConsensusThread::step).is_some() {}
}

fn lock(shared: &Mutex<ConsensusThread>) -> MutexGuard<'_, ConsensusThread> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ConsensusThread {
    /// Does something, unless anything failed before. The server is told of the first failure.
    fn attempt<T>(&mut self, work: impl FnOnce(&mut ConsensusThread) -> Result<T, End>) -> Option<T> {
        if self.failed {
            return None;
        }
        let why = match catch_unwind(AssertUnwindSafe(|| work(self))) {
            Ok(Ok(done)) => return Some(done),
            Ok(Err(End::Told)) => None,
            Ok(Err(End::Failed(why))) => Some(why),
            Err(panic) => Some(format!("the consensus thread panicked: {}", panic_text(&*panic))),
        };
        self.failed = true;
        if let Some(why) = why {
            let _ = self.notices.send(vec![Notice::Fatal(why)]);
            (self.wake)();
        }
        None
    }
}
