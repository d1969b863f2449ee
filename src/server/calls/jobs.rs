//! Tracks the jobs on the handler pool, so that each result reaches the part of the server that asked for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::api::{Caller, Ctx};
use crate::base::id::CallId;
use crate::base::slab::Key;
use crate::server::budget::replies::SharedReply;
use crate::server::io::work::{AppliedWrite, LargeRequest};
use crate::server::io::{Job, Work};

/// The purpose of a job, which determines where its result goes.
pub(in crate::server) enum JobPurpose {
    /// A call.
    Call(CallId),
    /// Parsing a call's request. Holds the request of an RPC, which is parsed on the event loop if the pool is full: a
    /// refusal must say whether an earlier attempt may have been applied, and only the body tells.
    Parse(CallId, Option<LargeRequest>),
    /// Building the reply to a call's write.
    Finish(CallId, Arc<AppliedWrite>),
    /// A group of identical parked queries, and the index up to which they have seen every change.
    Group(Key, u64),
    /// A streaming call.
    Stream(Key),
    /// Rendering an HTTP response.
    Show(Arc<SharedReply>),
    /// Re-encrypting variables under a new key, with the number of the run.
    Reencrypt(u64),
    /// Unpacking an archive to restore, with the number of the run.
    Restore(u64),
    /// Compressing a piece of this stream's archive.
    Download(Key),
    /// A digest of the state.
    Digest,
}

/// The call or the group of parked queries that waits for a job, and may leave before it has run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server) enum JobOwner {
    Call(CallId),
    Group(Key),
}

impl JobPurpose {
    fn owner(&self) -> Option<JobOwner> {
        match self {
            JobPurpose::Call(id) => Some(JobOwner::Call(*id)),
            JobPurpose::Group(group, _) => Some(JobOwner::Group(*group)),
            _ => None,
        }
    }
}

/// The jobs that are on the handler pool.
#[derive(Default)]
pub(in crate::server) struct Jobs {
    wanted: BTreeMap<CallId, JobPurpose>,
    /// The flags of [`Ctx::is_abandoned`].
    flags: BTreeMap<JobOwner, Arc<AtomicBool>>,
    last: u64,
}

impl Jobs {
    /// Registers a job and returns it.
    pub(in crate::server) fn begin(
        &mut self,
        work: Work,
        caller: Arc<Caller>,
        mut ctx: Ctx,
        wanted: JobPurpose,
    ) -> Job {
        self.last += 1;
        let id = CallId(self.last);
        ctx.is_abandoned = wanted.owner().map(|owner| Arc::clone(self.flags.entry(owner).or_default()));
        self.wanted.insert(id, wanted);
        Job { id, work, caller, ctx: Arc::new(ctx) }
    }

    /// Removes a finished job and returns its purpose.
    pub(in crate::server) fn end(&mut self, job: CallId) -> Option<JobPurpose> {
        let wanted = self.wanted.remove(&job)?;
        if let Some(owner) = wanted.owner() {
            self.flags.remove(&owner);
        }
        Some(wanted)
    }

    /// Tells the job of an owner that has gone, if it has one, to stop or not to begin.
    pub(in crate::server) fn abandon(&mut self, owner: JobOwner) {
        if let Some(flag) = self.flags.remove(&owner) {
            flag.store(true, Ordering::Relaxed);
        }
    }
}
