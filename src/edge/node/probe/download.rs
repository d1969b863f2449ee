//! Gets a document with the request of a probe, on a thread that may block.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Instant;

use rustls::client::danger::ServerCertVerifier;

use super::attempt::reason;
use super::location::Location;
use super::request::Request;
use super::{tls, trust};
use crate::base::secret::Token;
use crate::base::service::HttpOptions;
use crate::client::{self, http};

/// Maximum size of a small document's response with its head, in bytes.
pub(in crate::edge) const DOCUMENT_BYTES_MAX: u64 = 256 * 1024;
const REDIRECTS_MAX: usize = 4;

/// The answer to one request.
enum Answer {
    Body(Vec<u8>),
    Redirect(u16, Location),
}

/// Returns the body at a URL. `verifier` is called only for HTTPS. No error quotes the URL or the response.
pub(in crate::edge) fn download(
    url: &str,
    verifier: impl Fn() -> Result<Arc<dyn ServerCertVerifier>, String>,
    deadline: Instant,
) -> Result<Vec<u8>, String> {
    let mut request = request(url, None)?;
    for _ in 0..=REDIRECTS_MAX {
        let was_secure = request.url.is_https;
        match send(&request, &verifier, DOCUMENT_BYTES_MAX, deadline)? {
            Answer::Body(body) => return Ok(body),
            Answer::Redirect(status, location) => request.redirect(status, &location)?,
        }
        if was_secure && !request.url.is_https {
            return Err("a redirect leads from HTTPS to HTTP".to_owned());
        }
    }
    Err(format!("more than {REDIRECTS_MAX} redirects"))
}

/// Like [`download`], with a bearer token. It follows no redirect.
pub(in crate::edge) fn download_as(
    url: &str,
    token: &Token,
    verifier: Arc<dyn ServerCertVerifier>,
    bytes_max: u64,
    deadline: Instant,
) -> Result<Vec<u8>, String> {
    match send(&request(url, Some(token))?, || Ok(verifier), bytes_max, deadline)? {
        Answer::Body(body) => Ok(body),
        Answer::Redirect(status, _) => Err(format!("status {status}, and a token follows no redirect")),
    }
}

fn request(url: &str, token: Option<&Token>) -> Result<Request, String> {
    let mut headers = vec![("User-Agent".to_owned(), "holdfast".to_owned())];
    headers.extend(token.map(|token| ("Authorization".to_owned(), format!("Bearer {}", token.0))));
    Request::new(url, &HttpOptions { headers, ..HttpOptions::default() })
}

fn send(
    request: &Request,
    verifier: impl FnOnce() -> Result<Arc<dyn ServerCertVerifier>, String>,
    bytes_max: u64,
    deadline: Instant,
) -> Result<Answer, String> {
    let ((host, port), bytes) = (request.peer(), request.to_bytes());
    let mut socket = client::connect(&format!("{host}:{port}"), deadline).map_err(failure)?;
    socket.set_fixed_deadline(deadline);
    let tls = match request.tls_name() {
        None => None,
        Some(name) => Some(tls::connect(&name, Some(Arc::new(trust::config_with(verifier()?)?))).map_err(failure)?),
    };
    let mut response = http::send(socket, tls, bytes.as_slice(), bytes_max).map_err(failure)?;
    match (response.status(), response.field("location").map(Location::new)) {
        (200, _) => {
            let mut body = Vec::new();
            // A document that is cut off is no JSON, so one with too large a Content-Length does no harm.
            let error = response.read_to_end(&mut body).err().filter(|it| it.kind() != ErrorKind::UnexpectedEof);
            error.map_or(Ok(Answer::Body(body)), |error| Err(failure(error)))
        }
        (status @ (301..=303 | 307 | 308), Some(location)) => Ok(Answer::Redirect(status, location)),
        (status, _) => Err(format!("status {status}")),
    }
}

fn failure(error: io::Error) -> String {
    let is_late = matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock);
    if is_late { "no answer in time".to_owned() } else { reason(&error) }
}
