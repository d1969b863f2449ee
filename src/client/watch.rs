//! Watches data for changes with blocking queries. A watch continues after errors, and ignores servers that lag behind.

use std::time::{Duration, Instant};

use crate::client::Client;
use crate::client::error::Error;
use crate::client::pauses::Pauses;
use crate::wire::body::query::QueryOptions;

/// Maximum wait that a blocking query asks for. The server adds up to a sixteenth as jitter.
const WAIT: Duration = Duration::from_secs(60);
/// Maximum wait of a watch that follows resets. A server with a lower index answers only when the wait ends.
const RESET_WAIT: Duration = Duration::from_secs(15);
/// Time allowed for the reply beyond the wait.
const GRACE: Duration = Duration::from_secs(15);
/// Time for which the iterator retries temporary errors before it returns one.
const RETRY_LIMIT: Duration = Duration::from_secs(60);

type Fetch<T> = Box<dyn FnMut(QueryOptions, Duration) -> Result<(T, u64), Error> + Send>;

/// An iterator over the states of an object. It returns the current state immediately, and each further state after a
/// change.
///
/// The iterator holds a connection while it waits. If the object changes several times between two calls, only the last
/// state is returned. The iterator retries temporary errors, such as no reachable server, for a minute. It then returns
/// the error, and the next call continues the watch.
pub struct Watch<T> {
    fetch: Fetch<T>,
    query: QueryOptions,
    client: Client,
    last: Option<T>,
    index: u64,
    /// Whether the index goes back when the leader has a lower one.
    follows_resets: bool,
}

impl<T: Clone + PartialEq> Watch<T> {
    pub(crate) fn new(
        query: QueryOptions,
        client: &Client,
        fetch: impl FnMut(QueryOptions, Duration) -> Result<(T, u64), Error> + Send + 'static,
    ) -> Watch<T> {
        Watch { fetch: Box::new(fetch), query, client: client.clone(), last: None, index: 0, follows_resets: false }
    }

    /// Makes the watch continue from the leader's state if the leader's index is lower than the last one seen.
    pub(crate) fn following_resets(self) -> Watch<T> {
        Watch { follows_resets: true, ..self }
    }

    /// Returns the index of the last state seen. It never decreases, except as
    /// [`Services::watch`](crate::client::Services::watch) describes.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the next state, or `None` if nothing changed within `limit`.
    ///
    /// # Errors
    /// Returns an error if the server refuses the query, or if a temporary error lasts longer than `limit`.
    pub fn next_within(&mut self, limit: Duration) -> Result<Option<T>, Error> {
        let deadline = Instant::now() + limit;
        let mut pauses = Pauses::default();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            match self.query_once(left) {
                Ok(Some(state)) => return Ok(Some(state)),
                Ok(None) => pauses.reset(),
                Err(Error::Deadline { .. }) if Instant::now() >= deadline => return Ok(None),
                Err(error) if !error.may_pass() || !pauses.wait(deadline) => return Err(error),
                Err(error) => log::debug!("watching goes on after: {error}"),
            }
        }
    }

    /// Makes one query. Returns `None` if the state has not changed.
    fn query_once(&mut self, left: Duration) -> Result<Option<T>, Error> {
        let wait = left.min(if self.follows_resets { RESET_WAIT } else { WAIT });
        let mut query = QueryOptions { min_query_index: self.index, ..self.query.clone() };
        if self.index > 0 {
            query.max_query_time = i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX);
        }
        let timeout = if self.index > 0 { wait + GRACE } else { self.client.settings().timeout };
        let (mut state, mut index) = (self.fetch)(query, timeout)?;
        if index < self.index {
            if !self.follows_resets {
                return Ok(None);
            }
            // Either this server lags behind or the cluster was reset. The leader's state is current in both cases.
            let of_leader = QueryOptions { allow_stale: false, ..self.query.clone() };
            (state, index) = (self.fetch)(of_leader, self.client.settings().timeout)?;
        }
        self.index = index.max(1);
        if self.last.as_ref() == Some(&state) {
            return Ok(None);
        }
        self.last = Some(state.clone());
        Ok(Some(state))
    }
}

impl<T: Clone + PartialEq> Iterator for Watch<T> {
    type Item = Result<T, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        std::iter::repeat_with(|| self.next_within(RETRY_LIMIT)).find_map(Result::transpose)
    }
}

impl<T> std::fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("index", &self.index).finish_non_exhaustive()
    }
}
