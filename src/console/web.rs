//! A minimal HTTP/1.1 GET client with a deadline, for data that servers offer only over HTTP.

use std::io;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use crate::client;
use crate::client::TlsSettings;
use crate::wire::http::response::Head;

/// Maximum size of a response's head.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// An HTTP response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// The value of the `Date` header.
    pub(crate) date: String,
    pub(crate) body: Vec<u8>,
    /// Whether the body was truncated.
    pub(crate) is_cut: bool,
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
    let deadline = Instant::now() + limit;
    let mut socket = client::connect(endpoint.address, deadline).map_err(|error| describe_error(&error))?;
    let token =
        if endpoint.token.is_empty() { String::new() } else { format!("X-Nomad-Token: {}\r\n", endpoint.token) };
    let address = endpoint.address;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{token}\r\n");
    let bytes = match endpoint.tls {
        None => exchange(&mut socket, request.as_bytes(), bytes_max),
        Some(tls) => {
            let session = tls.connection().map_err(|error| error.to_string())?;
            exchange(&mut rustls::StreamOwned::new(session, socket), request.as_bytes(), bytes_max)
        }
    };
    parse(&bytes.map_err(|error| describe_error(&error))?, bytes_max)
}

/// Returns a short description of an I/O error.
pub(crate) fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "no answer in time".to_owned(),
        io::ErrorKind::ConnectionRefused => "connection refused: no program listens there".to_owned(),
        _ => error.to_string(),
    }
}

/// Writes the request, then reads until the end of the stream or the size limit for head and body.
fn exchange<S: Read + Write>(stream: &mut S, request: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
    stream.write_all(request)?;
    stream.flush()?;
    let most = u64::try_from(bytes_max.saturating_add(HEAD_BYTES_MAX)).unwrap_or(u64::MAX);
    let mut bytes = Vec::new();
    match stream.take(most).read_to_end(&mut bytes) {
        // Some servers close the connection without a TLS `close_notify`.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !bytes.is_empty() => Ok(bytes),
        Err(error) => Err(error),
        Ok(_) => Ok(bytes),
    }
}

fn parse(bytes: &[u8], bytes_max: usize) -> Result<HttpResponse, String> {
    let head = Head::parse(bytes).map_err(|_| "the program at that port does not speak HTTP")?;
    let head = head.ok_or("the answer ended within its headers")?;
    if head.field_in(bytes, "transfer-encoding").is_some() {
        return Err("the answer is chunked, which was not requested".to_owned());
    }
    let mut body = head.body_in(bytes);
    let whole = head.body_bytes().map_or(body.len(), |length| usize::try_from(length).unwrap_or(usize::MAX));
    body.truncate(bytes_max);
    if whole <= bytes_max && body.len() < whole {
        return Err(format!("the answer ended after {} of {whole} bytes", body.len()));
    }
    let date = head.field_in(bytes, "date").and_then(|value| str::from_utf8(value).ok()).unwrap_or_default();
    Ok(HttpResponse { status: head.status, date: date.to_owned(), is_cut: body.len() < whole, body })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_reply_parses_as_complete_truncated_or_invalid() {
        let text = b"HTTP/1.1 200 OK\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\ncontent-length: 5\r\n\r\nhello";
        let answer = parse(text, 100).unwrap();
        assert_eq!((answer.status, answer.body.as_slice(), answer.is_cut), (200, &b"hello"[..], false));
        assert_eq!(answer.date, "Sun, 06 Nov 1994 08:49:37 GMT");
        let cut = parse(text, 3).unwrap();
        assert_eq!((cut.body.as_slice(), cut.is_cut), (&b"hel"[..], true));
        for end in 0..text.len() {
            assert!(parse(&text[..end], 100).is_err(), "{end}");
        }
        assert!(parse(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 9).is_err());
        assert!(parse(b"SSH-2.0-OpenSSH_9.2\r\n", 9).unwrap_err().contains("does not speak HTTP"));
    }
}
