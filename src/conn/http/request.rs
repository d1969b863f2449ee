//! Parses HTTP requests: heads, bodies and uploads. Does not interpret paths.

use crate::base::host::Host;
use crate::conn::Event;
use crate::conn::report::Cause;
use crate::conn::single::STREAM;
use crate::conn::stream::LayerContext;
use crate::wire::http::{self, BodyLength, ChunkError, ChunkedBody, HeadError, HttpRequest, LengthError, RequestHead};

use super::{Http, Incoming, Progress, Remaining, Stage, UPLOAD_WINDOW_BYTES, after};

/// First byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

const HEAD_TOO_LARGE: &str = "request head is too large";
const MALFORMED: &str = "malformed request";

impl Http {
    /// Takes `bytes` if they begin with the complete head of the next request, as most do, and buffers only what follows
    /// the head. Returns false and takes nothing otherwise.
    pub(super) fn take_whole_head(&mut self, layer_cx: &mut LayerContext<'_>, bytes: &[u8]) -> bool {
        let is_at_start = matches!(self.stage, Stage::Idle) && self.input.is_empty() && self.blank_bytes == 0;
        if !(is_at_start && bytes.first().is_some_and(u8::is_ascii_graphic) && layer_cx.takes_calls()) {
            return false;
        }
        let within_limit = bytes.get(..layer_cx.limits.http_max_head_bytes).unwrap_or(bytes);
        let Ok(Some((head, len))) = http::parse_request_head(within_limit) else { return false };
        self.input.extend_from_slice(bytes.get(len..).unwrap_or_default());
        self.begin_body(layer_cx, head);
        true
    }

    /// Passes over empty lines before a request (RFC 9112 section 2.2), then looks at its first byte.
    pub(super) fn begin(&mut self, layer_cx: &mut LayerContext<'_>) -> Progress {
        self.is_head = false;
        let mut rest = self.input.as_slice();
        while let [b'\n', after @ ..] | [b'\r', b'\n', after @ ..] = rest {
            rest = after;
        }
        let blank = self.input.len() - rest.len();
        self.input.drain(..blank);
        self.blank_bytes += blank;
        if self.blank_bytes > layer_cx.limits.http_max_head_bytes {
            self.refuse(layer_cx, 431, HEAD_TOO_LARGE);
            return Progress::Waits;
        }
        // A final CR may be the start of another empty line.
        let Some(first) = self.input.first().filter(|_| self.input != b"\r") else { return Progress::Waits };
        // Serve no further pipelined requests while the client is not reading its replies.
        if !layer_cx.takes_calls() {
            return Progress::Waits;
        }
        if *first == TLS_HANDSHAKE {
            let text = "this port speaks HTTP without TLS: write http://, or set tls.http";
            self.refuse_for(layer_cx, Cause::HttpWithoutTls, 400, text);
            return Progress::Waits;
        }
        if !first.is_ascii_graphic() {
            self.refuse(layer_cx, 400, MALFORMED);
            return Progress::Waits;
        }
        self.stage = Stage::Head;
        self.searched = 0;
        self.has_request_line = false;
        self.deadline = after(layer_cx.now, layer_cx.limits.http_head_timeout);
        Progress::Made
    }

    pub(super) fn read_head(&mut self, layer_cx: &mut LayerContext<'_>) -> Progress {
        match self.parse_head(layer_cx.limits.http_max_head_bytes.saturating_sub(self.blank_bytes)) {
            Ok(None) => Progress::Waits,
            Ok(Some((head, len))) => {
                self.input.drain(..len);
                self.blank_bytes = 0;
                self.begin_body(layer_cx, head);
                Progress::Made
            }
            Err((status, text)) => {
                self.refuse(layer_cx, status, text);
                Progress::Waits
            }
        }
    }

    /// Returns the head and its length once it is complete, or the status and text that refuse it.
    ///
    /// The request line is parsed once it is complete, and so is the whole head. The result therefore does not depend
    /// on how the input was split, and a head that arrives slowly is not parsed again for each byte.
    fn parse_head(&mut self, max_bytes: usize) -> Result<Option<(RequestHead, usize)>, (u16, &'static str)> {
        let input = self.input.get(..max_bytes).unwrap_or(&self.input);
        let searched = std::mem::replace(&mut self.searched, input.len());
        let parse = |bytes: &[u8]| {
            http::parse_request_head(bytes).map_err(|error| match error {
                HeadError::Version if http::names_a_version(bytes) => {
                    (505, "only HTTP/1.0 and HTTP/1.1 are spoken here")
                }
                HeadError::Syntax | HeadError::Version => (400, MALFORMED),
                HeadError::TooManyHeaders => (431, "too many header fields"),
            })
        };
        if !self.has_request_line
            && let Some(at) = input.iter().skip(searched).position(|byte| *byte == b'\n')
        {
            parse(input.get(..=searched + at).unwrap_or_default())?;
            self.has_request_line = true;
        }
        match http::head_end(input, searched) {
            Some(_) => parse(input)?.ok_or((400, MALFORMED)).map(Some),
            None if self.input.len() > max_bytes => Err((431, HEAD_TOO_LARGE)),
            None => Ok(None),
        }
    }

    fn begin_body(&mut self, layer_cx: &mut LayerContext<'_>, head: RequestHead) {
        self.is_head = head.method == "HEAD";
        self.minor_version = head.minor_version;
        self.keeps_alive = head.keeps_alive();
        let (host, is_repeated) = {
            let mut hosts = head.values("host");
            (hosts.next(), hosts.next().is_some())
        };
        if is_repeated || (host.is_none() && head.minor_version > 0) {
            return self.refuse(layer_cx, 400, "a request has one Host header");
        }
        if host.is_some_and(|host| !Host::is_valid_with_port(host)) {
            return self.refuse(layer_cx, 400, "the Host header is neither a name nor an address");
        }
        let remaining = match head.body_length() {
            Ok(BodyLength::Bytes(len)) => Remaining::Bytes(len),
            Ok(BodyLength::Chunked) => Remaining::Chunks(ChunkedBody::default()),
            Err(LengthError::BadContentLength) => return self.refuse(layer_cx, 400, "bad Content-Length"),
            Err(LengthError::Ambiguous) => {
                return self.refuse(layer_cx, 400, "Transfer-Encoding beside Content-Length, or in HTTP/1.0");
            }
            Err(LengthError::BadCoding) => return self.refuse(layer_cx, 400, "bad Transfer-Encoding"),
            Err(LengthError::UnknownCoding) => return self.refuse(layer_cx, 501, "unsupported transfer coding"),
        };
        let expects = head.values("expect").next().is_some() && head.minor_version > 0;
        if expects && !head.lists("expect", "100-continue") {
            return self.refuse(layer_cx, 417, "unknown expectation");
        }
        let waits = expects && self.input.is_empty() && !matches!(remaining, Remaining::Bytes(0));
        let Some(request) = request(head) else { return self.refuse(layer_cx, 400, "malformed request target") };
        self.deadline = after(layer_cx.now, layer_cx.limits.http_body_timeout);
        if is_upload(layer_cx, &request) {
            self.expects_continue = waits;
            self.stage = Stage::Upload(remaining);
            return layer_cx.events.push_back(Event::Http(HttpRequest { upload: true, ..request }));
        }
        match remaining {
            Remaining::Bytes(0) => return self.deliver(layer_cx, request),
            Remaining::Bytes(len) if len > layer_cx.limits.http_max_body_bytes as u64 => {
                return self.refuse(layer_cx, 413, "request body is too large");
            }
            _ => {}
        }
        self.stage = Stage::Body(Box::new(Incoming { request, remaining, grant: None }));
        if self.announce_if_large(layer_cx) {
            self.expects_continue = waits;
        } else if waits {
            http::encode_reply_head(layer_cx.out, 100, []);
        }
    }

    pub(super) fn read_body(&mut self, layer_cx: &mut LayerContext<'_>) -> Progress {
        let Stage::Body(body) = &mut self.stage else { return Progress::Waits };
        let Incoming { request, remaining, grant } = body.as_mut();
        let most = grant.as_ref().map_or(usize::MAX, |(_, bytes)| *bytes).min(layer_cx.limits.http_max_body_bytes);
        let (taken, done) = match remaining.take(&self.input, &mut request.body, most) {
            Ok(step) => step,
            Err(error) => return self.refuse_chunk(layer_cx, error),
        };
        self.input.drain(..taken);
        if let Some((grant, _)) = grant {
            grant.set_unfinished_bytes(if done { 0 } else { request.body.len() });
        }
        if done {
            let request = std::mem::take(request);
            self.deliver(layer_cx, request);
        } else {
            self.announce_if_large(layer_cx);
        }
        Progress::Waits
    }

    /// Passes a complete request to the owner.
    fn deliver(&mut self, layer_cx: &mut LayerContext<'_>, request: HttpRequest) {
        layer_cx.events.push_back(Event::Http(request));
        self.stage = Stage::InHand;
        self.deadline = None;
    }

    /// Delivers as much of an upload as the owner's window allows. The body timeout runs only while input is awaited.
    pub(super) fn read_upload(&mut self, layer_cx: &mut LayerContext<'_>) -> Progress {
        let free_bytes = UPLOAD_WINDOW_BYTES.saturating_sub(self.unused_bytes);
        let Stage::Upload(remaining) = &mut self.stage else { return Progress::Waits };
        let there = self.input.get(..free_bytes.min(self.input.len())).unwrap_or_default();
        let mut piece = Vec::new();
        let (taken, done) = match remaining.take(there, &mut piece, usize::MAX) {
            Ok(step) => step,
            Err(error) => return self.refuse_chunk(layer_cx, error),
        };
        self.input.drain(..taken);
        self.expects_continue &= taken == 0;
        self.unused_bytes += piece.len();
        let window_full = self.unused_bytes >= UPLOAD_WINDOW_BYTES;
        if window_full {
            self.deadline = None;
        } else if !piece.is_empty() || self.deadline.is_none() {
            self.deadline = after(layer_cx.now, layer_cx.limits.http_body_timeout);
        }
        if !piece.is_empty() {
            layer_cx.events.push_back(Event::Bytes { stream: STREAM, bytes: piece });
        }
        if done {
            layer_cx.events.push_back(Event::Finished(STREAM));
            self.stage = Stage::InHand;
            self.deadline = None;
        }
        if done || window_full || taken == 0 { Progress::Waits } else { Progress::Made }
    }

    fn refuse_chunk(&mut self, layer_cx: &mut LayerContext<'_>, error: ChunkError) -> Progress {
        match error {
            ChunkError::Syntax => self.refuse(layer_cx, 400, "malformed chunk"),
            ChunkError::TooLarge => self.refuse(layer_cx, 413, "request body is too large"),
        }
        Progress::Waits
    }
}

impl Remaining {
    /// Appends the data in `input` to `body`. Returns the number of bytes used, and whether the body is complete.
    pub(super) fn take(
        &mut self,
        input: &[u8],
        body: &mut Vec<u8>,
        max_bytes: usize,
    ) -> Result<(usize, bool), ChunkError> {
        match self {
            Remaining::Bytes(left) => {
                let taken = input.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                body.extend_from_slice(input.get(..taken).unwrap_or_default());
                *left -= taken as u64;
                Ok((taken, *left == 0))
            }
            Remaining::Chunks(chunks) => Ok((chunks.take(input, body, max_bytes)?, chunks.is_done())),
        }
    }
}

fn is_upload(layer_cx: &LayerContext<'_>, request: &HttpRequest) -> bool {
    layer_cx.limits.http_uploads.contains(&(&*request.method, &*request.path))
}

/// Builds a request from its head. Returns `None` if the target has none of the forms of RFC 9112 section 3.2.
fn request(mut head: RequestHead) -> Option<HttpRequest> {
    let (path, query) = http::split_target(&head.target)?;
    if head.target.contains('#') || (path == "*" && head.method != "OPTIONS") {
        return None;
    }
    // The authority of an absolute URL overrides the Host header (section 3.2.2).
    let (path, query) = if let Some((authority, _)) = http::split_authority(&head.target) {
        Host::parse_with_port(authority).filter(|_| !authority.is_empty())?;
        head.headers.retain(|(name, _)| name != "host");
        head.headers.push(("host".to_owned(), authority.to_owned()));
        (path.to_owned(), query.to_owned())
    } else if path == head.target {
        (head.target, String::new())
    } else {
        (path.to_owned(), query.to_owned())
    };
    Some(HttpRequest { path, query, method: head.method, headers: head.headers, body: Vec::new(), upload: false })
}
