//! A client of Consul's HTTP API, which follows no redirect. Only [`Consul::call`] and [`Consul::upload`] can
//! change anything there.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, Read};
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserializer;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde_json::Value;

use crate::cli::{Failure, output};
use crate::client::http::{self, Response};
use crate::client::{self, TlsSettings};
use crate::console::web::describe_error;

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

/// The content of a success, or a refusal, unless the exchange has failed.
type Answer<T> = Result<Result<T, Refusal>, Failure>;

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
    pub(super) fn try_get(&self, path: &str) -> Answer<Value> {
        self.exchange(("GET", path, &[]))
    }

    /// Returns the answer to a question that is the body of a POST.
    pub(super) fn ask(&self, path: &str, question: &Value) -> Result<Value, Failure> {
        self.exchange(("POST", path, question.to_string().as_bytes()))?.map_err(|refusal| self.refused(path, &refusal))
    }

    fn exchange(&self, ask @ (_, path, _): Ask<'_>) -> Answer<Value> {
        match self.open(ask, self.answer_timeout, JSON_BYTES_MAX)? {
            Ok(body) => serde_json::from_reader(BufReader::new(body)).map(Ok).map_err(|it| self.unreadable(path, it)),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Sends any request once, and returns the body of its answer.
    pub(super) fn call(&self, (method, path, mut body): Ask<'_>) -> Answer<Vec<u8>> {
        let bytes = body.len() as u64;
        self.read_answer((method, path, &mut body, bytes), self.answer_timeout)
    }

    /// Like [`Consul::call`], for the PUT of a snapshot of this many bytes.
    pub(super) fn upload(&self, path: &str, source: &mut dyn Read, bytes: u64) -> Answer<Vec<u8>> {
        self.read_answer(("PUT", path, source, bytes), SNAPSHOT_TIMEOUT)
    }

    /// Lets `read` take a snapshot while it arrives.
    pub(super) fn download<T>(&self, path: &str, read: impl FnOnce(&mut dyn Read) -> Result<T, Failure>) -> Answer<T> {
        // The archive's reader has its own limit.
        match self.open(("GET", path, &[]), SNAPSHOT_TIMEOUT, u64::MAX)? {
            Ok(mut body) => read(&mut body).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    fn read_answer(&self, request: Request<'_>, limit: Duration) -> Answer<Vec<u8>> {
        let path = request.1;
        match self.open_once(request, limit, JSON_BYTES_MAX)? {
            Ok(mut body) => body.body_start(u64::MAX).map(Ok).map_err(|error| self.unreached(path, &error)),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Passes the items of a list to `each` while they arrive. Returns the refusal, if there is one.
    pub(super) fn each(&self, path: &str, each: &mut dyn FnMut(Value) -> Result<(), Failure>) -> Answer<()> {
        let body = match self.open(("GET", path, &[]), LIST_TIMEOUT, JSON_BYTES_MAX)? {
            Ok(body) => body,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let (counted, mut failure) = (&*body.counted(), None);
        let mut json = serde_json::Deserializer::from_reader(BufReader::new(body));
        let read = json.deserialize_seq(Items { each, counted, failure: &mut failure }).and_then(|()| json.end());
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
    fn open(&self, (method, path, body): Ask<'_>, limit: Duration, bytes_max: u64) -> Answer<Response> {
        let (until, mut pause) = (Instant::now() + self.answer_timeout / 2, RETRY_PAUSES.0);
        loop {
            match self.open_once((method, path, &mut { body }, body.len() as u64), limit, bytes_max)? {
                Err(Refusal { status: 429 | 503, .. }) if Instant::now() < until => thread::sleep(pause),
                answer => return Ok(answer),
            }
            pause = RETRY_PAUSES.1.min(pause * 2);
        }
    }

    /// Sends a request, and reads the head of its response. Reading fails beyond `bytes_max`.
    fn open_once(&self, request: Request<'_>, limit: Duration, bytes_max: u64) -> Answer<Response> {
        let path = request.1;
        let sent = self.send(request, limit, bytes_max);
        let mut response = sent.map_err(|error| self.unreached(path, &client::explained(error)))?;
        if self.needs_all && response.field("x-consul-results-filtered-by-acls") == Some(b"true") {
            return Err(self.failure(path, "the token may not see everything: use one that has only global-management"));
        }
        if response.status() == 200 {
            return Ok(Ok(response));
        }
        let bytes = response.body_start(ERROR_BYTES_MAX).map_err(|error| self.unreached(path, &error))?;
        let secrets = [&self.token, &self.auth].into_iter().filter(|secret| !secret.is_empty());
        let text = secrets.fold(String::from_utf8_lossy(&bytes).into_owned(), |text, it| text.replace(it, "(hidden)"));
        let text: String = text.trim().chars().take(ERROR_CHARS_SHOWN).collect();
        Ok(Err(Refusal { status: response.status(), text: output::clean(&text) }))
    }

    fn send(&self, (method, path, body, bytes): Request<'_>, limit: Duration, bytes_max: u64) -> io::Result<Response> {
        let Consul { prefix, authority, parameters, .. } = self;
        let separator = match path.contains('?') {
            _ if parameters.is_empty() => "",
            true => "&",
            false => "?",
        };
        let basic = if self.auth.is_empty() { String::new() } else { format!("Basic {}", self.auth) };
        let length = if method == "GET" { String::new() } else { bytes.to_string() };
        let fields = [("X-Consul-Token", &*self.token), ("Authorization", &*basic), ("Content-Length", &*length)];
        let head =
            http::request_head(method, &format!("{prefix}/v1/{path}{separator}{parameters}"), authority, &fields);
        let mut socket = client::connect(&self.address, Instant::now() + CONNECT_TIMEOUT)?;
        socket.set_fixed_deadline(Instant::now() + limit);
        let tls = self.tls.as_ref().map(TlsSettings::connection).transpose().map_err(io::Error::other)?;
        http::send(socket, tls, head.as_bytes().chain(body.take(bytes)), bytes_max)
    }
}

/// Visits a list without keeping it.
struct Items<'a> {
    each: &'a mut dyn FnMut(Value) -> Result<(), Failure>,
    /// The bytes that have arrived since the last item.
    counted: &'a Cell<u64>,
    failure: &'a mut Option<Failure>,
}

impl<'de> Visitor<'de> for Items<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(item) = list.next_element()? {
            self.counted.set(0);
            if let Err(failure) = (self.each)(item) {
                *self.failure = Some(failure);
                return Err(A::Error::custom("stopped"));
            }
        }
        Ok(())
    }
}
