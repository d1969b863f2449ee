//! Holds the calls that ask for a reload until its result is known.

use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::{Effect, Reply, ReplyResult};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::context::{Next, context};
use crate::server::io::{NodeSetup, Output};
use crate::server::tables::calls::{Calls, Step};
use crate::wire::body::agent::ReloadResponse;
use crate::wire::body::catalog::CatalogResponse;
use crate::wire::class::with_status;
use crate::wire::msgpack::Msg;

/// Longest wait for the files to be read, which may be on a disk that hangs.
const RELOAD_WAIT: Duration = Duration::from_secs(30);

fn is_waiting(calls: &mut Calls, id: CallId) -> bool {
    calls.active(id).is_some_and(|active| matches!(active.step(), Step::Reloading { .. }))
}

impl Server {
    /// Performs the effects of a call, of which one starts a reload, and leaves the call waiting.
    pub(super) fn await_reload(&mut self, now: Instant, id: CallId, effects: Vec<Effect>) {
        self.effects_for(now, id, effects);
        self.reload_calls.retain(|other| is_waiting(&mut self.calls, *other));
        self.calls.enter(id, Step::Reloading { deadline: now + RELOAD_WAIT });
        self.reload_calls.push(id);
    }

    /// Answers the waiting calls. If there are none, a signal has started the reload.
    pub(super) fn on_reload_ended(&mut self, now: Instant, result: Result<Vec<String>, String>) {
        self.outputs.metrics.set(Id::ReloadFailed, f64::from(result.is_err()));
        self.health.observations.has_refused_reload = result.is_err();
        self.health.check_soon();
        if self.reload_calls.is_empty() {
            let result = result.as_ref().map(|_| 0).map_err(String::as_str);
            audit::without_caller(context!(self, now), "Holdfast.Reload", "signal", result);
        }
        let result = match result {
            Ok(needs_restart) => ReplyResult::Body(ReloadResponse { reloaded: true, needs_restart }.to_shared()),
            Err(why) => ReplyResult::Error(with_status(400, why)),
        };
        for id in std::mem::take(&mut self.reload_calls) {
            if is_waiting(&mut self.calls, id) {
                self.calls.resume(id, Next::Answer(Reply::of(result.clone())));
            }
        }
    }

    /// Starts to read the files of `node.services_dir` for Consul's `agent/reload`, and leaves the call waiting. The
    /// caller needs no token, because it cannot choose what the files say.
    pub(super) fn reload_services(&mut self, now: Instant, id: CallId, is_from_here: bool) {
        if !is_from_here {
            let text = with_status(403, "Permission denied: the files of services are reloaded only over loopback");
            return self.calls.fail(id, text);
        }
        self.service_reload_calls.1.retain(|other| is_waiting(&mut self.calls, *other));
        self.calls.enter(id, Step::Reloading { deadline: now + RELOAD_WAIT });
        self.service_reload_calls.1.push(id);
        self.start_services_reload();
    }

    /// Starts a reload for the calls that have come since the last one began, which may have missed their changes.
    fn start_services_reload(&mut self) {
        let (served, next) = &mut self.service_reload_calls;
        if served.is_none() && !next.is_empty() {
            *served = Some(std::mem::take(next));
            self.outputs.output(Output::ReloadServices);
        }
    }

    /// Gives the agent its new services, and answers the waiting calls.
    pub(super) fn on_services_reloaded(&mut self, now: Instant, result: Result<Arc<NodeSetup>, String>) {
        if let Some((relay, setup)) = self.settings.relay.as_mut().zip(result.as_ref().ok()) {
            relay.node = Some(Arc::clone(setup));
            self.with_agent(now, |agent, cx, links| agent.reload(cx, links));
            self.health.check_soon();
        }
        let error = result.err().map(|why| with_status(400, why));
        let served = self.service_reload_calls.0.take();
        self.start_services_reload();
        for id in served.into_iter().flatten() {
            if is_waiting(&mut self.calls, id) {
                audit::relay_command(context!(self, now), id, String::new(), error.as_deref().unwrap_or_default());
                let done = || ReplyResult::Body(CatalogResponse::default().to_shared());
                self.calls.resume(id, Next::Answer(Reply::of(error.clone().map_or_else(done, ReplyResult::Error))));
            }
        }
    }

    pub(super) fn on_reload_overdue(&mut self, now: Instant, id: CallId) {
        let text =
            format!("the files were not read within {RELOAD_WAIT:?}: check their disk, and the log for the result");
        self.calls.fail(id, text);
    }
}
