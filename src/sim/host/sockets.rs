//! The sockets of a simulated process: the in-memory counterpart of `edge::event_loop::traffic`.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::server::io::{Input, Listener};

use super::process::Process;
use crate::sim::context::{Event, NetEvent, ProcessEvent, SimContext};
use crate::sim::mutants::cluster::{garble_lock_waiters, zero_last_contact};
use crate::sim::mutants::fault::Mutant;
use crate::sim::mutants::relay::withholds;
use crate::sim::network::{LinkId, Party, ReadResult, Side, WriteResult};

/// Time limit for a lingering close to send its remaining bytes.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// One socket.
pub(in crate::sim) struct Socket {
    pub(in crate::sim) link: LinkId,
    /// The process's end of the link.
    pub(in crate::sim) side: Side,
    /// The bytes left to send in a lingering close.
    pub(super) lingering: Option<VecDeque<u8>>,
    /// Number of bytes whose write a mutant has concealed from the server.
    pub(in crate::sim) unreported: usize,
}

impl Socket {
    pub(in crate::sim) fn new(link: LinkId, side: Side) -> Socket {
        Socket { link, side, lingering: None, unreported: 0 }
    }
}

impl Process {
    /// Returns whether the process still listens on its ports.
    pub(in crate::sim) fn is_accepting(&self) -> bool {
        self.accepting
    }

    /// Accepts an incoming connection, or resets it if the server has stopped accepting.
    pub fn accept(&mut self, cx: &mut SimContext, link: LinkId) {
        let Some(from) = cx.network.link(link).map(|link| link.from) else { return };
        if !self.accepting {
            cx.abort(link, Side::Server);
            return;
        }
        let ip = match from {
            // Without ACLs, only a local caller may change the catalog.
            Party::Client(client) if cx.options.has_catalog => [127, 0, 1, (client % 250) as u8],
            Party::Client(client) => [10, 0, 1, (client % 250) as u8],
            Party::Host(host) => {
                let wait = cx.latency_of(link);
                cx.after(wait, Event::Net(NetEvent::Connected(link)));
                // The clients' relay is no agent, so it too must be local to change the catalog.
                let is_local = cx.options.has_catalog && cx.options.relays > 0 && host + 1 == cx.hosts.len();
                [if is_local { 127 } else { 10 }, 0, 0, (cx.address_number(host) + 1) as u8]
            }
        };
        cx.accepted(link);
        let conn = ConnId(self.ids.insert(()));
        self.sockets.insert(conn, Socket::new(link, Side::Server));
        self.by_link.insert((link, Side::Server), conn);
        let peer = (ip, 40_000 + (link % 20_000) as u16).into();
        self.feed(cx, Input::Accepted { conn, listener: Listener::Rpc, peer });
    }

    /// Reads from the process's end of a link and passes the result to the server.
    pub fn read(&mut self, cx: &mut SimContext, link: LinkId, side: Side) {
        let Some(conn) = self.by_link.get(&(link, side)).copied() else { return };
        let got = cx.read(link, side);
        if self.sockets.get(&conn).is_none_or(|socket| socket.lingering.is_some()) {
            return;
        }
        match got {
            ReadResult::Nothing => {}
            ReadResult::Bytes(bytes) => {
                if let Some(Party::Host(from)) = cx.network.link(link).map(|link| link.place(side.other())) {
                    self.note_contact(cx, from);
                }
                if side == Side::Server && self.relay_mutants.loses(cx, &bytes) {
                    return;
                }
                self.feed(cx, Input::Received { conn, bytes: &bytes });
            }
            ReadResult::Eof => {
                if side == Side::Client {
                    self.relay_mutants.server_lost(cx, self.host);
                }
                if !cx.fault(Mutant::LoseEof, 100) {
                    self.feed(cx, Input::Eof { conn });
                }
            }
        }
    }

    /// Handles a reset at the process's end of a link.
    pub(crate) fn broken(&mut self, cx: &mut SimContext, link: LinkId, side: Side) {
        if side == Side::Client && self.dial_broken(cx, link, "connect: connection refused") {
            return;
        }
        let Some(conn) = self.by_link.get(&(link, side)).copied() else { return };
        let is_open = self.sockets.get(&conn).is_some_and(|socket| socket.lingering.is_none());
        self.forget(conn);
        if side == Side::Client {
            self.relay_mutants.server_lost(cx, self.host);
        }
        if is_open {
            self.feed(cx, Input::Failed { conn, error: "connection reset by peer".to_owned() });
        }
    }

    /// Resumes writing to a socket that has become writable.
    pub(crate) fn writable(&mut self, cx: &mut SimContext, link: LinkId, side: Side) {
        if let Some(conn) = self.by_link.get(&(link, side)).copied() {
            self.dirty.insert(conn);
            self.flush(cx);
        }
    }

    fn forget(&mut self, conn: ConnId) {
        if let Some(socket) = self.sockets.remove(&conn) {
            self.by_link.remove(&(socket.link, socket.side));
            self.ids.remove(conn.0);
        }
    }

    pub(in crate::sim) fn flush(&mut self, cx: &mut SimContext) {
        self.flush_queued = false;
        for conn in std::mem::take(&mut self.dirty) {
            self.write(cx, conn);
        }
        while let Some(input) = self.follow_ups.pop_front() {
            self.feed_one(cx, input);
        }
    }

    fn write(&mut self, cx: &mut SimContext, conn: ConnId) {
        if self.local_calls.contains_key(&conn) {
            let bytes = self.take_tail(cx, conn);
            self.local_calls.entry(conn).and_modify(|call| call.response.extend(bytes));
            return self.drain_outputs(cx);
        }
        self.report_written(cx, conn);
        let leads = self.takes_itself_for_leader(cx);
        loop {
            let Some(socket) = self.sockets.get_mut(&conn) else { return };
            let (link, side) = (socket.link, socket.side);
            if socket.lingering.is_some() {
                return self.continue_linger(cx, conn);
            }
            let bytes = self.server.to_send(conn);
            if bytes.is_empty() || withholds(cx, link, bytes) {
                return;
            }
            let mut to = (link, side);
            if cx.fault(Mutant::WrongSocket, 3) {
                to = self.by_link.keys().copied().find(|other| *other != to).unwrap_or(to);
            }
            let whole = bytes.len();
            let output = match side {
                Side::Server if !leads => zero_last_contact(cx, bytes).or_else(|| self.relay_mutants.torn(cx, bytes)),
                Side::Server => None,
                Side::Client => self
                    .session_mutants
                    .restamped(cx, bytes)
                    .or_else(|| self.relay_mutants.altered(cx, bytes))
                    .or_else(|| garble_lock_waiters(cx, bytes)),
            };
            let written = cx.write(to.0, to.1, output.as_deref().unwrap_or(bytes));
            match written {
                WriteResult::Took(taken) => {
                    cx.trace.step("wrote", &[conn.0, taken as u64]);
                    cx.trace_payload(self.server.to_send(conn).get(..taken).unwrap_or_default());
                    if taken == whole && side == Side::Client && cx.fault(Mutant::RetrySentWrite, 100) {
                        socket.unreported = taken;
                        return;
                    }
                    let short = taken < whole && cx.fault(Mutant::ForgetShortWrite, 30);
                    let now = self.loop_now(cx);
                    self.server.sent(now, conn, if short { whole } else { taken });
                    self.drain_outputs(cx);
                }
                WriteResult::Blocked | WriteResult::Gone => return,
            }
        }
    }

    pub(in crate::sim) fn close(&mut self, cx: &mut SimContext, conn: ConnId, linger: bool, abort: bool) {
        cx.trace.step("close", &[conn.0, u64::from(linger), u64::from(abort)]);
        let tail = if linger && !abort { self.take_tail(cx, conn) } else { VecDeque::new() };
        if let Some(mut call) = self.local_calls.remove(&conn) {
            self.ids.remove(conn.0);
            call.response.extend(tail);
            return call.end(cx, self.host);
        }
        if cx.fault(Mutant::LeakSocket, 30) {
            return;
        }
        let Some(socket) = self.sockets.get_mut(&conn) else { return };
        let (link, side) = (socket.link, socket.side);
        if !linger || abort {
            self.forget(conn);
            return cx.abort(link, side);
        }
        if socket.lingering.is_none() {
            socket.lingering = Some(tail);
            // Further bytes from the peer are read and dropped, so that it reads our last bytes.
            cx.set_reading(link, side, true);
            cx.after(LINGER_TIMEOUT, Event::Process(self.incarnation, ProcessEvent::Parting(link, side)));
            self.continue_linger(cx, conn);
        }
    }

    /// Takes all unsent bytes of a connection, so that the server can drop it.
    fn take_tail(&mut self, cx: &mut SimContext, conn: ConnId) -> VecDeque<u8> {
        self.report_written(cx, conn);
        let now = self.loop_now(cx);
        let mut tail = VecDeque::new();
        loop {
            let bytes = self.server.to_send(conn);
            if bytes.is_empty() {
                return tail;
            }
            tail.extend(bytes);
            let count = bytes.len();
            self.server.sent(now, conn, count);
        }
    }

    fn continue_linger(&mut self, cx: &mut SimContext, conn: ConnId) {
        let Some(socket) = self.sockets.get_mut(&conn) else { return };
        let (link, side) = (socket.link, socket.side);
        let Some(tail) = &mut socket.lingering else { return };
        while !tail.is_empty() {
            match cx.write(link, side, tail.make_contiguous()) {
                WriteResult::Took(taken) => drop(tail.drain(..taken)),
                WriteResult::Blocked => return,
                WriteResult::Gone => break,
            }
        }
        self.forget(conn);
        cx.close(link, side);
    }

    /// Resets a socket whose lingering close has timed out.
    pub(super) fn end_linger(&mut self, cx: &mut SimContext, link: LinkId, side: Side) {
        if let Some(conn) = self.by_link.get(&(link, side)).copied()
            && self.sockets.get(&conn).is_some_and(|socket| socket.lingering.is_some())
        {
            self.forget(conn);
            cx.abort(link, side);
        }
    }
}
