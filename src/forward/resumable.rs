//! Tracks how much of a forwarded event stream the client has received, so that another server can resume the stream.
//!
//! Only whole messages are passed on. The client therefore never sees a partial one, and whenever the upstream server
//! fails, there is a last entry whose events the client has in full.

use std::sync::Arc;

use crate::api::event::{RESUBSCRIBE, is_persistent};
use crate::wire::body::event::{EventStreamRequest, means_from_now};
use crate::wire::body::query::{RouteFields, route_fields};
use crate::wire::class::{Class, ErrorKind};
use crate::wire::msgpack::{Bytes, DecodeError, Messages, Msg};
use crate::wire::streaming::{EventData, EventStreamWrapper, StreamError};

/// Prefix of the JSON document that carries an entry's events.
const INDEX: &[u8] = b"{\"Index\":";
/// The text that follows the index in a document that announces a gap.
const GAP: &[u8] = b",\"Events\":[],\"Gap\":{\"From\":";
/// The JSON document that serves as the stream's heartbeat.
const HEARTBEAT: &[u8] = b"{}";

/// A forwarded event stream that can be resumed on another server.
#[derive(Debug, Default)]
pub(crate) struct ResumableStream {
    /// The client's encoded request.
    argument: Arc<[u8]>,
    messages: Messages,
    /// Index of the last entry that the client has received in full or does not need.
    seen: Option<u64>,
    /// The index that the client asked for, until it has received events or a gap. It is 0 afterwards, and for a client
    /// that asked for the next event.
    wanted: i64,
    /// Whether the client forwards the stream in turn, and so needs to be told its starting index.
    is_passed_on: bool,
    /// Whether the stream goes on where others end: see [`is_persistent`].
    is_persistent: bool,
    /// Whether the next server starts with its next event. A persistent stream would otherwise ask forever for an entry
    /// whose events exceed the size of a message.
    skips: bool,
    /// Whether the client has been told that the stream has begun.
    has_begun: bool,
    /// Whether the current server has yet to send a message.
    is_fresh: bool,
    /// Whether the current server's last message was an error that another attempt may not get, such as that it knows
    /// no leader.
    is_refused: bool,
    /// Whether the final message has arrived, so that the stream must not be resumed.
    is_over: bool,
    /// Number of messages of entry `seen` that the client has received from Nomad servers, which may split an entry
    /// over several and do not mark the last. It is 0 with holdfast servers.
    parts_passed: usize,
    /// Number of messages of that entry that the current server has sent.
    parts_read: usize,
}

impl ResumableStream {
    /// Creates the state for a stream with this request, before any message has arrived.
    pub(crate) fn new(argument: Arc<[u8]>) -> ResumableStream {
        let is_passed_on = route_fields(&argument, 0).is_ok_and(|fields| resumes(&fields));
        let request = EventStreamRequest::from_bytes(&argument).unwrap_or_default();
        let wanted = if means_from_now(request.index) { 0 } else { request.index };
        let is_persistent = is_persistent(request.topics.keys());
        ResumableStream { argument, wanted, is_passed_on, is_persistent, is_fresh: true, ..ResumableStream::default() }
    }

    /// Returns whether another server can resume the stream.
    pub(crate) fn can_move(&self) -> bool {
        !self.is_over
    }

    /// Returns whether the stream waits for a server for as long as its client stays.
    pub(crate) fn is_persistent(&self) -> bool {
        self.is_persistent
    }

    /// Returns the index of the last entry that the client has, or 0 if none is known.
    pub(crate) fn seen(&self) -> u64 {
        self.seen.unwrap_or(0)
    }

    /// Returns whether the server refused the stream with an error that another server may not give, and clears that
    /// flag.
    pub(crate) fn is_refused(&mut self) -> bool {
        std::mem::take(&mut self.is_refused)
    }

    /// Returns the number of buffered bytes of an incomplete message.
    pub(crate) fn held(&self) -> usize {
        self.messages.len()
    }

    /// Returns the request that resumes the stream on another server, and discards any incomplete message.
    #[cfg(test)]
    pub(crate) fn go_on(&mut self) -> Arc<[u8]> {
        self.restart();
        self.request()
    }

    /// Prepares for the first message of another server, and discards any incomplete message.
    pub(crate) fn restart(&mut self) {
        self.messages.clear();
        self.is_fresh = true;
    }

    /// Returns the request that resumes the stream after what the client has received so far.
    pub(crate) fn request(&self) -> Arc<[u8]> {
        let Some(seen) = self.seen else { return Arc::clone(&self.argument) };
        let Ok(request) = EventStreamRequest::from_bytes(&self.argument) else { return Arc::clone(&self.argument) };
        let next = i64::try_from(seen.saturating_add(u64::from(self.parts_passed == 0))).unwrap_or(i64::MAX);
        let index = if self.skips { -1 } else { next.max(self.wanted) };
        EventStreamRequest { index, ..request }.to_bytes().into()
    }

    /// Consumes bytes from the server and returns the whole messages to pass to the client.
    ///
    /// # Errors
    /// Fails if a message is malformed or larger than `max_bytes`.
    pub(crate) fn take(&mut self, bytes: &[u8], max_bytes: usize) -> Result<Vec<Arc<[u8]>>, DecodeError> {
        let before = (self.seen, self.wanted, self.has_begun, self.parts_passed, self.parts_read);
        // After an error, the client gets none of the messages before it either.
        self.take_messages(bytes, max_bytes).inspect_err(|_| {
            (self.seen, self.wanted, self.has_begun, self.parts_passed, self.parts_read) = before;
            self.skips = self.is_persistent && self.has_begun;
        })
    }

    fn take_messages(&mut self, bytes: &[u8], max_bytes: usize) -> Result<Vec<Arc<[u8]>>, DecodeError> {
        let mut messages = std::mem::take(&mut self.messages);
        messages.push(bytes);
        let mut out = Vec::new();
        while let Some(message) = messages.next(max_bytes)? {
            out.extend(self.filter_message(message)?);
        }
        self.messages = messages;
        Ok(out)
    }

    fn filter_message(&mut self, message: &[u8]) -> Result<Option<Arc<[u8]>>, DecodeError> {
        let is_first = std::mem::take(&mut self.is_fresh);
        if is_first {
            self.parts_read = 0;
        }
        let EventStreamWrapper { error, event } = EventStreamWrapper::from_bytes(message)?;
        let document = event.unwrap_or_default().data.0;
        if let Some(error) = error {
            self.is_refused = (is_first && Class::of_text(&error.message).may_try_again(true))
                || (self.is_persistent && ErrorKind::of_reply(&error.message) == ErrorKind::SubscriptionClosed);
            self.is_over = !self.is_refused;
            return Ok(Some(message.into()));
        }
        let had_begun = std::mem::replace(&mut self.has_begun, true);
        let has_skipped = std::mem::take(&mut self.skips);
        let Some((index, rest)) = index_of(&document) else {
            // Pass on only the first server's opening heartbeat.
            return Ok((!is_first || !had_begun).then(|| message.into()));
        };
        if rest == b"}" {
            // The starting index. Only a client that forwards the stream gets it; others get a heartbeat.
            let from = self.seen().saturating_add(1);
            self.seen = self.seen.max(Some(index));
            if has_skipped && from <= index {
                return Ok(Some(gap_message(from, index)));
            }
            return Ok((!had_begun).then(|| if self.is_passed_on { message.into() } else { heartbeat_message() }));
        }
        let wanted = std::mem::take(&mut self.wanted);
        if rest.is_empty() && self.seen <= Some(index) {
            return Ok(self.is_new_part(index).then(|| message.into()));
        }
        // A client that asked for an index in the future has received nothing yet, so it can start after the gap.
        let is_ahead = u64::try_from(wanted).is_ok_and(|wanted| wanted > index);
        let starts_anew = gap_start(rest) == Some(0) && (is_ahead || self.is_persistent);
        if self.seen.is_some_and(|seen| index <= seen) && !starts_anew {
            // A leader announces a gap from 0 to a subscriber whose index its cluster never reached. All of its events
            // would be dropped here as duplicates.
            if gap_start(rest) == Some(0) {
                self.is_over = true;
                let error = Some(StreamError { message: RESUBSCRIBE.to_owned(), code: Some(500) });
                return Ok(Some(EventStreamWrapper { error, event: None }.to_shared()));
            }
            return Ok(None);
        }
        (self.seen, self.parts_passed) = (Some(index), 0);
        Ok(Some(message.into()))
    }

    /// Counts a Nomad server's message of the entry `seen` or of a later one. Returns whether the client lacks it.
    fn is_new_part(&mut self, index: u64) -> bool {
        if self.seen.replace(index) != Some(index) {
            (self.parts_passed, self.parts_read) = (0, 0);
        }
        self.parts_read += 1;
        let is_new = self.parts_read > self.parts_passed;
        self.parts_passed = self.parts_passed.max(self.parts_read);
        is_new
    }
}

/// Returns the entry index in a document, and the bytes after the number. Nomad servers put the index at the end.
pub(super) fn index_of(document: &[u8]) -> Option<(u64, &[u8])> {
    let Some(rest) = document.strip_prefix(INDEX) else {
        let IndexedDocument { index } = serde_json::from_slice(document).ok()?;
        return Some((index?, b""));
    };
    leading_number(rest)
}

/// Splits bytes into the decimal number that they begin with, and the rest.
fn leading_number(rest: &[u8]) -> Option<(u64, &[u8])> {
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (number, rest) = rest.split_at(digits);
    Some((std::str::from_utf8(number).ok()?.parse().ok()?, rest))
}

/// Returns the first missing index, if `rest` is what follows the index in a document that announces a gap.
pub(super) fn gap_start(rest: &[u8]) -> Option<u64> {
    leading_number(rest.strip_prefix(GAP)?).map(|(from, _)| from)
}

/// The only field of a document that is parsed.
#[derive(serde::Deserialize)]
struct IndexedDocument {
    #[serde(rename = "Index")]
    index: Option<u64>,
}

/// Returns the message that carries a JSON document.
pub(crate) fn wrap(document: Vec<u8>) -> Arc<[u8]> {
    let event = Some(EventData { data: Bytes(document) });
    EventStreamWrapper { error: None, event }.to_shared()
}

pub(crate) fn heartbeat_message() -> Arc<[u8]> {
    wrap(HEARTBEAT.to_vec())
}

/// Returns a gap as a document without events that names its bounds: clients that do not know the field pass over it.
pub(crate) fn gap_message(from: u64, to: u64) -> Arc<[u8]> {
    wrap(format!("{{\"Index\":{to},\"Events\":[],\"Gap\":{{\"From\":{from},\"To\":{to}}}}}").into_bytes())
}

/// Returns whether the request comes from a forwarder that can resume the stream on another server.
pub(crate) fn resumes(asked: &RouteFields) -> bool {
    asked.caller.as_ref().is_some_and(|caller| caller.resumes)
}

/// Returns the first message for such a resuming forwarder, which says that the stream starts after entry `index`.
pub(crate) fn beginning(index: u64) -> Arc<[u8]> {
    wrap(format!("{{\"Index\":{index}}}").into_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(index: u64) -> Vec<u8> {
        wrap(format!("{{\"Index\":{index},\"Events\":[{{\"Index\":{index}}}]}}").into_bytes()).to_vec()
    }

    fn resumable(index: i64) -> ResumableStream {
        ResumableStream::new(EventStreamRequest { index, ..EventStreamRequest::default() }.to_bytes().into())
    }

    fn requested_index(argument: &[u8]) -> i64 {
        EventStreamRequest::from_bytes(argument).unwrap().index
    }

    #[test]
    fn every_part_of_a_nomad_entry_is_passed_on_once() {
        let part = |topic: &str| wrap(format!("{{\"Events\":[{{\"Topic\":\"{topic}\"}}],\"Index\":12}}").into_bytes());
        let parts = [part("Job"), part("Evaluation"), part("Node")];
        let mut resumable = resumable(0);
        assert_eq!(resumable.take(&parts[..2].concat(), 1000).unwrap(), parts[..2]);
        assert_eq!(requested_index(&resumable.go_on()), 12);
        assert_eq!(resumable.take(&parts.concat(), 1000).unwrap(), parts[2..]);
    }

    // R4.17
    #[test]
    fn another_server_goes_on_after_the_last_whole_entry() {
        let mut resumable = resumable(0);
        let first = [heartbeat_message().to_vec(), entry(5), entry(7), entry(9)].concat();
        let cut = first.len() - 3;
        let got = resumable.take(&first[..cut], 1000).unwrap();
        assert_eq!(
            got,
            [heartbeat_message().to_vec(), entry(5), entry(7)].map(|message| Arc::from(message.as_slice()))
        );
        assert_eq!(requested_index(&resumable.go_on()), 8);
        // The next server's opening heartbeat and its repeated entry do not reach the client.
        let second = [heartbeat_message().to_vec(), entry(7), entry(9), heartbeat_message().to_vec()].concat();
        let got = resumable.take(&second, 1000).unwrap();
        assert_eq!(got, [entry(9), heartbeat_message().to_vec()].map(|message| Arc::from(message.as_slice())));
        assert!(resumable.can_move());
    }

    #[test]
    fn stream_from_now_resumes_at_its_start_if_no_event_arrived() {
        let mut resumable = resumable(-1);
        assert_eq!(resumable.take(&beginning(12), 1000).unwrap(), [heartbeat_message()]);
        assert_eq!(requested_index(&resumable.go_on()), 13);
        assert!(resumable.take(&beginning(12), 1000).unwrap().is_empty());
        // One that was asked for from a later entry on stays so.
        let mut later = self::resumable(40);
        later.take(&beginning(12), 1000).unwrap();
        assert_eq!(requested_index(&later.go_on()), 40);
    }

    #[test]
    fn nomad_events_are_delivered_once_across_a_resume() {
        let entry = |index: u64| {
            let event = format!("{{\"Events\":[{{\"Index\":{index},\"Payload\":{{\"Index\":1}}}}],\"Index\":{index}}}");
            wrap(event.into_bytes())
        };
        let stream = |from: u64| [heartbeat_message(), entry(from), entry(from + 1)].concat();
        let mut resumable = resumable(0);
        assert_eq!(resumable.take(&stream(7), 1000).unwrap(), [heartbeat_message(), entry(7), entry(8)]);
        assert_eq!(requested_index(&resumable.go_on()), 8, "more of that entry may follow");
        // The server begins with its oldest entry, whatever it was asked for.
        assert_eq!(resumable.take(&stream(8), 1000).unwrap(), [entry(9)]);
    }

    #[test]
    fn stream_cannot_move_after_an_error() {
        let error = Some(StreamError { message: "Permission denied".to_owned(), code: Some(403) });
        let message = EventStreamWrapper { error, event: None }.to_bytes();
        let mut resumable = resumable(0);
        assert_eq!(resumable.take(&message, 1000).unwrap().len(), 1);
        assert!(!resumable.can_move());
    }

    #[test]
    fn entries_before_a_malformed_message_are_requested_again() {
        let mut resumable = resumable(0);
        resumable.take(&entry(5), 1000).unwrap();
        assert!(resumable.take(&[entry(7), vec![0xc1]].concat(), 1000).is_err());
        assert_eq!(requested_index(&resumable.go_on()), 6);
    }

    #[test]
    fn a_cluster_that_never_reached_the_index_ends_the_stream() {
        let mut resumable = resumable(0);
        resumable.take(&entry(50), 1000).unwrap();
        let gap = wrap(br#"{"Index":9,"Events":[],"Gap":{"From":0,"To":9}}"#.to_vec());
        let got = resumable.take(&gap, 1000).unwrap();
        assert_eq!(EventStreamWrapper::from_bytes(&got[0]).unwrap().error.unwrap().message, RESUBSCRIBE);
        assert!(!resumable.can_move());
    }

    fn of_services() -> ResumableStream {
        let topics = [("Service".to_owned(), vec!["*".to_owned()])].into();
        ResumableStream::new(EventStreamRequest { topics, ..EventStreamRequest::default() }.to_bytes().into())
    }

    #[test]
    fn a_stream_of_services_starts_anew_in_a_cluster_that_never_reached_its_index() {
        let mut stream = of_services();
        stream.take(&entry(50), 1000).unwrap();
        let gap = wrap(br#"{"Index":9,"Events":[],"Gap":{"From":0,"To":9}}"#.to_vec());
        assert_eq!(stream.take(&[&gap[..], &entry(10)].concat(), 1000).unwrap(), [gap, entry(10).into()]);
        assert_eq!((stream.can_move(), requested_index(&stream.go_on())), (true, 11));
    }

    #[test]
    fn a_stream_of_services_skips_an_entry_that_is_too_large() {
        let mut stream = of_services();
        stream.take(&entry(5), 1000).unwrap();
        assert!(stream.take(&entry(7), 10).is_err());
        assert_eq!(requested_index(&stream.go_on()), -1);
        assert_eq!(stream.take(&beginning(8), 1000).unwrap(), [gap_message(6, 8)]);
        assert_eq!(requested_index(&stream.go_on()), 9);
    }

    #[test]
    fn a_stream_of_services_subscribes_again_unless_it_is_denied() {
        for (text, goes_on) in [(RESUBSCRIBE, true), ("Permission denied", false), ("ACL token expired", false)] {
            let error = Some(StreamError { message: text.to_owned(), code: Some(500) });
            let bytes = [entry(5), EventStreamWrapper { error, event: None }.to_bytes()].concat();
            let (mut services, mut other) = (of_services(), resumable(0));
            assert_eq!(services.take(&bytes, 1000).unwrap(), other.take(&bytes, 1000).unwrap());
            assert_eq!((services.is_refused(), services.can_move(), other.can_move()), (goes_on, goes_on, false));
        }
    }

    proptest! {
        // However often and wherever its servers end, a client gets every entry once and in order.
        #[test]
        fn nothing_is_repeated_or_missed(cuts in prop::collection::vec((0usize..1500, 1usize..90), 0..12)) {
            let (mut resumable, mut got) = (resumable(0), Vec::new());
            let mut from = 0;
            for (cut, piece) in cuts.into_iter().chain([(usize::MAX, 64)]) {
                let entries = (1..=20u64).filter(|index| *index as i64 >= from).flat_map(entry);
                let stream: Vec<u8> = beginning(0).iter().copied().chain(entries).collect();
                for bytes in stream[..cut.min(stream.len())].chunks(piece) {
                    got.extend(resumable.take(bytes, 1000).unwrap());
                }
                from = requested_index(&resumable.go_on());
            }
            let expected = std::iter::once(heartbeat_message()).chain((1..=20).map(|index| entry(index).into()));
            prop_assert_eq!(got, expected.collect::<Vec<Arc<[u8]>>>());
        }
    }

    #[test]
    fn a_stream_from_now_is_resumed_where_it_began() {
        let mut resumable = resumable(i64::MAX);
        resumable.take(&beginning(12), 1000).unwrap();
        assert_eq!(requested_index(&resumable.go_on()), 13);
    }

    #[test]
    fn a_client_with_an_index_in_the_future_gets_the_gap_and_is_resumed_after_its_events() {
        let gap = wrap(br#"{"Index":12,"Events":[],"Gap":{"From":0,"To":12}}"#.to_vec());
        let mut resumable = resumable(99_999);
        let got = resumable.take(&[&beginning(12), &gap, &entry(13)[..]].concat(), 1000).unwrap();
        assert_eq!(got, [heartbeat_message(), gap, entry(13).into()]);
        assert_eq!(requested_index(&resumable.go_on()), 14);
    }
}
