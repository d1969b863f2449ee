//! The pool of connections to other servers: selection, dialling with backoff, waiters and idle expiry (R1.76, R1.77,
//! R3.5, R3.6, R3.12).
//!
//! **Invariant:** each address has at most one dial in progress, and has waiters only while it has one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use crate::base::backoff::Backoff;
use crate::base::id::ConnId;
use crate::base::time::Instant;

/// The error of a call that finds no room.
pub(super) const TOO_MANY_CALLS: &str = "too many calls to this server";
/// Maximum number of yamux sessions per address, beside those for waits. Another is dialled only when the existing ones
/// accept no more streams.
const MAX_SESSIONS: usize = 4;
/// Maximum number of plain calls that wait for one dial.
pub(super) const MAX_WAITING: usize = 4096;
/// Maximum number of addresses in the pool.
const MAX_ADDRESSES: usize = 1024;
/// Delay after the first failed dial. It doubles with each further failure.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
/// Upper limit of the delay between dials.
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// A connection that ends sooner than this without an answer counts as a failed dial. A TCP proxy accepts connections
/// for a dead server and closes them at once.
const PROVEN_AFTER: Duration = Duration::from_secs(1);
/// Age from which a connection that has never answered may be replaced. The kernel accepts them for a stalled server.
const REPLACEABLE_AFTER: Duration = Duration::from_secs(5);

/// The pooled connections, by address. `W` identifies a waiter for a connection.
#[derive(Debug)]
pub(crate) struct Pool<W> {
    idle_timeout: Duration,
    remotes: BTreeMap<Arc<str>, Remote<W>>,
}

#[derive(Debug)]
struct Remote<W> {
    sessions: Vec<Session>,
    /// Connections that have left the pool but are still open. Their closing must not count as a failed dial.
    leaving: BTreeSet<ConnId>,
    dialling: bool,
    /// Whether [`Pool::dial_for_waits`] began the dial in progress.
    dials_for_waits: bool,
    /// Start of the dial in progress, if it is to replace silent connections.
    redialled_at: Option<Instant>,
    waiting: Vec<W>,
    /// Counts consecutive failed dials.
    backoff: Backoff,
    /// End of the backoff, and the error of the last dial.
    refused: Option<(Instant, Arc<str>)>,
    /// Whether that connection was accepted, and closed before any answer.
    is_turned_away: bool,
}

#[derive(Debug)]
struct Session {
    conn: ConnId,
    busy: usize,
    /// Time at which the connection became ready.
    since: Instant,
    used: Instant,
    /// Whether the server has answered a call on the connection.
    has_answered: bool,
    /// Whether the connection carries only requests that wait.
    is_for_waits: bool,
}

impl<W> Remote<W> {
    /// Returns the number of connections that take plain calls.
    fn shared(&self) -> usize {
        self.sessions.iter().filter(|session| !session.is_for_waits).count()
    }

    /// Counts a failed dial and starts the backoff.
    fn back_off(&mut self, now: Instant, error: &str, is_turned_away: bool) {
        self.is_turned_away = is_turned_away;
        self.refused = Some((self.backoff.next_attempt(now, FIRST_BACKOFF..=MAX_BACKOFF), error.into()));
    }
}

/// The result of asking to wait for a connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Wait<W> {
    /// The waiter is queued, and the caller must dial the address.
    Dial,
    /// The waiter is queued behind a dial in progress.
    Waits,
    /// The waiter is returned with an error: the address is in backoff after a failed dial, or a limit is reached.
    Refused(W, Arc<str>),
}

impl<W> Pool<W> {
    /// Creates an empty pool whose connections expire after `idle_timeout` without a call.
    pub(crate) fn new(idle_timeout: Duration) -> Pool<W> {
        Pool { idle_timeout, remotes: BTreeMap::new() }
    }

    /// Connections to an address, in the order in which they are to be tried.
    #[cfg(test)]
    pub(crate) fn sessions(&self, address: &str) -> Vec<ConnId> {
        self.sessions_inline(address).into_vec()
    }

    /// Like `sessions`, without an allocation for the usual number.
    pub(super) fn sessions_inline(&self, address: &str) -> SmallVec<ConnId, 4> {
        let sessions = self.remotes.get(address).map_or([].as_slice(), |place| &place.sessions);
        sessions.iter().map(|session| session.conn).collect()
    }

    /// Returns the connections to an address that carry only requests that wait, or the others.
    pub(super) fn sessions_for(&self, address: &str, waits: bool) -> SmallVec<ConnId, 4> {
        let sessions = self.remotes.get(address).map_or([].as_slice(), |place| &place.sessions);
        sessions.iter().filter(|session| session.is_for_waits == waits).map(|session| session.conn).collect()
    }

    /// Returns the addresses that have connections for waits.
    pub(super) fn addresses_with_waits(&self) -> Vec<Arc<str>> {
        let found = self.remotes.iter().filter(|(_, place)| place.shared() < place.sessions.len());
        found.map(|(address, _)| Arc::clone(address)).collect()
    }

    /// Returns the connections to an address that were ready at or before `time`.
    pub(crate) fn sessions_by(&self, address: &str, time: Instant) -> Vec<ConnId> {
        let sessions = self.remotes.get(address).into_iter().flat_map(|place| &place.sessions);
        sessions.filter(|session| session.since <= time).map(|session| session.conn).collect()
    }

    /// Returns the entry of an address, or the reason why it must not be dialled now.
    fn dialable(&mut self, now: Instant, address: &Arc<str>) -> Result<&mut Remote<W>, Arc<str>> {
        if !self.remotes.contains_key(address) && self.remotes.len() >= MAX_ADDRESSES {
            self.remotes.retain(|_, place| place.dialling || !place.sessions.is_empty());
            if self.remotes.len() >= MAX_ADDRESSES {
                return Err("too many servers".into());
            }
        }
        let place = self.remote(address);
        if let Some((until, error)) = &place.refused
            && now < *until
        {
            return Err(Arc::clone(error));
        }
        Ok(place)
    }

    /// Asks for another connection for requests that wait. Returns `true` if the caller must dial, and `false` if a dial
    /// is in progress.
    pub(super) fn dial_for_waits(&mut self, now: Instant, address: &Arc<str>) -> Result<bool, Arc<str>> {
        let place = self.dialable(now, address)?;
        let dials = !std::mem::replace(&mut place.dialling, true);
        place.dials_for_waits |= dials;
        Ok(dials)
    }

    /// Queues a waiter for a new connection, after no existing one accepted its call.
    pub(crate) fn wait(&mut self, now: Instant, address: &Arc<str>, who: W) -> Wait<W> {
        let place = match self.dialable(now, address) {
            Ok(place) => place,
            Err(error) => return Wait::Refused(who, error),
        };
        if place.waiting.len() >= MAX_WAITING || (!place.dialling && place.shared() >= MAX_SESSIONS) {
            return Wait::Refused(who, TOO_MANY_CALLS.into());
        }
        place.waiting.push(who);
        if place.dialling {
            return Wait::Waits;
        }
        place.dialling = true;
        Wait::Dial
    }

    /// Begins a dial that is to replace the connections to an address. Returns `false` if that is not the time for one.
    pub(super) fn redial(&mut self, now: Instant, address: &str) -> bool {
        let Some(place) = self.remotes.get_mut(address) else { return false };
        let is_replaceable = |newest: &Session| newest.has_answered || now.since(newest.since) >= REPLACEABLE_AFTER;
        let may_dial = !place.dialling && place.refused.as_ref().is_none_or(|(until, _)| *until <= now);
        let dials = may_dial && place.sessions.first().is_some_and(is_replaceable);
        if dials {
            (place.dialling, place.redialled_at) = (true, Some(now));
        }
        dials
    }

    /// Returns the start of the dial that has just succeeded, if [`Pool::redial`] began it.
    pub(super) fn take_redial(&mut self, address: &str) -> Option<Instant> {
        self.remotes.get_mut(address)?.redialled_at.take()
    }

    fn remote(&mut self, address: &Arc<str>) -> &mut Remote<W> {
        self.remotes.entry(Arc::clone(address)).or_insert_with(|| Remote {
            sessions: Vec::new(),
            leaving: BTreeSet::new(),
            dialling: false,
            dials_for_waits: false,
            redialled_at: None,
            waiting: Vec::new(),
            backoff: Backoff::default(),
            refused: None,
            is_turned_away: false,
        })
    }

    /// Adds a dialled connection and returns the waiters for it.
    pub(crate) fn ready(&mut self, now: Instant, address: &Arc<str>, conn: ConnId) -> Vec<W> {
        let place = self.remote(address);
        (place.dialling, place.refused) = (false, None);
        // Plain calls get the connection if they need one.
        let is_for_waits = std::mem::take(&mut place.dials_for_waits) && place.waiting.is_empty() && place.shared() > 0;
        // Newest first: it has the most capacity for streams.
        place.sessions.insert(0, Session { conn, busy: 0, since: now, used: now, has_answered: false, is_for_waits });
        std::mem::take(&mut place.waiting)
    }

    /// Records a failed dial, starts the backoff and returns the waiters.
    pub(crate) fn dial_failed(&mut self, now: Instant, address: &str, error: &str) -> Vec<W> {
        let Some(place) = self.remotes.get_mut(address) else { return Vec::new() };
        (place.dialling, place.dials_for_waits, place.redialled_at) = (false, false, None);
        place.back_off(now, error, false);
        std::mem::take(&mut place.waiting)
    }

    /// Whether the backoff for an address follows a connection that was accepted and never worked.
    pub(crate) fn is_turned_away(&self, address: &str) -> bool {
        self.remotes.get(address).is_some_and(|place| place.refused.is_some() && place.is_turned_away)
    }

    /// Allows the next dial at once, because the server at this address is known to be back.
    pub(crate) fn end_backoff(&mut self, address: &str) {
        if let Some(place) = self.remotes.get_mut(address) {
            place.refused = None;
        }
    }

    /// Records that the server has answered a call on a connection, which resets the backoff.
    pub(crate) fn answered(&mut self, address: &str, conn: ConnId) {
        let Some(place) = self.remotes.get_mut(address) else { return };
        if let Some(session) = place.sessions.iter_mut().find(|session| session.conn == conn) {
            (session.has_answered, place.backoff) = (true, Backoff::default());
        }
    }

    /// Records that a connection was lost while it was pooled. Starts the backoff if the connection never worked.
    pub(crate) fn lost(&mut self, now: Instant, address: &str, conn: ConnId) {
        let Some(place) = self.remotes.get_mut(address) else { return };
        let Some(session) = place.sessions.iter().find(|session| session.conn == conn) else { return };
        if session.has_answered || now.since(session.since) >= PROVEN_AFTER {
            place.backoff.reset();
        } else {
            place.back_off(now, "connection closed before any answer", true);
        }
    }

    /// Records that a connection has closed. Returns its waiters if it closed before becoming ready.
    pub(crate) fn closed(&mut self, now: Instant, address: &str, conn: ConnId) -> Vec<W> {
        self.forget(address, conn);
        let Some(place) = self.remotes.get_mut(address) else { return Vec::new() };
        if place.leaving.remove(&conn) || !place.dialling {
            return Vec::new();
        }
        self.dial_failed(now, address, "connection closed before it was ready")
    }

    /// Returns how long a connection has been idle, or `None` if it is not pooled.
    pub(crate) fn idle_for(&self, now: Instant, address: &str, conn: ConnId) -> Option<Duration> {
        let session = self.remotes.get(address)?.sessions.iter().find(|session| session.conn == conn)?;
        Some(if session.busy > 0 { Duration::ZERO } else { now.since(session.used) })
    }

    /// Removes a connection from the pool. Its closing must still be reported with [`Pool::closed`]. Returns `false` if
    /// it was not pooled.
    pub(crate) fn forget(&mut self, address: &str, conn: ConnId) -> bool {
        let Some(place) = self.remotes.get_mut(address) else { return false };
        let before = place.sessions.len();
        place.sessions.retain(|session| session.conn != conn);
        let was_there = before != place.sessions.len();
        if was_there {
            place.leaving.insert(conn);
        }
        was_there
    }

    /// Records that a call or stream began on a connection.
    pub(crate) fn began(&mut self, now: Instant, address: &str, conn: ConnId) {
        if let Some(session) = self.session(address, conn) {
            (session.busy, session.used) = (session.busy + 1, now);
        }
    }

    /// Records that a call or stream on a connection has ended.
    pub(crate) fn ended(&mut self, now: Instant, address: &str, conn: ConnId) {
        if let Some(session) = self.session(address, conn) {
            (session.busy, session.used) = (session.busy.saturating_sub(1), now);
        }
    }

    fn session(&mut self, address: &str, conn: ConnId) -> Option<&mut Session> {
        self.remotes.get_mut(address)?.sessions.iter_mut().find(|session| session.conn == conn)
    }

    /// Returns the earliest time at which a connection reaches the idle timeout.
    pub(crate) fn next(&self) -> Option<Instant> {
        let sessions = self.remotes.values().flat_map(|place| &place.sessions);
        sessions.filter(|session| session.busy == 0).map(|session| session.used + self.idle_timeout).min()
    }

    /// Returns the connections that have reached the idle timeout. The caller must either forget and drain each one, or
    /// touch it.
    pub(crate) fn idle(&self, now: Instant) -> Vec<(Arc<str>, ConnId)> {
        let is_idle = |session: &Session| session.busy == 0 && session.used + self.idle_timeout <= now;
        let all = self.remotes.iter().flat_map(|(address, place)| place.sessions.iter().map(move |one| (address, one)));
        all.filter(|(_, one)| is_idle(one)).map(|(address, one)| (Arc::clone(address), one.conn)).collect()
    }

    /// Restarts the idle timeout of a connection that carries something other than a call.
    pub(crate) fn touch(&mut self, now: Instant, address: &str, conn: ConnId) {
        if let Some(session) = self.session(address, conn) {
            session.used = now;
        }
    }

    /// Returns the number of pooled connections, and the number of those that are idle.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let sessions = || self.remotes.values().flat_map(|place| &place.sessions);
        (sessions().count(), sessions().filter(|session| session.busy == 0).count())
    }

    /// Returns the number of waiters for a dial.
    pub(crate) fn waiting(&self) -> usize {
        self.remotes.values().map(|place| place.waiting.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    fn pool() -> (Pool<u32>, Arc<str>) {
        (Pool::new(Duration::from_secs(120)), "a:1".into())
    }

    #[test]
    fn many_first_calls_share_one_dial_and_one_connection() {
        // R1.77
        let (mut pool, a) = pool();
        assert_eq!(pool.wait(at(0), &a, 0), Wait::Dial);
        for who in 1..200 {
            assert_eq!(pool.wait(at(0), &a, who), Wait::Waits);
        }
        assert_eq!(pool.ready(at(1), &a, ConnId(9)), (0..200).collect::<Vec<_>>());
        assert_eq!(pool.sessions(&a), [ConnId(9)]);
        assert_eq!((pool.counts(), pool.waiting()), ((1, 1), 0));
    }

    #[test]
    fn a_server_that_does_not_answer_is_not_dialled_for_each_call() {
        // R3.12
        let (mut pool, a) = pool();
        assert_eq!(pool.wait(at(0), &a, 1), Wait::Dial);
        assert_eq!(pool.dial_failed(at(0), &a, "refused"), [1]);
        assert_eq!(pool.wait(at(49), &a, 2), Wait::Refused(2, "refused".into()));
        assert_eq!(pool.wait(at(100), &a, 3), Wait::Dial);
        assert_eq!(pool.closed(at(100), &a, ConnId(1)), [3], "it ended in its handshake");
        assert_eq!(pool.wait(at(199), &a, 4), Wait::Refused(4, "connection closed before it was ready".into()));
        assert_eq!(pool.wait(at(300), &a, 5), Wait::Dial);
        pool.ready(at(300), &a, ConnId(2));
        assert!(pool.closed(at(301), &a, ConnId(2)).is_empty());
        assert_eq!(pool.wait(at(302), &a, 6), Wait::Dial, "one that worked is dialled again at once");
    }

    #[test]
    fn a_server_that_accepts_and_closes_is_dialled_ever_more_rarely() {
        let (mut pool, a) = pool();
        let mut dials = Vec::new();
        for millis in 0..4000 {
            if pool.wait(at(millis), &a, 0) == Wait::Dial {
                dials.push(millis);
                pool.ready(at(millis), &a, ConnId(millis));
                if dials.len() == 5 {
                    pool.answered(&a, ConnId(millis));
                }
                pool.lost(at(millis), &a, ConnId(millis));
                pool.closed(at(millis), &a, ConnId(millis));
            }
        }
        for (pair, nominal) in dials.windows(2).zip([100, 200, 400, 800, 1, 100, 200]) {
            assert!((nominal / 2..=nominal).contains(&(pair[1] - pair[0])), "{dials:?}");
        }
        assert!(dials.len() >= 8, "{dials:?}");
    }

    // Else those who wait for the next one are sent away, and each of them gives up the one that came meanwhile.
    #[test]
    fn close_of_a_forgotten_connection_does_not_fail_the_next_dial() {
        let (mut pool, a) = pool();
        assert_eq!(pool.wait(at(0), &a, 1), Wait::Dial);
        pool.ready(at(0), &a, ConnId(1));
        assert!(pool.forget(&a, ConnId(1)));
        assert_eq!(pool.wait(at(1), &a, 2), Wait::Dial);
        assert!(pool.closed(at(2), &a, ConnId(1)).is_empty());
        assert_eq!(pool.wait(at(3), &a, 3), Wait::Waits);
        assert_eq!(pool.ready(at(4), &a, ConnId(2)), [2, 3]);
    }

    #[test]
    fn idle_connections_are_closed_and_used_ones_stay() {
        // R1.77, R3.14
        let (mut pool, a) = pool();
        pool.wait(at(0), &a, 1);
        pool.ready(at(0), &a, ConnId(1));
        pool.began(at(5), &a, ConnId(1));
        assert_eq!(pool.next(), None);
        assert!(pool.idle(at(900_000)).is_empty());
        assert_eq!(pool.idle_for(at(900_000), &a, ConnId(1)), Some(Duration::ZERO));
        pool.ended(at(1_000_000), &a, ConnId(1));
        assert_eq!(pool.idle_for(at(1_000_500), &a, ConnId(1)), Some(Duration::from_millis(500)));
        assert_eq!(pool.idle_for(at(1_000_500), &a, ConnId(2)), None);
        assert_eq!(pool.next(), Some(at(1_120_000)));
        assert!(pool.idle(at(1_119_999)).is_empty());
        assert_eq!(pool.idle(at(1_120_000)), [(Arc::clone(&a), ConnId(1))]);
        pool.touch(at(1_120_000), &a, ConnId(1));
        assert!(pool.idle(at(1_120_000)).is_empty());
        assert!(pool.forget(&a, ConnId(1)));
        assert!(pool.sessions(&a).is_empty());
    }

    #[test]
    fn sessions_of_an_address_are_bounded() {
        let (mut pool, a) = pool();
        for conn in 0..MAX_SESSIONS as u64 {
            assert_eq!(pool.wait(at(0), &a, 0), Wait::Dial);
            pool.ready(at(0), &a, ConnId(conn));
        }
        assert!(matches!(pool.wait(at(0), &a, 0), Wait::Refused(..)));
    }

    proptest! {
        #[test]
        fn each_dial_waiter_is_released_exactly_once(steps in prop::collection::vec((0u8..6, 0u64..4), 0..80)) {
            let (mut pool, a) = pool();
            let (mut inside, mut dialling, mut who, mut conn) = (Vec::new(), false, 0, 0);
            for (at_step, (step, n)) in steps.into_iter().enumerate() {
                let now = at(at_step as u64 * 50);
                let out = match step {
                    0 | 1 => {
                        who += 1;
                        match pool.wait(now, &a, who) {
                            Wait::Dial => { prop_assert!(!dialling); dialling = true; inside.push(who); }
                            Wait::Waits => { prop_assert!(dialling); inside.push(who); }
                            Wait::Refused(back, _) => prop_assert_eq!(back, who),
                        }
                        continue;
                    }
                    2 if dialling => { dialling = false; conn += 1; pool.ready(now, &a, ConnId(conn)) }
                    3 if dialling => { dialling = false; pool.dial_failed(now, &a, "no") }
                    4 => { pool.forget(&a, ConnId(n)); continue; }
                    _ => continue,
                };
                prop_assert_eq!(out, std::mem::take(&mut inside));
                prop_assert_eq!(pool.waiting(), 0);
            }
        }
    }

    #[test]
    fn a_server_that_is_known_to_be_back_is_dialled_at_once() {
        let (mut pool, address, now) = (Pool::new(MAX_BACKOFF), Arc::from("a:1"), Instant::ZERO);
        assert_eq!(pool.wait(now, &address, 1), Wait::Dial);
        pool.dial_failed(now, &address, "refused");
        assert_eq!(pool.wait(now, &address, 2), Wait::Refused(2, "refused".into()));
        pool.end_backoff(&address);
        assert_eq!(pool.wait(now, &address, 3), Wait::Dial);
    }
}
