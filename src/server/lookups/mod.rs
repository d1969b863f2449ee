//! Answers lookups of services while the servers cannot.
//!
//! A lookup is forwarded like any call, and this module watches it. If its answer is late, the servers are asked in
//! turn for a stale read (`reads`). At the time limit, the lookup gets that result or the last one (`cache`). Results
//! are bodies of RPC replies, so nothing here depends on the caller's protocol.
//!
//! **Invariant:** only the leader can give a lookup a lower index than the caller has named or an equal lookup has got.

mod cache;
mod expiry;
pub(in crate::server) mod last;
mod reads;
mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult};
use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::forward::outbound::{OutboundResult, Ticket};
use crate::server::context::{Next, ServerContext};
use crate::server::forwarding::Forwarding;
use crate::server::tables::calls::Step;
use crate::server::usage::Usage;
use crate::server::waiting::holding::JITTER_FRACTION;
use crate::wire::class::{Class, ErrorCode, ErrorKind, NO_LEADER};

use self::reads::{Reads, StaleResult};
use self::request::{Key, Listing, Request, replace_fields};

/// Time after which a late answer causes the first stale read, and the time that a server gets before the next is asked.
const READ_AFTER: Duration = Duration::from_millis(500);
const READ_STAGGER: Duration = Duration::from_millis(200);
/// Time after which a late answer is replaced.
const ANSWER_AFTER: Duration = Duration::from_millis(1500);
/// Interval between rounds of stale reads for a lookup that keeps waiting.
const READ_AGAIN: Duration = Duration::from_secs(15);
/// Longest interval between the checks of a lookup, and the pause before a failed one is forwarded again.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Time for which a replaced answer counts as a sign of an outage: at least, and unless the leader answers a lookup.
const OUTAGE_MIN: Duration = Duration::from_secs(5);
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The most that the relay is known to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Reach {
    Leader,
    Followers,
    Nobody,
}

/// A lookup that has not been answered.
struct Lookup {
    request: Arc<Request>,
    /// Time of the next check; `None` if the caller accepts no old result.
    check_at: Option<Instant>,
    /// Time at which forwarding last failed.
    failed_at: Option<Instant>,
    /// Time since which the servers are known not to serve the lookup.
    unserved_since: Option<Instant>,
    /// The servers that the current round of stale reads has yet to ask, the next one last.
    unasked: Vec<Arc<str>>,
    /// Times of the next stale read, and of the next round.
    read_at: Instant,
    round_at: Instant,
    result: Option<StaleResult>,
}

/// The state machine of a relay's lookups.
#[derive(Default)]
pub(in crate::server) struct Lookups {
    by_call: BTreeMap<CallId, Lookup>,
    by_key: BTreeMap<Key, BTreeSet<CallId>>,
    timers: Timers<CallId>,
    reads: Reads,
    /// The last time at which an answer was replaced.
    replaced_at: Option<Instant>,
}

impl fmt::Debug for Lookups {
    // Requests contain tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookups").finish_non_exhaustive()
    }
}

/// Whether an error says that the servers could not serve a call, as opposed to judging it.
fn is_outage(ErrorCode { class, kind }: ErrorCode) -> bool {
    matches!(class, Class::NotSent | Class::Broken | Class::NotLeader | Class::LeadershipLost)
        || matches!(kind, ErrorKind::TimedOut | ErrorKind::Overloaded | ErrorKind::OverBudget)
}

impl Lookups {
    /// Returns the time at which to call [`Lookups::pop_due`].
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Watches a call that is about to be routed, if it is a lookup of services.
    pub(in crate::server) fn watch(&mut self, cx: &mut ServerContext<'_>, id: CallId, reach: Reach) {
        let (now, is_enabled) = (cx.now, cx.settings.answers_stale_lookups());
        let Some(active) = cx.calls.active(id).filter(|active| is_enabled && active.unparsed.is_none()) else { return };
        let Some(request) = Request::of(&active.query).map(Arc::new) else { return };
        active.fix_wait(now, cx.settings);
        let accepts_old = !active.fields.consistent && active.fields.seen == 0;
        let check_at = accepts_old.then_some(if reach == Reach::Leader { now + READ_AFTER } else { now });
        self.timers.reschedule(None, check_at, id);
        self.by_key.entry(request.key).or_default().insert(id);
        let lookup = Lookup {
            request,
            check_at,
            failed_at: None,
            unserved_since: None,
            unasked: Vec::new(),
            read_at: now,
            round_at: now,
            result: None,
        };
        self.by_call.insert(id, lookup);
    }

    /// Stops watching a call.
    pub(in crate::server) fn forget(&mut self, id: CallId) {
        let Some(Lookup { request, check_at, .. }) = self.by_call.remove(&id) else { return };
        self.timers.reschedule(check_at, None, id);
        if self.by_key.get_mut(&request.key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.by_key.remove(&request.key);
        }
    }

    /// Drops all results, including those that are on their way.
    pub(super) fn clear(&mut self) {
        self.reads = Reads::default();
        self.by_call.values_mut().for_each(|lookup| lookup.result = None);
    }

    fn schedule(&mut self, id: CallId, at: Instant) {
        if let Some(check_at) = self.by_call.get_mut(&id).and_then(|lookup| lookup.check_at.as_mut()) {
            self.timers.cancel(std::mem::replace(check_at, at), id);
            self.timers.set(at, id);
        }
    }

    /// Inspects the answer that a call is about to get. Returns the step to take instead, if any.
    pub(in crate::server) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        (result, code): (&ReplyResult, ErrorCode),
    ) -> Option<Next> {
        let lookup = self.by_call.get(&id)?;
        let (request, accepts_old) = (Arc::clone(&lookup.request), lookup.check_at.is_some());
        let next = match result {
            ReplyResult::Body(body) => {
                let next = self.on_listed(cx, id, &request, body);
                self.reads.verify(cx, forwarding, &request);
                next
            }
            _ if code.kind.rejects_token() => {
                self.reads.refuse(cx, forwarding, &request);
                None
            }
            _ if accepts_old && is_outage(code) => self.on_failed(cx, forwarding, id),
            _ => None,
        };
        if next.is_none() {
            self.forget(id);
        }
        next
    }

    /// Stores the reply to a lookup. If the caller's own stale read has met a lagging server, asks the leader instead.
    fn on_listed(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        request: &Request,
        body: &Arc<[u8]>,
    ) -> Option<Next> {
        let (now, active, listing) = (cx.now, cx.calls.active(id)?, Listing::parse(Arc::clone(body))?);
        if !active.fields.allow_stale {
            self.reads.cache.store(now, request, &listing, Some(active.since), cx.settings.memory_bytes);
            self.replaced_at.take_if(|at| now.since(*at) >= OUTAGE_MIN);
            return None;
        }
        let is_usable = listing.meta.index >= active.fields.min_query_index && !listing.is_uninformed();
        if is_usable && self.reads.cache.store(now, request, &listing, None, cx.settings.memory_bytes) {
            return None;
        }
        active.query.body = replace_fields(&active.query.body, &["AllowStale"], &[])?;
        (active.fields.allow_stale, active.answered_remotely) = (false, false);
        active.retries.start_anew();
        self.schedule(id, now);
        Some(Next::Route)
    }

    /// Holds a lookup that could not be forwarded, or replaces the error if its time is up.
    fn on_failed(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, id: CallId) -> Option<Next> {
        forwarding.cancel_forward(cx, id);
        let (now, active) = (cx.now, cx.calls.active(id)?);
        if now >= active.until.unwrap_or(active.since) + ANSWER_AFTER || cx.shutdown.is_draining() {
            let index_min = active.fields.min_query_index;
            let next = self.replace(cx, forwarding, id, index_min);
            if next.is_none() {
                cx.outputs.metrics.count_labelled(Id::RelayStaleLookups, "failed");
            }
            return next;
        }
        active.retries.start_anew();
        active.answered_remotely = false;
        cx.calls.enter(id, Step::Held { next: now + CHECK_EVERY });
        self.by_call.get_mut(&id)?.failed_at = Some(now);
        self.schedule(id, now);
        Some(Next::Wait)
    }

    /// Handles the end of one of the calls that this module has made.
    pub(super) fn on_result(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        call: (Ticket, &Arc<str>),
        how: OutboundResult,
    ) {
        let Some((key, result)) = self.reads.on_result(cx, forwarding, call, how) else { return };
        for id in self.by_key.get(&key).cloned().unwrap_or_default() {
            if let Some(lookup) = self.by_call.get_mut(&id).filter(|_| result.is_some()) {
                lookup.result.clone_from(&result);
                lookup.unasked.clear();
            }
            self.schedule(id, cx.now);
        }
    }

    /// Checks a lookup that is due, and returns its next step.
    pub(in crate::server) fn pop_due(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        reach: Reach,
    ) -> Option<(CallId, Next)> {
        let (_, id) = self.timers.pop_due(cx.now)?;
        Some((id, self.check(cx, forwarding, id, reach).unwrap_or(Next::Wait)))
    }

    fn check(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        reach: Reach,
    ) -> Option<Next> {
        let (now, has_replaced) = (cx.now, self.has_replaced(cx.now));
        let (active, lookup) = (cx.calls.active(id)?, self.by_call.get_mut(&id)?);
        let is_hopeless = reach == Reach::Nobody || (reach == Reach::Followers && active.needs_own_leader(cx.settings));
        let is_unserved = is_hopeless || lookup.failed_at.is_some_and(|at| now.since(at) <= ANSWER_AFTER + CHECK_EVERY);
        lookup.unserved_since = lookup.unserved_since.or(Some(now)).filter(|_| is_unserved);
        let due = match active.until {
            // A server extends the wait at random.
            Some(until) if !is_unserved => until + until.since(active.since) / JITTER_FRACTION,
            until => until.unwrap_or(active.since),
        };
        // Until it is due, a blocking query takes only news, and only if no server would report them.
        let index_min = active.fields.min_query_index.saturating_add(u64::from(now < due));
        let late_from = lookup.unserved_since.filter(|_| now < due).unwrap_or(due);
        let (read_from, limit) = (late_from + READ_AFTER, late_from + ANSWER_AFTER);
        // Only the first lookups of an outage wait to see whether it is more than an election.
        let hurries = is_hopeless && has_replaced;
        if now < late_from {
            lookup.result = None;
        } else if hurries || now >= read_from {
            lookup.read_next(cx, forwarding, &mut self.reads, id, due);
        }
        let has_read = lookup.result.is_some() || !self.reads.is_reading(lookup.request.key);
        let times = [due, read_from, limit, lookup.read_at];
        self.schedule(id, times.into_iter().filter(|at| *at > now).fold(now + CHECK_EVERY, Instant::min));
        if now < limit && !(hurries && (has_read || reach == Reach::Nobody)) {
            return None;
        }
        let next = self.replace(cx, forwarding, id, index_min);
        // A server that is only slow keeps its time to answer.
        if next.is_none() && now >= due + ANSWER_AFTER && reach == Reach::Nobody {
            self.end(cx, forwarding, id, "failed");
            return Some(Next::fail(NO_LEADER));
        }
        next
    }

    /// Ends a lookup with its stale read or its last result, if one has at least the index `index_min`.
    fn replace(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        index_min: u64,
    ) -> Option<Next> {
        let (lookup, cache) = (self.by_call.get_mut(&id)?, &self.reads.cache);
        let key = lookup.request.key;
        let (body, outcome) = match lookup.result.take() {
            Some(StaleResult::Refused(text, code)) => {
                self.end(cx, forwarding, id, "failed");
                return Some(Next::FailAs(text, code));
            }
            Some(StaleResult::Listed(listing)) if listing.meta.index >= index_min.max(cache.index(&key)) => {
                (listing.aged(Duration::ZERO)?, "stale")
            }
            _ => {
                let body = cache.get(cx.now, cx.ctx.wall, &key, index_min)?;
                // No server counts this answer.
                let usage = Usage::call(cx.calls.active(id)?.query.body.len(), body.len());
                if let Some(account) = &cx.calls.get(id)?.account {
                    cx.outputs.usage.add(cx.now, account, usage);
                }
                (body, "cached")
            }
        };
        // The answer must not count as a sign that the leader serves.
        let active = cx.calls.active(id)?;
        (active.fields.allow_stale, active.answered_remotely) = (true, true);
        self.replaced_at = Some(cx.now);
        self.end(cx, forwarding, id, outcome);
        Some(Next::Answer(Reply::of(ReplyResult::Body(body))))
    }

    fn end(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, id: CallId, outcome: &'static str) {
        forwarding.cancel_forward(cx, id);
        cx.outputs.metrics.count_labelled(Id::RelayStaleLookups, outcome);
        self.forget(id);
    }

    fn has_replaced(&self, now: Instant) -> bool {
        self.replaced_at.is_some_and(|at| now.since(at) < OUTAGE_MAX)
    }

    /// Returns the condition of a relay that has recently given old answers.
    pub(in crate::server) fn condition(&self, now: Instant) -> Option<Condition> {
        let cause = "lookups of services get results that may be out of date";
        let remedy = "check that the servers have a leader, and the network between them and this relay";
        self.has_replaced(now).then(|| Condition::degraded("stale_lookups", cause, remedy))
    }

    /// Sets the cache's gauge.
    pub(super) fn count(&self, metrics: &mut Metrics) {
        metrics.set(Id::RelayLookupCacheBytes, self.reads.cache.bytes() as f64);
    }
}

impl Lookup {
    /// Sends the next stale read if it is time to. A new round begins when the lookup is `due`, at the latest.
    fn read_next(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        reads: &mut Reads,
        id: CallId,
        due: Instant,
    ) {
        let now = cx.now;
        if self.result.is_none() && self.round_at <= now {
            self.round_at = if now < due { due.min(now + READ_AGAIN) } else { now + READ_AGAIN };
            self.unasked = forwarding.servers.alive_drawn(cx.rng);
            // The lookup may end before the relay has found out by itself which servers are silent.
            self.unasked.iter().for_each(|to| forwarding.servers.reachability.suspect(now, to, now));
            // The server whose answer is late is asked last.
            let late = cx.calls.active(id).and_then(|active| active.forwarded_mut()).map(|call| &call.to);
            self.unasked.sort_by_key(|address| Some(address) != late);
        }
        // A server that sends anything is only slow, and more reads would add to the load.
        let is_silent = || reads.are_all_silent(cx, self.request.key);
        if ((self.read_at <= now && is_silent()) || !reads.is_reading(self.request.key))
            && let Some(to) = self.unasked.pop()
        {
            self.read_at = now + READ_STAGGER;
            reads.read(cx, forwarding, &self.request, to);
        }
    }
}
