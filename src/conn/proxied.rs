//! Reads the PROXY header on a connection from a load balancer, then waits for the owner to admit the connection.
//!
//! The owner decides which sources must send a header. It counts connections by client address, so no byte after the
//! header is processed until it has admitted the connection.

use std::sync::Arc;
use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::proxy::ProxyReader;

use super::layers::Layer;
use super::report::Cause;
use super::stream::TIMEOUT;
use super::{Conn, Event, Limits, Security};

/// Timeout for the header when `handshake_timeout` is disabled. A load balancer sends the header immediately.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// A partly received PROXY header and its deadline.
#[derive(Debug)]
pub(super) struct PendingHeader {
    reader: ProxyReader,
    pub(super) deadline: Instant,
}

impl PendingHeader {
    /// Bytes that are held.
    #[cfg(test)]
    pub(super) fn held_bytes(&self) -> usize {
        self.reader.held_bytes()
    }
}

impl Conn {
    /// Creates a connection accepted from a load balancer, on the HTTP or RPC port. [`Event::Proxied`] is reported
    /// first, and the bytes after the header wait for [`Conn::admit`].
    pub fn accept_proxied(now: Instant, limits: Arc<Limits>, security: &Security, is_http: bool) -> Conn {
        let mut conn = Conn::new(limits, security, is_http);
        let deadline = conn.handshake_deadline(now).unwrap_or(now + HEADER_TIMEOUT);
        conn.layer = Layer::Proxied(Box::new(PendingHeader { reader: ProxyReader::default(), deadline }));
        conn
    }

    /// Feeds bytes to the header parser, and buffers any that follow the header.
    pub(super) fn take_proxied(&mut self, mut bytes: &[u8]) {
        let Layer::Proxied(awaited) = &mut self.layer else { return };
        match awaited.reader.take(&mut bytes) {
            Ok(None) => {}
            Ok(Some(header)) => {
                self.is_from_relay = awaited.reader.is_from_relay();
                self.layer = Layer::AwaitingAdmission(bytes.to_vec());
                self.events.push_back(Event::Proxied(header.client));
            }
            Err(error) => self.refuse(Cause::Proxy, &error.to_string()),
        }
    }

    /// Processes the bytes after the header, once the owner has admitted the connection.
    pub(super) fn admit_proxied(&mut self, now: Instant) {
        let Layer::AwaitingAdmission(held) = &mut self.layer else { return };
        let held = std::mem::take(held);
        self.begin_accepted(now);
        self.take_plain_bytes(now, &held);
        if self.peer_finished {
            self.pass_eof(now);
        }
    }

    /// Handles EOF or a failure before the header is complete. A connection that sent nothing is a load balancer's
    /// health check and is not reported.
    pub(super) fn proxied_ended(&mut self, error: &str) {
        match &self.layer {
            Layer::Proxied(awaited) if !awaited.reader.is_untouched() => self.refuse(Cause::Proxy, error),
            Layer::Proxied(_) => self.end(),
            _ => {}
        }
    }

    /// Closes the connection if the header is overdue.
    pub(super) fn proxied_timeout(&mut self, now: Instant) {
        if matches!(&self.layer, Layer::Proxied(awaited) if awaited.deadline <= now) {
            if self.drain_requested { self.end() } else { self.refuse(Cause::Proxy, TIMEOUT) }
        }
    }
}
