//! Follows a variable with blocking queries, for `var exec --watch` and `var watch`.
//!
//! The library's `Watch` does not fit: it returns only changes, hides temporary errors, and keeps its token and client.
//! These commands repair a file after every reply, warn of an outage at once, and take up renewed credentials.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::Duration;

use crate::base::backoff::Delays;
use crate::base::rng::Rng;
use crate::base::suggest::shell_word;
use crate::base::time::format_duration;
use crate::cli::connection::Connection;
use crate::cli::other_store::Other;
use crate::cli::var::child::{Mailbox, say};
use crate::cli::var::history::{Space, remarks};
use crate::cli::{Context, Failure, output};
use crate::client::pauses::Pauses;
use crate::wire::class::without_hops;

/// The wait of one blocking query. A server that has gone silent is noticed after this time and `--timeout`.
const WAIT: Duration = Duration::from_secs(30);
/// Minimum time between two queries.
const QUERY_PAUSE: Duration = Duration::from_millis(100);
/// The first and the longest pause after a failure.
pub(super) const RETRY_DELAYS: Delays = Duration::from_millis(250)..=Duration::from_secs(15);

/// The items of a variable.
pub(super) type Items = BTreeMap<String, String>;
/// The position of a path on the command line, and the result of reading it.
pub(super) type Reading = (usize, Result<Items, Failure>);

/// Reads the items of a variable at the start, when `--stale` applies.
///
/// # Errors
/// Fails if the call fails or the variable does not exist.
pub(super) fn read(context: &Context, namespace: &str, path: &str) -> Result<Items, Failure> {
    let var = super::read(context, &context.client(), namespace, path)?;
    let var = var.ok_or_else(|| not_found(context, namespace, path))?;
    Ok(var.items.unwrap_or_default())
}

/// Draws the time for which `--splay` delays a change, and announces it.
pub(super) fn splay(max: Option<Duration>) -> Duration {
    let Some(max) = max.filter(|max| !max.is_zero()) else { return Duration::ZERO };
    let delay = Rng::from_seed(RandomState::new().hash_one(0)).jitter(max);
    let shown = Duration::new(delay.as_secs(), delay.subsec_millis() * 1_000_000);
    say(&format!("an item has changed: waiting {} for --splay", format_duration(shown)));
    delay
}

/// Returns the error for a variable that does not exist.
pub(super) fn missing(namespace: &str, path: &str) -> Failure {
    Failure::Other(format!("there is no variable {path:?}; {}", see_list(namespace)))
}

/// Like [`missing`], but asks whether the variable was removed, or the user may have meant one of Consul's keys.
pub(super) fn not_found(context: &Context, namespace: &str, path: &str) -> Failure {
    match Other::Keys
        .with_name(context, path, "get")
        .or_else(|| remarks::removal(context, Space::Variables(namespace), path))
    {
        Some(hint) => Failure::Other(format!("there is no variable {path:?}; {hint}")),
        None => missing(namespace, path),
    }
}

/// Returns the pointer to the command that lists a namespace.
pub(super) fn see_list(namespace: &str) -> String {
    format!("see {}", command("list", namespace, ""))
}

/// Returns a `var` command in quotes, for a message. `path` may be empty.
pub(super) fn command(verb: &str, namespace: &str, path: &str) -> String {
    let mut words = vec!["holdfast var".to_owned(), verb.to_owned()];
    words.extend((!["", "default"].contains(&namespace)).then(|| format!("--namespace {}", shell_word(namespace))));
    words.extend((!path.is_empty()).then(|| shell_word(path)));
    format!("\"{}\"", output::clean(&words.join(" ")))
}

/// Starts a thread that reports the result of every query for `path`, changed or not, until the supervisor is gone.
///
/// The leader answers, so the items never go back to those of a server that lags. A lower index is accepted, because
/// it means that the cluster was restored from a snapshot.
pub(super) fn follow(mut connection: Connection, nth: usize, path: String, readings: Mailbox<Reading>) {
    thread::spawn(move || {
        connection.reconnect();
        let (mut index, mut pauses) = (0, Pauses::new(RETRY_DELAYS));
        loop {
            connection.reload();
            let wait = if index == 0 { Duration::ZERO } else { WAIT };
            let (items, pause) = match connection.read(&path, index, wait) {
                Ok(reply) => {
                    index = reply.meta.index.max(1);
                    pauses.reset();
                    (
                        reply
                            .data
                            .map(|var| var.items.unwrap_or_default())
                            .ok_or_else(|| missing(connection.namespace(), &path)),
                        QUERY_PAUSE,
                    )
                }
                Err(error) => {
                    let failure = Failure::Call(error);
                    // The token or the profile has ended during the wait, and its successor is there.
                    if connection.recover(&failure) {
                        thread::sleep(QUERY_PAUSE);
                        continue;
                    }
                    index = 0;
                    connection.try_next_server();
                    (Err(connection.explained(failure)), pauses.next_pause())
                }
            };
            if !readings.send((nth, items)) {
                return;
            }
            thread::sleep(pause);
        }
    });
}

/// A lasting problem, which is reported when it begins, changes and ends, and not at each retry.
#[derive(Debug, Default)]
pub(super) struct Problem {
    /// The text of the failure that was reported last.
    reported: Option<String>,
}

impl Problem {
    /// Reports a failure and its consequence, unless it repeats the last one.
    pub(super) fn report(&mut self, failure: &Failure, consequence: &str) {
        // An outage shows itself in many errors, which name one server after another.
        let is_outage = matches!(failure, Failure::Call(error) if error.class().may_try_again(true));
        let text = if is_outage { String::new() } else { without_hops(&failure.to_string()).to_owned() };
        if self.reported.as_ref() != Some(&text) {
            say(&format!("warning: {consequence}: {failure}"));
        }
        self.reported = Some(text);
    }

    /// Prints `news` if a failure was reported before.
    pub(super) fn end(&mut self, news: &str) {
        if self.reported.take().is_some() {
            say(news);
        }
    }
}
