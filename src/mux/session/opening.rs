//! Opens outgoing streams, optionally with an ID reserved in advance, and probes how far the peer has read.

use super::{FrameType, Instant, MuxSession, OpenError, OpenState, PROBE, SYN, Stream, StreamId, arm, deadline};

/// The highest id that is opened, as in Go's library (`ErrStreamsExhausted`).
const LAST_ID: u32 = u32::MAX - 2;

impl MuxSession {
    /// Opens a stream.
    ///
    /// # Errors
    /// Too many, or the session is closing.
    pub fn open(&mut self, now: Instant) -> Result<StreamId, OpenError> {
        self.may_open()?;
        let id = self.reserve()?;
        self.open_reserved(now, id)?;
        Ok(id)
    }

    /// Reserves the ID of a stream to be opened later. Reserved streams must be opened in order.
    ///
    /// # Errors
    /// The session is closing, or IDs are exhausted.
    pub(crate) fn reserve(&mut self) -> Result<StreamId, OpenError> {
        if self.ended || self.peer_gone || self.local_gone || !self.has_ids() {
            return Err(OpenError::GoneAway);
        }
        let id = self.next_id;
        self.next_id += 2;
        Ok(StreamId(id))
    }

    /// Opens a stream whose id was reserved.
    ///
    /// # Errors
    /// Too many, or the session is closing.
    pub(crate) fn open_reserved(&mut self, now: Instant, stream: StreamId) -> Result<(), OpenError> {
        self.may_open()?;
        let StreamId(id) = stream;
        let mut stream = Stream::new(id, self.limits.window_bytes, OpenState::Proposed);
        arm(&mut self.timers, &mut stream, deadline(now, self.limits.stream_open_timeout));
        self.streams.insert(stream);
        self.proposed += 1;
        self.write(FrameType::WindowUpdate, SYN, id, 0);
        self.check_invariants();
        Ok(())
    }

    /// Whether there are ids for further streams of ours.
    pub(crate) fn has_ids(&self) -> bool {
        self.next_id <= LAST_ID
    }

    /// Checks that a stream can be opened now, ignoring ID exhaustion.
    ///
    /// # Errors
    /// As [`MuxSession::open`].
    pub(crate) fn may_open(&self) -> Result<(), OpenError> {
        if self.ended || self.peer_gone || self.local_gone {
            return Err(OpenError::GoneAway);
        }
        if self.proposed >= self.limits.accept_backlog || self.streams.count() >= self.limits.max_streams {
            return Err(OpenError::TooMany);
        }
        Ok(())
    }

    /// Sets the next stream ID, for tests of ID exhaustion.
    #[cfg(test)]
    pub(crate) fn skip_ids(&mut self, next: u32) {
        self.next_id = next;
    }

    /// Sends a ping whose answer shows that the peer has read everything sent so far. Anything that the peer sent
    /// before reading it arrives before the answer.
    pub(crate) fn probe(&mut self) {
        if !self.ended && self.probed.is_none() {
            self.probed = Some(false);
            self.write(FrameType::Ping, SYN, 0, PROBE);
        }
    }

    /// Sends a ping that only makes the peer send something. Its value is neither the probe's nor a keepalive's.
    pub(crate) fn ping(&mut self) {
        if !self.ended {
            self.write(FrameType::Ping, SYN, 0, PROBE - 1);
        }
    }

    /// Whether the peer has answered the probe.
    pub(crate) fn is_probe_answered(&self) -> bool {
        self.probed == Some(true)
    }
}
