//! One non-blocking socket, plain or TLS: bytes in, bytes out, as much as the system takes at a time.

use std::io;
use std::io::{Read, Write};
use std::net::SocketAddr;

use mio::net::TcpStream;

use crate::client::TlsSettings;
use crate::wire::first_byte::FirstByte;

/// The result of a non-blocking read or write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transfer {
    /// This many bytes were transferred.
    Bytes(usize),
    /// The operation would block.
    Nothing,
    /// The stream has ended.
    End,
}

/// A socket and the bytes that wait to go out on it.
///
/// The load generator has one call at a time on each stream, which bounds what waits.
pub(crate) struct Pipe {
    pub(crate) socket: TcpStream,
    /// The server's address.
    pub(crate) peer: SocketAddr,
    tls: Option<Box<rustls::ClientConnection>>,
    out: Vec<u8>,
    sent: usize,
}

impl Pipe {
    /// Starts connecting, from `source` if given.
    ///
    /// # Errors
    /// Fails on socket errors and invalid TLS settings.
    pub(crate) fn connect(to: SocketAddr, source: Option<SocketAddr>, tls: Option<&TlsSettings>) -> io::Result<Pipe> {
        let socket = match source {
            None => TcpStream::connect(to)?,
            Some(source) => connect_from(to, source)?,
        };
        let mut pipe = Pipe { socket, peer: to, tls: None, out: Vec::new(), sent: 0 };
        if let Some(tls) = tls {
            let mut session = tls.connection().map_err(io::Error::other)?;
            session.set_buffer_limit(None);
            pipe.out.push(FirstByte::Tls.byte());
            pipe.tls = Some(Box::new(session));
        }
        Ok(pipe)
    }

    /// Returns whether the connection is established.
    ///
    /// # Errors
    /// Returns the cause if the attempt has failed.
    pub(crate) fn is_connected(&mut self) -> io::Result<bool> {
        if let Some(error) = self.socket.take_error()? {
            return Err(error);
        }
        match self.socket.peer_addr() {
            Ok(_) => {
                self.socket.set_nodelay(true)?;
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads the available bytes, up to the buffer's length.
    ///
    /// # Errors
    /// Returns socket and TLS errors.
    pub(crate) fn read(&mut self, into: &mut [u8]) -> io::Result<Transfer> {
        let Some(tls) = self.tls.as_mut() else { return took(|| self.socket.read(into)) };
        loop {
            match tls.reader().read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(Transfer::End),
                Ok(0) => return Ok(Transfer::End),
                Ok(len) => return Ok(Transfer::Bytes(len)),
                Err(error) => return Err(error),
            }
            match took(|| tls.read_tls(&mut self.socket))? {
                Transfer::Bytes(_) => tls.process_new_packets().map_err(io::Error::other)?,
                other => return Ok(other),
            };
        }
    }

    /// Queues bytes for [`Pipe::flush`].
    ///
    /// # Errors
    /// Returns TLS errors.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self.tls.as_mut() {
            None => self.out.extend_from_slice(bytes),
            Some(tls) => tls.writer().write_all(bytes)?,
        }
        Ok(())
    }

    /// Writes queued bytes until the socket would block.
    ///
    /// # Errors
    /// Returns socket errors.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if let Some(tls) = self.tls.as_mut() {
            while tls.wants_write() {
                tls.write_tls(&mut self.out)?;
            }
        }
        while let Some(rest) = self.out.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match took(|| self.socket.write(rest))? {
                Transfer::Bytes(len) => self.sent += len,
                Transfer::Nothing => return Ok(()),
                Transfer::End => return Err(io::ErrorKind::WriteZero.into()),
            }
        }
        self.out.clear();
        self.sent = 0;
        Ok(())
    }

    /// Whether it is TLS, where bytes may wait in the session after the socket has no more.
    pub(crate) fn is_secure(&self) -> bool {
        self.tls.is_some()
    }
}

/// Runs a transfer, retrying if a signal interrupts it, and separates would-block and end of stream from errors.
fn took(mut transfer: impl FnMut() -> io::Result<usize>) -> io::Result<Transfer> {
    loop {
        return match transfer() {
            Ok(0) => Ok(Transfer::End),
            Ok(len) => Ok(Transfer::Bytes(len)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Transfer::Nothing),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => Err(error),
        };
    }
}

/// Connects from a chosen address.
fn connect_from(to: SocketAddr, source: SocketAddr) -> io::Result<TcpStream> {
    let domain = socket2::Domain::for_address(to);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, Some(socket2::Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    socket.bind(&source.into())?;
    match socket.connect(&to.into()) {
        Err(error) if error.raw_os_error() != Some(rustix::io::Errno::INPROGRESS.raw_os_error()) => Err(error),
        _ => Ok(TcpStream::from_std(socket.into())),
    }
}
