//! Answers lookups of services while the leader cannot: those of DNS everywhere, and those of HTTP at a relay.
//!
//! A lookup is routed like any call, and this module watches it. If its answer is late, the servers are asked in turn
//! for a stale read (`round`, `reads`). At its time limit, the lookup gets the newest of these results and the last one
//! (`cache`). Results are bodies of RPC replies, so nothing here depends on the caller's protocol.
//!
//! **Invariant:** a lookup gets no lower index than the caller has named or the cache has for an equal lookup, unless
//! the leader's own index has fallen, as after a restore.

mod cache;
mod expiry;
mod reads;
mod request;
mod round;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult};
use crate::api::site::names::Named;
use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::forward::outbound::{OutboundResult, Ticket};
use crate::server::context::{Next, ServerContext};
use crate::server::forwarding::Forwarding;
use crate::server::tables::calls::{Origin, Step};
use crate::server::usage::Usage;
use crate::server::waiting::holding::JITTER_FRACTION;
use crate::wire::body::query::{QueryMeta, is_too_stale};
use crate::wire::class::{Class, ErrorCode, ErrorKind};
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;
use crate::wire::patch::replace_fields;

use self::reads::{Reads, StaleResult};
use self::request::{Key, Request};
use self::round::Round;

/// Time after which an old result ends a lookup. It is also the time limit for HTTP.
pub(super) const END_AFTER: Duration = Duration::from_millis(1500);
/// Stale reads begin after a lookup's time limit divided by this.
const READ_FRACTION: u32 = 3;
/// Longest interval between the checks of a lookup, and the pause before a failed one is forwarded again.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Time for which a replaced answer counts as a sign of an outage: at least, and unless the leader answers a lookup.
const OUTAGE_MIN: Duration = Duration::from_secs(5);
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The most that this process is known to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Leader,
    Followers,
    Nobody,
}

/// A lookup that has not been answered.
struct Lookup {
    request: Arc<Request>,
    /// Time after which the caller wants an old result.
    limit: Duration,
    /// A time at which the servers had yet to compute the awaited reply.
    requested_at: Instant,
    /// Time of the next check; `None` if the caller accepts no old result.
    check_at: Option<Instant>,
    /// Time at which forwarding last failed.
    failed_at: Option<Instant>,
    /// Time since which the servers are known not to serve the lookup.
    unserved_since: Option<Instant>,
    round: Round,
}

/// The state machine of the lookups.
#[derive(Default)]
pub(super) struct Lookups {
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
pub(super) fn is_outage(ErrorCode { class, kind }: ErrorCode) -> bool {
    matches!(class, Class::NotSent | Class::Broken | Class::NotLeader | Class::LeadershipLost)
        || matches!(kind, ErrorKind::TimedOut | ErrorKind::Overloaded | ErrorKind::OverBudget)
}

fn count_outcome(cx: &mut ServerContext<'_>, outcome: &'static str) {
    if cx.settings.is_relay() {
        cx.outputs.metrics.count_labelled(Id::RelayStaleLookups, outcome);
    }
}

impl Lookups {
    /// Returns the time at which to call [`Lookups::pop_due`].
    pub(super) fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Watches a call that is about to be routed, if it is a lookup of services. It gets an old result after `limit`,
    /// which is at most [`END_AFTER`].
    pub(super) fn watch(&mut self, cx: &mut ServerContext<'_>, id: CallId, limit: Duration, reach: Reach) {
        // An HTTP client of a server can ask for a stale read itself.
        let is_dns = || cx.calls.get(id).is_some_and(|call| matches!(call.origin, Origin::Dns));
        let (now, is_enabled) =
            (cx.now, cx.settings.relay.as_ref().map_or_else(is_dns, |relay| relay.keys.stale_lookups));
        let Some(active) = cx.calls.active(id).filter(|active| is_enabled && active.unparsed.is_none()) else { return };
        // A server would take its own replica for the other site's, and a relay must first know what a name means.
        let site = (!active.is_for_own_region(cx.settings)).then(|| cx.settings.sites.find(&active.fields.region));
        let is_abroad = matches!(site, Some(Named::Linked(_)));
        if (is_abroad && !cx.settings.is_relay()) || site == Some(Named::Undecided) {
            return;
        }
        let Some(request) = Request::of(&active.query).map(|it| Arc::new(Request { is_abroad, ..it })) else { return };
        if active.fix_wait(now, cx.settings).is_none() && active.query.method.is(methods::HoldfastCatalog) {
            active.last_reply = self.reads.cache.body(&request.key);
        }
        let accepts_old = !active.fields.consistent && active.fields.seen == 0;
        active.accepts_old_result = accepts_old;
        let check_at = accepts_old.then_some(if reach == Reach::Leader { now + limit / READ_FRACTION } else { now });
        self.timers.reschedule(None, check_at, id);
        self.by_key.entry(request.key).or_default().insert(id);
        let round = Round::new(limit);
        let lookup =
            Lookup { request, limit, requested_at: now, check_at, failed_at: None, unserved_since: None, round };
        self.by_call.insert(id, lookup);
    }

    /// Stops watching a call.
    pub(super) fn forget(&mut self, id: CallId) {
        let Some(Lookup { request, check_at, .. }) = self.by_call.remove(&id) else { return };
        self.timers.reschedule(check_at, None, id);
        if self.by_key.get_mut(&request.key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.by_key.remove(&request.key);
        }
    }

    /// Drops all results, including those that are on their way.
    pub(super) fn clear(&mut self) {
        self.reads = Reads::default();
        self.by_call.values_mut().for_each(|lookup| lookup.round = Round::new(lookup.limit));
    }

    /// Handles the refusal of a token on any call, or a sign of one. `has_ended` says that the token is no longer valid,
    /// and has not just lacked a permission.
    pub(super) fn on_refusal(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        token: &str,
        has_ended: bool,
    ) {
        self.reads.doubt(cx, forwarding, token, has_ended);
    }

    fn schedule(&mut self, id: CallId, at: Instant) {
        if let Some(check_at) = self.by_call.get_mut(&id).and_then(|lookup| lookup.check_at.as_mut()) {
            self.timers.cancel(std::mem::replace(check_at, at), id);
            self.timers.set(at, id);
        }
    }

    /// Inspects the answer that a call is about to get. Returns the step to take instead, if any.
    pub(super) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        (result, code): (&ReplyResult, ErrorCode),
    ) -> Option<Next> {
        let lookup = self.by_call.get(&id)?;
        let (request, accepts_old) = (Arc::clone(&lookup.request), lookup.check_at.is_some());
        let is_dns = matches!(cx.calls.get(id)?.origin, Origin::Dns);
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
            _ if code.kind == ErrorKind::SiteUnreachable => self.on_site_unreachable(cx, forwarding, id, &request),
            _ if accepts_old && is_outage(code) => self.on_failed(cx, forwarding, id),
            // DNS cannot pass on the text of an error.
            _ if is_dns => self.replace(cx, forwarding, id, 0),
            _ => None,
        };
        if next.is_none() {
            self.forget(id);
        }
        next
    }

    /// Stores the reply to a lookup. Asks the leader instead if the caller's own stale read has met a lagging server,
    /// or if a newer result has overtaken the reply.
    fn on_listed(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        request: &Request,
        body: &Arc<[u8]>,
    ) -> Option<Next> {
        let (now, active, listing) = (cx.now, cx.calls.active(id)?, self.reads.cache.parse(&request.key, body)?);
        let (lookup, cache) = (self.by_call.get_mut(&id)?, &mut self.reads.cache);
        let is_accepted = if active.fields.allow_stale {
            let is_usable = listing.meta.index >= active.fields.min_query_index && !listing.is_uninformed();
            is_usable && cache.store(now, request, &listing, None, cx.settings.memory_bytes)
        } else {
            self.replaced_at.take_if(|at| now.since(*at) >= OUTAGE_MIN);
            // Nothing overtakes a reply that has taken no time.
            cache.store(now, request, &listing, Some(lookup.requested_at), cx.settings.memory_bytes)
                || lookup.requested_at == now
        };
        if is_accepted {
            return None;
        }
        lookup.requested_at = now;
        active.query.body = replace_fields(&active.query.body, &["AllowStale"], &[])?;
        (active.fields.allow_stale, active.answered_remotely) = (false, false);
        active.retries.start_anew();
        self.schedule(id, now);
        Some(Next::Route)
    }

    /// Gives a lookup at a site that cannot be reached its last result. Without one, the error stands at once.
    fn on_site_unreachable(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        request: &Request,
    ) -> Option<Next> {
        if request.is_prepared {
            self.reads.cache.forget(request.key);
        }
        self.by_call.get(&id)?.check_at?;
        let active = cx.calls.active(id)?;
        let (index_min, may_wait) = (active.fields.min_query_index, active.until.is_some_and(|until| cx.now < until));
        self.newest(cx, forwarding, id, index_min)?;
        let has_news = self.reads.cache.index(&request.key) > index_min;
        if may_wait && !has_news {
            self.on_failed(cx, forwarding, id)
        } else {
            self.replace(cx, forwarding, id, index_min)
        }
    }

    /// Holds a lookup that could not be forwarded, or replaces the error if its time is up.
    fn on_failed(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, id: CallId) -> Option<Next> {
        forwarding.cancel_forward(cx, id);
        let (now, active) = (cx.now, cx.calls.active(id)?);
        if now >= active.until.unwrap_or(active.since) + END_AFTER || cx.shutdown.is_draining() {
            let index_min = active.fields.min_query_index;
            let next = self.replace(cx, forwarding, id, index_min);
            if next.is_none() {
                count_outcome(cx, "failed");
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
            if let Some(lookup) = self.by_call.get_mut(&id) {
                lookup.round.on_result(cx.now, call.1, result.as_ref());
            }
            self.schedule(id, cx.now);
        }
    }

    /// Checks a lookup that is due by `read_until`, up to which all replies have been read.
    ///
    /// Returns its newest result if its time limit is before [`END_AFTER`] and has passed. Its call goes on, because the
    /// caller may have questions that only the leader can answer.
    pub(super) fn pop_due(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        read_until: Instant,
        reach: Reach,
    ) -> Option<(CallId, Option<Arc<[u8]>>)> {
        let (_, id) = self.timers.pop_due(read_until)?;
        Some((id, self.check(cx, forwarding, id, reach)))
    }

    fn check(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        reach: Reach,
    ) -> Option<Arc<[u8]>> {
        let (now, has_replaced) = (cx.now, self.has_replaced(cx.now));
        let (active, lookup) = (cx.calls.active(id)?, self.by_call.get_mut(&id)?);
        let is_hopeless = reach == Reach::Nobody || (reach == Reach::Followers && active.needs_own_leader(cx.settings));
        let is_unserved = is_hopeless || lookup.failed_at.is_some_and(|at| now.since(at) <= END_AFTER + CHECK_EVERY);
        lookup.unserved_since = lookup.unserved_since.or(Some(now)).filter(|_| is_unserved);
        let due = match active.until {
            // A server extends the wait at random.
            Some(until) if !is_unserved => until + until.since(active.since) / JITTER_FRACTION,
            until => until.unwrap_or(active.since),
        };
        // Until it is due, a blocking query takes only news, and only if no server would report them.
        let index_min = active.fields.min_query_index.saturating_add(u64::from(now < due));
        let late_from = lookup.unserved_since.filter(|_| now < due).unwrap_or(due);
        let read_after = lookup.limit / READ_FRACTION;
        let (read_from, end_at) = (late_from + read_after, late_from + END_AFTER);
        // Only the first lookups of an outage wait to see whether it is more than an election.
        let hurries = is_hopeless && has_replaced;
        // Another site is slow for all servers alike.
        let may_cross = lookup.request.is_abroad || lookup.request.is_prepared;
        let round = &mut lookup.round;
        if now < late_from {
            round.forget_results();
        } else if hurries || (now >= read_from && (is_hopeless || !may_cross)) {
            round.begin_if_due(cx, forwarding, id, due);
            round.read_next(cx, forwarding, &mut self.reads, &lookup.request);
        }
        // A process that was stalled has sent its reads late.
        let old_from = (late_from + lookup.limit).max(round.began_at + read_after);
        let has_read = reach == Reach::Nobody || round.has_read(now) || !self.reads.is_reading(lookup.request.key);
        let is_over = now >= end_at || (hurries && has_read) || (round.is_refused() && now >= old_from);
        let times = [due, read_from, old_from, end_at].into_iter().chain(round.next());
        self.schedule(id, times.filter(|at| *at > now).fold(now + CHECK_EVERY, Instant::min));
        if !is_over {
            let newest = (now >= old_from).then(|| self.newest(cx, forwarding, id, index_min)).flatten();
            return newest.map(|(body, _)| body);
        }
        if let Some(next) = self.replace(cx, forwarding, id, index_min) {
            cx.calls.resume(id, next);
        } else if now >= due + END_AFTER && reach == Reach::Nobody {
            // A server that is only slow keeps its time to answer.
            self.end(cx, forwarding, id, "failed");
            cx.calls.resume(id, Next::no_leader());
        }
        None
    }

    /// Returns the newest of a lookup's stale reads and its last result, if that has at least the index `index_min`,
    /// and whether it is from the cache.
    fn newest(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &Forwarding,
        id: CallId,
        index_min: u64,
    ) -> Option<(Arc<[u8]>, bool)> {
        let Lookup { request, round, .. } = self.by_call.get(&id)?;
        if !cx.settings.is_relay() && !self.reads.read_replica(cx, forwarding, request) {
            return None;
        }
        let cache = &self.reads.cache;
        match &round.result {
            Some(StaleResult::Listed(listing)) if listing.meta.index >= index_min.max(cache.index(&request.key)) => {
                Some((listing.aged(Duration::ZERO)?, false))
            }
            _ => {
                let body = cache.get(cx.now, cx.ctx.wall, &request.key, index_min)?;
                (!is_too_stale(&request.stale.body, &QueryMeta::from_bytes(&body).ok()?)).then_some((body, true))
            }
        }
    }

    /// Ends a lookup with the refusal of its token, or with its newest result, if there is one.
    fn replace(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        index_min: u64,
    ) -> Option<Next> {
        let newest = self.newest(cx, forwarding, id, index_min);
        if let Some(StaleResult::Refused(text, code)) = self.by_call.get_mut(&id)?.round.result.take() {
            self.end(cx, forwarding, id, "failed");
            return Some(Next::FailAs(text, code));
        }
        let (body, is_cached) = newest?;
        let usage = Usage::call(cx.calls.active(id)?.query.body.len(), body.len());
        // No server counts an answer from the cache.
        if is_cached && let Some(account) = &cx.calls.get(id)?.account {
            cx.outputs.usage.add(cx.now, account, usage);
        }
        // The answer must not count as a sign that the leader serves.
        let active = cx.calls.active(id)?;
        (active.fields.allow_stale, active.answered_remotely) = (true, true);
        self.replaced_at = (!self.by_call.get(&id)?.request.is_abroad).then_some(cx.now).or(self.replaced_at);
        self.end(cx, forwarding, id, if is_cached { "cached" } else { "stale" });
        Some(Next::Answer(Reply::of(ReplyResult::Body(body))))
    }

    fn end(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, id: CallId, outcome: &'static str) {
        forwarding.cancel_forward(cx, id);
        count_outcome(cx, outcome);
        self.forget(id);
    }

    fn has_replaced(&self, now: Instant) -> bool {
        self.replaced_at.is_some_and(|at| now.since(at) < OUTAGE_MAX)
    }

    /// Returns the condition of a relay that has recently given old answers.
    pub(super) fn condition(&self, now: Instant) -> Option<Condition> {
        let cause = "lookups of services get results that may be out of date";
        let remedy = "check that the servers have a leader, and the network between them and this relay";
        self.has_replaced(now).then(|| Condition::degraded("stale_lookups", cause, remedy))
    }

    /// Sets the cache's gauge.
    pub(super) fn count(&self, metrics: &mut Metrics) {
        metrics.set(Id::RelayLookupCacheBytes, self.reads.cache.bytes() as f64);
    }
}
