//! Serves streaming calls over HTTP: starts them from a request, and sends the response as fast as the client reads.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::api::http::reply::text_reply;
use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::server::conns::StreamUse;
use crate::server::streams::context::StreamContext;
use crate::server::streams::http_stream::{BLOCKED_MAX, HttpCall, HttpStream, ResponseAction};
use crate::wire::http::HttpReply;

use super::ServedStream;
use super::ServedStreams;
use super::StreamKind;

/// The stream of an HTTP connection.
const STREAM: StreamId = StreamId(0);

/// Error text for callers whose stream has not begun when the server shuts down.
const STOPPING: &str = "server is shutting down";

impl ServedStreams {
    /// Begins a streaming call whose messages are the reply to a request.
    pub(in crate::server) fn begin_http(&mut self, cx: &mut StreamContext<'_>, conn: ConnId, call: HttpCall) {
        let mut stream = HttpStream::new(call.form, cx.settings.conn.max_message_bytes);
        stream.is_consul = call.is_consul;
        // A client that has closed its half is assumed to be gone (R1.97).
        if stream.is_endless() && cx.conns.has_peer_finished(conn) {
            cx.with_conn(conn, |now, c| c.close(now));
            return;
        }
        cx.outputs.metrics.count(Id::StreamingRequest);
        let (early, finished) = call.upload;
        let kind = StreamKind::Starting { body: call.argument.into(), base: 0, early, finished };
        let key = self.by_key.insert(ServedStream {
            http: Some(Box::new(stream)),
            ..ServedStream::new(conn, STREAM, call.method, kind)
        });
        cx.conns.set_busy(conn, STREAM, Some(StreamUse::Stream(key)));
        self.actions.push_back(super::StreamAction::Route(key));
    }

    /// Returns whether the stream is an HTTP response that continues for as long as its client listens.
    pub(in crate::server) fn is_endless_reply(&self, key: Key) -> bool {
        self.by_key.get(key).and_then(|served| served.http.as_ref()).is_some_and(|http| http.is_endless())
    }

    /// Begins the reply before there is anything to send.
    pub(super) fn begin_reply(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        if let Some(http) = &mut served.http
            && let Some(action) = http.begin()
        {
            http.apply_action(cx, served.conn, action);
        }
    }
}

impl HttpStream {
    /// Sends as many messages as the HTTP connection accepts. Returns the number of message bytes consumed, and whether
    /// the response has ended.
    pub(super) fn send(
        &mut self,
        cx: &mut StreamContext<'_>,
        conn: ConnId,
        messages: &mut VecDeque<(Arc<[u8]>, usize)>,
    ) -> (usize, bool) {
        let (mut used, mut sent) = (0, 0);
        loop {
            sent += cx.send_queue((conn, STREAM), &mut self.out);
            if !self.out.is_empty() {
                break;
            }
            let Some((message, _)) = messages.pop_front() else { break };
            used += message.len();
            for action in self.take(&message) {
                if self.apply_action(cx, conn, action) {
                    return (used, true);
                }
            }
        }
        if self.out.is_empty() {
            self.blocked_until = None;
        } else if sent > 0 || self.blocked_until.is_none() {
            self.blocked_until = Some(cx.now + BLOCKED_MAX);
        }
        (used, false)
    }

    /// Performs an action on the HTTP response. Returns `true` if that ends the response.
    fn apply_action(&mut self, cx: &mut StreamContext<'_>, conn: ConnId, action: ResponseAction) -> bool {
        match action {
            ResponseAction::Begin(headers) => cx.http_begin(conn, headers),
            ResponseAction::Body(bytes) => self.out.push_back((bytes, 0)),
            ResponseAction::Reply(reply) => {
                cx.conns.set_busy(conn, STREAM, None);
                cx.http_send(conn, reply, false);
                return true;
            }
            ResponseAction::Abort => {
                cx.send_queue((conn, STREAM), &mut self.out);
                cx.with_conn(conn, |now, c| c.http_abort(now));
                return true;
            }
        }
        false
    }

    /// Sends a response for a stream that ended without one: 503 during shutdown, and otherwise an empty 200.
    pub(super) fn answer_ended(&self, cx: &mut StreamContext<'_>, conn: ConnId) {
        if !self.is_answered() {
            let empty = HttpReply { status: 200, ..HttpReply::default() };
            cx.http_send(conn, if cx.conns.is_draining { text_reply(503, STOPPING) } else { empty }, false);
        }
    }
}
