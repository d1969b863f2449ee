//! Gets a small document with the request of a probe, on a thread that may block.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Instant;

use rustls::client::danger::ServerCertVerifier;

use super::attempt::reason;
use super::location::Location;
use super::request::Request;
use super::{tls, trust};
use crate::base::service::HttpOptions;
use crate::client::{self, http};

/// Maximum size of a response with its head, in bytes.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024;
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
        let tls = match request.tls_name() {
            None => None,
            Some(name) => Some(tls::connect(&name, Some(Arc::new(trust::config_with(verifier()?)?))).map_err(failure)?),
        };
        let mut response = http::send(socket, tls, bytes.as_slice(), RESPONSE_BYTES_MAX).map_err(failure)?;
        let was_secure = request.url.is_https;
        match (response.status(), response.field("location").map(Location::new)) {
            (200, _) => {
                let mut body = Vec::new();
                // A document that is cut off is no JSON, so one with too large a Content-Length does no harm.
                let error = response.read_to_end(&mut body).err().filter(|it| it.kind() != ErrorKind::UnexpectedEof);
                return error.map_or(Ok(body), |error| Err(failure(error)));
            }
            (status @ (301..=303 | 307 | 308), Some(location)) => request.redirect(status, &location)?,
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
