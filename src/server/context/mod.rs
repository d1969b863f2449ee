//! The context that the server's state machines share.
//!
//! A state machine never calls another one that may call it back. It returns a [`Next`] for the call that it was given,
//! or queues one with [`Calls::resume`], and `dispatch` takes that step.

pub(super) mod consensus_queue;
pub(super) mod leader;
pub(super) mod shutdown;
pub(crate) mod space;
pub(super) mod stalls;

use arc_swap::ArcSwap;

use crate::api::Ctx;
use crate::base::id::{CallId, ConnId};
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::conn::Conn;
use crate::state::State;

use self::consensus_queue::ConsensusQueue;
use self::leader::Leader;
use self::shutdown::Shutdown;
use self::space::SpaceMonitor;
use super::conns::dials::Dials;
use super::conns::{ConnOrigin, Connections};
use super::io::Settings;
use super::outputs::Outputs;
use super::tables::calls::Calls;

pub(super) use super::tables::next::Next;

/// The parts of the server that a state machine may read, and the tables and queues it may write, during one input.
///
/// None of them calls back into a state machine.
pub(super) struct ServerContext<'a> {
    pub(super) now: Instant,
    pub(super) settings: &'a Settings,
    pub(super) current_state: &'a ArcSwap<State>,
    pub(super) ctx: &'a Ctx,
    pub(super) leader: &'a Leader,
    pub(super) shutdown: &'a Shutdown,
    pub(super) space: &'a SpaceMonitor,
    /// Log index of the last entry whose changes the parked queries have been notified of.
    pub(super) notified_index: u64,
    /// API index of that entry.
    pub(super) notified_api_index: u64,
    pub(super) calls: &'a mut Calls,
    pub(super) conns: &'a mut Connections,
    pub(super) dials: &'a mut Dials,
    pub(super) writes: &'a mut ConsensusQueue,
    pub(super) outputs: &'a mut Outputs,
    pub(super) rng: &'a mut Rng,
}

/// Borrows a [`ServerContext`] from the fields of its owner. This is a macro because a method would borrow the whole owner,
/// including its state machines.
macro_rules! context {
    ($owner:expr, $now:expr) => {
        &mut $crate::server::context::ServerContext {
            now: $now,
            settings: &$owner.settings,
            current_state: &$owner.current_state,
            ctx: &$owner.ctx,
            leader: &$owner.leader,
            shutdown: &$owner.shutdown,
            space: &$owner.space,
            notified_index: $owner.notified_index,
            notified_api_index: $owner.notified_index + $owner.index_offset,
            calls: &mut $owner.calls,
            conns: &mut $owner.conns,
            dials: &mut $owner.dials,
            writes: &mut $owner.writes,
            outputs: &mut $owner.outputs,
            rng: &mut $owner.rng,
        }
    };
}
pub(super) use context;

impl ServerContext<'_> {
    /// Runs `work` on a connection, whose events are handled later. Returns `None` if the connection is gone.
    pub(super) fn with_conn<R>(&mut self, id: ConnId, work: impl FnOnce(Instant, &mut Conn) -> R) -> Option<R> {
        self.conns.with(self.now, id, work)
    }

    /// Requests an outbound connection.
    pub(super) fn dial(&mut self, via: ConnOrigin) {
        self.dials.dial(self.outputs, via);
    }

    /// Returns whether the caller is gone, or closed its sending half before the call began to wait (R1.97). In the
    /// second case, also closes the connection.
    pub(super) fn caller_has_gone(&mut self, id: CallId) -> bool {
        let Some(call) = self.calls.get(id) else { return true };
        let Some(conn) = call.origin.conn() else { return false };
        if !self.conns.has_peer_finished(conn) {
            return false;
        }
        self.with_conn(conn, |now, c| c.close(now));
        true
    }
}
