//! The blocking HTTP/1.1 client. A connection carries one request.
//!
//! The caller connects, and so decides on the address, the deadline and TLS. Nothing here follows a redirect or reads the
//! environment, and no error quotes the request or the response.

use std::cell::Cell;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::rc::Rc;

use rustls::{ClientConnection, StreamOwned};

use crate::base::size;
use crate::client::transport::socket::TimedSocket;
use crate::wire::http::ChunkedBody;
use crate::wire::http::response::Head;

/// Maximum size of a response's head, and size of one read or write, in bytes.
pub(crate) const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Returns the head of a request. Fields without a value are left out.
pub(crate) fn request_head(method: &str, target: &str, host: &str, fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let lines: String = fields.flat_map(|(name, value)| [*name, ": ", *value, "\r\n"]).collect();
    format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{lines}Connection: close\r\n\r\n")
}

/// Like [`exchange`], on a socket on which `tls` has yet to make its handshake.
pub(crate) fn send(
    socket: TimedSocket,
    tls: Option<ClientConnection>,
    request: impl Read,
    bytes_max: u64,
) -> io::Result<Response> {
    match tls {
        None => exchange(socket, request, bytes_max),
        Some(tls) => exchange(StreamOwned::new(tls, socket), request, bytes_max),
    }
}

/// Sends a request, and reads the head of its response. Reading fails beyond `bytes_max`, head and framing included.
pub(crate) fn exchange(
    mut stream: impl Read + Write + 'static,
    mut request: impl Read,
    bytes_max: u64,
) -> io::Result<Response> {
    let mut buffered = BufWriter::with_capacity(HEAD_BYTES_MAX, &mut stream);
    let written = io::copy(&mut request, &mut buffered).and_then(|_| buffered.flush());
    drop(buffered.into_parts());
    match written {
        // A server that refuses a certificate or a large body closes the connection early, and has then said why.
        Err(error) if !matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => Err(error),
        _ => Response::receive(Source { stream: Box::new(stream), bytes_max, counted: Rc::default() }),
    }
}

/// The receiving half of a connection.
struct Source {
    stream: Box<dyn Read>,
    bytes_max: u64,
    counted: Rc<Cell<u64>>,
}

impl Source {
    /// Returns the next bytes, or none at the end of the stream.
    fn next_piece(&mut self) -> io::Result<Vec<u8>> {
        let left = self.bytes_max.saturating_sub(self.counted.get());
        let mut piece = vec![0; left.clamp(1, HEAD_BYTES_MAX as u64) as usize];
        let count = loop {
            match self.stream.read(&mut piece) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Some servers close the connection without a TLS `close_notify`.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break 0,
                read => break read?,
            }
        };
        if count as u64 > left {
            return Err(io::Error::other(format!("the answer is longer than {}", size::at_least(self.bytes_max))));
        }
        self.counted.update(|counted| counted + count as u64);
        piece.truncate(count);
        Ok(piece)
    }
}

/// A response. Reading it yields the body while it arrives, and fails with `UnexpectedEof` if that ends early.
pub(crate) struct Response {
    head: Head,
    /// The bytes of the head, and those that have arrived with it.
    received: Vec<u8>,
    source: Source,
    chunks: Option<ChunkedBody>,
    /// The rest of the Content-Length, if there is one.
    unread: Option<u64>,
    decoded: io::Cursor<Vec<u8>>,
}

impl Response {
    fn receive(mut source: Source) -> io::Result<Response> {
        let mut received = Vec::new();
        while received.len() < HEAD_BYTES_MAX {
            let piece = source.next_piece()?;
            if piece.is_empty() {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection ended before the answer"));
            }
            received.extend(piece);
            if let Some(head) = Head::parse(&received).map_err(io::Error::other)? {
                let (start, chunks, unread) = (head.rest_in(&received).to_vec(), head.chunks(), head.body_bytes());
                let mut response = Response { head, received, source, chunks, unread, decoded: io::Cursor::default() };
                return response.decode(start).map(|()| response);
            }
        }
        Err(io::Error::other("the head of the answer is too large"))
    }

    pub(crate) fn status(&self) -> u16 {
        self.head.status
    }

    /// Returns the value of the first header field with this name, unless it is empty.
    pub(crate) fn field(&self, name: &str) -> Option<&[u8]> {
        self.head.field_in(&self.received, name)
    }

    /// Returns the number of bytes that count against the limit. The reader of a long list resets it after each item.
    pub(crate) fn counted(&self) -> Rc<Cell<u64>> {
        Rc::clone(&self.source.counted)
    }

    /// Returns the body, or its first `bytes_max` bytes.
    pub(crate) fn body_start(&mut self, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        self.take(bytes_max).read_to_end(&mut body).map(|_| body)
    }

    fn decode(&mut self, mut piece: Vec<u8>) -> io::Result<()> {
        if let Some(unread) = &mut self.unread {
            piece.truncate(usize::try_from(*unread).unwrap_or(usize::MAX));
            *unread -= piece.len() as u64;
        }
        if let Some(chunks) = &mut self.chunks {
            let framed = std::mem::take(&mut piece);
            let taken = chunks.take(&framed, &mut piece, usize::MAX);
            taken.map_err(|_| io::Error::other("the answer has an invalid chunk"))?;
        }
        self.decoded = io::Cursor::new(piece);
        Ok(())
    }
}

impl Read for Response {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.decoded.read(into)?;
            let is_done = self.unread == Some(0) || self.chunks.as_ref().is_some_and(ChunkedBody::is_done);
            if count > 0 || is_done || into.is_empty() {
                return Ok(count);
            }
            match self.source.next_piece()? {
                piece if !piece.is_empty() => self.decode(piece)?,
                _ if self.unread.is_none() && self.chunks.is_none() => return Ok(0),
                _ => return Err(io::Error::new(ErrorKind::UnexpectedEof, "the answer was cut off")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pieces: [&str; 2], bytes_max: usize) -> Result<String, String> {
        let [first, second] = pieces.map(|piece| io::Cursor::new(piece.to_owned()));
        let source =
            Source { stream: Box::new(first.chain(second)), bytes_max: bytes_max as u64, counted: Rc::default() };
        Response::receive(source).and_then(io::read_to_string).map_err(|error| error.to_string())
    }

    #[test]
    fn a_response_is_read_in_every_split_and_fails_if_cut_or_too_large() {
        for rest in ["Transfer-Encoding: chunked\r\n\r\n2\r\n[1\r\n3\r\n,2]\r\n0\r\n\r\n", "Content-Length: 5\n\n[1,2]"]
        {
            let text = format!("HTTP/1.1 200 OK\r\n{rest}");
            for at in 0..text.len() {
                assert_eq!(read([&text[..at], &text[at..]], text.len()).unwrap(), "[1,2]");
                assert!(read([&text[..at], ""], 99).is_err(), "{at}");
            }
            assert_eq!(read([&text, ""], 30).unwrap_err(), "the answer is longer than 1 KiB");
            assert_eq!(read([&format!("{text}more"), ""], 99).unwrap(), "[1,2]");
        }
        assert_eq!(read(["HTTP/1.0 200\n\nup to", " the end"], 27).unwrap(), "up to the end");
        assert!(read(["HTTP/1.0 200\n\nup to", " the end"], 26).is_err());
        assert!(read(["HTTP/1.0 200\n", &"a".repeat(1 << 17)], usize::MAX).unwrap_err().contains("too large"));
        assert_eq!(read(["SSH-2.0\r\n", ""], 99).unwrap_err(), "the answer is not HTTP");
    }
}
