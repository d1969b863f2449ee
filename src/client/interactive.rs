//! State that the clients of one command share, so that their waits add up to one time limit, and so that the
//! command can say precisely why it failed.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::client::Core;
use crate::client::bound::Process;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::msgpack::Msg;

/// Time that a call gets however long the command has waited, such as one that asks for the cause of a failure.
const LIMIT_MIN: Duration = Duration::from_secs(1);

/// The shared state of one command's clients.
pub(crate) struct Interactive {
    /// The encoded argument of `Status.Leader`, with which a client looks for a leader before it sends a write.
    pub(super) leader_query: Vec<u8>,
    /// The method and the encoded argument of the last request that may have been denied.
    denied: Mutex<Option<(String, Vec<u8>)>>,
    /// The time that the command has waited since a server last answered one of its calls.
    waited: Mutex<Duration>,
    /// The only process that calls may reach, if the command concerns one. Streams are not checked.
    pub(crate) bound_to: Option<Process>,
}

impl fmt::Debug for Interactive {
    /// Hides the request, which contains the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Interactive")
    }
}

impl Interactive {
    /// Creates the state for a command whose requests go to `region`.
    pub(crate) fn new(region: &str) -> Interactive {
        let query = QueryOptions { region: region.to_owned(), allow_stale: true, ..QueryOptions::default() };
        let (denied, waited) = Default::default();
        Interactive { leader_query: GenericRequest { query }.to_bytes(), denied, waited, bound_to: None }
    }

    /// Counts the time that the command has taken to find a server against the limit of its first call.
    pub(crate) fn after(self, waited: Duration) -> Interactive {
        Interactive { waited: Mutex::new(waited), ..self }
    }

    /// Records the end of a call, which has taken this time.
    pub(super) fn note_end(&self, took: Duration, is_answered: bool) {
        let mut waited = self.waited.lock().unwrap_or_else(PoisonError::into_inner);
        *waited = if is_answered { Duration::ZERO } else { waited.saturating_add(took) };
    }

    /// Lets calls reach only this process.
    pub(crate) fn bound_to(self, process: Process) -> Interactive {
        Interactive { bound_to: Some(process), ..self }
    }

    /// Records a call that was denied, or the start of a stream, whose denial arrives later as a message.
    pub(super) fn record(&self, method: &str, argument: &[u8]) {
        *self.denied.lock().unwrap_or_else(PoisonError::into_inner) = Some((method.to_owned(), argument.to_vec()));
    }

    /// Returns the method and the encoded argument that were recorded last.
    pub(crate) fn denied(&self) -> Option<(String, Vec<u8>)> {
        self.denied.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Core {
    /// Returns the deadline of a call after the command's earlier waits. A call that may take longer than the limit in
    /// the settings, such as a wait for a lock, keeps its own.
    pub(super) fn shortened(&self, deadline: Instant) -> Instant {
        let (now, timeout) = (Instant::now(), self.settings.timeout);
        let Some(shared) = self.interactive.as_ref().filter(|_| deadline <= now + timeout) else { return deadline };
        let waited = *shared.waited.lock().unwrap_or_else(PoisonError::into_inner);
        deadline.min(now + timeout.saturating_sub(waited).max(LIMIT_MIN))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::client::{Client, Settings};

    #[test]
    fn waits_without_an_answer_add_up() {
        let seconds = Duration::from_secs;
        let shared = Arc::new(Interactive::new("").after(seconds(100)));
        let settings = Settings { timeout: seconds(600), ..Settings::new("127.0.0.1:1") };
        let client = Client::of_command(settings, Some(Arc::clone(&shared)));
        let limit = |wanted| {
            let now = Instant::now();
            (client.core.shortened(now + seconds(wanted)) - now).as_secs()
        };
        assert_eq!([600, 20, 900].map(limit), [500, 20, 900]);
        shared.note_end(seconds(500), false);
        assert_eq!([600, 900].map(limit), [1, 900]);
        shared.note_end(seconds(1), true);
        assert_eq!(limit(600), 600);
    }
}
