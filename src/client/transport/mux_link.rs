//! A yamux session that serves one caller at a time, and reuses one stream for as long as it works.
//!
//! Nothing reads between calls. Frames that arrive meanwhile are processed by the liveness check before the next use
//! (R3.5).

use std::io;
use std::io::Write;
use std::time::{Duration, Instant};

use crate::base::id::StreamId;
use crate::client::clock;
use crate::client::error::Error;
use crate::client::transport::call::{CallResult, Incoming, READ_BYTES, read_reply};
use crate::client::transport::socket::Channel;
use crate::client::transport::tls_failure::is_rejection;
use crate::mux::liveness::IdleBytes;
use crate::mux::session::{Event, Limits, MuxSession, Side};
use crate::wire::first_byte::FirstByte;

/// Time limit for sending the reset of an abandoned stream, which is only a courtesy to the server.
const RESET_LIMIT: Duration = Duration::from_millis(50);

/// A yamux session and the stream that its calls use.
pub(crate) struct MuxLink {
    channel: Channel,
    session: MuxSession,
    /// The stream that calls are made on.
    stream: Option<StreamId>,
    /// Whether the peer has sent a go-away and accepts no more streams.
    gone_away: bool,
    /// The reason why the session ended, if it has.
    over: Option<String>,
    /// Number of bytes that calls have read from the peer.
    bytes_read: u64,
    buffer: Vec<u8>,
}

/// The way in which a stream was lost while its reply was outstanding.
enum Lost {
    /// The server refused the stream and read nothing from it.
    Refused,
    /// The stream was reset or closed.
    Ended(&'static str),
}

impl MuxLink {
    /// Starts a session on a channel whose protocol byte was already sent.
    pub(crate) fn new(channel: Channel) -> MuxLink {
        let session = MuxSession::new(Side::Client, Limits::default(), clock::now());
        MuxLink { channel, session, stream: None, gone_away: false, over: None, bytes_read: 0, buffer: Vec::new() }
    }

    /// Makes a call.
    pub(crate) fn call(&mut self, request: &[u8], seq: u64, deadline: Instant) -> CallResult {
        self.channel.set_deadline(deadline);
        let stream = match self.ready_stream() {
            Ok(stream) => stream,
            Err(error) => return CallResult::broken(error),
        };
        // Session frames that are queued before the request do not count as part of it.
        let ahead = if self.channel.is_secure() { 0 } else { self.session.output_bytes() as u64 };
        let attempt = Attempt { stream, written: self.channel.bytes_written() + ahead, bytes_read: self.bytes_read };
        let mut reply = Incoming::default();
        let outcome = self.exchange(&attempt, request, &mut reply);
        match outcome {
            Ok((head, body)) => {
                let mut ended = CallResult::answered(read_reply(&head, body, seq), reply.bytes.len());
                if self.stream.is_none() || self.over.is_some() || self.gone_away {
                    ended.discard = ended.discard.or(self.discard_reason());
                }
                self.release_memory();
                ended
            }
            Err(error) => self.abandon_call(&attempt, error),
        }
    }

    /// Returns the stream, opening one if necessary.
    fn ready_stream(&mut self) -> Result<StreamId, Error> {
        if let Some(stream) = self.stream {
            return Ok(stream);
        }
        let refused = |_| Error::NotSent("the server takes no more streams".to_owned());
        let stream = self.session.open(clock::now()).map_err(refused)?;
        self.session.send(stream, &[FirstByte::Rpc.byte()]).map_err(|_| gone())?;
        self.stream = Some(stream);
        Ok(stream)
    }

    fn exchange(
        &mut self,
        attempt: &Attempt,
        request: &[u8],
        reply: &mut Incoming,
    ) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let mut rest = request;
        loop {
            let taken = self.session.send(attempt.stream, rest);
            let taken = taken.map_err(|_| self.classify_text(attempt, "the stream ended within the request"))?;
            rest = rest.get(taken..).unwrap_or_default();
            if let Err(cause) = self.flush() {
                // A partly written frame makes the connection unusable, even if the cause was only a timeout.
                self.over = Some(cause.to_string());
                return Err(self.classify(attempt, &cause));
            }
            if rest.is_empty() {
                break;
            }
            // The window is used up until the server has read.
            self.read(attempt, reply)?;
        }
        let mut head = None;
        loop {
            while let Some(value) = reply.take()? {
                match head.take() {
                    None => head = Some(value),
                    Some(head) => return Ok((head, value)),
                }
                if reply.bytes.is_empty() {
                    break;
                }
            }
            self.read(attempt, reply)?;
        }
    }

    /// Reads once, and appends the data of the attempt's stream to `reply`.
    fn read(&mut self, attempt: &Attempt, reply: &mut Incoming) -> Result<(), Error> {
        if self.stream.is_none() {
            return Err(self.classify_text(attempt, "the stream ended within the answer"));
        }
        let count = self.read_some(attempt)?;
        if count == 0 {
            return Ok(());
        }
        self.bytes_read += count as u64;
        let buffer = std::mem::take(&mut self.buffer);
        let bytes = buffer.get(..count).unwrap_or_default();
        self.session.handle_bytes(clock::now(), bytes);
        let mut lost = None;
        while let Some(event) = self.session.poll_event() {
            match event {
                Event::Data(stream, range) if stream == attempt.stream => {
                    self.session.consume(stream, range.len());
                    reply.bytes.extend_from_slice(bytes.get(range).unwrap_or_default());
                }
                Event::Refused(stream) if stream == attempt.stream => lost = Some(Lost::Refused),
                Event::Reset(stream) if stream == attempt.stream => lost = Some(Lost::Ended("was reset")),
                Event::Finished(stream) if stream == attempt.stream => lost = Some(Lost::Ended("ended")),
                other => self.on_event(other),
            }
        }
        self.buffer = buffer;
        if lost.is_some() {
            self.drop_stream();
        }
        if let Some(over) = &self.over {
            return Err(self.classify_text(attempt, over));
        }
        match lost {
            // The reply may be whole although the stream ended behind it.
            Some(_) if !reply.bytes.is_empty() => Ok(()),
            Some(Lost::Refused) => Err(Error::NotSent("the server refused the stream".to_owned())),
            Some(Lost::Ended(how)) => Err(Error::Broken(format!("the stream {how}"))),
            None => Ok(()),
        }
    }

    /// Reads into the buffer, waiting until the deadline at most. Returns 0 if the read was interrupted or a timer of
    /// the session expired first.
    fn read_some(&mut self, attempt: &Attempt) -> Result<usize, Error> {
        let result = self.flush().and_then(|()| {
            self.buffer.resize(READ_BYTES, 0);
            let due = self.session.poll_timeout().map(|at| Instant::now() + at.since(clock::now()));
            self.channel.read_until(&mut self.buffer, due)
        });
        match result {
            Ok(0) => {
                self.over = Some("closed".to_owned());
                Err(self.classify_text(attempt, "the server closed the connection"))
            }
            Ok(count) => Ok(count),
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => Ok(0),
            Err(cause) if is_late(&cause) && Instant::now() < self.channel.deadline() => {
                self.session.handle_timeout(clock::now());
                while let Some(event) = self.session.poll_event() {
                    self.on_event(event);
                }
                self.over.as_ref().map_or(Ok(0), |over| Err(self.classify_text(attempt, over)))
            }
            Err(cause) => {
                if !is_late(&cause) {
                    self.over = Some(cause.to_string());
                }
                Err(self.classify(attempt, &cause))
            }
        }
    }

    /// Handles a session event that does not belong to the call.
    fn on_event(&mut self, event: Event) {
        match event {
            // Servers open streams only to agents, and this client is not one.
            Event::Opened(stream) => self.session.reset(stream),
            Event::GoAway => self.gone_away = true,
            Event::Ended(reason) => self.over = Some(format!("the session ended: {reason:?}")),
            Event::Reset(stream) | Event::Refused(stream) if self.stream == Some(stream) => self.stream = None,
            Event::Finished(stream) if self.stream == Some(stream) => self.drop_stream(),
            _ => {}
        }
    }

    fn drop_stream(&mut self) {
        if let Some(stream) = self.stream.take() {
            self.session.reset(stream);
        }
    }

    /// Ends a call that got no reply. Resets its stream, and keeps the connection only if the server has sent something
    /// since the call began (R2.11).
    fn abandon_call(&mut self, attempt: &Attempt, error: Error) -> CallResult {
        self.drop_stream();
        let alive = self.bytes_read > attempt.bytes_read && self.over.is_none() && !self.gone_away;
        if alive && !matches!(&error, Error::Malformed(_)) {
            self.channel.set_deadline(Instant::now() + RESET_LIMIT);
            if self.flush().is_ok() {
                self.release_memory();
                return CallResult { outcome: Err(error), discard: None };
            }
        }
        CallResult::broken(error)
    }

    /// Processes the bytes that arrived between two calls, and returns what they mean for the session's liveness.
    pub(crate) fn take_in(&mut self, bytes: &[u8], closed: bool) -> IdleBytes {
        self.session.handle_bytes(clock::now(), bytes);
        let mut data = false;
        while let Some(event) = self.session.poll_event() {
            match event {
                Event::Data(..) => data = true,
                other => self.on_event(other),
            }
        }
        IdleBytes::Session { over: closed || self.over.is_some(), gone_away: self.gone_away, data }
    }

    pub(crate) fn channel_mut(&mut self) -> &mut Channel {
        &mut self.channel
    }

    /// Returns the reason to discard the connection, if there is one.
    fn discard_reason(&self) -> Option<&'static str> {
        match (&self.over, self.gone_away) {
            (Some(_), _) => Some("closed"),
            (None, true) => Some("gone_away"),
            (None, false) => None,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.session.has_output() {
            let mut out = Vec::new();
            self.session.take_output(&mut out);
            self.channel.write_all(&out)?;
        }
        self.channel.flush()
    }

    fn release_memory(&mut self) {
        self.session.release_memory();
        self.buffer = Vec::new();
    }

    fn classify(&self, attempt: &Attempt, cause: &io::Error) -> Error {
        if is_late(cause) {
            return Error::Deadline { sent: self.channel.bytes_written() > attempt.written };
        }
        if is_rejection(cause) {
            return Error::NotSent(cause.to_string());
        }
        self.classify_text(attempt, &cause.to_string())
    }

    fn classify_text(&self, attempt: &Attempt, cause: &str) -> Error {
        if self.channel.bytes_written() > attempt.written {
            Error::Broken(cause.to_owned())
        } else {
            Error::NotSent(cause.to_owned())
        }
    }
}

/// One call on the session.
struct Attempt {
    stream: StreamId,
    /// The channel's count of written bytes at which the request begins.
    written: u64,
    /// Number of bytes read from the peer before the call.
    bytes_read: u64,
}

fn is_late(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock)
}

fn gone() -> Error {
    Error::NotSent("the stream is gone".to_owned())
}

impl std::fmt::Debug for MuxLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MuxLink").field("stream", &self.stream).field("over", &self.over).finish_non_exhaustive()
    }
}
