//! The context for the state machines that write to clients: served streams and HTTP responses.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::id::{ConnId, Index, StreamId};
use crate::base::slab::Key;
use crate::base::time::{Instant, WallTime};
use crate::conn::Conn;
use crate::server::tasks::restore::Options;
use crate::state::State;

use crate::server::budget::Budget;
use crate::server::conns::Connections;
use crate::server::conns::http_cache::HttpState;
use crate::server::io::Settings;
use crate::server::outputs::Outputs;
use crate::server::tasks::restore::free_space::FreeSpace;
use crate::server::tasks::restore::{RestoreResult, Restores};

/// The parts of the server that streams and HTTP responses use, borrowed for one input.
pub(in crate::server) struct StreamContext<'a> {
    pub(in crate::server) now: Instant,
    pub(in crate::server) wall: WallTime,
    pub(in crate::server) is_leader: bool,
    pub(in crate::server) settings: &'a Settings,
    pub(in crate::server) current_state: &'a ArcSwap<State>,
    /// Index of the last entry applied to the state.
    pub(in crate::server) index: Index,
    pub(in crate::server) conns: &'a mut Connections,
    pub(in crate::server) outputs: &'a mut Outputs,
    pub(in crate::server) http: &'a mut HttpState,
    pub(in crate::server) restores: &'a mut Restores,
    pub(in crate::server) budget: &'a mut Budget,
}

impl StreamContext<'_> {
    /// Runs `work` on a connection, whose events are handled later. Returns `None` if the connection is gone.
    pub(in crate::server) fn with_conn<R>(
        &mut self,
        id: ConnId,
        work: impl FnOnce(Instant, &mut Conn) -> R,
    ) -> Option<R> {
        self.conns.with(self.now, id, work)
    }

    /// Begins a restore within the memory that the state leaves.
    pub(super) fn begin_restore(&mut self, caller: Key, options: Options) -> RestoreResult<()> {
        let free_space =
            FreeSpace::beside(&self.current_state.load(), (self.settings.memory_bytes, self.settings.name.as_str()));
        self.restores.begin(caller, self.is_leader, options, free_space)
    }

    /// Resets a stream, and ignores its further events.
    pub(super) fn release(&mut self, (conn, stream): (ConnId, StreamId)) {
        self.conns.set_busy(conn, stream, None);
        self.with_conn(conn, |now, c| c.reset(now, stream));
    }

    /// Sends as much of a queue as the stream accepts, and returns the number of bytes sent.
    pub(super) fn send_queue(&mut self, to: (ConnId, StreamId), queue: &mut VecDeque<(Arc<[u8]>, usize)>) -> usize {
        let mut total = 0;
        while let Some((bytes, sent)) = queue.front_mut() {
            let rest = bytes.get(*sent..).unwrap_or(&[]);
            let taken = self.with_conn(to.0, |now, c| c.send_bytes(now, to.1, rest)).unwrap_or(0);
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
