//! The table of a process's connections, by ID. Its owner passes in bytes and time, and polls for `(connection, event)`
//! pairs.
//!
//! The table knows nothing of the server. It stores an opaque `T` for the owner beside each connection.
//!
//! To drive it: [`Table::work`] on a connection, then [`Table::poll_event`] until `None`, then [`Table::poll_output`]
//! until `None`, then sleep until [`Table::poll_timeout`].

use std::collections::{BTreeMap, VecDeque};

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::base::timers::Timers;

use super::deferred::{CALLS_A_STEP, Deferred};
use super::{Conn, Event, Protocol};

/// A socket operation for the owner to perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Read from a connection, or stop reading.
    Read {
        /// ID of the connection.
        conn: ConnId,
        /// Whether to read.
        on: bool,
    },
    /// Write the bytes that [`Table::to_send`] has for this connection.
    Flush(ConnId),
    /// Close a connection after writing its last bytes from [`Table::to_send`].
    Close {
        /// ID of the connection.
        conn: ConnId,
        /// Whether to give the peer time to read the last bytes.
        linger: bool,
    },
}

struct Entry<T> {
    id: ConnId,
    conn: Conn,
    own: T,
    /// Deadline registered for the connection in `timers`.
    timer: Option<Instant>,
    /// Whether `timer` is earlier than the connection needs. Every HTTP request postpones the idle deadline, and the
    /// timer follows only once it is due.
    is_timer_early: bool,
    reading: bool,
    /// Whether the connection has been worked on since it was last settled.
    touched: bool,
    /// Whether the connection waits in [`Deferred`].
    is_deferred: bool,
}

/// The unsent bytes of a connection in lingering close.
enum LingeringClose {
    Bytes(Vec<u8>, usize),
    Conn(Box<Conn>),
}

impl LingeringClose {
    fn to_send(&self) -> &[u8] {
        match self {
            LingeringClose::Bytes(bytes, sent) => bytes.get(*sent..).unwrap_or(&[]),
            LingeringClose::Conn(conn) => conn.to_send(),
        }
    }

    fn sent(&mut self, now: Instant, count: usize) {
        match self {
            LingeringClose::Bytes(_, sent) => *sent += count,
            LingeringClose::Conn(conn) => conn.sent(now, count),
        }
    }
}

/// A set of connections, each with the owner's data.
pub(crate) struct Table<T> {
    /// Entries, indexed by the low 32 bits of the ID.
    slots: Vec<Option<Box<Entry<T>>>>,
    open: usize,
    lingering: BTreeMap<ConnId, LingeringClose>,
    touched: Vec<ConnId>,
    /// Connection whose events are being polled.
    current: Option<ConnId>,
    deferred: Deferred,
    timers: Timers<ConnId>,
    outputs: VecDeque<Output>,
}

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table {
            slots: Vec::new(),
            open: 0,
            lingering: BTreeMap::new(),
            touched: Vec::new(),
            current: None,
            deferred: Deferred::default(),
            timers: Timers::default(),
            outputs: VecDeque::new(),
        }
    }
}

const fn slot_of(id: ConnId) -> usize {
    (id.0 & 0xffff_ffff) as usize
}

impl<T> Table<T> {
    fn entry(&self, id: ConnId) -> Option<&Entry<T>> {
        self.slots.get(slot_of(id))?.as_deref().filter(|entry| entry.id == id)
    }

    fn entry_mut(&mut self, id: ConnId) -> Option<&mut Entry<T>> {
        self.slots.get_mut(slot_of(id))?.as_deref_mut().filter(|entry| entry.id == id)
    }

    // Insertion and removal.

    /// Adds a connection.
    pub(crate) fn insert(&mut self, id: ConnId, mut conn: Conn, own: T) {
        conn.is_in_table = true;
        let slot = slot_of(id);
        if slot >= self.slots.len() {
            self.slots.resize_with(slot + 1, || None);
        }
        self.slots[slot] = Some(Box::new(Entry {
            id,
            conn,
            own,
            timer: None,
            is_timer_early: false,
            reading: true,
            touched: true,
            is_deferred: false,
        }));
        self.open += 1;
        self.touched.push(id);
    }

    /// Removes a connection after [`Event::Closed`] or a socket failure. If its socket is still open, pass it to
    /// [`Table::part`].
    pub(crate) fn remove(&mut self, id: ConnId) -> Option<(Conn, T)> {
        self.entry(id)?;
        let mut entry = self.slots.get_mut(slot_of(id)).and_then(Option::take)?;
        entry.conn.is_in_table = false;
        entry.conn.encrypt();
        self.open -= 1;
        self.timers.reschedule(entry.timer, None, id);
        Some((entry.conn, entry.own))
    }

    /// Sends the remaining bytes of a removed connection, then closes it.
    pub(crate) fn part(&mut self, id: ConnId, conn: Conn) {
        if !conn.to_send().is_empty() {
            self.lingering.insert(id, LingeringClose::Conn(Box::new(conn)));
            self.outputs.push_back(Output::Flush(id));
        }
        self.outputs.push_back(Output::Close { conn: id, linger: true });
    }

    /// Closes a connection that was never inserted, after sending `bytes` if given.
    pub(crate) fn refuse(&mut self, id: ConnId, bytes: Option<Vec<u8>>) {
        let linger = bytes.is_some();
        if let Some(bytes) = bytes {
            self.lingering.insert(id, LingeringClose::Bytes(bytes, 0));
            self.outputs.push_back(Output::Flush(id));
        }
        self.outputs.push_back(Output::Close { conn: id, linger });
    }

    /// Drops the unsent bytes of a closing connection whose socket has failed.
    pub(crate) fn forget(&mut self, id: ConnId) {
        self.lingering.remove(&id);
    }

    // Accessors.

    /// Returns the number of open connections.
    pub(crate) fn len(&self) -> usize {
        self.open
    }

    /// Whether closed connections have bytes to send.
    pub(crate) fn has_parting(&self) -> bool {
        !self.lingering.is_empty()
    }

    /// All open connections.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnId, &Conn, &T)> {
        self.slots.iter().flatten().map(|entry| (entry.id, &entry.conn, &entry.own))
    }

    /// All open connections, beginning after the place of `last`, which need not be open.
    pub(crate) fn iter_after(&self, last: ConnId) -> impl Iterator<Item = (ConnId, &Conn, &T)> {
        let (before, after) = self.slots.split_at(self.slots.len().min(slot_of(last) + 1));
        after.iter().chain(before).flatten().map(|entry| (entry.id, &entry.conn, &entry.own))
    }

    /// Returns a connection.
    pub(crate) fn conn(&self, id: ConnId) -> Option<&Conn> {
        self.entry(id).map(|entry| &entry.conn)
    }

    /// Returns the owner's data for a connection.
    pub(crate) fn own(&self, id: ConnId) -> Option<&T> {
        self.entry(id).map(|entry| &entry.own)
    }

    /// Returns a connection and a mutable reference to the owner's data for it.
    pub(crate) fn get(&mut self, id: ConnId) -> Option<(&Conn, &mut T)> {
        self.entry_mut(id).map(|entry| (&entry.conn, &mut entry.own))
    }

    // Driving.

    /// Runs `work` on a connection; [`Table::poll_event`] returns the resulting events. Returns `None` if the
    /// connection is not in the table.
    pub(crate) fn work<R>(&mut self, id: ConnId, work: impl FnOnce(&mut Conn) -> R) -> Option<R> {
        let entry = self.entry_mut(id)?;
        let result = work(&mut entry.conn);
        if !std::mem::replace(&mut entry.touched, true) {
            self.touched.push(id);
        }
        Some(result)
    }

    /// Begins a step, in which [`Table::poll_event`] returns a limited number of requests.
    pub(crate) fn begin_step(&mut self) {
        self.deferred.calls_left = CALLS_A_STEP;
    }

    /// Whether connections wait for [`Table::resume`].
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether requests of this connection wait for its turn.
    pub(crate) fn is_deferred(&self, id: ConnId) -> bool {
        self.entry(id).is_some_and(|entry| entry.is_deferred)
    }

    /// Gives the next connection with deferred requests its turn, or with `is_same` the last one again.
    pub(crate) fn resume(&mut self, is_same: bool) {
        let Some(id) = self.deferred.pop(is_same) else { return };
        if let Some(entry) = self.entry_mut(id) {
            entry.is_deferred = false;
        }
        self.work(id, |_| ());
    }

    /// The next event, of any connection. One connection is settled before the next.
    pub(crate) fn poll_event(&mut self) -> Option<(ConnId, Event)> {
        loop {
            let id = match self.current {
                Some(id) => id,
                None => *self.current.insert(self.touched.pop()?),
            };
            if let Some(event) = self.poll_event_of(id) {
                return Some((id, event));
            }
            self.current = None;
        }
    }

    /// Returns the next event of one connection. The last event is [`Event::Settled`].
    pub(crate) fn poll_event_of(&mut self, id: ConnId) -> Option<Event> {
        let entry = self.slots.get_mut(slot_of(id))?.as_deref_mut().filter(|entry| entry.id == id)?;
        match entry.conn.next_request_cost() {
            Some(_) if entry.is_deferred => {}
            Some(_) if self.deferred.calls_left == 0 => {
                if let Some(large) = entry.conn.take_large_request() {
                    return Some(large);
                }
                entry.is_deferred = true;
                self.deferred.push(id, entry.conn.is_peer);
            }
            cost => {
                self.deferred.calls_left = self.deferred.calls_left.saturating_sub(cost.unwrap_or(0));
                if let Some(event) = entry.conn.poll_event() {
                    return Some(event);
                }
            }
        }
        if !std::mem::take(&mut entry.touched) {
            return None;
        }
        // The replies to the deferred requests can share the record.
        if entry.conn.has_partial_record() && !entry.is_deferred {
            entry.conn.encrypt();
        }
        let (wanted, reads) = (entry.conn.poll_timeout(), entry.conn.wants_read() && !entry.is_deferred);
        entry.is_timer_early = entry.conn.protocol() == Protocol::Http
            && entry.timer.is_some_and(|at| wanted.is_none_or(|wanted| at < wanted));
        let timer = if entry.is_timer_early { entry.timer } else { wanted };
        let before = std::mem::replace(&mut entry.timer, timer);
        let was_reading = std::mem::replace(&mut entry.reading, reads);
        let has_bytes = !entry.conn.to_send().is_empty();
        self.timers.reschedule(before, timer, id);
        if reads != was_reading {
            self.outputs.push_back(Output::Read { conn: id, on: reads });
        }
        if has_bytes {
            self.outputs.push_back(Output::Flush(id));
        }
        Some(Event::Settled)
    }

    /// Returns the next socket operation.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the time at which to call [`Table::pop_due`], which is no later than the earliest deadline. While
    /// requests are deferred, [`Table::resume`] is due at once.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if self.has_deferred() { Some(Instant::ZERO) } else { self.timers.next() }
    }

    /// Returns a connection whose deadline is at or before `until`. The caller must call [`Conn::handle_timeout`] on
    /// it.
    pub(crate) fn pop_due(&mut self, until: Instant) -> Option<ConnId> {
        loop {
            let (at, id) = self.timers.pop_due(until)?;
            let Some(entry) = self.entry_mut(id).filter(|entry| entry.timer == Some(at)) else { return Some(id) };
            entry.timer = None;
            if !std::mem::take(&mut entry.is_timer_early) {
                return Some(id);
            }
            entry.timer = entry.conn.poll_timeout();
            if let Some(at) = entry.timer {
                self.timers.set(at, id);
            }
        }
    }

    /// Makes [`Table::pop_due`] return the connection at `at`, in addition to its own deadline.
    pub(crate) fn look_at(&mut self, at: Instant, id: ConnId) {
        // The two timers would be one entry, which `pop_due` must not skip as early.
        if let Some(entry) = self.entry_mut(id).filter(|entry| entry.is_timer_early && entry.timer == Some(at)) {
            (entry.timer, entry.is_timer_early) = (None, false);
        }
        self.timers.set(at, id);
    }

    /// Returns the bytes queued for a connection's socket.
    pub(crate) fn to_send(&self, id: ConnId) -> &[u8] {
        match self.entry(id) {
            Some(entry) => entry.conn.to_send(),
            None => self.lingering.get(&id).map_or(&[], LingeringClose::to_send),
        }
    }

    /// Records that the socket accepted the first `bytes` bytes of [`Table::to_send`].
    pub(crate) fn sent(&mut self, now: Instant, id: ConnId, bytes: usize) {
        if self.work(id, |conn| conn.sent(now, bytes)).is_none()
            && let Some(parting) = self.lingering.get_mut(&id)
        {
            parting.sent(now, bytes);
            if parting.to_send().is_empty() {
                self.lingering.remove(&id);
            }
        }
    }
}
