//! Converts the messages of a streaming call into an HTTP response body, independently of any connection.
//!
//! The response begins only once the first message shows success: an error in that message becomes the whole response,
//! with its own status. Source: Nomad `command/agent/event_endpoint.go`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::api::StreamingMethod;
use crate::api::http::{StreamBody, consul_meta_headers, render_stream_error, snapshot};
use crate::base::time::Instant;
use crate::wire::body::operator::SnapshotRestoreResponse;
use crate::wire::http::HttpReply;
use crate::wire::msgpack::{DecodeError, Messages, Msg};
use crate::wire::streaming::{EventStreamWrapper, StreamErrWrapper};

/// Time after which a client that reads nothing is disconnected.
pub(in crate::server) const BLOCKED_MAX: Duration = Duration::from_secs(40);

/// The kind of HTTP response that a stream's messages are converted to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum ResponseKind {
    /// A body without a known end, or an archive.
    Body(StreamBody),
    /// The one message of Operator.SnapshotRestore.
    Restored,
}

/// An action on the HTTP response, derived from a message.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::server) enum ResponseAction {
    /// Begin a reply with these headers.
    Begin(Vec<(&'static str, String)>),
    /// Append these bytes to the body.
    Body(Arc<[u8]>),
    /// Send this as the complete response.
    Reply(HttpReply),
    /// Abort the response, so that the client can tell that it is incomplete.
    Abort,
}

/// The state of one streamed HTTP response.
#[derive(Debug)]
pub(in crate::server) struct HttpStream {
    pub(in crate::server) form: ResponseKind,
    /// Whether the request came to Consul's port, which has headers of its own.
    pub(super) is_consul: bool,
    max_message_bytes: usize,
    messages: Messages,
    begun: bool,
    /// Whether the response is finished, so that further messages are ignored.
    over: bool,
    /// Body bytes that the connection has not accepted yet.
    pub(in crate::server) out: VecDeque<(Arc<[u8]>, usize)>,
    /// Time at which a blocked client is disconnected unless it reads something.
    pub(super) blocked_until: Option<Instant>,
}

impl HttpStream {
    /// Creates the state for a stream whose messages have at most `max_message_bytes` each.
    pub(in crate::server) fn new(form: ResponseKind, max_message_bytes: usize) -> HttpStream {
        HttpStream {
            form,
            is_consul: false,
            max_message_bytes,
            messages: Messages::default(),
            begun: false,
            over: false,
            out: VecDeque::new(),
            blocked_until: None,
        }
    }

    /// Whether the reply goes on for as long as its client listens.
    pub(super) fn is_endless(&self) -> bool {
        !matches!(self.form, ResponseKind::Restored | ResponseKind::Body(StreamBody::Snapshot))
    }

    /// Whether the reply has begun, or is whole.
    pub(super) fn is_answered(&self) -> bool {
        self.begun || self.over
    }

    /// Returns the action that begins the response, unless it has already begun.
    pub(in crate::server) fn begin(&mut self) -> Option<ResponseAction> {
        if self.is_answered() {
            return None;
        }
        self.begun = true;
        let content_type = match self.form {
            ResponseKind::Body(StreamBody::Events | StreamBody::MonitorJson) => "application/json",
            ResponseKind::Body(StreamBody::MonitorPlain) => "text/plain",
            ResponseKind::Body(StreamBody::Snapshot) | ResponseKind::Restored => "application/x-gzip",
        };
        let mut headers = vec![("Content-Type", content_type.to_owned())];
        if self.is_endless() {
            headers.push(("Cache-Control", "no-cache".to_owned()));
            // Otherwise nginx holds back the data until its buffer is full.
            headers.push(("X-Accel-Buffering", "no".to_owned()));
        } else {
            headers.push(("Cache-Control", "no-store".to_owned()));
        }
        Some(ResponseAction::Begin(headers))
    }

    /// Consumes message bytes, split at any point, and returns the resulting actions.
    pub(in crate::server) fn take(&mut self, bytes: &Arc<[u8]>) -> Vec<ResponseAction> {
        let mut actions = Vec::new();
        if self.over {
            return actions;
        }
        if self.begun && self.form == ResponseKind::Body(StreamBody::Snapshot) {
            return vec![ResponseAction::Body(Arc::clone(bytes))];
        }
        let mut messages = std::mem::take(&mut self.messages);
        messages.push(bytes);
        while !self.over {
            let taken = match messages.next(self.max_message_bytes) {
                Ok(None) => break,
                Ok(Some(message)) => self.message(message, &mut actions),
                Err(error) => Err(error),
            };
            if let Err(error) = taken {
                self.fail(500, &error.to_string(), &mut actions);
            }
            if self.begun && self.form == ResponseKind::Body(StreamBody::Snapshot) {
                let rest = messages.take_rest();
                actions.extend((!rest.is_empty()).then(|| ResponseAction::Body(rest.into())));
            }
        }
        if !self.over {
            self.messages = messages;
        }
        actions
    }

    fn message(&mut self, message: &[u8], actions: &mut Vec<ResponseAction>) -> Result<(), DecodeError> {
        match self.form {
            ResponseKind::Body(StreamBody::Events) => {
                let EventStreamWrapper { error, event } = EventStreamWrapper::from_bytes(message)?;
                match error {
                    Some(error) => self.fail(error.code.unwrap_or(500), &error.message, actions),
                    None => {
                        let mut document = event.unwrap_or_default().data.0;
                        document.push(b'\n');
                        self.body(document, actions);
                    }
                }
            }
            ResponseKind::Body(StreamBody::MonitorPlain | StreamBody::MonitorJson) => {
                let StreamErrWrapper { error, payload } = StreamErrWrapper::from_bytes(message)?;
                match error {
                    Some(error) => self.fail(error.code.unwrap_or(500), &error.message, actions),
                    None => self.body(payload.unwrap_or_default().0, actions),
                }
            }
            ResponseKind::Body(StreamBody::Snapshot) | ResponseKind::Restored => {
                // The reply to a save has a part of the same fields.
                let whole = SnapshotRestoreResponse::from_bytes(message)?;
                let reply = &whole.result;
                if reply.error_code != 0 || !reply.error_msg.is_empty() {
                    self.fail(reply.error_code, &reply.error_msg, actions);
                } else if self.form == ResponseKind::Restored {
                    self.over = true;
                    let index = if self.is_consul { "X-Consul-Index" } else { "X-Nomad-Index" };
                    let response = snapshot::restored(&whole).with_headers([(index, reply.meta.index.to_string())]);
                    actions.push(ResponseAction::Reply(response));
                } else if let Some(ResponseAction::Begin(mut headers)) = self.begin() {
                    headers.push(("Digest", reply.snapshot_checksum.clone()));
                    headers.extend(self.is_consul.then(|| consul_meta_headers(&reply.meta)).into_iter().flatten());
                    actions.push(ResponseAction::Begin(headers));
                }
            }
        }
        Ok(())
    }

    fn body(&mut self, bytes: Vec<u8>, actions: &mut Vec<ResponseAction>) {
        actions.extend(self.begin());
        actions.push(ResponseAction::Body(bytes.into()));
    }

    fn fail(&mut self, code: i64, text: &str, actions: &mut Vec<ResponseAction>) {
        self.over = true;
        actions.push(if self.begun {
            ResponseAction::Abort
        } else {
            ResponseAction::Reply(render_stream_error(code, text))
        });
    }
}

/// A request that is a streaming call.
pub(in crate::server) struct HttpCall {
    pub(in crate::server) method: &'static StreamingMethod,
    pub(in crate::server) argument: Vec<u8>,
    pub(in crate::server) form: ResponseKind,
    pub(in crate::server) is_consul: bool,
    /// The part of an upload that has arrived, and whether it is complete.
    pub(in crate::server) upload: (Vec<u8>, bool),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api;
    use crate::wire::body::operator::SnapshotSaveResponse;
    use crate::wire::msgpack::Bytes;

    const EVENTS: ResponseKind = ResponseKind::Body(StreamBody::Events);
    const MONITOR: ResponseKind = ResponseKind::Body(StreamBody::MonitorPlain);
    const SNAPSHOT: ResponseKind = ResponseKind::Body(StreamBody::Snapshot);

    fn stream(form: ResponseKind) -> HttpStream {
        HttpStream::new(form, 1000)
    }

    fn payload(text: &str) -> Vec<u8> {
        StreamErrWrapper { error: None, payload: Some(Bytes(text.into())) }.to_bytes()
    }

    /// Headers, body, answer, broken off.
    type Came = (Vec<String>, Vec<u8>, Option<(u16, Vec<u8>)>, bool);

    /// Feeds `messages` to a stream in pieces, and returns the response that results.
    fn run(form: ResponseKind, messages: &[u8], cut: usize) -> Came {
        let mut stream = stream(form);
        let (mut headers, mut body, mut answer, mut broken) = (Vec::new(), Vec::new(), None, false);
        for piece in [&messages[..cut], &messages[cut..]] {
            for action in stream.take(&piece.into()) {
                match action {
                    ResponseAction::Begin(with) => {
                        headers.extend(with.iter().map(|(name, value)| format!("{name}: {value}")))
                    }
                    ResponseAction::Body(bytes) => body.extend_from_slice(&bytes),
                    ResponseAction::Reply(reply) => answer = Some((reply.status, reply.body)),
                    ResponseAction::Abort => broken = true,
                }
            }
        }
        (headers, body, answer, broken)
    }

    #[test]
    fn messages_are_unwrapped_however_they_are_cut() {
        let events =
            [super::super::events::heartbeat_message().to_vec(), super::super::events::gap_message(1, 2).to_vec()];
        let save = SnapshotSaveResponse { snapshot_checksum: "sha-256=x".into(), ..SnapshotSaveResponse::default() };
        for (form, messages, headers, body) in [
            (
                EVENTS,
                events.concat(),
                vec!["Content-Type: application/json", "Cache-Control: no-cache", "X-Accel-Buffering: no"],
                "{}\n{\"Index\":2,\"Events\":[],\"Gap\":{\"From\":1,\"To\":2}}\n",
            ),
            (
                MONITOR,
                [payload("a\n"), payload(""), payload("b\n")].concat(),
                vec!["Content-Type: text/plain", "Cache-Control: no-cache", "X-Accel-Buffering: no"],
                "a\nb\n",
            ),
            (
                ResponseKind::Body(StreamBody::MonitorJson),
                [payload("{}"), payload("{}")].concat(),
                vec!["Content-Type: application/json", "Cache-Control: no-cache", "X-Accel-Buffering: no"],
                "{}{}",
            ),
            (
                SNAPSHOT,
                [save.to_bytes(), b"\x1f\x8bwhatever".to_vec()].concat(),
                vec!["Content-Type: application/x-gzip", "Cache-Control: no-store", "Digest: sha-256=x"],
                "",
            ),
        ] {
            for cut in 0..=messages.len() {
                let (got_headers, got_body, answer, broken) = run(form, &messages, cut);
                assert_eq!(
                    (got_headers, answer, broken),
                    (headers.iter().map(|h| h.to_string()).collect(), None, false)
                );
                let body = if form == SNAPSHOT { b"\x1f\x8bwhatever" } else { body.as_bytes() };
                assert_eq!(got_body, body, "{form:?} cut at {cut}");
            }
        }
    }

    #[test]
    fn an_error_in_the_first_message_is_the_answer_and_a_later_one_breaks_off() {
        for (form, method) in [
            (EVENTS, "Event.Stream"),
            (MONITOR, "Agent.Monitor"),
            (SNAPSHOT, "Operator.SnapshotSave"),
            (ResponseKind::Restored, "Operator.SnapshotRestore"),
        ] {
            let error = api::stream_error(method, "RPC Error:: 403,Permission denied");
            for cut in 0..=error.len() {
                let (headers, body, answer, broken) = run(form, &error, cut);
                assert_eq!(answer, Some((403, b"Permission denied".to_vec())), "{method}");
                assert_eq!((headers, body, broken), (vec![], vec![], false));
            }
        }
        let late = [payload("a\n"), api::stream_error("Agent.Monitor", "no more"), payload("b\n")].concat();
        let (_, body, answer, broken) = run(MONITOR, &late, 5);
        assert_eq!((body, answer, broken), (b"a\n".to_vec(), None, true));
    }

    #[test]
    fn invalid_or_oversized_stream_message_is_an_error() {
        for bytes in [&[0xc1][..], &[0xdb, 0, 1, 0, 0], &payload("x")[..1]] {
            let mut stream = stream(MONITOR);
            let actions = stream.take(&bytes.into());
            let is_error = matches!(actions.as_slice(), [ResponseAction::Reply(HttpReply { status: 500, .. })]);
            assert_eq!(is_error, bytes.len() != 1 || bytes[0] == 0xc1, "{bytes:?}");
            assert!(!stream.is_answered() || stream.take(&payload("x").into()).is_empty());
        }
    }

    #[test]
    fn the_end_of_a_restore_is_answered_with_its_index() {
        let mut done = SnapshotSaveResponse::default();
        done.meta.index = 7;
        let mut stream = stream(ResponseKind::Restored);
        let actions = stream.take(&done.to_shared());
        let [ResponseAction::Reply(reply)] = actions.as_slice() else { panic!("{actions:?}") };
        assert_eq!((reply.status, reply.body.trim_ascii()), (200, &br#"{"Backup":null,"Warnings":[]}"#[..]));
        assert!(reply.headers.contains(&("X-Nomad-Index", "7".to_owned())));
    }
}
