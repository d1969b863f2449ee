//! The codec of a streaming call, for either side: header, ack, argument, then bytes in both directions as credit
//! allows.
//!
//! Source: Nomad `nomad/structs/streaming_rpc.go`. The bytes after the argument are opaque to this module.

use crate::base::time::Instant;
use crate::wire::first_byte::FirstByte;
use crate::wire::msgpack::{Msg, Scanner};
use crate::wire::streaming::{StreamingAck, StreamingHeader};

use super::Event;
use super::message::{Input, Malformed, TOO_MUCH, scan_value};
use super::report::Cause;
use super::stream::{Context, Disposition, after};

/// Maximum size of a header or an ack.
pub(super) const MAX_HEADER_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Waiting for the header of an incoming call.
    #[default]
    Header,
    /// The owner has the header and owes the ack.
    Acking,
    Argument,
    /// Waiting for the peer's ack of an outgoing call.
    Opening,
    Open,
}

/// One streaming call.
#[derive(Debug, Default)]
pub(super) struct Streaming {
    stage: Stage,
    /// Whether we opened the stream.
    ours: bool,
    peer_finished: bool,
    we_finished: bool,
    /// Deadline for the header, and then for the argument.
    pub(super) deadline: Option<Instant>,
    scanner: Scanner,
    input: Input,
    position: u64,
    /// Bytes of [`Event::Bytes`] that the owner has not used.
    pub(super) unused_bytes: usize,
}

impl Streaming {
    /// Creates the state for an incoming call, whose header comes next.
    pub(super) fn accept(cx: &Context<'_>) -> Streaming {
        Streaming { deadline: after(cx.now, cx.limits.handshake_timeout), ..Streaming::default() }
    }

    /// Sends the stream's first byte and a header.
    pub(super) fn start(cx: &mut Context<'_>, method: &str) -> Option<Streaming> {
        let mut message = vec![FirstByte::Streaming.byte()];
        message.extend(StreamingHeader { method: method.to_owned() }.to_bytes());
        let is_sent = cx.send(&message) == message.len();
        is_sent.then(|| Streaming { stage: Stage::Opening, ours: true, ..Streaming::default() })
    }

    pub(super) fn data(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Disposition {
        if bytes.is_empty() || self.peer_finished {
            return Disposition::Open;
        }
        if self.stage == Stage::Open {
            self.pass_on(cx, bytes);
            return Disposition::Open;
        }
        if self.input.hold(cx, bytes).is_err() {
            self.failed(cx, TOO_MUCH);
            return Disposition::Reset;
        }
        self.advance(cx)
    }

    pub(super) fn finished(&mut self, cx: &mut Context<'_>) -> Disposition {
        if self.stage == Stage::Open && !self.peer_finished {
            cx.event(Event::Finished(cx.stream));
        }
        self.peer_finished = true;
        self.advance(cx)
    }

    /// Acknowledges the call. With an error the stream ends after it.
    pub(super) fn ack(&mut self, cx: &mut Context<'_>, error: &str) -> Disposition {
        if self.stage != Stage::Acking {
            return Disposition::Open;
        }
        let ack = StreamingAck { error: error.to_owned() }.to_bytes();
        if cx.send(&ack) < ack.len() {
            self.failed(cx, "the acknowledgement does not fit the window");
            return Disposition::Reset;
        }
        if !error.is_empty() {
            return Disposition::Finish;
        }
        self.stage = Stage::Argument;
        self.deadline = after(cx.now, cx.limits.handshake_timeout);
        self.advance(cx)
    }

    /// Returns window credit for `count` bytes that the owner has consumed, but never for more than were delivered.
    pub(super) fn consumed(&mut self, cx: &mut Context<'_>, count: usize) {
        let count = count.min(self.unused_bytes);
        self.unused_bytes -= count;
        cx.consume(count);
    }

    /// True when bytes may be sent.
    pub(super) fn can_send(&self) -> bool {
        !self.we_finished && matches!(self.stage, Stage::Argument | Stage::Open)
    }

    /// Marks the sending side as finished. Returns false if it already was.
    pub(super) fn finish(&mut self) -> bool {
        !std::mem::replace(&mut self.we_finished, true)
    }

    pub(super) fn lost(&mut self, cx: &mut Context<'_>, error: Option<&str>) {
        // Once the handler has the stream, its end is the handler's affair and no failure of the request.
        if let Some(error) = error.filter(|_| matches!(self.stage, Stage::Header | Stage::Acking)) {
            cx.report(Cause::StreamingRpc, error);
        }
        self.report_gone(cx);
    }

    /// Reports that the peer sent invalid data or missed a deadline.
    pub(super) fn failed(&mut self, cx: &mut Context<'_>, error: &str) {
        if !self.ours {
            cx.report(Cause::StreamingRpc, error);
        }
        self.report_gone(cx);
    }

    /// Whether the call is running. An incoming call runs until we have finished, an outgoing one until both sides
    /// have.
    pub(super) fn is_busy(&self) -> bool {
        if self.ours {
            !(self.we_finished && self.peer_finished)
        } else {
            self.stage != Stage::Header && !self.we_finished
        }
    }

    /// Whether the codec is waiting for the header or the argument, and so needs more input.
    pub(super) fn is_reading(&self) -> bool {
        matches!(self.stage, Stage::Header | Stage::Argument)
    }

    /// Returns the buffered bytes of the header and the argument.
    pub(super) fn held(&self) -> usize {
        self.input.len()
    }

    /// Parses as much of the buffered input as possible.
    fn advance(&mut self, cx: &mut Context<'_>) -> Disposition {
        loop {
            let max_bytes = match self.stage {
                Stage::Header | Stage::Opening => MAX_HEADER_BYTES,
                Stage::Argument => cx.limits.max_message_bytes,
                Stage::Acking | Stage::Open => return Disposition::Open,
            };
            let len = match scan_value(&mut self.scanner, self.input.bytes(), max_bytes, self.position) {
                Ok(Some(len)) => len,
                Ok(None) if self.peer_finished => return self.cut_short(cx),
                Ok(None) => {
                    self.input.consume_all(cx);
                    return Disposition::Open;
                }
                Err(wrong) => return self.refuse(cx, &wrong),
            };
            let disposition = self.value(cx, len);
            if disposition != Disposition::Open {
                return disposition;
            }
        }
    }

    /// Handles the complete value of the current stage, which occupies the first `len` buffered bytes.
    fn value(&mut self, cx: &mut Context<'_>, len: usize) -> Disposition {
        let stream = cx.stream;
        let value = self.input.bytes().get(..len).unwrap_or_default();
        match self.stage {
            Stage::Header => match StreamingHeader::from_bytes(value) {
                Ok(header) => {
                    cx.event(Event::Streaming { stream, method: header.method });
                    self.stage = Stage::Acking;
                }
                Err(error) => return self.refuse(cx, &Malformed::Value(error)),
            },
            Stage::Opening => match StreamingAck::from_bytes(value) {
                Ok(StreamingAck { error }) => {
                    let refused = !error.is_empty();
                    cx.event(Event::Acked { stream, error });
                    if refused {
                        return Disposition::Finish;
                    }
                    self.stage = Stage::Open;
                }
                Err(error) => return self.refuse(cx, &Malformed::Value(error)),
            },
            Stage::Argument => {
                cx.event(Event::Argument { stream, body: value.into(), base: self.position });
                self.stage = Stage::Open;
            }
            Stage::Acking | Stage::Open => {}
        }
        self.scanner = Scanner::default();
        self.deadline = None;
        self.position = self.position.saturating_add(len as u64);
        self.input.take(cx, len);
        if self.stage == Stage::Open {
            self.open(cx);
        }
        Disposition::Open
    }

    /// Delivers to the handler any bytes that arrived together with the argument or the ack (R1.52).
    fn open(&mut self, cx: &mut Context<'_>) {
        let rest = std::mem::take(&mut self.input);
        cx.tally.partial_bytes = cx.tally.partial_bytes.saturating_sub(rest.len());
        if !rest.is_empty() {
            self.pass_on(cx, rest.bytes());
        }
        if self.peer_finished {
            cx.event(Event::Finished(cx.stream));
        }
    }

    fn pass_on(&mut self, cx: &mut Context<'_>, bytes: &[u8]) {
        self.unused_bytes += bytes.len();
        cx.event(Event::Bytes { stream: cx.stream, bytes: bytes.to_vec() });
    }

    /// Handles input that ends within a value. Nothing is logged (R1.49), but the owner is notified if it knows the
    /// call.
    fn cut_short(&mut self, cx: &mut Context<'_>) -> Disposition {
        self.report_gone(cx);
        Disposition::Finish
    }

    fn refuse(&mut self, cx: &mut Context<'_>, wrong: &Malformed) -> Disposition {
        self.failed(cx, &wrong.text());
        if *wrong == Malformed::TooLarge { Disposition::Reset } else { Disposition::Finish }
    }

    /// Tells the owner, if it knows of the call.
    fn report_gone(&mut self, cx: &mut Context<'_>) {
        if self.stage != Stage::Header {
            cx.event(Event::Gone(cx.stream));
        }
    }
}
