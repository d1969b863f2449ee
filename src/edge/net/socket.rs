//! One connection's socket: non-blocking reads and writes, and the lingering close that lets the last bytes arrive.
//!
//! Does not interpret the bytes.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use mio::net::TcpStream;
use socket2::SockRef;

use crate::base::progress::extended;
use crate::base::time::Instant;

/// Time after a close for which writing the remaining bytes may make no progress. The rest is then dropped.
pub(super) const LINGER_WRITE_MAX: Duration = Duration::from_secs(20);
/// Time that a closed connection waits for the peer's FIN, so that a reset does not destroy the last bytes written.
pub(super) const LINGER_DRAIN_MAX: Duration = Duration::from_secs(1);
/// Time that a refusal waits for the client's first bytes. Go's HTTP client drops a response that precedes its request.
const LINGER_FIRST_BYTES_MAX: Duration = Duration::from_secs(1);
/// Maximum size of the last bytes that count as a refusal.
const REFUSAL_BYTES_MAX: usize = 4096;
/// Maximum number of bytes read and discarded during a lingering close. A peer that sends more is cut off.
const LINGER_DRAIN_BYTES_MAX: usize = 1024 * 1024;

/// Maximum size of the first read of a client's bytes, which has room for a whole TLS record. A request that must wait for
/// memory holds only this much meanwhile, and the rest stays with the kernel.
const FIRST_READ_BYTES: usize = 20 * 1024;

/// The result of one read.
#[derive(Debug)]
pub(in crate::edge) enum ReadStep {
    /// This many bytes were read.
    Bytes(usize),
    /// The read would block until the next readiness event.
    Blocked,
    /// The peer sends no more.
    Eof,
    /// The socket is broken.
    Failed(io::Error),
}

/// The result of one write.
#[derive(Debug)]
pub(in crate::edge) enum WriteStep {
    /// This many bytes were written.
    Took(usize),
    /// The write would block until the next readiness event.
    Blocked,
    /// The socket is broken.
    Failed(io::Error),
}

/// State of a lingering close.
#[derive(Debug)]
pub(in crate::edge) struct LingeringClose {
    /// The last bytes to send.
    tail: Vec<u8>,
    /// Number of bytes of `tail` written so far.
    written: usize,
    /// Whether the write half has been shut down.
    ended: bool,
    /// Number of bytes that may still be discarded.
    drain_left: usize,
    /// Time at which the socket is closed regardless.
    deadline: Instant,
}

/// A connection's socket, and what is known of its readiness.
#[derive(Debug)]
pub(in crate::edge) struct Socket {
    pub(in crate::edge) stream: TcpStream,
    /// Whether an event reported the socket readable and no read has drained it since.
    pub(in crate::edge) readable: bool,
    /// Whether the socket may accept a write without blocking.
    pub(in crate::edge) writable: bool,
    /// Whether an event reported that the peer closed its half. A short read then does not mean that the socket is
    /// drained.
    pub(super) peer_ended: bool,
    /// Whether the last read has filled its buffer.
    has_backlog: bool,
    /// Whether the server wants input from this connection.
    pub(in crate::edge) reading: bool,
    /// Whether the end of the stream was read.
    pub(super) eof: bool,
    /// Whether the socket was accepted, and nothing has been read from it or written to it.
    pub(in crate::edge) awaits_first_bytes: bool,
    /// Whether the socket is in the read queue.
    pub(in crate::edge) queued: bool,
    /// Whether the socket is in the write queue.
    pub(super) dirty: bool,
    /// Whether the connection leads to another server.
    pub(in crate::edge) is_peer: bool,
    /// Number of the listener that accepted the socket; 0 for one that was dialled.
    pub(in crate::edge) listener: u16,
    /// Ticket of the dial, while the socket is still connecting.
    pub(in crate::edge) dialling: Option<u64>,
    /// State of the lingering close, once the server has closed the connection.
    pub(in crate::edge) lingering: Option<LingeringClose>,
}

impl Socket {
    pub(in crate::edge) fn new(stream: TcpStream) -> Socket {
        Socket {
            stream,
            // The registration reports what is there; writing can be tried at once.
            readable: false,
            writable: true,
            peer_ended: false,
            has_backlog: false,
            reading: true,
            eof: false,
            awaits_first_bytes: false,
            queued: false,
            dirty: false,
            is_peer: false,
            listener: 0,
            dialling: None,
            lingering: None,
        }
    }

    /// Reads once.
    pub(in crate::edge) fn read(&mut self, buffer: &mut [u8]) -> ReadStep {
        let len = if self.has_backlog || self.is_peer { buffer.len() } else { buffer.len().min(FIRST_READ_BYTES) };
        let buffer = &mut buffer[..len];
        self.has_backlog = false;
        loop {
            return match self.stream.read(buffer) {
                Ok(0) => {
                    self.readable = false;
                    self.eof = true;
                    ReadStep::Eof
                }
                Ok(count) => {
                    (self.awaits_first_bytes, self.has_backlog) = (false, count == buffer.len());
                    // A short read emptied the socket, and the next byte brings a new event (epoll(7), question 9);
                    // it saves the read that would only say so.
                    if count < buffer.len() && !self.peer_ended {
                        self.readable = false;
                    }
                    ReadStep::Bytes(count)
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.readable = false;
                    ReadStep::Blocked
                }
                Err(error) => ReadStep::Failed(error),
            };
        }
    }

    /// Writes once.
    pub(in crate::edge) fn write(&mut self, bytes: &[u8]) -> WriteStep {
        self.awaits_first_bytes = false;
        loop {
            return match self.stream.write(bytes) {
                Ok(count) => WriteStep::Took(count),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.writable = false;
                    WriteStep::Blocked
                }
                Err(error) => WriteStep::Failed(error),
            };
        }
    }

    /// Makes the close that follows send an RST instead of a FIN.
    pub(in crate::edge) fn abort_on_close(&self) {
        // Fails only on a socket that is broken already.
        let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
    }

    /// Starts a lingering close: the socket only writes `tail`, then waits for the peer's FIN.
    ///
    /// A client that has sent nothing yet gets a refusal once it does, or after [`LINGER_FIRST_BYTES_MAX`].
    pub(in crate::edge) fn start_lingering(&mut self, now: Instant, tail: Vec<u8>) {
        self.reading = false;
        self.awaits_first_bytes &= (1..=REFUSAL_BYTES_MAX).contains(&tail.len());
        self.lingering = Some(LingeringClose {
            tail,
            written: 0,
            ended: false,
            drain_left: LINGER_DRAIN_BYTES_MAX,
            deadline: now + if self.awaits_first_bytes { LINGER_FIRST_BYTES_MAX } else { LINGER_WRITE_MAX },
        });
    }

    /// Returns the time by which [`Socket::continue_lingering`] must be called during a lingering close.
    pub(in crate::edge) fn linger_deadline(&self) -> Option<Instant> {
        self.lingering.as_ref().map(|lingering| lingering.deadline)
    }

    /// Whether a lingering close still has bytes to write.
    pub(super) fn has_tail(&self) -> bool {
        self.lingering.as_ref().is_some_and(|lingering| !lingering.ended)
    }

    /// Advances a lingering close. Returns `true` when the socket should be closed.
    pub(in crate::edge) fn continue_lingering(&mut self, now: Instant, buffer: &mut [u8]) -> bool {
        let Some(lingering) = self.lingering.as_mut() else { return false };
        if self.awaits_first_bytes {
            if !self.readable && now < lingering.deadline {
                return false;
            }
            self.awaits_first_bytes = false;
            lingering.deadline = now + LINGER_WRITE_MAX;
        }
        let Some(mut lingering) = self.lingering.take() else { return false };
        // The kernel reports a socket as writable only once a third of its buffer is free, so a slow reader's progress
        // may show only in a write.
        self.writable |= now >= lingering.deadline;
        let over = self.write_tail(now, &mut lingering).is_err()
            || self.drain(now, &mut lingering, buffer).is_err()
            || now >= lingering.deadline
            || (lingering.ended && self.eof);
        self.lingering = Some(lingering);
        over
    }

    fn write_tail(&mut self, now: Instant, lingering: &mut LingeringClose) -> io::Result<()> {
        while !lingering.ended {
            let rest = lingering.tail.get(lingering.written..).unwrap_or_default();
            if rest.is_empty() {
                self.stream.shutdown(Shutdown::Write)?;
                lingering.tail = Vec::new();
                lingering.ended = true;
                lingering.deadline = now + LINGER_DRAIN_MAX;
                return Ok(());
            }
            if !self.writable {
                return Ok(());
            }
            match self.write(rest) {
                WriteStep::Took(count) => {
                    lingering.written += count;
                    lingering.deadline = extended(lingering.deadline, now, count, LINGER_WRITE_MAX);
                }
                WriteStep::Blocked => return Ok(()),
                WriteStep::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Discards what the peer still sends. Unread bytes would turn the close into a reset, which could destroy the last
    /// reply at the peer.
    fn drain(&mut self, now: Instant, lingering: &mut LingeringClose, buffer: &mut [u8]) -> io::Result<()> {
        while self.readable && !self.eof {
            match self.read(buffer) {
                ReadStep::Bytes(count) if count < lingering.drain_left => {
                    lingering.drain_left -= count;
                    // Many clients read a refusal only once they have sent their whole request.
                    lingering.deadline = extended(lingering.deadline, now, count, LINGER_DRAIN_MAX);
                }
                ReadStep::Bytes(_) => return Err(ErrorKind::FileTooLarge.into()),
                ReadStep::Blocked | ReadStep::Eof => return Ok(()),
                ReadStep::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Returns the peer's address once a dialled connection is established.
pub(in crate::edge) fn connected_peer(stream: &TcpStream) -> io::Result<Option<SocketAddr>> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        // Dialling a closed local port can connect the socket to itself (RFC 9293, simultaneous open).
        Ok(peer) if stream.local_addr()? == peer => Err(rustix::io::Errno::CONNREFUSED.into()),
        Ok(peer) => Ok(Some(peer)),
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    const TAIL_BYTES: usize = 64 * 1024 * 1024;

    /// Returns a connected socket and its peer.
    fn connected() -> (Socket, std::net::TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        peer.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        (Socket::new(TcpStream::from_std(stream)), peer)
    }

    /// Returns a socket in a lingering close with more bytes than the kernel buffers, and its peer.
    fn lingering() -> (Socket, std::net::TcpStream) {
        let (mut socket, peer) = connected();
        socket.start_lingering(Instant::ZERO, vec![0; TAIL_BYTES]);
        assert!(!socket.continue_lingering(Instant::ZERO, &mut [0; 64]));
        (socket, peer)
    }

    #[test]
    fn a_lingering_close_lasts_while_the_peer_reads_and_ends_when_it_stops() {
        let (mut socket, mut peer) = lingering();
        let mut read = 0;
        for _ in 0..4 {
            let written = socket.lingering.as_ref().unwrap().written;
            peer.read_exact(&mut vec![0; written - read]).unwrap();
            read = written;
            assert!(!socket.continue_lingering(socket.linger_deadline().unwrap(), &mut [0; 64]));
        }
        assert!((0..100).any(|_| socket.continue_lingering(socket.linger_deadline().unwrap(), &mut [0; 64])));
        assert!(socket.has_tail());
    }

    #[test]
    fn a_refusal_waits_for_the_request_or_for_its_deadline() {
        for sends_request in [true, false] {
            let (mut socket, mut peer) = connected();
            socket.awaits_first_bytes = true;
            socket.start_lingering(Instant::ZERO, b"refused".to_vec());
            assert!(!socket.continue_lingering(Instant::ZERO, &mut [0; 64]));
            assert_eq!(socket.lingering.as_ref().unwrap().written, 0);
            let mut now = Instant::ZERO + LINGER_FIRST_BYTES_MAX;
            if sends_request {
                peer.write_all(b"request").unwrap();
                (socket.readable, now) = (true, Instant::ZERO);
            }
            assert!(!socket.continue_lingering(now, &mut [0; 64]));
            assert_eq!(io::read_to_string(peer).unwrap(), "refused");
        }
    }
}
