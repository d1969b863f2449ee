//! Opens a stream again when its credentials have been renewed or, with a profile, when its server is lost.

use std::convert::Infallible;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use crate::cli::connection::Connection;
use crate::cli::{Exit, Failure};
use crate::client::pauses::Pauses;
use crate::console::log_line;
use crate::wire::class::ErrorKind;

/// Time for which a stream that was lost is tried again.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// Time for which a profile that was refused may take to be replaced.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(5);
/// A stream that has lasted this long was accepted, even if it has had no message.
const ACCEPTED_AFTER: Duration = Duration::from_secs(10);

/// The state of one attempt, which its reader records.
#[derive(Default)]
pub(super) struct Attempt {
    /// The time at which the server acknowledged the stream.
    pub(super) opened_at: Option<Instant>,
    /// Whether a message other than an error has arrived.
    pub(super) has_message: bool,
    /// Whether the output has failed, which no other stream would mend.
    cannot_print: bool,
}

impl Attempt {
    pub(super) fn print(&mut self, out: &mut dyn Write, bytes: &[u8]) -> Result<(), Failure> {
        Ok(out.write_all(bytes).and_then(|()| out.flush()).inspect_err(|_| self.cannot_print = true)?)
    }
}

/// Calls `read`, which opens a stream and returns the reason for its end, until there is no way to continue.
/// `may_move` says whether another server has the same stream.
pub(super) fn resume(
    mut connection: Connection,
    may_move: bool,
    mut read: impl FnMut(&Connection, &mut Attempt) -> Result<Infallible, Failure>,
) -> Result<Exit, Failure> {
    connection.keep_current();
    let (mut lost_at, mut refused_at, mut pauses) = (None, None, Pauses::default());
    let mut has_begun = false;
    loop {
        let (mut attempt, renewals) = (Attempt::default(), connection.renewals());
        let Err(failure) = read(&connection, &mut attempt);
        if attempt.cannot_print {
            return Err(failure);
        }
        if attempt.has_message || attempt.opened_at.is_some_and(|at| at.elapsed() >= ACCEPTED_AFTER) {
            (lost_at, refused_at, has_begun) = (None, None, true);
            pauses.reset();
        }
        // A server that refuses a stream says so in it.
        has_begun |= attempt.opened_at.is_some() && !matches!(failure, Failure::Other(_));
        let has_changed = connection.recover(&failure);
        if connection.renewals() != renewals || (has_changed && may_move) {
            thread::sleep(pauses.next_pause());
            continue;
        }
        let is_refused = connection.is_revoked()
            || matches!(failure.kind(), ErrorKind::Denied | ErrorKind::UnknownToken | ErrorKind::ExpiredToken);
        let is_over = if is_refused {
            refused_at.get_or_insert_with(Instant::now).elapsed() >= REPLACEMENT_WAIT
        } else {
            !may_move || lost_at.is_some_and(|at: Instant| at.elapsed() >= OUTAGE_MAX)
        };
        if is_over || !has_begun || !connection.has_profile() {
            return Err(connection.explained(failure));
        }
        if !is_refused {
            if lost_at.is_none() {
                log_line(&format!("warning: {failure}: trying again"));
                lost_at = Some(Instant::now());
            }
            connection.try_next_server();
        }
        thread::sleep(pauses.next_pause());
        connection.reload();
    }
}
