//! Forwards gathered writes of Consul's keys as one call of Holdfast.KVBatch, which becomes one log entry.
//!
//! The batch is a call of its own, with one sequence number. Its *members* wait until it ends, and then get their
//! results. If the batch was certainly not applied, each member goes on by itself, with its own retries and error.
//!
//! **Invariant:** only the first attempt of a batch can be applied, so no write is repeated after its caller has gone.
//! A later attempt gets the stored result, or makes the leader take the sequence number and refuse.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::api;
use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::outcome::{Reply, ReplyResult};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::forward::outbound::Stage;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{ActiveCall, Call, Destination, Origin, Phase, Step, Written};
use crate::server::tables::parked::Query;
use crate::wire::body::kv::merged::{Mergeable, MergedResponse, single_reply};
use crate::wire::class::server::says_batch_is_void;
use crate::wire::class::{Class, ErrorCode, ErrorKind, OUTCOME_UNKNOWN};
use crate::wire::entry::kv::BATCH_WRITES_MAX;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;

use super::Forwarding;
use super::batching::{are_judged_alike, waiting};

/// Maximum size of a batch, in bytes. The rest of a small body is for the fields that forwarding adds.
const BYTES_MAX: usize = SMALL_BODY_BYTES - 2 * 1024;
/// Upper bound of the bytes that a batch has for each write besides its operation.
const OVERHEAD_BYTES: usize = 8;
/// Maximum number of batches in progress. A batch keeps the writes of callers that have gone, which claim no memory.
const BATCHES_MAX: usize = 32;
/// Time without batches after the leader has refused one, which has cost its writes a round trip.
const PAUSE: Duration = Duration::from_secs(2);

/// Writes that can share a batch.
pub(in crate::server) struct Group {
    first: Mergeable,
    query: Query,
    members: Vec<CallId>,
    ports: Vec<u16>,
    operations: Vec<u8>,
}

impl Group {
    fn takes(&self, cx: &ServerContext<'_>, query: &Query, write: &Mergeable) -> bool {
        let bytes = self.operations.len() + query.body.len() + OVERHEAD_BYTES * (self.members.len() + 2);
        self.members.len() < BATCH_WRITES_MAX
            && bytes <= BYTES_MAX
            && cx.settings.sends_again(bytes)
            && write.envelope() == self.first.envelope()
            && are_judged_alike(query, &self.query)
    }
}

/// The batches in progress, and the end of a pause without any.
#[derive(Debug, Default)]
pub(in crate::server) struct MergedWrites {
    members: BTreeMap<CallId, Vec<CallId>>,
    pub(super) paused_until: Instant,
}

impl MergedWrites {
    /// Handles the end of a batch. Resumes the members that still wait.
    pub(in crate::server) fn on_ended(
        &mut self,
        cx: &mut ServerContext<'_>,
        (id, batch): (CallId, &Call),
        (result, code): (&ReplyResult, ErrorCode),
    ) {
        let (Some(members), Phase::Active(batch)) = (self.members.remove(&id), &batch.phase) else { return };
        let unsure = ErrorCode { class: Class::OutcomeUnknown, kind: ErrorKind::Other };
        let unknown = |cause: String| (format!("{OUTCOME_UNKNOWN}: {cause}"), unsure);
        // `None` says that the batch was not applied and never will be.
        let outcome = match result {
            ReplyResult::Body(body) => Some(MergedResponse::from_bytes(body).map_err(|it| unknown(it.to_string()))),
            ReplyResult::Error(text) if !code.class.surely_not_applied() => Some(Err((text.clone(), code))),
            // Only that refusal shows that a leader has ruled out the first attempt.
            ReplyResult::Error(text) | ReplyResult::BadArguments(text)
                if batch.maybe_applied && !says_batch_is_void(text) =>
            {
                Some(Err(unknown(text.clone())))
            }
            ReplyResult::Error(_) | ReplyResult::BadArguments(_) => None,
        };
        if outcome.is_none() && batch.answered_remotely {
            self.paused_until = cx.now + PAUSE;
        }
        for (nth, member) in (0..).zip(&members) {
            let Some(active) = cx.calls.active(*member) else { continue };
            let Some(outcome) = &outcome else {
                active.retries = batch.retries;
                cx.calls.resume(*member, Next::Route);
                continue;
            };
            // This server audits the members if it has become the leader and found the result itself.
            (active.answered_remotely, active.is_replayed) = (batch.answered_remotely, batch.is_replayed);
            active.maybe_applied = batch.maybe_applied;
            let next = match outcome {
                Ok(reply) => {
                    let own = Written::of_batch(reply.meta.index, members.len() as u8, reply.unmet).nth(nth);
                    active.written = Some(own);
                    Next::Answer(Reply::of(ReplyResult::Body(single_reply(own.index, !own.conflict))))
                }
                Err((text, code)) => Next::FailAs(text.clone(), *code),
            };
            cx.calls.resume(*member, next);
        }
    }
}

impl Forwarding {
    /// Adds a write that is due to one of `groups`. Returns `false` if the write must be forwarded by itself.
    pub(in crate::server) fn group_write(
        &self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        groups: &mut Vec<Group>,
    ) -> bool {
        let MergedWrites { members, paused_until } = &self.merged;
        let active = cx.calls.active(id).filter(|_| *paused_until <= cx.now);
        let active = active.filter(|active| active.query.method.is(methods::KvApply) && active.stamp.is_none());
        let Some(query) = active.map(|active| active.query.clone()) else { return false };
        let Some(write) = Mergeable::of(&query.body) else { return false };
        let port = query.caller.peer.port();
        if let Some(group) = groups.iter_mut().find(|group| group.takes(cx, &query, &write)) {
            group.members.push(id);
            group.ports.push(port);
            group.operations.extend_from_slice(write.operation());
        } else if members.len() + groups.len() < BATCHES_MAX {
            let operations = write.operation().to_vec();
            groups.push(Group { first: write, query, members: vec![id], ports: vec![port], operations });
        } else {
            return false;
        }
        true
    }

    /// Returns the next step of a batch after the caller of a member has gone. The batch is withdrawn if it has not been
    /// sent yet, or if nobody waits for it.
    pub(super) fn on_member_gone(&mut self, cx: &mut ServerContext<'_>, batch: CallId) -> Next {
        let is_awaited = self.merged.members.get(&batch).into_iter().flatten().any(|id| cx.calls.get(*id).is_some());
        let attempt = cx.calls.active(batch).and_then(ActiveCall::forwarded_mut);
        if is_awaited && !matches!(attempt.and_then(|it| self.outbound.stage(it.ticket)), Some(Stage::Waiting(_))) {
            return Next::Wait;
        }
        self.cancel_forward(cx, batch);
        if is_awaited { Next::Route } else { Next::fail_in(Class::OutcomeUnknown, OUTCOME_UNKNOWN) }
    }

    /// Sends a group to the leader as a batch, if possible, and otherwise routes its writes.
    pub(in crate::server) fn send_group(&mut self, cx: &mut ServerContext<'_>, group: Group) {
        let Group { first, query, members, ports, operations } = group;
        let may_send = members.len() > 1 && self.known_leader(cx).elsewhere && !self.servers.leader_has_failed();
        let leader = self.servers.leader().filter(|_| may_send).cloned();
        let oldest = waiting(cx.calls, members[0]).map(|active| (active.fields.clone(), active.retries));
        let method = api::served(methods::KvBatch);
        let (Some(leader), Some((fields, retries))) = (leader, oldest) else {
            return members.into_iter().for_each(|id| cx.calls.resume(id, Next::Route));
        };
        let query =
            Query { method, body: first.merged(&operations, &ports), base: 0, caller: Arc::clone(&query.caller) };
        let id = cx.calls.begin(cx.now, Origin::Batch, query, fields, None);
        if let Some(batch) = cx.calls.active(id) {
            batch.retries = retries;
        }
        members.iter().for_each(|member| _ = cx.calls.enter(*member, Step::Merged { batch: id }));
        self.merged.members.insert(id, members);
        let next = self.forward_to(cx, id, leader, Destination::Leader);
        cx.calls.resume(id, next);
    }
}
