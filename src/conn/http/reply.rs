//! Writes HTTP replies, either complete or streamed. The owner decides when to reply.
//!
//! A streamed reply is chunked (RFC 9112 section 7.1), or for HTTP/1.0 ends with the connection (section 6.3).

use crate::base::ascii::push_decimal;
use crate::conn::Event;
use crate::conn::large::{Outgoing, SharedBody};
use crate::conn::report::{Cause, Report};
use crate::conn::single::STREAM;
use crate::conn::stream::LayerContext;
use crate::wire::http::{self, HttpReply};

use super::{Http, Stage, after};

/// Bytes reserved for the status line of a complete reply and for the fields that this layer adds.
const OWN_HEAD_BYTES: usize = 160;

/// The way the end of a streamed reply is marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// By a last chunk.
    Chunked,
    /// By the end of the connection.
    UntilClose,
}

impl Http {
    /// Sends a complete reply, with a Date field and a default for Cache-Control if `date` is given. The body is
    /// taken from `shared` if that is given.
    pub(in crate::conn) fn reply(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        reply: &HttpReply,
        date: Option<&str>,
        shared: Option<SharedBody>,
    ) {
        if !self.is_with_owner() || self.answering.is_some() {
            return;
        }
        self.keeps_alive &= !self.draining && !matches!(self.stage, Stage::Upload(_));
        forget_upload(layer_cx);
        self.decline_body();
        if let Some(shared) = shared.filter(|_| !self.body_of(reply).is_empty()) {
            self.write(layer_cx.out, reply, &[], date, self.keeps_alive);
            self.stage = Stage::Sending(Box::new(Outgoing::new(shared)));
            return self.send_shared(layer_cx);
        }
        self.write(layer_cx.out, reply, self.body_of(reply), date, self.keeps_alive);
        self.answered(layer_cx);
    }

    /// Starts a streamed reply. The rest of an upload is discarded as it arrives.
    pub(in crate::conn) fn begin_reply(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        status: u16,
        headers: &[(&str, String)],
    ) {
        if !self.is_with_owner() || self.answering.is_some() {
            return;
        }
        forget_upload(layer_cx);
        self.decline_body();
        let framing = if self.minor_version > 0 { Framing::Chunked } else { Framing::UntilClose };
        self.keeps_alive &= !self.draining && framing == Framing::Chunked;
        if matches!(self.stage, Stage::Upload(_)) {
            self.keeps_alive = false;
            self.discards_input = true;
            self.stage = Stage::InHand;
            self.deadline = None;
            self.input = Vec::new();
        }
        self.answering = Some(framing);
        let headers = headers.iter().map(|(name, value)| (*name, value.as_str()));
        let chunked = (framing == Framing::Chunked).then_some(("Transfer-Encoding", "chunked"));
        let close = (!self.keeps_alive).then_some(("Connection", "close"));
        let added = [Some(("Vary", "Accept-Encoding")), chunked, close];
        http::encode_reply_head(layer_cx.out, status, headers.chain(added.into_iter().flatten()));
    }

    /// Whether a streamed reply is in progress.
    pub(in crate::conn) fn can_send(&self) -> bool {
        self.answering.is_some()
    }

    /// Sends as much of `bytes` as fits in the outbox, and returns the number of bytes accepted.
    pub(in crate::conn) fn send_bytes(&mut self, layer_cx: &mut LayerContext<'_>, bytes: &[u8]) -> usize {
        let Some(framing) = self.answering else { return 0 };
        if self.is_head {
            return bytes.len();
        }
        let (now, later) = bytes.split_at(bytes.len().min(layer_cx.free_bytes()));
        self.starved |= !later.is_empty();
        match framing {
            Framing::Chunked => http::encode_chunk(layer_cx.out, now),
            Framing::UntilClose => layer_cx.out.extend_from_slice(now),
        }
        now.len()
    }

    /// Closes the connection without completing the streamed reply.
    pub(in crate::conn) fn abort_reply(&mut self) {
        if self.answering.is_some() {
            self.over();
        }
    }

    /// Completes the streamed reply.
    pub(in crate::conn) fn end_reply(&mut self, layer_cx: &mut LayerContext<'_>) {
        let Some(framing) = self.answering.take() else { return };
        if framing == Framing::Chunked && !self.is_head {
            layer_cx.out.extend_from_slice(http::LAST_CHUNK);
        }
        self.answered(layer_cx);
    }

    /// Sends `100 Continue` if the client is waiting for it.
    pub(in crate::conn) fn send_continue(&mut self, layer_cx: &mut LayerContext<'_>) {
        if std::mem::take(&mut self.expects_continue) && matches!(self.stage, Stage::Upload(_)) {
            http::encode_reply_head(layer_cx.out, 100, []);
        }
    }

    /// Replies with an error status and closes the connection.
    pub(super) fn refuse(&mut self, layer_cx: &mut LayerContext<'_>, status: u16, text: &str) {
        self.refuse_for(layer_cx, Cause::Http, status, text);
    }

    /// Like [`Http::refuse`], but reports `cause` instead of a bad request.
    pub(super) fn refuse_for(&mut self, layer_cx: &mut LayerContext<'_>, cause: Cause, status: u16, text: &str) {
        if matches!(self.stage, Stage::Upload(_)) {
            layer_cx.events.push_back(Event::Gone(STREAM));
        }
        let fields = format!("status={status} error={text:?}");
        layer_cx.events.push_back(Event::Report(Report { cause, fields }));
        let content_type = ("Content-Type", "text/plain; charset=utf-8".to_owned());
        let reply = HttpReply { status, headers: vec![content_type], body: text.into() };
        self.write(layer_cx.out, &reply, self.body_of(&reply), None, false);
        self.over();
    }

    /// Moves on to the next request after a reply, or closes the connection.
    pub(super) fn answered(&mut self, layer_cx: &mut LayerContext<'_>) {
        self.starved = false;
        if let Some(remaining) = self.unwanted.take() {
            self.stage = Stage::Skipping(*remaining, layer_cx.limits.http_max_body_bytes);
            self.deadline = after(layer_cx.now, layer_cx.limits.http_body_timeout);
            return self.advance(layer_cx);
        }
        if !self.keeps_alive {
            return self.over();
        }
        self.stage = Stage::Idle;
        self.unused_bytes = 0;
        self.deadline = after(layer_cx.now, layer_cx.limits.http_idle_timeout);
        if self.draining {
            // The client was not told that the connection ends, and may send another request.
            self.drain(layer_cx.now);
        }
        self.advance(layer_cx);
    }

    /// Returns the bytes that follow the head of a reply.
    fn body_of<'a>(&self, reply: &'a HttpReply) -> &'a [u8] {
        if has_body(reply) && !self.is_head { &reply.body } else { &[] }
    }

    fn write(&self, out: &mut Vec<u8>, reply: &HttpReply, body: &[u8], date: Option<&str>, keeps_alive: bool) {
        let headers = reply.headers.iter().map(|(name, value)| (*name, value.as_str()));
        let field_bytes: usize = headers.clone().map(|(name, value)| name.len() + value.len() + ": \r\n".len()).sum();
        out.reserve(OWN_HEAD_BYTES + field_bytes + body.len());
        http::begin_reply_head(out, reply.status, headers);
        if let Some(date) = date {
            out.extend_from_slice(b"Date: ");
            out.extend_from_slice(date.as_bytes());
            out.extend_from_slice(b"\r\n");
            // Many replies hold secrets, and caches do not know that X-Nomad-Token makes a reply private.
            if !reply.headers.iter().any(|(name, _)| *name == "Cache-Control") {
                out.extend_from_slice(b"Cache-Control: no-store\r\n");
            }
        }
        out.extend_from_slice(b"Vary: Accept-Encoding\r\n");
        if has_body(reply) {
            out.extend_from_slice(b"Content-Length: ");
            push_decimal(out, reply.body.len());
            out.extend_from_slice(b"\r\n");
        }
        match (keeps_alive, self.minor_version) {
            (false, _) => out.extend_from_slice(b"Connection: close\r\n"),
            (true, 0) => out.extend_from_slice(b"Connection: keep-alive\r\n"),
            (true, _) => {}
        }
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(body);
    }
}

fn has_body(reply: &HttpReply) -> bool {
    !matches!(reply.status, 100..=199 | 204 | 304)
}

/// Drops the pending events of an upload that has been answered.
fn forget_upload(layer_cx: &mut LayerContext<'_>) {
    layer_cx.events.retain(|event| !matches!(event, Event::Bytes { .. } | Event::Finished(_)));
}
