//! One connection of the load generator: its layers, its channels (a stream each, or the connection itself), and the
//! one call that each channel has under way.

use std::collections::VecDeque;
use std::io;

use crate::base::id::StreamId;
use crate::base::time::Instant;
use crate::bench::net::Plan;
use crate::bench::pipe::{Pipe, Transfer};
use crate::bench::reply::{Found, find};
use crate::client::MAX_REPLY_BYTES;
use crate::console::Failure;
use crate::mux::session::{Event, Limits, MuxSession, OpenError, Side};
use crate::wire::first_byte::FirstByte;
use crate::wire::msgpack::{Encoder, Msg, Scan, Scanner};
use crate::wire::rpc;
use crate::wire::streaming::StreamingHeader;

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkProtocol {
    /// First byte 01: calls straight on the connection. One channel.
    Plain,
    /// First byte 06: a stream for each channel.
    Multiplex,
}

/// The action to take on a connection after a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnAction {
    /// Keep the connection open.
    Keep,
    /// Close the connection at once, without notice, as Go clients do.
    Close,
}

/// A successful answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer<'a> {
    /// The channel that made the call.
    pub(crate) channel: usize,
    /// Time at which the request was sent.
    pub(crate) sent: Instant,
    /// Time at which the reply was read from the socket.
    pub(crate) now: Instant,
    /// One msgpack value.
    pub(crate) body: &'a [u8],
}

/// A bench's callbacks for connection events.
pub(crate) trait Load {
    /// Handles a newly established connection, which can now take calls.
    ///
    /// # Errors
    /// An error ends the run.
    fn up(&mut self, _link: &mut Link, _now: Instant) -> Result<(), Failure> {
        Ok(())
    }

    /// Handles the reply to a call.
    ///
    /// # Errors
    /// An error ends the run.
    fn answer(&mut self, link: &mut Link, answer: Answer<'_>) -> Result<ConnAction, Failure>;

    /// Handles a connection that broke or that the server closed.
    ///
    /// # Errors
    /// An error ends the run. The default implementation always returns one.
    fn lost(&mut self, cause: &str) -> Result<(), Failure> {
        Err(Failure::Lost(format!("connection lost: {cause}")))
    }
}

/// A stream, or a plain connection, that carries one call at a time.
#[derive(Debug, Default)]
struct Channel {
    stream: Option<StreamId>,
    /// Request bytes that wait for the stream to open or for window credit.
    unsent: Vec<u8>,
    /// Bytes of an incomplete reply.
    partial: Vec<u8>,
    sent: Instant,
    seq: u64,
    busy: bool,
    /// Whether the call is a streaming call, where every message counts as a reply.
    streaming: bool,
}

/// The yamux layer.
struct Mux {
    session: MuxSession,
    /// Channel of each stream, by half of its id.
    by_stream: Vec<Option<usize>>,
    /// Channels whose stream could not be opened at once.
    to_open: VecDeque<usize>,
}

/// A connection.
pub(crate) struct Link {
    /// Index of the connection in the load generator.
    pub(crate) id: usize,
    /// Time at which the connection attempt began.
    pub(crate) since: Instant,
    pub(crate) pipe: Pipe,
    pub(crate) is_up: bool,
    /// Whether the server has sent anything, apart from a TLS handshake.
    pub(crate) has_received: bool,
    /// `None` on a plain connection.
    mux: Option<Box<Mux>>,
    channels: Vec<Channel>,
    batch: bool,
}

impl Link {
    /// Creates a connection that is not established yet.
    pub(crate) fn new(id: usize, pipe: Pipe, plan: &Plan, limits: Limits, now: Instant) -> Link {
        let channels = (0..plan.streams).map(|_| Channel::default()).collect();
        let mux = (plan.protocol == LinkProtocol::Multiplex).then(|| {
            let session = MuxSession::new(Side::Client, limits, now);
            Box::new(Mux { session, by_stream: Vec::new(), to_open: VecDeque::new() })
        });
        Link { id, since: now, pipe, is_up: false, has_received: false, mux, channels, batch: plan.batch }
    }

    /// Sends the protocol byte, once the connection is established.
    ///
    /// # Errors
    /// Returns socket errors.
    pub(crate) fn send_first_byte(&mut self) -> io::Result<()> {
        self.is_up = true;
        let byte = if self.mux.is_some() { FirstByte::MultiplexV2 } else { FirstByte::Rpc };
        self.pipe.send(&[byte.byte()])?;
        self.flush()
    }

    /// Starts a call on a channel that has none under way.
    ///
    /// # Errors
    /// The connection cannot take it.
    pub(crate) fn call(&mut self, channel: usize, method: &str, body: &[u8], now: Instant) -> Result<(), Failure> {
        let Some(slot) = self.channels.get_mut(channel) else {
            return Err(Failure::Other(format!("connection has no channel {channel}")));
        };
        slot.seq += 1;
        slot.sent = now;
        slot.busy = true;
        let fresh_stream = self.mux.is_some() && slot.stream.is_none();
        let mut e = Encoder::new();
        if fresh_stream {
            e.out.push(FirstByte::Rpc.byte());
        }
        rpc::encode_request_head(&mut e, slot.seq, method);
        e.raw(body);
        match &mut self.mux {
            None => self.pipe.send(&e.out).map_err(broken)?,
            Some(mux) => {
                slot.unsent = e.out;
                if fresh_stream {
                    mux.to_open.push_back(channel);
                    self.open_streams(now)?;
                } else {
                    self.push(channel)?;
                }
            }
        }
        if self.batch { Ok(()) } else { self.flush().map_err(broken) }
    }

    /// Starts a streaming call on a channel that was never used: header and argument together.
    ///
    /// # Errors
    /// The connection cannot take it, or has no streams.
    pub(crate) fn stream(
        &mut self,
        channel: usize,
        method: &str,
        argument: &[u8],
        now: Instant,
    ) -> Result<(), Failure> {
        let (Some(mux), Some(slot)) = (&mut self.mux, self.channels.get_mut(channel)) else {
            return Err(Failure::Other(format!("connection has no stream {channel}")));
        };
        let mut e = Encoder::new();
        e.out.push(FirstByte::Streaming.byte());
        StreamingHeader { method: method.to_owned() }.encode(&mut e);
        e.raw(argument);
        slot.sent = now;
        slot.busy = true;
        slot.streaming = true;
        slot.unsent = e.out;
        mux.to_open.push_back(channel);
        self.open_streams(now)
    }

    /// Opens streams for the channels that wait for one, as many as the session permits.
    fn open_streams(&mut self, now: Instant) -> Result<(), Failure> {
        while let Some(mux) = &mut self.mux {
            let Some(&channel) = mux.to_open.front() else { return Ok(()) };
            let stream = match mux.session.open(now) {
                Ok(stream) => stream,
                Err(OpenError::TooMany) => return Ok(()),
                Err(OpenError::GoneAway) => {
                    return Err(Failure::Lost("the server takes no more streams".to_owned()));
                }
            };
            mux.to_open.pop_front();
            let place = place(stream);
            if mux.by_stream.len() <= place {
                mux.by_stream.resize(place + 1, None);
            }
            mux.by_stream[place] = Some(channel);
            if let Some(slot) = self.channels.get_mut(channel) {
                slot.stream = Some(stream);
            }
            self.push(channel)?;
        }
        Ok(())
    }

    /// Returns the number of channels waiting for their stream to open.
    pub(crate) fn opening(&self) -> usize {
        self.mux.as_ref().map_or(0, |mux| mux.to_open.len())
    }

    /// Passes a channel's unsent bytes to its stream, as far as the window allows.
    fn push(&mut self, channel: usize) -> Result<(), Failure> {
        let (Some(mux), Some(slot)) = (&mut self.mux, self.channels.get_mut(channel)) else { return Ok(()) };
        let Some(stream) = slot.stream.filter(|_| !slot.unsent.is_empty()) else { return Ok(()) };
        match mux.session.send(stream, &slot.unsent) {
            Ok(taken) if taken >= slot.unsent.len() => slot.unsent = Vec::new(),
            Ok(taken) => {
                slot.unsent.drain(..taken);
            }
            Err(_) => return Err(Failure::Lost("the server closed a stream".to_owned())),
        }
        Ok(())
    }

    /// Writes pending output to the socket.
    ///
    /// # Errors
    /// Returns socket errors.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if let Some(mux) = &mut self.mux
            && mux.session.has_output()
        {
            let mut frames = Vec::new();
            mux.session.take_output(&mut frames);
            self.pipe.send(&frames)?;
        }
        self.pipe.flush()
    }

    /// Reads until the socket is drained and passes every reply to `load`. `buffer` is scratch space.
    ///
    /// `after_end` means that the end of the stream is known to have arrived, so reading continues after a short read.
    ///
    /// # Errors
    /// Fails on an error reply, a closed connection, or an error from `load`.
    pub(crate) fn receive(
        &mut self,
        buffer: &mut [u8],
        after_end: bool,
        clock: &impl Fn() -> Instant,
        load: &mut impl Load,
    ) -> Result<ConnAction, Failure> {
        loop {
            let len = match self.pipe.read(buffer).map_err(broken)? {
                Transfer::Bytes(len) => len,
                Transfer::Nothing => return Ok(ConnAction::Keep),
                Transfer::End => return Err(Failure::Lost("closed by the server".to_owned())),
            };
            self.has_received = true;
            let bytes = buffer.get(..len).unwrap_or_default();
            if self.take(bytes, clock(), load)? == ConnAction::Close {
                return Ok(ConnAction::Close);
            }
            // Later bytes cause a new event (epoll(7), edge-triggered), so a short read needs no second one.
            if len < buffer.len() && !after_end && !self.pipe.is_secure() {
                return Ok(ConnAction::Keep);
            }
        }
    }

    /// Processes bytes received from the server.
    fn take(&mut self, bytes: &[u8], now: Instant, load: &mut impl Load) -> Result<ConnAction, Failure> {
        let Some(mux) = &mut self.mux else { return self.arrive(0, bytes, now, load) };
        mux.session.handle_bytes(now, bytes);
        while let Some(event) = self.mux.as_mut().and_then(|mux| mux.session.poll_event()) {
            match event {
                Event::Data(stream, range) => {
                    let data = bytes.get(range).unwrap_or_default();
                    let channel = self.channel_of(stream);
                    if let Some(mux) = &mut self.mux {
                        mux.session.consume(stream, data.len());
                    }
                    let Some(channel) = channel else { continue };
                    if self.arrive(channel, data, now, load)? == ConnAction::Close {
                        return Ok(ConnAction::Close);
                    }
                }
                Event::Writable(stream) => {
                    if let Some(channel) = self.channel_of(stream) {
                        self.push(channel)?;
                    }
                }
                // The server may open a stream to call a node, which the bench does not serve.
                Event::Opened(stream) => {
                    if let Some(mux) = &mut self.mux {
                        mux.session.reset(stream);
                    }
                }
                Event::Finished(stream) | Event::Reset(stream) | Event::Refused(stream) | Event::Closed(stream) => {
                    if self.channel_of(stream).is_some() {
                        return Err(Failure::Lost("the server closed a stream".to_owned()));
                    }
                }
                Event::GoAway => return Err(Failure::Lost("the server is going away".to_owned())),
                Event::Ended(reason) => return Err(Failure::Lost(format!("yamux session ended: {reason:?}"))),
            }
        }
        self.open_streams(now)?;
        Ok(ConnAction::Keep)
    }

    fn channel_of(&self, stream: StreamId) -> Option<usize> {
        // Even ids are the server's own.
        if stream.0.is_multiple_of(2) {
            return None;
        }
        *self.mux.as_ref()?.by_stream.get(place(stream))?
    }

    /// Handles reply bytes received on a channel.
    fn arrive(
        &mut self,
        channel: usize,
        bytes: &[u8],
        now: Instant,
        load: &mut impl Load,
    ) -> Result<ConnAction, Failure> {
        let Some(slot) = self.channels.get_mut(channel) else { return Ok(ConnAction::Keep) };
        if !slot.busy {
            return Err(Failure::Other("the server sent bytes that nobody asked for".to_owned()));
        }
        let mut whole = std::mem::take(&mut slot.partial);
        let message = if whole.is_empty() {
            bytes
        } else {
            whole.extend_from_slice(bytes);
            whole.as_slice()
        };
        if slot.streaming {
            let rest = self.messages(channel, message, now, load)?;
            let partial = message.get(rest..).unwrap_or_default().to_vec();
            if let Some(slot) = self.channels.get_mut(channel) {
                slot.partial = partial;
            }
            return Ok(ConnAction::Keep);
        }
        let found = find(message).map_err(|error| Failure::Other(format!("answer cannot be read: {error}")))?;
        let Found::Whole { len, seq, error, body } = found else {
            slot.partial = if whole.is_empty() { bytes.to_vec() } else { whole };
            return Ok(ConnAction::Keep);
        };
        if !error.is_empty() {
            return Err(Failure::Other(error));
        }
        if len != message.len() || seq != slot.seq {
            return Err(Failure::Other("the server's answer is to another request".to_owned()));
        }
        slot.busy = false;
        load.answer(self, Answer { channel, sent: self.sent_at(channel), now, body })
    }

    /// Passes the complete messages of a streaming call to `load`. Returns the offset of the remaining bytes.
    fn messages(&mut self, channel: usize, bytes: &[u8], now: Instant, load: &mut impl Load) -> Result<usize, Failure> {
        let mut at = 0;
        loop {
            let rest = bytes.get(at..).unwrap_or_default();
            let scanned = Scanner::default().scan(rest, MAX_REPLY_BYTES);
            match scanned.map_err(|error| Failure::Other(format!("message cannot be read: {error}")))? {
                Scan::Complete(len) if !rest.is_empty() => {
                    let body = rest.get(..len).unwrap_or_default();
                    load.answer(self, Answer { channel, sent: self.sent_at(channel), now, body })?;
                    at += len;
                }
                _ => return Ok(at),
            }
        }
    }

    fn sent_at(&self, channel: usize) -> Instant {
        self.channels.get(channel).map_or(Instant::ZERO, |slot| slot.sent)
    }

    /// Handles the yamux session's expired timers.
    ///
    /// # Errors
    /// Fails if a timeout ends the connection.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Result<(), Failure> {
        let Some(mux) = &mut self.mux else { return Ok(()) };
        if mux.session.poll_timeout().is_none_or(|at| at > now) {
            return Ok(());
        }
        mux.session.handle_timeout(now);
        while let Some(event) = mux.session.poll_event() {
            if let Event::Ended(reason) = event {
                return Err(Failure::Lost(format!("yamux session ended: {reason:?}")));
            }
        }
        self.flush().map_err(broken)
    }
}

/// Returns a stream's index in `by_stream`: half its ID, since our stream IDs are odd and increasing.
fn place(stream: StreamId) -> usize {
    stream.0 as usize / 2
}

/// Converts a socket error into a lost-connection failure.
pub(crate) fn broken(error: io::Error) -> Failure {
    Failure::Lost(error.to_string())
}
