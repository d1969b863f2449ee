//! Asks several servers within one time limit, so that a silent server delays the answer of another only briefly.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{thread, vec};

use crossbeam_channel::{Receiver, Sender};

/// Longest time for which a server is waited for before the next one is asked too.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A request to the server at an address, with its time limit.
type Ask<T> = Arc<dyn Fn(&str, Duration) -> T + Send + Sync>;

/// The results of a request to one address after another, in the order of their arrival.
///
/// The next address is asked once the caller wants another result, or after a pause. All are asked within the first
/// quarter of the time. Requests that are still under way when this is dropped end at the original deadline.
pub(super) struct Hedged<T> {
    unasked: vec::IntoIter<String>,
    ask: Ask<T>,
    deadline: Instant,
    pause: Duration,
    /// Number of requests whose results have not been returned.
    pending: usize,
    results: (Sender<T>, Receiver<T>),
}

impl<T: Send + 'static> Hedged<T> {
    pub(super) fn new(
        addresses: Vec<String>,
        limit: Duration,
        ask: impl Fn(&str, Duration) -> T + Send + Sync + 'static,
    ) -> Hedged<T> {
        let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
        Hedged {
            results: crossbeam_channel::bounded(addresses.len()),
            unasked: addresses.into_iter(),
            ask: Arc::new(ask),
            deadline: Instant::now() + limit,
            pause: (limit / 4 / count).min(PAUSE_MAX),
            pending: 0,
        }
    }

    /// Waits for no result beyond `deadline`.
    pub(super) fn end_by(&mut self, deadline: Instant) {
        self.deadline = self.deadline.min(deadline);
    }

    /// Whether every address has given its result.
    pub(super) fn is_complete(&self) -> bool {
        self.pending == 0 && self.unasked.len() == 0
    }
}

impl<T: Send + 'static> Iterator for Hedged<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        while !self.is_complete() {
            let left = self.deadline.checked_duration_since(Instant::now())?;
            if let Some(address) = self.unasked.next() {
                let (ask, sender, own) = (Arc::clone(&self.ask), self.results.0.clone(), address.clone());
                let in_background = move || _ = sender.send(ask(&own, left));
                // A request that has no other beside it needs no thread.
                if self.is_complete() || thread::Builder::new().name("request".to_owned()).spawn(in_background).is_err()
                {
                    return Some((self.ask)(&address, left));
                }
                self.pending += 1;
            }
            let wait = if self.unasked.len() == 0 { left } else { self.pause.min(left) };
            if let Ok(result) = self.results.1.recv_timeout(wait) {
                self.pending -= 1;
                return Some(result);
            }
        }
        None
    }
}
