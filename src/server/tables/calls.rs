//! The table of calls in progress, with the current step and the deadline of each.
//!
//! **Invariant:** a call has a timer exactly while its step has a pending deadline, and is in the held set exactly
//! while it waits for a leader. The table maintains both whenever a call changes its step.
//!
//! **Invariant:** a call has at most one next step. [`Calls::resume`] ends its wait, so that whatever it waited for no
//! longer finds it, and a later change of its step replaces the queued one.
//!
//! The call and its table share this long file because these invariants span both.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::api::Caller;
use crate::api::audit::{Extract, WrittenObjects};
use crate::api::http::RenderOptions;
use crate::api::outcome::Finish;
use crate::api::service::agent_call::AgentRequest;
use crate::base::id::{CallId, ConnId, Index, StreamId};
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::forward::outbound::Ticket;
use crate::forward::retry_budget::RetryBudget;
use crate::server::budget::pool::Claim;
use crate::server::usage::Account;
use crate::state::ApplyResult;
use crate::state::var::VarOutcome;
use crate::wire::body::query::{RouteFields, route_fields};
use crate::wire::body::session::WriteStamp;
use crate::wire::http::HttpRequest;

use super::next::Next;
use super::parked::{GroupPosition, Query};

/// Maximum number of due calls, and of held queries, that continue in one step, so that other connections are served in
/// between.
pub(in crate::server) const CALLS_A_STEP: usize = 256;

/// The party that has made a call and gets its answer, with the details needed to reply.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum Origin {
    Rpc { conn: ConnId, stream: StreamId, seq: u64 },
    Http { conn: ConnId, view: RenderOptions },
    // A read that the DNS port makes for its waiting questions.
    Dns,
    // The node agent's question about the permissions of this call's caller.
    Agent(CallId),
    // A relay's question about the token of this command.
    Command(CallId),
    // A batch that carries the writes of other calls to the leader.
    Batch,
}

impl Origin {
    pub(in crate::server) fn conn(self) -> Option<ConnId> {
        match self {
            Origin::Rpc { conn, .. } | Origin::Http { conn, .. } => Some(conn),
            Origin::Dns | Origin::Agent(_) | Origin::Command(_) | Origin::Batch => None,
        }
    }
}

/// A call that has not been answered yet.
pub(in crate::server) struct Call {
    pub(in crate::server) origin: Origin,
    pub(in crate::server) phase: Phase,
    /// The account of the client, which is charged when the call ends.
    pub(in crate::server) account: Option<Arc<Account>>,
    /// The claim for the memory of the call and its request.
    claim: Option<Claim>,
}

/// The state of a call. The parked form is kept small, because very many calls may be parked.
pub(in crate::server) enum Phase {
    Active(Box<ActiveCall>),
    /// The call keeps its own caller, because the query of its group has that of the first call.
    Parked {
        place: GroupPosition,
        deadline: Instant,
        caller: Arc<Caller>,
    },
}

/// The state of the line with which `audit.enforce` announces a call.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::server) enum Announcement {
    NotMade,
    /// The call has been held for the line, so its outcome gets a line too.
    Made,
    /// The call has already run here and been parked.
    NotNeeded,
}

/// A call that is being processed, as opposed to parked.
pub(in crate::server) struct ActiveCall {
    pub(in crate::server) query: Query,
    pub(in crate::server) fields: RouteFields,
    pub(in crate::server) since: Instant,
    pub(in crate::server) last_run: bool,
    /// A large HTTP request whose token has yet to be checked. Until it is parsed, `query` is only its outline.
    pub(in crate::server) unparsed: Option<Box<HttpRequest>>,
    /// Whether `unparsed` is only the head of the request.
    pub(in crate::server) lacks_body: bool,
    /// A call for the node agent that is about the process, and not about its services.
    pub(in crate::server) for_agent: Option<Box<AgentRequest>>,
    /// The details of a large request for the audit log.
    pub(in crate::server) audit: Option<Box<Extract>>,
    /// The hash of a large write's body, for its fingerprint.
    pub(in crate::server) content_hash: Option<u64>,
    step: Step,
    /// The lock that the call is queued for, if any.
    pub(in crate::server) lock_wait: Option<Box<LockWait>>,
    /// Index of the state that the handler's last run saw.
    pub(in crate::server) decided_at: u64,
    /// The TTL that the handler's last run was given for a node. The node's timer must match its reply.
    pub(in crate::server) heartbeat_ttl: Duration,
    /// Outcome of the call's log entry, for the audit log.
    pub(in crate::server) written: Option<Written>,
    /// IDs of the objects that the entry concerns, for the audit log.
    pub(in crate::server) written_ids: Box<[String]>,
    /// The objects of the command that the call has proposed, for the audit log.
    pub(in crate::server) written_objects: Option<Box<WrittenObjects>>,
    /// Whether the call was held when it was last resumed, and has entered no other step since.
    pub(in crate::server) was_held: bool,
    /// Budget that limits how long the call is held and retried.
    pub(in crate::server) retries: RetryBudget,
    /// Deadline of a blocking query, once it has been fixed.
    pub(in crate::server) until: Option<Instant>,
    /// Whether another server answered the call.
    pub(in crate::server) answered_remotely: bool,
    /// Whether this replica caught up with the leader after the call arrived.
    pub(in crate::server) caught_up: bool,
    /// Time at which the call began to wait for a missing key of the key ring.
    pub(in crate::server) keyless_since: Option<Instant>,
    /// Session ID and sequence number of a write, from the caller's session or from one of this server's own.
    pub(in crate::server) stamp: Option<Arc<WriteStamp>>,
    /// Whether an earlier attempt may have been applied.
    pub(in crate::server) maybe_applied: bool,
    /// Number of times that the write has given up its sequence number in this server's session for another.
    pub(in crate::server) renumberings: u8,
    /// Whether the call is answered from the result that its session has stored.
    pub(in crate::server) is_replayed: bool,
    /// The last call that this process has made to the servers on behalf of this one. It ends with this call.
    request: Option<CallId>,
    /// The name of a command's caller for the audit log, as far as the servers have told it.
    pub(in crate::server) accessor: String,
    /// Whether this is a batch whose forwarder is believed about its callers.
    pub(in crate::server) has_trusted_ports: bool,
    /// Whether the call's audit line has been written.
    pub(in crate::server) is_audited: bool,
    pub(in crate::server) announcement: Announcement,
    /// The memory that a read has waited for, until it has run again.
    pub(in crate::server) reply_claim: Option<Claim>,
    /// The last reply to an equal lookup, which the leader may confirm instead of sending it again.
    pub(in crate::server) last_reply: Option<Arc<[u8]>>,
    /// Whether this is a lookup of services that outlasts an outage, and then gets an old result.
    pub(in crate::server) accepts_old_result: bool,
    /// Set once a call has had its one chance to be forwarded in a batch. The reference counts the call while it lasts.
    pub(in crate::server) batch_count: Option<Arc<()>>,
    /// Set once the call has been sent to another site.
    pub(in crate::server) abroad: Option<Box<Abroad>>,
}

impl ActiveCall {
    /// Returns whether an earlier attempt of this write, sent by any server, may have been applied or may yet be.
    pub(in crate::server) fn is_resent(&self) -> bool {
        self.stamp.is_some() && (self.maybe_applied || self.fields.resent)
    }

    /// Returns whether the call asks to wait for a change or for a lock.
    pub(in crate::server) fn may_wait(&self) -> bool {
        self.fields.min_query_index > 0 || self.fields.wait_time > 0
    }

    /// Ends a failover, and gives the call its own request again.
    pub(in crate::server) fn come_home(&mut self) -> Option<FailoverRun> {
        let mut run = self.abroad.take()?.failover?;
        (self.query.body, self.fields) = std::mem::take(&mut run.own);
        Some(run)
    }

    /// Starts the call's time limits anew, after a wait for memory.
    pub(in crate::server) fn restart_clock(&mut self, now: Instant) {
        (self.since, self.retries) = (now, RetryBudget::new(now));
    }

    /// Returns the call's current step.
    pub(in crate::server) fn step(&self) -> &Step {
        &self.step
    }

    /// Takes the continuation of a proposed write once the write is resolved. The call's step is then only a
    /// placeholder until it enters another.
    pub(in crate::server) fn take_finish(&mut self) -> Option<Finish> {
        match std::mem::replace(&mut self.step, Step::Running { seen: 0 }) {
            Step::Proposing(finish) => Some(finish),
            other => {
                self.step = other;
                None
            }
        }
    }

    /// Returns the forwarding state, if the call is being forwarded. Change its deadline only with [`Calls::set_forward_deadline`].
    pub(in crate::server) fn forwarded_mut(&mut self) -> Option<&mut Forwarded> {
        match &mut self.step {
            Step::Forwarded(elsewhere) => Some(elsewhere),
            _ => None,
        }
    }

    pub(in crate::server) fn new(since: Instant, query: Query, fields: RouteFields) -> ActiveCall {
        let step = Step::Running { seen: 0 };
        let stamp = fields.stamp.clone().filter(|_| query.method.takes_stamp());
        ActiveCall {
            query,
            fields,
            since,
            last_run: false,
            unparsed: None,
            for_agent: None,
            lacks_body: false,
            audit: None,
            step,
            lock_wait: None,
            decided_at: 0,
            heartbeat_ttl: Duration::ZERO,
            written: None,
            written_ids: Box::default(),
            written_objects: None,
            content_hash: None,
            was_held: false,
            retries: RetryBudget::new(since),
            until: None,
            answered_remotely: false,
            caught_up: false,
            keyless_since: None,
            stamp,
            maybe_applied: false,
            renumberings: 0,
            is_replayed: false,
            request: None,
            accessor: String::new(),
            has_trusted_ports: false,
            is_audited: false,
            announcement: Announcement::NotMade,
            reply_claim: None,
            last_reply: None,
            accepts_old_result: false,
            batch_count: None,
            abroad: None,
        }
    }
}

/// The state of a call that is at another site.
#[derive(Default)]
pub(in crate::server) struct Abroad {
    /// The caller's rules, which stand for its token there.
    pub(in crate::server) rules: String,
    pub(in crate::server) failover: Option<FailoverRun>,
    /// The answer to a blocking query, while this server catches up to judge the caller's token again.
    pub(in crate::server) held: Option<Arc<[u8]>>,
}

/// The progress of a prepared query through other sites. Meanwhile the call has the request for the present one.
pub(in crate::server) struct FailoverRun {
    pub(in crate::server) plan: crate::api::outcome::FailOver,
    /// The call's own request.
    pub(in crate::server) own: (Arc<[u8]>, RouteFields),
    /// Number of sites that have been asked.
    pub(in crate::server) asked: usize,
    /// The first error.
    pub(in crate::server) fault: Option<(String, crate::wire::class::ErrorCode)>,
}

/// The current step of an active call.
pub(in crate::server) enum Step {
    /// Running in a handler, which sees every change up to index `seen`, or waiting for the audit log before that.
    Running { seen: u64 },
    /// Waiting in the run queue to take this step.
    Ready(Next),
    /// Waiting for a leader.
    Held { next: Instant },
    /// Waiting for this replica to catch up with the leader.
    CatchingUp { deadline: Instant },
    /// Forwarded to another server, or waiting for a connection to it.
    Forwarded(Box<Forwarded>),
    /// Waiting in a batch of reads or writes, or for the reply to an equal query that is forwarded.
    Sharing { deadline: Instant },
    /// Waiting for the end of the batch that carries this write. The batch has the deadline.
    Merged { batch: CallId },
    /// Waiting to learn which server a node is connected to.
    LocatingNode { ask: u64 },
    /// Waiting for its entry to be applied.
    Proposing(Finish),
    /// Waiting in the queue of a lock.
    Queued { deadline: Instant },
    /// Waiting for a key to be on disk, and then in the log.
    MakingKey,
    /// Waiting for the keys of an auth method.
    FetchingKeys { deadline: Instant },
    /// Waiting for the result of a reload.
    Reloading { deadline: Instant },
    /// Waiting for this process to join or leave a cluster.
    ChangingMembership { deadline: Instant },
    /// Waiting for a node.
    AtNode { ticket: Ticket, deadline: Instant },
}

/// The state of a call that is forwarded to another server, or waits for a connection to it.
pub(in crate::server) struct Forwarded {
    pub(in crate::server) ticket: Ticket,
    pub(in crate::server) since: Instant,
    pub(in crate::server) to: Arc<str>,
    pub(in crate::server) destination: Destination,
    pub(in crate::server) deadline: Instant,
    /// The other reads whose keys the request carries.
    pub(in crate::server) batched: Vec<CallId>,
}

/// The kind of server that a call is forwarded to.
pub(in crate::server) enum Destination {
    /// The leader.
    Leader,
    /// Any server of this region. `rest` holds the remaining candidates.
    Any { rest: Vec<Arc<str>> },
    /// A server of the requested region. `rest` holds the remaining candidates, `causes` the errors of those tried.
    Region { rest: Vec<Arc<str>>, causes: Vec<String> },
    /// The server that the target node is connected to.
    Node { no_path: String },
}

/// The namespace and path of a lock's variable.
pub(in crate::server) type LockKey = (Arc<str>, Arc<str>);

/// The lock that a call is queued for, and its deadline. Kept while the call's handler runs again.
#[derive(Clone, Debug)]
pub(in crate::server) struct LockWait {
    pub(in crate::server) lock: LockKey,
    pub(in crate::server) deadline: Instant,
}

/// The outcome of a call's log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) struct Written {
    pub(in crate::server) index: u64,
    pub(in crate::server) conflict: bool,
    /// The number of writes, which is above 1 for a batch. `index` is that of the last.
    pub(in crate::server) count: u8,
    /// Has bit N set if write N of a batch has met a conflict.
    unmet: u64,
}

impl Written {
    /// Returns the outcome of an entry that changed the cluster rather than the state.
    pub(in crate::server) fn at(index: Index) -> Written {
        Written::of_batch(index.0, 1, 0)
    }

    pub(in crate::server) fn of_batch(index: u64, count: u8, unmet: u64) -> Written {
        Written { index, conflict: false, count, unmet }
    }

    /// Returns the outcome of one write of a batch.
    pub(in crate::server) fn nth(self, nth: u8) -> Written {
        let index = self.index.saturating_sub(self.count.saturating_sub(nth + 1).into());
        Written { conflict: (self.unmet >> nth) & 1 == 1, ..Written::at(Index(index)) }
    }

    pub(in crate::server) fn of(index: Index, result: &ApplyResult) -> Written {
        let conflict = match result {
            ApplyResult::KvBatch { count, unmet } => return Written::of_batch(index.0, *count, *unmet),
            ApplyResult::NoMatch => true,
            ApplyResult::KvTxn(_) | ApplyResult::KvResults(_) => result.is_refusal(),
            ApplyResult::Vars(outcomes) => outcomes.iter().any(|one| matches!(one, VarOutcome::Conflict(_))),
            _ => false,
        };
        Written { conflict, ..Written::at(index) }
    }
}

impl Call {
    /// Returns the identity of the client that made the call.
    pub(in crate::server) fn caller(&self) -> &Arc<Caller> {
        match &self.phase {
            Phase::Active(active) => &active.query.caller,
            Phase::Parked { caller, .. } => caller,
        }
    }

    /// Returns the last question that was asked on behalf of the call.
    pub(in crate::server) fn request(&self) -> Option<CallId> {
        if let Phase::Active(active) = &self.phase { active.request } else { None }
    }

    fn deadline(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Parked { deadline, .. } => Some(*deadline),
            Phase::Active(active) => match &active.step {
                Step::Held { next } => Some(*next),
                Step::Reloading { deadline } | Step::ChangingMembership { deadline } | Step::Sharing { deadline } => {
                    Some(*deadline)
                }
                Step::CatchingUp { deadline }
                | Step::FetchingKeys { deadline }
                | Step::Queued { deadline }
                | Step::AtNode { deadline, .. } => Some(*deadline),
                Step::Forwarded(elsewhere) => Some(elsewhere.deadline),
                Step::Running { .. }
                | Step::Ready(_)
                | Step::LocatingNode { .. }
                | Step::Proposing(_)
                | Step::MakingKey
                | Step::Merged { .. } => None,
            },
        }
    }

    fn is_held(&self) -> bool {
        matches!(&self.phase, Phase::Active(active) if matches!(active.step, Step::Held { .. }))
    }
}

/// The table of calls in progress.
#[derive(Default)]
pub(in crate::server) struct Calls {
    table: Slab<Call>,
    timers: Timers<CallId>,
    held: BTreeSet<CallId>,
    /// The run queue.
    ready: VecDeque<CallId>,
}

impl Calls {
    /// Adds a call, which must be routed next.
    pub(in crate::server) fn begin(
        &mut self,
        now: Instant,
        origin: Origin,
        query: Query,
        fields: RouteFields,
        account: Option<Arc<Account>>,
    ) -> CallId {
        let active = ActiveCall::new(now, query, fields);
        CallId(self.table.insert(Call { origin, phase: Phase::Active(Box::new(active)), account, claim: None }))
    }

    /// Adds a question to the servers on behalf of the call that `origin` names, and routes it.
    pub(in crate::server) fn ask(&mut self, now: Instant, origin: Origin, query: Query, fields: RouteFields) {
        let (Origin::Agent(asker) | Origin::Command(asker)) = origin else { return };
        let request = self.begin(now, origin, query, fields, None);
        if let Some(active) = self.active(asker) {
            active.request = Some(request);
        }
        self.resume(request, Next::Route);
    }

    pub(in crate::server) fn get(&self, id: CallId) -> Option<&Call> {
        self.table.get(id.0)
    }

    pub(in crate::server) fn len(&self) -> usize {
        self.table.len()
    }

    pub(in crate::server) fn held(&self) -> usize {
        self.held.len()
    }

    pub(in crate::server) fn ids(&self) -> impl Iterator<Item = CallId> + use<> {
        self.table.keys().into_iter().map(CallId)
    }

    /// Returns the call if it is active, or `None` if it is parked or gone.
    pub(in crate::server) fn active(&mut self, id: CallId) -> Option<&mut ActiveCall> {
        self.origin_and_active(id).map(|(_, active)| active)
    }

    /// Like [`Calls::active`], with the call's origin.
    pub(in crate::server) fn origin_and_active(&mut self, id: CallId) -> Option<(&Origin, &mut ActiveCall)> {
        match self.table.get_mut(id.0)? {
            Call { origin, phase: Phase::Active(active), .. } => Some((origin, active)),
            _ => None,
        }
    }

    /// Applies `change` to a call, then updates its timer and its membership of the held set.
    fn change<T>(&mut self, id: CallId, change: impl FnOnce(&mut Call) -> T) -> Option<T> {
        let call = self.table.get_mut(id.0)?;
        let (before, was_held) = (call.deadline(), call.is_held());
        let done = change(call);
        let (after, is_held) = (call.deadline(), call.is_held());
        if before != after
            && let Some(at) = before
        {
            self.timers.cancel(at, id);
        }
        if let Some(at) = after {
            self.timers.set(at, id);
        }
        if is_held {
            self.held.insert(id);
        } else if was_held {
            self.held.remove(&id);
        }
        Some(done)
    }

    /// Moves an active call to `step` and returns its previous step.
    pub(in crate::server) fn enter(&mut self, id: CallId, step: Step) -> Option<Step> {
        self.change(id, |call| match &mut call.phase {
            Phase::Active(active) => {
                active.was_held = matches!((&active.step, &step), (Step::Held { .. }, Step::Ready(_)));
                Some(std::mem::replace(&mut active.step, step))
            }
            Phase::Parked { .. } => None,
        })?
    }

    /// Ends the wait of an active call, and queues its next step.
    pub(in crate::server) fn resume(&mut self, id: CallId, next: Next) {
        if !matches!(next, Next::Wait) && self.enter(id, Step::Ready(next)).is_some() {
            self.ready.push_back(id);
        }
    }

    /// Queues the end of an active call with an error of this server.
    pub(in crate::server) fn fail(&mut self, id: CallId, text: impl Into<String>) {
        self.resume(id, Next::fail(text));
    }

    /// Takes the first step of the run queue.
    #[inline]
    pub(in crate::server) fn poll_step(&mut self) -> Option<(CallId, Next)> {
        loop {
            let id = self.ready.pop_front()?;
            if let Some(active) = self.active(id).filter(|active| matches!(active.step, Step::Ready(_)))
                && let Step::Ready(next) = std::mem::replace(&mut active.step, Step::Running { seen: 0 })
            {
                return Some((id, next));
            }
        }
    }

    /// Routes the held calls again, in arrival order, because some may compete with each other. Of the blocking queries,
    /// which may be tens of thousands, all but the first follow at their own deadlines, which are spread out.
    pub(in crate::server) fn retry_held(&mut self) {
        let mut queries = 0;
        for id in self.all_held() {
            let is_query = self.active(id).is_some_and(|active| active.fields.min_query_index > 0);
            queries += usize::from(is_query);
            if !is_query || queries <= CALLS_A_STEP {
                self.resume(id, Next::Route);
            }
        }
    }

    /// Sets a new deadline for a forwarded call.
    pub(in crate::server) fn set_forward_deadline(&mut self, id: CallId, deadline: Instant) {
        self.change(id, |call| {
            if let Phase::Active(active) = &mut call.phase
                && let Some(elsewhere) = active.forwarded_mut()
            {
                elsewhere.deadline = deadline;
            }
        });
    }

    /// Replaces the claim for a call's memory, and returns the previous one.
    pub(in crate::server) fn set_claim(&mut self, id: CallId, claim: Option<Claim>) -> Option<Claim> {
        std::mem::replace(&mut self.table.get_mut(id.0)?.claim, claim)
    }

    /// Sets the rendering of the reply to an HTTP call.
    pub(in crate::server) fn set_view(&mut self, id: CallId, new: RenderOptions) {
        if let Some(Call { origin: Origin::Http { view, .. }, .. }) = self.table.get_mut(id.0) {
            *view = new;
        }
    }

    pub(in crate::server) fn set_account(&mut self, id: CallId, account: Arc<Account>) {
        if let Some(call) = self.table.get_mut(id.0) {
            call.account = Some(account);
        }
    }

    /// Marks a call as parked at the given position in its group.
    pub(in crate::server) fn park(&mut self, id: CallId, place: GroupPosition, deadline: Instant) {
        self.change(id, |call| call.phase = Phase::Parked { place, deadline, caller: Arc::clone(call.caller()) });
    }

    /// Records a parked call's new position in its group.
    pub(in crate::server) fn set_group_position(&mut self, id: CallId, at: u32) {
        if let Some(Call { phase: Phase::Parked { place, .. }, .. }) = self.table.get_mut(id.0) {
            place.at = at;
        }
    }

    /// Makes a parked call active again, for its last run unless it is forwarded.
    ///
    /// `seen` is the index up to which it has seen every change, and `until` is the deadline of the blocking query.
    pub(in crate::server) fn reactivate(&mut self, id: CallId, now: Instant, query: Query, seen: u64, until: Instant) {
        let Some(caller) = self.get(id).map(Call::caller).cloned() else { return };
        let fields = route_fields(&query.body, query.base).unwrap_or_default();
        let active = ActiveCall {
            last_run: true,
            announcement: Announcement::NotNeeded,
            step: Step::Running { seen },
            until: Some(until),
            ..ActiveCall::new(now, Query { caller, ..query }, fields)
        };
        self.change(id, |call| call.phase = Phase::Active(Box::new(active)));
    }

    /// Removes a call and cancels its timer.
    pub(in crate::server) fn remove(&mut self, id: CallId) -> Option<Call> {
        let call = self.table.remove(id.0)?;
        if let Some(at) = call.deadline() {
            self.timers.cancel(at, id);
            self.held.remove(&id);
        }
        Some(call)
    }

    /// Returns the calls that wait for a leader, in arrival order, because some may compete with each other.
    pub(in crate::server) fn all_held(&mut self) -> Vec<CallId> {
        let ids: Vec<CallId> = self.held.iter().copied().collect();
        let mut held: Vec<_> = ids.into_iter().filter_map(|id| Some((self.active(id)?.since, id))).collect();
        held.sort_unstable();
        held.into_iter().map(|(_, id)| id).collect()
    }

    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Pops a call whose deadline has passed.
    pub(in crate::server) fn pop_due(&mut self, now: Instant) -> Option<CallId> {
        self.timers.pop_due(now).map(|(_, id)| id)
    }

    /// Returns whether a call is parked or queued at a lock.
    pub(in crate::server) fn is_parked(&self, id: CallId) -> bool {
        match self.get(id).map(|call| &call.phase) {
            Some(Phase::Parked { .. }) => true,
            Some(Phase::Active(active)) => matches!(active.step, Step::Queued { .. }),
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::api::{self, Caller};

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn query() -> Query {
        let caller = Caller::at(([127, 0, 0, 1], 1).into());
        Query { method: api::method("Status.Ping").unwrap(), body: [].into(), base: 0, caller: Arc::new(caller) }
    }

    fn begin(calls: &mut Calls, seconds: u64) -> CallId {
        let origin = Origin::Rpc { conn: ConnId(1), stream: StreamId(1), seq: 1 };
        calls.begin(at(seconds), origin, query(), RouteFields::default(), None)
    }

    #[test]
    fn a_call_has_a_timer_while_it_has_a_deadline() {
        let mut calls = Calls::default();
        let id = begin(&mut calls, 1);
        assert_eq!(calls.next(), None);
        for (step, next, held) in [
            (Step::Held { next: at(5) }, Some(at(5)), 1),
            (Step::Held { next: at(7) }, Some(at(7)), 1),
            (Step::Queued { deadline: at(4) }, Some(at(4)), 0),
            (Step::Running { seen: 0 }, None, 0),
            (Step::CatchingUp { deadline: at(9) }, Some(at(9)), 0),
        ] {
            calls.enter(id, step);
            assert_eq!((calls.next(), calls.held()), (next, held));
        }
        assert_eq!((calls.pop_due(at(8)), calls.pop_due(at(9)), calls.pop_due(at(99))), (None, Some(id), None));
        // The call goes on waiting after its deadline.
        calls.enter(id, Step::CatchingUp { deadline: at(9) });
        assert_eq!(calls.next(), Some(at(9)));
        calls.park(id, GroupPosition { group: 0, at: 0 }, at(20));
        assert!(calls.is_parked(id) && calls.active(id).is_none() && calls.enter(id, Step::MakingKey).is_none());
        assert_eq!(calls.next(), Some(at(20)));
        calls.reactivate(id, at(12), query(), 3, at(20));
        assert!(calls.next().is_none() && calls.active(id).unwrap().last_run);
        calls.enter(id, Step::Held { next: at(30) });
        assert!(calls.remove(id).is_some() && calls.remove(id).is_none());
        assert_eq!((calls.next(), calls.held(), calls.len()), (None, 0, 0));
    }

    #[test]
    fn a_resumed_call_leaves_its_wait_and_takes_one_step() {
        let mut calls = Calls::default();
        let [twice, overtaken, gone] = [1, 2, 3].map(|seconds| begin(&mut calls, seconds));
        calls.enter(twice, Step::Held { next: at(9) });
        calls.retry_held();
        assert_eq!((calls.next(), calls.held()), (None, 0));
        [twice, overtaken, gone].into_iter().for_each(|id| calls.resume(id, Next::Run));
        calls.enter(overtaken, Step::MakingKey);
        calls.remove(gone);
        begin(&mut calls, 4);
        assert!(matches!(calls.poll_step(), Some((id, Next::Run)) if id == twice));
        assert!(calls.poll_step().is_none());
    }

    #[test]
    fn a_crowd_of_held_queries_is_not_retried_at_once() {
        let mut calls = Calls::default();
        for nth in 0..=CALLS_A_STEP + 5 {
            let id = begin(&mut calls, nth as u64);
            calls.active(id).unwrap().fields.min_query_index = u64::from(nth < CALLS_A_STEP + 5);
            calls.enter(id, Step::Held { next: at(999) });
        }
        calls.retry_held();
        assert_eq!((std::iter::from_fn(|| calls.poll_step()).count(), calls.held()), (CALLS_A_STEP + 1, 5));
    }

    #[test]
    fn held_calls_are_listed_in_arrival_order() {
        let mut calls = Calls::default();
        let ids: Vec<CallId> = [3, 1, 2].into_iter().map(|seconds| begin(&mut calls, seconds)).collect();
        ids.iter().for_each(|id| drop(calls.enter(*id, Step::Held { next: at(9) })));
        assert_eq!(calls.all_held(), [ids[1], ids[2], ids[0]]);
    }
}
