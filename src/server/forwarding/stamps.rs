//! This server's own session: it stamps writes of callers that have none, so that it can send them again when a leader
//! dies between append and answer (R2.31, R2.32).
//!
//! A session is opened when the first write needs it, through whoever leads, and kept until nobody writes any more. A
//! stamp stays with its write for as long as the caller waits; a server that starts again has none of its old ones.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::api;
use crate::base::id::{CallId, Index};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::consensus::Resolution;
use crate::forward::outbound::Letter;
use crate::server::call_table::{Call, Phase};
use crate::server::reach::{Next, Reach};
use crate::server::writing::Internal;
use crate::wire::body::query::WriteRequest;
use crate::wire::body::session::{SessionKey, SessionOpenRequest, SessionReply, SessionRequest, WriteStamp};
use crate::wire::class::{Class, without_prefixes};
use crate::wire::entry::Command;
use crate::wire::entry::session::SessionOpen;
use crate::wire::msgpack::Msg;

use super::Forwarding;
use super::Purpose;

/// How long a session of a server lives without a sign of life: longer than most stops of a whole cluster.
pub const OWN_TTL: Duration = Duration::from_secs(300);
/// A session that wrote nothing for so long gives a sign of life, if it is to be kept.
const KEEP_ALIVE: Duration = Duration::from_secs(100);
/// A session that wrote nothing for so long is let go.
const UNUSED: Duration = Duration::from_secs(1_800);
/// Numbers between the oldest write under way and the newest: beyond it another session is begun, as one write that
/// waits for long must not fill the session with answers that nobody can acknowledge.
const SPAN: u64 = 2_048;
/// Beyond it no write is stamped in that session.
const MAX_SPAN: u64 = 4_000;
/// So long writes go without a session, and none is asked for, where there is none to be had.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// Refusals in a row that say so. One alone may be about the moment: a leader that is too busy, or about to go.
const REFUSALS: u8 = 3;
/// After a refusal it is asked for again, not sooner than this.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// A session that was asked for is there within this, or is asked for again.
const OPEN_WAIT: Duration = Duration::from_secs(2);
/// How a leader begins its answer when it knows no sessions at all.
const NO_SUCH_METHOD: &str = "rpc: can't find ";

/// What is wanted of whoever leads.
#[derive(Debug)]
enum Act {
    /// A session.
    Open,
    /// This one is over.
    Close(u64, SessionKey),
    /// This one lives.
    KeepAlive(u64, SessionKey),
}

/// What came of the wish for a session.
pub(in crate::server) enum Opening {
    /// It is there.
    Opened(u64, SessionKey),
    /// Whoever leads gives none, and why.
    Refused(String),
    /// It could not be asked for, or whoever was asked leads no longer: again when the next write wants it.
    Unsent,
}

impl Opening {
    /// Of the answer to Session.Open.
    pub(in crate::server) fn answered(result: Result<Box<[u8]>, Refusal>) -> Opening {
        match result {
            Ok(body) => match SessionReply::from_bytes(&body) {
                Ok(reply) => Opening::Opened(reply.id, reply.key),
                Err(error) => Opening::Refused(error.to_string()),
            },
            Err(Refusal { class: Class::Refused, text }) => Opening::Refused(text),
            Err(_) => Opening::Unsent,
        }
    }

    /// Of the entry that was proposed here.
    pub(in crate::server) fn settled(key: SessionKey, resolution: Resolution) -> Opening {
        match resolution {
            Resolution::Applied { index: Index(id), .. } => Opening::Opened(id, key),
            Resolution::Rejected(text) => Opening::Refused(text),
            Resolution::NotLeader | Resolution::Unknown => Opening::Unsent,
        }
    }
}

/// The sessions of this server.
#[derive(Debug, Default)]
pub(in crate::server) struct Stamps {
    /// The servers of this relay keep no sessions.
    pub(in crate::server) are_unknown: bool,
    acts: VecDeque<Act>,
    current: Option<Own>,
    /// Those with writes under way that no new ones are put into.
    retiring: Vec<Own>,
    /// Until when one that was asked for is waited for, and no other is asked for.
    opening: Option<Instant>,
    /// In a row, by whoever leads now.
    refusals: u8,
    refused_until: Option<Instant>,
    keep_alive_at: Option<Instant>,
}

/// One of them.
#[derive(Debug)]
struct Own {
    id: u64,
    key: SessionKey,
    next: u64,
    /// Numbers of writes whose callers wait.
    in_flight: BTreeSet<u64>,
    used: Instant,
}

/// What a write gets.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::server) enum Stamping {
    /// Its place.
    Given(Arc<WriteStamp>),
    /// It is to wait until there is a session, for as long as it is held at most.
    Waits,
    /// None: it goes as it is.
    Without,
}

impl Own {
    fn lowest(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }

    fn span(&self) -> u64 {
        self.next - self.lowest()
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

impl Stamps {
    /// When something is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.keep_alive_at
    }

    /// No session is to be had.
    #[cfg(test)]
    pub(super) fn refuse(&mut self) {
        self.refused_until = Some(Instant::from_nanos(u64::MAX));
    }

    /// A place for a write. One that `may_wait` goes without only where no session is to be had.
    fn stamp(&mut self, now: Instant, may_wait: bool) -> Stamping {
        let span = self.current.as_ref().map(Own::span);
        let is_refused = self.refused_until.is_some_and(|until| now < until);
        if span.is_none_or(|span| span >= SPAN) && self.opening.is_none_or(|until| until <= now) && !is_refused {
            self.opening = Some(now + OPEN_WAIT);
            self.acts.push_back(Act::Open);
        }
        match &mut self.current {
            Some(own) if own.span() < MAX_SPAN => Stamping::Given(own.stamp(now)),
            _ if may_wait && !is_refused => Stamping::Waits,
            _ => Stamping::Without,
        }
    }

    /// What came of the wish for a session. True when writes that wait for one are to look again.
    pub(in crate::server) fn on_opening(&mut self, now: Instant, opening: Opening) -> bool {
        match opening {
            Opening::Opened(id, key) => {
                (self.opening, self.refusals) = (None, 0);
                self.keep_alive_at = Some(now + KEEP_ALIVE);
                let fresh = Own { id, key, next: 1, in_flight: BTreeSet::new(), used: now };
                if let Some(before) = self.current.replace(fresh) {
                    self.retire(before);
                }
                true
            }
            Opening::Refused(text) => {
                self.opening = Some(now + ASK_AGAIN);
                self.refusals += 1;
                let is_unknown = without_prefixes(&text).starts_with(NO_SUCH_METHOD);
                if !is_unknown && self.refusals < REFUSALS {
                    return false;
                }
                (self.opening, self.refusals) = (None, 0);
                self.refused_until = Some(now + REFUSED_PAUSE);
                true
            }
            Opening::Unsent => {
                self.opening = None;
                false
            }
        }
    }

    /// A session gets no new writes: it is over once none is under way.
    fn retire(&mut self, own: Own) {
        if own.in_flight.is_empty() {
            self.acts.push_back(Act::Close(own.id, own.key));
        } else {
            self.retiring.push(own);
        }
    }

    /// Another server leads, or none does: the answer of the one before is not waited for.
    pub(super) fn leader_changed(&mut self) {
        (self.opening, self.refusals) = (None, 0);
    }

    /// The caller of a write waits no longer.
    pub(in crate::server) fn release(&mut self, stamp: &WriteStamp) {
        if let Some(own) = self.current.as_mut().filter(|own| own.id == stamp.id) {
            own.in_flight.remove(&stamp.sequence);
        } else if let Some(at) = self.retiring.iter().position(|own| own.id == stamp.id) {
            let mut own = self.retiring.swap_remove(at);
            own.in_flight.remove(&stamp.sequence);
            self.retire(own);
        }
    }

    /// A session is not known any more: what is under way in it is not stamped again by it.
    pub(in crate::server) fn forget(&mut self, id: u64) {
        self.current.take_if(|own| own.id == id);
        self.retiring.retain(|own| own.id != id);
    }

    /// Whoever leads was told that a session lives.
    pub(in crate::server) fn on_sign(&mut self, id: u64, result: &Result<Box<[u8]>, Refusal>) {
        if result.as_ref().is_err_and(|refusal| refusal.class == Class::SessionExpired) {
            self.forget(id);
        }
    }

    /// Keeps those that are used seldom, and lets the last one go when nobody writes any more.
    pub(in crate::server) fn on_due(&mut self, now: Instant) {
        if self.keep_alive_at.is_none_or(|at| at > now) {
            return;
        }
        self.keep_alive_at = Some(now + KEEP_ALIVE);
        let is_unused = |own: &mut Own| own.in_flight.is_empty() && now.since(own.used) >= UNUSED;
        if let Some(own) = self.current.take_if(is_unused) {
            self.keep_alive_at = None;
            return self.retire(own);
        }
        let silent = self.current.iter().chain(&self.retiring).filter(|own| now.since(own.used) >= KEEP_ALIVE);
        self.acts.extend(silent.map(|own| Act::KeepAlive(own.id, own.key.clone())));
    }
}

// The calls that are stamped.
impl Stamps {
    /// Gives a write that brought none a place in a session of this server, when it is a plain one.
    pub(in crate::server) fn give(&mut self, r: &mut Reach<'_>, id: CallId, may_wait: bool) -> Stamping {
        if self.are_unknown || !r.calls.active(id).is_some_and(|active| active.can_be_stamped()) {
            return Stamping::Without;
        }
        let stamping = self.stamp(r.now, may_wait);
        if let Stamping::Given(stamp) = &stamping {
            r.voice.metrics.count(Id::Stamped);
            if let Some(active) = r.calls.active(id) {
                active.stamp = Some(Arc::clone(stamp));
            }
        }
        stamping
    }

    /// The session of a write is over, or not its caller's. One of ours is given up; a write that was not sent before is
    /// tried anew.
    pub(in crate::server) fn on_refused(&mut self, r: &mut Reach<'_>, id: CallId, text: &str) -> Next {
        let Some(active) = r.calls.active(id) else { return Next::Wait };
        let ours = active.stamp.take_if(|_| active.fields.stamp.is_none());
        let Some(stamp) = ours else { return Next::fail(text) };
        let unsure = active.unsure;
        if unsure {
            active.stamp = Some(Arc::clone(&stamp));
        }
        if Class::of_text(text) == Class::SessionExpired {
            self.forget(stamp.id);
        }
        if unsure {
            return Next::fail(text);
        }
        // Nobody asks for that place again.
        self.release(&stamp);
        Next::Hold
    }

    /// Nobody waits for a call any more.
    pub(in crate::server) fn call_is_over(&mut self, call: &Call) {
        if let Phase::Active(active) = &call.phase
            && let Some(stamp) = active.stamp.as_ref().filter(|_| active.fields.stamp.is_none())
        {
            self.release(stamp);
        }
    }

    /// Whether something is wanted of whoever leads.
    pub(in crate::server) fn has_wish(&self) -> bool {
        !self.acts.is_empty()
    }

    /// Whether that is a new session, for which chance is needed.
    pub(in crate::server) fn wishes_to_open(&self) -> bool {
        matches!(self.acts.front(), Some(Act::Open))
    }
}

impl Forwarding {
    /// Asks whoever leads for the next thing that the sessions want, without waiting for what becomes of it. The id of
    /// the cluster and the pass show the leader that a server asks.
    pub(in crate::server) fn see_to_sessions(&mut self, r: &mut Reach<'_>, cluster_id: &str, pass: SessionKey) {
        let Some(act) = self.stamps.acts.pop_front() else { return };
        if self.known_leader(r).here {
            let (command, internal) = match act {
                Act::Open => {
                    let (key, settings) = (api::session_key(r.ctx), r.settings);
                    let open = SessionOpen {
                        key: key.clone(),
                        ttl: go_duration(OWN_TTL),
                        name: settings.name.clone(),
                        server_id: settings.server_id.clone(),
                        accessor_id: String::new(),
                    };
                    (Command::SessionOpen(open), Internal::OwnSession(key))
                }
                Act::Close(id, _) => (Command::SessionClose { id }, Internal::Other),
                Act::KeepAlive(id, _) => (Command::SessionKeepAlive { id }, Internal::Other),
            };
            r.writes.propose_own(command, internal);
            return;
        }
        let relay = r.settings.relay.as_ref();
        let auth_token = relay.map(|relay| relay.token.0.clone()).unwrap_or_default();
        let region = r.settings.region.clone();
        let write = WriteRequest { region, forwarded: true, auth_token, ..WriteRequest::default() };
        let (purpose, method, body) = match act {
            Act::Open => {
                let request = SessionOpenRequest {
                    ttl: go_duration(OWN_TTL),
                    name: r.settings.name.clone(),
                    // A relay is a client like others.
                    server_id: if relay.is_some() { String::new() } else { r.settings.server_id.clone() },
                    cluster_id: cluster_id.to_owned(),
                    pass,
                    write,
                };
                (Purpose::Session, "Session.Open", request.to_bytes())
            }
            Act::Close(id, key) => {
                (Purpose::SessionSign(id), "Session.Close", SessionRequest { id, key, write }.to_bytes())
            }
            Act::KeepAlive(id, key) => {
                (Purpose::SessionSign(id), "Session.KeepAlive", SessionRequest { id, key, write }.to_bytes())
            }
        };
        let servers = &self.servers;
        match servers.leader().or_else(|| relay.and_then(|_| servers.alive().next())).cloned() {
            Some(to) => {
                let letter = Letter::call(method, body.into());
                self.call(r, &to, purpose, letter);
            }
            None => self.stamps.opening = None,
        }
    }
}

/// A duration as the peers write it.
fn go_duration(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(stamps: &mut Stamps, id: u64) {
        stamps.on_opening(Instant::ZERO, Opening::Opened(id, SessionKey(vec![1])));
    }

    // R2.25, R2.31
    #[test]
    fn numbers_rise_and_what_is_answered_is_acknowledged() {
        let mut stamps = Stamps::default();
        open(&mut stamps, 7);
        let mut stamp = || stamps.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        let (one, two, three) = (stamp(), stamp(), stamp());
        assert_eq!((one.sequence, two.sequence, three.acknowledged_below), (1, 2, 1));
        stamps.release(&two);
        stamps.release(&one);
        assert!(stamps.acts.is_empty());
        let mut stamp = || stamps.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        assert_eq!((stamp().acknowledged_below, stamp().sequence), (3, 5));
    }

    // R2.25: one write that waits for long does not fill the session.
    #[test]
    fn a_session_with_a_wide_span_is_replaced_and_ends_with_its_last_write() {
        let mut stamps = Stamps::default();
        open(&mut stamps, 7);
        let slow = stamps.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        for _ in 0..SPAN {
            let quick = stamps.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
            stamps.release(&quick);
        }
        assert!(stamps.current.as_ref().is_some_and(|own| own.span() > SPAN));
        open(&mut stamps, 9);
        assert_eq!(stamps.retiring.len(), 1);
        open(&mut stamps, 9);
        stamps.release(&slow);
        let acts: Vec<Act> = stamps.acts.drain(..).collect();
        assert!(matches!(acts.as_slice(), [Act::Close(9, _), Act::Close(7, _)]), "{acts:?}");
        assert!(stamps.retiring.is_empty() && stamps.current.as_ref().is_some_and(|own| own.id == 9));
        stamps.forget(9);
        assert!(stamps.current.is_none());
    }
}
