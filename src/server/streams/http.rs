//! Serves streaming calls over HTTP: starts them from a request, and sends the response as fast as the client reads.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::server::conns::Busy;
use crate::server::streams::context::Hands;
use crate::server::streams::http_stream::{Act, BLOCKED_MAX, HttpCall, HttpStream};
use crate::wire::http::HttpReply;

use super::Kind;
use super::Source;
use super::Sources;

/// The stream of an HTTP connection.
const STREAM: StreamId = StreamId(0);

/// Error text for callers whose stream has not begun when the server shuts down.
const STOPPING: &str = "server is shutting down";

impl Sources {
    /// Begins a streaming call whose messages are the reply to a request.
    pub(in crate::server) fn begin_http(&mut self, h: &mut Hands<'_>, conn: ConnId, call: HttpCall) {
        let stream = HttpStream::new(call.form, h.settings.conn.max_message_bytes);
        // A client that has closed its half is assumed to be gone (R1.97).
        if stream.is_endless() && h.conns.has_peer_finished(conn) {
            h.with(conn, |now, c| c.close(now));
            return;
        }
        h.voice.metrics.count(Id::StreamingRequest);
        let (early, finished) = call.upload;
        let kind = Kind::Starting { body: call.argument.into(), base: 0, early, finished };
        let key =
            self.by_key.insert(Source { http: Some(Box::new(stream)), ..Source::new(conn, STREAM, call.method, kind) });
        h.conns.set_busy(conn, STREAM, Some(Busy::Source(key)));
        self.acts.push_back(super::Act::Route(key));
    }

    /// Returns whether the stream is an HTTP response that continues for as long as its client listens.
    pub(in crate::server) fn is_endless_reply(&self, key: Key) -> bool {
        self.by_key.get(key).and_then(|source| source.http.as_ref()).is_some_and(|http| http.is_endless())
    }

    /// Begins the reply before there is anything to send.
    pub(super) fn begin_reply(&mut self, h: &mut Hands<'_>, key: Key) {
        let Some(source) = self.by_key.get_mut(key) else { return };
        let conn = source.conn;
        if let Some(act) = source.http.as_mut().and_then(|http| http.begin()) {
            self.act(h, conn, act, &mut VecDeque::new());
        }
    }

    /// Sends as many messages as the HTTP connection accepts. Returns the number of message bytes consumed, and whether
    /// the response has ended.
    pub(super) fn send_unwrapped(
        &mut self,
        h: &mut Hands<'_>,
        conn: ConnId,
        http: &mut HttpStream,
        messages: &mut VecDeque<(Arc<[u8]>, usize)>,
    ) -> (usize, bool) {
        let (mut used, mut sent) = (0, 0);
        loop {
            sent += h.send_queue((conn, STREAM), &mut http.out);
            if !http.out.is_empty() {
                break;
            }
            let Some((message, _)) = messages.pop_front() else { break };
            used += message.len();
            for act in http.take(&message) {
                if self.act(h, conn, act, &mut http.out) {
                    return (used, true);
                }
            }
        }
        if http.out.is_empty() {
            http.blocked_until = None;
        } else if sent > 0 || http.blocked_until.is_none() {
            http.blocked_until = Some(h.now + BLOCKED_MAX);
        }
        (used, false)
    }

    /// Performs an action on the HTTP response. Returns `true` if that ends the response.
    fn act(&mut self, h: &mut Hands<'_>, conn: ConnId, act: Act, out: &mut VecDeque<(Arc<[u8]>, usize)>) -> bool {
        match act {
            Act::Begin(headers) => h.http_begin(conn, headers),
            Act::Body(bytes) => out.push_back((bytes, 0)),
            Act::Reply(reply) => {
                h.conns.set_busy(conn, STREAM, None);
                h.http_send(conn, reply, false);
                return true;
            }
            Act::BreakOff => {
                h.send_queue((conn, STREAM), out);
                h.with(conn, |now, c| c.http_abort(now));
                return true;
            }
        }
        false
    }

    /// Sends a response for a stream that ended without one: 503 during shutdown, and otherwise an empty 200.
    pub(super) fn answer_ended(&mut self, h: &mut Hands<'_>, source: &Source) {
        let Some(http) = &source.http else { return };
        if http.is_answered() {
            return;
        }
        if h.conns.is_draining {
            let body = STOPPING.into();
            let headers = vec![("Content-Type", "text/plain; charset=utf-8".to_owned())];
            h.http_send(source.conn, HttpReply { status: 503, headers, body }, false);
        } else {
            h.http_send(source.conn, HttpReply { status: 200, ..HttpReply::default() }, false);
        }
    }

    /// Returns whether an HTTP client has read nothing for so long that it must be disconnected.
    pub(super) fn gave_up_reading(&self, now: Instant, key: Key) -> bool {
        let http = self.by_key.get(key).and_then(|source| source.http.as_ref());
        http.and_then(|http| http.blocked_until).is_some_and(|until| until <= now)
    }
}
