//! The sockets on which the DNS port asks recursors, one for each query. The server state machine limits their number
//! and their time.
//!
//! A socket is connected without being bound. The kernel therefore draws its port at random, and passes it only what
//! comes from the recursor.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

use crate::server::io::{Input, RecursorFault};
use crate::server::machine::Machine;

use super::EventLoop;

/// The bit that the poll tokens of these sockets have, and no others.
pub(super) const TOKEN_BIT: usize = 1 << (usize::BITS - 1);
/// Size of the buffer for reading, which holds the largest datagram.
const READ_BYTES: usize = 1 << 16;
/// Reads of each socket in a turn.
const READS_PER_TURN: usize = 16;
const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE);

struct QuerySocket {
    ticket: u64,
    socket: Socket,
    is_tcp: bool,
    unsent: Vec<u8>,
}

/// The sockets of the queries in flight, by their poll tokens.
#[derive(Default)]
pub(super) struct RecursorSockets(BTreeMap<Token, QuerySocket>);

fn token_of(ticket: u64) -> Token {
    Token(TOKEN_BIT | ticket as usize)
}

fn fault(error: &io::Error) -> RecursorFault {
    match Errno::from_io_error(error) {
        Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM | Errno::AGAIN) => RecursorFault::NoSocket,
        _ => RecursorFault::Unreachable(error.to_string()),
    }
}

impl RecursorSockets {
    /// Opens the socket of a query, unless it has one or `most` are open. The query is sent once the poll reports the
    /// socket as writable.
    pub(super) fn ask(
        &mut self,
        registry: &Registry,
        most: usize,
        ticket: u64,
        (to, is_tcp): (SocketAddr, bool),
        unsent: Vec<u8>,
    ) -> Result<(), RecursorFault> {
        let (token, no_socket) = (token_of(ticket), |_| RecursorFault::NoSocket);
        if let Some(query) = self.0.get_mut(&token) {
            query.unsent = unsent;
            return registry.reregister(&mut SourceFd(&query.socket.as_raw_fd()), token, INTEREST).map_err(no_socket);
        }
        if self.0.len() >= most {
            return Err(RecursorFault::NoSocket);
        }
        let kind = if is_tcp { Type::STREAM } else { Type::DGRAM };
        let socket = Socket::new(Domain::for_address(to), kind.nonblocking(), None).map_err(|error| fault(&error))?;
        match socket.connect(&to.into()) {
            Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => return Err(fault(&error)),
            _ => {}
        }
        registry.register(&mut SourceFd(&socket.as_raw_fd()), token, INTEREST).map_err(no_socket)?;
        self.0.insert(token, QuerySocket { ticket, socket, is_tcp, unsent });
        Ok(())
    }

    pub(super) fn close(&mut self, ticket: u64) {
        self.0.remove(&token_of(ticket));
    }
}

impl QuerySocket {
    /// Sends what is left of the query, then reads once.
    fn exchange(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.unsent.is_empty() {
            let count = self.socket.send(&self.unsent)?;
            self.unsent.drain(..count);
        }
        match self.socket.read(buffer)? {
            0 if self.is_tcp => Err(io::Error::other("it has closed the connection")),
            count => Ok(count),
        }
    }
}

impl<M: Machine> EventLoop<M> {
    /// Serves a socket that had an event, until it would block, is closed, or has had its share of the turn.
    pub(super) fn serve_recursor(&mut self, token: Token) {
        let mut buffer = [0; READ_BYTES];
        for _ in 0..READS_PER_TURN {
            let Some(query) = self.recursors.0.get_mut(&token) else { return };
            let result = match query.exchange(&mut buffer) {
                Ok(count) => Ok(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => Err(fault(&error)),
            };
            let ticket = query.ticket;
            self.feed(Input::FromRecursor { ticket, result });
        }
        // This makes the next poll report what is left. If it fails, the query times out.
        if let Some(query) = self.recursors.0.get(&token) {
            let _ = self.poll.registry().reregister(&mut SourceFd(&query.socket.as_raw_fd()), token, INTEREST);
        }
    }
}
