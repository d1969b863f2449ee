//! Work for the handler threads: handed over, and given back to whoever wanted it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::{Caller, Ctx};
use crate::base::id::CallId;
use crate::base::slab::Key;

use super::http::Showing;
use super::port::{Job, Work};

/// What a job was for.
pub(super) enum Wanted {
    /// A call.
    Call(CallId),
    /// Equal queries that are parked; they have seen all up to this index.
    Group(Key, u64),
    /// A streaming call.
    Stream(Key),
    /// An HTTP reply.
    Show(Showing),
    /// Variables under a new key; which run of that.
    Reseal(u64),
    /// An archive to restore; which run of that.
    Restore(u64),
    /// A digest of the state.
    Digest,
}

/// Jobs that are with the handler threads.
#[derive(Default)]
pub(super) struct Jobs {
    wanted: BTreeMap<CallId, Wanted>,
    last: u64,
}

impl Jobs {
    /// A job for the handler threads, which know what `ctx` says now.
    pub(super) fn begin(&mut self, work: Work, caller: Arc<Caller>, ctx: &Ctx, wanted: Wanted) -> Job {
        self.last += 1;
        let id = CallId(self.last);
        self.wanted.insert(id, wanted);
        Job { id, work, caller, ctx: Arc::new(ctx.clone()) }
    }

    /// A job came back: what it was for.
    pub(super) fn end(&mut self, job: CallId) -> Option<Wanted> {
        self.wanted.remove(&job)
    }
}
