//! Socket I/O of the event loop: accepting, reading, writing and closing, each bounded per turn.

use std::io;
use std::mem;
use std::net::SocketAddr;

use mio::net::TcpStream;

use crate::base::id::ConnId;
use crate::base::time::{Clock, Instant};
use crate::edge::net::own_address::is_stranger_on_link;
use crate::server::io::{Input, Listener};
use crate::server::machine::Machine;

use super::slice::Slice;
use super::{EventLoop, Timer};
use crate::edge::net::listener::{Accepted, owner_uid};
use crate::edge::net::read_batch::{READ_BUFFER_BYTES, ReadBatch};
use crate::edge::net::read_order::ReadQueue;
use crate::edge::net::socket::{ReadStep, WriteStep};

/// Connections accepted by each listener in a turn.
const ACCEPTS_PER_TURN: usize = 256;
/// The same for each pass of reads at the cap on connections, where a new one displaces another. That one must have been
/// read by then, or its request would get no status.
const ACCEPTS_WHEN_FULL: usize = 4;
/// Bytes written to each connection in a turn.
const WRITE_BYTES_PER_TURN: usize = 1024 * 1024;
/// Bytes that a closed connection may still have to write; the rest is dropped with it.
const TAIL_BYTES_MAX: usize = 192 * 1024 * 1024;
/// Size of the stack buffer into which a closed connection's input is discarded, in bytes.
const DRAIN_BUFFER_BYTES: usize = 8 * 1024;
/// Unsent bytes from which a reply is written at once. Many such replies would otherwise wait for the end of the turn,
/// outgrow the processor's caches, and make the heap grow and shrink in every turn.
const WRITE_AT_ONCE_BYTES: usize = 8 * 1024;

impl<M: Machine> EventLoop<M> {
    pub(in crate::edge) fn accept(&mut self) {
        let awaits_pass = !self.connections.to_read.has_completed_pass() && self.machine.is_full();
        for number in 0..self.acceptors.len() {
            // A datagram displaces no connection.
            let must_wait = awaits_pass && self.acceptors.get(number).is_some_and(|it| it.udp().is_none());
            if !must_wait && self.connections.handshakes.has_space(number) {
                let mut slice = Slice::default();
                let mut when_full = 0;
                self.accept_on(number, |this| {
                    when_full += usize::from(this.machine.is_full());
                    when_full < ACCEPTS_WHEN_FULL && this.has_time(&mut slice)
                });
            }
        }
    }

    fn accept_on(&mut self, number: usize, mut has_time: impl FnMut(&Self) -> bool) {
        for _ in 0..ACCEPTS_PER_TURN {
            // Feeding an accepted connection may have closed the listeners.
            let Some(acceptor) = self.acceptors.get_mut(number) else { break };
            if !acceptor.ready || acceptor.paused_until.is_some() {
                break;
            }
            if acceptor.udp().is_some() {
                return self.receive_datagrams(number);
            }
            match acceptor.accept() {
                Accepted::Connection(stream, peer) => {
                    let listener = acceptor.listener;
                    self.admit(number, listener, stream, peer);
                    if !has_time(self) {
                        break;
                    }
                }
                Accepted::WouldBlock => break,
                Accepted::Refused { error, delay } => {
                    let until = self.clock.now() + delay;
                    log::error!("failed to accept {} conn: error=\"{error}\" delay={delay:?}", acceptor.name());
                    acceptor.paused_until = Some(until);
                    self.timers.set(until, Timer::Accept(number));
                }
            }
        }
    }

    /// Accepts the pending connections before the listeners close, because they may already have sent a call.
    pub(super) fn accept_last(&mut self) {
        self.acceptors.iter_mut().for_each(|acceptor| acceptor.ready = acceptor.udp().is_none());
        (0..self.acceptors.len()).for_each(|number| self.accept_on(number, |_| true));
    }

    fn admit(&mut self, number: usize, listener: Listener, stream: TcpStream, peer: SocketAddr) {
        if listener == Listener::Dns && is_stranger_on_link(|| stream.local_addr(), peer) {
            return;
        }
        let owner = (listener == Listener::Local).then(|| owner_uid(&stream)).flatten();
        // The state machine keeps the number of open connections below the cap.
        self.make_room_for_socket();
        let conn = self.connections.insert(stream);
        if let Some(socket) = self.connections.get_mut(conn) {
            socket.listener = u16::try_from(number).unwrap_or(u16::MAX);
            socket.awaits_first_bytes = true;
        }
        self.feed(Input::Accepted { conn, listener, peer });
        if let Some(uid) = owner {
            self.feed(Input::OwnerConnected { conn, uid });
        }
        // A connection that was rejected at once is gone, and never costs a registration.
        if let Err(error) = self.connections.register(conn, self.poll.registry()) {
            self.fail(conn, &error);
        }
    }

    /// Cuts lingering closes short, those that would end first, until there is room for another socket. Returns whether
    /// there is.
    pub(super) fn make_room_for_socket(&mut self) -> bool {
        while self.connections.len() >= self.caps.sockets {
            let lingering = |timer| if let Timer::Linger(conn) = timer { Some(conn) } else { None };
            let Some(conn) = self.timers.keys().find_map(lingering) else { return false };
            // A refusal that waits for its request is sent now.
            if self.connections.get_mut(conn).is_some_and(|socket| mem::take(&mut socket.awaits_first_bytes)) {
                self.continue_lingering(conn);
            }
            self.forget(conn);
        }
        true
    }

    /// Reads the sockets scheduled for this turn. Returns whether that completes a pass over all waiting sockets,
    /// apart from those within a handshake.
    pub(super) fn read_sockets(&mut self) -> bool {
        let mut batch = mem::take(&mut self.reads);
        self.connections.to_read.begin_turn();
        self.read_queue(ReadQueue::Peers, &mut batch);
        self.read_fresh(&mut batch);
        self.read_queue(ReadQueue::Backlog, &mut batch);
        if !self.connections.handshakes.is_empty() {
            while let Some(conn) = self.connections.next_handshake(self.clock.now()) {
                self.read_socket(conn, READ_BUFFER_BYTES, &mut batch, false);
            }
        }
        self.reads = batch;
        self.connections.to_read.has_completed_pass()
    }

    fn read_queue(&mut self, queue: ReadQueue, batch: &mut ReadBatch) {
        let mut slice = Slice::default();
        while self.connections.to_read.has_due(queue) && self.has_time(&mut slice) {
            self.read_next(queue, batch);
        }
    }

    /// Reads the sockets that have just become readable, in batches. The rest of a batch may wait for the next turn.
    /// Its sockets can return only through this queue, so their bytes stay in order.
    fn read_fresh(&mut self, batch: &mut ReadBatch) {
        let mut slice = Slice::default();
        loop {
            while !batch.is_empty() {
                if !self.has_time(&mut slice) {
                    return;
                }
                let (conn, bytes) = batch.pop();
                self.deliver(conn, bytes);
            }
            if !self.connections.to_read.has_due(ReadQueue::Fresh) {
                return;
            }
            while !batch.is_full() && self.connections.to_read.has_due(ReadQueue::Fresh) {
                let before = self.work_began;
                self.read_next(ReadQueue::Fresh, batch);
                if self.work_began != before && !self.has_time(&mut slice) {
                    return;
                }
            }
        }
    }

    fn read_next(&mut self, queue: ReadQueue, batch: &mut ReadBatch) {
        let Some(conn) = self.connections.next_read(queue) else { return };
        match self.machine.handshake_stage(conn) {
            Some(stage) => self.connections.queue_handshake(conn, stage),
            None => self.read_socket(conn, queue.share_bytes(), batch, queue == ReadQueue::Fresh),
        }
    }

    /// Reads up to `share` bytes and delivers them. With `may_wait`, a read that drains the socket joins the batch,
    /// unless the socket is a peer's, whose next bytes would overtake it in their own queue.
    fn read_socket(&mut self, conn: ConnId, share: usize, batch: &mut ReadBatch, may_wait: bool) {
        let mut left = share;
        loop {
            let Some(socket) = self.connections.get_mut(conn) else { return };
            if socket.lingering.is_some() {
                return self.continue_lingering(conn);
            }
            if !socket.reading || !socket.readable {
                return;
            }
            if left == 0 {
                // The others first.
                return self.connections.queue_rest(conn);
            }
            let buffer = batch.free_space();
            match socket.read(buffer) {
                ReadStep::Bytes(count) if may_wait && !socket.readable && !socket.is_peer => {
                    return batch.add(conn, count);
                }
                ReadStep::Bytes(count) => {
                    left = left.saturating_sub(count);
                    self.deliver(conn, &buffer[..count]);
                }
                ReadStep::Eof => return self.feed(Input::Eof { conn }),
                ReadStep::Blocked => return,
                ReadStep::Failed(error) => return self.fail(conn, &error),
            }
        }
    }

    /// Passes bytes to the state machine, unless their connection has been closed meanwhile.
    fn deliver(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(socket) = self.connections.get_mut(conn).filter(|socket| socket.lingering.is_none()) else { return };
        socket.is_peer = self.machine.is_peer(conn);
        self.feed(Input::Received { conn, bytes });
        if self.machine.to_send(conn).len() >= WRITE_AT_ONCE_BYTES {
            self.write_socket(conn);
        }
    }

    pub(super) fn write_sockets(&mut self) {
        let mut list = self.connections.take_writes();
        let mut slice = Slice::default();
        list.retain(|conn| {
            let is_due = self.has_time(&mut slice) || self.connections.get_mut(*conn).is_some_and(|it| it.is_peer);
            if is_due {
                self.write_socket(*conn);
            }
            !is_due
        });
        self.connections.put_back_writes(list);
        // Some lines belong to no reply.
        self.flush_audit();
    }

    fn write_socket(&mut self, conn: ConnId) {
        let now = self.clock.now();
        self.work_began = now;
        let mut left = WRITE_BYTES_PER_TURN;
        loop {
            self.flush_audit();
            let Some(socket) = self.connections.get_mut(conn) else { return };
            if socket.lingering.is_some() {
                return self.continue_lingering(conn);
            }
            if !socket.writable {
                // The event that says so puts it on the list again.
                return;
            }
            let bytes = self.machine.to_send(conn);
            if bytes.is_empty() {
                return;
            }
            if left == 0 {
                return self.connections.queue_write(conn);
            }
            match socket.write(bytes) {
                WriteStep::Took(count) => {
                    left = left.saturating_sub(count);
                    self.machine.sent(now, conn, count);
                    self.drain_outputs();
                }
                WriteStep::Blocked => return,
                WriteStep::Failed(error) => return self.fail(conn, &error),
            }
        }
    }

    /// Closes a failed socket, then reports the failure to the state machine.
    fn fail(&mut self, conn: ConnId, error: &io::Error) {
        if self.forget(conn) {
            self.feed(Input::Failed { conn, error: error.to_string() });
        }
    }

    /// Closes a socket. Returns `true` if the server had not already closed the connection.
    fn forget(&mut self, conn: ConnId) -> bool {
        let Some(socket) = self.connections.remove(conn) else { return false };
        self.timers.reschedule(socket.linger_deadline(), None, Timer::Linger(conn));
        socket.lingering.is_none()
    }

    /// Closes a socket for which the poll reported an error, even if reading from it is paused.
    pub(super) fn check_broken(&mut self, conn: ConnId) {
        let Some(socket) = self.connections.get_mut(conn) else { return };
        if let Ok(Some(error)) | Err(error) = socket.stream.take_error() {
            self.fail(conn, &error);
        }
    }

    pub(super) fn set_reading(&mut self, conn: ConnId, on: bool) {
        let Some(socket) = self.connections.get_mut(conn) else { return };
        if socket.lingering.is_none() {
            socket.reading = on;
            self.connections.queue_read(conn);
        }
    }

    pub(in crate::edge) fn close(&mut self, conn: ConnId, linger: bool, abort: bool) {
        let now = self.clock.now();
        if abort || !linger {
            if let Some(socket) = self.connections.get_mut(conn)
                && abort
            {
                socket.abort_on_close();
            }
            self.forget(conn);
            return;
        }
        let tail = self.take_tail(now, conn);
        let Some(socket) = self.connections.get_mut(conn) else { return };
        if socket.lingering.is_some() {
            return;
        }
        socket.start_lingering(now, tail);
        self.timers.reschedule(None, socket.linger_deadline(), Timer::Linger(conn));
        if self.has_audit_lines() {
            return self.connections.queue_write(conn);
        }
        self.continue_lingering(conn);
    }

    /// Takes all unsent bytes of a connection from the state machine, which may then forget the connection.
    fn take_tail(&mut self, now: Instant, conn: ConnId) -> Vec<u8> {
        let mut tail = Vec::new();
        loop {
            let bytes = self.machine.to_send(conn);
            if bytes.is_empty() || tail.len() >= TAIL_BYTES_MAX {
                return tail;
            }
            tail.extend_from_slice(bytes);
            let count = bytes.len();
            self.machine.sent(now, conn, count);
        }
    }

    pub(in crate::edge) fn continue_lingering(&mut self, conn: ConnId) {
        self.flush_audit();
        let now = self.clock.now();
        let Some(socket) = self.connections.get_mut(conn) else { return };
        let Some(before) = socket.linger_deadline() else { return };
        let is_over = socket.continue_lingering(now, &mut [0; DRAIN_BUFFER_BYTES]);
        // The last step may move the deadline too. A timer that outlived its socket would make the search for room endless.
        self.timers.reschedule(Some(before), socket.linger_deadline(), Timer::Linger(conn));
        if is_over {
            self.forget(conn);
        }
    }
}
