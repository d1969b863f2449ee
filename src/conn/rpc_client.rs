//! The calling side of an RPC stream, one call at a time. On a session that we dialled the stream is kept for reuse; on
//! an accepted session it is closed after the answer.
//!
//! Each call ends with one event, [`Event::Answer`] or [`Event::Lost`], unless its owner resets the stream first.
//! Source: Nomad `helper/pool/pool.go`: a stream is kept after a success only.

use crate::wire::class::{Class, ErrorKind};
use crate::wire::first_byte::FirstByte;
use crate::wire::msgpack::Encoder;
use crate::wire::rpc::{self, ReplyHead};

use super::large::Grant;
use super::message::{Input, Malformed, MessageScan, Output};
use super::report::Cause;
use super::stream::{Context, Disposition};
use super::{Event, Refusal};

/// Error text for a call whose reply exceeds the size limit. The other side has carried the call out.
pub(crate) const REPLY_TOO_LARGE: &str =
    "the reply is too large to forward: it exceeds a twelfth of limits.memory, or rpc.max_message for a node";

/// Error text for a stream that received bytes beyond its answer.
pub(super) const STRAY: &str = "data on a stream without a call";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The call waits until its stream can be opened.
    Waiting,
    /// The answer is owed.
    Calling,
    /// The stream is kept for another call.
    Kept,
}

/// The calling side of a stream.
#[derive(Debug)]
pub(super) struct RpcClient {
    stage: Stage,
    /// The stream may be kept after the answer.
    keeps: bool,
    seq: u64,
    /// Lower bound on the offset of the call's first byte in the socket's output. `None` until that byte is queued.
    start_offset: Option<u64>,
    pub(super) input: Input,
    scan: MessageScan<ReplyHead>,
    output: Option<Output>,
}

/// An outgoing call.
pub(super) struct Request<'a> {
    pub(super) seq: u64,
    pub(super) method: &'a str,
    pub(super) body: &'a [u8],
}

impl Request<'_> {
    fn bytes(&self, first: bool) -> Vec<u8> {
        let Request { seq, method, body } = self;
        let mut message = Encoder { out: Vec::with_capacity(48 + method.len() + body.len()) };
        if first {
            message.out.push(FirstByte::Rpc.byte());
        }
        rpc::encode_request_head(&mut message, *seq, method);
        message.raw(body);
        message.out
    }
}

impl RpcClient {
    /// Sends the stream's first byte and a call.
    pub(super) fn start(cx: &mut Context<'_>, request: &Request<'_>, keeps: bool) -> RpcClient {
        let mut client = RpcClient::new(Stage::Calling, request.seq, keeps);
        client.send(cx, request.bytes(true));
        client
    }

    /// Keeps a call whose stream cannot be opened so far.
    pub(super) fn wait(cx: &mut Context<'_>, request: &Request<'_>) -> RpcClient {
        let mut client = RpcClient::new(Stage::Waiting, request.seq, true);
        client.output = Some(Output::hold(cx, request.bytes(true)));
        client
    }

    fn new(stage: Stage, seq: u64, keeps: bool) -> RpcClient {
        let (input, scan) = Default::default();
        RpcClient { stage, keeps, seq, start_offset: None, input, scan, output: None }
    }

    /// Starts sending the waiting call once its stream is open.
    pub(super) fn opened(&mut self, cx: &mut Context<'_>) -> Disposition {
        self.stage = Stage::Calling;
        self.writable(cx)
    }

    /// Sends another call on a stream that was kept.
    pub(super) fn next(&mut self, cx: &mut Context<'_>, request: &Request<'_>) -> Disposition {
        cx.tally.kept = cx.tally.kept.saturating_sub(1);
        *self = RpcClient::new(Stage::Calling, request.seq, self.keeps);
        self.send(cx, request.bytes(false));
        Disposition::Open
    }

    fn send(&mut self, cx: &mut Context<'_>, message: Vec<u8>) {
        let place = cx.position();
        self.output = Output::send(cx, message);
        if !self.output.as_ref().is_some_and(Output::is_whole) {
            self.start_offset = Some(place);
        }
    }

    pub(super) fn data(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Disposition {
        if bytes.is_empty() {
            return Disposition::Open;
        }
        match self.stage {
            Stage::Calling => {}
            Stage::Kept => return stray(cx),
            Stage::Waiting => return Disposition::Open,
        }
        // A server may answer with more than it accepts. A node may not.
        let max_bytes = cx.limits.max_message_bytes.max(if self.keeps { cx.answer_bytes_max } else { 0 });
        if self.input.is_empty() {
            // An answer that came whole is never buffered.
            match self.scan.scan(bytes, max_bytes, 0) {
                Ok(Some(end)) => {
                    cx.consume(bytes.len());
                    let head = self.scan.take();
                    return self.answered(cx, head, bytes.len() > end, |_, start| {
                        bytes.get(start..end).unwrap_or_default().into()
                    });
                }
                Ok(None) => {}
                Err(malformed) => return self.rejected(cx, &malformed),
            }
        }
        let is_too_large = self.input.len() + bytes.len() > max_bytes;
        if self.input.hold(cx, bytes).is_err() {
            return if is_too_large { self.rejected(cx, &Malformed::TooLarge) } else { self.broken(cx) };
        }
        match self.scan.scan(self.input.bytes(), max_bytes, 0) {
            Ok(Some(end)) => {
                let mut input = std::mem::take(&mut self.input);
                let head = self.scan.take();
                let disposition =
                    self.answered(cx, head, input.len() > end, |cx, start| input.take_body(cx, start, end));
                input.take(cx, usize::MAX);
                disposition
            }
            Ok(None) => {
                self.input.await_more(cx);
                Disposition::Open
            }
            Err(malformed) => self.rejected(cx, &malformed),
        }
    }

    /// Resumes a paused answer.
    pub(super) fn grant(&mut self, cx: &mut Context<'_>, bytes: usize, grant: Grant) -> Disposition {
        self.input.grant(cx, bytes, grant);
        Disposition::Open
    }

    /// Handles a complete answer. `body` is given the length of the head, and returns the rest of the message.
    fn answered(
        &mut self,
        cx: &mut Context<'_>,
        head: Option<(ReplyHead, usize)>,
        has_stray_bytes: bool,
        body: impl FnOnce(&mut Context<'_>, usize) -> Box<[u8]>,
    ) -> Disposition {
        let Some((head, head_len)) = head.filter(|(head, _)| head.seq == self.seq) else { return self.broken(cx) };
        let failed = !head.error.is_empty();
        let result = if failed {
            let (class, kind) = (Class::of(&head.class, &head.error), ErrorKind::of(&head.kind, &head.error));
            Err(Refusal { class, kind, text: head.error })
        } else {
            Ok(body(cx, head_len))
        };
        cx.event(Event::Answer { stream: cx.stream, result });
        self.keeps &= !failed;
        if self.keeps && has_stray_bytes {
            // The call is over, but the stream is of no further use.
            return stray(cx);
        }
        // A call that was answered before it was read whole is not sent to its end.
        if self.output.is_some() {
            return Disposition::Reset;
        }
        if !self.keeps || cx.tally.kept >= cx.limits.idle_streams {
            return Disposition::Finish;
        }
        cx.tally.kept += 1;
        self.stage = Stage::Kept;
        Disposition::Open
    }

    pub(super) fn finished(&mut self, cx: &mut Context<'_>) -> Disposition {
        if self.stage == Stage::Kept {
            return Disposition::Finish;
        }
        self.lost(cx);
        Disposition::Reset
    }

    pub(super) fn writable(&mut self, cx: &mut Context<'_>) -> Disposition {
        if self.stage != Stage::Calling {
            return Disposition::Open;
        }
        let place = cx.position();
        let Some(output) = &mut self.output else { return Disposition::Open };
        let done = output.send_more(cx);
        if self.start_offset.is_none() && (done || !output.is_whole()) {
            self.start_offset = Some(place);
        }
        if done {
            self.output = None;
        }
        Disposition::Open
    }

    /// Reports the call as lost. It counts as written if any byte was queued, since that may still reach the peer.
    pub(super) fn lost(&mut self, cx: &mut Context<'_>) {
        self.report_lost(cx, self.start_offset.is_some());
    }

    /// Reports the call as lost and not written, because the peer refused the stream without reading it.
    pub(super) fn refused(&mut self, cx: &mut Context<'_>) -> Disposition {
        self.report_lost(cx, false);
        Disposition::Open
    }

    /// Reports the call as lost when the connection ends. The socket accepted `sent` bytes in total and the rest is
    /// dropped, so the call counts as written only if it began before that offset.
    pub(super) fn cut(&mut self, cx: &mut Context<'_>, sent: u64) {
        self.report_lost(cx, self.start_offset.is_some_and(|place| place < sent));
    }

    /// The stream is kept for another call, and none is under way.
    pub(super) fn is_kept(&self) -> bool {
        self.stage == Stage::Kept
    }

    /// The call waits for its stream.
    pub(super) fn is_waiting(&self) -> bool {
        self.stage == Stage::Waiting
    }

    /// A call is under way.
    pub(super) fn is_busy(&self) -> bool {
        self.stage != Stage::Kept
    }

    /// Returns the buffered bytes of the answer and of the call.
    pub(super) fn held(&self) -> (usize, usize) {
        (self.input.counted_len(), self.output.as_ref().map_or(0, Output::len))
    }

    /// Fails the call and resets the stream after an answer that cannot be taken. One that is only too large is not
    /// reported as lost, because the call would be repeated with the same result.
    fn rejected(&mut self, cx: &mut Context<'_>, malformed: &Malformed) -> Disposition {
        if *malformed != Malformed::TooLarge || self.scan.take().is_none_or(|(head, _)| head.seq != self.seq) {
            return self.broken(cx);
        }
        let refusal =
            Refusal { kind: ErrorKind::ReplyTooLarge, ..Refusal::own(Class::OutcomeUnknown, REPLY_TOO_LARGE) };
        cx.event(Event::Answer { stream: cx.stream, result: Err(refusal) });
        Disposition::Reset
    }

    /// Fails the call and resets the stream after input that is not a valid answer to it.
    fn broken(&mut self, cx: &mut Context<'_>) -> Disposition {
        self.report_lost(cx, true);
        Disposition::Reset
    }

    fn report_lost(&mut self, cx: &mut Context<'_>, written: bool) {
        if self.is_busy() {
            cx.event(Event::Lost { stream: cx.stream, written });
        }
    }
}

/// Fails a call for whose paused answer there is no memory. The other side has carried the call out.
pub(super) fn deny(cx: &mut Context<'_>, error: &str) -> Disposition {
    let refusal = Refusal { kind: ErrorKind::OverBudget, ..Refusal::own(Class::OutcomeUnknown, error) };
    cx.event(Event::Answer { stream: cx.stream, result: Err(refusal) });
    Disposition::Reset
}

fn stray(cx: &mut Context<'_>) -> Disposition {
    cx.report(Cause::Stray, STRAY);
    cx.tally.stray = true;
    Disposition::Reset
}
