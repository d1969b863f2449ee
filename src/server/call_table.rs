//! The calls that somebody waits for: what each is doing, and until when.
//!
//! **Invariant:** a call has a timer exactly while what it does has a deadline that is still to come, and is among the held
//! exactly while it waits for a leader. Whoever changes what it does thinks of neither.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::api::http::View;
use crate::api::outcome::Finish;
use crate::base::id::{CallId, ConnId, Index, StreamId};
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::forward::outbound::Ticket;
use crate::forward::tries::Tries;
use crate::state::ApplyResult;
use crate::state::var::VarOutcome;
use crate::wire::body::query::{RouteFields, route_fields};
use crate::wire::body::session::WriteStamp;

use super::park::{Query, Seat};

/// Who waits for the answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Rpc { conn: ConnId, stream: StreamId, seq: u64 },
    Http { conn: ConnId, view: View },
}

/// One call.
pub(super) struct Call {
    pub(super) origin: Origin,
    pub(super) phase: Phase,
}

/// What a call is doing. The parked form is small; there may be many.
pub(super) enum Phase {
    Active(Box<Active>),
    Parked { place: Seat, deadline: Instant },
}

/// A call that is being worked on.
pub(super) struct Active {
    pub(super) query: Query,
    pub(super) fields: RouteFields,
    pub(super) since: Instant,
    pub(super) last_run: bool,
    step: Step,
    /// Its place in the line at a lock.
    pub(super) turn: Option<Box<Turn>>,
    /// The index of the state that its last run saw.
    pub(super) decided_at: u64,
    /// What became of its entry, for the audit log.
    pub(super) written: Option<Written>,
    /// How long it is tried.
    pub(super) tries: Tries,
    /// Until when its caller waits for a change, once that is settled.
    pub(super) until: Option<Instant>,
    /// Another server has answered it.
    pub(super) carried: bool,
    /// It was run with all that was true when it came.
    pub(super) caught_up: bool,
    /// Since when it waits for a key of the key ring.
    pub(super) keyless_since: Option<Instant>,
    /// The place of a write in a session: its caller's, or one of this server's own.
    pub(super) stamp: Option<Arc<WriteStamp>>,
    /// An earlier try may have been applied.
    pub(super) unsure: bool,
}

impl Active {
    /// Where the work stands.
    pub(super) fn step(&self) -> &Step {
        &self.step
    }

    /// What its write is to be finished with, once the write is settled; then the call has no step until it enters one.
    pub(super) fn take_finish(&mut self) -> Option<Finish> {
        match std::mem::replace(&mut self.step, Step::Running { seen: 0 }) {
            Step::Proposing(finish) => Some(finish),
            other => {
                self.step = other;
                None
            }
        }
    }

    /// Where the call is, while it is with another server. Its deadline is changed with [`Calls::put_off`].
    pub(super) fn elsewhere(&mut self) -> Option<&mut Elsewhere> {
        match &mut self.step {
            Step::Elsewhere(elsewhere) => Some(elsewhere),
            _ => None,
        }
    }

    fn new(since: Instant, query: Query, fields: RouteFields) -> Active {
        let step = Step::Running { seen: 0 };
        let stamp = fields.stamp.clone().filter(|_| query.method.takes_stamp());
        Active {
            query,
            fields,
            since,
            last_run: false,
            step,
            turn: None,
            decided_at: 0,
            written: None,
            tries: Tries::new(since),
            until: None,
            carried: false,
            caught_up: false,
            keyless_since: None,
            stamp,
            unsure: false,
        }
    }
}

/// Where the work stands.
pub(super) enum Step {
    /// With a handler; every touch up to this index was seen before.
    Running { seen: u64 },
    /// Waiting for a leader.
    Held { next: Instant },
    /// Waiting until this replica holds all that is true now.
    CatchingUp { deadline: Instant },
    /// With another server, or on the way there.
    Elsewhere(Box<Elsewhere>),
    /// Waiting to learn which server a node is connected to.
    Asking { ask: u64 },
    /// Waiting for its entry to be applied.
    Proposing(Finish),
    /// Waiting for its turn at a lock.
    Queued { deadline: Instant },
    /// Waiting for a key to be on disk, and then in the log.
    MakingKey,
    /// Waiting for a node.
    AtNode { ticket: Ticket, deadline: Instant },
}

/// A call that is with another server, or on the way there.
pub(super) struct Elsewhere {
    pub(super) ticket: Ticket,
    pub(super) since: Instant,
    pub(super) to: Arc<str>,
    pub(super) toward: Toward,
    pub(super) deadline: Instant,
}

/// Why it goes there.
pub(super) enum Toward {
    /// That server leads.
    Leader,
    /// Any server will do; others that would.
    Any { rest: Vec<Arc<str>> },
    /// It is of the region that was asked for; others of it, and why those before could not be reached.
    Region { rest: Vec<Arc<str>>, causes: Vec<String> },
    /// A node is connected to it.
    Node { no_path: String },
}

/// A variable: its namespace and its path.
pub(super) type LockPlace = (Arc<str>, Arc<str>);

/// What a call keeps of its place, also while it is run again.
#[derive(Clone, Debug)]
pub(super) struct Turn {
    pub(super) place: LockPlace,
    pub(super) deadline: Instant,
}

/// What became of a call's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) index: u64,
    pub(super) conflict: bool,
}

impl Written {
    /// Of what changed the cluster rather than the state.
    pub(super) fn at(index: Index) -> Written {
        Written { index: index.0, conflict: false }
    }

    pub(super) fn of(index: Index, result: &ApplyResult) -> Written {
        let conflict = match result {
            ApplyResult::NoMatch => true,
            ApplyResult::Vars(outcomes) => outcomes.iter().any(|one| matches!(one, VarOutcome::Conflict(_))),
            _ => false,
        };
        Written { index: index.0, conflict }
    }
}

impl Call {
    fn deadline(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Parked { deadline, .. } => Some(*deadline),
            Phase::Active(active) => match &active.step {
                Step::Held { next } => Some(*next),
                Step::CatchingUp { deadline } | Step::Queued { deadline } | Step::AtNode { deadline, .. } => {
                    Some(*deadline)
                }
                Step::Elsewhere(elsewhere) => Some(elsewhere.deadline),
                Step::Running { .. } | Step::Asking { .. } | Step::Proposing(_) | Step::MakingKey => None,
            },
        }
    }

    fn is_held(&self) -> bool {
        matches!(&self.phase, Phase::Active(active) if matches!(active.step, Step::Held { .. }))
    }
}

/// Whose time is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// A call that waits for a change.
    Parked,
    /// For a leader, or until this replica holds all that is true.
    Held,
    /// For its turn at a lock.
    Queued,
    /// For a node.
    AtNode,
    /// For another server.
    Elsewhere,
}

/// All of them.
#[derive(Default)]
pub(super) struct Calls {
    table: Slab<Call>,
    timers: Timers<CallId>,
    held: BTreeSet<CallId>,
}

impl Calls {
    /// A new one, which is to be routed.
    pub(super) fn begin(&mut self, now: Instant, origin: Origin, query: Query, fields: RouteFields) -> CallId {
        let active = Active::new(now, query, fields);
        CallId(self.table.insert(Call { origin, phase: Phase::Active(Box::new(active)) }))
    }

    pub(super) fn get(&self, id: CallId) -> Option<&Call> {
        self.table.get(id.0)
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = CallId> + use<> {
        self.table.keys().into_iter().map(CallId)
    }

    /// One that is being worked on.
    pub(super) fn active(&mut self, id: CallId) -> Option<&mut Active> {
        match self.table.get_mut(id.0).map(|call| &mut call.phase) {
            Some(Phase::Active(active)) => Some(active),
            _ => None,
        }
    }

    /// Changes what a call does; its timer and its place among the held follow.
    fn change<T>(&mut self, id: CallId, change: impl FnOnce(&mut Call) -> T) -> Option<T> {
        let call = self.table.get_mut(id.0)?;
        let before = call.deadline();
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
        } else {
            self.held.remove(&id);
        }
        Some(done)
    }

    /// A call that is being worked on does this from now on. What it did before.
    pub(super) fn enter(&mut self, id: CallId, step: Step) -> Option<Step> {
        self.change(id, |call| match &mut call.phase {
            Phase::Active(active) => Some(std::mem::replace(&mut active.step, step)),
            Phase::Parked { .. } => None,
        })?
    }

    /// A call at another server has another deadline.
    pub(super) fn put_off(&mut self, id: CallId, deadline: Instant) {
        self.change(id, |call| {
            if let Phase::Active(active) = &mut call.phase
                && let Some(elsewhere) = active.elsewhere()
            {
                elsewhere.deadline = deadline;
            }
        });
    }

    /// A call waits for a change, in this place.
    pub(super) fn park(&mut self, id: CallId, place: Seat, deadline: Instant) {
        self.change(id, |call| call.phase = Phase::Parked { place, deadline });
    }

    /// A parked call has another place in its group.
    pub(super) fn moves_to(&mut self, id: CallId, at: u32) {
        if let Some(Call { phase: Phase::Parked { place, .. }, .. }) = self.table.get_mut(id.0) {
            place.at = at;
        }
    }

    /// A call is worked on again: the last time, unless it goes elsewhere. Every touch up to the index `seen` was seen, and
    /// its caller waits `until` then.
    pub(super) fn take_up(&mut self, id: CallId, now: Instant, query: Query, seen: u64, until: Instant) {
        let fields = route_fields(&query.body, query.base).unwrap_or_default();
        let active = Active {
            last_run: true,
            step: Step::Running { seen },
            until: Some(until),
            ..Active::new(now, query, fields)
        };
        self.change(id, |call| call.phase = Phase::Active(Box::new(active)));
    }

    /// Nobody waits for it any more.
    pub(super) fn remove(&mut self, id: CallId) -> Option<Call> {
        let call = self.table.remove(id.0)?;
        if let Some(at) = call.deadline() {
            self.timers.cancel(at, id);
        }
        self.held.remove(&id);
        Some(call)
    }

    /// All that wait for a leader, in the order in which they came: some may compete.
    pub(super) fn all_held(&mut self) -> Vec<CallId> {
        let ids: Vec<CallId> = self.held.iter().copied().collect();
        let mut held: Vec<_> = ids.into_iter().filter_map(|id| Some((self.active(id)?.since, id))).collect();
        held.sort_unstable();
        held.into_iter().map(|(_, id)| id).collect()
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// One whose deadline is over.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<CallId> {
        self.timers.pop_due(now).map(|(_, id)| id)
    }

    /// What a call waits for, if its time for that is over.
    pub(super) fn due(&self, now: Instant, id: CallId) -> Option<Due> {
        let call = self.get(id)?;
        call.deadline().filter(|deadline| *deadline <= now)?;
        let Phase::Active(active) = &call.phase else { return Some(Due::Parked) };
        match active.step {
            Step::Held { .. } | Step::CatchingUp { .. } => Some(Due::Held),
            Step::Elsewhere(_) => Some(Due::Elsewhere),
            Step::Queued { .. } => Some(Due::Queued),
            Step::AtNode { .. } => Some(Due::AtNode),
            Step::Running { .. } | Step::Asking { .. } | Step::Proposing(_) | Step::MakingKey => None,
        }
    }

    /// Whether a call waits for a change, or for its turn.
    pub(super) fn is_parked(&self, id: CallId) -> bool {
        match self.get(id).map(|call| &call.phase) {
            Some(Phase::Parked { .. }) => true,
            Some(Phase::Active(active)) => matches!(active.step, Step::Queued { .. }),
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use super::*;
    use crate::api::{self, Caller};

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn query() -> Query {
        let caller = Caller { peer: ([127, 0, 0, 1], 1).into(), tls_names: None, proven_node: None };
        Query { method: api::method("Status.Ping").unwrap(), body: [].into(), base: 0, caller: Arc::new(caller) }
    }

    fn begin(calls: &mut Calls, seconds: u64) -> CallId {
        let origin = Origin::Rpc { conn: ConnId(1), stream: StreamId(1), seq: 1 };
        calls.begin(at(seconds), origin, query(), RouteFields::default())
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
        // Its time is over, and it goes on waiting.
        calls.enter(id, Step::CatchingUp { deadline: at(9) });
        assert_eq!(calls.next(), Some(at(9)));
        calls.park(id, Seat { group: 0, at: 0 }, at(20));
        assert!(calls.is_parked(id) && calls.active(id).is_none() && calls.enter(id, Step::MakingKey).is_none());
        assert_eq!(calls.next(), Some(at(20)));
        calls.take_up(id, at(12), query(), 3, at(20));
        assert!(calls.next().is_none() && calls.active(id).unwrap().last_run);
        calls.enter(id, Step::Held { next: at(30) });
        assert!(calls.remove(id).is_some() && calls.remove(id).is_none());
        assert_eq!((calls.next(), calls.held(), calls.len()), (None, 0, 0));
    }

    #[test]
    fn what_is_held_comes_in_the_order_of_arrival() {
        let mut calls = Calls::default();
        let ids: Vec<CallId> = [3, 1, 2].into_iter().map(|seconds| begin(&mut calls, seconds)).collect();
        ids.iter().for_each(|id| drop(calls.enter(*id, Step::Held { next: at(9) })));
        assert_eq!(calls.all_held(), [ids[1], ids[2], ids[0]]);
    }
}
