//! The HTTP/1.1 layer of a connection (RFC 9112). Handles one exchange at a time and does not interpret paths.
//!
//! `request` parses requests and `reply` writes replies. A malformed request gets an error status and a line of
//! text, and the connection is closed (section 9.6), because the bytes after it cannot be framed.

mod large;
mod reply;
mod request;

use std::time::Duration;

use crate::base::progress::extended;
use crate::base::time::Instant;
use crate::wire::http::{ChunkedBody, HttpRequest};

use super::Event;
use super::large::{Grant, Outgoing};
use super::linger::LINGER;
use super::outbox::OUTBOX_BYTES;
use super::single::STREAM;
use super::stream::{LayerContext, after};

use self::reply::Framing;

/// Time after which a new connection is closed if no request has begun. Empty lines do not extend it.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// Maximum bytes of pipelined requests buffered while one is being served. Reading pauses at this limit.
const MAX_PIPELINED_BYTES: usize = 16 * 1024;

/// Maximum bytes of an upload that the owner has received but not consumed. Reading pauses at this limit.
pub(super) const UPLOAD_WINDOW_BYTES: usize = 64 * 1024;

/// Stage of the current exchange.
#[derive(Debug, Default)]
enum Stage {
    /// Between two requests.
    #[default]
    Idle,
    /// Within a head.
    Head,
    /// Within a body.
    Body(Box<Incoming>),
    /// The owner has the head of a request, and decides whether its large body is read.
    Announced(Box<Incoming>),
    /// Dropping the body of a request that was answered at its head. Holds the most bytes that may yet be dropped.
    Skipping(Remaining, usize),
    /// Sending the shared body of a reply.
    Sending(Box<Outgoing>),
    /// The owner has the head of an upload, and gets its body as it comes.
    Upload(Remaining),
    /// The owner has a request.
    InHand,
    /// No more is read.
    Over,
}

/// A request whose body is incomplete.
#[derive(Debug)]
struct Incoming {
    request: HttpRequest,
    remaining: Remaining,
    /// The grant, and the size that it allows.
    grant: Option<(Grant, usize)>,
}

/// The part of a body that has yet to arrive.
#[derive(Debug)]
enum Remaining {
    Bytes(u64),
    Chunks(ChunkedBody),
}

/// Whether a parsing step made progress with the buffered input.
#[derive(PartialEq, Eq)]
enum Progress {
    Made,
    Waits,
}

/// The HTTP layer of a connection.
#[derive(Debug, Default)]
pub(super) struct Http {
    stage: Stage,
    deadline: Option<Instant>,
    /// Input that has not been parsed yet.
    input: Vec<u8>,
    /// Number of bytes of `input` already searched for the end of the head.
    searched: usize,
    /// Bytes of the empty lines before the current request, which count as part of its head.
    blank_bytes: usize,
    /// Whether the request line of the current head is complete and valid.
    has_request_line: bool,
    /// Whether the current request's method is `HEAD`.
    is_head: bool,
    keeps_alive: bool,
    minor_version: u8,
    /// Whether the client is waiting for `100 Continue` before it sends an upload or a large body.
    expects_continue: bool,
    /// Bytes of an upload that the owner has not used.
    unused_bytes: usize,
    /// Framing of the streamed reply in progress, if any.
    answering: Option<Framing>,
    /// Whether the owner is waiting for space in the outbox.
    starved: bool,
    /// Whether input is discarded, because an upload was answered before its end.
    discards_input: bool,
    /// The body to drop after the current reply.
    unwanted: Option<Box<Remaining>>,
    peer_finished: bool,
    draining: bool,
}

impl Http {
    pub(super) fn new(layer_cx: &LayerContext<'_>) -> Http {
        Http { deadline: Some(layer_cx.now + SILENT_MAX), keeps_alive: true, minor_version: 1, ..Http::default() }
    }

    pub(super) fn bytes(&mut self, layer_cx: &mut LayerContext<'_>, bytes: &[u8]) {
        if !matches!(self.stage, Stage::Over) && !self.peer_finished && !self.discards_input {
            if let (Stage::Body(_), Some(deadline)) = (&self.stage, &mut self.deadline) {
                *deadline = extended(*deadline, layer_cx.now, bytes.len(), layer_cx.limits.http_body_timeout);
            }
            if !self.take_whole_head(layer_cx, bytes) {
                self.input.extend_from_slice(bytes);
            }
            self.advance(layer_cx);
        }
    }

    /// Handles the end of input. The current request is still answered; the owner can check
    /// [`super::Conn::peer_finished`] to decide whether that is worthwhile.
    pub(super) fn eof(&mut self, layer_cx: &mut LayerContext<'_>) {
        self.peer_finished = true;
        self.advance(layer_cx);
    }

    pub(super) fn failure(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.is_with_owner() {
            layer_cx.events.push_back(Event::Gone(STREAM));
        }
        self.over();
    }

    /// Replies 408 if a head or body is overdue. Closes an idle connection silently.
    pub(super) fn timeout(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.deadline.is_some_and(|deadline| deadline <= layer_cx.now) {
            match self.stage {
                Stage::Idle | Stage::Skipping(..) | Stage::Sending(_) => self.over(),
                _ => self.refuse(layer_cx, 408, "request timed out"),
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Resumes work after the socket has accepted bytes.
    pub(super) fn sent(&mut self, layer_cx: &mut LayerContext<'_>) {
        self.send_shared(layer_cx);
        if matches!(self.stage, Stage::Idle) {
            if layer_cx.waiting_bytes > 0 && !self.draining {
                // A client that reads a long reply is not idle.
                self.deadline = after(layer_cx.now, layer_cx.limits.http_idle_timeout);
            }
            if !self.input.is_empty() {
                self.advance(layer_cx);
            }
        }
        if self.starved && layer_cx.waiting_bytes <= OUTBOX_BYTES / 2 {
            self.starved = false;
            if self.can_send() {
                layer_cx.events.push_back(Event::Writable(STREAM));
            }
        }
    }

    /// Records that the owner has consumed `count` bytes of an upload.
    pub(super) fn consumed(&mut self, layer_cx: &mut LayerContext<'_>, count: usize) {
        self.unused_bytes = self.unused_bytes.saturating_sub(count);
        self.advance(layer_cx);
    }

    /// Closes the connection after the current request. If it is idle, waits briefly for one more request, which a
    /// keep-alive client may already be sending.
    pub(super) fn drain(&mut self, now: Instant) {
        self.draining = true;
        if matches!(self.stage, Stage::Idle) {
            let soon = now + LINGER;
            self.deadline = Some(self.deadline.map_or(soon, |deadline| deadline.min(soon)));
        }
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self.stage, Stage::Over)
    }

    pub(super) fn wants_read(&self) -> bool {
        match self.stage {
            Stage::Announced(_) => false,
            Stage::InHand | Stage::Sending(_) => self.input.len() < MAX_PIPELINED_BYTES,
            Stage::Upload(_) => self.unused_bytes + self.input.len() < UPLOAD_WINDOW_BYTES,
            Stage::Idle | Stage::Head | Stage::Body(_) | Stage::Skipping(..) | Stage::Over => true,
        }
    }

    /// Returns the number of received bytes not yet consumed, without a granted body.
    pub(super) fn held_bytes(&self) -> usize {
        let body = match &self.stage {
            Stage::Body(body) | Stage::Announced(body) if body.grant.is_none() => body.request.body.len(),
            _ => 0,
        };
        self.input.len() + self.unused_bytes + body
    }

    /// Whether no request is being served or answered, so that a status can say that nothing was carried out.
    pub(super) fn is_before_request(&self) -> bool {
        matches!(self.stage, Stage::Idle | Stage::Head | Stage::Body(_) | Stage::Announced(_))
    }

    /// Whether the owner has received a request that it has not answered.
    fn is_with_owner(&self) -> bool {
        matches!(self.stage, Stage::InHand | Stage::Upload(_) | Stage::Announced(_))
    }

    fn advance(&mut self, layer_cx: &mut LayerContext<'_>) {
        while self.step(layer_cx) == Progress::Made {}
        if self.peer_finished {
            self.end_of_input(layer_cx);
        }
        if self.input.is_empty() {
            self.input = Vec::new();
        }
    }

    /// Ends the connection at the end of input, unless progress is still possible: a buffered upload may be waiting for
    /// the owner, and a buffered request for the client to read.
    fn end_of_input(&mut self, layer_cx: &mut LayerContext<'_>) {
        match self.stage {
            Stage::InHand | Stage::Announced(_) | Stage::Sending(_) => {}
            Stage::Idle if !self.input.is_empty() && !layer_cx.takes_calls() => {}
            Stage::Upload(_) if self.unused_bytes >= UPLOAD_WINDOW_BYTES && !self.input.is_empty() => {}
            Stage::Upload(_) => self.failure(layer_cx),
            Stage::Idle | Stage::Head | Stage::Body(_) | Stage::Skipping(..) | Stage::Over => self.over(),
        }
    }

    fn step(&mut self, layer_cx: &mut LayerContext<'_>) -> Progress {
        match &mut self.stage {
            Stage::Idle => self.begin(layer_cx),
            Stage::Head => self.read_head(layer_cx),
            Stage::Body(_) => self.read_body(layer_cx),
            Stage::Upload(_) => self.read_upload(layer_cx),
            Stage::Skipping(..) => self.skip_body(layer_cx),
            Stage::InHand | Stage::Announced(_) | Stage::Sending(_) | Stage::Over => Progress::Waits,
        }
    }

    fn over(&mut self) {
        self.stage = Stage::Over;
        self.deadline = None;
        self.answering = None;
        self.input = Vec::new();
    }
}
