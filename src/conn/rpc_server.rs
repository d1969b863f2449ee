//! The serving side of an RPC stream: reads calls and writes replies, one at a time and in order.
//!
//! Source: net-rpc-msgpackrpc `codec.go`. A stream holds no buffer while it waits for the next call or for the reply to
//! the current one.

use std::time::Duration;

use crate::base::progress::extended;
use crate::base::time::Instant;
use crate::wire::class::{Class, ErrorKind};
use crate::wire::msgpack::Encoder;
use crate::wire::rpc::{self, RequestHead};

use super::large::{Grant, Outgoing, SharedBody};
use super::linger::DRAINING_ERROR;
use super::message::{Input, Malformed, MessageScan, Output, TOO_MUCH};
use super::report::Cause;
use super::stream::{Context, Disposition};
use super::{Answer, Event, RpcCall};

/// Largest reply body that is copied into one buffer with its head. Larger bodies are sent separately.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// Time without progress after which a stream with an incomplete request is reset.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Time without input after which the stream of a denied request ends.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// The serving side of a stream of calls.
#[derive(Debug, Default)]
pub(super) struct RpcServer {
    /// Bytes of the stream consumed since this codec started.
    position: u64,
    is_serving: bool,
    peer_finished: bool,
    /// The stream ends once the reply is out.
    last: bool,
    /// Whether the rest of a denied request is being dropped. Most callers read the error only once they have sent it.
    discards: bool,
    more: Option<Box<Buffers>>,
}

/// Buffers that most streams rarely need, allocated on demand.
#[derive(Debug, Default)]
struct Buffers {
    input: Input,
    scan: MessageScan<RequestHead>,
    output: Option<Output>,
    /// The body that follows `output`.
    shared: Option<Outgoing>,
    /// Deadline for more of an incomplete request.
    deadline: Option<Instant>,
}

impl RpcServer {
    pub(super) fn data(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Disposition {
        if bytes.is_empty() || self.last || self.peer_finished {
            if let Some(more) = self.more.as_mut().filter(|_| self.discards) {
                cx.consume(bytes.len());
                more.deadline = more.deadline.map(|at| extended(at, cx.now, bytes.len(), DISCARD_TIMEOUT));
            }
            return Disposition::Open;
        }
        if self.more.is_some() || self.is_serving || !cx.takes_calls || cx.refuses {
            return if self.hold(cx, bytes) { self.advance(cx) } else { self.overflow(cx) };
        }
        // A message that came whole is never buffered.
        let mut scan = MessageScan::default();
        match scan.scan(bytes, cx.limits.max_message_bytes, self.position) {
            Ok(Some(end)) => {
                let (message, rest) = bytes.split_at(end.min(bytes.len()));
                cx.consume(message.len());
                self.emit(cx, scan.take(), |_, head_len| message.get(head_len..).unwrap_or_default().into());
                if rest.is_empty() || self.hold(cx, rest) { Disposition::Open } else { self.overflow(cx) }
            }
            Ok(None) => {
                if !self.hold(cx, bytes) {
                    return self.overflow(cx);
                }
                if let Some(more) = &mut self.more {
                    more.input.await_more(cx);
                    more.scan = scan;
                    more.deadline = Some(cx.now + REQUEST_TIMEOUT);
                }
                Disposition::Open
            }
            Err(wrong) => self.refuse(cx, &wrong, scan.head.map(|(head, _)| head)),
        }
    }

    /// Handles the end of input. The current call and any complete buffered calls are still answered (R1.42).
    pub(super) fn finished(&mut self, cx: &mut Context<'_>) -> Disposition {
        self.peer_finished = true;
        self.advance(cx)
    }

    /// Sends more of a blocked reply, then resumes accepting calls.
    pub(super) fn writable(&mut self, cx: &mut Context<'_>) -> Disposition {
        if let Some(more) = &mut self.more {
            more.output.take_if(|output| output.send_more(cx));
            if let (None, Some(shared)) = (&more.output, &mut more.shared) {
                shared.resume(cx);
                more.shared.take_if(|shared| shared.is_done());
            }
        }
        self.advance(cx)
    }

    /// Sends a part of a shared body on a yamux stream.
    pub(super) fn take_turn(&mut self, cx: &mut Context<'_>) -> Disposition {
        if let Some(more) = &mut self.more
            && let Some(shared) = &mut more.shared
        {
            shared.take_turn(cx);
            more.shared.take_if(|shared| shared.is_done());
        }
        self.advance(cx)
    }

    pub(super) fn reply_shared(
        &mut self,
        cx: &mut Context<'_>,
        seq: u64,
        method: &str,
        body: SharedBody,
    ) -> Disposition {
        if !std::mem::take(&mut self.is_serving) {
            return Disposition::Open;
        }
        self.send(cx, seq, method, Answer::Body(&[]));
        self.more.get_or_insert_default().shared = Some(Outgoing::new(body));
        self.writable(cx)
    }

    /// Resumes a paused request.
    pub(super) fn grant(&mut self, cx: &mut Context<'_>, bytes: usize, grant: Grant) -> Disposition {
        if let Some(more) = &mut self.more {
            more.input.grant(cx, bytes, grant);
            more.deadline = Some(cx.now + REQUEST_TIMEOUT);
        }
        Disposition::Open
    }

    /// Answers a paused request with an error, whose class says nothing about earlier attempts of the same write.
    pub(super) fn deny(&mut self, cx: &mut Context<'_>, error: &str) -> Disposition {
        let more = self.more.get_or_insert_default();
        let Some((head, _)) = more.scan.take() else { return Disposition::Reset };
        more.input.take(cx, usize::MAX);
        more.deadline = Some(cx.now + DISCARD_TIMEOUT);
        (self.last, self.discards) = (true, true);
        self.send(cx, head.seq, &head.service_method, Answer::Coded(error, Class::NotSent, ErrorKind::OverBudget));
        self.advance(cx)
    }

    pub(super) fn input(&self) -> Option<&Input> {
        self.more.as_deref().map(|more| &more.input)
    }

    pub(super) fn shared_bytes_sent(&self) -> Option<usize> {
        Some(self.more.as_deref()?.shared.as_ref()?.sent)
    }

    pub(super) fn reply(&mut self, cx: &mut Context<'_>, seq: u64, method: &str, answer: Answer<'_>) -> Disposition {
        if !self.is_serving {
            return Disposition::Open;
        }
        self.is_serving = false;
        self.send(cx, seq, method, answer);
        self.advance(cx)
    }

    /// Sends an error reply before the next call arrives, and ends the stream. A peer that still sends a call reads
    /// this reply, and the call is not served. Nomad takes the first reply on a stream as the answer to its call,
    /// whatever the sequence number (`CallWithCodec` in net-rpc-msgpackrpc).
    pub(super) fn send_draining_error(&mut self, cx: &mut Context<'_>) -> Disposition {
        if self.is_busy() {
            return Disposition::Open;
        }
        self.send(cx, 0, "", Answer::LastError(DRAINING_ERROR));
        self.advance(cx)
    }

    pub(super) fn lost(&mut self, cx: &mut Context<'_>, error: Option<&str>) {
        if let Some(error) = error.filter(|_| !self.discards) {
            cx.report(Cause::Rpc, error);
        }
        if std::mem::take(&mut self.is_serving) {
            cx.event(Event::Gone(cx.stream));
        }
    }

    /// Whether a call is being served or its reply is not fully sent.
    pub(super) fn is_busy(&self) -> bool {
        self.is_serving || self.is_sending()
    }

    /// Whether buffered calls are waiting for [`Context::takes_calls`] to become true.
    pub(super) fn is_stalled(&self) -> bool {
        !self.is_busy() && self.more.as_deref().is_some_and(|more| more.input.is_waiting())
    }

    /// Whether the stream is waiting only for the rest of a partly received request.
    pub(super) fn is_partial(&self) -> bool {
        let more = self.more.as_deref();
        !self.is_busy() && more.is_some_and(|more| !more.input.is_empty() && !more.input.is_waiting())
    }

    /// Returns the time at which the stream is reset unless more of an incomplete request arrives, or more of a
    /// shared reply is read.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let more = self.more.as_deref()?;
        more.deadline.filter(|_| self.discards || self.is_partial()).or_else(|| more.shared.as_ref()?.deadline)
    }

    /// Returns the buffered bytes of requests and of replies.
    pub(super) fn held(&self) -> (usize, usize) {
        self.more
            .as_deref()
            .map_or((0, 0), |more| (more.input.counted_len(), more.output.as_ref().map_or(0, Output::len)))
    }

    pub(super) fn is_sending(&self) -> bool {
        self.more.as_deref().is_some_and(|more| more.output.is_some() || more.shared.is_some())
    }

    /// Starts the next call if none is in progress, and ends the stream when no more can follow.
    fn advance(&mut self, cx: &mut Context<'_>) -> Disposition {
        if self.is_busy() {
            return Disposition::Open;
        }
        if self.last {
            return if self.discards && !self.peer_finished { Disposition::Open } else { Disposition::Finish };
        }
        if !cx.takes_calls && self.is_stalled() {
            return Disposition::Open;
        }
        if let Some(mut more) = self.more.take() {
            match more.scan.scan(more.input.bytes(), cx.limits.max_message_bytes, self.position) {
                Ok(Some(end)) if cx.refuses => {
                    let head = more.scan.take();
                    more.input.take(cx, end);
                    // Input after the refused call is dropped with the stream.
                    self.more = Some(more);
                    if let Some((head, _)) = head {
                        self.send(cx, head.seq, &head.service_method, Answer::LastError(DRAINING_ERROR));
                    }
                    return self.advance(cx);
                }
                Ok(Some(end)) => {
                    self.emit(cx, more.scan.take(), |cx, head_len| more.input.take_body(cx, head_len, end));
                    more.deadline = None;
                }
                Ok(None) => {
                    more.input.await_more(cx);
                    more.deadline.get_or_insert(cx.now + REQUEST_TIMEOUT);
                }
                Err(wrong) => {
                    let head = more.scan.head.take().map(|(head, _)| head);
                    self.more = Some(more);
                    return self.refuse(cx, &wrong, head);
                }
            }
            if !more.input.is_empty() {
                self.more = Some(more);
            }
        }
        // A request that was cut short by the peer's end is dropped without a word (R1.45).
        if self.peer_finished && !self.is_serving { Disposition::Finish } else { Disposition::Open }
    }

    /// Reports a call. `body` is given the length of the head, and returns the rest of the message.
    fn emit(
        &mut self,
        cx: &mut Context<'_>,
        head: Option<(RequestHead, usize)>,
        body: impl FnOnce(&mut Context<'_>, usize) -> Box<[u8]>,
    ) {
        let Some((head, head_len)) = head else { return };
        let body = body(cx, head_len);
        let base = self.position.saturating_add(head_len as u64);
        self.position = base.saturating_add(body.len() as u64);
        self.is_serving = true;
        cx.event(Event::Call(RpcCall { stream: cx.stream, seq: head.seq, method: head.service_method, body, base }));
    }

    fn hold(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> bool {
        let more = self.more.get_or_insert_default();
        more.deadline = more.deadline.map(|deadline| extended(deadline, cx.now, bytes.len(), REQUEST_TIMEOUT));
        more.input.hold(cx, bytes).is_ok()
    }

    fn send(&mut self, cx: &mut Context<'_>, seq: u64, method: &str, answer: Answer<'_>) {
        let (error, body) = match answer {
            Answer::Body(body) => ("", body),
            Answer::Error(error) | Answer::Coded(error, ..) | Answer::LastError(error) => (error, rpc::EMPTY_BODY),
        };
        self.last |= matches!(answer, Answer::LastError(_));
        let is_large = body.len() > COPIED_BYTES_MAX;
        let copied = if is_large { 0 } else { body.len() };
        // Names of fields and lengths take 41 bytes at most.
        let mut message = Encoder { out: Vec::with_capacity(48 + error.len() + method.len() + copied) };
        match answer {
            Answer::Coded(_, class, kind) => {
                rpc::encode_coded_head(&mut message, error, (class, kind.word()), seq, method)
            }
            _ => rpc::encode_reply_head(&mut message, error, seq, method),
        }
        let output = if is_large {
            Output::send_parts(cx, message.out, body)
        } else {
            message.raw(body);
            Output::send(cx, message.out)
        };
        if let Some(output) = output {
            self.more.get_or_insert_default().output = Some(output);
        }
    }

    /// Rejects a malformed request. An invalid head ends the stream without a reply; an invalid body gets an error
    /// reply first (R1.45).
    fn refuse(&mut self, cx: &mut Context<'_>, wrong: &Malformed, head: Option<RequestHead>) -> Disposition {
        cx.report(Cause::Rpc, &wrong.text());
        match (wrong, head) {
            (Malformed::TooLarge, _) => Disposition::Reset,
            (Malformed::Value(_), None) => Disposition::Finish,
            (Malformed::Value(_), Some(head)) => {
                self.send(cx, head.seq, &head.service_method, Answer::LastError(&wrong.text()));
                self.advance(cx)
            }
        }
    }

    fn overflow(&mut self, cx: &mut Context<'_>) -> Disposition {
        self.lost(cx, Some(TOO_MUCH));
        Disposition::Reset
    }
}
