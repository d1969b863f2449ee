//! The last events, bounded in bytes and number, for subscribers to read at their own pace.
//!
//! Source: Nomad `nomad/stream`. Rules: R1.103, R8.6.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::api::outcome::EventFilter;
use crate::forward::resumable;
use crate::state::events::{Event, Events};
use crate::wire::msgpack::Msg;
use crate::wire::streaming::{EventStreamWrapper, StreamError};

/// Number of events that are kept even if they exceed the byte cap.
pub(crate) const MIN_EVENTS: usize = 20_000;
/// Hard limit of the buffer's size, as a multiple of the byte cap.
const MAX_OVER_CAP: usize = 8;

/// All events of one log entry.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    /// Index of the log entry.
    pub index: u64,
    /// The entry's events, in order.
    pub events: Events,
    /// Cached message with all of the events, encoded when the first subscriber needs it.
    whole: Option<Arc<[u8]>>,
    /// Set in a batch without events that marks a jump of the index: the first index that no entry has.
    skipped_from: Option<u64>,
}

/// A bounded buffer of the most recent event batches.
#[derive(Clone, Debug)]
pub(crate) struct EventBuffer {
    batches: VecDeque<Batch>,
    /// The position of the first batch held; positions are never used again.
    first: u64,
    /// Entries up to this index may have had events that are no longer held.
    gone_up_to: u64,
    events: usize,
    bytes: usize,
    cap_bytes: usize,
    /// The size above which events are evicted however few they are.
    most_bytes: usize,
}

/// The result of reading from the buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The subscriber has read everything.
    Nothing,
    /// A message to send, and the position to continue from.
    Message(Arc<[u8]>, u64),
    /// No event before this position matches the filter.
    Skipped(u64),
    /// Events were dropped before they could be read: from one index to another.
    Gap {
        /// The first index that may be missing.
        from: u64,
        /// The last index that may be missing.
        to: u64,
        /// The position to continue from.
        position: u64,
    },
}

/// Batches looked at in one step, so that a filter that matches little does not hold up the loop.
const BATCHES_A_STEP: usize = 256;

impl EventBuffer {
    /// Creates an empty buffer for a state at `index`. Earlier events count as dropped.
    pub(crate) fn new(cap_bytes: usize, index: u64) -> EventBuffer {
        let most_bytes = cap_bytes.saturating_mul(MAX_OVER_CAP);
        EventBuffer {
            batches: VecDeque::new(),
            first: 0,
            gone_up_to: index,
            events: 0,
            bytes: 0,
            cap_bytes,
            most_bytes,
        }
    }

    /// Lowers the hard limit to `most_bytes`.
    pub(crate) fn within(self, most_bytes: usize) -> EventBuffer {
        EventBuffer { most_bytes: self.most_bytes.min(most_bytes), ..self }
    }

    /// Adds an entry's events, and returns the number of old events evicted.
    ///
    /// Events of an entry that counts as dropped are ignored: a starting process is notified again of entries that it
    /// has already applied.
    pub(crate) fn push(&mut self, index: u64, mut events: Events) -> usize {
        if index <= self.gone_up_to {
            return 0;
        }
        events.iter_mut().for_each(|event| event.payload.drop_items());
        self.events += events.len();
        self.bytes += events.iter().map(event_bytes).sum::<usize>();
        self.batches.push_back(Batch { index, events, whole: None, skipped_from: None });
        let mut dropped = 0;
        while self.is_over() {
            let Some(old) = self.batches.pop_front() else { break };
            self.first += 1;
            self.gone_up_to = old.index;
            self.events -= old.events.len();
            self.bytes -= old.events.iter().map(event_bytes).sum::<usize>();
            if let Some(whole) = old.whole {
                self.bytes -= whole.len();
            }
            dropped += old.events.len();
        }
        dropped
    }

    /// Notes that no entry has any of these indexes. A subscriber that has seen one gets a gap.
    pub(crate) fn skip_indexes(&mut self, skipped: Range<u64>) {
        let last = self.batches.back().map_or(self.gone_up_to, |batch| batch.index);
        if !skipped.is_empty() && skipped.end > last {
            let skipped_from = Some(skipped.start);
            self.batches.push_back(Batch { index: skipped.end, events: Events::new(), whole: None, skipped_from });
        }
    }

    /// Discards all events, because the entry at `index` replaced the state that they describe.
    pub(crate) fn begin_anew(&mut self, index: u64) {
        let end = self.end();
        let gone_up_to = self.gone_up_to.max(index);
        *self = EventBuffer { first: end, most_bytes: self.most_bytes, ..EventBuffer::new(self.cap_bytes, gone_up_to) };
    }

    /// Returns whether to evict: the buffer is over the cap with more than [`MIN_EVENTS`], or over the hard limit.
    fn is_over(&self) -> bool {
        self.bytes > self.most_bytes || (self.bytes > self.cap_bytes && self.events > MIN_EVENTS)
    }

    /// Returns the number of buffered events.
    pub(crate) fn len(&self) -> usize {
        self.events
    }

    /// Returns whether the buffer has no events.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.events == 0
    }

    /// Returns the approximate size of the buffered events in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a new subscriber's starting position, and the range of requested indexes that were already dropped, if
    /// any.
    ///
    /// Index 0 starts with the oldest buffered batch, a negative index with the next batch to come, and any other with
    /// the first batch at or after that index.
    pub(crate) fn begin(&self, index: i64) -> (u64, Option<(u64, u64)>) {
        match u64::try_from(index) {
            Err(_) => (self.end(), None),
            Ok(0) => (self.first, None),
            Ok(index) => {
                let skipped = self.batches.partition_point(|batch| batch.index < index) as u64;
                let gap = (index <= self.gone_up_to).then_some((index, self.gone_up_to));
                (self.first + skipped, gap)
            }
        }
    }

    /// Reads the next message for a subscriber at `position`. `seen` is the index that it has read up to.
    pub(crate) fn next(&mut self, position: u64, seen: u64, filter: &EventFilter) -> Next {
        if position < self.first {
            return Next::Gap { from: seen + 1, to: self.gone_up_to, position: self.first };
        }
        let start = (position - self.first) as usize;
        for at in start..(start + BATCHES_A_STEP).min(self.batches.len()) {
            let batch = &mut self.batches[at];
            // Also when an index was asked for that is yet to come (R1.103): nothing below it is repeated.
            if i64::try_from(batch.index).is_ok_and(|index| index < filter.index) {
                continue;
            }
            let after = self.first + at as u64 + 1;
            if let (Some(skipped), Ok(from)) = (batch.skipped_from, u64::try_from(filter.index))
                && from > skipped.max(seen)
            {
                return Next::Gap { from, to: batch.index, position: after };
            }
            let wanted = batch.events.iter().filter(|event| filter.matches(event)).count();
            if wanted == 0 {
                continue;
            }
            // Only the next push evicts, so a reader of old events must not cache them all.
            let is_full = batch.whole.is_none() && self.bytes.saturating_sub(self.most_bytes) > self.most_bytes / 4;
            if is_full
                || wanted < batch.events.len()
                || batch.events.iter().any(|event| filter.redacted(event).is_some())
            {
                let events = batch.events.iter().filter(|event| filter.matches(event));
                let events = events.map(|event| filter.redacted(event).map_or(Cow::Borrowed(event), Cow::Owned));
                return Next::Message(event_message(batch.index, events), after);
            }
            let whole = batch.whole.get_or_insert_with(|| {
                let whole = event_message(batch.index, batch.events.iter().map(Cow::Borrowed));
                self.bytes += whole.len();
                whole
            });
            return Next::Message(whole.clone(), after);
        }
        let read = (start + BATCHES_A_STEP).min(self.batches.len()) as u64 + self.first;
        if read > position { Next::Skipped(read) } else { Next::Nothing }
    }

    /// The position after the last batch held.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.batches.len() as u64
    }

    /// Returns the last index that a subscriber need not receive, given its start from [`EventBuffer::begin`].
    pub(crate) fn last_before(&self, (position, gap): (u64, Option<(u64, u64)>)) -> u64 {
        match gap {
            // The subscriber is told of the gap first.
            Some((from, _)) => from.saturating_sub(1),
            None => self.index_before(position).unwrap_or(self.gone_up_to),
        }
    }

    /// The index of the batch before a position, if it is held.
    pub(crate) fn index_before(&self, position: u64) -> Option<u64> {
        let at = position.checked_sub(self.first + 1)?;
        self.batches.get(at as usize).map(|batch| batch.index)
    }
}

fn event_bytes(event: &Event) -> usize {
    event.payload.held_bytes() + event.key.len() + 128
}

/// Returns the event stream's heartbeat message.
pub(crate) fn heartbeat_message() -> Arc<[u8]> {
    resumable::heartbeat_message()
}

/// The last message of a stream that failed.
pub(crate) fn error_message(message: &str, code: i64) -> Arc<[u8]> {
    let error = Some(StreamError { message: message.to_owned(), code: Some(code) });
    EventStreamWrapper { error, event: None }.to_shared()
}

/// A gap as a document without events that names its bounds: clients that do not know the field pass over it.
pub(crate) fn gap_message(from: u64, to: u64) -> Arc<[u8]> {
    resumable::gap_message(from, to)
}

fn event_message<'a>(index: u64, events: impl Iterator<Item = Cow<'a, Event>>) -> Arc<[u8]> {
    let mut json = format!("{{\"Index\":{index},\"Events\":[");
    for (at, event) in events.enumerate() {
        let text = |s: &str| serde_json::Value::from(s).to_string();
        let filter_keys = if event.filter_keys.is_empty() {
            "null".to_owned()
        } else {
            serde_json::Value::from(event.filter_keys.iter().map(|k| k.to_string()).collect::<Vec<_>>()).to_string()
        };
        if at > 0 {
            json.push(',');
        }
        json.push_str(&format!(
            "{{\"Topic\":{},\"Type\":{},\"Key\":{},\"Namespace\":{},\"FilterKeys\":{filter_keys},\"Index\":{index},\
             \"Payload\":{}}}",
            text(event.topic),
            text(event.kind),
            text(&event.key),
            text(&event.namespace),
            event.payload.json(),
        ));
    }
    json.push_str("]}");
    resumable::wrap(json.into_bytes())
}

#[cfg(test)]
mod tests {
    use smallvec::SmallVec;

    use super::*;
    use crate::state::events::Payload;
    use crate::state::var::Var;
    use crate::wire::entry::var::EncryptedItems;
    use crate::wire::msgpack::SharedBytes;

    fn event() -> Events {
        SmallVec::from([Event {
            topic: "Node",
            kind: "NodeRegistration",
            key: "a".into(),
            filter_keys: Vec::new(),
            namespace: "".into(),
            payload: Payload::Node(Arc::default()),
        }])
    }

    fn wants(index: i64) -> EventFilter {
        EventFilter {
            topics: vec![("*".to_owned(), vec!["*".to_owned()])],
            namespace: "*".to_owned(),
            index,
            ..EventFilter::default()
        }
    }

    #[test]
    fn events_do_not_keep_the_items_of_deleted_variables() {
        let items = SharedBytes(vec![0; 30_000].into());
        let var =
            Var { encrypted: Some(EncryptedItems { key_id: "k".into(), bytes: items.clone() }), ..Var::default() };
        let (mut buffer, mut events) = (EventBuffer::new(1 << 20, 0), event());
        events[0].payload = Payload::Variable(Arc::new(var), true);
        buffer.push(1, events);
        assert_eq!((buffer.len(), Arc::strong_count(&items.0)), (1, 1));
    }

    // R4.17: who goes on from another server is told what this one no longer has.
    #[test]
    fn gap_covers_requested_indexes_that_the_buffer_lacks() {
        let mut buffer = EventBuffer::new(1 << 20, 0);
        (1..=60).for_each(|index| _ = buffer.push(index, event()));
        assert_eq!(buffer.last_before(buffer.begin(57)), 56);
        assert_eq!(buffer.last_before(buffer.begin(-1)), 60);
        buffer.begin_anew(63);
        assert_eq!(buffer.begin(57).1, Some((57, 63)));
        assert_eq!(buffer.last_before(buffer.begin(57)), 56);
        assert_eq!(buffer.last_before(buffer.begin(64)), 63);
        assert_eq!(buffer.last_before(buffer.begin(0)), 63);
    }

    // R1.103: a process that begins announces what it does not hold, and does not tell it afterwards.
    #[test]
    fn events_inside_an_announced_gap_are_not_buffered() {
        let mut buffer = EventBuffer::new(1 << 20, 7);
        assert_eq!(buffer.begin(5), (0, Some((5, 7))));
        for index in 6..=8 {
            buffer.push(index, event());
        }
        assert_eq!(buffer.len(), 1);
        assert!(matches!(buffer.next(0, 7, &wants(5)), Next::Message(_, 1)));
        assert_eq!(buffer.index_before(1), Some(8));
    }

    #[test]
    fn only_a_subscriber_that_has_seen_a_skipped_index_gets_a_gap() {
        let mut buffer = EventBuffer::new(1 << 20, 0);
        buffer.skip_indexes(11..1000);
        buffer.push(1012, event());
        let mut first = |index| buffer.next(buffer.begin(index).0, 0, &wants(index));
        assert_eq!(first(12), Next::Gap { from: 12, to: 1000, position: 1 });
        for index in [0, 5, 11, 1001] {
            assert!(matches!(first(index), Next::Message(_, 2)), "{index}");
        }
    }

    // R1.103: only indexes from the one asked for, also when that one is yet to come.
    #[test]
    fn events_below_the_requested_index_are_skipped() {
        let mut buffer = EventBuffer::new(1 << 20, 0);
        let (position, gap) = buffer.begin(9);
        assert_eq!((position, gap), (0, None));
        buffer.push(8, event());
        assert_eq!(buffer.next(position, 0, &wants(9)), Next::Skipped(1));
        buffer.push(9, event());
        assert!(matches!(buffer.next(1, 8, &wants(9)), Next::Message(_, 2)));
        assert!(matches!(buffer.next(0, 0, &wants(-1)), Next::Message(_, 1)));
    }

    #[test]
    fn the_memory_limit_overrides_the_least_number_of_events() {
        let mut buffer = EventBuffer::new(1 << 20, 0).within(50_000);
        buffer.begin_anew(1);
        let dropped: usize = (2..1000).map(|index| buffer.push(index, event())).sum();
        assert!(dropped > 0 && !buffer.is_empty() && buffer.bytes() <= 50_000);
    }
}
