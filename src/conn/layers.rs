//! Moves bytes between the socket and the current protocol layer of a [`Conn`], and switches between layers. Protocol
//! decisions are left to the layers.

use std::sync::Arc;
use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::first_byte::{ENROLMENT, FirstByte, INTRODUCTION, SITE};

use super::dial::DialPurpose;
use super::http::Http;
use super::linger::LINGER;
use super::proxied::PendingHeader;
use super::raft_link::{LINK_IDLE, RaftLink};
use super::report::Cause;
use super::single::Single;
use super::site::SiteRole;
use super::sniff::{Transport, Verdict};
use super::stream::{LayerContext, TIMEOUT, after, report};
use super::streams::Streams;
use super::tls::{Tls, TlsServer};
use super::{Conn, Event, Limits, Protocol, sniff};

/// Maximum size of a request on a connection for enrolment, and the time for which that connection may stay open.
const ENROLMENT_BYTES_MAX: usize = 16 * 1024;
const ENROLMENT_TIME_MAX: Duration = Duration::from_secs(30);

/// Size from which plaintext is encrypted without waiting for more. A TLS record holds twice as much.
const FULL_RECORD_BYTES: usize = 8 * 1024;

/// Reply to a client that sends plaintext HTTP to a TLS port.
const IN_CLEAR: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\
    Content-Length: 72\r\n\r\nClient sent an HTTP request to an HTTPS server: write https:// instead.\n";

/// The layer that currently interprets a connection's bytes, after any TLS decryption.
pub(super) enum Layer {
    /// Reading the PROXY header, which precedes everything else.
    Proxied(Box<PendingHeader>),
    /// The PROXY header is complete and the owner must admit the connection. Holds the bytes received meanwhile.
    AwaitingAdmission(Vec<u8>),
    /// Waiting for the protocol byte, with an optional deadline.
    Sniff(Option<Instant>),
    /// In the TLS handshake of an accepted connection, with an optional deadline.
    Handshake(Option<Instant>),
    /// In the TLS handshake of an outbound connection. `dialled` selects the protocol that follows.
    Dialling { deadline: Instant, dialled: DialPurpose },
    /// Waiting for the owner to admit the connection; `held` buffers the bytes received meanwhile. A raft link has a
    /// deadline, because its peer may not be a holdfast server.
    Waiting { byte: FirstByte, held: Vec<u8>, deadline: Option<Instant> },
    /// One stream without yamux.
    Single(Box<Single>),
    /// A raft link.
    Raft(Box<RaftLink>),
    /// A yamux session.
    Streams(Box<Streams>),
    /// HTTP.
    Http(Box<Http>),
    /// The connection is closed.
    Over,
}

impl Conn {
    /// Splits the connection into the current layer and the context that the layer needs.
    pub(super) fn parts(&mut self, now: Instant) -> (LayerContext<'_>, &mut Layer) {
        let (waiting_bytes, sent_bytes) = (self.outbox.len(), self.outbox.total_sent());
        let out = match &mut self.tls {
            Some(tls) => &mut tls.plain,
            None => self.outbox.tail(),
        };
        let layer_cx = LayerContext {
            now,
            limits: &self.limits,
            events: &mut self.events,
            out,
            waiting_bytes,
            sent_bytes,
            answer_bytes_max: self.answer_bytes_max,
        };
        (layer_cx, &mut self.layer)
    }

    pub(super) fn handshake_deadline(&self, now: Instant) -> Option<Instant> {
        after(now, self.limits.handshake_timeout)
    }

    pub(super) fn take_bytes(&mut self, now: Instant, bytes: &[u8]) {
        match self.layer {
            Layer::Over => {}
            _ if self.peer_finished => {}
            Layer::Proxied(_) => self.take_proxied(bytes),
            _ => self.take_plain_bytes(now, bytes),
        }
    }

    /// Processes the bytes that follow the PROXY header, if there is one.
    pub(super) fn take_plain_bytes(&mut self, now: Instant, bytes: &[u8]) {
        if self.tls.is_some() { self.decrypt(now, bytes) } else { self.dispatch_bytes(now, bytes) }
    }

    /// Selects the first layer of an accepted connection from the listener's settings.
    pub(super) fn begin_accepted(&mut self, now: Instant) {
        match (self.is_http, self.security.tls.clone()) {
            (false, _) => self.layer = Layer::Sniff(self.handshake_deadline(now)),
            (true, Some(server)) => self.begin_tls(now, &server),
            (true, None) => self.begin_http(now),
        }
        if self.drain_requested {
            self.drain_when_identified(now);
        }
    }

    fn decrypt(&mut self, now: Instant, mut bytes: &[u8]) {
        let mut plain = Vec::new();
        while !bytes.is_empty() && !matches!(self.layer, Layer::Over) {
            let Some(tls) = &mut self.tls else { return };
            let received = match tls.receive(&mut bytes, &mut plain) {
                Ok(received) => received,
                Err(error) => return self.tls_failed(now, &error),
            };
            if received.established {
                self.secured(now);
            }
            if !plain.is_empty() {
                self.dispatch_bytes(now, &plain);
                plain.clear();
            }
            if received.finished {
                return self.eof(now);
            }
        }
    }

    /// Passes plaintext bytes to the current layer.
    fn dispatch_bytes(&mut self, now: Instant, bytes: &[u8]) {
        if self.take_introduction(now, bytes) {
            return;
        }
        // No RPC protocol byte is a letter, and every HTTP request begins with one.
        if self.takes_http
            && matches!(self.layer, Layer::Sniff(_))
            && bytes.first().is_some_and(u8::is_ascii_alphabetic)
        {
            self.begin_http(now);
        }
        let bytes = match (&self.layer, bytes.split_first()) {
            (Layer::Sniff(_), Some((&byte, rest))) => {
                let was_plain = self.tls.is_none();
                self.first_byte(now, byte);
                if was_plain && self.tls.is_some() {
                    return self.decrypt(now, rest);
                }
                rest
            }
            _ => bytes,
        };
        if bytes.is_empty() {
            return;
        }
        let max_held_bytes = self.limits.max_partial_bytes;
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Waiting { held, .. } | Layer::AwaitingAdmission(held)
                if held.len() + bytes.len() > max_held_bytes =>
            {
                self.end();
            }
            Layer::Waiting { held, .. } | Layer::AwaitingAdmission(held) => held.extend_from_slice(bytes),
            Layer::Single(single) => single.bytes(&mut layer_cx, bytes),
            Layer::Streams(streams) => streams.bytes(&mut layer_cx, bytes),
            Layer::Raft(link) => link.bytes(&mut layer_cx, bytes),
            Layer::Http(http) => http.bytes(&mut layer_cx, bytes),
            Layer::Sniff(_) | Layer::Handshake(_) | Layer::Dialling { .. } | Layer::Proxied(_) | Layer::Over => {}
        }
    }

    fn first_byte(&mut self, now: Instant, byte: u8) {
        if self.is_enrolling {
            return self.begin_enrolment(now, byte);
        }
        if matches!(self.site, SiteRole::Accepted(_)) {
            return self.begin_site_calls(now, byte);
        }
        if byte == SITE && self.tls.is_none() {
            return self.begin_site(now);
        }
        if let Some(server) = self.security.enrolment.clone().filter(|_| byte == ENROLMENT && self.tls.is_none()) {
            self.is_enrolling = true;
            return self.begin_tls(now, &server);
        }
        if byte == INTRODUCTION && self.tls.is_none() && self.security.consul_naming.is_some() {
            return self.accept_introduction(now);
        }
        if self.introduction.is_some() && byte == FirstByte::Raft.byte() {
            return self.refuse(Cause::RaftName, "the client has no certificate");
        }
        let within = match &self.tls {
            Some(tls) => Transport::Tls(tls.certificate.as_deref()),
            None => Transport::Plain,
        };
        match (sniff::check(byte, within, &self.security), self.security.tls.clone()) {
            (Verdict::Refused(report), _) => {
                self.events.push_back(Event::Report(report));
                self.end();
            }
            (Verdict::Handshake, Some(server)) => self.begin_tls(now, &server),
            (Verdict::Handshake, None) => self.end(),
            (Verdict::Protocol(byte), _) => self.begin(now, byte),
        }
    }

    /// Lets a peer without a certificate make small calls for a short time, and use no other protocol.
    fn begin_enrolment(&mut self, now: Instant, byte: u8) {
        if FirstByte::from_byte(byte) != Some(FirstByte::Rpc) {
            return self.refuse(Cause::FirstByte, "a connection without a certificate is only for enrolment");
        }
        let (max_message_bytes, max_partial_bytes) = (ENROLMENT_BYTES_MAX, ENROLMENT_BYTES_MAX);
        self.limits = Arc::new(Limits { max_message_bytes, max_partial_bytes, ..Limits::clone(&self.limits) });
        self.begin(now, FirstByte::Rpc);
        if let Layer::Single(single) = &mut self.layer {
            single.ends_at = Some(now + ENROLMENT_TIME_MAX);
        }
    }

    pub(super) fn begin(&mut self, now: Instant, byte: FirstByte) {
        self.set_protocol(Protocol::Rpc(byte));
        let deadline = (byte == FirstByte::Raft).then(|| self.handshake_deadline(now).unwrap_or(now + LINK_IDLE));
        let mux = &self.limits.mux;
        self.layer = match byte {
            FirstByte::Rpc => Layer::Single(Box::new(Single::rpc())),
            FirstByte::MultiplexV1 => Layer::Streams(Box::new(Streams::new(now, mux, false))),
            FirstByte::MultiplexV2 => Layer::Streams(Box::new(Streams::new(now, mux, true))),
            FirstByte::Raft | FirstByte::Streaming | FirstByte::Tls => {
                Layer::Waiting { byte, held: Vec::new(), deadline }
            }
        };
        if self.drain_requested {
            self.drain(now);
        }
    }

    /// Starts draining a connection whose protocol is not known yet. Shortens its deadline instead of closing it, so
    /// that a call already in flight still gets a reply.
    pub(super) fn drain_when_identified(&mut self, now: Instant) {
        self.drain_requested = true;
        let soon = now + LINGER;
        match &mut self.layer {
            Layer::Sniff(deadline) | Layer::Handshake(deadline) => {
                *deadline = Some(deadline.map_or(soon, |deadline| deadline.min(soon)));
            }
            Layer::Proxied(awaited) => awaited.deadline = awaited.deadline.min(soon),
            _ => {}
        }
    }

    pub(super) fn admitted(&mut self, now: Instant) {
        if matches!(self.layer, Layer::AwaitingAdmission(_)) {
            return self.admit_proxied(now);
        }
        let Layer::Waiting { byte: byte @ (FirstByte::Streaming | FirstByte::Raft), held, .. } = &mut self.layer else {
            return;
        };
        let (byte, held) = (*byte, std::mem::take(held));
        let (mut layer_cx, layer) = self.parts(now);
        *layer = match byte {
            FirstByte::Raft => Layer::Raft(Box::new(RaftLink::new(now))),
            _ => Layer::Single(Box::new(Single::streaming(&mut layer_cx))),
        };
        self.dispatch_bytes(now, &held);
        if self.peer_finished {
            self.pass_eof(now);
        }
    }

    pub(super) fn begin_http(&mut self, now: Instant) {
        self.set_protocol(Protocol::Http);
        let (layer_cx, layer) = self.parts(now);
        *layer = Layer::Http(Box::new(Http::new(&layer_cx)));
        if self.drain_requested {
            self.drain(now);
        }
    }

    fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.events.push_back(Event::Protocol(protocol));
    }

    /// Starts the server side of a TLS handshake, with one deadline for the whole handshake (R1.22).
    pub(super) fn begin_tls(&mut self, now: Instant, server: &TlsServer) {
        self.layer = Layer::Handshake(self.handshake_deadline(now));
        match Tls::accept(server) {
            Ok(tls) => self.tls = Some(Box::new(tls)),
            Err(error) => self.refuse(Cause::Handshake, &error.to_string()),
        }
    }

    /// Continues after the TLS handshake. Only an unverified peer has a deadline for the inner protocol byte (R1.24).
    fn secured(&mut self, now: Instant) {
        if !self.check_site_key(now) {
            return;
        }
        let certificate = self.certificate().cloned();
        let verified = certificate.is_some();
        self.events.push_back(Event::Secured(certificate));
        if self.is_http {
            return self.begin_http(now);
        }
        if self.send_introduction(now) {
            return;
        }
        if let Layer::Dialling { dialled, .. } = self.layer {
            return self.begin_dialled(now, dialled);
        }
        let Layer::Handshake(deadline) = self.layer else { return };
        self.layer = Layer::Sniff(deadline.filter(|_| !verified || self.drain_requested));
    }

    /// Handles a TLS error. The alert from rustls is sent only to a peer that speaks TLS (R1.23).
    fn tls_failed(&mut self, now: Instant, error: &str) {
        let revoked = rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRevoked);
        self.is_refused_as_revoked = error.contains(&revoked.to_string());
        if let Some(tls) = self.tls.as_mut().filter(|tls| tls.speaks_tls()) {
            tls.flush(self.outbox.tail());
        }
        if self.is_http
            && matches!(self.layer, Layer::Handshake(_))
            && self.tls.as_ref().is_some_and(|tls| tls.speaks_http())
        {
            // An HTTP client would not understand an alert.
            self.tls = None;
            self.outbox.tail().extend_from_slice(IN_CLEAR);
            self.refuse(Cause::HttpInClear, error);
        } else if matches!(self.layer, Layer::Handshake(_) | Layer::Dialling { .. }) {
            self.refuse(Cause::Handshake, error);
        } else {
            self.failure(now, error);
        }
    }

    /// Handles the end of input, signalled by either TLS or the socket.
    pub(super) fn eof(&mut self, now: Instant) {
        self.peer_finished = true;
        self.pass_eof(now);
    }

    pub(super) fn pass_eof(&mut self, now: Instant) {
        let untouched = self.tls.as_ref().is_none_or(|tls| tls.is_untouched());
        let is_introducing = self.introduction.is_some();
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Single(single) => single.eof(&mut layer_cx),
            Layer::Streams(streams) => streams.eof(&mut layer_cx),
            Layer::Raft(link) => link.eof(&mut layer_cx),
            Layer::Http(http) => http.eof(&mut layer_cx),
            Layer::Proxied(_) => self.proxied_ended("EOF"),
            Layer::Dialling { .. } if is_introducing => {
                self.refuse(Cause::Introduction, "EOF: the server may lack auto_encrypt.allow_tls")
            }
            Layer::Dialling { .. } => self.refuse(Cause::Handshake, "EOF"),
            Layer::Handshake(_) if !untouched => self.refuse(Cause::Disconnected, "EOF"),
            Layer::Sniff(_) | Layer::Handshake(_) => self.end(),
            Layer::Waiting { byte: FirstByte::Raft, .. } => self.end(),
            // The call may still be acknowledged and answered.
            Layer::Waiting { .. } | Layer::AwaitingAdmission(_) | Layer::Over => {}
        }
    }

    /// Handles the loss of the socket, which is an ordinary way for a client to leave.
    pub(super) fn socket_failed(&mut self, now: Instant, error: &str) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Sniff(_) | Layer::Handshake(_) => self.refuse(Cause::Disconnected, error),
            Layer::Single(single) => {
                layer_cx.events.push_back(report(Cause::Disconnected, error));
                single.failure(&mut layer_cx, None);
            }
            Layer::Streams(streams) => streams.disconnect(&mut layer_cx, error),
            _ => self.failure(now, error),
        }
    }

    pub(super) fn failure(&mut self, now: Instant, error: &str) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Sniff(_) => self.refuse(Cause::FirstByte, error),
            Layer::Handshake(_) | Layer::Dialling { .. } => self.refuse(Cause::Handshake, error),
            Layer::Raft(link) => link.fail(&mut layer_cx, error),
            Layer::Proxied(_) => self.proxied_ended(error),
            Layer::Waiting { .. } | Layer::AwaitingAdmission(_) => self.end(),
            Layer::Single(single) => single.failure(&mut layer_cx, Some(error)),
            Layer::Streams(streams) => streams.failure(&mut layer_cx, error),
            Layer::Http(http) => http.failure(&mut layer_cx),
            Layer::Over => {}
        }
    }

    pub(super) fn timeout(&mut self, now: Instant) {
        let leaves = self.drain_requested;
        // Browsers open connections in advance, and may never use them.
        let is_spare = self.is_http && self.tls.as_ref().is_some_and(|tls| tls.is_untouched());
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            // The connection was draining, and no request arrived.
            Layer::Sniff(Some(deadline)) | Layer::Handshake(Some(deadline)) if leaves && *deadline <= now => self.end(),
            Layer::Sniff(Some(deadline)) if *deadline <= now => self.refuse(Cause::FirstByte, TIMEOUT),
            Layer::Handshake(Some(deadline)) if is_spare && *deadline <= now => {
                self.refuse(Cause::Disconnected, TIMEOUT)
            }
            Layer::Handshake(Some(deadline)) if *deadline <= now => self.refuse(Cause::Handshake, TIMEOUT),
            Layer::Dialling { deadline, .. } if *deadline <= now => self.refuse(Cause::Handshake, TIMEOUT),
            Layer::Waiting { deadline: Some(deadline), .. } if *deadline <= now => self.end(),
            Layer::Proxied(_) => self.proxied_timeout(now),
            Layer::Raft(link) => link.timeout(&mut layer_cx),
            Layer::Single(single) => single.timeout(&mut layer_cx),
            Layer::Streams(streams) => streams.timeout(&mut layer_cx),
            Layer::Http(http) => http.timeout(&mut layer_cx),
            Layer::Sniff(_) | Layer::Handshake(_) | Layer::Dialling { .. } | Layer::Waiting { .. } => {}
            Layer::AwaitingAdmission(_) | Layer::Over => {}
        }
    }

    /// Moves the layer's output to the outbox, and closes the connection if the layer has ended. Runs after every step.
    pub(super) fn settle(&mut self, now: Instant) {
        let (layer_cx, layer) = self.parts(now);
        if let Layer::Streams(streams) = layer {
            streams.update_linger(now);
            streams.take_output(layer_cx.out);
        }
        let (over, drops_unsent) = match layer {
            Layer::Single(single) => (single.is_over(), false),
            Layer::Streams(streams) => (streams.is_over(), streams.drops_unsent()),
            Layer::Raft(link) => (link.is_over(), false),
            Layer::Http(http) => (http.is_over(), false),
            _ => (false, false),
        };
        // The frames of a session share a TLS record until the table has drained the events.
        let may_wait = self.is_in_table && matches!(self.layer, Layer::Streams(_)) && !over && !drops_unsent;
        if !(may_wait && self.has_partial_record()) {
            self.encrypt();
        }
        if over {
            self.end_after_flush(now);
        }
        if drops_unsent {
            self.outbox.clear();
        }
    }

    /// Whether a little plaintext is pending, which could share its TLS record with more.
    pub(super) fn has_partial_record(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| (1..FULL_RECORD_BYTES).contains(&tls.plain.len()))
    }

    /// Moves the pending output of the TLS layer, if there is one, to the outbox.
    pub(super) fn encrypt(&mut self) {
        if let Some(tls) = &mut self.tls
            && !matches!(self.layer, Layer::Over)
        {
            tls.encrypt(self.outbox.tail());
        }
    }

    pub(super) fn refuse(&mut self, cause: Cause, error: &str) {
        self.events.push_back(report(cause, error));
        self.end();
    }

    /// Rejects the connection: sends `bytes`, over TLS if in use, and closes. Drops pending events except reports.
    pub(crate) fn turn_away(&mut self, now: Instant, bytes: &[u8]) {
        if matches!(self.layer, Layer::Over) {
            return;
        }
        self.events.retain(|event| matches!(event, Event::Report(_)));
        let (layer_cx, _) = self.parts(now);
        layer_cx.out.extend_from_slice(bytes);
        self.encrypt();
        self.end();
    }

    /// Returns the number of received bytes that are waiting to be parsed or served.
    #[cfg(test)]
    pub(super) fn held_bytes(&self) -> usize {
        match &self.layer {
            Layer::Waiting { held, .. } | Layer::AwaitingAdmission(held) => held.len(),
            Layer::Proxied(awaited) => awaited.held_bytes(),
            Layer::Single(single) => single.held_bytes(),
            Layer::Raft(link) => link.held_bytes(),
            Layer::Streams(streams) => streams.held_bytes(),
            Layer::Http(http) => http.held_bytes(),
            _ => 0,
        }
    }

    /// Closes the connection, leaving queued bytes to be sent.
    pub(super) fn end(&mut self) {
        if matches!(self.layer, Layer::Over) {
            return;
        }
        self.stop();
        self.events.push_back(Event::Closed);
    }

    /// Ends TLS and the current layer, so that nothing more is read or added to the outbox.
    pub(super) fn stop(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.close(self.outbox.tail());
        }
        self.layer = Layer::Over;
    }
}
