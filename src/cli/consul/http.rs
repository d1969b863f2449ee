//! A client of Consul's HTTP API, which follows no redirect. Only [`Consul::call`] and [`Consul::upload`] can
//! change anything there.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserializer;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde_json::Value;

use crate::cli::{Failure, output};
use crate::client::{self, TlsSettings};
use crate::console::web::describe_error;
use crate::wire::http::ChunkedBody;
use crate::wire::http::response::Head;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time within which Consul must send the whole answer to a request.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a list that is read item by item. Consul encodes all of it before it sends the first byte.
const LIST_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The same for a snapshot, which the servers must compress or restore first.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The first and the longest pause after Consul has refused a request for its rate limit.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// Maximum size of an answer, or of one item of a list that is read item by item, in bytes.
const JSON_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Maximum size of a response's head, and size of one read, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;
/// Maximum size of the text of an error that is read, in bytes, and number of its characters that are shown.
const ERROR_BYTES_MAX: u64 = 16 * 1024;
const ERROR_CHARS_SHOWN: usize = 600;

/// The way to a Consul agent. It has no `Debug`, because it has secrets.
#[derive(Clone)]
pub(super) struct Consul {
    /// `host:port`, or the path of a socket.
    pub(super) address: String,
    /// Where the address is from, as words that follow "from".
    pub(super) origin: &'static str,
    /// The value of the Host header.
    pub(super) authority: String,
    /// The path before `/v1`.
    pub(super) prefix: String,
    pub(super) tls: Option<TlsSettings>,
    pub(super) token: String,
    /// The credentials of basic authentication in base64, or an empty text.
    pub(super) auth: String,
    /// Time for an answer. A request is repeated for half as long while Consul is too busy for it.
    pub(super) answer_timeout: Duration,
    /// Whether an answer from which Consul has left something out is an error.
    pub(super) needs_all: bool,
    /// The parameters of every request, joined by `&`. The agent's own routes ignore them.
    pub(super) parameters: String,
}

/// A method, a path below `/v1/`, and a body.
type Ask<'a> = (&'a str, &'a str, &'a [u8]);

/// A method, a path below `/v1/`, and the source of a body with its length in bytes.
type Request<'a> = (&'a str, &'a str, &'a mut dyn Read, u64);

/// A response that is not a success.
pub(super) struct Refusal {
    pub(super) status: u16,
    /// The start of the body, without our credentials.
    pub(super) text: String,
}

impl Consul {
    /// Returns the JSON at a path below `/v1/`.
    pub(super) fn get(&self, path: &str) -> Result<Value, Failure> {
        self.try_get(path)?.map_err(|refusal| self.refused(path, &refusal))
    }

    /// Like [`Consul::get`], for a caller that expects some refusals.
    pub(super) fn try_get(&self, path: &str) -> Result<Result<Value, Refusal>, Failure> {
        self.exchange(("GET", path, &[]))
    }

    /// Returns the answer to a question that is the body of a POST.
    pub(super) fn ask(&self, path: &str, question: &Value) -> Result<Value, Failure> {
        self.exchange(("POST", path, question.to_string().as_bytes()))?.map_err(|refusal| self.refused(path, &refusal))
    }

    fn exchange(&self, ask @ (_, path, _): Ask<'_>) -> Result<Result<Value, Refusal>, Failure> {
        let left = Cell::new(JSON_BYTES_MAX);
        match self.open(ask, self.answer_timeout, &left)? {
            Ok(body) => serde_json::from_reader(BufReader::new(body)).map(Ok).map_err(|it| self.unreadable(path, it)),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Sends any request once, and returns the body of its answer.
    pub(super) fn call(&self, (method, path, mut body): Ask<'_>) -> Result<Result<Vec<u8>, Refusal>, Failure> {
        let bytes = body.len() as u64;
        self.read_answer((method, path, &mut body, bytes), self.answer_timeout)
    }

    /// Like [`Consul::call`], for the PUT of a snapshot of this many bytes.
    pub(super) fn upload(
        &self,
        path: &str,
        source: &mut dyn Read,
        bytes: u64,
    ) -> Result<Result<Vec<u8>, Refusal>, Failure> {
        self.read_answer(("PUT", path, source, bytes), SNAPSHOT_TIMEOUT)
    }

    /// Lets `read` take a snapshot while it arrives.
    pub(super) fn download<T>(
        &self,
        path: &str,
        read: impl FnOnce(&mut dyn Read) -> Result<T, Failure>,
    ) -> Result<Result<T, Refusal>, Failure> {
        // The archive's reader has its own limit.
        match self.open(("GET", path, &[]), SNAPSHOT_TIMEOUT, &Cell::new(u64::MAX))? {
            Ok(mut body) => read(&mut body).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    fn read_answer(&self, request: Request<'_>, limit: Duration) -> Result<Result<Vec<u8>, Refusal>, Failure> {
        let (path, left, mut bytes) = (request.1, Cell::new(JSON_BYTES_MAX), Vec::new());
        match self.open_once(request, limit, &left)? {
            Ok(mut body) => {
                body.read_to_end(&mut bytes).map(|_| Ok(bytes)).map_err(|error| self.unreached(path, &error))
            }
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Passes the items of a list to `each` while they arrive. Returns the refusal, if there is one.
    pub(super) fn each(
        &self,
        path: &str,
        each: &mut dyn FnMut(Value) -> Result<(), Failure>,
    ) -> Result<Result<(), Refusal>, Failure> {
        let (left, mut failure) = (Cell::new(JSON_BYTES_MAX), None);
        let body = match self.open(("GET", path, &[]), LIST_TIMEOUT, &left)? {
            Ok(body) => body,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let mut json = serde_json::Deserializer::from_reader(BufReader::new(body));
        let read = json.deserialize_seq(Items { each, left: &left, failure: &mut failure }).and_then(|()| json.end());
        read.map(Ok).map_err(|error| failure.unwrap_or_else(|| self.unreadable(path, error)))
    }

    /// Returns the failure for a refusal that ends the run.
    pub(super) fn refused(&self, path: &str, Refusal { status, text }: &Refusal) -> Failure {
        let remedy = if *status == 403 { "; set CONSUL_HTTP_TOKEN to a management token" } else { "" };
        self.failure(path, &format!("status {status}: {text}{remedy}"))
    }

    fn failure(&self, path: &str, why: &str) -> Failure {
        Failure::Other(format!("Consul at {}: /v1/{path}: {why}", self.address))
    }

    fn unreached(&self, path: &str, error: &io::Error) -> Failure {
        let why = output::clean(&describe_error(error));
        let hint =
            format!("the address is from {}; see CONSUL_HTTP_ADDR and the TLS variables in holdfast(1)", self.origin);
        Failure::Lost(format!("Consul at {}: /v1/{path}: {why}; {hint}", self.address))
    }

    /// The parser's own message may quote a secret.
    fn unreadable(&self, path: &str, error: serde_json::Error) -> Failure {
        if error.is_io() {
            return self.unreached(path, &error.into());
        }
        self.failure(path, &format!("the answer is not Consul's JSON at line {}:{}", error.line(), error.column()))
    }

    /// Like [`Consul::open_once`], but waits while Consul limits the rate of requests.
    fn open<'a>(
        &self,
        (method, path, body): Ask<'_>,
        limit: Duration,
        left: &'a Cell<u64>,
    ) -> Result<Result<Body<'a>, Refusal>, Failure> {
        let (until, mut pause) = (Instant::now() + self.answer_timeout / 2, RETRY_PAUSES.0);
        loop {
            match self.open_once((method, path, &mut { body }, body.len() as u64), limit, left)? {
                Err(Refusal { status: 429 | 503, .. }) if Instant::now() < until => thread::sleep(pause),
                answer => return Ok(answer),
            }
            pause = RETRY_PAUSES.1.min(pause * 2);
        }
    }

    /// Sends a request, and reads the head of its response. The body fails once it has used up `left` bytes.
    fn open_once<'a>(
        &self,
        request: Request<'_>,
        limit: Duration,
        left: &'a Cell<u64>,
    ) -> Result<Result<Body<'a>, Refusal>, Failure> {
        let path = request.1;
        let (mut stream, head, received) =
            self.send(request, limit).map_err(|error| self.unreached(path, &client::explained(error)))?;
        if self.needs_all && head.field_in(&received, "x-consul-results-filtered-by-acls") == Some(b"true") {
            return Err(self.failure(path, "the token may not see everything: use one that has only global-management"));
        }
        stream = Box::new(io::Cursor::new(head.rest_in(&received).to_vec()).chain(stream));
        let (chunks, unread) = (head.is_chunked().then(ChunkedBody::default), head.body_bytes());
        let body = Body { stream, chunks, unread, decoded: io::Cursor::default(), left };
        if head.status == 200 {
            return Ok(Ok(body));
        }
        let mut bytes = Vec::new();
        body.take(ERROR_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| self.unreached(path, &error))?;
        let secrets = [&self.token, &self.auth].into_iter().filter(|secret| !secret.is_empty());
        let text = secrets.fold(String::from_utf8_lossy(&bytes).into_owned(), |text, it| text.replace(it, "(hidden)"));
        let text: String = text.trim().chars().take(ERROR_CHARS_SHOWN).collect();
        Ok(Err(Refusal { status: head.status, text: output::clean(&text) }))
    }

    /// Returns the connection, the head of the response, and all bytes that have been received.
    fn send(
        &self,
        (method, path, body, bytes): Request<'_>,
        limit: Duration,
    ) -> io::Result<(Box<dyn Read>, Head, Vec<u8>)> {
        let Consul { prefix, authority, parameters, .. } = self;
        let separator = match path.contains('?') {
            _ if parameters.is_empty() => "",
            true => "&",
            false => "?",
        };
        let mut request =
            format!("{method} {prefix}/v1/{path}{separator}{parameters} HTTP/1.1\r\nHost: {authority}\r\n");
        for (start, value) in [("X-Consul-Token: ", &self.token), ("Authorization: Basic ", &self.auth)] {
            request.extend([start, value, "\r\n"].into_iter().filter(|_| !value.is_empty()));
        }
        request.extend((method != "GET").then(|| format!("Content-Length: {bytes}\r\n")));
        request.push_str("Connection: close\r\n\r\n");
        let request = &mut request.as_bytes().chain(body.take(bytes));
        let mut socket = client::connect(&self.address, Instant::now() + CONNECT_TIMEOUT)?;
        socket.set_fixed_deadline(Instant::now() + limit);
        let mut stream = match &self.tls {
            None => sent(socket, request)?,
            Some(tls) => sent(rustls::StreamOwned::new(tls.connection().map_err(io::Error::other)?, socket), request)?,
        };
        let (mut received, mut piece) = (Vec::new(), [0; 4096]);
        while received.len() < BUFFER_BYTES {
            match stream.read(&mut piece)? {
                0 => return Err(io::Error::other("the connection ended before the answer")),
                count => received.extend_from_slice(&piece[..count]),
            }
            if let Some(head) = Head::parse(&received).map_err(io::Error::other)? {
                return Ok((stream, head, received));
            }
        }
        Err(io::Error::other("the head of the answer is too large"))
    }
}

/// Writes a request. A server that refuses a large body may close the connection early, and its answer then says why.
fn sent(mut stream: impl Read + Write + 'static, request: &mut dyn Read) -> io::Result<Box<dyn Read>> {
    let mut buffered = BufWriter::with_capacity(BUFFER_BYTES, &mut stream);
    let written = io::copy(request, &mut buffered).and_then(|_| buffered.flush());
    drop(buffered.into_parts());
    match written {
        Err(error) if !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => Err(error),
        _ => Ok(Box::new(stream)),
    }
}

/// The body of a response, without its framing. A body that ends early is an error.
struct Body<'a> {
    stream: Box<dyn Read>,
    chunks: Option<ChunkedBody>,
    /// The rest of the Content-Length, if there is one.
    unread: Option<u64>,
    decoded: io::Cursor<Vec<u8>>,
    left: &'a Cell<u64>,
}

impl Read for Body<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.decoded.read(into)?;
            if count > 0 || self.unread == Some(0) || self.chunks.as_ref().is_some_and(ChunkedBody::is_done) {
                return Ok(count);
            }
            let mut piece = vec![0; self.unread.unwrap_or(u64::MAX).min(BUFFER_BYTES as u64) as usize];
            let count = match self.stream.read(&mut piece) {
                // Some proxies close the connection without a TLS `close_notify`.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
                other => other?,
            };
            if count == 0 {
                let is_whole = self.unread.is_none() && self.chunks.is_none();
                return if is_whole { Ok(0) } else { Err(io::Error::other("the answer was cut off")) };
            }
            piece.truncate(count);
            self.unread = self.unread.map(|unread| unread - count as u64);
            let too_large = || io::Error::other(format!("the answer has over {} MiB", JSON_BYTES_MAX >> 20));
            self.left.set(self.left.get().checked_sub(count as u64).ok_or_else(too_large)?);
            if let Some(chunks) = &mut self.chunks {
                let framed = std::mem::take(&mut piece);
                let taken = chunks.take(&framed, &mut piece, usize::MAX);
                taken.map_err(|_| io::Error::other("the answer has an invalid chunk"))?;
            }
            self.decoded = io::Cursor::new(piece);
        }
    }
}

/// Visits a list without keeping it.
struct Items<'a> {
    each: &'a mut dyn FnMut(Value) -> Result<(), Failure>,
    left: &'a Cell<u64>,
    failure: &'a mut Option<Failure>,
}

impl<'de> Visitor<'de> for Items<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(item) = list.next_element()? {
            self.left.set(JSON_BYTES_MAX);
            if let Err(failure) = (self.each)(item) {
                *self.failure = Some(failure);
                return Err(A::Error::custom("stopped"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pieces: [&[u8]; 2], unread: Option<u64>, limit: u64) -> io::Result<String> {
        let [first, second] = pieces.map(|piece| io::Cursor::new(piece.to_vec()));
        let (chunks, left) = (unread.is_none().then(ChunkedBody::default), &Cell::new(limit));
        io::read_to_string(Body {
            stream: Box::new(first.chain(second)),
            chunks,
            unread,
            decoded: <_>::default(),
            left,
        })
    }

    #[test]
    fn a_body_is_read_in_every_split_and_fails_if_cut_or_too_large() {
        for (bytes, length) in [(&b"2\r\n[1\r\n3\r\n,2]\r\n0\r\n\r\n"[..], None), (b"[1,2]", Some(5))] {
            for at in 0..bytes.len() {
                assert_eq!(read([&bytes[..at], &bytes[at..]], length, 99).unwrap(), "[1,2]");
                assert!(read([&bytes[..at], b""], length, 99).is_err(), "{at}");
            }
            assert!(read([bytes, b""], length, 4).is_err());
        }
    }
}
