//! Opens, reads and records the event streams of a simulated client.

use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::msgpack::Msg;
use crate::wire::streaming::{EventStreamWrapper, StreamingAck};

use super::client::{Client, InFlight};
use super::requests;
use super::workload::Role;
use crate::sim::context::SimContext;
use crate::sim::history::{Document, Subscription};

impl Client {
    /// Opens an event stream: of one node, of services, or of everything.
    pub(super) fn subscribe(
        &mut self,
        cx: &mut SimContext,
        channel: usize,
        node: Option<usize>,
        of_services: bool,
        from: i64,
    ) {
        self.dial(cx);
        let id = node.and_then(|node| cx.fleet.get(node)).map(|node| node.id.clone());
        let argument =
            if of_services { requests::service_stream(from) } else { requests::event_stream(from, id.as_deref()) };
        let now = cx.now;
        let Some(connection) = &mut self.connection else { return };
        let Some(stream) = connection.transport.open_streaming(now, "Event.Stream", &argument) else {
            self.hang_up(cx);
            return self.act_after(cx, channel, Duration::from_millis(100));
        };
        let incarnation = cx.incarnation_at(self.host);
        let subscription = cx.history.subscriptions.len();
        cx.history.subscriptions.push(Subscription {
            client: self.number,
            incarnation,
            node,
            of_services,
            from,
            opened: now,
            begun: None,
            documents: Vec::new(),
            ended: None,
            whole: false,
        });
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.busy = Some(InFlight::Events { subscription, stream, acked: false });
        }
        self.flush(cx);
    }

    /// Decodes and records the messages received on a channel's event stream.
    pub(super) fn on_events(&mut self, cx: &mut SimContext, channel: usize) {
        loop {
            let (Some(connection), Some(held)) = (&mut self.connection, self.channels.get_mut(channel)) else { return };
            let Some(InFlight::Events { subscription, stream, acked }) = &mut held.busy else { return };
            let value = match connection.transport.take_value(*stream) {
                Ok(None) => return,
                Ok(Some(value)) => value,
                Err(why) => return self.garbled(cx, &why),
            };
            let (subscription, stream) = (*subscription, *stream);
            if !std::mem::replace(acked, true) {
                match StreamingAck::from_bytes(&value) {
                    Ok(ack) if ack.error.is_empty() => continue,
                    Ok(_) => return self.stream_ended(cx, stream),
                    Err(why) => return self.garbled(cx, &format!("an ack: {why}")),
                }
            }
            let wrapper = match EventStreamWrapper::from_bytes(&value) {
                Ok(wrapper) => wrapper,
                Err(why) => return self.garbled(cx, &format!("an event: {why}")),
            };
            let Some(event) = wrapper.event.filter(|_| wrapper.error.is_none()) else {
                return self.stream_ended(cx, stream);
            };
            let Ok(json) = serde_json::from_slice::<serde_json::Value>(&event.data.0) else {
                return self.garbled(cx, "an event's document is no JSON");
            };
            let now = cx.now;
            let Some(seen) = cx.history.subscriptions.get_mut(subscription) else { return };
            seen.begun.get_or_insert(now);
            if let Some(document) = document(now, &json) {
                if let Role::Subscriber { from, .. } | Role::ServiceSubscriber { from } = &mut held.role {
                    *from = (*from).max(i64::try_from(document.index).unwrap_or(0) + 1);
                }
                seen.documents.push(document);
            }
        }
    }
}

/// Parses a document with events or a gap. Returns `None` for a heartbeat.
fn document(at: Instant, json: &serde_json::Value) -> Option<Document> {
    let index = json.get("Index")?.as_u64()?;
    let text = |event: &serde_json::Value, key: &str| event.get(key).and_then(|v| v.as_str()).unwrap_or("").to_owned();
    let events = json.get("Events").and_then(|events| events.as_array());
    let events = events.map(|events| {
        let one = |event: &serde_json::Value| (text(event, "Type"), text(event, "Key"), hash_of(event.get("Payload")));
        events.iter().map(one).collect()
    });
    let gap = json.get("Gap").and_then(|gap| Some((gap.get("From")?.as_u64()?, gap.get("To")?.as_u64()?)));
    Some(Document { at, index, events: events.unwrap_or_default(), gap })
}

/// A hash of a JSON value, the same for equal values.
pub(in crate::sim) fn hash_of(value: Option<&serde_json::Value>) -> u64 {
    let mut trace = crate::sim::trace::Trace::default();
    if let Some(value) = value {
        trace.bytes(value.to_string().as_bytes());
    }
    trace.hash()
}
