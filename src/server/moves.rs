//! Counts and logs the moves of event streams, blocking queries and node sessions from one server to another.
//!
//! **Invariant:** every attempt is counted as exactly one of success, recoverable error and fatal error.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::base::words::words;
use crate::conn::report::Cause;
use crate::server::io::Settings;
use crate::server::outputs::Outputs;

/// Minimum time for one attempt, unless that is more than half of the transfer timeout.
const ATTEMPT_MIN: Duration = Duration::from_secs(2);

/// Returns the time that one server gets to take over, which leaves time for others within the transfer timeout.
pub(in crate::server) fn attempt_limit(settings: &Settings) -> Duration {
    let timeout = settings.transfer_timeout();
    (timeout / 4).max(ATTEMPT_MIN).min(timeout / 2)
}

words! {
    /// The kind of thing that moves.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(in crate::server) enum MoveKind {
        Stream = "stream",
        Query = "query",
        NodeSession = "node_session",
    }
    /// Returns the name that logs and metrics use.
    fn label;
}

/// A move in progress, which may take several attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) struct Move {
    pub(in crate::server) kind: MoveKind,
    /// Address of the server that is being left.
    pub(in crate::server) from: Arc<str>,
    /// Time at which the move began.
    pub(in crate::server) since: Instant,
}

/// The result of one attempt of a move.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum MoveResult<'a> {
    /// The server at `to` has taken over, after a request of `bytes` bytes. If it is the server that was being left,
    /// nothing has moved, and the attempt counts as a recoverable error.
    Arrived { to: &'a str, bytes: usize },
    /// The attempt at the server `to` failed, but the client has not noticed.
    Retried { to: &'a str, error: &'a str },
    /// A voluntary move was given up, and the old server goes on serving the client.
    Stayed { error: &'a str },
    /// The move was given up, and the client got this error.
    Fatal { error: &'a str },
}

impl Move {
    /// Counts and logs the result of an attempt. `subject` has the log fields that identify what moves.
    pub(in crate::server) fn report(
        &self,
        outputs: &mut Outputs,
        now: Instant,
        subject: impl Display,
        result: MoveResult<'_>,
    ) {
        let (kind, time) = (self.kind.label(), now.since(self.since));
        let (counter, cause, detail) = match result {
            MoveResult::Arrived { to, .. } if *to == *self.from => {
                (Id::MigrationsPut, Cause::MoveRecovered, format!("to={to} error=\"back at the same server\""))
            }
            MoveResult::Arrived { to, bytes } => {
                outputs.metrics.observe(Id::MigrationTime, "success", time);
                outputs.metrics.observe_bytes(Id::MigrationSize, kind, bytes);
                (Id::MigrationsDone, Cause::Moved, format!("to={to}"))
            }
            MoveResult::Retried { to, error } => {
                (Id::MigrationsPut, Cause::MoveRecovered, format!("to={to} error={error:?}"))
            }
            MoveResult::Stayed { error } => {
                (Id::MigrationsPut, Cause::MoveRecovered, format!("to={} error={error:?}", self.from))
            }
            MoveResult::Fatal { error } => {
                outputs.metrics.observe(Id::MigrationTime, "failure", time);
                (Id::MigrationsLost, Cause::MoveFailed, format!("error={error:?}"))
            }
        };
        outputs.metrics.count(Id::Migrations);
        outputs.metrics.count(counter);
        let text =
            if matches!(result, MoveResult::Retried { .. }) { "transfer failed: trying again" } else { cause.text() };
        let line = format!("{text}: kind={kind} {subject} from={} time={time:?} {detail}", self.from);
        outputs.log_limited(now, cause, cause.level(), line);
    }
}
