//! The table of open sockets, indexed by connection ID, and the queues of sockets to read and write in a turn.
//!
//! **Invariant:** an event, queue entry or timer that refers to a closed connection finds nothing, even if its slot has
//! been reused: IDs carry a generation.

use std::mem;

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use crate::base::id::ConnId;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::server::machine::HandshakeStage;

use super::handshakes::Handshakes;
use super::read_order::{ReadOrder, ReadQueue};
use super::socket::Socket;

/// Tokens below this are not connections.
pub(in crate::edge) const FIRST_TOKEN: usize = 128;

/// All open connections.
#[derive(Default)]
pub(in crate::edge) struct Connections {
    sockets: Slab<Socket>,
    /// ID of the connection in each slot. An event's token identifies only the slot.
    ids: Vec<ConnId>,
    /// Connections that may be readable and that the server wants to read.
    pub(in crate::edge) to_read: ReadOrder,
    /// Connections that were due to be read, but are within a TLS handshake.
    pub(in crate::edge) handshakes: Handshakes,
    /// Connections that may have bytes to write.
    to_write: Vec<ConnId>,
    /// Outgoing connections, still being established, that had an event.
    dialling: Vec<ConnId>,
}

fn slot_of(conn: ConnId) -> usize {
    // The low half of a slab's key; it fits a usize wherever mio runs.
    (conn.0 & 0xffff_ffff) as usize
}

impl Connections {
    /// Adds a socket. It produces no events before [`Connections::register`].
    pub(in crate::edge) fn insert(&mut self, stream: TcpStream) -> ConnId {
        let conn = ConnId(self.sockets.insert(Socket::new(stream)));
        let slot = slot_of(conn);
        if self.ids.len() <= slot {
            self.ids.resize(slot + 1, conn);
        }
        if let Some(id) = self.ids.get_mut(slot) {
            *id = conn;
        }
        conn
    }

    /// Adds a socket that is still connecting for the dial `ticket`.
    pub(in crate::edge) fn insert_dialling(&mut self, stream: TcpStream, ticket: u64) -> ConnId {
        let conn = self.insert(stream);
        if let Some(socket) = self.sockets.get_mut(conn.0) {
            socket.dialling = Some(ticket);
        }
        conn
    }

    /// Returns the connecting sockets that had an event since the last call.
    pub(in crate::edge) fn take_dialling(&mut self) -> Vec<ConnId> {
        mem::take(&mut self.dialling)
    }

    /// Registers a socket with the poll, once for its lifetime.
    pub(in crate::edge) fn register(&mut self, conn: ConnId, registry: &Registry) -> std::io::Result<()> {
        let Some(socket) = self.sockets.get_mut(conn.0) else { return Ok(()) };
        let token = Token(FIRST_TOKEN + slot_of(conn));
        registry.register(&mut socket.stream, token, Interest::READABLE | Interest::WRITABLE)
    }

    pub(in crate::edge) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Socket> {
        self.sockets.get_mut(conn.0)
    }

    /// Removes a socket. Dropping it closes it.
    pub(in crate::edge) fn remove(&mut self, conn: ConnId) -> Option<Socket> {
        self.sockets.remove(conn.0)
    }

    /// Records the readiness that an event reports. Returns the connection if the event reports an error.
    pub(in crate::edge) fn note(&mut self, event: &Event) -> Option<ConnId> {
        let slot = event.token().0.checked_sub(FIRST_TOKEN)?;
        let conn = *self.ids.get(slot)?;
        let socket = self.sockets.get_mut(conn.0)?;
        socket.readable |= event.is_readable() || event.is_read_closed();
        socket.peer_ended |= event.is_read_closed();
        if socket.dialling.is_some() {
            // The dial may have succeeded or failed; nothing is read or written before that is known.
            self.dialling.push(conn);
            return None;
        }
        if event.is_writable() && !socket.writable {
            socket.writable = true;
            self.queue_write(conn);
        }
        self.queue_read(conn);
        event.is_error().then_some(conn)
    }

    /// Queues a connection for reading if it is readable and its input is wanted.
    pub(in crate::edge) fn queue_read(&mut self, conn: ConnId) {
        let Some(socket) = self.sockets.get_mut(conn.0) else { return };
        let wanted = socket.reading || socket.lingering.is_some();
        if socket.dialling.is_none() && socket.readable && wanted && !socket.eof && !socket.queued {
            socket.queued = true;
            self.to_read.push(if socket.is_peer { ReadQueue::Peers } else { ReadQueue::Fresh }, conn);
        }
    }

    /// Requeues a connection that has more to read than its budget allowed.
    pub(in crate::edge) fn queue_rest(&mut self, conn: ConnId) {
        let Some(socket) = self.sockets.get_mut(conn.0) else { return };
        if !mem::replace(&mut socket.queued, true) {
            self.to_read.push(if socket.is_peer { ReadQueue::Peers } else { ReadQueue::Backlog }, conn);
        }
    }

    /// Postpones the read of a connection that is within a TLS handshake.
    pub(in crate::edge) fn queue_handshake(&mut self, conn: ConnId, stage: HandshakeStage) {
        if let Some(socket) = self.sockets.get_mut(conn.0) {
            socket.queued = true;
            self.handshakes.push(conn, socket.listener.into(), stage);
        }
    }

    /// Returns the next connection whose handshake is read in this turn.
    pub(in crate::edge) fn next_handshake(&mut self, now: Instant) -> Option<ConnId> {
        let conn = self.handshakes.pop(now)?;
        if let Some(socket) = self.sockets.get_mut(conn.0) {
            socket.queued = false;
        }
        Some(conn)
    }

    /// Queues a connection for writing.
    pub(in crate::edge) fn queue_write(&mut self, conn: ConnId) {
        let Some(socket) = self.sockets.get_mut(conn.0) else { return };
        if !socket.dirty {
            socket.dirty = true;
            self.to_write.push(conn);
        }
    }

    /// Returns the number of open sockets.
    pub(in crate::edge) fn len(&self) -> usize {
        self.sockets.len()
    }

    /// Whether any connection is queued for reading.
    pub(in crate::edge) fn has_reads(&self) -> bool {
        !self.to_read.is_empty() || !self.handshakes.is_empty()
    }

    /// Whether any connection is queued for writing.
    pub(in crate::edge) fn has_writes(&self) -> bool {
        !self.to_write.is_empty()
    }

    /// Returns the next connection of a queue to read in this turn.
    pub(in crate::edge) fn next_read(&mut self, queue: ReadQueue) -> Option<ConnId> {
        let conn = self.to_read.pop(queue)?;
        if let Some(socket) = self.sockets.get_mut(conn.0) {
            socket.queued = false;
        }
        Some(conn)
    }

    /// Takes all connections queued for writing.
    pub(in crate::edge) fn take_writes(&mut self) -> Vec<ConnId> {
        let list = mem::take(&mut self.to_write);
        for conn in &list {
            if let Some(socket) = self.sockets.get_mut(conn.0) {
                socket.dirty = false;
            }
        }
        list
    }

    /// Queues the connections for which a turn had no time, before those that it has served.
    pub(in crate::edge) fn put_back_writes(&mut self, mut skipped: Vec<ConnId>) {
        skipped.retain(|conn| self.sockets.get_mut(conn.0).is_some_and(|it| !mem::replace(&mut it.dirty, true)));
        skipped.append(&mut self.to_write);
        self.to_write = skipped;
    }

    /// Returns the number of closed connections that still have bytes to write.
    pub(in crate::edge) fn tails(&self) -> usize {
        self.sockets.iter().filter(|(_, socket)| socket.has_tail()).count()
    }

    /// Closes all but those that still have bytes to write.
    pub(in crate::edge) fn keep_tails(&mut self) {
        for key in self.sockets.keys() {
            if self.sockets.get(key).is_some_and(|socket| !socket.has_tail()) {
                self.sockets.remove(key);
            }
        }
    }
}
