//! Remembers the places of the callers that wait for locks, so that their order outlasts a change of leader (R8.28).
//!
//! A waiter is known by the lock ID that it has chosen, or else by its session and sequence number. The leader sends its
//! waiters to the other servers, outside the log. The next leader gives each one its place back when its call arrives.
//!
//! The list also has the waiters whose calls have just ended. A relay that learns of an election before the leader does
//! takes its calls back, and the leader cannot tell that from callers that have gone.
//!
//! A server that has restarted gets the list from the others when it links to them. With a database, it may lead before
//! that. It then keeps all free locks from waiting callers until a list has arrived.
//!
//! **Invariant:** only a leader assigns places. No caller says anything about its own, so none can claim a better one.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use ring::digest::{SHA256, digest};

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::consensus::Leadership;
use crate::server::tables::calls::{ActiveCall, LockKey};
use crate::wire::patch::text_at;
use crate::wire::raft::LockWaiter;

/// Time for which a new leader keeps a free lock for a waiter of its predecessor whose call has yet to arrive.
const AWAITED_FOR: Duration = Duration::from_secs(3);
/// Time for which a waiter whose call has ended can ask again without losing its place, unless its turn comes meanwhile.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Number of places from which those of ended calls are no longer kept. It is twice that of the waiters.
const PLACES_MAX: usize = 20_000;
/// Pause after a list for each waiter in it, which limits the lists to about 20 KB a second.
const PAUSE_A_WAITER: Duration = Duration::from_millis(1);

/// A waiter's place. Places are ordered by `since`.
struct Place {
    /// The time of the waiter's first arrival. A place from another server has its position in nanoseconds instead.
    since: Instant,
    presence: Presence,
}

#[derive(Clone, Copy, PartialEq)]
enum Presence {
    /// This call is in the lock's queue.
    Queued(CallId),
    /// The waiter had a place at the previous leader, or at one that is stepping down.
    Awaited,
    /// The waiter's call has ended, and its place is kept until this time.
    Left(Instant),
}

impl Place {
    /// Returns the time at which the place ends, if its waiter's call has ended.
    fn ends_at(&self) -> Option<Instant> {
        if let Presence::Left(until) = self.presence { Some(until) } else { None }
    }

    fn is_kept(&self, now: Instant) -> bool {
        self.ends_at().is_none_or(|until| now < until)
    }
}

/// The places of the waiters of all locks.
#[derive(Default)]
pub(in crate::server) struct LockOrder {
    places: BTreeMap<LockWaiter, Place>,
    by_call: BTreeMap<CallId, LockWaiter>,
    /// The term of the leader that has assigned the places.
    term: u64,
    awaited_until: Option<Instant>,
    /// Whether this process has had a list, or has stopped waiting for one.
    is_informed: bool,
    /// The arrival of the last new waiter, and the number of those before it with the same time.
    last_arrival: (Instant, u64),
    /// Whether the other servers lack the current list.
    is_unsent: bool,
    /// The time at which a place in the last list ends.
    outdated_at: Option<Instant>,
    paused_until: Instant,
}

fn hash(text: &str) -> u64 {
    digest(&SHA256, text.as_bytes()).as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

fn waiters_of(lock: u64) -> RangeInclusive<LockWaiter> {
    LockWaiter { lock, id: 0 }..=LockWaiter { lock, id: u64::MAX }
}

/// Returns the name under which all servers know a call's waiter. It does not reveal the lock ID, which is a secret.
pub(super) fn waiter_of((namespace, path): &LockKey, active: &ActiveCall, id: CallId) -> LockWaiter {
    let chosen = text_at(&active.query.body, &["Var", "Lock", "ID"]).filter(|lock_id| !lock_id.is_empty());
    let name = match (chosen, &active.stamp) {
        (Some(lock_id), _) => format!("lock {lock_id}"),
        (None, Some(stamp)) => format!("write {} {}", stamp.id, stamp.sequence),
        (None, None) => format!("call {} {}", id.0, active.since.as_nanos()),
    };
    LockWaiter { lock: hash(&format!("{namespace}\0{path}")), id: hash(&name) }
}

impl LockOrder {
    /// Returns the time at which to call [`LockOrder::end_awaiting`] and [`LockOrder::take_list`].
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.awaited_until.into_iter().chain(self.list_due_at()).min()
    }

    /// Returns the term in which this server assigns places. It assigns none until it is ready to lead.
    pub(in crate::server) fn own_term(&self, known: &Leadership) -> Option<u64> {
        (known.is_self && known.term.0 == self.term).then_some(self.term)
    }

    /// Whether this server leads, and does not know yet who has waited before.
    pub(super) fn awaits_list(&self) -> bool {
        !self.is_informed && self.awaited_until.is_some()
    }

    fn list_due_at(&self) -> Option<Instant> {
        if self.awaits_list() {
            return None;
        }
        if self.is_unsent { Some(self.paused_until) } else { self.outdated_at.map(|at| at.max(self.paused_until)) }
    }

    /// Whether no lock can have a place.
    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty() && !self.awaits_list()
    }

    /// Whether any waiter may have a place at the lock of this one.
    pub(super) fn is_contended(&self, waiter: LockWaiter) -> bool {
        self.awaits_list() || self.places.range(waiters_of(waiter.lock)).next().is_some()
    }

    /// Returns the time from which a waiter counts as waiting: that of its place, or else just when it has `arrived`.
    pub(super) fn since(&mut self, now: Instant, waiter: LockWaiter, arrived: Instant) -> Instant {
        if let Some(place) = self.places.get(&waiter).filter(|place| place.is_kept(now)) {
            return place.since;
        }
        let (last, ties) = self.last_arrival;
        self.last_arrival = (arrived, if last == arrived { ties + 1 } else { 0 });
        arrived + Duration::from_nanos(self.last_arrival.1)
    }

    /// Whether the lock of a queued call is kept for an earlier waiter that has yet to arrive.
    pub(super) fn awaits_earlier(&self, id: CallId, since: Instant) -> bool {
        self.awaited_until.and(self.by_call.get(&id)).is_some_and(|waiter| {
            let mut places = self.places.range(waiters_of(waiter.lock));
            self.awaits_list() || places.any(|(_, place)| place.presence == Presence::Awaited && place.since < since)
        })
    }

    /// Returns the time from which a queued call counts as waiting, if it has a place.
    pub(super) fn since_of(&self, id: CallId) -> Option<Instant> {
        Some(self.places.get(self.by_call.get(&id)?)?.since)
    }

    /// Records that a call is in its lock's queue.
    pub(super) fn enter(&mut self, id: CallId, waiter: LockWaiter, since: Instant) {
        self.places.insert(waiter, Place { since, presence: Presence::Queued(id) });
        self.by_call.insert(id, waiter);
        self.is_unsent = true;
    }

    /// Records that a call has left its queue. If it `had_turn`, its place ends, and so do those that it has passed.
    pub(super) fn leave(&mut self, now: Instant, id: CallId, had_turn: bool) {
        let Some(waiter) = self.by_call.remove(&id) else { return };
        let has_room = self.places.len() < PLACES_MAX;
        let Some(place) = self.places.get_mut(&waiter) else { return };
        self.is_unsent = true;
        if had_turn {
            let since = place.since;
            let has_ended = |other: &LockWaiter, place: &mut Place| {
                *other == waiter || (matches!(place.presence, Presence::Left(_)) && place.since <= since)
            };
            self.places.extract_if(waiters_of(waiter.lock), has_ended).for_each(drop);
        } else if place.presence == Presence::Queued(id) {
            place.presence = Presence::Left(now + KEPT_FOR);
            if !has_room {
                self.places.remove(&waiter);
            }
        }
    }

    /// Whether two queued calls are of one waiter, which has asked again because an answer was late.
    pub(super) fn is_same_waiter(&self, one: CallId, other: CallId) -> bool {
        self.by_call.get(&one).is_some_and(|waiter| self.by_call.get(&other) == Some(waiter))
    }

    /// Keeps the turn of a call whose write the log has not taken, as happens while the leadership is handed over.
    pub(in crate::server) fn await_again(&mut self, now: Instant, id: CallId) {
        if let Some(place) = self.by_call.remove(&id).and_then(|waiter| self.places.get_mut(&waiter)) {
            place.presence = Presence::Awaited;
            self.awaited_until.get_or_insert(now + AWAITED_FOR);
        }
    }

    /// Begins a leadership, in which the waiters of the previous one are awaited for a while. So is their list, if this
    /// process has had none and one `may_follow`.
    pub(in crate::server) fn begin(&mut self, now: Instant, term: u64, may_follow: bool) {
        // The first leader has no predecessor.
        self.is_informed |= !may_follow || term <= 1;
        let is_awaited = !self.is_informed || self.places.values().any(|place| place.presence == Presence::Awaited);
        (self.term, self.awaited_until, self.is_unsent) = (term, is_awaited.then_some(now + AWAITED_FOR), is_awaited);
    }

    /// Ends a leadership. The places stay, because this server may also be the next leader.
    pub(super) fn end(&mut self, now: Instant) {
        self.places.retain(|_, place| place.is_kept(now));
        self.places.values_mut().for_each(|place| place.presence = Presence::Awaited);
        self.by_call.clear();
        (self.awaited_until, self.outdated_at) = (None, None);
    }

    /// Replaces the places with a leader's list, unless that is older. `current` is the term that this server is in,
    /// which is lower than before only if the database was replaced.
    pub(in crate::server) fn on_list(&mut self, term: u64, current: u64, waiters: Vec<LockWaiter>) {
        if (term >= self.term || term == current) && (term > 0 || self.places.is_empty()) {
            *self = LockOrder { term, ..LockOrder::default() };
            self.put_first(waiters);
        }
    }

    /// Gives the waiters of a list the first places.
    pub(super) fn put_first(&mut self, waiters: Vec<LockWaiter>) {
        for (waiter, since) in waiters.into_iter().take(PLACES_MAX).zip((0..).map(Instant::from_nanos)) {
            self.places.entry(waiter).or_insert(Place { since, presence: Presence::Awaited }).since = since;
        }
        self.is_informed = true;
    }

    /// Has the list sent again, for a server that may lack it.
    pub(in crate::server) fn resend(&mut self) {
        self.is_unsent = true;
    }

    /// Lets the latest list go out at once, before the leadership is handed over.
    pub(in crate::server) fn end_pause(&mut self) {
        self.paused_until = Instant::ZERO;
    }

    /// Stops awaiting waiters once their time is over, and then returns `true`.
    pub(in crate::server) fn end_awaiting(&mut self, now: Instant) -> bool {
        if self.awaited_until.take_if(|until| *until <= now).is_none() {
            return false;
        }
        let awaited = self.places.values_mut().filter(|place| place.presence == Presence::Awaited);
        awaited.for_each(|place| place.presence = Presence::Left(now + KEPT_FOR));
        (self.is_unsent, self.is_informed) = (true, true);
        true
    }

    /// Returns the waiters in their order, if the list for the other servers is due.
    pub(in crate::server) fn take_list(&mut self, now: Instant) -> Option<Vec<LockWaiter>> {
        if self.list_due_at().is_none_or(|at| now < at) {
            return None;
        }
        self.places.retain(|_, place| place.is_kept(now));
        self.outdated_at = self.places.values().filter_map(Place::ends_at).min();
        let mut list: Vec<_> = self.places.iter().map(|(waiter, place)| (place.since, *waiter)).collect();
        list.sort_unstable();
        (self.is_unsent, self.paused_until) = (false, now + PAUSE_A_WAITER * self.places.len() as u32);
        Some(list.into_iter().map(|(_, waiter)| waiter).collect())
    }
}
