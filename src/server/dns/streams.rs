//! DNS over TCP, where each message follows its length (RFC 7766).

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::api::portions;
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::conn::deferred::CALLS_A_STEP;
use crate::server::context::ServerContext;
use crate::server::io::Output;

/// Time without a whole question after which a connection is closed.
const IDLE_LIMIT: Duration = Duration::from_secs(10);
const QUESTION_BYTES_MAX: usize = 4096;
/// Maximum size of the unread responses of one connection, and of all. The deferred questions of all have that limit too.
const UNSENT_BYTES_MAX: usize = 1 << 20;
const ALL_UNSENT_BYTES_MAX: usize = 32 << 20;

struct Stream {
    peer: SocketAddr,
    received: Vec<u8>,
    unsent: Vec<u8>,
    /// Number of questions that have not been answered.
    open_questions: usize,
    /// Whether the connection closes once they are.
    is_ending: bool,
    /// Whether the client has sent something that is no question. Its further bytes are dropped.
    is_broken: bool,
    /// Whether `received` holds further questions, which wait for a turn. The connection is not read meanwhile.
    is_deferred: bool,
    idle_at: Instant,
}

/// The connections to the DNS port.
#[derive(Default)]
pub(in crate::server) struct Streams {
    all: BTreeMap<ConnId, Stream>,
    timers: Timers<ConnId>,
    unsent_bytes: usize,
    /// The connections that wait for a turn, each with the size of its questions, and the sum of these sizes.
    deferred: VecDeque<(ConnId, usize)>,
    deferred_bytes: usize,
}

fn all_bytes_max(cx: &ServerContext<'_>) -> usize {
    ALL_UNSENT_BYTES_MAX.min(portions::DNS.of(cx.settings.memory_bytes))
}

impl Streams {
    pub(in crate::server) fn has(&self, conn: ConnId) -> bool {
        self.all.contains_key(&conn)
    }

    pub(in crate::server) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn peer_of(&self, conn: ConnId) -> Option<SocketAddr> {
        Some(self.all.get(&conn)?.peer)
    }

    pub(super) fn next(&self) -> Option<Instant> {
        if self.has_deferred() { Some(Instant::ZERO) } else { self.timers.next() }
    }

    pub(in crate::server) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Returns the connection whose turn it is, with its next messages as [`Streams::receive`] returns them.
    pub(in crate::server) fn resume(&mut self, cx: &mut ServerContext<'_>) -> Option<(ConnId, Vec<Vec<u8>>)> {
        let (conn, bytes) = self.deferred.pop_front()?;
        self.deferred_bytes -= bytes;
        self.all.get_mut(&conn)?.is_deferred = false;
        cx.outputs.output(Output::Read { conn, on: true });
        Some((conn, self.receive(cx, conn, &[])))
    }

    pub(in crate::server) fn accept(&mut self, cx: &mut ServerContext<'_>, conn: ConnId, peer: SocketAddr) {
        if !cx.conns.admit_dns(cx.now, cx.outputs, peer) {
            return cx.outputs.output(Output::Close { conn, linger: false, abort: true });
        }
        let (received, unsent, idle_at) = (Vec::new(), Vec::new(), cx.now + IDLE_LIMIT);
        self.timers.set(idle_at, conn);
        let (open_questions, is_ending, is_broken, is_deferred) = Default::default();
        self.all.insert(
            conn,
            Stream { peer, received, unsent, open_questions, is_ending, is_broken, is_deferred, idle_at },
        );
    }

    /// Returns the messages that these bytes complete, as far as a step serves them.
    /// Each needs a call of [`Streams::send`] or [`Streams::reject`].
    pub(in crate::server) fn receive(
        &mut self,
        cx: &mut ServerContext<'_>,
        conn: ConnId,
        bytes: &[u8],
    ) -> Vec<Vec<u8>> {
        let Some(stream) = self.all.get_mut(&conn).filter(|it| !it.is_broken) else { return Vec::new() };
        stream.received.extend_from_slice(bytes);
        if stream.is_deferred {
            return Vec::new();
        }
        let (mut rest, mut messages) = (stream.received.as_slice(), Vec::new());
        while let Some((length, after)) = rest.split_first_chunk() {
            let length = usize::from(u16::from_be_bytes(*length));
            if !(1..=QUESTION_BYTES_MAX).contains(&length) {
                // An empty message is rejected in its turn, after the questions before it.
                messages.push(Vec::new());
                rest = &[];
                break;
            }
            let Some((message, after)) = after.split_at_checked(length) else { break };
            if messages.len() == CALLS_A_STEP {
                stream.is_deferred = true;
                break;
            }
            messages.push(message.to_vec());
            rest = after;
        }
        stream.received = rest.to_vec();
        stream.open_questions += messages.len();
        if !messages.is_empty() {
            self.timers.cancel(std::mem::replace(&mut stream.idle_at, cx.now + IDLE_LIMIT), conn);
            self.timers.set(stream.idle_at, conn);
        }
        if stream.is_deferred {
            self.deferred.push_back((conn, stream.received.len()));
            self.deferred_bytes += stream.received.len();
            cx.outputs.output(Output::Read { conn, on: false });
            if self.deferred_bytes > all_bytes_max(cx) {
                self.close(cx, conn);
            }
        }
        messages
    }

    pub(super) fn send(&mut self, cx: &mut ServerContext<'_>, conn: ConnId, message: &[u8]) {
        let Some(stream) = self.all.get_mut(&conn) else { return };
        let has_space = stream.unsent.len() < UNSENT_BYTES_MAX && self.unsent_bytes < all_bytes_max(cx);
        let Some(length) = u16::try_from(message.len()).ok().filter(|_| has_space) else { return self.close(cx, conn) };
        stream.open_questions -= 1;
        stream.unsent.extend(length.to_be_bytes().iter().chain(message));
        self.unsent_bytes += size_of::<u16>() + message.len();
        cx.outputs.output(Output::Flush(conn));
    }

    /// Drops a message that is no question, and closes the connection once the others have been answered.
    pub(super) fn reject(&mut self, cx: &mut ServerContext<'_>, conn: ConnId) {
        let Some(stream) = self.all.get_mut(&conn) else { return };
        (stream.open_questions, stream.is_broken) = (stream.open_questions - 1, true);
        self.end(cx, conn);
    }

    pub(in crate::server) fn to_send(&self, conn: ConnId) -> Option<&[u8]> {
        Some(&self.all.get(&conn)?.unsent)
    }

    pub(in crate::server) fn sent(&mut self, cx: &mut ServerContext<'_>, conn: ConnId, bytes: usize) {
        let Some(stream) = self.all.get_mut(&conn) else { return };
        stream.unsent = stream.unsent.split_off(bytes);
        self.unsent_bytes -= bytes;
        if stream.is_ending {
            self.end(cx, conn);
        }
    }

    /// Closes a connection as soon as its questions have been answered.
    pub(in crate::server) fn end(&mut self, cx: &mut ServerContext<'_>, conn: ConnId) {
        let Some(stream) = self.all.get_mut(&conn) else { return };
        stream.is_ending = true;
        if stream.open_questions == 0 && stream.unsent.is_empty() && !stream.is_deferred {
            self.close(cx, conn);
        }
    }

    pub(in crate::server) fn close(&mut self, cx: &mut ServerContext<'_>, conn: ConnId) {
        let Some(stream) = self.all.remove(&conn) else { return };
        self.timers.cancel(stream.idle_at, conn);
        self.unsent_bytes -= stream.unsent.len();
        cx.conns.release_dns(stream.peer);
        cx.outputs.output(Output::Close { conn, linger: false, abort: false });
    }

    pub(in crate::server) fn close_idle(&mut self, cx: &mut ServerContext<'_>) {
        while let Some((_, conn)) = self.timers.pop_due(cx.now) {
            self.close(cx, conn);
        }
    }
}
