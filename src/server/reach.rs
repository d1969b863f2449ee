//! What a machine of the server is handed beside its input, and what it says of a call when it is done with it.
//!
//! A machine never calls another one that may call it back. It returns a [`Next`], and `dispatch` takes the call there.

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::api::Ctx;
use crate::api::outcome::{Effect, Reply, ReplyResult};
use crate::base::id::{CallId, ConnId};
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::conn::Conn;
use crate::state::State;
use crate::state::answers::Answered;
use crate::wire::class::Class;

use super::call_table::{Call, Calls, Origin};
use super::conns::{Connections, Via};
use super::dials::Dials;
use super::ending::Ending;
use super::leader::Leader;
use super::port::Settings;
use super::space::Space;
use super::voice::Voice;
use super::writing::Writes;

/// What a machine may read, and the tables and queues that it may write to, for one input. None of them calls a machine.
pub(super) struct Reach<'a> {
    pub(super) now: Instant,
    pub(super) settings: &'a Settings,
    pub(super) root: &'a ArcSwap<State>,
    pub(super) ctx: &'a Ctx,
    pub(super) leader: &'a Leader,
    pub(super) ending: &'a Ending,
    pub(super) space: &'a Space,
    /// Every entry up to this one has been told to the parked queries.
    pub(super) notified_index: u64,
    pub(super) calls: &'a mut Calls,
    pub(super) conns: &'a mut Connections,
    pub(super) dials: &'a mut Dials,
    pub(super) writes: &'a mut Writes,
    pub(super) voice: &'a mut Voice,
    pub(super) rng: &'a mut Rng,
}

/// Borrows a [`Reach`] from the fields of its owner. A function would borrow the owner's machines with it.
macro_rules! reach {
    ($owner:expr, $now:expr) => {
        &mut $crate::server::reach::Reach {
            now: $now,
            settings: &$owner.settings,
            root: &$owner.root,
            ctx: &$owner.ctx,
            leader: &$owner.leader,
            ending: &$owner.ending,
            space: &$owner.space,
            notified_index: $owner.notified_index,
            calls: &mut $owner.calls,
            conns: &mut $owner.conns,
            dials: &mut $owner.dials,
            writes: &mut $owner.writes,
            voice: &mut $owner.voice,
            rng: &mut $owner.rng,
        }
    };
}
pub(super) use reach;

impl Reach<'_> {
    /// Works on a connection; what comes of it is taken later. `None` when it is gone.
    pub(super) fn with<R>(&mut self, id: ConnId, work: impl FnOnce(Instant, &mut Conn) -> R) -> Option<R> {
        self.conns.with(self.now, id, work)
    }

    /// Asks for a connection.
    pub(super) fn dial(&mut self, via: Via) {
        self.dials.dial(self.voice, via);
    }

    /// Whether the caller has said that it sends no more, which came before the call was to wait (R1.97): its
    /// connection is closed then.
    pub(super) fn caller_has_gone(&mut self, id: CallId) -> bool {
        let Some(Call { origin: Origin::Rpc { conn, .. } | Origin::Http { conn, .. }, .. }) = self.calls.get(id) else {
            return true;
        };
        let conn = *conn;
        if !self.conns.has_peer_finished(conn) {
            return false;
        }
        self.with(conn, |now, c| c.close(now));
        true
    }
}

/// What becomes of a call.
#[derive(Debug)]
#[must_use]
pub(super) enum Next {
    /// Nothing now: it waits in a table, or its caller is gone.
    Wait,
    /// Who serves it is decided anew.
    Route,
    /// Its handler runs here.
    Run,
    /// It waits for a leader.
    Hold,
    /// It was handed to the outbound calls, and this is known of its connection already.
    Sent(Vec<Effect>),
    /// It is answered.
    Answer(Reply),
    /// It is a write that was applied before, and is answered as it was then.
    Repeat(Arc<Answered>),
    /// It ends with an error of this server.
    Fail(String),
    /// It ends with the error of another server.
    FailAs(String, Class),
}

impl Next {
    pub(super) fn fail(text: impl Into<String>) -> Next {
        Next::Fail(text.into())
    }

    /// An answer without effects.
    pub(super) fn answer(result: ReplyResult) -> Next {
        Next::Answer(Reply { result, effects: Vec::new() })
    }
}
