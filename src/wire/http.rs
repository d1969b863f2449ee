//! The HTTP/1.1 message format: request heads, body lengths, chunked encoding and response heads.
//!
//! Source: RFC 9112 (messages) and RFC 9110 (fields). A request is refused wherever lenient parsing would allow request
//! smuggling (section 11.2 of RFC 9112).

mod grammar;
pub(crate) mod response;

use std::fmt;
use std::mem::MaybeUninit;

use httparse::Status;

use crate::base::ascii::split_at_byte;
use crate::base::host::UrlParts;

use self::grammar::{WHITESPACE, is_chunk_extension, is_field_line};

/// Maximum number of header fields in a request.
pub(crate) const MAX_HEADERS: usize = 100;
/// Maximum total size of the chunk extensions and trailer fields of a body, in bytes.
pub(crate) const MAX_CHUNK_OVERHEAD_BYTES: usize = 16 * 1024;
/// Maximum number of digits in a chunk size, including leading zeros.
pub(crate) const MAX_CHUNK_DIGITS: usize = 16;

/// The request line and the header fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHead {
    /// The method, such as `GET`.
    pub method: String,
    /// The request target, unmodified.
    pub target: String,
    /// 1 for HTTP/1.1, 0 for HTTP/1.0.
    pub minor_version: u8,
    /// Header fields, with names in lower case. Invalid UTF-8 in values is replaced.
    pub headers: Vec<(String, String)>,
}

/// An error from parsing a request head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeadError {
    /// The syntax is invalid.
    Syntax,
    /// Neither HTTP/1.0 nor HTTP/1.1.
    Version,
    /// Over [`MAX_HEADERS`].
    TooManyHeaders,
}

/// The framing of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyLength {
    /// This many bytes.
    Bytes(u64),
    /// Chunks.
    Chunked,
}

/// An error from determining the length of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LengthError {
    /// A Content-Length that is no number, or several that differ.
    BadContentLength,
    /// Content-Length beside Transfer-Encoding, or Transfer-Encoding in HTTP/1.0.
    Ambiguous,
    /// A transfer coding other than `chunked`.
    UnknownCoding,
    /// A Transfer-Encoding that is empty or not ASCII.
    BadCoding,
}

impl RequestHead {
    /// The values of the header fields called `name` (in lower case), in order.
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.headers.iter().filter(move |(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    /// Whether a comma-separated field lists `token`, without regard to case.
    pub fn lists(&self, name: &str, token: &str) -> bool {
        let mut items = self.values(name).flat_map(|value| value.split(','));
        items.any(|item| item.trim_matches(WHITESPACE).eq_ignore_ascii_case(token))
    }

    /// Whether the peer keeps the connection after this request (RFC 9112 section 9.3).
    pub fn keeps_alive(&self) -> bool {
        !self.lists("connection", "close") && (self.minor_version > 0 || self.lists("connection", "keep-alive"))
    }

    /// Returns the body's framing (RFC 9112 section 6.3). A request with neither header field has an empty body.
    ///
    /// # Errors
    /// See [`LengthError`].
    pub fn body_length(&self) -> Result<BodyLength, LengthError> {
        let mut codings = self.values("transfer-encoding").peekable();
        let mut lengths = self.values("content-length").peekable();
        if codings.peek().is_some() {
            if lengths.peek().is_some() || self.minor_version == 0 {
                return Err(LengthError::Ambiguous);
            }
            if self.values("transfer-encoding").any(|coding| coding.is_empty() || !coding.is_ascii()) {
                return Err(LengthError::BadCoding);
            }
            let only = codings.next().is_some_and(|coding| coding.eq_ignore_ascii_case("chunked"));
            return if only && codings.next().is_none() {
                Ok(BodyLength::Chunked)
            } else {
                Err(LengthError::UnknownCoding)
            };
        }
        let Some(first) = lengths.next() else { return Ok(BodyLength::Bytes(0)) };
        if first.is_empty() || !first.bytes().all(|b| b.is_ascii_digit()) || lengths.any(|other| other != first) {
            return Err(LengthError::BadContentLength);
        }
        first.parse().map(BodyLength::Bytes).map_err(|_| LengthError::BadContentLength)
    }
}

/// Parses the request head at the start of `bytes`. Returns it with its length in bytes, or `None` if it is incomplete.
///
/// # Errors
/// See `HeadError`. An error may be reported before the head is complete.
pub fn parse_request_head(bytes: &[u8]) -> Result<Option<(RequestHead, usize)>, HeadError> {
    let mut headers = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut []);
    let len = match request.parse_with_uninit_headers(bytes, &mut headers) {
        Ok(Status::Complete(len)) => len,
        Ok(Status::Partial) => return Ok(None),
        Err(httparse::Error::Version) => return Err(HeadError::Version),
        Err(httparse::Error::TooManyHeaders) => return Err(HeadError::TooManyHeaders),
        Err(_) => return Err(HeadError::Syntax),
    };
    let head = RequestHead {
        method: request.method.unwrap_or_default().to_owned(),
        target: request.path.unwrap_or_default().to_owned(),
        minor_version: request.version.unwrap_or_default(),
        headers: request.headers.iter().map(|h| (h.name.to_ascii_lowercase(), field_value(h.value))).collect(),
    };
    Ok(Some((head, len)))
}

/// Converts a header's value to text. `httparse` has removed the whitespace around it.
fn field_value(bytes: &[u8]) -> String {
    // The lossy conversion is several times slower for valid text.
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into_owned(), str::to_owned)
}

/// Splits a request target into path and query, dropping the authority of the absolute form (RFC 9112 section 3.2.2).
/// Returns `None` unless the target is a path, an absolute URL or `*`.
pub(crate) fn split_target(target: &str) -> Option<(&str, &str)> {
    let target = split_authority(target).map_or(target, |(_, rest)| rest);
    let (path, query) = split_at_byte(target, b'?').unwrap_or((target, ""));
    match path {
        "" => Some(("/", query)),
        "*" => Some((path, query)),
        _ => path.starts_with('/').then_some((path, query)),
    }
}

/// Splits a target in absolute form into its authority and the rest. Returns `None` for any other form.
pub(crate) fn split_authority(target: &str) -> Option<(&str, &str)> {
    if target.starts_with('/') {
        return None;
    }
    UrlParts::of(target).filter(UrlParts::is_http).map(|url| (url.authority, url.rest))
}

/// Whether a request line consists of three parts and ends in a well-formed version, supported or not.
pub(crate) fn names_a_version(line: &[u8]) -> bool {
    let version = line.trim_ascii_end().splitn(3, |byte| *byte == b' ').nth(2);
    matches!(version.and_then(|version| version.strip_prefix(b"HTTP/")), Some([b'0'..=b'9', b'.', b'0'..=b'9']))
}

/// Returns the offset just past the empty line that ends the head in `bytes`. The search resumes at `from`.
pub fn head_end(bytes: &[u8], from: usize) -> Option<usize> {
    let from = from.saturating_sub(3);
    let tail = bytes.get(from..)?;
    tail.iter().enumerate().filter(|(_, b)| **b == b'\n').find_map(|(at, _)| match tail.get(at + 1..)? {
        [b'\n', ..] => Some(from + at + 2),
        [b'\r', b'\n', ..] => Some(from + at + 3),
        _ => None,
    })
}

/// An error from decoding a chunked body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkError {
    /// The syntax is invalid.
    Syntax,
    /// The body is larger than permitted.
    TooLarge,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ChunkState {
    #[default]
    FirstDigit,
    Digits,
    Extension,
    SizeLf,
    Data,
    DataCr,
    DataLf,
    TrailerStart,
    Trailer,
    TrailerLf,
    LastLf,
    Done,
}

/// A chunked body that arrives piece by piece (RFC 9112 section 7.1). Extensions and trailer fields are dropped.
#[derive(Clone, Debug, Default)]
pub struct ChunkedBody {
    state: ChunkState,
    /// Bytes left of the current chunk.
    left: u64,
    /// Number of digits read of the chunk size.
    digits: usize,
    overhead_bytes: usize,
    /// The extensions of the current chunk or the current trailer field, which are validated at the end of the line.
    line: Vec<u8>,
    /// Whether the body is that of a response, which cannot smuggle a request.
    is_lenient: bool,
}

impl ChunkedBody {
    /// Decodes `bytes` and appends the data to `body`. Returns the number of bytes consumed, which is all of them
    /// unless the body has ended.
    ///
    /// # Errors
    /// The syntax is invalid, or the body exceeds `max_bytes`.
    pub fn take(&mut self, bytes: &[u8], body: &mut Vec<u8>, max_bytes: usize) -> Result<usize, ChunkError> {
        let mut rest = bytes;
        while let Some((&byte, after)) = rest.split_first() {
            match self.state {
                ChunkState::Done => break,
                ChunkState::Data => {
                    let len = rest.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
                    let (data, after) = rest.split_at(len);
                    body.extend_from_slice(data);
                    self.left -= len as u64;
                    if self.left == 0 {
                        self.state = ChunkState::DataCr;
                    }
                    rest = after;
                }
                _ => {
                    let step = if self.is_lenient { Self::step_leniently } else { Self::step };
                    step(self, byte, body.len(), max_bytes)?;
                    rest = after;
                }
            }
        }
        Ok(bytes.len() - rest.len())
    }

    /// Whether the last chunk and its trailer are past.
    pub(crate) fn is_done(&self) -> bool {
        self.state == ChunkState::Done
    }

    /// Like [`ChunkedBody::step`], but a bare LF ends a line, and only the sizes are validated.
    fn step_leniently(&mut self, byte: u8, held: usize, max_bytes: usize) -> Result<(), ChunkError> {
        match (self.state, byte) {
            (_, b'\n') => b"\r\n".iter().try_for_each(|byte| self.step(*byte, held, max_bytes)),
            (_, b'\r') | (ChunkState::FirstDigit, b' ' | b'\t' | b'+') => Ok(()),
            (ChunkState::Extension | ChunkState::DataCr | ChunkState::Trailer, _) => Ok(()),
            _ => self.step(byte, held, max_bytes),
        }
    }

    fn step(&mut self, byte: u8, held: usize, max_bytes: usize) -> Result<(), ChunkError> {
        self.state = match (self.state, byte) {
            (ChunkState::FirstDigit | ChunkState::Digits, b) if b.is_ascii_hexdigit() => {
                self.digits = if self.state == ChunkState::FirstDigit { 1 } else { self.digits + 1 };
                if self.digits > MAX_CHUNK_DIGITS {
                    return Err(ChunkError::TooLarge);
                }
                let digit = (b as char).to_digit(16).map_or(0, u64::from);
                self.left = self.left.checked_mul(16).ok_or(ChunkError::TooLarge)? | digit;
                if self.left > max_bytes.saturating_sub(held) as u64 {
                    return Err(ChunkError::TooLarge);
                }
                ChunkState::Digits
            }
            (ChunkState::Digits, b'\r') => ChunkState::SizeLf,
            (ChunkState::Extension, b'\r') => self.end_line(is_chunk_extension, ChunkState::SizeLf)?,
            (ChunkState::Digits, b';' | b' ' | b'\t') => self.extend_line(byte, ChunkState::Extension)?,
            (ChunkState::Extension | ChunkState::Trailer, b) if b != b'\n' && b != b'\r' => {
                self.extend_line(byte, self.state)?
            }
            (ChunkState::SizeLf, b'\n') if self.left == 0 => ChunkState::TrailerStart,
            (ChunkState::SizeLf, b'\n') => ChunkState::Data,
            (ChunkState::DataCr, b'\r') => ChunkState::DataLf,
            (ChunkState::DataLf, b'\n') => ChunkState::FirstDigit,
            (ChunkState::TrailerStart, b'\r') => ChunkState::LastLf,
            (ChunkState::TrailerStart, b) if b != b'\n' => self.extend_line(byte, ChunkState::Trailer)?,
            (ChunkState::Trailer, b'\r') => self.end_line(is_field_line, ChunkState::TrailerLf)?,
            (ChunkState::TrailerLf, b'\n') => ChunkState::TrailerStart,
            (ChunkState::LastLf, b'\n') => ChunkState::Done,
            _ => return Err(ChunkError::Syntax),
        };
        Ok(())
    }

    fn extend_line(&mut self, byte: u8, next: ChunkState) -> Result<ChunkState, ChunkError> {
        self.line.push(byte);
        self.overhead_bytes += 1;
        if self.overhead_bytes > MAX_CHUNK_OVERHEAD_BYTES { Err(ChunkError::TooLarge) } else { Ok(next) }
    }

    fn end_line(&mut self, is_valid: fn(&[u8]) -> bool, next: ChunkState) -> Result<ChunkState, ChunkError> {
        if is_valid(&std::mem::take(&mut self.line)) || self.is_lenient { Ok(next) } else { Err(ChunkError::Syntax) }
    }
}

/// Ends a chunked body that has no trailer.
pub(crate) const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

/// Appends one chunk; nothing for no bytes, since an empty chunk is the last one.
pub(crate) fn encode_chunk(out: &mut Vec<u8>, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.extend_from_slice(format!("{:x}\r\n", bytes.len()).as_bytes());
        out.extend_from_slice(bytes);
        out.extend_from_slice(b"\r\n");
    }
}

/// Appends a status line and header fields, and the empty line after them. Line breaks within a value become
/// spaces, so that no value can begin a field of its own.
pub(crate) fn encode_reply_head<'a>(
    out: &mut Vec<u8>,
    status: u16,
    headers: impl IntoIterator<Item = (&'a str, &'a str)>,
) {
    begin_reply_head(out, status, headers);
    out.extend_from_slice(b"\r\n");
}

/// Like [`encode_reply_head`] without the empty line, so that further fields can follow.
pub(crate) fn begin_reply_head<'a>(
    out: &mut Vec<u8>,
    status: u16,
    headers: impl IntoIterator<Item = (&'a str, &'a str)>,
) {
    if status == 200 {
        out.extend_from_slice(b"HTTP/1.1 200 OK\r\n");
    } else {
        out.extend_from_slice(format!("HTTP/1.1 {status} {}\r\n", reason(status)).as_bytes());
    }
    for (name, value) in headers {
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b": ");
        out.extend(value.bytes().map(|b| if matches!(b, b'\r' | b'\n' | 0) { b' ' } else { b }));
        out.extend_from_slice(b"\r\n");
    }
}

/// Returns the reason phrase of a status (RFC 9110 section 15), or the empty string for an unlisted one.
pub(crate) const fn reason(status: u16) -> &'static str {
    match status {
        100 => "Continue",
        200 => "OK",
        204 => "No Content",
        304 => "Not Modified",
        301 => "Moved Permanently",
        307 => "Temporary Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        410 => "Gone",
        413 => "Content Too Large",
        415 => "Unsupported Media Type",
        417 => "Expectation Failed",
        422 => "Unprocessable Content",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "",
    }
}

/// Headers whose values are secrets, in lower case.
const SECRET_HEADERS: [&str; 4] = ["authorization", "x-consul-token", "x-holdfast-session", "x-nomad-token"];

/// A complete request.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HttpRequest {
    /// The method, such as `GET`.
    pub method: String,
    /// The path as it came, still percent-encoded, without the query.
    pub path: String,
    /// The query string after `?`, or empty.
    pub query: String,
    /// Header fields, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body, chunks joined; empty for an upload.
    pub body: Vec<u8>,
    /// Whether the body is streamed separately, because it may exceed the size limit of a request.
    pub upload: bool,
}

impl fmt::Debug for HttpRequest {
    /// Without values of secret headers, and without the body.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |(name, value): &(String, String)| match SECRET_HEADERS.contains(&name.as_str()) {
            true => format!("{name}: <secret>"),
            false => format!("{name}: {value}"),
        };
        f.debug_struct("HttpRequest")
            .field("method", &self.method)
            .field("path", &self.path)
            .field("query", &if self.query.contains("token=") { "<secret>" } else { &self.query })
            .field("headers", &self.headers.iter().map(shown).collect::<Vec<_>>())
            .field("body_bytes", &self.body.len())
            .field("upload", &self.upload)
            .finish()
    }
}

impl HttpRequest {
    /// The first value of a header, by its name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(held, _)| held == name).map(|(_, value)| value.as_str())
    }
}

/// A complete response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpReply {
    /// The status.
    pub status: u16,
    /// Header fields other than Content-Length, Connection and Vary, which are added on sending. Date must be set by
    /// the caller, which has a clock.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl HttpReply {
    /// Appends header fields.
    pub(crate) fn with_headers(mut self, headers: impl IntoIterator<Item = (&'static str, String)>) -> HttpReply {
        self.headers.extend(headers);
        self
    }
}

#[cfg(test)]
mod tests;
