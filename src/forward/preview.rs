//! Inspects the first messages of an event stream at a server that is to take over, before the client depends on it.

use crate::wire::class::Class;
use crate::wire::msgpack::{DecodeError, Messages, Msg};
use crate::wire::streaming::EventStreamWrapper;

use super::resumable::{gap_start, index_of};

/// A reason not to continue a stream at a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    /// The server has not applied every entry that the client has seen.
    Lags,
    /// The server no longer has events that the client may need.
    Gap,
    /// The server ended the stream with this error, which every other server may give too.
    Refused(String),
    /// The server cannot serve the stream at present, for this reason.
    Unusable(String),
}

impl Defect {
    /// Describes the defect for the log.
    pub(crate) fn text(&self) -> &str {
        match self {
            Defect::Lags => "the server lags behind the client",
            Defect::Gap => "the server no longer has the next events",
            Defect::Refused(text) | Defect::Unusable(text) => text,
        }
    }
}

/// The data that a server has sent so far on a stream that has not been passed to the client.
#[derive(Debug, Default)]
pub(crate) struct Preview {
    /// Index of the last entry that the client had when the stream was requested.
    after: u64,
    /// Everything received. It earns no credit yet, so it never exceeds one window.
    bytes: Vec<u8>,
    messages: Messages,
    has_begun: bool,
    /// The index after which the server said that it starts. Nomad servers do not say.
    start: Option<u64>,
    /// Indexes of the first and the last entry with events.
    events: Option<(u64, u64)>,
    defect: Option<Defect>,
}

impl Preview {
    /// Creates the preview of a stream that resumes after the entry at index `after`.
    pub(crate) fn new(after: u64) -> Preview {
        Preview { after, ..Preview::default() }
    }

    /// Consumes bytes from the server.
    pub(crate) fn take(&mut self, bytes: &[u8], max_bytes: usize) {
        self.bytes.extend_from_slice(bytes);
        if let Err(error) = self.scan(bytes, max_bytes) {
            self.defect = Some(Defect::Unusable(error.to_string()));
        }
    }

    fn scan(&mut self, bytes: &[u8], max_bytes: usize) -> Result<(), DecodeError> {
        self.messages.push(bytes);
        while let Some(message) = self.messages.next(max_bytes)? {
            let EventStreamWrapper { error, event } = EventStreamWrapper::from_bytes(message)?;
            self.has_begun = true;
            if let Some(error) = error {
                let is_temporary = Class::of_text(&error.message).may_try_again(true);
                self.defect =
                    Some(if is_temporary { Defect::Unusable(error.message) } else { Defect::Refused(error.message) });
                return Ok(());
            }
            let document = event.unwrap_or_default().data.0;
            match index_of(&document) {
                None => {}
                Some((index, b"}")) => self.start = Some(index),
                Some((_, rest)) if gap_start(rest).is_some() => self.defect = Some(Defect::Gap),
                Some((index, _)) => self.events = Some((self.events.map_or(index, |(first, _)| first), index)),
            }
        }
        Ok(())
    }

    /// Returns whether a whole message has arrived.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Returns the defect that the server has shown, if any. [`Defect::Lags`] ends once the server sends events.
    pub(crate) fn defect(&self) -> Option<Defect> {
        let lags = self.events.is_none() && self.start.is_some_and(|start| start < self.after);
        self.defect.clone().or(lags.then_some(Defect::Lags))
    }

    /// Returns whether the server has sent events after the entry at index `seen`.
    pub(crate) fn has_news(&self, seen: u64) -> bool {
        self.events.is_some_and(|(_, last)| last > seen)
    }

    /// Returns whether events may be missing between the entry at index `seen` and the server's first ones. A Nomad
    /// server skips events that it no longer has without saying so.
    pub(crate) fn may_skip(&self, seen: u64) -> bool {
        self.start.is_none() && self.events.is_some_and(|(first, _)| first > seen)
    }

    /// Returns everything received.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}
