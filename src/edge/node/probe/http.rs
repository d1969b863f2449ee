//! The request and the response of an HTTP probe, on a non-blocking socket. Only the status counts.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mio::net::TcpStream;
use rustls::{ClientConfig, ClientConnection};

use super::tls;
use crate::base::host::Host;
use crate::config::node::url::CheckUrl;

/// Maximum number of bytes that are read from a socket. The response is read beyond its status, because closing a
/// socket with unread bytes resets the connection, which many servers log as an error.
const RECEIVED_BYTES_MAX: usize = 64 * 1024;
const CHUNK_BYTES: usize = 4096;

/// One request and its response.
pub(super) struct Exchange {
    /// The part of the request that has not been written.
    request: Vec<u8>,
    /// The host of an `https` URL and the configuration, until the handshake begins.
    wanted_tls: Option<(Host, Option<Arc<ClientConfig>>)>,
    tls: Option<ClientConnection>,
    received_bytes: usize,
    /// The response so far, until its status is known.
    head: Vec<u8>,
    status: Option<u16>,
}

impl Exchange {
    pub(super) fn new(url: &CheckUrl, tls: Option<Arc<ClientConfig>>) -> Exchange {
        let basic = url.credentials.as_ref().map(|user| format!("Authorization: Basic {}\r\n", STANDARD.encode(user)));
        let request = format!(
            "GET {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: holdfast-check\r\nAccept: */*\r\nConnection: close\r\n{}\r\n",
            url.target,
            url.authority,
            basic.unwrap_or_default()
        );
        let wanted_tls = url.is_https.then(|| (url.host.clone(), tls));
        Exchange { request: request.into(), wanted_tls, tls: None, received_bytes: 0, head: Vec::new(), status: None }
    }

    /// Returns the result of the probe once the status is known.
    pub(super) fn result(&self) -> Option<Result<(), String>> {
        self.status.map(|status| if (200..300).contains(&status) { Ok(()) } else { Err(format!("status {status}")) })
    }

    /// Writes and reads until that fails, and returns the error: `WouldBlock` to be called again, `UnexpectedEof` at
    /// the end of the response.
    pub(super) fn run(&mut self, socket: &mut TcpStream) -> io::Error {
        loop {
            if let Err(error) = self.step(socket) {
                return error;
            }
        }
    }

    fn step(&mut self, socket: &mut TcpStream) -> io::Result<()> {
        if let Some((host, config)) = self.wanted_tls.take() {
            let mut connection = tls::connect(&host, config)?;
            // rustls keeps the request until the handshake is complete.
            connection.writer().write_all(&std::mem::take(&mut self.request))?;
            self.tls = Some(connection);
        }
        while !self.request.is_empty() {
            let written = socket.write(&self.request)?;
            self.request.drain(..written);
        }
        let mut chunk = [0; CHUNK_BYTES];
        let (received, plain) = match &mut self.tls {
            Some(connection) => tls::read(connection, socket, &mut chunk)?,
            None => socket.read(&mut chunk).map(|count| (count, count))?,
        };
        if received == 0 && plain == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if self.status.is_none() {
            self.head.extend_from_slice(&chunk[..plain]);
            self.status = final_status(&self.head)?;
        }
        self.received_bytes += received;
        if self.received_bytes > RECEIVED_BYTES_MAX {
            return Err(io::Error::other("the answer is too long"));
        }
        Ok(())
    }
}

/// Returns the status of a response, after any interim responses (RFC 9110 section 15.2), or `None` if more bytes are
/// needed.
fn final_status(mut bytes: &[u8]) -> io::Result<Option<u16>> {
    const START: &[u8] = b"HTTP/1.";
    let not_http = || io::Error::other("the answer is not HTTP");
    loop {
        if !bytes.starts_with(START) && !START.starts_with(bytes) {
            return Err(not_http());
        }
        let Some(field) = bytes.get(8..13) else { return Ok(None) };
        let [b' ', digits @ .., b' ' | b'\r' | b'\n'] = field else { return Err(not_http()) };
        let status = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u16>().ok());
        let status = status.ok_or_else(not_http)?;
        if status == 101 || !(100..200).contains(&status) {
            return Ok(Some(status));
        }
        let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
        bytes = &bytes[end + 4..];
    }
}
