//! An HTTP client that reads answers by hand: whole, chunked, in pieces as they come.
//!
//! A method whose name starts with `try_` returns a failure of the connection. The others panic.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::default_deadline;
use super::peer::{Peer, Read1};

/// One connection.
pub struct HttpClient {
    pub peer: Peer,
    /// Deadline of all reads. Without it, each read has the default time limit.
    pub deadline: Option<Instant>,
    held: Vec<u8>,
    ended: bool,
    /// Of a chunked body: what was read of it and not looked at.
    pieces: Vec<u8>,
}

/// The reason why a request got no response. A text holds the I/O error or the incomplete input.
#[derive(Debug)]
pub enum RequestError {
    /// No connection was made, so the request had no effect.
    NotSent(io::Error),
    /// The connection ended before the response was complete. The request may have taken effect.
    NoResponse(String),
    /// The deadline passed.
    TimedOut(String),
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// Names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(held, _)| held == name).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    /// Returns the body, or null if it is not JSON.
    pub fn json_or_null(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Returns `X-Nomad-Index`, or 0 if it is missing.
    pub fn index(&self) -> u64 {
        self.header("x-nomad-index").map_or(0, |text| text.parse().unwrap())
    }

    pub fn known_leader(&self) -> Option<bool> {
        self.header("x-nomad-knownleader").map(|text| text == "true")
    }

    pub fn last_contact_ms(&self) -> Option<u64> {
        self.header("x-nomad-lastcontact")?.parse().ok()
    }

    /// The body, unpacked when it is packed.
    pub fn decompressed(&self) -> Vec<u8> {
        if self.header("content-encoding") != Some("gzip") {
            return self.body.clone();
        }
        let mut body = Vec::new();
        flate2::read::GzDecoder::new(self.body.as_slice()).read_to_end(&mut body).unwrap();
        body
    }
}

/// The bytes of a request with a body of known length.
pub fn request(method: &str, target: &str, headers: &[&str], body: &[u8]) -> Vec<u8> {
    let mut text = format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n");
    for header in headers {
        text.push_str(header);
        text.push_str("\r\n");
    }
    if !body.is_empty() {
        text.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    [text.as_bytes(), b"\r\n", body].concat()
}

/// Makes one request on a new connection, and waits until the server has closed it and so no longer counts it.
pub fn try_once(
    to: SocketAddr,
    method: &str,
    target: &str,
    headers: &[&str],
    body: &[u8],
    timeout: Duration,
) -> Result<Response, RequestError> {
    let mut client = HttpClient::try_dial(to, timeout)?;
    client.deadline = Some(Instant::now() + timeout);
    let response = client.try_request(method, target, &[&["Connection: close"], headers].concat(), body)?;
    assert_eq!(client.try_rest()?, b"", "bytes follow the response");
    Ok(response)
}

impl HttpClient {
    pub fn dial(address: SocketAddr) -> HttpClient {
        HttpClient::over(Peer::dial(address))
    }

    pub fn try_dial(address: SocketAddr, timeout: Duration) -> Result<HttpClient, RequestError> {
        TcpStream::connect_timeout(&address, timeout)
            .map(Peer::over)
            .map(HttpClient::over)
            .map_err(RequestError::NotSent)
    }

    pub fn over(peer: Peer) -> HttpClient {
        HttpClient { peer, deadline: None, held: Vec::new(), ended: false, pieces: Vec::new() }
    }

    /// A GET and its answer.
    #[track_caller]
    pub fn get(&mut self, target: &str) -> Response {
        self.request("GET", target, &[], b"")
    }

    /// A request and its answer.
    #[track_caller]
    pub fn request(&mut self, method: &str, target: &str, headers: &[&str], body: &[u8]) -> Response {
        self.try_request(method, target, headers, body).unwrap()
    }

    pub fn try_request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Result<Response, RequestError> {
        self.peer
            .try_write(&request(method, target, headers, body))
            .map_err(|error| RequestError::NoResponse(error.to_string()))?;
        self.try_response_to(method)
    }

    #[track_caller]
    pub fn response(&mut self) -> Response {
        self.response_to("GET")
    }

    /// The next answer, whole.
    #[track_caller]
    pub fn response_to(&mut self, method: &str) -> Response {
        self.try_response_to(method).unwrap()
    }

    fn try_response_to(&mut self, method: &str) -> Result<Response, RequestError> {
        let mut response = self.try_head()?;
        if method == "HEAD" || matches!(response.status, 100 | 204 | 304) {
            return Ok(response);
        }
        if response.header("transfer-encoding") == Some("chunked") {
            while let Some(chunk) = self.try_chunk()? {
                response.body.extend(chunk);
            }
        } else if let Some(length) = response.header("content-length") {
            response.body = self.take(length.parse().unwrap())?;
        } else {
            response.body = self.try_rest()?;
        }
        Ok(response)
    }

    /// The head of the next answer.
    #[track_caller]
    pub fn head(&mut self) -> Response {
        self.try_head().unwrap()
    }

    fn try_head(&mut self) -> Result<Response, RequestError> {
        let head = self.take_until(b"\r\n\r\n")?;
        let mut lines = head.split("\r\n");
        let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        let headers = lines.map(|line| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.to_ascii_lowercase(), value.to_owned())
        });
        Ok(Response { status, headers: headers.collect(), body: Vec::new() })
    }

    /// The next chunk of the answer; `None` for the last one.
    #[track_caller]
    pub fn chunk(&mut self) -> Option<Vec<u8>> {
        self.try_chunk().unwrap()
    }

    fn try_chunk(&mut self) -> Result<Option<Vec<u8>>, RequestError> {
        let size = usize::from_str_radix(&self.take_until(b"\r\n")?, 16).unwrap();
        let chunk = self.take(size)?;
        assert_eq!(self.take(2)?, b"\r\n");
        Ok((size > 0).then_some(chunk))
    }

    /// The next line of a chunked answer; `None` at its end.
    #[track_caller]
    pub fn line(&mut self) -> Option<String> {
        loop {
            if let Some(at) = self.pieces.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pieces.drain(..=at).collect();
                return Some(String::from_utf8(line).unwrap().trim_end().to_owned());
            }
            let chunk = self.chunk()?;
            self.pieces.extend(chunk);
        }
    }

    /// The next line that is more than a sign of life.
    #[track_caller]
    pub fn document(&mut self) -> Option<Value> {
        loop {
            let line = self.line()?;
            if line != "{}" {
                return Some(serde_json::from_str(&line).unwrap());
            }
        }
    }

    /// Reads until the daemon closes, or fails to in time; gives what came.
    #[track_caller]
    pub fn rest(&mut self) -> Vec<u8> {
        self.try_rest().unwrap()
    }

    fn try_rest(&mut self) -> Result<Vec<u8>, RequestError> {
        while !self.ended {
            self.read_more()?;
        }
        Ok(std::mem::take(&mut self.held))
    }

    /// Consumes the input through `delimiter`, and returns the text before it.
    fn take_until(&mut self, delimiter: &[u8]) -> Result<String, RequestError> {
        loop {
            if let Some(at) = self.held.windows(delimiter.len()).position(|window| window == delimiter) {
                let text = String::from_utf8(self.take(at)?).unwrap();
                self.take(delimiter.len())?;
                return Ok(text);
            }
            self.read_more()?;
        }
    }

    fn take(&mut self, count: usize) -> Result<Vec<u8>, RequestError> {
        while self.held.len() < count {
            self.read_more()?;
        }
        let rest = self.held.split_off(count);
        Ok(std::mem::replace(&mut self.held, rest))
    }

    /// Reads once. Fails if an earlier read has found the end of the connection.
    fn read_more(&mut self) -> Result<(), RequestError> {
        let input = || String::from_utf8_lossy(&self.held).into_owned();
        if self.ended {
            return Err(RequestError::NoResponse(input()));
        }
        let deadline = self.deadline.unwrap_or_else(default_deadline);
        if Instant::now() >= deadline {
            return Err(RequestError::TimedOut(input()));
        }
        match self.peer.read(deadline) {
            Read1::Bytes(bytes) => self.held.extend(bytes),
            Read1::End(_) => self.ended = true,
            Read1::Nothing => return Err(RequestError::TimedOut(input())),
        }
        Ok(())
    }
}
