//! Gets a small document with the request of a probe, on a thread that may block.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::time::Instant;

use rustls::client::danger::ServerCertVerifier;

use super::attempt::reason;
use super::location::Location;
use super::request::Request;
use super::{tls, trust};
use crate::base::service::HttpOptions;
use crate::client;
use crate::wire::http::response::Head;

/// Maximum size of a response with its head, in bytes.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
const REDIRECTS_MAX: usize = 4;

/// Returns the body at a URL. `verifier` is called only for HTTPS. No error quotes the URL or the response.
pub(in crate::edge) fn download(
    url: &str,
    verifier: impl Fn() -> Result<Arc<dyn ServerCertVerifier>, String>,
    deadline: Instant,
) -> Result<Vec<u8>, String> {
    let headers = vec![("User-Agent".to_owned(), "holdfast".to_owned())];
    let mut request = Request::new(url, &HttpOptions { headers, ..HttpOptions::default() })?;
    for _ in 0..=REDIRECTS_MAX {
        let ((host, port), bytes) = (request.peer(), request.to_bytes());
        let mut socket = client::connect(&format!("{host}:{port}"), deadline).map_err(failure)?;
        socket.set_fixed_deadline(deadline);
        let (head, response) = match request.tls_name() {
            None => exchange(socket, &bytes),
            Some(name) => tls::connect(&name, Some(Arc::new(trust::config_with(verifier()?)?)))
                .and_then(|connection| exchange(rustls::StreamOwned::new(connection, socket), &bytes)),
        }
        .map_err(failure)?;
        let was_secure = request.url.is_https;
        match (head.status, head.location_in(&response)) {
            (200, _) => return Ok(head.body_in(&response)),
            (301..=303 | 307 | 308, Some(location)) => request.redirect(head.status, &Location::new(location))?,
            (status, _) => return Err(format!("status {status}")),
        }
        if was_secure && !request.url.is_https {
            return Err("a redirect leads from HTTPS to HTTP".to_owned());
        }
    }
    Err(format!("more than {REDIRECTS_MAX} redirects"))
}

fn failure(error: io::Error) -> String {
    let is_late = matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock);
    if is_late { "no answer in time".to_owned() } else { reason(&error) }
}

/// Sends a request, and returns the response's head and all its bytes.
fn exchange(mut stream: impl Read + Write, request: &[u8]) -> io::Result<(Head, Vec<u8>)> {
    stream.write_all(request)?;
    stream.flush()?;
    let (mut response, mut piece) = (Vec::new(), [0; 16 * 1024]);
    while response.len() <= RESPONSE_BYTES_MAX {
        let count = match stream.read(&mut piece) {
            // A document that is cut off is no JSON, so a missing `close_notify` does no harm.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            other => other?,
        };
        response.extend_from_slice(&piece[..count]);
        match Head::parse(&response).map_err(io::Error::other)? {
            Some(head) if count == 0 || head.has_body_in(&response) => return Ok((head, response)),
            None if count == 0 => return Err(ErrorKind::UnexpectedEof.into()),
            _ => {}
        }
    }
    Err(io::Error::other(format!("the answer is longer than {} KiB", RESPONSE_BYTES_MAX >> 10)))
}
