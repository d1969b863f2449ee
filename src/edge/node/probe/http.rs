//! The request and the response of an HTTP probe, on a non-blocking socket.
//!
//! Only the status decides. The body of a failure becomes the check's output, without the secrets of the request.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mio::net::TcpStream;
use rustls::{ClientConfig, ClientConnection};

use super::response::Head;
use super::tls;
use crate::base::ascii::percent_decoded;
use crate::base::host::Host;
use crate::base::service::{HttpOptions, OUTPUT_BYTES_MAX};
use crate::config::node::url::CheckUrl;

/// Maximum number of bytes that are read from a socket. The response is read beyond its status, because closing a
/// socket with unread bytes resets the connection, which many servers log as an error.
const RECEIVED_BYTES_MAX: usize = 64 * 1024;
const CHUNK_BYTES: usize = 4096;
/// Length from which a part of the request is hidden in the output. A shorter one would occur in any text.
const SECRET_BYTES_MIN: usize = 3;
const HIDDEN: &str = "***";

/// One request and its response.
pub(super) struct Exchange {
    /// The part of the request that has not been written.
    request: Vec<u8>,
    /// The host of an `https` URL and the configuration, until the handshake begins.
    wanted_tls: Option<(Host, Option<Arc<ClientConfig>>)>,
    tls: Option<ClientConnection>,
    received_bytes: usize,
    /// The response so far.
    response: Vec<u8>,
    head: Option<Head>,
    /// The parts of the request that the response may repeat, the longest first.
    secrets: Vec<String>,
}

impl Exchange {
    pub(super) fn new(url: &CheckUrl, options: &HttpOptions, tls: Option<Arc<ClientConfig>>) -> Exchange {
        let request = request(url, &options.headers);
        let wanted_tls = url.is_https.then(|| (options.server_name.as_ref().unwrap_or(&url.host).clone(), tls));
        Exchange {
            request: request.into(),
            wanted_tls,
            tls: None,
            received_bytes: 0,
            response: Vec::new(),
            head: None,
            secrets: secrets(url, &options.headers),
        }
    }

    /// Returns the result of the probe once it is known. A failure waits for its output, unless the probe `is_over`.
    pub(super) fn result(&self, is_over: bool) -> Option<Result<(), String>> {
        let head = self.head?;
        if (200..300).contains(&head.status) {
            return Some(Ok(()));
        }
        let body = head.body_in(&self.response);
        if !is_over && body.len() < OUTPUT_BYTES_MAX {
            return None;
        }
        let mut text = String::from_utf8_lossy(&body).replace("\r\n", "\n");
        for secret in &self.secrets {
            text = text.replace(secret, HIDDEN);
            // The body may have been cut off within a secret.
            let starts = (SECRET_BYTES_MIN..secret.len()).rev().filter_map(|length| secret.get(..length));
            if let Some(start) = starts.filter(|_| !head.has_body_in(&self.response)).find(|it| text.ends_with(it)) {
                text.replace_range(text.len() - start.len().., HIDDEN);
            }
        }
        let output = format!("status {}\n{}", head.status, text.trim_start());
        Some(Err(output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)].trim_end().to_owned()))
    }

    /// Writes and reads until that fails, and returns the error: `WouldBlock` to be called again, `UnexpectedEof` at
    /// the end of the response.
    pub(super) fn run(&mut self, socket: &mut TcpStream) -> io::Error {
        let error = loop {
            match self.step(socket) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return error,
                Err(error) => break error,
            }
        };
        if let Some(connection) = &mut self.tls {
            // RFC 9112 section 9.8 requires the alert. The result does not depend on its delivery.
            connection.send_close_notify();
            let _ = connection.write_tls(socket);
        }
        let is_closed = matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
        if is_closed && self.head.is_none() && !self.response.is_empty() {
            return io::Error::other("the answer is incomplete");
        }
        error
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
        self.response.extend_from_slice(&chunk[..plain]);
        if self.head.is_none() {
            self.head = Head::parse(&self.response).map_err(io::Error::other)?;
        }
        // A server that ignores `Connection: close` may serve nobody else until this side closes.
        if self.head.is_some_and(|head| head.has_body_in(&self.response)) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.received_bytes += received;
        if self.received_bytes > RECEIVED_BYTES_MAX {
            return Err(io::Error::other("the answer is too long"));
        }
        Ok(())
    }
}

/// Returns the headers' values, the password and the query, each whole and in the parts that a server may quote.
fn secrets(url: &CheckUrl, headers: &[(String, String)]) -> Vec<String> {
    let mut all = Vec::new();
    for (_, value) in headers {
        all.extend(value.split([' ', '=', ';', ',', '"']).chain([value.as_str()]).map(str::to_owned));
    }
    if let Some(credentials) = &url.credentials {
        let password = credentials.splitn(2, |byte| *byte == b':').nth(1).unwrap_or_default();
        all.extend([STANDARD.encode(credentials), String::from_utf8_lossy(password).into_owned()]);
    }
    let query = url.target.split_once('?').map_or("", |(_, query)| query);
    for value in query.split('&').map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value)) {
        let decoded = percent_decoded(value).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        all.extend(decoded.into_iter().chain([value.to_owned()]));
    }
    all.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
    all.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    all
}

/// Returns the request. The configured headers replace the default ones of the same name.
fn request(url: &CheckUrl, configured: &[(String, String)]) -> String {
    let basic = url.credentials.as_ref().map(|user| format!("Basic {}", STANDARD.encode(user)));
    let mut headers = vec![
        ("Host", url.authority.as_str()),
        ("User-Agent", "holdfast-check"),
        ("Accept", "*/*"),
        ("Connection", "close"),
    ];
    headers.extend(basic.as_deref().map(|basic| ("Authorization", basic)));
    headers.retain(|(name, _)| !configured.iter().any(|(other, _)| other.eq_ignore_ascii_case(name)));
    headers.extend(configured.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    // Host comes first (RFC 9110 section 7.2).
    headers.sort_by_key(|(name, _)| !name.eq_ignore_ascii_case("host"));
    let lines: String = headers.into_iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
    format!("GET {} HTTP/1.1\r\n{lines}\r\n", url.target)
}
