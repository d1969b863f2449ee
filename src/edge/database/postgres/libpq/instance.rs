//! State that all connections of this process to one running database server share.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::Builder;
use std::time::Duration;

/// Maximum number of unanswered cancel requests to one server. Each occupies a thread.
const CANCELS_MAX: usize = 4;
/// Time for which a connection stays open for its cancel request. A pooler ignores requests for closed connections.
const CANCEL_WAIT: Duration = Duration::from_millis(100);

/// A database server between one start and its end.
#[derive(Debug, Default)]
pub(in crate::edge) struct Instance {
    is_replaced: AtomicBool,
    is_suspect: AtomicBool,
    cancels: AtomicUsize,
}

impl Instance {
    /// Ends all connections to this server, including those that wait for an answer, because another is the primary.
    pub(in crate::edge) fn replace(&self) {
        self.is_replaced.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }

    /// Records whether the server has left a request unanswered since the last successful connection.
    pub(in crate::edge) fn set_suspect(&self, is_suspect: bool) {
        self.is_suspect.store(is_suspect, Ordering::Relaxed);
    }

    /// Whether other hosts should be tried before this one.
    pub(in crate::edge) fn is_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Relaxed)
    }

    /// Runs `request` on its own thread, because before libpq 17 a cancel request blocks until the server answers. The
    /// request is dropped if too many are unanswered.
    pub(super) fn cancel(self: &Arc<Instance>, request: impl FnOnce() + Send + 'static) {
        let reserve = |count| (count < CANCELS_MAX).then_some(count + 1);
        if self.cancels.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve).is_err() {
            return;
        }
        let (instance, (running, ended)) = (Arc::clone(self), mpsc::channel::<()>());
        let spawned = Builder::new().name("db-cancel".to_owned()).spawn(move || {
            request();
            instance.cancels.fetch_sub(1, Ordering::Relaxed);
            drop(running);
        });
        if spawned.is_err() {
            self.cancels.fetch_sub(1, Ordering::Relaxed);
        }
        let _ = ended.recv_timeout(CANCEL_WAIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_server_occupies_a_limited_number_of_threads() {
        let instance = Arc::new(Instance::default());
        let (_silent, answer) = crossbeam_channel::bounded::<()>(0);
        for _ in 0..CANCELS_MAX + 2 {
            let answer = answer.clone();
            instance.cancel(move || while answer.recv().is_ok() {});
        }
        assert_eq!(Arc::strong_count(&instance), 1 + CANCELS_MAX);
    }
}
