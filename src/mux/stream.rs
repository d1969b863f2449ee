//! The state of one stream, and the table of open streams. A stream is 32 bytes of counters and holds no payload.
//!
//! Source: yamux `spec.md`, "Opening a stream", "Closing a stream".

use std::fmt;

use crate::base::time::Instant;

use super::keepalive::NEVER;
use super::window::{RecvWindow, SendWindow};

/// The progress of a stream's opening handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenState {
    /// We opened the stream, and the peer has not sent any frame for it yet.
    Proposed,
    /// The peer opened the stream, and we have not accepted it yet.
    Backlog,
    /// In use.
    Taken,
}

/// The state of the peer's sending half.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerHalf {
    /// More may come.
    Open,
    /// The peer's FIN came on a data frame whose payload is still arriving.
    Finishing,
    /// The peer has sent FIN, and all its payload has arrived.
    Finished,
}

/// One open stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stream {
    /// The stream's ID.
    pub id: u32,
    /// Credit for our sending.
    pub send: SendWindow,
    /// Credit for the peer's sending.
    pub recv: RecvWindow,
    /// Deadline for the peer's acknowledgement (while [`OpenState::Proposed`]) or for its FIN; [`NEVER`] if neither is
    /// awaited. The session's timers hold the same deadline.
    pub deadline: Instant,
    /// Progress of the opening handshake.
    pub uptake: OpenState,
    /// The peer's half.
    pub peer: PeerHalf,
    /// Our half: true when we have sent FIN.
    pub finished: bool,
    /// A send was cut short, and no credit came since.
    pub starved: bool,
}

impl Stream {
    /// A fresh stream with both windows full.
    pub(crate) const fn new(id: u32, window_bytes: u32, uptake: OpenState) -> Stream {
        Stream {
            id,
            send: SendWindow::new(window_bytes),
            recv: RecvWindow::new(window_bytes),
            deadline: NEVER,
            uptake,
            peer: PeerHalf::Open,
            finished: false,
            starved: false,
        }
    }
}

/// Capacity below which the table does not shrink.
const MIN_CAPACITY: usize = 8;

/// The open streams, by id.
///
/// Sorted in one piece of memory: a session has few streams, new ids are the highest, and a stream costs its 32
/// bytes and nothing more.
#[derive(Clone, Default)]
pub(crate) struct Streams {
    sorted: Vec<Stream>,
}

impl Streams {
    /// Returns the number of open streams.
    pub(crate) fn count(&self) -> usize {
        self.sorted.len()
    }

    /// The stream of an id.
    pub(crate) fn find(&self, id: u32) -> Option<&Stream> {
        self.position(id).ok().and_then(|at| self.sorted.get(at))
    }

    /// The stream of an id.
    pub(crate) fn find_mut(&mut self, id: u32) -> Option<&mut Stream> {
        self.position(id).ok().and_then(|at| self.sorted.get_mut(at))
    }

    /// Adds a stream; one of the same id is replaced.
    pub(crate) fn insert(&mut self, stream: Stream) {
        match self.position(stream.id) {
            Ok(at) => self.sorted[at] = stream,
            Err(at) => self.sorted.insert(at, stream),
        }
    }

    /// Takes a stream out.
    pub(crate) fn remove(&mut self, id: u32) -> Option<Stream> {
        let at = self.position(id).ok()?;
        let stream = self.sorted.remove(at);
        if self.sorted.capacity() > MIN_CAPACITY && self.sorted.len() < self.sorted.capacity() / 4 {
            self.sorted.shrink_to((self.sorted.len() * 2).max(MIN_CAPACITY));
        }
        Some(stream)
    }

    /// Removes all streams.
    pub(crate) fn clear(&mut self) {
        self.sorted = Vec::new();
    }

    /// Gives back memory that is not in use.
    pub(crate) fn release_memory(&mut self) {
        self.sorted.shrink_to_fit();
    }

    /// Iterates over the streams in ID order.
    #[cfg(any(test, debug_assertions))]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Stream> {
        self.sorted.iter()
    }

    fn position(&self, id: u32) -> Result<usize, usize> {
        self.sorted.binary_search_by_key(&id, |stream| stream.id)
    }
}

impl fmt::Debug for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.sorted).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_32_bytes() {
        assert!(size_of::<Stream>() <= 32, "{}", size_of::<Stream>());
    }

    #[test]
    fn stream_table_finds_open_streams_and_shrinks() {
        let mut streams = Streams::default();
        for id in (1..=2001).rev() {
            streams.insert(Stream::new(id, id, OpenState::Taken));
        }
        assert!(streams.iter().map(|stream| stream.id).eq(1..=2001));
        for id in 2..=2001 {
            assert_eq!(streams.remove(id).map(|stream| stream.send.credit()), Some(id));
            assert!(streams.remove(id).is_none() && streams.find(id).is_none() && streams.find_mut(id).is_none());
        }
        assert_eq!((streams.count(), streams.find(1).map(|stream| stream.id)), (1, Some(1)));
        assert!(streams.sorted.capacity() <= 4 * MIN_CAPACITY, "{}", streams.sorted.capacity());
    }
}
