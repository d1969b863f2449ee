//! Holds the calls that need the keys of an auth method, and limits the rate at which those are fetched.
//!
//! A call waits for a fetch that begins after its arrival, since an earlier one may miss a key that is new. A caller that
//! names unknown keys can therefore delay the logins with a new key, but not make them fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::acl::consul::key_updates;
use crate::api::acl::jwt::keys::{FetchedKeys, KeySource};
use crate::api::outcome::KeyWait;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::{Next, ServerContext};
use crate::server::io::Output;
use crate::server::tables::calls::{Calls, Step};
use crate::wire::body::consul_acl::JwtKey;

/// Least time between the beginnings of two fetches from one source.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of sources that are fetched from at once.
const FETCHES_MAX: usize = 32;

/// The fetches from one source.
#[derive(Default)]
struct Fetches {
    /// The beginning of the last fetch, which may lie ahead.
    begins_at: Instant,
    /// The calls that wait for that fetch, unless it has ended.
    waiting: Option<Vec<CallId>>,
    /// The calls that have arrived since its beginning.
    later: Vec<CallId>,
}

/// The sources that have been fetched from lately.
#[derive(Default)]
pub(in crate::server) struct KeyFetches(BTreeMap<KeySource, Fetches>);

fn is_waiting(calls: &mut Calls, id: CallId) -> bool {
    calls.active(id).is_some_and(|active| matches!(active.step(), Step::FetchingKeys { .. }))
}

/// Ends the wait of a call, whose handler must then do with the keys that are known.
pub(in crate::server) fn end_wait(calls: &mut Calls, id: CallId) -> Next {
    calls.active(id).into_iter().for_each(|active| active.last_run = true);
    Next::Route
}

impl Fetches {
    fn begin(&mut self, cx: &mut ServerContext<'_>, source: &KeySource, at: Instant) {
        (self.begins_at, self.waiting) = (at.max(cx.now), Some(std::mem::take(&mut self.later)));
        cx.outputs.output(Output::FetchKeys { source: source.clone(), delay: self.begins_at.since(cx.now) });
    }
}

impl KeyFetches {
    /// Leaves a call waiting for keys.
    pub(in crate::server) fn await_keys(&mut self, cx: &mut ServerContext<'_>, id: CallId, wait: KeyWait) -> Next {
        let now = cx.now;
        self.0.retain(|_, fetches| fetches.waiting.is_some() || now < fetches.begins_at + INTERVAL);
        let is_new = !self.0.contains_key(&wait.source);
        if is_new && self.0.len() >= FETCHES_MAX {
            return end_wait(cx.calls, id);
        }
        cx.calls.enter(id, Step::FetchingKeys { deadline: now + wait.limit });
        let fetches = self.0.entry(wait.source.clone()).or_default();
        let list = fetches.waiting.as_mut().filter(|_| now <= fetches.begins_at).unwrap_or(&mut fetches.later);
        // A fetch that hangs must not keep the IDs of all calls that have given up.
        if list.len() == list.capacity() {
            list.retain(|other| is_waiting(cx.calls, *other));
        }
        list.push(id);
        if fetches.waiting.is_none() {
            fetches.begin(cx, &wait.source, if is_new { now } else { fetches.begins_at + INTERVAL });
        }
        Next::Wait
    }

    /// Stores the keys of a fetch, and resumes the calls that have waited for it. Returns the results that their handlers must see.
    pub(in crate::server) fn on_fetched(
        &mut self,
        cx: &mut ServerContext<'_>,
        source: KeySource,
        result: Result<Vec<JwtKey>, String>,
    ) -> Arc<BTreeMap<KeySource, FetchedKeys>> {
        let (mut all, wall) = (BTreeMap::clone(&cx.ctx.fetched_keys), cx.ctx.wall);
        if let Err(why) = &result
            && all.get(&source).is_none_or(|last| last.error.as_ref() != Some(why))
        {
            cx.outputs
                .log(Level::Warn, format!("cannot fetch the keys of an auth method: url={source:?} error={why:?}"));
        }
        if let (Ok(keys), true) = (&result, cx.ctx.is_leader) {
            // No member lacks this command, or it could not read the methods.
            for update in key_updates(&source, keys, &cx.current_state.load(), cx.ctx) {
                cx.writes.propose_own(update, OwnProposal::Other);
            }
        }
        if let Some(fetches) = self.0.get_mut(&source) {
            for id in fetches.waiting.take().into_iter().flatten() {
                if is_waiting(cx.calls, id) {
                    let next = end_wait(cx.calls, id);
                    cx.calls.resume(id, next);
                }
            }
            fetches.later.retain(|id| is_waiting(cx.calls, *id));
            if !fetches.later.is_empty() {
                fetches.begin(cx, &source, fetches.begins_at + INTERVAL);
            }
        }
        all.retain(|_, fetched| fetched.is_fresh(wall));
        let fetched = FetchedKeys::new(wall, result, all.get(&source));
        all.insert(source, fetched);
        Arc::new(all)
    }
}
