//! This server's own client sessions, which make the writes of callers without a session safe to retry (R2.31, R2.32).
//!
//! The server stamps each such write with a session ID and sequence number, so that it can resend the write if the
//! leader dies between appending and answering. A session is opened through the leader when the first write needs it,
//! and is kept until writes stop. A write keeps its stamp for as long as its caller waits. A restarted server has none
//! of its old sessions.
//!
//! A session acknowledges results only below its oldest write in flight, and stores a limited amount of them. Writes
//! that may wait for a lock therefore have a session apart from all others, and a session that one slow write is
//! filling is replaced for new writes. A waiting write keeps its stamp, and with it its position in the lock's queue.

mod requests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{CallId, Index};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::consensus::Resolution;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{ActiveCall, Call, Phase};
use crate::state::session::MAX_ANSWER_BYTES;
use crate::wire::body::session::{SessionKey, SessionReply, WriteStamp};
use crate::wire::class::{Class, ErrorKind, says_session_is_full, says_session_is_outdated, split_status};
use crate::wire::methods::acquires_lock;
use crate::wire::msgpack::Msg;

/// TTL of a server's own session. Longer than most outages of a whole cluster.
const OWN_TTL: Duration = Duration::from_secs(300);
/// Time without a write after which a session sends a keepalive.
const KEEP_ALIVE: Duration = Duration::from_secs(100);
/// Time without a write after which a session is closed.
const UNUSED: Duration = Duration::from_secs(1_800);
/// Span of sequence numbers, from the oldest write in flight to the newest, at which a new session is opened. One slow
/// write must not fill a session with results that cannot be acknowledged.
const SPAN: u64 = 2_048;
/// Span of sequence numbers at which a session accepts no more writes.
const MAX_SPAN: u64 = 4_000;
/// Number of lock acquisitions answered behind the oldest one in flight at which a relay opens a new session. A relay
/// cannot see the size of the stored results, but that of an acquisition is below 2 KiB.
const RELAY_ANSWERED_MAX: u64 = 256;
/// Number of times that a write's hold timeout starts again because the write must change its session.
const RENUMBERINGS_MAX: u8 = 8;
/// Time for which writes go without a session, and none is requested, after the leader has refused to open one.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// Number of consecutive refusals that start that pause, `REFUSED_PAUSE`. A single one may be transient: the leader may
/// be busy or about to step down.
const REFUSALS: u8 = 3;
/// Minimum delay between a refusal and the next request for a session.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// Time allowed for opening a session, after which it is requested again.
const OPEN_WAIT: Duration = Duration::from_secs(2);

/// A session request to send to the leader.
#[derive(Debug)]
enum SessionAction {
    /// Open a session.
    Open,
    /// Close this session.
    Close(u64, SessionKey),
    /// Keep this session alive.
    KeepAlive(u64, SessionKey),
}

/// The result of a request to open a session.
pub(in crate::server) enum SessionOpenResult {
    /// The session was opened, with this ID and key.
    Opened(u64, SessionKey),
    /// The leader refused, with this error.
    Refused(Refusal),
    /// The request was not sent, or its recipient no longer leads. The next write that needs a session requests one
    /// again.
    Unsent,
}

impl SessionOpenResult {
    /// Interprets the leader's reply to `Session.Open`.
    pub(in crate::server) fn answered(result: Result<Box<[u8]>, Refusal>) -> SessionOpenResult {
        match result {
            Ok(body) => match SessionReply::from_bytes(&body) {
                Ok(reply) => SessionOpenResult::Opened(reply.id, reply.key),
                Err(error) => SessionOpenResult::Refused(Refusal::own(Class::Refused, error)),
            },
            Err(refusal) if refusal.class == Class::Refused => SessionOpenResult::Refused(refusal),
            Err(_) => SessionOpenResult::Unsent,
        }
    }

    /// Interprets the resolution of an entry that this server proposed as leader.
    pub(in crate::server) fn settled(key: SessionKey, resolution: Resolution) -> SessionOpenResult {
        match resolution {
            Resolution::Applied { index: Index(id), .. } => SessionOpenResult::Opened(id, key),
            Resolution::Rejected(_, text) => SessionOpenResult::Refused(Refusal::own(Class::Refused, text)),
            Resolution::NotLeader | Resolution::Unknown => SessionOpenResult::Unsent,
        }
    }
}

/// The sessions of this server.
#[derive(Debug, Default)]
pub(in crate::server) struct OwnSessions {
    /// Whether the servers have denied this relay a session because of its token, and have not opened one since.
    pub(in crate::server) is_denied: bool,
    actions: VecDeque<SessionAction>,
    /// The session for [`WriteKind::Ordinary`].
    ordinary: SessionSlot,
    /// The session for [`WriteKind::Waiting`].
    waiting: SessionSlot,
    /// Sessions that take no new writes but still have some in flight.
    retiring: Vec<OwnSession>,
    /// Time until which no further session is requested, because a request is pending or was just refused.
    opening: Option<Instant>,
    /// Number of consecutive refusals by the current leader.
    refusals: u8,
    refused_until: Option<Instant>,
    keep_alive_at: Option<Instant>,
}

/// The kinds of writes that never share a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteKind {
    /// A write that is answered as soon as its entry is applied.
    Ordinary,
    /// A write that may wait for a lock.
    Waiting,
}

/// The session that takes the new writes of one kind.
#[derive(Debug, Default)]
struct SessionSlot {
    current: Option<OwnSession>,
    /// Whether a write has asked for a new session.
    wants_new: bool,
}

/// One of this server's sessions.
#[derive(Debug)]
struct OwnSession {
    id: u64,
    key: SessionKey,
    next: u64,
    /// Sequence numbers of the writes whose callers are still waiting.
    in_flight: BTreeSet<u64>,
    used: Instant,
}

/// The result of asking for a sequence number for a write.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::server) enum SequenceGrant {
    /// The write has this session ID and sequence number.
    Given(Arc<WriteStamp>),
    /// The write must wait for a session, up to the hold timeout.
    Waits,
    /// The write proceeds without a session.
    Without,
}

impl OwnSession {
    fn lowest(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }

    fn span(&self) -> u64 {
        self.next - self.lowest()
    }

    /// Returns the number of writes that have ended but cannot be acknowledged yet.
    fn answered(&self) -> u64 {
        self.span() - self.in_flight.len() as u64
    }

    fn stamp(&mut self, now: Instant) -> Arc<WriteStamp> {
        let sequence = self.next;
        self.next += 1;
        self.in_flight.insert(sequence);
        self.used = now;
        let acknowledged_below = self.lowest();
        Arc::new(WriteStamp { id: self.id, key: self.key.clone(), sequence, acknowledged_below })
    }
}

impl OwnSessions {
    /// Returns the time of the next keepalive check.
    pub(super) fn next(&self) -> Option<Instant> {
        self.keep_alive_at
    }

    /// Behaves from here on as if the leader had refused to open a session.
    #[cfg(test)]
    pub(super) fn refuse(&mut self) {
        self.refused_until = Some(Instant::from_nanos(u64::MAX));
    }

    /// Removes and returns the sessions for new writes that match `is_meant`.
    fn take_current(&mut self, is_meant: impl Fn(&OwnSession) -> bool) -> Vec<OwnSession> {
        let slots = [&mut self.ordinary, &mut self.waiting];
        slots.into_iter().filter_map(|slot| slot.current.take_if(|own| is_meant(own))).collect()
    }

    /// Allocates a sequence number, and requests a session if there is none or the present one `is_filling`. With
    /// `may_wait`, the write goes without one only if the leader has refused to open sessions.
    fn stamp(
        &mut self,
        now: Instant,
        kind: WriteKind,
        may_wait: bool,
        is_filling: impl Fn(&OwnSession) -> bool,
    ) -> SequenceGrant {
        let slot = if kind == WriteKind::Waiting { &mut self.waiting } else { &mut self.ordinary };
        slot.wants_new = slot.current.as_ref().is_none_or(|own| own.span() >= SPAN || is_filling(own));
        let is_refused = self.refused_until.is_some_and(|until| now < until);
        if slot.wants_new && self.opening.is_none_or(|until| until <= now) && !is_refused {
            self.opening = Some(now + OPEN_WAIT);
            self.actions.push_back(SessionAction::Open);
        }
        match &mut slot.current {
            Some(own) if own.span() < MAX_SPAN => SequenceGrant::Given(own.stamp(now)),
            _ if may_wait && !is_refused => SequenceGrant::Waits,
            _ => SequenceGrant::Without,
        }
    }

    /// Handles the result of opening a session. Returns whether the writes that wait for one must be retried.
    pub(in crate::server) fn on_open_result(&mut self, now: Instant, opening: SessionOpenResult) -> bool {
        match opening {
            SessionOpenResult::Opened(id, key) => {
                (self.opening, self.refusals, self.is_denied) = (None, 0, false);
                self.keep_alive_at.get_or_insert(now + KEEP_ALIVE);
                let fresh = OwnSession { id, key, next: 1, in_flight: BTreeSet::new(), used: now };
                let is_for_waiting = self.waiting.wants_new && !self.ordinary.wants_new;
                let slot = if is_for_waiting { &mut self.waiting } else { &mut self.ordinary };
                slot.wants_new = false;
                if let Some(before) = slot.current.replace(fresh) {
                    self.retire(before);
                }
                true
            }
            SessionOpenResult::Refused(refusal) => {
                self.opening = Some(now + ASK_AGAIN);
                self.refusals += 1;
                if refusal.kind != ErrorKind::UnknownMethod && self.refusals < REFUSALS {
                    return false;
                }
                (self.opening, self.refusals) = (None, 0);
                self.refused_until = Some(now + REFUSED_PAUSE);
                true
            }
            SessionOpenResult::Unsent => {
                self.opening = None;
                false
            }
        }
    }

    /// Records a refusal to open a session if it concerns the token: its validity, or the limit on its sessions. Returns
    /// `true` for the first such refusal.
    pub(in crate::server) fn note_denial(&mut self, refusal: &Refusal) -> bool {
        let is_denial = refusal.kind.is_denial() || matches!(split_status(&refusal.text), Some((429, _)));
        is_denial && !std::mem::replace(&mut self.is_denied, true)
    }

    /// Gives up the sessions and the refusals of this relay's previous token.
    pub(in crate::server) fn token_changed(&mut self) {
        (self.opening, self.refusals, self.refused_until, self.is_denied) = (None, 0, None, false);
        self.retire_current(|_| true);
    }

    /// Closes the sessions that have no write in flight, because the process is about to exit.
    pub(in crate::server) fn close_idle(&mut self) {
        self.retire_current(|own| own.in_flight.is_empty());
    }

    /// Retires the sessions for new writes that match `is_meant`.
    fn retire_current(&mut self, is_meant: impl Fn(&OwnSession) -> bool) {
        for own in self.take_current(is_meant) {
            self.retire(own);
        }
    }

    /// Stops using a session for new writes, and closes it once none is in flight.
    fn retire(&mut self, own: OwnSession) {
        if own.in_flight.is_empty() {
            self.actions.push_back(SessionAction::Close(own.id, own.key));
        } else {
            self.retiring.push(own);
        }
    }

    /// Stops waiting for the previous leader to open a session, and forgets its refusals.
    pub(super) fn leader_changed(&mut self) {
        (self.opening, self.refusals) = (None, 0);
    }

    /// Releases the sequence number of a write whose caller no longer waits.
    pub(in crate::server) fn release(&mut self, stamp: &WriteStamp) {
        let current = self.ordinary.current.iter_mut().chain(&mut self.waiting.current).find(|own| own.id == stamp.id);
        if let Some(own) = current {
            own.in_flight.remove(&stamp.sequence);
        } else if let Some(at) = self.retiring.iter().position(|own| own.id == stamp.id) {
            let mut own = self.retiring.swap_remove(at);
            own.in_flight.remove(&stamp.sequence);
            self.retire(own);
        }
    }

    /// Drops a session that the leader no longer knows, so that it stamps no more writes.
    pub(in crate::server) fn forget(&mut self, id: u64) {
        self.take_current(|own| own.id == id);
        self.retiring.retain(|own| own.id != id);
    }

    /// Handles the reply to a keepalive or close request: drops the session if it has expired.
    pub(in crate::server) fn on_upkeep_reply(&mut self, id: u64, result: &Result<Box<[u8]>, Refusal>) {
        if result.as_ref().is_err_and(|refusal| refusal.class == Class::SessionExpired) {
            self.forget(id);
        }
    }

    /// Sends keepalives for idle sessions, and closes those that have long been unused.
    pub(in crate::server) fn on_due(&mut self, now: Instant) {
        if self.keep_alive_at.is_none_or(|at| at > now) {
            return;
        }
        self.retire_current(|own| own.in_flight.is_empty() && now.since(own.used) >= UNUSED);
        let all = || self.ordinary.current.iter().chain(&self.waiting.current).chain(&self.retiring);
        self.keep_alive_at = all().next().map(|_| now + KEEP_ALIVE);
        let silent = all().filter(|own| now.since(own.used) >= KEEP_ALIVE);
        self.actions.extend(silent.map(|own| SessionAction::KeepAlive(own.id, own.key.clone())));
    }
}

impl ActiveCall {
    /// Returns whether this server may add its own session ID and sequence number to the call: the method accepts them,
    /// the call has none, and no other server of this region forwarded it.
    fn can_be_stamped(&self) -> bool {
        self.stamp.is_none() && !self.fields.hop && self.query.method.takes_stamp()
    }
}

// The calls that are stamped.
impl OwnSessions {
    /// Stamps a call with a sequence number from this server's session, if it is a write that can take one and has
    /// none.
    pub(in crate::server) fn assign_sequence(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        may_wait: bool,
    ) -> SequenceGrant {
        let Some(active) = cx.calls.active(id).filter(|active| active.can_be_stamped()) else {
            return SequenceGrant::Without;
        };
        let is_waiting = active.fields.wait_time > 0 && acquires_lock(active.query.method.name);
        let kind = if is_waiting { WriteKind::Waiting } else { WriteKind::Ordinary };
        let is_filling = |own: &OwnSession| match own.answered() {
            0 => false,
            answered if cx.settings.is_relay() => kind == WriteKind::Waiting && answered >= RELAY_ANSWERED_MAX,
            _ => cx.current_state.load().session(own.id).is_some_and(|kept| kept.kept().1 >= MAX_ANSWER_BYTES / 2),
        };
        let stamping = self.stamp(cx.now, kind, may_wait, is_filling);
        if let SequenceGrant::Given(stamp) = &stamping {
            cx.outputs.metrics.count(Id::Stamped);
            active.stamp = Some(Arc::clone(stamp));
        }
        stamping
    }

    /// Handles a write that was refused because its session has expired, is full or is not the caller's.
    ///
    /// If the session is this server's, drops it when expired or retires it when full, and retries the write under a new
    /// number unless an earlier attempt may have been applied.
    pub(in crate::server) fn on_refused(&mut self, cx: &mut ServerContext<'_>, id: CallId, text: &str) -> Next {
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        active.maybe_applied &= !says_session_is_outdated(text);
        let ours = active.stamp.take_if(|_| active.fields.stamp.is_none());
        let Some(stamp) = ours else { return Next::stored(text) };
        if Class::of_text(text) == Class::SessionExpired {
            self.forget(stamp.id);
        } else if says_session_is_full(text) {
            self.retire_current(|own| own.id == stamp.id);
        }
        if active.maybe_applied {
            active.stamp = Some(stamp);
            return Next::stored(text);
        }
        // That sequence number will not be used again.
        self.release(&stamp);
        if active.renumberings == RENUMBERINGS_MAX {
            return Next::Hold;
        }
        // A leader has answered, possibly after a long wait for a lock, so the time until now was not spent without one.
        active.renumberings += 1;
        active.retries.start_anew();
        Next::Route
    }

    /// Releases the sequence number that this server gave to a call that has ended, if any.
    pub(in crate::server) fn call_is_over(&mut self, call: &Call) {
        if let Phase::Active(active) = &call.phase
            && let Some(stamp) = active.stamp.as_ref().filter(|_| active.fields.stamp.is_none())
        {
            self.release(stamp);
        }
    }

    /// Returns whether a session request is waiting to be sent to the leader.
    pub(in crate::server) fn has_action(&self) -> bool {
        !self.actions.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(stamps: &mut OwnSessions, id: u64) {
        stamps.on_open_result(Instant::ZERO, SessionOpenResult::Opened(id, SessionKey(vec![1])));
    }

    // R2.25, R2.31
    #[test]
    fn sequence_numbers_increase_and_answered_writes_are_acknowledged() {
        let mut stamps = OwnSessions::default();
        open(&mut stamps, 7);
        let mut stamp = || stamps.ordinary.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        let (one, two, three) = (stamp(), stamp(), stamp());
        assert_eq!((one.sequence, two.sequence, three.acknowledged_below), (1, 2, 1));
        stamps.release(&two);
        stamps.release(&one);
        assert!(stamps.actions.is_empty());
        let mut stamp = || stamps.ordinary.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        assert_eq!((stamp().acknowledged_below, stamp().sequence), (3, 5));
    }

    // R2.25: one write that waits for long does not fill the session.
    #[test]
    fn a_session_with_a_wide_span_is_replaced_and_ends_with_its_last_write() {
        let mut stamps = OwnSessions::default();
        open(&mut stamps, 7);
        let slow = stamps.ordinary.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        for _ in 0..SPAN {
            let quick = stamps.ordinary.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
            stamps.release(&quick);
        }
        assert!(stamps.ordinary.current.as_ref().is_some_and(|own| own.span() > SPAN));
        open(&mut stamps, 9);
        assert_eq!(stamps.retiring.len(), 1);
        open(&mut stamps, 9);
        stamps.release(&slow);
        let actions: Vec<SessionAction> = stamps.actions.drain(..).collect();
        assert!(matches!(actions.as_slice(), [SessionAction::Close(9, _), SessionAction::Close(7, _)]), "{actions:?}");
        assert!(stamps.retiring.is_empty() && stamps.ordinary.current.as_ref().is_some_and(|own| own.id == 9));
        stamps.forget(9);
        assert!(stamps.ordinary.current.is_none());
    }

    #[test]
    fn new_sessions_do_not_postpone_the_keepalive_of_one_in_which_a_write_waits() {
        let mut stamps = OwnSessions::default();
        assert_eq!(stamps.stamp(Instant::ZERO, WriteKind::Waiting, true, |_| false), SequenceGrant::Waits);
        open(&mut stamps, 7);
        assert!(matches!(stamps.stamp(Instant::ZERO, WriteKind::Waiting, true, |_| false), SequenceGrant::Given(_)));
        stamps.on_open_result(Instant::ZERO + KEEP_ALIVE / 2, SessionOpenResult::Opened(9, SessionKey(vec![1])));
        stamps.actions.clear();
        stamps.on_due(Instant::ZERO + KEEP_ALIVE);
        assert!(matches!(stamps.actions.make_contiguous(), [SessionAction::KeepAlive(7, _)]), "{:?}", stamps.actions);
    }
}
