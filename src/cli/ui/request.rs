//! Decides which requests the proxy of `holdfast ui --serve` forwards, and what the server sees of them.
//!
//! Behind TLS a server does not check the host name, so the proxy must refuse a site that has pointed its name at
//! loopback (DNS rebinding). Any port is accepted, because `ssh -L` may forward from another one.

use super::stand_in::StandIn;
use crate::base::ascii::percent_decoded;
use crate::base::host::Host;
use crate::wire::http::{BodyLength, RequestHead, encode_reply_head, parse_request_head};

/// Maximum size of a request's head.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Maximum size of a request's body.
const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The header fields that the server gets. A browser also sends the cookies of every other program on loopback.
const FORWARDED: [&str; 5] = ["accept", "accept-encoding", "content-type", "user-agent", "x-nomad-token"];

/// A request that may be forwarded.
pub(super) struct Request {
    head: RequestHead,
    body: Vec<u8>,
}

/// The proxy's own response to a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    status: u16,
    text: String,
}

impl Refusal {
    pub(super) fn new(status: u16, text: impl Into<String>) -> Refusal {
        Refusal { status, text: text.into() }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let (mut bytes, length) = (Vec::new(), self.text.len().to_string());
        let fields = [
            ("Content-Type", "text/plain; charset=utf-8"),
            ("X-Content-Type-Options", "nosniff"),
            ("Content-Length", &length),
            ("Connection", "close"),
        ];
        encode_reply_head(&mut bytes, self.status, fields);
        bytes.extend_from_slice(self.text.as_bytes());
        bytes
    }
}

impl Request {
    /// Parses the first request in `received`, and ignores what follows it. Returns `None` while it is incomplete.
    ///
    /// # Errors
    /// The request is malformed, too large, or from another site.
    pub(super) fn parse(received: &[u8]) -> Result<Option<Request>, Refusal> {
        let start = received.get(..HEAD_BYTES_MAX).unwrap_or(received);
        let parsed = parse_request_head(start).map_err(|_| Refusal::new(400, "this port takes plain HTTP/1.1"))?;
        let Some((head, head_bytes)) = parsed else {
            let has_room = received.len() < HEAD_BYTES_MAX;
            return if has_room { Ok(None) } else { Err(Refusal::new(431, "the request's head is too large")) };
        };
        check_site(&head)?;
        if !head.target.starts_with('/') {
            return Err(Refusal::new(400, "the request's target is not a path"));
        }
        let Ok(BodyLength::Bytes(length)) = head.body_length() else {
            return Err(Refusal::new(400, "a body needs one Content-Length, and no Transfer-Encoding"));
        };
        let length = usize::try_from(length).ok().filter(|length| *length <= BODY_BYTES_MAX);
        let length = length.ok_or_else(|| Refusal::new(413, "the request's body is too large"))?;
        Ok(received.get(head_bytes..head_bytes + length).map(|body| Request { head, body: body.to_vec() }))
    }

    /// Whether the response may contain the secret of a token.
    pub(super) fn may_show_secret(&self) -> bool {
        let path = self.head.target.split('?').next().unwrap_or_default();
        percent_decoded(path).is_none_or(|path| String::from_utf8_lossy(&path).contains("/v1/acl/"))
    }

    /// Returns the request for the server at `address`, which closes the connection after its response.
    pub(super) fn to_bytes(&self, address: &str, stand_in: &StandIn) -> Vec<u8> {
        let RequestHead { method, target, minor_version, headers } = &self.head;
        let mut head = format!("{method} {target} HTTP/1.{minor_version}\r\nhost: {address}\r\nconnection: close\r\n");
        for (name, value) in headers.iter().filter(|(name, _)| FORWARDED.contains(&name.as_str())) {
            match name.as_str() {
                // The proxy must be able to read this response.
                "accept-encoding" if self.may_show_secret() => {}
                "x-nomad-token" => head.extend([name, ": ", stand_in.for_server(value), "\r\n"]),
                _ => head.extend([name, ": ", value, "\r\n"]),
            }
        }
        [format!("{head}content-length: {}\r\n\r\n", self.body.len()).as_bytes(), &self.body].concat()
    }
}

/// Refuses a request unless it is for a loopback host, and comes from that host's page or from none.
fn check_site(head: &RequestHead) -> Result<(), Refusal> {
    let is_loopback = |host: &str| match Host::parse_with_port(host) {
        Some((Host::Name(name), _)) => name == "localhost",
        Some((Host::Address(address), _)) => address.is_loopback(),
        None => false,
    };
    let mut hosts = head.values("host");
    let Some(host) = hosts.next().filter(|host| is_loopback(host) && hosts.next().is_none()) else {
        return Err(Refusal::new(403, "this page is served only as 127.0.0.1 or localhost"));
    };
    if head.values("origin").any(|origin| origin.strip_prefix("http://") != Some(host)) {
        return Err(Refusal::new(403, "pages of other origins may not use this port"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the status of the refusal, or 200 for a request that is forwarded.
    fn status(line: &str, fields: &str) -> u16 {
        let parsed = Request::parse(format!("{line} HTTP/1.1\r\n{fields}\r\n\r\n").as_bytes());
        parsed.map_or_else(|refusal| refusal.status, |request| request.map_or(0, |_| 200))
    }

    #[test]
    fn only_the_page_on_a_loopback_host_is_served() {
        for host in ["127.0.0.1:4650", "localhost:9", "[::1]:4650", "localhost"] {
            assert_eq!(status("GET /ui/", &format!("Host: {host}")), 200, "{host}");
            assert_eq!(status("PUT /v1/var/a", &format!("Host: {host}\r\nOrigin: http://{host}")), 200, "{host}");
        }
        for host in ["example.org:4650", "localhost.example.org", "127.0.0.1.example.org:1", "0.0.0.0:4650", ""] {
            assert_eq!(status("GET /ui/", &format!("Host: {host}\r\nOrigin: http://{host}")), 403, "{host}");
        }
        assert_eq!(status("GET /ui/", "Accept: */*"), 403);
        assert_eq!(status("GET /ui/", "Host: localhost\r\nHost: example.org"), 403);
        for origin in ["http://example.org", "null", "http://localhost:2", "https://localhost:1"] {
            for line in ["GET /v1/vars", "OPTIONS /v1/var/a", "POST /v1/acl/bootstrap"] {
                assert_eq!(status(line, &format!("Host: localhost:1\r\nOrigin: {origin}")), 403, "{origin}");
            }
        }
    }

    #[test]
    fn malformed_and_large_requests_are_refused() {
        for (line, field, expected) in [
            ("GET http://example.org/", "A: b", 400),
            ("CONNECT example.org:443", "A: b", 400),
            ("PUT /", "Transfer-Encoding: chunked", 400),
            ("PUT /", "Content-Length: 1\r\nContent-Length: 2", 400),
            ("PUT /", &format!("Content-Length: {}", BODY_BYTES_MAX + 1), 413),
            ("GET /", &format!("A: {}", "b".repeat(HEAD_BYTES_MAX)), 431),
            ("\x16\x03\x01", "A: b", 400),
        ] {
            assert_eq!(status(line, &format!("Host: localhost\r\n{field}")), expected, "{line}");
        }
    }

    #[test]
    fn the_server_gets_one_request_without_foreign_fields() {
        let sent = "PUT /v1/var/a?cas=1 HTTP/1.1\r\nHost: localhost:1\r\nOrigin: http://localhost:1\r\nCookie: a=b\r\n\
                    X-Forwarded-For: 192.0.2.1\r\nX-Nomad-Token: t\r\nContent-Length: 2\r\n\r\n{}";
        for end in 0..sent.len() {
            assert!(Request::parse(&sent.as_bytes()[..end]).unwrap().is_none(), "{end}");
        }
        let request = Request::parse(format!("{sent}GET / HTTP/1.1\r\n\r\n").as_bytes()).unwrap().unwrap();
        let expected = "PUT /v1/var/a?cas=1 HTTP/1.1\r\nhost: hf1:4646\r\nconnection: close\r\nx-nomad-token: t\r\n\
                        content-length: 2\r\n\r\n{}";
        assert_eq!(String::from_utf8(request.to_bytes("hf1:4646", &StandIn::new("secret", 0..))).unwrap(), expected);
    }
}
