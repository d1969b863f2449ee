//! Carries the bytes of an HTTP or gRPC probe over a non-blocking socket, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::{ClientConfig, ClientConnection};

use super::tls;
use crate::base::host::Host;

/// Maximum number of bytes that are read from a socket.
const RECEIVED_BYTES_MAX: usize = 64 * 1024;
const CHUNK_BYTES: usize = 4096;

/// The state of one connection.
pub(super) struct Transport {
    /// The plaintext that has not been written.
    pub(super) unsent: Vec<u8>,
    /// The server's name and the configuration, until the handshake begins.
    wanted_tls: Option<(Host, Option<Arc<ClientConfig>>)>,
    tls: Option<ClientConnection>,
    received_bytes: usize,
}

impl Transport {
    /// Prepares to send `request`. The connection uses TLS if there is a `server_name`.
    pub(super) fn new(request: Vec<u8>, server_name: Option<Host>, tls: Option<Arc<ClientConfig>>) -> Transport {
        Transport { unsent: request, wanted_tls: server_name.map(|name| (name, tls)), tls: None, received_bytes: 0 }
    }

    /// Writes what it can, and appends the next plaintext, if any, to `received`.
    ///
    /// # Errors
    /// `WouldBlock` to be called again after an event, and `UnexpectedEof` at the end of the stream.
    pub(super) fn receive(&mut self, socket: &mut TcpStream, received: &mut Vec<u8>) -> io::Result<()> {
        if self.received_bytes > RECEIVED_BYTES_MAX {
            return Err(io::Error::other("the answer is too long"));
        }
        if let Some((host, config)) = self.wanted_tls.take() {
            // If the handshake cannot begin, closing must not send the request in the clear.
            self.tls = Some(tls::connect(&host, config).inspect_err(|_| self.unsent.clear())?);
        }
        // A server may answer without reading all of the request, so only reading reports a broken connection.
        let _ = self.flush(socket);
        let mut chunk = [0; CHUNK_BYTES];
        let (count, plain) = match &mut self.tls {
            Some(connection) => tls::read(connection, socket, &mut chunk)?,
            None => socket.read(&mut chunk).map(|count| (count, count))?,
        };
        if count == 0 && plain == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.received_bytes += count;
        received.extend_from_slice(&chunk[..plain]);
        Ok(())
    }

    /// Whether a TLS handshake is complete.
    pub(super) fn is_secured(&self) -> bool {
        self.tls.as_ref().is_some_and(|connection| !connection.is_handshaking())
    }

    /// Sends the last bytes. The result of the probe does not depend on their delivery.
    pub(super) fn close(&mut self, socket: &mut TcpStream) {
        let _ = self.flush(socket);
        if let Some(connection) = &mut self.tls {
            // RFC 9112 section 9.8 requires the alert.
            connection.send_close_notify();
            let _ = connection.write_tls(socket);
        }
    }

    fn flush(&mut self, socket: &mut TcpStream) -> io::Result<()> {
        if let Some(connection) = &mut self.tls {
            // rustls keeps the plaintext until the handshake is complete.
            connection.writer().write_all(&std::mem::take(&mut self.unsent))?;
            while connection.wants_write() {
                connection.write_tls(socket)?;
            }
        }
        while !self.unsent.is_empty() {
            let written = socket.write(&self.unsent)?;
            self.unsent.drain(..written);
        }
        Ok(())
    }
}
