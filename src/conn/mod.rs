//! The protocol stack of one connection: PROXY header, TLS, first byte, yamux, and then calls, streams or HTTP.
//!
//! [`Conn`] is a sans-IO state machine. Its owner passes in bytes and time, drains the events, then sends the contents
//! of the outbox. It knows nothing of the replicated state, the leader or other connections.
//!
//! **Invariants:** no byte is lost when one layer hands over to the next, however the input is split; data that the
//! peer has not read is never buffered beyond the caps in [`Limits`]; a silent connection holds no buffer.
//!
//! This file exceeds 500 lines because it holds the whole interface: limits, events and one method per operation.

mod closing;
pub(crate) mod deferred;
pub(crate) mod dial;
mod events;
pub(crate) mod http;
pub(crate) mod large;
mod layers;
mod linger;
mod message;
pub(crate) mod outbox;
mod proxied;
pub(crate) mod raft_link;
pub(crate) mod report;
pub(crate) mod rpc_client;
pub(crate) mod rpc_server;
mod single;
pub(crate) mod site;
pub(crate) mod sniff;
mod stream;
pub(crate) mod streaming;
mod streams;
pub(crate) mod table;
pub(crate) mod tls;

#[cfg(test)]
mod tests;

pub(crate) use self::large::Demand;
pub(crate) use crate::mux::liveness;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub use self::events::{Answer, Event, RpcCall};
pub(crate) use self::events::{CannotOpen, Refusal};
use crate::base::id::StreamId;
use crate::base::time::Instant;
use crate::mux::session;
use crate::wire::first_byte::FirstByte;
use crate::wire::http::HttpReply;

use self::layers::Layer;
use self::outbox::Outbox;
use self::single::STREAM;
use self::tls::naming::ConsulNaming;
use self::tls::{ExpiryWaiver, PeerCertificate, Tls, TlsServer};

/// Largest backlog of unsent bytes at which a peer still counts as keeping up.
pub(crate) const NEGLIGIBLE_BACKLOG_BYTES: usize = 256 * 1024;

/// Size limits and timeouts of a connection.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Timeout for the first byte, a TLS handshake, the first byte of a v2 stream, and a streaming header and its
    /// argument. Zero disables it.
    pub handshake_timeout: Duration,
    /// Maximum size of one request or reply, head and body together.
    pub max_message_bytes: usize,
    /// Maximum total size of the incomplete requests on all streams of a connection. The stream that exceeds it is
    /// reset.
    pub max_partial_bytes: usize,
    /// Maximum bytes queued for the socket. Above it, the connection accepts no more requests until the peer reads.
    /// Replies blocked on their stream's window do not hold up other streams.
    pub max_unsent_bytes: usize,
    /// Idle streams that a dialled session keeps for further calls (64, as Nomad's servers).
    pub idle_streams: usize,
    /// Maximum bytes of frames queued on a raft link.
    pub max_raft_unsent_bytes: usize,
    /// Limits of a yamux session.
    pub mux: session::Limits,
    /// HTTP: request line and headers together.
    pub http_max_head_bytes: usize,
    /// HTTP: one request's body.
    pub http_max_body_bytes: usize,
    /// HTTP: from the first byte of a head to its end.
    pub http_head_timeout: Duration,
    /// HTTP: time for which a body may make no progress.
    pub http_body_timeout: Duration,
    /// HTTP: between two requests.
    pub http_idle_timeout: Duration,
    /// HTTP: method and path of the requests whose bodies, of any size, are streamed as [`Event::Bytes`].
    pub http_uploads: &'static [(&'static str, &'static str)],
}

/// TLS policy of a listener.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// Set when TLS is configured for this listener.
    pub tls: Option<Arc<TlsServer>>,
    /// Whether plaintext connections are refused (RPC: `tls.rpc` without `rpc_upgrade_mode`).
    pub require_tls: bool,
    /// Name that the peer's certificate must carry to open a raft link (`server.<region>.nomad`), if names are
    /// verified.
    pub raft_name: Option<Arc<str>>,
    /// TLS without a client certificate, for machines that enrol or renew; set on a server of a cluster with its own CA.
    pub enrolment: Option<Arc<TlsServer>>,
    /// TLS for the clients that introduce themselves with a token; set on a server with `auto_encrypt.allow_tls`.
    pub without_certificate: Option<Arc<TlsServer>>,
    /// Set if the names in certificates follow Consul's rules.
    pub consul_naming: Option<Arc<ConsulNaming>>,
    /// Makes this listener, and the dialling side that was loaded with it, accept expired certificates of servers.
    pub expiry_waiver: ExpiryWaiver,
}

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// No first byte has arrived yet, or a TLS handshake is in progress.
    Unknown,
    /// The protocol selected by the first byte; never TLS.
    Rpc(FirstByte),
    /// HTTP/1.1.
    Http,
}

/// The state machine of one connection.
///
/// After every method call, drain the events and send the contents of the outbox. [`Event::Gone`] is the last event of
/// a stream. So are [`Event::Lost`], an [`Event::Acked`] with an error, and [`Event::Answer`] until the stream is
/// reused for another call. An owner that replies while draining events may receive `Gone` for a stream that it has
/// already finished with.
pub struct Conn {
    limits: Arc<Limits>,
    security: Security,
    events: VecDeque<Event>,
    outbox: Outbox,
    tls: Option<Box<Tls>>,
    layer: Layer,
    protocol: Protocol,
    /// Whether the connection was accepted on the HTTP port.
    is_http: bool,
    /// Whether the first byte may also select HTTP.
    takes_http: bool,
    /// Whether the peer has asked for enrolment, and so has shown no certificate.
    is_enrolling: bool,
    site: site::SiteRole,
    /// Set if the dialling side shows a token in place of a certificate.
    introduction: Option<Box<tls::introduction::Stage>>,
    /// Whether the peer has finished sending.
    peer_finished: bool,
    /// Whether to drain the connection as soon as its protocol is known.
    drain_requested: bool,
    /// Deadline for the peer to read more of a large last reply. [`Event::Closed`] is withheld while it is set.
    flush_until: Option<Instant>,
    /// Maximum size of another server's answer if large messages wait for grants, and otherwise 0.
    answer_bytes_max: usize,
    /// Whether a [`table::Table`] owns the connection, and encrypts a partial record before it asks for a write.
    is_in_table: bool,
    /// Time at which bytes last arrived.
    pub(crate) received_at: Instant,
    /// Whether the owner takes the peer for a server, whose traffic goes before that of clients.
    pub(crate) is_peer: bool,
    /// Whether the peer has ended TLS because this side's certificate is revoked.
    pub(crate) is_refused_as_revoked: bool,
    /// Whether the PROXY header says that a relay has opened the connection for one of its nodes.
    pub(crate) is_from_relay: bool,
}

impl Conn {
    /// Creates a connection accepted from a program on this host. The first byte selects RPC or HTTP; there is no TLS.
    pub(crate) fn accept_any(now: Instant, limits: Arc<Limits>) -> Conn {
        let mut conn = Conn::accept_rpc(now, limits, &Security::default());
        conn.takes_http = true;
        conn
    }

    /// Creates a connection accepted on the RPC port.
    pub fn accept_rpc(now: Instant, limits: Arc<Limits>, security: &Security) -> Conn {
        let mut conn = Conn::new(limits, security, false);
        conn.begin_accepted(now);
        conn
    }

    /// Creates a connection accepted on the HTTP port. If `security` has TLS, the handshake is expected first.
    pub fn accept_http(now: Instant, limits: Arc<Limits>, security: &Security) -> Conn {
        let mut conn = Conn::new(limits, security, true);
        conn.begin_accepted(now);
        conn
    }

    fn new(limits: Arc<Limits>, security: &Security, is_http: bool) -> Conn {
        Conn {
            limits,
            security: security.clone(),
            events: VecDeque::new(),
            outbox: Outbox::default(),
            tls: None,
            layer: Layer::Sniff(None),
            protocol: Protocol::Unknown,
            is_http,
            takes_http: false,
            is_enrolling: false,
            site: site::SiteRole::None,
            introduction: None,
            peer_finished: false,
            drain_requested: false,
            flush_until: None,
            answer_bytes_max: 0,
            is_in_table: false,
            received_at: Instant::ZERO,
            is_peer: false,
            is_refused_as_revoked: false,
            is_from_relay: false,
        }
    }

    /// Processes bytes read from the socket, consuming all of them.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) {
        self.received_at = now;
        self.take_bytes(now, bytes);
        self.settle(now);
    }

    /// Handles the end of input from the peer.
    pub fn handle_eof(&mut self, now: Instant) {
        if !self.peer_finished {
            self.eof(now);
        }
        self.settle(now);
    }

    /// Handles a socket failure. `error` is the operating system's message.
    pub fn handle_failure(&mut self, now: Instant, error: &str) {
        self.socket_failed(now, error);
        self.settle(now);
        if self.flush_until.is_some() {
            self.close(now);
        }
    }

    /// Handles any deadlines that have passed.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.continue_flush(now, 0);
        self.timeout(now);
        self.settle(now);
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        let event = self.events.pop_front();
        if let (Some(Event::Answer { stream, .. }), Layer::Streams(streams)) = (&event, &mut self.layer) {
            streams.answer_taken(*stream);
        }
        if event.is_none() && self.events.capacity() > 0 {
            self.events = VecDeque::new();
        }
        event
    }

    /// Returns the time at which [`Conn::handle_timeout`] must next be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.layer {
            Layer::Sniff(deadline) | Layer::Handshake(deadline) => *deadline,
            Layer::AwaitingAdmission(_) => None,
            Layer::Over => self.flush_until,
            Layer::Proxied(awaited) => Some(awaited.deadline),
            Layer::Waiting { deadline, .. } => *deadline,
            Layer::Dialling { deadline, .. } => Some(*deadline),
            Layer::Raft(link) => Some(link.deadline()),
            Layer::Single(single) => single.deadline(),
            Layer::Streams(streams) => streams.deadline(),
            Layer::Http(http) => http.deadline(),
        }
    }

    /// Returns the next bytes to write, or an empty slice. More may follow after [`Conn::sent`].
    pub fn to_send(&self) -> &[u8] {
        self.outbox.waiting()
    }

    /// Records that the socket accepted the first `bytes` bytes of [`Conn::to_send`].
    pub fn sent(&mut self, now: Instant, bytes: usize) {
        self.outbox.sent(bytes);
        self.continue_flush(now, bytes);
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Single(single) => single.sent(&mut layer_cx),
            Layer::Streams(streams) => streams.sent(&mut layer_cx),
            Layer::Http(http) => http.sent(&mut layer_cx),
            _ => return,
        }
        self.settle(now);
    }

    /// Whether the socket should be read. False while too much data is waiting to be sent or served.
    ///
    /// Replies blocked on a yamux window do not count, because the window update arrives only by reading.
    pub fn wants_read(&self) -> bool {
        let few_wait = self.outbox.len() <= self.limits.max_unsent_bytes;
        // A raft link receives little compared with what it sends, and its output has a separate cap.
        (few_wait || matches!(self.layer, Layer::Raft(_)))
            && match &self.layer {
                Layer::Proxied(_) | Layer::Sniff(_) | Layer::Handshake(_) | Layer::Dialling { .. } => true,
                Layer::Raft(_) | Layer::Streams(_) => true,
                Layer::Waiting { .. } | Layer::AwaitingAdmission(_) | Layer::Over => false,
                Layer::Single(single) if single.is_paused() => false,
                Layer::Single(single) => {
                    single.is_reading() || single.held_bytes() < self.limits.mux.window_bytes as usize
                }
                Layer::Http(http) => http.wants_read(),
            }
    }

    /// Lets the connection proceed after [`Event::Proxied`], or after [`Event::Protocol`] for a raft or streaming
    /// connection.
    pub fn admit(&mut self, now: Instant) {
        self.admitted(now);
        self.settle(now);
    }

    /// Returns the bytes of replies that the peer has yet to read, and a counter that changes whenever it reads some.
    pub(crate) fn unread(&self) -> (usize, u64) {
        let (socket, taken) = (self.outbox.len(), self.outbox.total_sent());
        match &self.layer {
            // Small replies may come and go beside large ones that nobody reads.
            Layer::Streams(streams) if streams.unread().0 > socket => {
                let (waiting, moved) = streams.unread();
                (waiting.saturating_add(socket), moved)
            }
            Layer::Streams(streams) => (streams.unread().0.saturating_add(socket), taken),
            _ => (socket, taken),
        }
    }

    /// Answers a call.
    pub fn reply(&mut self, now: Instant, stream: StreamId, seq: u64, method: &str, answer: Answer<'_>) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Single(single) if stream == STREAM => single.reply(&mut layer_cx, seq, method, answer),
            Layer::Streams(streams) => streams.reply(&mut layer_cx, stream, seq, method, answer),
            _ => return,
        }
        self.settle(now);
    }

    /// Acknowledges a streaming call; with an error, its stream is closed after it.
    pub fn streaming_ack(&mut self, now: Instant, stream: StreamId, error: &str) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Single(single) if stream == STREAM => single.ack(&mut layer_cx, error),
            Layer::Streams(streams) => streams.ack(&mut layer_cx, stream, error),
            _ => return,
        }
        self.settle(now);
    }

    /// Returns the number of bytes that [`Conn::send_bytes`] would accept now.
    #[cfg(test)]
    pub(crate) fn send_credit(&self, stream: StreamId) -> usize {
        let free_bytes = outbox::OUTBOX_BYTES.saturating_sub(self.outbox.len());
        match &self.layer {
            Layer::Single(single) if stream == STREAM && single.can_send() => free_bytes,
            Layer::Http(http) if stream == STREAM && http.can_send() => free_bytes,
            Layer::Streams(streams) => streams.credit(stream).min(free_bytes),
            _ => 0,
        }
    }

    /// Sends bytes on a streaming call, or as part of a streamed HTTP reply ([`StreamId`] 0). Returns the number of
    /// bytes accepted, which is 0 if the stream has ended.
    pub fn send_bytes(&mut self, now: Instant, stream: StreamId, bytes: &[u8]) -> usize {
        let (mut layer_cx, layer) = self.parts(now);
        let taken = match layer {
            Layer::Single(single) if stream == STREAM => single.send_bytes(&mut layer_cx, bytes),
            Layer::Streams(streams) => streams.send_bytes(&layer_cx, stream, bytes),
            Layer::Http(http) if stream == STREAM => http.send_bytes(&mut layer_cx, bytes),
            _ => return 0,
        };
        self.settle(now);
        taken
    }

    /// Records that the owner has consumed `bytes` bytes from [`Event::Bytes`], so the peer may send that many more.
    pub fn consumed(&mut self, now: Instant, stream: StreamId, bytes: usize) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Single(single) if stream == STREAM => single.consumed(&mut layer_cx, bytes),
            Layer::Streams(streams) => streams.consumed(&mut layer_cx, stream, bytes),
            Layer::Http(http) if stream == STREAM => http.consumed(&mut layer_cx, bytes),
            _ => return,
        }
        self.settle(now);
    }

    /// Closes the sending side of a streaming call; data from the peer is still delivered. A connection that carries a
    /// single streaming call is closed instead. For HTTP, completes the streamed reply.
    pub fn finish(&mut self, now: Instant, stream: StreamId) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Single(single) if stream == STREAM => single.finish(),
            Layer::Streams(streams) => streams.finish(&mut layer_cx, stream),
            Layer::Http(http) if stream == STREAM => http.end_reply(&mut layer_cx),
            _ => return,
        }
        self.settle(now);
    }

    /// Resets a stream. No further events are reported for it.
    pub fn reset(&mut self, now: Instant, stream: StreamId) {
        let (mut layer_cx, layer) = self.parts(now);
        layer_cx.events.retain(|event| event.stream() != Some(stream));
        match layer {
            Layer::Single(_) | Layer::Http(_) if stream == STREAM => return self.close(now),
            Layer::Streams(streams) => streams.reset(&mut layer_cx, stream),
            _ => return,
        }
        self.settle(now);
    }

    /// Sends a call to the peer. Exactly one of [`Event::Answer`] and [`Event::Lost`] follows, unless the stream is
    /// reset first.
    ///
    /// On a connection that we dialled, the call uses the most recently idle stream, opens a new one (first byte 0x01,
    /// head, body), or waits until one can be opened. After a success the stream is kept for reuse, up to
    /// [`Limits::idle_streams`]. On an accepted connection each call has its own stream. A stream is reused only after
    /// the owner has polled the previous call's answer.
    ///
    /// # Errors
    /// Fails if the connection is not a yamux session, is closing, or has too large a backlog. Nothing was sent.
    pub fn call(&mut self, now: Instant, method: &str, body: &[u8]) -> Result<StreamId, CannotOpen> {
        let (mut layer_cx, layer) = self.parts(now);
        let Layer::Streams(streams) = layer else { return Err(CannotOpen) };
        let stream = streams.call(&mut layer_cx, method, body)?;
        self.settle(now);
        Ok(stream)
    }

    /// Opens a streaming stream to the peer: first byte 0x05, header. [`Event::Acked`] follows.
    ///
    /// # Errors
    /// When no stream can be opened.
    pub fn open_streaming(&mut self, now: Instant, method: &str) -> Result<StreamId, CannotOpen> {
        let (mut layer_cx, layer) = self.parts(now);
        let Layer::Streams(streams) = layer else { return Err(CannotOpen) };
        let stream = streams.open_streaming(&mut layer_cx, method)?;
        self.settle(now);
        Ok(stream)
    }

    /// Whether streams can be opened to the peer: the connection is a yamux session.
    pub(crate) fn can_open(&self) -> bool {
        matches!(&self.layer, Layer::Streams(streams) if streams.can_open())
    }

    /// Starts a streamed HTTP reply. Continue it with [`Conn::send_bytes`] and [`Conn::finish`] on [`StreamId`] 0;
    /// [`Event::Writable`] reports when more can be sent.
    pub(crate) fn http_begin(&mut self, now: Instant, status: u16, headers: &[(&'static str, String)]) {
        let (mut layer_cx, layer) = self.parts(now);
        if let Layer::Http(http) = layer {
            http.begin_reply(&mut layer_cx, status, headers);
            self.settle(now);
        }
    }

    /// Aborts a streamed HTTP reply. The client receives the bytes already queued and sees a truncated reply.
    pub(crate) fn http_abort(&mut self, now: Instant) {
        if let (_, Layer::Http(http)) = self.parts(now) {
            http.abort_reply();
            self.settle(now);
        }
    }

    /// Accepts the current upload by sending `100 Continue`, if the client is waiting for it.
    pub(crate) fn http_continue(&mut self, now: Instant) {
        let (mut layer_cx, layer) = self.parts(now);
        if let Layer::Http(http) = layer {
            http.send_continue(&mut layer_cx);
            self.settle(now);
        }
    }

    /// Answers an HTTP request.
    pub fn http_reply(&mut self, now: Instant, reply: HttpReply) {
        self.http_reply_dated(now, &reply, None);
    }

    /// Like [`Conn::http_reply`], and adds a Date field and a default for Cache-Control if `date` is given.
    pub(crate) fn http_reply_dated(&mut self, now: Instant, reply: &HttpReply, date: Option<&str>) {
        let (mut layer_cx, layer) = self.parts(now);
        if let Layer::Http(http) = layer {
            http.reply(&mut layer_cx, reply, date, None);
            self.settle(now);
        }
    }

    /// Starts a graceful shutdown: GoAway(0) on yamux, `Connection: close` on HTTP. Requests in progress continue.
    ///
    /// A request that the peer still sends on the connection gets a reply: an HTTP request is served normally, and a
    /// call gets an error that sends the peer to another server. [`Event::Closed`] follows once the peer is quiet.
    pub fn drain(&mut self, now: Instant) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Dialling { .. } | Layer::Waiting { .. } => self.end(),
            Layer::Proxied(_) | Layer::AwaitingAdmission(_) | Layer::Sniff(_) | Layer::Handshake(_) => {
                self.drain_when_identified(now)
            }
            Layer::Raft(link) => link.end(),
            Layer::Single(single) => single.drain(now),
            Layer::Streams(streams) => streams.drain(&mut layer_cx),
            Layer::Http(http) => http.drain(now),
            Layer::Over => {}
        }
        self.settle(now);
    }

    /// Closes the connection immediately, dropping unsent bytes and all pending events except reports.
    pub(crate) fn close(&mut self, _now: Instant) {
        if self.flush_until.take().is_some() || !matches!(self.layer, Layer::Over) {
            self.layer = Layer::Over;
            self.outbox.clear();
            self.events.retain(|event| matches!(event, Event::Report(_)));
            self.events.push_back(Event::Closed);
        }
    }

    /// Returns the connection's protocol.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Whether the peer has finished sending. It may still be waiting for replies (`nc -N`).
    pub(crate) fn peer_finished(&self) -> bool {
        self.peer_finished
    }

    /// Whether the connection may carry only the calls of enrolment.
    pub(crate) fn is_enrolling(&self) -> bool {
        self.is_enrolling
    }

    /// Whether the connection uses TLS.
    pub(crate) fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether the next bytes of an accepted connection may belong to a TLS handshake.
    pub(crate) fn expects_handshake(&self) -> bool {
        match self.layer {
            Layer::Handshake(_) => true,
            Layer::Proxied(_) | Layer::Sniff(_) => self.security.tls.is_some() && self.tls.is_none(),
            _ => false,
        }
    }

    /// The peer's certificate, when TLS verified one.
    pub fn certificate(&self) -> Option<&Arc<PeerCertificate>> {
        self.tls.as_ref().and_then(|tls| tls.certificate.as_ref())
    }

    /// Open streams of a yamux session; 0 or 1 otherwise.
    pub fn streams(&self) -> usize {
        match &self.layer {
            Layer::Single(_) | Layer::Http(_) | Layer::Raft(_) => 1,
            Layer::Streams(streams) => streams.streams(),
            _ => 0,
        }
    }
}
