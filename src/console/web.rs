//! Gets the data that servers offer only over HTTP.

use std::io;
use std::time::{Duration, Instant};

use crate::client::{self, TlsSettings, http};

/// An HTTP response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// The value of the `Date` header.
    pub(crate) date: String,
    pub(crate) body: Vec<u8>,
}

/// The server to query, with the TLS settings and the token to use.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint<'a> {
    pub(crate) address: &'a str,
    pub(crate) tls: Option<&'a TlsSettings>,
    pub(crate) token: &'a str,
}

/// Requests `path`, and keeps at most `bytes_max` bytes of the body.
///
/// # Errors
/// Returns a message if resolving or connecting fails, the request times out, or the response is invalid.
pub(crate) fn get(
    endpoint: Endpoint<'_>,
    path: &str,
    limit: Duration,
    bytes_max: usize,
) -> Result<HttpResponse, String> {
    let Endpoint { address, tls, token } = endpoint;
    let request = http::request_head("GET", path, address, &[("X-Nomad-Token", token)]);
    let response = client::connect(address, Instant::now() + limit).and_then(|socket| {
        let tls = tls.map(TlsSettings::connection).transpose().map_err(io::Error::other)?;
        let with_head = bytes_max.saturating_add(http::HEAD_BYTES_MAX);
        let mut response = http::send(socket, tls, request.as_bytes(), with_head as u64)?;
        let date = String::from_utf8_lossy(response.field("date").unwrap_or_default()).into_owned();
        Ok(HttpResponse { status: response.status(), date, body: response.body_start(bytes_max as u64)? })
    });
    response.map_err(|error| describe_error(&error))
}

/// Returns a short description of an I/O error.
pub(crate) fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "no answer in time".to_owned(),
        io::ErrorKind::ConnectionRefused => "connection refused: no program listens there".to_owned(),
        _ => error.to_string(),
    }
}
