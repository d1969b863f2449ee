//! The context in which the agent's state machines handle an event, and the actions that they ask for.

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::agent::io::NodeOutput;
use crate::base::backoff::{Backoff, Delays};
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::conn::Refusal;
use crate::wire::class::{Class, ErrorKind};

/// A kind of call to the servers. Each channel has at most one call in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Channel {
    /// Registrations, heartbeats and queries to the node's holder.
    Node,
    /// Publications of the services.
    Services,
    /// The heartbeat that says that the agent is stopping. A later one supersedes it.
    Leave,
    /// Questions about the other nodes that aliases follow.
    Alias,
}

/// An action that the agent asks its owner to perform.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// Call the servers, and report the result within `limit`.
    Call { channel: Channel, method: &'static str, body: Arc<[u8]>, limit: Duration },
    /// Look up the machine's address towards the servers.
    FindAddress,
    /// Pass this to the I/O layer.
    Io(NodeOutput),
    /// Open the node's session at a server, or introduce the node on it again.
    OpenSession,
    /// Close the node's session.
    CloseSession,
    /// Answer an operator's change of maintenance.
    AnswerOrder { ticket: u64, error: Option<String> },
    /// Count a probe that has passed or failed.
    CountProbe { passed: bool },
    /// Write a line to the log.
    Log(Level, String),
}

/// The context of one event.
pub(crate) struct Step<'a> {
    pub(crate) now: Instant,
    pub(crate) wall: WallTime,
    pub(crate) rng: &'a mut Rng,
    pub(crate) actions: Vec<Action>,
}

impl Step<'_> {
    pub(crate) fn log(&mut self, level: Level, text: String) {
        self.actions.push(Action::Log(level, text));
    }

    /// Returns a random time in the second half of `time` from now.
    pub(crate) fn within(&mut self, time: Duration) -> Instant {
        self.now + time / 2 + self.rng.jitter(time / 2)
    }

    /// Records a failure, and returns the time of the next attempt.
    pub(crate) fn back_off(&mut self, backoff: &mut Backoff, delays: Delays) -> Instant {
        self.now + backoff.next_delay(delays, self.rng)
    }
}

/// Delays while the servers cannot be reached or have no leader.
pub(crate) const UNAVAILABLE: Delays = Duration::from_millis(250)..=Duration::from_secs(4);
/// Delays after a refusal, which lasts until an operator acts.
pub(crate) const REFUSED: Delays = Duration::from_millis(250)..=Duration::from_secs(30);

/// Whether the servers have refused a call for a cause that does not pass by itself, as a shortage does.
pub(crate) fn is_lasting(error: &Refusal) -> bool {
    error.class == Class::Refused && !matches!(error.kind, ErrorKind::Overloaded | ErrorKind::OverBudget)
}

/// Returns an error without its figures, such as the free bytes, which change while the cause stays the same.
pub(crate) fn wording(error: &str) -> String {
    error.replace(|one: char| one.is_ascii_digit(), "")
}
