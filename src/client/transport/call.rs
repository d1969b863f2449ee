//! Performs one net/rpc call on a byte channel, which carries nothing else until the reply has arrived.

use std::io;
use std::io::{Read, Write};
use std::time::Instant;

use crate::client::MAX_REPLY_BYTES;
use crate::client::error::{Class, Error};
use crate::client::transport::socket::Channel;
use crate::client::transport::tls_failure::is_rejection;
use crate::wire::class::client::closes_connection;
use crate::wire::msgpack::{Encoder, Scan, Scanner};
use crate::wire::rpc;

/// Size of the buffer for one read.
pub(crate) const READ_BYTES: usize = 64 * 1024;

/// The result of a call on one connection.
#[derive(Debug)]
pub(crate) struct CallResult {
    /// The reply's body.
    pub(crate) outcome: Result<Vec<u8>, Error>,
    /// The reason to discard the connection, or `None` if it can be reused (R2.36).
    pub(crate) discard: Option<&'static str>,
}

impl CallResult {
    /// Creates the result of a call that left its connection unusable.
    pub(crate) fn broken(error: Error) -> CallResult {
        CallResult { outcome: Err(error), discard: Some("error") }
    }

    /// Creates the result of a call whose reply arrived, followed by `rest` stray bytes.
    pub(crate) fn answered(outcome: Result<Vec<u8>, Error>, rest: usize) -> CallResult {
        let discard = match &outcome {
            _ if rest > 0 => Some("stray"),
            Err(Error::Malformed(_)) => Some("error"),
            Err(Error::Answered { text, .. }) if closes_connection(text) => Some("refused"),
            _ => None,
        };
        CallResult { outcome, discard }
    }
}

/// Encodes a request: the header, then the body.
pub(crate) fn encode_request(seq: u64, method: &str, body: &[u8]) -> Vec<u8> {
    let mut e = Encoder::new();
    rpc::encode_request_head(&mut e, seq, method);
    e.raw(body);
    e.out
}

/// Checks a reply's header and returns its body.
///
/// # Errors
/// Returns the server's error, or [`Error::Malformed`] if `head` is not the header of a reply to request `seq`.
pub(crate) fn read_reply(head: &[u8], body: Vec<u8>, seq: u64) -> Result<Vec<u8>, Error> {
    let head = rpc::decode_reply_head(head).map_err(|e| Error::Malformed(e.to_string()))?;
    if head.seq != seq {
        return Err(Error::Malformed(format!("reply numbered {} to request {seq}", head.seq)));
    }
    if head.error.is_empty() {
        return Ok(body);
    }
    Err(Error::Answered { class: Class::of(&head.class, &head.error), text: head.error })
}

/// Sends `request`, numbered `seq`, and reads its reply.
pub(crate) fn exchange(channel: &mut Channel, request: &[u8], seq: u64, deadline: Instant) -> CallResult {
    channel.set_deadline(deadline);
    let before = channel.bytes_written();
    if let Err(cause) = channel.write_all(request).and_then(|()| channel.flush()) {
        return CallResult::broken(classify(channel, before, &cause));
    }
    let mut reply = Incoming::default();
    let mut value = |channel: &mut Channel| {
        reply.value(channel).map_err(|arrival| arrival.or_else(|cause| classify(channel, before, &cause)))
    };
    let whole = value(channel).and_then(|head| Ok((head, value(channel)?)));
    match whole {
        Err(error) => CallResult::broken(error),
        Ok((head, body)) => CallResult::answered(read_reply(&head, body, seq), reply.bytes.len()),
    }
}

/// Converts an I/O error into a call error. `before` is the number of bytes written to the channel before the request.
pub(crate) fn classify(channel: &Channel, before: u64, cause: &io::Error) -> Error {
    let sent = channel.bytes_written() > before;
    match cause.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => Error::Deadline { sent },
        _ if sent && !is_rejection(cause) => Error::Broken(cause.to_string()),
        _ => Error::NotSent(cause.to_string()),
    }
}

/// An error while reading a value: an I/O error, or invalid bytes.
pub(crate) enum ReadError {
    Io(io::Error),
    Bytes(Error),
}

impl ReadError {
    pub(crate) fn or_else(self, classify: impl FnOnce(io::Error) -> Error) -> Error {
        match self {
            ReadError::Io(cause) => classify(cause),
            ReadError::Bytes(error) => error,
        }
    }
}

/// A buffer of received bytes that have not been taken as a value yet.
#[derive(Default)]
pub(crate) struct Incoming {
    pub(crate) bytes: Vec<u8>,
    scanner: Scanner,
}

impl Incoming {
    /// Removes and returns the next value if it is complete.
    ///
    /// # Errors
    /// Fails if the bytes are not valid msgpack, or if the value is longer than [`MAX_REPLY_BYTES`].
    pub(crate) fn take(&mut self) -> Result<Option<Vec<u8>>, Error> {
        match self.scanner.scan(&self.bytes, MAX_REPLY_BYTES) {
            Ok(Scan::Complete(len)) => {
                self.scanner = Scanner::default();
                let rest = self.bytes.split_off(len);
                Ok(Some(std::mem::replace(&mut self.bytes, rest)))
            }
            Ok(Scan::Partial) => Ok(None),
            Err(error) => Err(Error::Malformed(error.to_string())),
        }
    }

    /// Reads until a complete msgpack value has arrived, and returns it.
    pub(crate) fn value(&mut self, channel: &mut Channel) -> Result<Vec<u8>, ReadError> {
        loop {
            if let Some(value) = self.take().map_err(ReadError::Bytes)? {
                return Ok(value);
            }
            let at = self.bytes.len();
            self.bytes.resize(at + READ_BYTES, 0);
            let read = channel.read(self.bytes.get_mut(at..).unwrap_or_default());
            self.bytes.truncate(at + read.as_ref().map_or(0, |count| *count));
            match read {
                Ok(0) => {
                    let end = io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection");
                    return Err(ReadError::Io(end));
                }
                Ok(_) => {}
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
                Err(cause) => return Err(ReadError::Io(cause)),
            }
        }
    }
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming").field("bytes", &self.bytes.len()).finish_non_exhaustive()
    }
}
