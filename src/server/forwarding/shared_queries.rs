//! Forwards one of many equal blocking queries, so that a large reply crosses the network twice and not once for each.
//!
//! The other queries wait here. When the forwarded one ends, for whatever reason, the next is forwarded. After a change
//! it is answered at once, and the rest share its reply. That costs a round trip, so small replies are not shared.
//!
//! **Invariant:** a query gets only the reply to a request that was sent after the query had arrived. It therefore sees
//! every earlier write and revocation, as if it had been forwarded itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ring::digest::{SHA256, digest};

use crate::api::Access;
use crate::api::audit::Recorded;
use crate::api::auth::node::is_of_nodes;
use crate::api::outcome::{Reply, ReplyResult};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::Step;
use crate::server::tables::identity::Identity;
use crate::server::tables::parked::Query;
use crate::server::usage::Usage;
use crate::server::waiting::holding::JITTER_FRACTION;
use crate::wire::body::query::{CALLER, HOLD_LEFT};
use crate::wire::body::session::SEEN;
use crate::wire::msgpack::Encoder;
use crate::wire::patch::replace_fields;

/// Size from which a reply is worth sharing, in bytes.
pub(super) const LARGE_BYTES: usize = 16 * 1024;
/// Number of reads whose large replies are remembered.
const LARGE_READS_MAX: usize = 256;
/// Maximum number of queries that continue in one step, so that other connections are served in between.
pub(in crate::server) const SHARED_A_STEP: usize = 32;

/// The hash of a read's method, arguments and credentials.
type ReadId = [u8; 32];

/// Identifies the queries that must get the same reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    read: ReadId,
    min_index: u64,
    seen: u64,
}

#[derive(Debug, Default)]
struct Group {
    forwarded: Option<CallId>,
    /// Number of queries that have been forwarded.
    round: u64,
    /// The other queries by the ends of their waits, each with the round in which it arrived.
    waiting: BTreeMap<(Instant, CallId), u64>,
}

#[derive(Debug)]
enum Work {
    Answer(CallId, Arc<[u8]>),
    /// Routes the group's queries until one of them is forwarded.
    Forward(GroupKey),
}

/// The groups of equal queries.
#[derive(Debug, Default)]
pub(in crate::server) struct SharedQueries {
    large_reads: VecDeque<ReadId>,
    groups: BTreeMap<GroupKey, Group>,
    /// The group of each query, and the end of its wait.
    by_call: BTreeMap<CallId, (GroupKey, Instant)>,
    work: VecDeque<Work>,
}

/// Returns `None` for a call that the other server must see itself, because it audits the call or binds a node by it.
fn read_id(query @ Query { method, body, .. }: &Query) -> Option<ReadId> {
    if method.access != Access::Read || is_of_nodes(method.name) || Recorded::of(method.name) != Recorded::NoOthers {
        return None;
    }
    let mut e = Encoder::new();
    e.str(method.name);
    e.raw(&replace_fields(body, &[CALLER, HOLD_LEFT, SEEN, "MaxQueryTime", "MinQueryIndex"], &[])?);
    Identity::of(query).encode(&mut e);
    digest(&SHA256, &e.out).as_ref().first_chunk().copied()
}

impl SharedQueries {
    /// Returns the time at which to call [`SharedQueries::pop_due`].
    pub(super) fn next(&self) -> Option<Instant> {
        (!self.work.is_empty()).then_some(Instant::ZERO)
    }

    /// Considers a call that is about to be forwarded. Returns `true` if it waits for an equal query instead, which it
    /// does only if it `may_wait`.
    pub(super) fn join(&mut self, cx: &mut ServerContext<'_>, id: CallId, may_wait: bool) -> bool {
        if self.large_reads.is_empty() || cx.shutdown.is_draining() {
            return false;
        }
        let Some(active) = cx.calls.active(id) else { return false };
        let Some(until) = active.until.filter(|until| cx.now < *until) else { return false };
        let Some(read) = read_id(&active.query).filter(|read| self.large_reads.contains(read)) else { return false };
        let key = GroupKey { read, min_index: active.fields.min_query_index, seen: active.fields.seen };
        let group = self.groups.entry(key).or_default();
        if group.forwarded.is_none() {
            (group.forwarded, group.round) = (Some(id), group.round + 1);
            self.by_call.insert(id, (key, until));
            return false;
        }
        if may_wait {
            group.waiting.insert((until, id), group.round);
            self.by_call.insert(id, (key, until));
            active.retries.start_anew();
            let deadline = until + cx.rng.jitter(until.since(cx.now) / JITTER_FRACTION);
            cx.calls.enter(id, Step::Sharing { deadline });
        }
        may_wait
    }

    /// Takes a call out of its group, if it is in one.
    pub(in crate::server) fn leave(&mut self, id: CallId) {
        let Some((key, until)) = self.by_call.remove(&id) else { return };
        let Some(group) = self.groups.get_mut(&key) else { return };
        group.waiting.remove(&(until, id));
        if group.forwarded.take_if(|forwarded| *forwarded == id).is_some() {
            self.work.push_back(Work::Forward(key));
        }
    }

    /// Handles the reply to a forwarded call, before the call leaves its group.
    pub(super) fn on_reply(&mut self, now: Instant, id: CallId, query: &Query, body: &Arc<[u8]>) {
        if body.len() >= LARGE_BYTES
            && let Some(read) = read_id(query).filter(|read| !self.large_reads.contains(read))
        {
            self.large_reads.truncate(LARGE_READS_MAX - 1);
            self.large_reads.push_front(read);
        }
        let Some((key, _)) = self.by_call.get(&id).filter(|(_, until)| now < *until) else {
            // The end of one query's wait is no news for the others.
            return;
        };
        let Some(Group { waiting, round, .. }) = self.groups.get_mut(key) else { return };
        for ((_, waiter), _) in waiting.extract_if(.., |_, arrived| *arrived < *round) {
            self.by_call.remove(&waiter);
            self.work.push_back(Work::Answer(waiter, Arc::clone(body)));
        }
    }

    /// Queues the answers to calls that have waited in a batch for the reply to an equal call.
    pub(super) fn answer_all(&mut self, calls: &[CallId], body: &Arc<[u8]>) {
        self.work.extend(calls.iter().map(|id| Work::Answer(*id, Arc::clone(body))));
    }

    /// Handles the failure of a forwarded call. Each equal query is then forwarded, with its own retries and error.
    pub(super) fn on_error(&mut self, id: CallId) {
        if let Some((key, _)) = self.by_call.get(&id) {
            self.large_reads.retain(|read| *read != key.read);
        }
    }

    /// Returns the next step of a query that has waited, if one is due.
    pub(in crate::server) fn pop_due(&mut self, cx: &mut ServerContext<'_>) -> Option<(CallId, Next)> {
        loop {
            let key = match self.work.pop_front()? {
                Work::Answer(id, body) => return Some((id, answer(cx, id, body).unwrap_or(Next::Wait))),
                Work::Forward(key) => key,
            };
            let Some(group) = self.groups.get_mut(&key).filter(|group| group.forwarded.is_none()) else { continue };
            // The longest wait covers all others.
            if let Some(((_, id), _)) = group.waiting.pop_last() {
                self.by_call.remove(&id);
                self.work.push_back(Work::Forward(key));
                return Some((id, Next::Route));
            }
            self.groups.remove(&key);
        }
    }

    /// Whether no query is in a group or about to be answered.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.groups.is_empty() && self.by_call.is_empty() && self.work.is_empty()
    }
}

/// Returns the step that answers a query with a shared reply, unless the query has stopped waiting.
fn answer(cx: &mut ServerContext<'_>, id: CallId, body: Arc<[u8]>) -> Option<Next> {
    let active = super::batching::waiting(cx.calls, id)?;
    active.answered_remotely = true;
    let usage = Usage::call(active.query.body.len(), body.len());

    cx.outputs.metrics.count(Id::RpcQueryShared);
    // No other server has counted the call.
    if let Some(account) = &cx.calls.get(id)?.account {
        cx.outputs.usage.add(cx.now, account, usage);
    }
    Some(Next::Answer(Reply::of(ReplyResult::Body(body))))
}
