//! A blocking byte channel, plain or TLS, whose every system call ends at a deadline.

use std::io;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::RecvFlags;
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};

use crate::client::tls::TlsSettings;
use crate::client::transport::deadline::Deadline;
use crate::client::transport::tls_failure::explained;
use crate::mux::liveness::{ASKED_AFTER, ASKED_AGAIN, GONE_AFTER};
use crate::wire::class::client::CLOSED_PLAIN;
use crate::wire::first_byte::{FirstByte, stranger};

/// Buffer size for one read of a liveness check.
const LOOK_BYTES: usize = 4096;

/// Number of unsolicited bytes after which a liveness check stops reading.
const LOOK_BYTES_MAX: usize = 256 * 1024;

/// Maximum bytes of one write. A blocking write reports its progress only when it returns.
const WRITE_BYTES_MAX: usize = 64 * 1024;

/// The result of a non-blocking read of an idle channel.
#[derive(Debug, Default)]
pub(crate) struct IdleRead {
    /// Whether the socket reached end of file.
    pub(crate) ended: bool,
    /// Whether reading failed.
    pub(crate) failed: bool,
    /// Whether any bytes arrived, including TLS records without application data.
    pub(crate) any: bool,
    /// Whether the peer sent a TLS `close_notify`, or a record that TLS rejects.
    pub(crate) closed: bool,
    /// The application data that arrived.
    pub(crate) data: Vec<u8>,
}

/// A socket with a deadline; reads and writes past it fail with `TimedOut`.
#[derive(Debug)]
pub(crate) struct TimedSocket {
    stream: TcpStream,
    deadline: Deadline,
    /// A time before the deadline at which a read gives up, so that its caller can serve a timer.
    wake_at: Option<Instant>,
    written: u64,
    /// The error text to use if the peer closes the connection before its first byte. `None` once a byte has arrived.
    early_close_text: Option<&'static str>,
}

/// Error text for a server that closes the connection at the start of the TLS handshake.
const NO_TLS: &str = "the server closed the connection when TLS began: it may have no TLS on this port";

impl TimedSocket {
    /// Wraps a connected socket.
    ///
    /// # Errors
    /// Fails if a socket option cannot be set.
    pub(crate) fn new(stream: TcpStream, deadline: Instant) -> io::Result<TimedSocket> {
        stream.set_nodelay(true)?;
        // A blocking query can wait for many minutes, so TCP must detect a server that has vanished.
        let options = SockRef::from(&stream);
        options.set_tcp_keepalive(&TcpKeepalive::new().with_time(ASKED_AFTER).with_interval(ASKED_AGAIN))?;
        options.set_tcp_user_timeout(Some(GONE_AFTER))?;
        Ok(TimedSocket::of(stream, deadline))
    }

    fn of(stream: TcpStream, deadline: Instant) -> TimedSocket {
        let deadline = Deadline::new(Instant::now(), deadline);
        TimedSocket { stream, deadline, wake_at: None, written: 0, early_close_text: None }
    }

    /// Connects to a Unix socket, which is read and written like a TCP socket.
    ///
    /// # Errors
    /// Fails if nothing accepts the connection before the deadline.
    pub(crate) fn unix(path: &str, deadline: Instant) -> io::Result<TimedSocket> {
        let stream = Socket::new(Domain::UNIX, Type::STREAM, None)?.into();
        let socket = TimedSocket::of(stream, deadline);
        // The send timeout also limits the wait for room in the listener's backlog.
        socket.stream.set_write_timeout(Some(socket.left()?))?;
        SockRef::from(&socket.stream).connect(&SockAddr::unix(path)?)?;
        Ok(socket)
    }

    /// Sets a deadline that no transfer postpones, however large it is.
    #[cfg(feature = "server")]
    pub(crate) fn set_fixed_deadline(&mut self, deadline: Instant) {
        self.deadline = Deadline::new(deadline, deadline);
    }

    /// Checks the result of the first read, and turns an immediate close or a foreign protocol into a helpful error.
    fn check_first_read(&mut self, read: io::Result<usize>, into: &[u8]) -> io::Result<usize> {
        let Some(no_word) = self.early_close_text else { return read };
        let ended = match &read {
            Ok(count) => *count == 0 && !into.is_empty(),
            Err(cause) => cause.kind() == io::ErrorKind::ConnectionReset,
        };
        if ended {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, no_word));
        }
        let count = read?;
        self.early_close_text = None;
        match stranger(into.get(..count).unwrap_or_default()) {
            Some(what) => Err(io::Error::new(io::ErrorKind::InvalidData, what)),
            None => Ok(count),
        }
    }

    /// Returns the time until the deadline, or a `TimedOut` error if it has passed.
    fn left(&self) -> io::Result<Duration> {
        let until = self.wake_at.map_or(self.deadline.at(), |at| at.min(self.deadline.at()));
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

impl Read for TimedSocket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(self.left()?))?;
        let read = self.stream.read(into).inspect(|count| self.deadline.advance(Instant::now(), *count));
        self.check_first_read(read, into)
    }
}

impl Write for TimedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(self.left()?))?;
        let len = self.stream.write(bytes.get(..WRITE_BYTES_MAX).unwrap_or(bytes))?;
        self.deadline.advance(Instant::now(), len);
        self.written += len as u64;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// A connection that calls travel on.
#[derive(Debug)]
pub(crate) enum Channel {
    /// A plaintext connection.
    Plain(TimedSocket),
    /// A TLS connection.
    Secure(Box<rustls::StreamOwned<rustls::ClientConnection, TimedSocket>>),
}

impl Channel {
    /// Creates a plaintext channel.
    pub(crate) fn plain(socket: TimedSocket) -> Channel {
        Channel::Plain(TimedSocket { early_close_text: Some(CLOSED_PLAIN), ..socket })
    }

    /// Sends the protocol byte for TLS and performs the handshake.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the handshake fails, for example because the server is not trusted.
    pub(crate) fn secure(mut socket: TimedSocket, tls: &TlsSettings, deadline: Instant) -> io::Result<Channel> {
        (socket.deadline, socket.early_close_text) = (Deadline::new(Instant::now(), deadline), Some(NO_TLS));
        socket.write_all(&[FirstByte::Tls.byte()])?;
        Channel::handshake(socket, tls)
    }

    /// Performs the TLS handshake without a protocol byte, as an HTTP port expects it.
    ///
    /// # Errors
    /// As [`Channel::secure`].
    pub(crate) fn handshake(mut socket: TimedSocket, tls: &TlsSettings) -> io::Result<Channel> {
        let mut session = tls.connection().map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(explained)?;
        }
        Ok(Channel::Secure(Box::new(rustls::StreamOwned::new(session, socket))))
    }

    /// Sends the byte that selects the protocol.
    ///
    /// # Errors
    /// Returns the socket's error.
    pub(crate) fn send_first_byte(&mut self, byte: FirstByte) -> io::Result<()> {
        self.write_all(&[byte.byte()])?;
        self.flush()
    }

    /// Sets the deadline for all later reads and writes. A large transfer postpones it while it makes progress.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.socket_mut().deadline = Deadline::new(Instant::now(), deadline);
    }

    /// Returns the current deadline.
    pub(crate) fn deadline(&self) -> Instant {
        self.socket().deadline.at()
    }

    /// Reads once, and times out at `wake_at` if that is before the deadline.
    ///
    /// # Errors
    /// Returns the socket's error.
    pub(crate) fn read_until(&mut self, into: &mut [u8], wake_at: Option<Instant>) -> io::Result<usize> {
        self.socket_mut().wake_at = wake_at;
        let read = self.read(into);
        self.socket_mut().wake_at = None;
        read
    }

    /// Returns the number of bytes written to the socket since it was connected.
    pub(crate) fn bytes_written(&self) -> u64 {
        self.socket().written
    }

    /// Returns whether the channel uses TLS, in which case [`Channel::bytes_written`] counts encrypted bytes.
    pub(crate) fn is_secure(&self) -> bool {
        matches!(self, Channel::Secure(_))
    }

    /// Reads the bytes that arrived since the last call, without blocking and without changing the descriptor's flags
    /// (R3.1 to R3.4). TLS processes its records first, so session tickets and key updates do not count as data.
    pub(crate) fn read_idle(&mut self) -> IdleRead {
        let mut seen = IdleRead::default();
        let mut bytes = [0; LOOK_BYTES];
        if let Channel::Secure(stream) = self {
            drain(&mut stream.conn, &mut seen);
        }
        loop {
            let read = match rustix::net::recv(&self.socket().stream, &mut bytes[..], RecvFlags::DONTWAIT) {
                Ok((0, _)) => {
                    seen.ended = true;
                    return seen;
                }
                Ok((count, _)) => bytes.get(..count).unwrap_or_default(),
                Err(Errno::AGAIN) => return seen,
                Err(Errno::INTR) => continue,
                Err(_) => {
                    seen.failed = true;
                    return seen;
                }
            };
            seen.any = true;
            match self {
                Channel::Plain(_) => seen.data.extend_from_slice(read),
                Channel::Secure(stream) => take_in(&mut stream.conn, read, &mut seen),
            }
            let enough = read.len() < LOOK_BYTES || seen.closed || seen.data.len() > LOOK_BYTES_MAX;
            if enough {
                return seen;
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn descriptor(&self) -> &TcpStream {
        &self.socket().stream
    }

    fn socket(&self) -> &TimedSocket {
        match self {
            Channel::Plain(socket) => socket,
            Channel::Secure(stream) => &stream.sock,
        }
    }

    fn socket_mut(&mut self) -> &mut TimedSocket {
        match self {
            Channel::Plain(socket) => socket,
            Channel::Secure(stream) => &mut stream.sock,
        }
    }
}

impl Read for Channel {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Channel::Plain(socket) => socket.read(into),
            Channel::Secure(stream) => stream.read(into).or_else(|cause| match stream.conn.reader().read(into) {
                // Return the plaintext that arrived intact before the invalid record.
                Ok(count) if count > 0 && cause.kind() == io::ErrorKind::InvalidData => Ok(count),
                _ => Err(explained(cause)),
            }),
        }
    }
}

impl Write for Channel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Channel::Plain(socket) => socket.write(bytes),
            Channel::Secure(stream) => stream.write(bytes).map_err(explained),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Channel::Plain(socket) => socket.flush(),
            Channel::Secure(stream) => stream.flush().map_err(explained),
        }
    }
}

/// Feeds bytes that arrived between two calls to TLS, and records the result in `seen`.
fn take_in(session: &mut rustls::ClientConnection, mut bytes: &[u8], seen: &mut IdleRead) {
    while !bytes.is_empty() && !seen.closed {
        match session.read_tls(&mut bytes).map(|_| session.process_new_packets()) {
            Ok(Ok(state)) => {
                seen.closed = state.peer_has_closed();
                drain(session, seen);
            }
            Ok(Err(_)) | Err(_) => seen.closed = true,
        }
    }
}

/// Moves the plaintext that TLS has decrypted into `seen`.
fn drain(session: &mut rustls::ClientConnection, seen: &mut IdleRead) {
    let mut bytes = [0; LOOK_BYTES];
    while let Ok(count) = session.reader().read(&mut bytes) {
        if count == 0 {
            return;
        }
        seen.data.extend_from_slice(bytes.get(..count).unwrap_or_default());
    }
}
