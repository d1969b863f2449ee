//! The request of an HTTP probe, and the changes that a redirect makes to it (RFC 9110 section 15.4).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::location::Location;
use crate::api::http::PROBE_HEADER;
use crate::base::host::Host;
use crate::base::service::HttpOptions;
use crate::config::check_headers;
use crate::config::node::url::CheckUrl;
use crate::edge::node::secrets::Secrets;

/// A request. It has no `Debug`, because most of its parts may be secret.
pub(super) struct Request {
    pub(super) url: CheckUrl,
    /// The check's options, as far as the redirects have left them.
    pub(super) options: HttpOptions,
}

impl Request {
    /// Returns the first request of a probe.
    ///
    /// # Errors
    /// A part is invalid. It could otherwise begin a second request, which would lack [`PROBE_HEADER`].
    pub(super) fn new(url: &str, options: &HttpOptions) -> Result<Request, String> {
        check_headers(&options.headers)?;
        if !options.method.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("the method must be one word".to_owned());
        }
        Ok(Request { url: CheckUrl::parse(url)?, options: options.clone() })
    }

    /// Returns the host and port to connect to.
    pub(super) fn peer(&self) -> (Host, u16) {
        (self.url.host.clone(), self.url.port)
    }

    /// Returns the name that TLS asks for and verifies, or `None` without TLS.
    pub(super) fn tls_name(&self) -> Option<Host> {
        self.url.is_https.then(|| self.options.server_name.as_ref().unwrap_or(&self.url.host).clone())
    }

    /// Returns the parts that no output may show.
    pub(super) fn secrets(&self) -> Secrets {
        let mut secrets = Secrets::default();
        secrets.add_url(&self.url);
        self.options.headers.iter().for_each(|(_, value)| secrets.add_header(value));
        secrets.add_body(&self.options.body);
        secrets
    }

    /// Turns this into the request that a redirect asks for. What another origin must not get is dropped for good, so
    /// that it cannot direct such a request back at the first one either.
    pub(super) fn redirect(&mut self, status: u16, location: &Location) -> Result<(), &'static str> {
        let (mut url, options) = (location.resolve(&self.url)?, &mut self.options);
        if (url.is_https, &url.host, url.port) == (self.url.is_https, &self.url.host, self.url.port) {
            url.credentials = url.credentials.or(self.url.credentials.take());
        } else {
            (options.headers, options.body, options.server_name) = (Vec::new(), String::new(), None);
        }
        if location.names_host() {
            options.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("host"));
        }
        if !matches!(status, 307 | 308) {
            options.body.clear();
            options.headers.retain(|(name, _)| !name.to_ascii_lowercase().starts_with("content-"));
            if options.method != "HEAD" {
                options.method.clear();
            }
        }
        self.url = url;
        Ok(())
    }

    /// Encodes the request. The configured headers replace the default ones of the same name, except [`PROBE_HEADER`].
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let HttpOptions { headers: configured, method, body, .. } = &self.options;
        let method = if method.is_empty() { "GET" } else { method.as_str() };
        let basic = self.url.credentials.as_ref().map(|user| format!("Basic {}", STANDARD.encode(user)));
        let length = (!body.is_empty() || matches!(method, "POST" | "PUT" | "PATCH")).then(|| body.len().to_string());
        let mut headers = vec![
            ("Host", self.url.authority.as_str()),
            ("User-Agent", "holdfast-check"),
            ("Accept", "*/*"),
            ("Connection", "close"),
        ];
        headers.extend(basic.as_deref().map(|basic| ("Authorization", basic)));
        headers.retain(|(name, _)| !configured.iter().any(|(other, _)| other.eq_ignore_ascii_case(name)));
        headers.insert(0, (PROBE_HEADER, "1"));
        headers.extend(length.as_deref().map(|length| ("Content-Length", length)));
        headers.extend(configured.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        // Host comes first (RFC 9110 section 7.2).
        headers.sort_by_key(|(name, _)| !name.eq_ignore_ascii_case("host"));
        let lines: String = headers.into_iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
        format!("{method} {}{} HTTP/1.1\r\n{lines}\r\n{body}", self.url.path, self.url.query).into_bytes()
    }
}
