//! Finds message boundaries in a stream, and buffers partly received and partly sent messages.
//!
//! A call is a head and a body with no length prefix (net-rpc-msgpackrpc `codec.go`), so both are scanned
//! incrementally, and no byte is scanned twice.

use crate::base::time::Instant;
use crate::wire::msgpack::{self, DecodeError, Scan, Scanner};
use crate::wire::rpc::{self, ReplyHead, RequestHead};

use super::Event;
use super::large::{Demand, Grant, UNASKED_BYTES};
use super::stream::Context;

/// The scanner's error text for a value that exceeds the size limit.
const TOO_LARGE: &str = "message is too large";

/// Error text for the stream that exceeds `max_partial_bytes`.
pub(super) const TOO_MUCH: &str = "too many bytes of unfinished requests on the connection";

/// Looks for the end of one value. The position of an error counts from the stream's start, where `base` is the
/// position of the value's first byte.
pub(super) fn scan_value(
    scanner: &mut Scanner,
    bytes: &[u8],
    max_bytes: usize,
    base: u64,
) -> Result<Option<usize>, Malformed> {
    match scanner.scan(bytes, max_bytes) {
        Ok(Scan::Complete(len)) => Ok(Some(len)),
        Ok(Scan::Partial) => Ok(None),
        Err(error) if error.what == TOO_LARGE => Err(Malformed::TooLarge),
        Err(error) => Err(Malformed::Value(moved(error, base))),
    }
}

/// Reason for rejecting a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Malformed {
    /// The value is not valid msgpack, or has the wrong shape.
    Value(DecodeError),
    /// The value exceeds the size limit.
    TooLarge,
}

impl Malformed {
    pub(super) fn text(&self) -> String {
        match self {
            Malformed::Value(error) => error.to_string(),
            Malformed::TooLarge => TOO_LARGE.to_owned(),
        }
    }
}

fn moved(mut error: DecodeError, base: u64) -> DecodeError {
    error.pos = error.pos.saturating_add(base);
    error
}

/// A head of a message.
pub(super) trait Head: Sized {
    fn decode(bytes: &[u8]) -> msgpack::Result<Self>;
    /// Reads a complete head of the usual form from the start of `bytes`, and returns it with its length.
    fn usual(bytes: &[u8]) -> Option<(Self, usize)>;
}

impl Head for RequestHead {
    fn decode(bytes: &[u8]) -> msgpack::Result<Self> {
        rpc::decode_request_head(bytes)
    }

    fn usual(bytes: &[u8]) -> Option<(Self, usize)> {
        rpc::usual_request_head(bytes)
    }
}

impl Head for ReplyHead {
    fn decode(bytes: &[u8]) -> msgpack::Result<Self> {
        rpc::decode_reply_head(bytes)
    }

    fn usual(bytes: &[u8]) -> Option<(Self, usize)> {
        rpc::usual_reply_head(bytes)
    }
}

/// Progress of the scan through one message: a head, then a body.
#[derive(Debug)]
pub(super) struct MessageScan<H> {
    /// The decoded head and its end offset, once it is complete.
    pub(super) head: Option<(H, usize)>,
    scanner: Scanner,
}

impl<H> Default for MessageScan<H> {
    fn default() -> Self {
        MessageScan { head: None, scanner: Scanner::default() }
    }
}

impl<H: Head> MessageScan<H> {
    /// Continues scanning `bytes`, which start at the beginning of the message. Returns the message's length once it is
    /// complete. An invalid head is rejected without waiting for the body.
    pub(super) fn scan(&mut self, bytes: &[u8], max_bytes: usize, base: u64) -> Result<Option<usize>, Malformed> {
        if self.head.is_none()
            && let Some(head) = H::usual(bytes).filter(|(_, end)| *end <= max_bytes)
        {
            (self.head, self.scanner) = (Some(head), Scanner::default());
        }
        let head_end = match &self.head {
            Some((_, end)) => *end,
            None => {
                let is_head = |byte| matches!(byte, 0x80..=0x9f | 0xdc..=0xdf);
                if bytes.first().is_some_and(|byte| !is_head(*byte)) {
                    // The first byte is enough to reject the value, however long it claims to be.
                    H::decode(bytes.get(..1).unwrap_or_default())
                        .map_err(|error| Malformed::Value(moved(error, base)))?;
                }
                let Some(end) = scan_value(&mut self.scanner, bytes, max_bytes, base)? else { return Ok(None) };
                let head = H::decode(bytes.get(..end).unwrap_or_default())
                    .map_err(|error| Malformed::Value(moved(error, base)))?;
                self.head = Some((head, end));
                self.scanner = Scanner::default();
                end
            }
        };
        let body = bytes.get(head_end..).unwrap_or_default();
        let max_body_bytes = max_bytes.saturating_sub(head_end);
        let len = scan_value(&mut self.scanner, body, max_body_bytes, base.saturating_add(head_end as u64))?;
        Ok(len.map(|len| head_end + len))
    }

    /// Returns the head and its length after [`MessageScan::scan`] has found the end, and resets for the next message.
    pub(super) fn take(&mut self) -> Option<(H, usize)> {
        self.scanner = Scanner::default();
        self.head.take()
    }
}

/// Buffered input of a stream: an incomplete message, or bytes that follow the call being served.
#[derive(Debug, Default)]
pub(super) struct Input {
    bytes: Vec<u8>,
    start: usize,
    /// Number of trailing bytes that still count against the peer's window.
    unconsumed: usize,
    large: Option<Box<Allowance>>,
}

/// The memory that the owner has granted to an incomplete message.
#[derive(Debug, Default)]
struct Allowance {
    bytes: usize,
    grants: Vec<Grant>,
    /// The time of the demand that the message waits for.
    paused_at: Option<Instant>,
}

/// Error returned when buffering more input would exceed `max_partial_bytes`.
pub(super) struct OverCap;

impl Input {
    pub(super) fn bytes(&self) -> &[u8] {
        self.bytes.get(self.start..).unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes().is_empty()
    }

    /// Keeps bytes, still counted against the peer's window.
    pub(super) fn hold(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Result<(), OverCap> {
        if !self.is_granted() {
            let partial_bytes = cx.tally.partial_bytes.saturating_add(bytes.len());
            if partial_bytes > cx.limits.max_partial_bytes {
                return Err(OverCap);
            }
            cx.tally.partial_bytes = partial_bytes;
        }
        self.unconsumed += bytes.len();
        if self.start > self.bytes.len() / 2 {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        self.bytes.extend_from_slice(bytes);
        self.set_unfinished_bytes(self.len());
        Ok(())
    }

    /// Tells the first grant, if there is one, how much of the message would be lost.
    fn set_unfinished_bytes(&mut self, bytes: usize) {
        if let Some(grant) = self.large.as_mut().and_then(|large| large.grants.first_mut()) {
            grant.set_unfinished_bytes(bytes);
        }
    }

    /// Lets more of an incomplete message arrive, or pauses it and demands memory for twice its size.
    pub(super) fn await_more(&mut self, cx: &mut Context<'_>) {
        let (len, allowed) = (self.len(), self.large.as_ref().map_or(0, |large| large.bytes));
        if cx.answer_bytes_max == 0 || len <= allowed.max(UNASKED_BYTES) {
            self.consume_all(cx);
        } else if self.paused_at().is_none() {
            self.large.get_or_insert_default().paused_at = Some(cx.now);
            let bytes = 2 * len.max(cx.limits.mux.window_bytes as usize) - allowed;
            cx.event(Event::Demand(Demand { stream: cx.stream, bytes, since: cx.now }));
        }
    }

    /// Resumes a paused message. It no longer counts towards `max_partial_bytes`.
    pub(super) fn grant(&mut self, cx: &mut Context<'_>, bytes: usize, grant: Grant) {
        cx.tally.partial_bytes = cx.tally.partial_bytes.saturating_sub(self.counted_len());
        let large = self.large.get_or_insert_default();
        (large.bytes, large.paused_at) = (large.bytes.saturating_add(bytes), None);
        large.grants.push(grant);
        self.await_more(cx);
    }

    /// Returns the grants of a message of `count` bytes. It has been given up if fewer have arrived.
    fn end_grants(&mut self, cx: &mut Context<'_>, count: usize) {
        if count <= self.len() {
            self.set_unfinished_bytes(0);
        }
        cx.tally.partial_bytes += self.len() - self.counted_len();
        self.large = None;
    }

    fn is_granted(&self) -> bool {
        self.large.as_ref().is_some_and(|large| !large.grants.is_empty())
    }

    pub(super) fn paused_at(&self) -> Option<Instant> {
        self.large.as_ref()?.paused_at
    }

    /// Returns the length so far of a message that has all the memory that it has demanded.
    pub(super) fn granted_len(&self) -> Option<usize> {
        (self.is_granted() && self.paused_at().is_none()).then(|| self.len())
    }

    /// Returns the number of bytes that count towards `max_partial_bytes`.
    pub(super) fn counted_len(&self) -> usize {
        if self.is_granted() { 0 } else { self.len() }
    }

    /// Returns window credit for all buffered bytes, because more must arrive before any of them can be used.
    pub(super) fn consume_all(&mut self, cx: &mut Context<'_>) {
        cx.consume(self.unconsumed);
        self.unconsumed = 0;
    }

    /// Removes the first `count` bytes and returns any window credit still owed for them.
    pub(super) fn take(&mut self, cx: &mut Context<'_>, count: usize) {
        self.end_grants(cx, count);
        let left = self.bytes().len().saturating_sub(count);
        let consumed = self.unconsumed.saturating_sub(left);
        cx.consume(consumed);
        self.unconsumed -= consumed;
        cx.tally.partial_bytes = cx.tally.partial_bytes.saturating_sub(self.bytes().len() - left);
        self.start = self.bytes.len() - left;
        if left == 0 {
            self.bytes = Vec::new();
            self.start = 0;
        } else if count > UNASKED_BYTES {
            // A few bytes of the next message must not keep a large buffer alive.
            (self.bytes, self.start) = (self.bytes().to_vec(), 0);
        }
    }

    /// Like [`Input::take`], and returns the removed bytes without the first `skipped`. If they are all that is
    /// buffered, the buffer itself is returned, because a request may be too large to copy on the event loop.
    pub(super) fn take_body(&mut self, cx: &mut Context<'_>, skipped: usize, count: usize) -> Box<[u8]> {
        self.end_grants(cx, count);
        if count < self.len() {
            let body = self.bytes().get(skipped..count).unwrap_or_default().into();
            self.take(cx, count);
            return body;
        }
        self.consume_all(cx);
        cx.tally.partial_bytes = cx.tally.partial_bytes.saturating_sub(self.len());
        let Input { mut bytes, start, .. } = std::mem::take(self);
        bytes.drain(..bytes.len().min(start + skipped));
        bytes.into_boxed_slice()
    }

    /// Returns the number of buffered bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes().len()
    }

    /// Whether some buffered bytes still count against the window, which means that they have not been processed.
    pub(super) fn is_waiting(&self) -> bool {
        self.unconsumed > 0 && self.paused_at().is_none()
    }
}

/// The part of an outgoing message that is blocked on the peer's window.
#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// Whether part of the message was sent before the rest was buffered.
    begun: bool,
}

impl Output {
    /// Sends a message, and keeps what the window does not permit. The one before has been sent.
    pub(super) fn send(cx: &mut Context<'_>, mut message: Vec<u8>) -> Option<Output> {
        let sent = cx.send(&message);
        if sent == message.len() {
            return None;
        }
        // The sent part takes no memory while the rest waits, perhaps for long.
        let rest = if sent == 0 { message } else { message.split_off(sent) };
        cx.tally.unsent_bytes = cx.tally.unsent_bytes.saturating_add(rest.len());
        Some(Output { bytes: rest, sent: 0, begun: sent > 0 })
    }

    /// Like [`Output::send`], but takes a large body separately to avoid copying it.
    pub(super) fn send_parts(cx: &mut Context<'_>, head: Vec<u8>, body: &[u8]) -> Option<Output> {
        let sent = cx.send(&head);
        let (rest, begun) = if sent == head.len() {
            let sent = cx.send(body);
            (body.get(sent..).unwrap_or_default().to_vec(), true)
        } else {
            ([head.get(sent..).unwrap_or_default(), body].concat(), sent > 0)
        };
        cx.tally.unsent_bytes = cx.tally.unsent_bytes.saturating_add(rest.len());
        (!rest.is_empty()).then_some(Output { bytes: rest, sent: 0, begun })
    }

    /// Buffers a message whose stream is not open yet.
    pub(super) fn hold(cx: &mut Context<'_>, message: Vec<u8>) -> Output {
        cx.tally.unsent_bytes = cx.tally.unsent_bytes.saturating_add(message.len());
        Output { bytes: message, sent: 0, begun: false }
    }

    /// Whether no byte of the message has been sent.
    pub(super) fn is_whole(&self) -> bool {
        !self.begun && self.sent == 0
    }

    /// Sends more; true when nothing is left.
    pub(super) fn send_more(&mut self, cx: &mut Context<'_>) -> bool {
        let sent = cx.send(self.bytes.get(self.sent..).unwrap_or_default());
        self.sent += sent;
        cx.tally.unsent_bytes = cx.tally.unsent_bytes.saturating_sub(sent);
        cx.tally.moved_bytes = cx.tally.moved_bytes.saturating_add(sent as u64);
        self.len() == 0
    }

    /// Returns the number of unsent bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }
}
