//! State that the clients of one command share, so that the command can say precisely why it failed.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use crate::client::bound::Process;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::msgpack::Msg;

/// The shared state of one command's clients.
pub(crate) struct Interactive {
    /// The encoded argument of `Status.Leader`, with which a client looks for a leader before it sends a write.
    pub(super) leader_query: Vec<u8>,
    /// The method and the encoded argument of the last request that may have been denied.
    denied: Mutex<Option<(String, Vec<u8>)>>,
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
        Interactive { leader_query: GenericRequest { query }.to_bytes(), denied: Mutex::default(), bound_to: None }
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
