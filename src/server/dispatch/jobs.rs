//! Starts jobs on the handler pool, and dispatches the jobs' results.

use std::borrow::Borrow;
use std::sync::Arc;

use log::Level;

use crate::api::Caller;
use crate::api::http::reply::text_reply;
use crate::api::outcome::{Finish, Outcome, Reply, StreamOutcome};
use crate::api::var::write::queue_if_held;
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::accounting;
use crate::server::calls::audit::{self, gate::Waiter};
use crate::server::calls::handlers::own_caller;
use crate::server::calls::jobs::JobPurpose;
use crate::server::calls::sessions;
use crate::server::conns::http_cache::render_here;
use crate::server::context::{Next, context};
use crate::server::io::work::AppliedWrite;
use crate::server::io::{JobOutcome, Output, Work};
use crate::server::tables::calls::Step;
use crate::server::tasks;
use crate::wire::class::{ErrorKind, with_status};

impl Server {
    /// Builds the reply to a write that has been applied: now if that `is_small`, and otherwise on the pool.
    pub(super) fn reply_to_write(
        &mut self,
        now: Instant,
        id: CallId,
        write: impl Borrow<AppliedWrite> + Into<Arc<AppliedWrite>>,
        is_small: bool,
    ) {
        let mut values = self.run_values(Some(id));
        let Some(active) = self.calls.active(id) else { return };
        // Only a repeated reply depends on the stamp.
        values.stamp.take_if(|_| !active.is_replayed);
        if is_small {
            let outcome = values.lend(&mut self.ctx, |ctx| write.borrow().reply(&self.current_state.load(), ctx));
            return self.resume_with(now, id, outcome);
        }
        let (write, caller, ctx) = (write.into(), Arc::clone(&active.query.caller), values.with(self.ctx.clone()));
        self.calls.enter(id, Step::Running { seen: 0 });
        let job = self.jobs.begin(Work::Finish(Arc::clone(&write)), caller, ctx, JobPurpose::Finish(id, write));
        self.outputs.output(Output::Run(job));
    }

    /// Acts on the outcome of a handler that has not run as a step of its call.
    pub(in crate::server) fn resume_with(&mut self, now: Instant, id: CallId, outcome: Outcome) {
        let next = self.on_outcome(now, id, outcome);
        self.calls.resume(id, next);
    }

    /// Acts on the outcome of a handler that ran on the pool, against a state that may have changed since.
    fn on_late_outcome(&mut self, now: Instant, id: CallId, outcome: Outcome) {
        let Some(active) = self.calls.active(id) else { return };
        let state = self.current_state.load_full();
        if let Some(answered) = sessions::applied_meanwhile(active, &state) {
            return self.calls.resume(id, Next::Repeat(answered));
        }
        // A caller whose lock was taken meanwhile must queue, or it could overtake those that wait.
        let queue = match &outcome {
            Outcome::Propose { finish: Finish::VarApply(write), .. } => queue_if_held(write, &state),
            _ => None,
        };
        self.resume_with(now, id, queue.map_or(outcome, Outcome::Queue));
    }

    /// Submits the server's own work, which has no caller, to the handler pool.
    pub(super) fn run_own(&mut self, work: Work, wanted: JobPurpose) {
        self.submit_job(work, own_caller(), wanted);
    }

    /// Submits work to the handler pool that needs nothing from the table of calls.
    pub(super) fn submit_job(&mut self, work: Work, caller: Arc<Caller>, wanted: JobPurpose) {
        let ctx = self.own_ctx();
        self.outputs.output(Output::Run(self.jobs.begin(work, caller, ctx, wanted)));
    }

    /// Dispatches the outcome of a finished job according to its purpose.
    pub(super) fn on_job_done(&mut self, now: Instant, job: CallId, outcome: JobOutcome) {
        let Some(wanted) = self.jobs.end(job) else { return };
        let outcome = match (&wanted, outcome) {
            (JobPurpose::Parse(_, Some(request)), JobOutcome::Overloaded) => request.parse(),
            (_, outcome) => outcome,
        };
        if matches!(outcome, JobOutcome::Call(Outcome::Reply(Reply { kind: ErrorKind::OverBudget, .. }))) {
            self.streams.on_list_crowded_out(now);
        }
        match (wanted, outcome) {
            (JobPurpose::Call(id), JobOutcome::Call(outcome)) => self.on_late_outcome(now, id, outcome),
            (JobPurpose::Parse(id, _), JobOutcome::Parsed(parsed)) => self.on_parsed(now, id, *parsed),
            (JobPurpose::Parse(id, _), JobOutcome::Shown(reply)) => self.on_malformed(now, id, &reply),
            (JobPurpose::Finish(id, _), JobOutcome::Call(outcome)) => self.resume_with(now, id, outcome),
            // The write has taken effect, so it must not fail as overloaded.
            (JobPurpose::Finish(id, write), JobOutcome::Overloaded) => self.reply_to_write(now, id, write, true),
            (JobPurpose::Group(group, seen), JobOutcome::Call(outcome)) => {
                if self.parking.on_outcome(context!(self, now), group, seen, outcome) {
                    self.run_group(now, group);
                }
            }
            (JobPurpose::Stream(key), JobOutcome::Streaming(outcome)) => {
                accounting::stream_began(context!(self, now), &mut self.streams, key, &outcome);
                let since = self.current_state.load().api_index().0;
                match &outcome {
                    StreamOutcome::Refuse(_, kind) => {
                        audit::refused_stream(context!(self, now), &self.streams, key, *kind)
                    }
                    _ if !audit::records_stream(&self.streams, key) => {}
                    _ if self.settings.enforces_audit => {
                        return self.await_audit(now, Waiter::Stream(key, Box::new(outcome), since));
                    }
                    _ => audit::write_of_stream(context!(self, now), &self.streams, key, "started", ""),
                }
                self.open_stream(now, key, outcome, since);
            }
            (JobPurpose::Show(reply), JobOutcome::Shown(response)) => self.on_rendered(now, &reply, response),
            (JobPurpose::Reencrypt(run), JobOutcome::Resealed(batch)) => {
                self.drive_tasks(now, tasks::Input::Reencrypted { run, batch });
            }
            (JobPurpose::Download(key), JobOutcome::Compressed(piece)) => {
                self.with_streams(now, |streams, cx| streams.on_piece(cx, key, piece))
            }
            (JobPurpose::Download(key), JobOutcome::Overloaded) => self.streams.retry_piece(now, key),
            (JobPurpose::Restore(run), JobOutcome::Unpacked(result)) => self.on_unpacked(run, result),
            (JobPurpose::Digest, JobOutcome::Digested { index, digest }) => {
                self.peers.on_digested(context!(self, now), index, digest)
            }
            // The call has taken effect, so it must not fail as overloaded.
            (JobPurpose::Show(reply), JobOutcome::Overloaded) => {
                match reply.view.and_then(|view| render_here(&view, &reply.body)) {
                    Some(response) => self.on_rendered(now, &reply, response),
                    None => self.fail_job(now, JobPurpose::Show(reply), ErrorKind::Other, "internal error"),
                }
            }
            (wanted, JobOutcome::Overloaded) => {
                self.outputs.metrics.count(Id::HandlerOverload);
                let text = "server is overloaded: too many requests wait for a handler";
                self.fail_job(now, wanted, ErrorKind::Overloaded, text);
            }
            (wanted, outcome) => {
                self.outputs.metrics.count(Id::HandlerPanic);
                let text = if let JobOutcome::Panicked(text) = outcome { text } else { "another outcome".to_owned() };
                self.outputs.log(Level::Error, format!("a handler failed, please report this: {text}"));
                self.fail_job(now, wanted, ErrorKind::Other, "internal error");
            }
        }
    }

    fn fail_job(&mut self, now: Instant, wanted: JobPurpose, kind: ErrorKind, text: &str) {
        match wanted {
            JobPurpose::Call(id) | JobPurpose::Parse(id, _) => self.calls.resume(id, Next::refuse(kind, text)),
            JobPurpose::Finish(id, _) => self.calls.resume(id, Next::unknown(text)),
            JobPurpose::Group(group, _) => self.parking.resolve(&mut self.outputs, group, Reply::error(kind, text)),
            // The stream ends with the error in its method's own wrapper.
            JobPurpose::Stream(key) => {
                accounting::count_stream(context!(self, now), &mut self.streams, key, Some((kind, text)));
                self.with_streams(now, |streams, cx| streams.refuse(cx, key, &with_status(500, text)))
            }
            JobPurpose::Show(reply) => self.on_rendered(now, &reply, text_reply(500, text)),
            JobPurpose::Reencrypt(run) => self.drive_tasks(now, tasks::Input::ReencryptionFailed { run }),
            JobPurpose::Restore(run) => self.on_unpacked(run, Err(text.to_owned())),
            JobPurpose::Download(key) => self.with_streams(now, |streams, cx| streams.abort_download(cx, key)),
            JobPurpose::Digest => self.peers.on_digest_failed(),
        }
    }
}
