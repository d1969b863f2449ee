//! The client's background thread, which keeps sessions alive and closes connections that were idle for too long.
//!
//! The thread starts with the first session and exits after the last.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crate::client::error::Error;
use crate::client::session::SessionCore;

/// Delay before a failed keep-alive is retried.
const RETRY: Duration = Duration::from_millis(250);

/// A handle to the keep-alive thread and its list of sessions.
#[derive(Debug, Default)]
pub(crate) struct KeepAliveThread {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    list: Mutex<List>,
    woken: Condvar,
}

#[derive(Debug, Default)]
struct List {
    sessions: Vec<Weak<SessionCore>>,
    runs: bool,
}

impl KeepAliveThread {
    /// Keeps a session alive for as long as it has handles.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub(crate) fn keep(&self, session: &Arc<SessionCore>) -> Result<(), Error> {
        let mut list = self.inner.list();
        list.sessions.push(Arc::downgrade(session));
        if !list.runs {
            let inner = Arc::clone(&self.inner);
            let thread = thread::Builder::new().name("holdfast-keeper".to_owned()).spawn(move || inner.run());
            thread.map_err(|error| Error::System(format!("no thread can be started: {error}")))?;
            list.runs = true;
        }
        drop(list);
        self.wake();
        Ok(())
    }

    /// Wakes the thread, so that it checks its sessions again.
    pub(crate) fn wake(&self) {
        // The thread holds the mutex from its check until it waits, so taking it here prevents a lost wakeup.
        drop(self.inner.list());
        self.inner.woken.notify_all();
    }

    #[cfg(test)]
    pub(crate) fn runs(&self) -> bool {
        self.inner.list().runs
    }
}

impl Inner {
    fn list(&self) -> MutexGuard<'_, List> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        let mut list = self.list();
        loop {
            list.sessions.retain(|session| session.strong_count() > 0);
            if list.sessions.is_empty() {
                list.runs = false;
                return;
            }
            let sessions = list.sessions.clone();
            drop(list);
            let next = keep_all(&sessions);
            list = self.list();
            if list.sessions.iter().all(|session| session.strong_count() > 0) && list.sessions.len() == sessions.len() {
                let wait = next.saturating_duration_since(Instant::now());
                list = self.woken.wait_timeout(list, wait).unwrap_or_else(PoisonError::into_inner).0;
            }
        }
    }
}

/// Renews the sessions that are due, and returns the time of the next renewal.
fn keep_all(sessions: &[Weak<SessionCore>]) -> Instant {
    let mut next = Instant::now() + Duration::from_secs(60);
    for session in sessions.iter().filter_map(Weak::upgrade) {
        if session.renewal_due() <= Instant::now() {
            session.keep_alive();
            session.sweep();
            next = next.min(session.renewal_due().max(Instant::now() + RETRY));
        } else {
            next = next.min(session.renewal_due());
        }
    }
    next
}
