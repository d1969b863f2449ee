//! The event stream as an iterator. It reconnects after a lost connection, and reports gaps as separate items.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::client::error::Error;
use crate::client::pauses::Pauses;
use crate::client::scope::Scope;
use crate::client::{Client, Stream};
use crate::wire::body::event::{EventStreamRequest, means_from_now};
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;
use crate::wire::streaming::EventStreamWrapper;

/// Maximum time without a message before the stream is reopened. Servers send a heartbeat every 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(75);
/// Time for which the iterator retries temporary errors before it returns one.
const RETRY_LIMIT: Duration = Duration::from_secs(60);

/// An item of an event stream.
#[derive(Clone, Debug, PartialEq)]
pub enum Heard {
    /// The events that one log entry caused.
    Events {
        /// The index of the log entry.
        index: u64,
        /// The events, each as the JSON object that the server sent.
        events: Vec<Value>,
    },
    /// This stream has missed the events between two indexes, both included, because the server no longer holds them.
    /// `from` is 0 if the server does not know the events received before: it belongs to another cluster or has lost
    /// its state.
    Gap {
        /// The first missing index.
        from: u64,
        /// The last missing index.
        to: u64,
    },
}

/// A stream of events that starts at a given index. After a lost connection it continues behind the last event
/// received.
///
/// ```no_run
/// use holdfast::client::{Client, Events, Heard, Scope, Settings};
///
/// let client = Client::new(Settings::new("10.0.0.1:4647,10.0.0.2:4647"));
/// for heard in Events::new(&client, Scope::default(), &[("Node", "*")], 0) {
///     match heard? {
///         Heard::Gap { from, to } => println!("{from} to {to} are lost: read everything again"),
///         heard => heard.happened().iter().for_each(|one| println!("{}: {:?}", one.kind, one.thing)),
///     }
/// }
/// # Ok::<(), holdfast::client::Error>(())
/// ```
#[derive(Debug)]
pub struct Events {
    client: Client,
    scope: Scope,
    topics: BTreeMap<String, Vec<String>>,
    /// The lowest index that the next event can have.
    next: u64,
    stream: Option<Stream>,
}

impl Events {
    /// Creates a stream of the events that match `topics`, a list of topics and keys in which `*` matches any. The
    /// stream starts at `index`; 0 starts with the oldest event that the server still holds, and `u64::MAX` with the
    /// next event.
    pub fn new(client: &Client, scope: Scope, topics: &[(&str, &str)], index: u64) -> Events {
        let mut by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (topic, key) in topics {
            by_name.entry((*topic).to_owned()).or_default().push((*key).to_owned());
        }
        if by_name.is_empty() {
            by_name.insert("*".to_owned(), vec!["*".to_owned()]);
        }
        Events { client: client.clone(), scope, topics: by_name, next: index, stream: None }
    }

    /// Returns the next item, or `None` if nothing happened within `limit`.
    ///
    /// # Errors
    /// Returns an error if the server refuses the stream, or if a temporary error lasts longer than `limit`.
    pub fn next_within(&mut self, limit: Duration) -> Result<Option<Heard>, Error> {
        let deadline = Instant::now() + limit;
        let mut pauses = Pauses::default();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            match self.read_message(left.min(SILENCE_MAX)) {
                Ok(Some(item)) => return Ok(Some(item)),
                // A heartbeat, or a duplicate.
                Ok(None) => {}
                // The stream is intact, but idle.
                Err(Error::Deadline { .. }) if left < SILENCE_MAX && self.stream.is_some() => return Ok(None),
                Err(error) => {
                    self.stream = None;
                    if is_temporary(&error) {
                        self.client.prefer_next_server();
                    }
                    if !is_temporary(&error) || !pauses.wait(deadline) {
                        return Err(error);
                    }
                    log::debug!("the event stream goes on at {} after: {error}", self.next);
                }
            }
        }
    }

    /// Reads one message, opening the stream first if necessary. Returns `None` for a heartbeat or a duplicate.
    fn read_message(&mut self, limit: Duration) -> Result<Option<Heard>, Error> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.open()?,
        };
        let message = stream.next(limit);
        if !matches!(&message, Err(error) if !matches!(error, Error::Deadline { .. })) {
            self.stream = Some(stream);
        }
        let message = message?.ok_or_else(|| Error::Broken("the server ended the stream".to_owned()))?;
        let message = EventStreamWrapper::from_bytes(&message).map_err(|error| Error::Malformed(error.to_string()))?;
        if let Some(error) = message.error {
            return Err(Error::answered(error.message));
        }
        let document = message.event.map(|event| event.data.0).unwrap_or_default();
        let item = read(&document)?;
        let end = match &item {
            Some(Heard::Events { index, .. }) => *index,
            Some(Heard::Gap { from: 0, to }) => {
                self.next = to.saturating_add(1);
                return Ok(item);
            }
            Some(Heard::Gap { to, .. }) => *to,
            None => return Ok(None),
        };
        // Skip events that were already delivered before the stream was reopened.
        if end < self.next && !means_from_now(i64::try_from(self.next).unwrap_or(i64::MAX)) {
            return Ok(None);
        }
        self.next = end.saturating_add(1);
        Ok(item)
    }

    fn open(&self) -> Result<Stream, Error> {
        let request = EventStreamRequest {
            topics: self.topics.clone(),
            index: i64::try_from(self.next).unwrap_or(i64::MAX),
            query: self.scope.query(),
        };
        self.client.open_stream(methods::EventStream, &request)
    }
}

impl Iterator for Events {
    type Item = Result<Heard, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        std::iter::repeat_with(|| self.next_within(RETRY_LIMIT)).find_map(Result::transpose)
    }
}

/// Parses one JSON document of the stream. Returns `None` for a heartbeat.
fn read(document: &[u8]) -> Result<Option<Heard>, Error> {
    let malformed = |what: &str| Error::Malformed(format!("an event cannot be read: {what}"));
    let json: Value = serde_json::from_slice(document).map_err(|error| malformed(&error.to_string()))?;
    let Some(index) = json.get("Index").and_then(Value::as_u64) else { return Ok(None) };
    if let Some(gap) = json.get("Gap") {
        let bound = |name: &str| gap.get(name).and_then(Value::as_u64).ok_or_else(|| malformed("a gap without bounds"));
        return Ok(Some(Heard::Gap { from: bound("From")?, to: bound("To")? }));
    }
    let events = json.get("Events").and_then(Value::as_array).cloned().unwrap_or_default();
    Ok(Some(Heard::Events { index, events }))
}

/// Returns whether the stream may be reopened after `error`: the error is temporary, or the server asks for it.
fn is_temporary(error: &Error) -> bool {
    error.class().may_try_again(true) || error.kind() == ErrorKind::SubscriptionClosed
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn documents_parse_as_events_gaps_or_heartbeats() {
        assert_eq!(read(b"{}").unwrap(), None);
        let gap = br#"{"Index":7,"Events":[],"Gap":{"From":3,"To":7}}"#;
        assert_eq!(read(gap).unwrap(), Some(Heard::Gap { from: 3, to: 7 }));
        let Some(Heard::Events { index, events }) = read(br#"{"Index":9,"Events":[{"Topic":"Node"}]}"#).unwrap() else {
            panic!("no events")
        };
        assert_eq!((index, events.len()), (9, 1));
        for document in [&b""[..], b"{", b"{\"Index\":1,\"Gap\":{}}"] {
            assert!(read(document).is_err(), "{document:?}");
        }
    }

    proptest! {
        #[test]
        fn reading_arbitrary_documents_never_panics(document in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = read(&document);
        }
    }
}
