//! Forwards reads that arrive together as one call: reads of Consul's keys that differ only in their keys, and equal
//! lookups in Consul's catalog.
//!
//! The first read of a batch is forwarded like any call, with the keys of the others. Unless that attempt brings all
//! replies, each of the others is forwarded by itself, with its own retries and error.
//!
//! **Invariant:** a batch is sent after all its reads have arrived, so each sees every earlier write and revocation.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::Origin;
use crate::server::tables::parked::Query;
use crate::wire::body::kv::batch::{BATCH_KEYS_MAX, split_key, split_replies, with_other_keys};
use crate::wire::methods::{self};
use crate::wire::msgpack::Encoder;

use super::Forwarding;
use super::batching::{BYTES_MAX, InProgress, are_judged_alike, await_batch, is_lookup, waiting};
use super::pace::ReadPace;

/// Maximum number of batches that gather reads at one time.
const BATCHES_MAX: usize = 32;
/// Time without batches of keys after the leader has declined one, which has cost its reads a round trip.
const PAUSE: Duration = Duration::from_secs(1);

/// Reads that have not been sent yet.
struct Batch {
    first: CallId,
    query: Query,
    others: Vec<CallId>,
    /// The keys of `others`. Their size is limited, because the call must stay a small one.
    keys: Encoder,
}

impl Batch {
    /// Whether the batch has room for a read, and the leader would judge and count that read like the first.
    fn takes(&self, other: &Query, common: &[u8]) -> bool {
        self.others.len() + 1 < BATCH_KEYS_MAX
            && self.keys.out.len() < BYTES_MAX
            && split(&self.query).is_some_and(|(_, own)| own == common)
            && self.query.method.name == other.method.name
            && are_judged_alike(&self.query, other)
    }
}

/// Splits a request into its key, if it has one, and the part that all reads of a batch have in common.
fn split(query: &Query) -> Option<(Option<&[u8]>, &[u8])> {
    if is_lookup(query) {
        Some((None, &query.body))
    } else {
        split_key(&query.body).map(|(key, rest)| (Some(key), rest))
    }
}

/// The reads that wait for a batch to be sent, or for their next step.
#[derive(Default)]
pub(super) struct ReadBatches {
    in_progress: InProgress,
    pace: ReadPace,
    gathering: VecDeque<Batch>,
    /// The batch whose first read is being forwarded at this moment.
    leaving: Option<Batch>,
    /// The reads whose batches have ended, each with its reply if there is one.
    ended: VecDeque<(CallId, Option<Arc<[u8]>>)>,
    paused_until: Instant,
}

impl std::fmt::Debug for ReadBatches {
    // Requests contain tokens.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadBatches").finish_non_exhaustive()
    }
}

impl ReadBatches {
    /// Returns the time at which to call [`Forwarding::pop_due_read`].
    pub(super) fn next(&self) -> Option<Instant> {
        if self.ended.is_empty() { self.gathering.front().map(|_| self.pace.send_at()) } else { Some(Instant::ZERO) }
    }

    /// Considers a call that is about to be forwarded to the leader. Returns `true` if it waits in a batch instead.
    pub(super) fn join(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> bool {
        let Some((origin, active)) = cx.calls.origin_and_active(id) else { return false };
        // The DNS port merges its equal lookups itself.
        let is_http_lookup = || matches!(origin, Origin::Http { .. }) && is_lookup(&active.query);
        if !active.query.method.is(methods::KvRead) && !is_http_lookup() {
            return false;
        }
        let Some(in_progress) = self.in_progress.count(active) else { return false };
        let query = &active.query;
        // Among few callers, lookups are seldom equal.
        let may_share = in_progress > 1 && !is_lookup(query);
        let is_paused = cx.now < self.paused_until && !is_lookup(query);
        if is_paused || !(self.pace.note_callers(cx.now, in_progress) || may_share) {
            return false;
        }
        let Some((key, common)) = split(query) else { return false };
        if let Some(batch) = self.gathering.iter_mut().find(|batch| batch.takes(query, common)) {
            batch.others.push(id);
            if let Some(key) = key {
                batch.keys.bytes(key);
            }
        } else if self.gathering.len() < BATCHES_MAX {
            self.gathering.push_back(Batch {
                first: id,
                query: query.clone(),
                others: Vec::new(),
                keys: Encoder::new(),
            });
        } else {
            // So many different callers gain nothing by waiting.
            self.pace = ReadPace::default();
            return false;
        }
        self.pace.on_gathered(cx.now);
        await_batch(cx, id);
        true
    }

    /// Adds the other keys to a request that is about to be sent, if it is the first of a batch. Returns their reads.
    pub(super) fn attach(&mut self, request: &mut Arc<[u8]>) -> Vec<CallId> {
        let Some(batch) = self.leaving.as_mut().filter(|batch| !batch.others.is_empty()) else { return Vec::new() };
        if !is_lookup(&batch.query) {
            let Some(whole) = with_other_keys(request, batch.others.len(), &batch.keys) else { return Vec::new() };
            *request = whole;
        }
        std::mem::take(&mut batch.others)
    }

    /// Handles the reply to a call that also had the keys of `others`, and returns the call's own part.
    pub(super) fn on_reply(&mut self, now: Instant, others: &[CallId], reply: &[u8]) -> Arc<[u8]> {
        if others.is_empty() {
            return reply.into();
        }
        let Some((_, mut d)) = split_replies(reply) else {
            self.paused_until = now + PAUSE;
            self.release(others);
            return reply.into();
        };
        let own = d.raw().unwrap_or_default().into();
        self.ended.extend(others.iter().map(|id| (*id, d.raw().ok().map(Arc::from))));
        own
    }

    /// Lets the reads of a batch go on by themselves.
    pub(super) fn release(&mut self, reads: &[CallId]) {
        self.ended.extend(reads.iter().map(|id| (*id, None)));
    }
}

impl Forwarding {
    /// Sends a batch, or returns the next step of a read whose batch has ended. Returns `None` if neither is due.
    pub(in crate::server) fn pop_due_read(&mut self, cx: &mut ServerContext<'_>) -> Option<(CallId, Next)> {
        if (self.batches.pace.send_at() <= cx.now || cx.shutdown.is_draining())
            && let Some(batch) = self.batches.gathering.pop_front()
        {
            self.batches.pace.on_sent();
            let id = self.batches.leaving.insert(batch).first;
            let next = if waiting(cx.calls, id).is_some() { self.forward_to_leader(cx, id) } else { Next::Wait };
            let unsent = self.batches.leaving.take()?.others;
            self.batches.release(&unsent);
            return Some((id, next));
        }
        let (id, reply) = self.batches.ended.pop_front()?;
        let next = match (waiting(cx.calls, id), reply) {
            (None, _) => Next::Wait,
            (Some(_), None) => Next::Route,
            (Some(active), Some(reply)) => {
                active.answered_remotely = true;
                Next::Answer(Reply::of(ReplyResult::Body(reply)))
            }
        };
        Some((id, next))
    }
}
