//! The requests and responses of an HTTP probe, as a state machine without I/O.
//!
//! Only the last status decides. The body of a failure becomes the check's output, without the secrets of any request.

use super::location::Location;
use super::request::Request;
use super::verdict::Verdict;
use crate::base::service::OUTPUT_BYTES_MAX;
use crate::edge::node::secrets::{SEARCHED_BYTES_MAX, Secrets};
use crate::wire::http::response::Head;

/// Number of the redirect that fails a probe, as in Go's HTTP client.
const REDIRECTS_MAX: usize = 10;
/// Maximum length of a Location whose parts are searched for. A longer one is not followed, and no body is shown.
const LOCATION_BYTES_MAX: usize = 2048;

/// The current request and its response.
pub(super) struct HttpCall {
    request: Request,
    /// The response so far. It is read beyond its status, because closing a socket with unread bytes resets the
    /// connection, which many servers log as an error.
    response: Vec<u8>,
    head: Option<Head>,
    secrets: Secrets,
    redirects: usize,
    /// The reason why the response's redirect cannot be followed.
    refusal: Option<String>,
}

impl HttpCall {
    pub(super) fn new(request: Request) -> HttpCall {
        let secrets = request.secrets();
        HttpCall { request, response: Vec::new(), head: None, secrets, redirects: 0, refusal: None }
    }

    /// Takes the next bytes of the response. Returns whether it is complete.
    pub(super) fn on_received(&mut self, bytes: &[u8]) -> Result<bool, &'static str> {
        self.response.extend_from_slice(bytes);
        if self.head.is_none() {
            let is_head = self.request.options.method == "HEAD";
            self.head = Head::parse(&self.response)?.map(|head| if is_head { head.without_body() } else { head });
            let location = self.head.and_then(|head| head.location_in(&self.response));
            if let Some(location) = location.filter(|text| text.len() <= LOCATION_BYTES_MAX) {
                Location::new(location).add_to(&mut self.secrets);
            }
        }
        Ok(self.head.is_some_and(|head| head.has_body_in(&self.response)))
    }

    /// Whether the response has begun, and its head is incomplete.
    pub(super) fn is_within_head(&self) -> bool {
        self.head.is_none() && !self.response.is_empty()
    }

    /// Returns the status and the Location of a response that redirects this probe.
    fn redirect(&self) -> Option<(u16, &[u8])> {
        let head = self.head.filter(|head| matches!(head.status, 301..=303 | 307 | 308))?;
        Some((head.status, head.location_in(&self.response).filter(|_| self.request.options.follows_redirects)?))
    }

    /// Goes on to the request that the response asks for, if there is one and it can be made.
    pub(super) fn follow_redirect(&mut self) -> Option<&Request> {
        let (status, location) = self.redirect()?;
        if location.len() > LOCATION_BYTES_MAX {
            self.refusal = Some(format!("status {status} with a Location of more than {LOCATION_BYTES_MAX} bytes"));
            return None;
        }
        let location = Location::new(location);
        self.redirects += 1;
        if self.redirects >= REDIRECTS_MAX {
            self.refusal = Some(format!("stopped after {REDIRECTS_MAX} redirects"));
            return None;
        }
        if let Err(why) = self.request.redirect(status, &location) {
            self.refusal = Some(format!("status {status} with an invalid Location: {why}"));
            return None;
        }
        self.secrets.add_url(&self.request.url);
        (self.response, self.head) = (Vec::new(), None);
        Some(&self.request)
    }

    /// Returns the result of the probe once it is known. A failure waits for its output, unless the probe `is_over`.
    pub(super) fn verdict(&self, is_over: bool) -> Option<Verdict> {
        let head = self.head?;
        if (200..300).contains(&head.status) {
            return Some(Verdict::Passed);
        }
        if self.redirect().is_some() {
            return self.refusal.clone().map(Verdict::Failed);
        }
        let mut body = head.body_in(&self.response);
        if !is_over && body.len() < OUTPUT_BYTES_MAX {
            return None;
        }
        let is_cut = body.len() > SEARCHED_BYTES_MAX || !head.has_body_in(&self.response);
        let is_searched = head.location_in(&self.response).is_none_or(|text| text.len() <= LOCATION_BYTES_MAX);
        body.truncate(if is_searched { SEARCHED_BYTES_MAX } else { 0 });
        let text = self.secrets.hide(&String::from_utf8_lossy(&body).replace("\r\n", "\n"), is_cut);
        let output = format!("status {}\n{}", head.status, text.trim_start());
        let output = output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)].trim_end().to_owned();
        let is_warning = head.status == 429 && self.request.options.warns;
        Some(if is_warning { Verdict::Warned(output) } else { Verdict::Failed(output) })
    }
}
