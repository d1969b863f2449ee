//! Simulated TCP links between clients and servers, and between servers. Models delay, split and merged segments, full
//! buffers, resets at any byte, silent links, vanishing clients, and partitions, which hold data back until they heal
//! or the link times out. The content of the bytes is opaque.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::sorted::SortedMap;
use crate::base::time::Instant;

use super::context::{Event, NetEvent, SimContext};
use super::host::machine::HostNumber;
use super::partitions::{HeldSegment, Slow};

/// ID of a link; never reused.
pub(crate) type LinkId = u64;

/// Delay before each read of an end.
const READ_PAUSE: Duration = Duration::from_micros(40);
/// Bytes of the smallest buffer between servers.
const MIN_SERVER_BUFFER_BYTES: usize = 8 * 1024;

/// An end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The end that dialled.
    Client,
    /// The end that accepted.
    Server,
}

impl Side {
    /// Returns the opposite end.
    pub fn other(self) -> Side {
        match self {
            Side::Client => Side::Server,
            Side::Server => Side::Client,
        }
    }
}

/// The failure planned for a link.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkFailure {
    /// The link is reset after this many bytes, counting both directions.
    pub(crate) reset_after: Option<u64>,
    /// The link goes silent after this many bytes.
    pub(crate) silent_after: Option<u64>,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// This many bytes were accepted.
    Took(usize),
    /// The buffer is full; a [`NetEvent::Writable`] follows.
    Blocked,
    /// The link is closed.
    Gone,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// The bytes read.
    Bytes(Vec<u8>),
    /// No bytes are available yet.
    Nothing,
    /// The other end sends no more.
    Eof,
}

#[derive(Debug, Default)]
pub(super) struct End {
    open: bool,
    arrived: VecDeque<u8>,
    /// Arrival time of the oldest unread bytes.
    unread_since: Instant,
    in_flight: usize,
    fin: bool,
    fin_reported: bool,
    pub(super) last_arrival: Instant,
    reading: bool,
    read_queued: bool,
    /// Whether the other end is waiting for buffer space at this one.
    other_blocked: bool,
}

impl End {
    fn new(now: Instant) -> End {
        End { open: true, reading: true, unread_since: now, last_arrival: now, ..End::default() }
    }
}

/// The owner of an end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// A client.
    Client(usize),
    /// A server's host.
    Host(HostNumber),
}

/// A simulated TCP connection.
#[derive(Debug)]
pub(crate) struct Link {
    /// The party that dialled.
    pub from: Party,
    /// The host that was dialled.
    pub(crate) to: HostNumber,
    /// Whether the link drops everything without notifying either end.
    pub(crate) silent: bool,
    pub(super) latency: Duration,
    buffer_bytes: usize,
    fate: LinkFailure,
    bytes: u64,
    ends: [End; 2],
    accepted: bool,
    /// Segments held back by a partition, by destination end.
    pub(super) held: [VecDeque<HeldSegment>; 2],
    /// Number of times the link began to hold segments back.
    pub(super) holds: u64,
}

impl Link {
    /// Returns the owner of an end.
    pub(crate) fn place(&self, side: Side) -> Party {
        match side {
            Side::Client => self.from,
            Side::Server => Party::Host(self.to),
        }
    }

    pub(super) fn held(&mut self, to: Side) -> &mut VecDeque<HeldSegment> {
        &mut self.held[to as usize]
    }

    pub(super) fn end(&mut self, side: Side) -> &mut End {
        &mut self.ends[side as usize]
    }
}

/// All links, and the cut and slow paths.
#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(super) links: BTreeMap<LinkId, Link>,
    /// Links that may have unread bytes at either end.
    unread: SortedMap<LinkId, ()>,
    next: LinkId,
    /// The cut paths: from and to.
    pub(super) cuts: BTreeSet<(Party, Party)>,
    pub(super) slow: BTreeMap<(Party, Party), Slow>,
    /// Time at which the uplink of each host has sent all that is queued.
    pub(super) busy_until: BTreeMap<HostNumber, Instant>,
    /// The paths on which a proxy accepts connections and closes them at once: from and to.
    pub(super) closing: BTreeSet<(Party, Party)>,
    /// The paths that drop large packets: from and to.
    pub(super) narrow: BTreeSet<(Party, Party)>,
    /// Whether a fault has ended since the last sample.
    pub(super) was_mended: bool,
}

impl Network {
    /// Returns the number of links that are still open at the server's end.
    pub(crate) fn open_at_server(&self) -> usize {
        self.links.values().filter(|link| link.ends[1].open).count()
    }

    /// Returns a link, if it still exists.
    pub(crate) fn link(&self, id: LinkId) -> Option<&Link> {
        self.links.get(&id)
    }

    /// Returns the IDs of all links.
    pub(crate) fn ids(&self) -> Vec<LinkId> {
        self.links.keys().copied().collect()
    }
}

impl SimContext {
    /// Opens a link to a server.
    pub fn dial(&mut self, from: Party, to: HostNumber, fate: LinkFailure) -> LinkId {
        self.network.next += 1;
        let id = self.network.next;
        let latency = self.rng.jitter(self.options.latency);
        // Sending a long list through a small buffer is slow and tests nothing more.
        let least =
            if matches!(from, Party::Host(_)) { MIN_SERVER_BUFFER_BYTES } else { self.options.silent_nodes * 128 };
        let capacity = (256 << self.rng.below(9)).max(least).max(self.options.least_buffer_bytes(from));
        let ends = [End::new(self.now), End::new(self.now)];
        let held = [VecDeque::new(), VecDeque::new()];
        let link = Link {
            from,
            to,
            silent: false,
            latency,
            buffer_bytes: capacity,
            fate,
            bytes: 0,
            ends,
            accepted: false,
            held,
            holds: 0,
        };
        self.network.links.insert(id, link);
        self.after(latency, Event::Net(NetEvent::Accept(id)));
        id
    }

    /// Writes bytes at one end. The write may be short.
    pub fn write(&mut self, id: LinkId, from: Side, bytes: &[u8]) -> WriteResult {
        let short = self.rng.below(4) == 0;
        let cut = self.rng.below(bytes.len() as u64) as usize + 1;
        let Some(link) = self.network.links.get_mut(&id) else { return WriteResult::Gone };
        if !link.end(from).open {
            return WriteResult::Gone;
        }
        let capacity = link.buffer_bytes;
        let silent = link.silent;
        let end = link.end(from.other());
        let used = end.in_flight + end.arrived.len();
        let most = capacity.saturating_sub(used).min(bytes.len());
        if most == 0 {
            end.other_blocked = true;
            return WriteResult::Blocked;
        }
        let taken = if short { cut.min(most) } else { most };
        end.in_flight += taken;
        if !silent {
            self.transmit(id, from, bytes.get(..taken).unwrap_or_default());
        }
        WriteResult::Took(taken)
    }

    /// Schedules the delivery of bytes, up to the link's planned failure.
    fn transmit(&mut self, id: LinkId, from: Side, bytes: &[u8]) {
        let delay = self.a_while(self.options.latency * 8);
        let Some(link) = self.network.links.get_mut(&id) else { return };
        let left = |after: Option<u64>| after.map(|after| after.saturating_sub(link.bytes)).unwrap_or(u64::MAX);
        let (to_reset, to_silence) = (left(link.fate.reset_after), left(link.fate.silent_after));
        let passed = (bytes.len() as u64).min(to_reset).min(to_silence);
        link.bytes += passed;
        let piece = bytes.get(..passed as usize).unwrap_or_default().to_vec();
        let (near, far) = (link.place(from), link.place(from.other()));
        if self.network.drops(near, far, piece.len()) || !self.network.holds_nothing(id, from.other()) {
            return self.hold(id, from.other(), HeldSegment::Bytes(piece));
        }
        let slow = self.network.slow.get(&(near, far)).copied().unwrap_or_default();
        let crossed = self.cross_uplinks(near, far, passed);
        let Some(link) = self.network.links.get_mut(&id) else { return };
        let mut arrival = (crossed + link.latency + slow.latency + delay).max(link.end(from.other()).last_arrival);
        if let Some(pace) = slow.bytes_per_second {
            arrival += Duration::from_micros(passed * 1_000_000 / pace.max(1));
        }
        link.end(from.other()).last_arrival = arrival;
        let went_silent = passed == to_silence;
        link.silent |= went_silent;
        if !piece.is_empty() {
            self.queue.push(arrival, Event::Net(NetEvent::Arrive(id, from.other(), piece)));
        }
        if went_silent {
            let wait = Duration::from_secs(20) + self.rng.jitter(Duration::from_secs(40));
            self.after(wait, Event::Net(NetEvent::Expire(id)));
        } else if passed == to_reset {
            self.queue.push(arrival, Event::Net(NetEvent::Reset(id, from.other())));
            self.after(delay, Event::Net(NetEvent::Reset(id, from)));
        }
    }

    /// Delivers bytes to an end.
    pub(crate) fn arrive(&mut self, id: LinkId, to: Side, bytes: &[u8]) {
        let now = self.now;
        let Some(link) = self.network.links.get_mut(&id) else { return };
        let end = link.end(to);
        end.in_flight = end.in_flight.saturating_sub(bytes.len());
        if end.open {
            if end.arrived.is_empty() {
                end.unread_since = now;
            }
            end.arrived.extend(bytes);
            self.network.unread.insert(id, ());
        }
        self.queue_read(id, to);
    }

    /// Delivers a FIN to an end.
    pub(crate) fn fin_arrives(&mut self, id: LinkId, to: Side) {
        if let Some(link) = self.network.links.get_mut(&id) {
            link.end(to).fin = true;
        }
        self.queue_read(id, to);
        self.forget_if_over(id);
    }

    fn queue_read(&mut self, id: LinkId, to: Side) {
        let Some(link) = self.network.links.get_mut(&id) else { return };
        let end = link.end(to);
        let something = !end.arrived.is_empty() || (end.fin && !end.fin_reported);
        let ready = end.reading && end.open && !end.read_queued;
        if something && ready && (link.accepted || to == Side::Client) {
            link.end(to).read_queued = true;
            self.after(READ_PAUSE, Event::Net(NetEvent::Read(id, to)));
        }
    }

    /// Pauses or resumes reading at an end.
    pub(crate) fn set_reading(&mut self, id: LinkId, side: Side, on: bool) {
        if let Some(link) = self.network.links.get_mut(&id) {
            link.end(side).reading = on;
        }
        self.queue_read(id, side);
    }

    /// Reads one, some or all of the bytes available at an end, chosen at random.
    pub fn read(&mut self, id: LinkId, side: Side) -> ReadResult {
        let (all, one) = (self.rng.below(3) > 0, self.rng.below(8) == 0);
        let draw = self.rng.next_u64();
        let Some(link) = self.network.links.get_mut(&id) else { return ReadResult::Nothing };
        let end = link.end(side);
        end.read_queued = false;
        if !end.open || !end.reading {
            return ReadResult::Nothing;
        }
        let waiting = end.arrived.len();
        if waiting == 0 {
            let eof = end.fin && !end.fin_reported;
            end.fin_reported |= eof;
            return if eof { ReadResult::Eof } else { ReadResult::Nothing };
        }
        let count = match (all, one) {
            (true, _) => waiting,
            (_, true) => 1,
            _ => (draw % waiting as u64) as usize + 1,
        };
        let mut rest = end.arrived.split_off(count);
        std::mem::swap(&mut rest, &mut end.arrived);
        let bytes = Vec::from(rest);
        let unblocks = std::mem::take(&mut end.other_blocked);
        let latency = link.latency;
        if link.ends.iter().all(|end| end.arrived.is_empty()) {
            self.network.unread.remove(id);
        }
        if unblocks {
            self.after(latency, Event::Net(NetEvent::Writable(id, side.other())));
        }
        self.queue_read(id, side);
        ReadResult::Bytes(bytes)
    }

    /// Returns the time up to which a host has read all its input: the arrival of the oldest unread byte, or now.
    pub(crate) fn heard_at(&self, host: HostNumber) -> Instant {
        let own = Party::Host(host);
        let ends = self.network.unread.keys().filter_map(|id| self.network.link(id)).flat_map(|link| {
            let sides = [Side::Client, Side::Server].into_iter().zip(&link.ends);
            sides.filter(move |(side, end)| {
                link.place(*side) == own && (link.accepted || *side == Side::Client) && {
                    end.open && end.reading && !end.arrived.is_empty()
                }
            })
        });
        ends.map(|(_, end)| end.unread_since).min().unwrap_or(self.now)
    }

    /// Closes an end gracefully: the other end reads the data sent, then the end of the stream.
    pub(crate) fn close(&mut self, id: LinkId, from: Side) {
        let now = self.now;
        let Some(link) = self.network.links.get_mut(&id) else { return };
        if !std::mem::replace(&mut link.end(from).open, false) {
            return;
        }
        link.end(from).arrived.clear();
        let at = (now + link.latency).max(link.end(from.other()).last_arrival);
        let (silent, unblocks) = (link.silent, std::mem::take(&mut link.end(from).other_blocked));
        if !silent && !self.held_back(id, from.other(), HeldSegment::Fin) {
            self.queue.push(at, Event::Net(NetEvent::Fin(id, from.other())));
        }
        // The unread bytes are gone, so a writer that waited for room must not wait for ever.
        if unblocks && !silent {
            self.queue.push(at, Event::Net(NetEvent::Writable(id, from.other())));
        }
        self.forget_if_over(id);
    }

    /// Closes an end with a reset: data still in flight to the other end is lost.
    pub fn abort(&mut self, id: LinkId, from: Side) {
        let Some(link) = self.network.links.get_mut(&id) else { return };
        link.end(from).open = false;
        let (latency, silent) = (link.latency, link.silent);
        if !silent && !self.held_back(id, from.other(), HeldSegment::Reset) {
            self.after(latency, Event::Net(NetEvent::Reset(id, from.other())));
        }
        self.forget_if_over(id);
    }

    /// Makes the client's end disappear without notifying the server.
    pub(crate) fn vanish(&mut self, id: LinkId) {
        let Some(link) = self.network.links.get_mut(&id) else { return };
        link.silent = true;
        link.end(Side::Client).open = false;
        let wait = Duration::from_secs(20) + self.rng.jitter(Duration::from_secs(40));
        self.after(wait, Event::Net(NetEvent::Expire(id)));
        self.forget_if_over(id);
    }

    /// Delivers a reset to an end. Returns whether that end was still open.
    pub(crate) fn reset_arrives(&mut self, id: LinkId, to: Side) -> bool {
        let Some(link) = self.network.links.get_mut(&id) else { return false };
        let was_open = std::mem::replace(&mut link.end(to).open, false);
        // The other end's packets meet a socket that is gone.
        let other_open = link.end(to.other()).open;
        let (latency, silent) = (link.latency, link.silent);
        if other_open && !silent && !self.held_back(id, to.other(), HeldSegment::Reset) {
            self.after(latency, Event::Net(NetEvent::Reset(id, to.other())));
        }
        self.forget_if_over(id);
        was_open
    }

    /// Marks a link as accepted, so that the server can read what has arrived.
    pub(crate) fn accepted(&mut self, id: LinkId) {
        if let Some(link) = self.network.links.get_mut(&id) {
            link.accepted = true;
        }
        self.queue_read(id, Side::Server);
    }

    /// Returns the one-way latency of a link.
    pub(crate) fn latency_of(&self, id: LinkId) -> Duration {
        self.network.links.get(&id).map_or(Duration::ZERO, |link| link.latency)
    }

    fn forget_if_over(&mut self, id: LinkId) {
        if self.network.links.get(&id).is_some_and(|link| link.ends.iter().all(|end| !end.open)) {
            self.network.links.remove(&id);
            self.network.unread.remove(id);
        }
    }
}
