//! Runs the steps of the consensus thread, either on that thread or, while it is stuck in a log write, on the takeover
//! thread.
//!
//! The consensus thread holds the lock except during such a write. The takeover thread holds it until the completion of
//! that write has been handled, so ticks and heartbeats continue however slow the disk is (R8.4).

use std::sync::Mutex;
use std::thread::{self, Scope};

use super::{ConsensusThread, ExitReason};
use crate::consensus::Notice;
use crate::edge::consensus::takeover::TakeoverThread;
use crate::edge::sys::panics::{catch_panic, lock};

/// Runs until the thread is stopped or fails.
pub(super) fn run(consensus: ConsensusThread) {
    let shared = Mutex::new(consensus);
    if thread::scope(|scope| take_steps(scope, &shared)).is_none() {
        // The log is not closed in order: that would sync what already failed, or wait for it. The process ends now.
        std::mem::forget(shared);
    }
}

/// Runs steps until the thread is stopped. Returns `None` after a failure.
fn take_steps<'s>(scope: &'s Scope<'s, '_>, shared: &'s Mutex<ConsensusThread>) -> Option<()> {
    let (mut consensus, mut takeover) = (lock(shared), None);
    consensus.attempt(ConsensusThread::follow_outputs)?;
    loop {
        while let Some(write) = consensus.disk.take_own_write() {
            if takeover.is_none() {
                let started = TakeoverThread::start(scope, || take_over(shared));
                let started = started.map_err(|e| ExitReason::Failed(format!("starting the deputy thread: {e}")));
                takeover = Some(consensus.attempt(|_| started)?);
            }
            drop(consensus);
            takeover.iter().for_each(TakeoverThread::on_call);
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

impl ConsensusThread {
    /// Runs `work` unless an earlier step has failed. Reports the first failure to the server.
    fn attempt<T>(&mut self, work: impl FnOnce(&mut ConsensusThread) -> Result<T, ExitReason>) -> Option<T> {
        if self.failed {
            return None;
        }
        let why = match catch_panic(|| work(self)) {
            Ok(Ok(done)) => return Some(done),
            Ok(Err(ExitReason::Reported)) => None,
            Ok(Err(ExitReason::Failed(why))) => Some(why),
            Err(panic) => Some(format!("the consensus thread panicked: {panic}")),
        };
        self.failed = true;
        if let Some(why) = why {
            let _ = self.notices.send(vec![Notice::Fatal(why)]);
            (self.wake)();
        }
        None
    }
}
