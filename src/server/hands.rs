//! What those machines of the server that write to clients are handed beside their input.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::id::{ConnId, Index, StreamId};
use crate::base::time::{Instant, WallTime};
use crate::conn::Conn;

use super::conns::Connections;
use super::http_desk::HttpDesk;
use super::port::Settings;
use super::restore::Restores;
use super::voice::Voice;

/// What is within reach, for one input.
pub(super) struct Hands<'a> {
    pub(super) now: Instant,
    pub(super) wall: WallTime,
    pub(super) is_leader: bool,
    pub(super) settings: &'a Settings,
    /// The last entry that the state has.
    pub(super) index: Index,
    pub(super) conns: &'a mut Connections,
    pub(super) voice: &'a mut Voice,
    pub(super) http: &'a mut HttpDesk,
    pub(super) restores: &'a mut Restores,
}

impl Hands<'_> {
    /// Works on a connection; what comes of it is taken later. `None` when it is gone.
    pub(super) fn with<R>(&mut self, id: ConnId, work: impl FnOnce(Instant, &mut Conn) -> R) -> Option<R> {
        self.conns.with(self.now, id, work)
    }

    /// Sends as much of a queue as a stream takes; says how many bytes.
    pub(super) fn send_queue(&mut self, to: (ConnId, StreamId), queue: &mut VecDeque<(Arc<[u8]>, usize)>) -> usize {
        let mut total = 0;
        while let Some((bytes, sent)) = queue.front_mut() {
            let rest = bytes.get(*sent..).unwrap_or(&[]);
            let taken = self.with(to.0, |now, c| c.send_bytes(now, to.1, rest)).unwrap_or(0);
            total += taken;
            *sent += taken;
            if *sent < bytes.len() {
                break;
            }
            queue.pop_front();
        }
        total
    }
}
