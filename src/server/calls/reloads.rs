//! Holds the calls that ask for a reload until its result is known.

use std::time::Duration;

use serde_json::json;

use crate::api::outcome::{Reply, ReplyResult};
use crate::api::service::agent_call::{AgentCall, TokenOrders};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::server::calls::audit;
use crate::server::context::{Next, ServerContext};
use crate::server::io::{Output, ServicesReload};
use crate::server::tables::calls::{Calls, Step};
use crate::wire::body::agent::ReloadResponse;
use crate::wire::body::catalog::CatalogResponse;
use crate::wire::class::{Class, with_status};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Bytes, Msg};

/// Longest wait for the files to be read, which may be on a disk that hangs.
const RELOAD_WAIT: Duration = Duration::from_secs(30);

fn is_waiting(calls: &mut Calls, id: CallId) -> bool {
    calls.active(id).is_some_and(|active| matches!(active.step(), Step::Reloading { .. }))
}

/// Returns the error of a call that has waited too long.
pub(in crate::server) fn overdue() -> String {
    format!("the files were not read within {RELOAD_WAIT:?}: check their disk, and the log for the result")
}

/// The calls that wait for the result of a reload.
#[derive(Default)]
pub(in crate::server) struct Reloads {
    /// The token of `agent/token/agent_recovery`, which takes the place of the configured one.
    pub(in crate::server) recovery_token: Option<crate::base::secret::Token>,
    waiting: Vec<CallId>,
    /// The calls that wait for a reload of only the services' files, if one is in progress.
    for_services: Option<Vec<CallId>>,
    next_for_services: Vec<CallId>,
    /// The work that the waiting calls ask of the next reload.
    next: ServicesReload,
    /// The tokens that the last reload that has begun stores.
    storing: TokenOrders,
}

impl Reloads {
    /// Leaves a call waiting whose effect has started a reload.
    pub(in crate::server) fn await_reload(&mut self, cx: &mut ServerContext<'_>, id: CallId) {
        let now = cx.now;
        self.waiting.retain(|other| is_waiting(cx.calls, *other));
        cx.calls.enter(id, Step::Reloading { deadline: now + RELOAD_WAIT });
        self.waiting.push(id);
    }

    /// Answers the waiting calls. If there are none, a signal has started the reload.
    pub(in crate::server) fn on_reload_ended(
        &mut self,
        cx: &mut ServerContext<'_>,
        result: Result<Vec<String>, String>,
    ) {
        cx.outputs.metrics.set(Id::ReloadFailed, f64::from(result.is_err()));
        if self.waiting.is_empty() {
            let result = result.as_ref().map(|_| 0).map_err(|why| (why.as_str(), Class::Refused));
            audit::without_caller(cx, methods::HoldfastReload::NAME, "signal", result);
        }
        let result = match result {
            Ok(needs_restart) => ReplyResult::Body(ReloadResponse { reloaded: true, needs_restart }.to_shared()),
            Err(why) => ReplyResult::Error(with_status(400, why)),
        };
        for id in std::mem::take(&mut self.waiting) {
            if is_waiting(cx.calls, id) {
                cx.calls.resume(id, Next::Answer(Reply::of(result.clone())));
            }
        }
    }

    /// Starts to read the files of `node.services_dir` for Consul's `agent/reload`, and leaves the call waiting. The
    /// caller needs no token, because it cannot choose what the files say.
    pub(in crate::server) fn reload_services(&mut self, cx: &mut ServerContext<'_>, id: CallId, is_allowed: bool) {
        if !is_allowed {
            let text = "Permission denied: the files of services are reloaded only over loopback, or with a token \
                        that may write the agent";
            return cx.calls.fail(id, with_status(403, text));
        }
        self.next.reads_services = true;
        self.await_services_reload(cx, id);
    }

    /// Starts to store a token of `agent/token/`, and leaves the call waiting.
    pub(in crate::server) fn set_tokens(&mut self, cx: &mut ServerContext<'_>, id: CallId, orders: TokenOrders) {
        self.next.tokens = orders.or(std::mem::take(&mut self.next.tokens));
        self.await_services_reload(cx, id);
    }

    /// Returns the tokens that the reload in progress stores.
    pub(in crate::server) fn token_orders(&self) -> Option<&TokenOrders> {
        self.for_services.as_ref().map(|_| &self.storing)
    }

    fn await_services_reload(&mut self, cx: &mut ServerContext<'_>, id: CallId) {
        let now = cx.now;
        self.next_for_services.retain(|other| is_waiting(cx.calls, *other));
        cx.calls.enter(id, Step::Reloading { deadline: now + RELOAD_WAIT });
        self.next_for_services.push(id);
        self.start_services_reload(cx);
    }

    /// Starts a reload for the calls that have come since the last one began, which may have missed their changes.
    fn start_services_reload(&mut self, cx: &mut ServerContext<'_>) {
        let (served, next) = (&mut self.for_services, &mut self.next_for_services);
        if served.is_none() && !next.is_empty() {
            (*served, self.storing) = (Some(std::mem::take(next)), self.next.tokens.clone());
            cx.outputs.output(Output::ReloadServices(std::mem::take(&mut self.next)));
        }
    }

    /// Answers the calls that have waited for the files of services. After a success, one of them may still be unread.
    pub(in crate::server) fn on_services_reloaded(
        &mut self,
        cx: &mut ServerContext<'_>,
        result: Result<Option<String>, String>,
    ) {
        let served = self.for_services.take();
        self.start_services_reload(cx);
        for id in served.into_iter().flatten() {
            if is_waiting(cx.calls, id) {
                let Some(active) = cx.calls.active(id) else { continue };
                let accessor = std::mem::take(&mut active.accessor);
                let sets_token = active.for_agent.as_ref().is_some_and(|it| matches!(it.call, AgentCall::SetToken(_)));
                let error = result.as_ref().err().map(|why| with_status(400, why));
                audit::relay_command(cx, id, accessor, Some(error.as_deref().unwrap_or_default()));
                let unread = result.as_ref().ok().and_then(Option::as_ref).filter(|_| !sets_token);
                let json = Bytes(unread.map(|why| json!({ "Unread": why }).to_string().into()).unwrap_or_default());
                let done = || ReplyResult::Body(CatalogResponse { json, ..CatalogResponse::default() }.to_shared());
                cx.calls.resume(id, Next::Answer(Reply::of(error.clone().map_or_else(done, ReplyResult::Error))));
            }
        }
    }
}
