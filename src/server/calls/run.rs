//! Runs a job of the handler pool, as a pure function of the job and a snapshot of the state.
//!
//! A handler that panics fails its own request and nothing else.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::api::service::catalog::filter_object;
use crate::api::{self, Ctx, Request, replay};
use crate::base::panics::panic_text;
use crate::state::State;
use crate::wire::body::catalog::CatalogResponse;
use crate::wire::class::with_status;
use crate::wire::msgpack::{Bytes, Msg};

use crate::api::memory::smallest_limit;
use crate::server::conns::http_cache::render_response;
use crate::server::io::work::{AppliedWrite, Attempt};
use crate::server::io::{Job, JobOutcome, Work};
use crate::server::tables::parked::Query;
use crate::server::tasks::reencrypt::reencrypt;
use crate::server::tasks::restore::free_space::FreeSpace;
use crate::server::tasks::restore::unpack;

impl AppliedWrite {
    /// Builds the reply.
    pub(in crate::server) fn reply(&self, state: &State, ctx: &Ctx) -> Outcome {
        match &self.0 {
            Attempt::First(finish, resolved) => api::finish(finish, resolved, state, ctx),
            Attempt::Repeated(Query { method, body, base, caller }, answered) => {
                let request = Request { method: method.name, body, base: *base, caller, last_run: true };
                replay::repeat(method, &request, answered, state, ctx)
            }
        }
    }
}

/// Runs a job against a snapshot of the state.
///
/// Never panics: a handler's panic comes back as `JobOutcome::Panicked`.
pub fn run_job(job: &Job, state: &State) -> JobOutcome {
    // A handler takes everything by shared reference and the state is immutable, so that nothing half-changed can be
    // seen after a panic.
    match catch_unwind(AssertUnwindSafe(|| run_work(job, state))) {
        Ok(outcome) => outcome,
        Err(payload) => JobOutcome::Panicked(panic_text(payload.as_ref())),
    }
}

fn run_work(job: &Job, state: &State) -> JobOutcome {
    // The loop drops the outcome of an abandoned job.
    if job.ctx.is_abandoned.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
        return JobOutcome::Call(Outcome::Reply(Reply::of(ReplyResult::Error("the caller has gone".to_owned()))));
    }
    match &job.work {
        Work::Call { method, body, base, last_run } => {
            let request = Request { method: method.name, body, base: *base, caller: &job.caller, last_run: *last_run };
            JobOutcome::Call((method.run)(&request, state, &job.ctx))
        }
        Work::Streaming { method, body, base } => {
            let request = Request { method: method.name, body, base: *base, caller: &job.caller, last_run: true };
            JobOutcome::Streaming((method.run)(&request, state, &job.ctx))
        }
        Work::Filter { json, filter } => {
            let result = match filter_object(json, filter, &job.ctx) {
                Ok(json) => ReplyResult::Body(CatalogResponse { json: Bytes(json), ..Default::default() }.to_shared()),
                Err(why) => ReplyResult::Error(with_status(400, format_args!("filter: {why}"))),
            };
            JobOutcome::Call(Outcome::Reply(Reply::of(result)))
        }
        Work::Parse(request) => request.parse(),
        Work::Finish(write) => JobOutcome::Call(write.reply(state, &job.ctx)),
        Work::Show { view, result } => JobOutcome::Shown(render_response(view, result)),
        Work::Reseal { most } => JobOutcome::Resealed(reencrypt(*most, state, &job.ctx)),
        Work::Digest { index, state } => JobOutcome::Digested { index: *index, digest: state.table_digests() },
        Work::Compress(archive) => JobOutcome::Compressed(archive.next_piece()),
        Work::Restore { archive, tokens } => {
            let cipher = job.ctx.cipher.as_deref().filter(|_| state.stores_digests());
            let unpacked = unpack(archive, cipher, tokens, &FreeSpace::beside(state, smallest_limit(&job.ctx)));
            JobOutcome::Unpacked(unpacked.map(Arc::new))
        }
    }
}
