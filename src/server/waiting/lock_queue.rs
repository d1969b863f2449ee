//! Queues the callers that wait for a variable's lock, in the order of their arrival at a leader (R8.28).
//!
//! When the lock becomes free, only the first call in the queue runs again, and the others wait until it is answered. A
//! released lock is thus requested by one caller, not by all. A caller that finds the lock free also joins the queue,
//! so that it keeps its position if it still loses the race. Callers that do not ask to wait race without queueing.
//!
//! A refusal is a log entry, like every answer to a write (and as in Nomad). A call that is not first at its deadline
//! is refused in that way. An earlier entry could release the lock and turn the refusal into an acquisition, so the
//! call is not proposed while such an entry is in flight.
//!
//! **Invariant:** a queued call keeps its position until it is answered or gone, or the leadership ends. Only the first
//! waiter in a queue ever runs again before its deadline, and only the first ever gets the lock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::lock_order::{LockOrder, waiter_of};
use crate::api::WaitersByLock;
use crate::api::outcome::{Finish, Queue};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{LockKey, LockWait, Step};
use crate::state::State;
use crate::wire::body::var::LockReadRequest;
use crate::wire::class::with_status;
use crate::wire::entry::Command;
use crate::wire::entry::var::VarOpKind;
use crate::wire::msgpack::Msg;
use crate::wire::raft::LockWaiter;

/// Maximum number of callers that wait for locks, in total.
pub(crate) const MAX_LOCK_WAITERS: usize = 10_000;
/// Maximum number of callers that wait for the lock of one variable.
pub(crate) const MAX_LOCK_WAITERS_A_PATH: usize = 1_000;

/// Maximum time for which an expired call waits for the first in the queue to request a lock that is free.
const OTHERS_TURN: Duration = Duration::from_secs(1);
/// Interval at which an expired call checks whether it can be refused.
const OTHERS_LOOK: Duration = Duration::from_millis(20);

/// The wait queues of all locks.
#[derive(Default)]
pub(in crate::server) struct LockQueue {
    /// The queue of each lock: calls with their arrival times.
    queues: BTreeMap<LockKey, VecDeque<(Instant, CallId)>>,
    waiters: usize,
    /// Queued calls that are idle, and run when their turn comes.
    resting: BTreeSet<CallId>,
    /// Calls whose write is in flight.
    asking: BTreeSet<CallId>,
    /// Writes in flight that may release a lock, by the ID of their call, which may be gone.
    freeing: BTreeMap<CallId, LockKey>,
    pub(in crate::server) order: LockOrder,
}

impl LockQueue {
    /// Inserts a call into a lock's queue, behind all that arrived before it.
    ///
    /// # Errors
    /// Returns the error text for the caller if a limit is reached.
    pub(in crate::server) fn enter(&mut self, place: &LockKey, since: Instant, id: CallId) -> Result<(), String> {
        if self.waiters >= MAX_LOCK_WAITERS {
            let text = format!("too many callers wait for locks: {MAX_LOCK_WAITERS} is the limit");
            return Err(with_status(429, text));
        }
        let queue = self.queues.entry(place.clone()).or_default();
        if queue.len() >= MAX_LOCK_WAITERS_A_PATH {
            let text = format!("too many callers wait for this lock: {MAX_LOCK_WAITERS_A_PATH} is the limit");
            return Err(with_status(429, text));
        }
        let at = queue.iter().rposition(|(other, _)| *other <= since).map_or(0, |before| before + 1);
        queue.insert(at, (since, id));
        self.waiters += 1;
        Ok(())
    }

    /// Removes a call from a lock's queue.
    pub(in crate::server) fn leave(&mut self, place: &LockKey, id: CallId) {
        let Some(queue) = self.queues.get_mut(place) else { return };
        if let Some(at) = queue.iter().position(|(_, held)| *held == id) {
            queue.remove(at);
            self.waiters -= 1;
            self.resting.remove(&id);
        }
        if queue.is_empty() {
            self.queues.remove(place);
        }
    }

    /// Returns the first call in a lock's queue.
    pub(in crate::server) fn first(&self, place: &LockKey) -> Option<CallId> {
        self.queues.get(place).and_then(|queue| queue.front()).map(|(_, id)| *id)
    }

    /// Returns the first call in a lock's queue, unless the lock is kept for a waiter of the previous leader.
    fn next_in_turn(&self, place: &LockKey) -> Option<CallId> {
        let (since, id) = *self.queues.get(place)?.front()?;
        (!self.order.awaits_earlier(id, since)).then_some(id)
    }

    /// Returns whether an expired call that is not first in its queue must wait before it can be refused.
    ///
    /// The call's entry must follow one that gives the lock to the first call, or to another. `notified` is the last
    /// index that waiters were notified of. `may_free` is true if one of this server's own entries in flight may
    /// release locks.
    pub(super) fn must_defer_refusal(
        &self,
        (now, id): (Instant, CallId),
        turn: &LockWait,
        state: &State,
        notified: u64,
        may_free: bool,
    ) -> bool {
        let Some(first) = self.first(&turn.lock).filter(|first| *first != id) else { return false };
        let freed = match state.var(&turn.lock.0, &turn.lock.1) {
            Some(var) if var.lock.is_some() => None,
            var => Some(var.map_or(0, |var| var.modify_index)),
        };
        match freed {
            // An entry in flight may release the lock. The first call would follow it, and this one must come later
            // still.
            None => may_free || self.freeing.values().any(|place| *place == turn.lock),
            // The first call is about to be notified, and will then request the lock.
            Some(freed_at) if freed_at > notified => true,
            Some(_) => !self.asking.contains(&first) && now < turn.deadline + OTHERS_TURN,
        }
    }

    /// Marks a queued call as idle until its turn, or as running.
    pub(in crate::server) fn set_idle(&mut self, id: CallId, rests: bool) {
        if rests {
            self.resting.insert(id);
        } else {
            self.resting.remove(&id);
        }
    }

    /// Returns the call whose turn it is: the first in the queue, if it is idle and the lock is free.
    pub(in crate::server) fn turn(&self, state: &State, place: &LockKey) -> Option<CallId> {
        self.next_in_turn(place).filter(|first| self.resting.contains(first) && is_free(state, place))
    }

    /// Records that a call's write has been proposed, and whether it may release a lock.
    pub(in crate::server) fn note_write(&mut self, id: CallId, command: &Command) {
        if self.waiters > 0 {
            self.asking.insert(id);
        }
        let place = match command {
            Command::VarApply(apply) => {
                let release = apply.ops.iter().find(|op| op.kind == VarOpKind::LockRelease);
                release.map(|op| (Arc::clone(&op.namespace), Arc::clone(&op.path)))
            }
            Command::LockBreak { namespace, path } => Some((namespace.as_str().into(), path.as_str().into())),
            _ => None,
        };
        if let Some(place) = place {
            self.freeing.insert(id, place);
        }
    }

    /// Records that a call's write has been resolved.
    pub(in crate::server) fn on_settled(&mut self, id: CallId) {
        self.freeing.remove(&id);
        self.asking.remove(&id);
    }

    /// Returns the number of waiters for the lock that an encoded `LockReadRequest` names.
    pub(in crate::server) fn waiters_of(&self, body: &[u8]) -> u64 {
        let Ok(request) = LockReadRequest::from_bytes(body) else { return 0 };
        let namespace = match request.query.namespace.as_str() {
            "" => "default",
            other => other,
        };
        self.waiters_at(&(namespace.into(), request.path.as_str().into())) as u64
    }

    /// Returns the number of waiters for every lock that has a queue.
    pub(in crate::server) fn waiters_by_lock(&self) -> WaitersByLock {
        self.queues.iter().map(|(place, queue)| (place.clone(), queue.len() as u64)).collect()
    }

    fn waiters_at(&self, place: &LockKey) -> usize {
        self.queues.get(place).map_or(0, VecDeque::len)
    }

    /// Returns the total number of waiters.
    pub(in crate::server) fn len(&self) -> usize {
        self.waiters
    }

    /// Returns all waiters, queue by queue and in order.
    pub(in crate::server) fn all(&self) -> Vec<CallId> {
        self.queues.values().flatten().map(|(_, id)| *id).collect()
    }

    /// Returns the locks with a queue among the changed variables, or all of them if `everything` changed.
    fn queues_of(&self, touched: &[LockKey], everything: bool) -> Vec<LockKey> {
        match everything {
            true => self.queues.keys().cloned().collect(),
            false => touched.iter().filter(|place| self.queues.contains_key(place)).cloned().collect(),
        }
    }
}

/// Returns the deadline of a wait for a lock. It counts from the call's arrival, however often the leader changes.
pub(in crate::server) fn wait_deadline(since: Instant, wait: Duration, most: Duration) -> Instant {
    since + wait.min(most)
}

fn is_free(state: &State, place: &LockKey) -> bool {
    state.var(&place.0, &place.1).is_none_or(|var| var.lock.is_none())
}

// Driving the queued calls.
impl LockQueue {
    /// Makes a call wait for its turn. A call that is already in the queue keeps its position.
    pub(in crate::server) fn queue(&mut self, cx: &mut ServerContext<'_>, id: CallId, queue: Queue) {
        let draining = cx.shutdown.is_draining();
        let Some(active) = cx.calls.active(id) else { return };
        if active.last_run {
            // The handler was told not to wait.
            return cx.calls.resume(id, Next::fail("internal error"));
        }
        let decided_at = active.decided_at;
        if cx.caller_has_gone(id) {
            return;
        }
        if !cx.leader.known.is_self {
            // The leadership has ended while the handler ran.
            return cx.calls.resume(id, Next::Route);
        }
        let place = (queue.namespace, queue.path);
        let deadline = match self.join(cx, id, &place, queue.wait, true) {
            Ok(deadline) => deadline,
            Err(text) => return cx.calls.resume(id, Next::fail(text)),
        };
        self.wait_in_queue(cx, id, deadline);
        if draining || deadline <= cx.now {
            return self.run_turn(cx, id, true);
        }
        // The lock may have been released since the handler ran. The first call runs again only if the state has
        // changed.
        if self.first(&place) != Some(id) || cx.current_state.load().api_index().0 > decided_at {
            self.advance_queue(cx, &place);
        }
    }

    /// Puts a call into a lock's queue, at the place of its waiter, unless it is there. Returns the end of its wait.
    ///
    /// A lock that nobody waits for needs no places until it turns out to be held (`is_held`).
    ///
    /// # Errors
    /// Returns the error text for the caller if a limit is reached.
    fn join(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        place: &LockKey,
        wait: Duration,
        is_held: bool,
    ) -> Result<Instant, String> {
        let Some(active) = cx.calls.active(id) else { return Ok(cx.now) };
        let waiter = (is_held || !self.order.is_empty()).then(|| waiter_of(place, active, id));
        let since = waiter.map_or(active.since, |waiter| self.order.since(cx.now, waiter, active.since));
        let deadline = wait_deadline(active.since, wait, cx.settings.max_query_time);
        if active.lock_wait.is_none() {
            self.enter(place, since, id)?;
            active.lock_wait = Some(Box::new(LockWait { lock: place.clone(), deadline }));
        }
        if let Some(waiter) = waiter.filter(|waiter| is_held || self.order.is_contended(*waiter)) {
            self.order.enter(id, waiter, since);
        }
        Ok(deadline)
    }

    fn wait_in_queue(&mut self, cx: &mut ServerContext<'_>, id: CallId, deadline: Instant) {
        let Some(active) = cx.calls.active(id) else { return };
        // The call is being served, so its hold timeout starts afresh.
        active.retries.start_anew();
        cx.calls.enter(id, Step::Queued { deadline });
        self.set_idle(id, true);
    }

    /// Makes a call that is about to propose an acquisition wait, if it must: behind earlier callers, or until it can
    /// be refused. Returns whether it waits.
    pub(in crate::server) fn must_wait(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        finish: &Finish,
        may_free: bool,
    ) -> bool {
        let Finish::VarApply(finish) = finish else { return false };
        if finish.kind != VarOpKind::LockAcquire {
            return false;
        }
        let place = (Arc::clone(&finish.namespace), Arc::clone(&finish.path));
        // The holder renews its lock with the same operation, and must not wait for itself.
        if !finish.wait.is_zero() && cx.leader.known.is_self && is_free(&cx.current_state.load(), &place) {
            // If too many wait for other locks, a call that is alone at this one goes ahead without a position.
            _ = self.join(cx, id, &place, finish.wait, false);
            if self.first(&place).is_some() && self.next_in_turn(&place) != Some(id) {
                self.queue(cx, id, Queue { namespace: place.0, path: place.1, wait: finish.wait });
                return true;
            }
        }
        let Some(turn) = cx.calls.active(id).and_then(|active| active.lock_wait.clone()) else { return false };
        let notified = cx.notified_api_index;
        let waits = self.must_defer_refusal((cx.now, id), &turn, &cx.current_state.load(), notified, may_free);
        if waits {
            self.wait_in_queue(cx, id, cx.now + OTHERS_LOOK);
        }
        waits
    }

    /// Runs the first call in a lock's queue if the lock is free. Called after the variable or the queue has changed.
    fn advance_queue(&mut self, cx: &mut ServerContext<'_>, place: &LockKey) {
        let next = self.turn(&cx.current_state.load(), place);
        if let Some(next) = next {
            self.run_turn(cx, next, false);
        }
    }

    /// Advances the queues of the changed variables, or all queues if `everything` changed.
    pub(in crate::server) fn advance_queues(
        &mut self,
        cx: &mut ServerContext<'_>,
        touched: &[LockKey],
        everything: bool,
    ) {
        for place in self.queues_of(touched, everything) {
            self.advance_queue(cx, &place);
        }
    }

    /// Routes a queued call again from the start. With `last`, it may not wait any more.
    pub(in crate::server) fn run_turn(&mut self, cx: &mut ServerContext<'_>, id: CallId, last: bool) {
        let Some(active) = cx.calls.active(id) else { return };
        if !matches!(active.step(), Step::Queued { .. }) {
            return;
        }
        active.last_run = last;
        self.set_idle(id, false);
        cx.calls.resume(id, Next::Route);
    }

    /// Removes a call that is answered or gone from its queue, and advances that queue.
    pub(in crate::server) fn leave_queue(&mut self, cx: &mut ServerContext<'_>, id: CallId) {
        let Some(active) = cx.calls.active(id) else { return };
        let Some(turn) = active.lock_wait.take() else { return };
        let had_turn = matches!(active.step(), Step::Proposing(_)) || active.written.is_some_and(|it| !it.conflict);
        self.leave(&turn.lock, id);
        let repeat = self.first(&turn.lock).filter(|next| had_turn && self.order.is_same_waiter(id, *next));
        self.order.leave(cx.now, id, had_turn);
        if let Some(repeat) = repeat {
            self.run_turn(cx, repeat, false);
        }
        self.advance_queue(cx, &turn.lock);
    }

    /// Handles another server's list of the waiters. A leader takes only the one that it has been waiting for.
    pub(in crate::server) fn on_list(&mut self, cx: &mut ServerContext<'_>, term: u64, waiters: Vec<LockWaiter>) {
        if self.order.own_term(&cx.leader.known).is_none() {
            self.order.on_list(term, cx.leader.known.term.0, waiters);
        } else if self.order.awaits_list() {
            self.order.put_first(waiters);
            for queue in self.queues.values_mut() {
                queue.iter_mut().for_each(|(since, id)| *since = self.order.since_of(*id).unwrap_or(*since));
                queue.make_contiguous().sort_by_key(|(since, _)| *since);
            }
            self.advance_queues(cx, &[], true);
        }
    }

    /// Empties the queues at the end of a leadership, and routes their calls to the next leader.
    pub(in crate::server) fn on_leadership_lost(&mut self, cx: &mut ServerContext<'_>) {
        for id in self.all() {
            self.run_turn(cx, id, false);
            if let Some(turn) = cx.calls.active(id).and_then(|active| active.lock_wait.take()) {
                self.leave(&turn.lock, id);
            }
        }
        self.order.end(cx.now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Index, Term};
    use crate::wire::entry::Entry;
    use crate::wire::entry::var::{VarApply, VarOp};

    fn place(path: &str) -> LockKey {
        ("default".into(), path.into())
    }

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    // R8.28
    #[test]
    fn lock_queue_keeps_arrival_order() {
        let mut queue = LockQueue::default();
        // One that was held for a while keeps its place.
        for id in (1..=50).filter(|id| *id != 20).chain([20]) {
            queue.enter(&place("a"), at(id / 2), CallId(id)).expect("there is room");
        }
        queue.enter(&place("b"), at(0), CallId(99)).expect("there is room");
        queue.leave(&place("a"), CallId(7));
        queue.leave(&place("a"), CallId(7));
        let mut order = Vec::new();
        while let Some(first) = queue.first(&place("a")) {
            order.push(first.0);
            queue.leave(&place("a"), first);
        }
        assert_eq!(order, (1..=19).chain([21, 20]).chain(22..=50).filter(|id| *id != 7).collect::<Vec<_>>());
        assert_eq!((queue.len(), queue.queues.len(), queue.waiters_at(&place("b"))), (1, 1, 1));
    }

    #[test]
    fn full_lock_queue_error_names_the_limit() {
        let mut queue = LockQueue::default();
        for id in 0..MAX_LOCK_WAITERS_A_PATH as u64 {
            queue.enter(&place("a"), at(0), CallId(id)).expect("there is room");
        }
        let text = queue.enter(&place("a"), at(0), CallId(u64::MAX)).expect_err("full");
        assert!(text.contains("1000 is the limit"), "{text}");
        for id in MAX_LOCK_WAITERS_A_PATH as u64..MAX_LOCK_WAITERS as u64 {
            queue.enter(&place(&format!("p{}", id % 500)), at(0), CallId(id)).expect("there is room");
        }
        let text = queue.enter(&place("other"), at(0), CallId(u64::MAX)).expect_err("full");
        assert!(text.contains("10000 is the limit"), "{text}");
        assert_eq!((queue.len(), queue.first(&place("other"))), (MAX_LOCK_WAITERS, None));
    }

    // R8.28
    #[test]
    fn refusal_of_a_later_waiter_waits_for_the_first_waiter() {
        let mut state = State::new();
        let mut queue = LockQueue::default();
        for id in [1, 2] {
            queue.enter(&place("a"), at(id), CallId(id)).expect("there is room");
        }
        let turn = LockWait { lock: place("a"), deadline: at(10) };
        let waits = |queue: &LockQueue, state: &State, now, id, notified, may_free| {
            queue.must_defer_refusal((at(now), CallId(id)), &turn, state, notified, may_free)
        };
        // The lock is free: a refusal waits, for a limited time, until the first waiter has requested it.
        assert!(!waits(&queue, &state, 10, 1, 0, false), "the first one itself");
        assert!(waits(&queue, &state, 10, 2, 0, false) && !waits(&queue, &state, 11, 2, 0, false));
        queue.note_write(CallId(1), &Command::Noop);
        assert!(!waits(&queue, &state, 10, 2, 0, false));
        queue.on_settled(CallId(1));
        assert!(waits(&queue, &state, 10, 2, 0, false));
        // The lock is held: only an entry in flight may release it.
        let taken = VarOp {
            kind: VarOpKind::LockAcquire,
            namespace: "default".into(),
            path: "a".into(),
            lock_id: "0c5fc1d0-0000-4000-8000-000000000001".to_owned(),
            ttl: 15_000_000_000,
            ..VarOp::default()
        };
        let command = Command::VarApply(VarApply { ops: vec![taken] });
        state.apply(Index(5), Term(1), &Entry { time_unix_nanos: 1, session: None, command });
        assert!(!is_free(&state, &place("a")));
        assert!(!waits(&queue, &state, 10, 2, 9, false) && waits(&queue, &state, 10, 2, 9, true));
        queue.note_write(CallId(9), &Command::LockBreak { namespace: "default".to_owned(), path: "a".to_owned() });
        assert!(waits(&queue, &state, 99, 2, 9, false));
        queue.on_settled(CallId(9));
        assert!(!waits(&queue, &state, 10, 2, 9, false));
    }
}
