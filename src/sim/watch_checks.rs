//! Checks that blocking queries of Consul's catalog lose no change, against the answers of plain reads.
//!
//! A watcher follows a sequence of states, and runs again only when the server's table of parked queries wakes it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::context::SimContext;
use super::mutants::fault::Mutant;
use crate::api::outcome::{Outcome, Park, Reply, ReplyResult, Shown};
use crate::api::{self, Caller, Ctx};
use crate::base::id::CallId;
use crate::base::time::WallTime;
use crate::server::calls::handlers::initial_ctx;
use crate::server::io::ClusterFile;
use crate::server::tables::parked::{Parked, Query};
use crate::state::State;
use crate::state::watch::{Touched, WatchKey};
use crate::wire::body::catalog::{CatalogRequest, CatalogResponse, view};
use crate::wire::msgpack::Msg;

/// Number of nodes and of services that get watchers of their own.
const NAMES_MAX: usize = 3;

/// A query, and the last answer that its caller has.
struct Watcher {
    request: CatalogRequest,
    answer: Vec<u8>,
    /// `None` until the query has been parked.
    park: Option<Park>,
    /// An earlier index and its answer, with which a caller comes back late.
    earlier: (u64, Vec<u8>),
}

/// The watchers of one server.
struct Watchers {
    ctx: Ctx,
    all: Vec<Watcher>,
    /// Number of answers that were equal to the caller's last one.
    repetitions: usize,
}

fn query(request: &CatalogRequest) -> Option<Query> {
    let caller = Arc::new(Caller::at(([127, 0, 0, 1], 0).into()));
    Some(Query { method: api::method("Holdfast.Catalog").ok()?, body: request.to_sparse(), base: 0, caller })
}

/// Returns the index and the JSON of an answer, or else the wait.
fn run(request: &CatalogRequest, state: &State, ctx: &Ctx) -> Result<(u64, Vec<u8>), Option<Park>> {
    let Query { method, body, caller, .. } = query(request).ok_or(None)?;
    match api::run_call(method, &body, 0, &caller, false, state, ctx) {
        Outcome::Reply(Reply { result: ReplyResult::Body(body), .. }) => {
            CatalogResponse::from_bytes(&body).map(|reply| (reply.meta.index, reply.json.0)).map_err(|_| None)
        }
        Outcome::Park(Park { shown: shown @ Some(Shown::WANTED), .. }) => {
            run(request, state, &Ctx { shown, ..ctx.clone() })
        }
        Outcome::Park(park) => Err(Some(park)),
        _ => Err(None),
    }
}

fn after(index: u64, request: &CatalogRequest) -> CatalogRequest {
    let mut request = request.clone();
    request.query.min_query_index = index;
    request
}

/// Returns queries of each kind, for some of the names that these states have.
fn queries_about<'a>(states: impl Iterator<Item = &'a State> + Clone) -> Vec<CatalogRequest> {
    let ask = |view: &str, name: &str| CatalogRequest { view: view.into(), name: name.into(), ..Default::default() };
    let nodes = BTreeSet::from_iter(states.clone().flat_map(|it| it.nodes_from("")).map(|it| (&it.name, &it.id)));
    let services = BTreeSet::from_iter(states.flat_map(|it| it.services_from("")).map(|it| &it.name));
    let mut all = Vec::from(["critical", "warning", "passing"].map(|status| ask(view::CHECKS, status)));
    all.extend([ask(view::NODES, ""), ask(view::SERVICES, "")]);
    for (name, id) in nodes.iter().take(NAMES_MAX - 1).chain(nodes.last()) {
        all.extend([ask(view::NODE_HEALTH, name), ask(view::NODE, name), ask(view::NODE_SERVICES, id)]);
    }
    all.extend(services.into_iter().take(NAMES_MAX).map(|name| ask(view::SERVICE_HEALTH, name)));
    all
}

impl Watchers {
    fn new(ctx: Ctx, requests: Vec<CatalogRequest>) -> Watchers {
        let watcher = |request| Watcher { request, answer: Vec::new(), park: None, earlier: (0, Vec::new()) };
        Watchers { ctx, all: requests.into_iter().map(watcher).collect(), repetitions: 0 }
    }

    /// Takes the state after an entry, and what that entry has touched.
    ///
    /// # Errors
    /// A query waits although its caller's answer is out of date.
    fn follow(&mut self, state: &State, touched: &Touched) -> Result<(), String> {
        let (index, mut touched) = (state.api_index(), touched.clone());
        touched.keys.extend((state.liveness_index().max(state.services_index()) >= index).then(WatchKey::agents));
        for Watcher { request, answer, park, earlier } in &mut self.all {
            let lost = |how: &str| format!("a watcher of {} {:?} {how} at index {index}", request.view, request.name);
            let plain = run(&after(0, request), state, &self.ctx).map_err(|_| lost("cannot read"))?;
            if earlier.0 <= 1 || run(&after(earlier.0, request), state, &self.ctx).is_ok() {
                earlier.clone_from(&plain);
            } else if earlier.1 != plain.1 {
                return Err(lost("that comes back has lost a change"));
            }
            let is_woken = park.as_ref().zip(query(request)).is_none_or(|(park, query)| {
                let mut parked = Parked::default();
                parked.park(CallId(1), query, &park.keys, 0);
                !parked.touch(&touched, index.0).is_empty()
            });
            if is_woken {
                self.ctx.shown = park.as_ref().and_then(|park| park.shown);
                let mut outcome = run(request, state, &self.ctx);
                self.ctx.shown = None;
                if let Ok((index, new)) = outcome {
                    self.repetitions += usize::from(new == *answer);
                    (request.query.min_query_index, *answer) = (index, new);
                    outcome = run(request, state, &self.ctx);
                }
                *park = outcome.err().flatten();
            }
            if *answer != plain.1 {
                let CatalogRequest { view, name, .. } = request;
                return Err(format!("a watcher of {view} {name:?} has lost a change at index {index}"));
            }
        }
        Ok(())
    }
}

/// Runs watchers through the log of a world with services.
pub(super) fn check(cx: &mut SimContext) {
    if cx.history.machines.all.is_empty() {
        return;
    }
    let mut settings = cx.options.settings(0, 0, ClusterFile::default());
    settings.acl_enabled = false;
    let is_of_catalog = |it: &State| {
        [it.nodes_index(), it.liveness_index(), it.services_index(), it.servers_index()].contains(&it.api_index())
    };
    let mut changes =
        Vec::from_iter(cx.oracle.changes().filter(|(state, touched)| touched.everything || is_of_catalog(state)));
    let queries = queries_about(changes.iter().map(|(state, _)| state));
    let mut watchers = Watchers::new(initial_ctx(&settings, WallTime::from_unix_nanos(0)), queries);
    for (state, touched) in &mut changes {
        if cx.fault(Mutant::ServiceLoseNameTouch, 100) {
            touched.names.clear();
        }
        if let Err(violation) = watchers.follow(state, touched) {
            return cx.violation(violation);
        }
    }
}

#[cfg(test)]
mod tests;
