//! This server's own client sessions, which make the writes of callers without a session safe to retry (R2.31, R2.32).
//!
//! The server stamps each such write with a session ID and sequence number, so that it can resend the write if the
//! leader dies between appending and answering. A session is opened through the leader when the first write needs it,
//! and is kept until writes stop. A write keeps its stamp for as long as its caller waits. A restarted server has none
//! of its old sessions.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::api;
use crate::base::id::{CallId, Index};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::consensus::Resolution;
use crate::forward::outbound::OutboundRequest;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{Call, Phase};
use crate::wire::body::query::WriteRequest;
use crate::wire::body::session::{SessionKey, SessionOpenRequest, SessionReply, SessionRequest, WriteStamp};
use crate::wire::class::{Class, without_prefixes};
use crate::wire::entry::Command;
use crate::wire::entry::session::SessionOpen;
use crate::wire::msgpack::Msg;

use super::Forwarding;
use super::Purpose;

/// TTL of a server's own session. Longer than most outages of a whole cluster.
pub const OWN_TTL: Duration = Duration::from_secs(300);
/// Time without a write after which a session sends a keepalive.
const KEEP_ALIVE: Duration = Duration::from_secs(100);
/// Time without a write after which a session is closed.
const UNUSED: Duration = Duration::from_secs(1_800);
/// Span of sequence numbers, from the oldest write in flight to the newest, at which a new session is opened. One slow
/// write must not fill a session with results that cannot be acknowledged.
const SPAN: u64 = 2_048;
/// Span of sequence numbers at which a session accepts no more writes.
const MAX_SPAN: u64 = 4_000;
/// Time for which writes go without a session, and none is requested, after the leader has refused to open one.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// Number of consecutive refusals that start that pause, `REFUSED_PAUSE`. A single one may be transient: the leader may
/// be busy or about to step down.
const REFUSALS: u8 = 3;
/// Minimum delay between a refusal and the next request for a session.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// Time allowed for opening a session, after which it is requested again.
const OPEN_WAIT: Duration = Duration::from_secs(2);
/// Prefix of the error from a leader that does not support sessions.
const NO_SUCH_METHOD: &str = "rpc: can't find ";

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
    Refused(String),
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
                Err(error) => SessionOpenResult::Refused(error.to_string()),
            },
            Err(Refusal { class: Class::Refused, text }) => SessionOpenResult::Refused(text),
            Err(_) => SessionOpenResult::Unsent,
        }
    }

    /// Interprets the resolution of an entry that this server proposed as leader.
    pub(in crate::server) fn settled(key: SessionKey, resolution: Resolution) -> SessionOpenResult {
        match resolution {
            Resolution::Applied { index: Index(id), .. } => SessionOpenResult::Opened(id, key),
            Resolution::Rejected(text) => SessionOpenResult::Refused(text),
            Resolution::NotLeader | Resolution::Unknown => SessionOpenResult::Unsent,
        }
    }
}

/// The sessions of this server.
#[derive(Debug, Default)]
pub(in crate::server) struct OwnSessions {
    /// Whether the servers behind this relay lack support for sessions.
    pub(in crate::server) unsupported: bool,
    /// Whether the servers have denied this relay a session because of its token, and have not opened one since.
    pub(in crate::server) is_denied: bool,
    actions: VecDeque<SessionAction>,
    current: Option<OwnSession>,
    /// Sessions that take no new writes but still have some in flight.
    retiring: Vec<OwnSession>,
    /// Time until which no further session is requested, because a request is pending or was just refused.
    opening: Option<Instant>,
    /// Number of consecutive refusals by the current leader.
    refusals: u8,
    refused_until: Option<Instant>,
    keep_alive_at: Option<Instant>,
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

    /// Allocates a sequence number, and requests a session if one is needed. With `may_wait`, the write goes without
    /// one only if the leader has refused to open sessions.
    fn stamp(&mut self, now: Instant, may_wait: bool) -> SequenceGrant {
        let span = self.current.as_ref().map(OwnSession::span);
        let is_refused = self.refused_until.is_some_and(|until| now < until);
        if span.is_none_or(|span| span >= SPAN) && self.opening.is_none_or(|until| until <= now) && !is_refused {
            self.opening = Some(now + OPEN_WAIT);
            self.actions.push_back(SessionAction::Open);
        }
        match &mut self.current {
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
                self.keep_alive_at = Some(now + KEEP_ALIVE);
                let fresh = OwnSession { id, key, next: 1, in_flight: BTreeSet::new(), used: now };
                if let Some(before) = self.current.replace(fresh) {
                    self.retire(before);
                }
                true
            }
            SessionOpenResult::Refused(text) => {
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
            SessionOpenResult::Unsent => {
                self.opening = None;
                false
            }
        }
    }

    /// Records a refusal to open a session if it concerns the token: its validity, or the limit on its sessions. Returns
    /// `true` for the first such refusal.
    pub(in crate::server) fn note_denial(&mut self, error: &str) -> bool {
        let is_denial = api::audit::refusal(error).is_some() || error.contains("RPC Error:: 429,");
        is_denial && !std::mem::replace(&mut self.is_denied, true)
    }

    /// Gives up the session and the refusals of this relay's previous token.
    pub(in crate::server) fn token_changed(&mut self) {
        (self.opening, self.refusals, self.refused_until, self.is_denied) = (None, 0, None, false);
        if let Some(own) = self.current.take() {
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
        if let Some(own) = self.current.as_mut().filter(|own| own.id == stamp.id) {
            own.in_flight.remove(&stamp.sequence);
        } else if let Some(at) = self.retiring.iter().position(|own| own.id == stamp.id) {
            let mut own = self.retiring.swap_remove(at);
            own.in_flight.remove(&stamp.sequence);
            self.retire(own);
        }
    }

    /// Drops a session that the leader no longer knows, so that it stamps no more writes.
    pub(in crate::server) fn forget(&mut self, id: u64) {
        self.current.take_if(|own| own.id == id);
        self.retiring.retain(|own| own.id != id);
    }

    /// Handles the reply to a keepalive or close request: drops the session if it has expired.
    pub(in crate::server) fn on_upkeep_reply(&mut self, id: u64, result: &Result<Box<[u8]>, Refusal>) {
        if result.as_ref().is_err_and(|refusal| refusal.class == Class::SessionExpired) {
            self.forget(id);
        }
    }

    /// Sends keepalives for idle sessions, and closes the current one once it has long been unused.
    pub(in crate::server) fn on_due(&mut self, now: Instant) {
        if self.keep_alive_at.is_none_or(|at| at > now) {
            return;
        }
        self.keep_alive_at = Some(now + KEEP_ALIVE);
        let is_unused = |own: &mut OwnSession| own.in_flight.is_empty() && now.since(own.used) >= UNUSED;
        if let Some(own) = self.current.take_if(is_unused) {
            self.keep_alive_at = None;
            return self.retire(own);
        }
        let silent = self.current.iter().chain(&self.retiring).filter(|own| now.since(own.used) >= KEEP_ALIVE);
        self.actions.extend(silent.map(|own| SessionAction::KeepAlive(own.id, own.key.clone())));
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
        if self.unsupported || !cx.calls.active(id).is_some_and(|active| active.can_be_stamped()) {
            return SequenceGrant::Without;
        }
        let stamping = self.stamp(cx.now, may_wait);
        if let SequenceGrant::Given(stamp) = &stamping {
            cx.outputs.metrics.count(Id::Stamped);
            if let Some(active) = cx.calls.active(id) {
                active.stamp = Some(Arc::clone(stamp));
            }
        }
        stamping
    }

    /// Handles a write that was refused because its session has expired or is not the caller's.
    ///
    /// If the session is this server's, drops it when expired, and retries the write unless an earlier attempt may have
    /// been applied.
    pub(in crate::server) fn on_refused(&mut self, cx: &mut ServerContext<'_>, id: CallId, text: &str) -> Next {
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let ours = active.stamp.take_if(|_| active.fields.stamp.is_none());
        let Some(stamp) = ours else { return Next::fail(text) };
        let unsure = active.maybe_applied;
        if unsure {
            active.stamp = Some(Arc::clone(&stamp));
        }
        if Class::of_text(text) == Class::SessionExpired {
            self.forget(stamp.id);
        }
        if unsure {
            return Next::fail(text);
        }
        // That sequence number will not be used again.
        self.release(&stamp);
        Next::Hold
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

    /// Returns whether the next request opens a session, which needs fresh randomness for its key.
    pub(in crate::server) fn next_action_opens(&self) -> bool {
        matches!(self.actions.front(), Some(SessionAction::Open))
    }
}

impl Forwarding {
    /// Whether this is a relay whose servers are Nomad's.
    pub(in crate::server) fn fronts_nomad(&self) -> bool {
        self.servers.are_nomad
    }

    /// Sends the next session request to the leader, without waiting for the result. `cluster_id` and `pass` prove to
    /// the leader that the request comes from a server.
    pub(in crate::server) fn send_session_action(
        &mut self,
        cx: &mut ServerContext<'_>,
        cluster_id: &str,
        pass: SessionKey,
    ) {
        let Some(action) = self.stamps.actions.pop_front() else { return };
        if self.known_leader(cx).here {
            let (command, internal) = match action {
                SessionAction::Open => {
                    let (key, settings) = (api::session_key(cx.ctx), cx.settings);
                    let open = SessionOpen {
                        key: key.clone(),
                        ttl: go_duration(OWN_TTL),
                        name: settings.name.clone(),
                        server_id: settings.server_id.clone(),
                        accessor_id: String::new(),
                    };
                    (Command::SessionOpen(open), OwnProposal::OwnSession(key))
                }
                SessionAction::Close(id, _) => (Command::SessionClose { id }, OwnProposal::Other),
                SessionAction::KeepAlive(id, _) => (Command::SessionKeepAlive { id }, OwnProposal::Other),
            };
            cx.writes.propose_own(command, internal);
            return;
        }
        let relay = cx.settings.relay.as_ref();
        let auth_token = relay.map(|relay| relay.token.0.clone()).unwrap_or_default();
        let region = cx.settings.region.clone();
        let write = WriteRequest { region, forwarded: true, auth_token, ..WriteRequest::default() };
        let (purpose, method, body) = match action {
            SessionAction::Open => {
                let request = SessionOpenRequest {
                    ttl: go_duration(OWN_TTL),
                    name: cx.settings.name.clone(),
                    // A relay is a client like others.
                    server_id: if relay.is_some() { String::new() } else { cx.settings.server_id.clone() },
                    cluster_id: cluster_id.to_owned(),
                    pass,
                    write,
                };
                (Purpose::Session, "Session.Open", request.to_bytes())
            }
            SessionAction::Close(id, key) => {
                (Purpose::SessionUpkeep(id), "Session.Close", SessionRequest { id, key, write }.to_bytes())
            }
            SessionAction::KeepAlive(id, key) => {
                (Purpose::SessionUpkeep(id), "Session.KeepAlive", SessionRequest { id, key, write }.to_bytes())
            }
        };
        let leader = self.servers.leader().filter(|_| relay.is_none() || !self.servers.leader_has_failed()).cloned();
        match leader.or_else(|| relay.and_then(|_| self.servers.alive_drawn(cx.rng).pop())) {
            Some(to) => {
                let outgoing = OutboundRequest::call(method, body.into());
                self.call(cx, &to, purpose, outgoing);
            }
            None => self.stamps.opening = None,
        }
    }
}

/// Converts a duration to nanoseconds, as Go encodes it.
fn go_duration(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(stamps: &mut OwnSessions, id: u64) {
        stamps.on_open_result(Instant::ZERO, SessionOpenResult::Opened(id, SessionKey(vec![1])));
    }

    // R2.25, R2.31
    #[test]
    fn numbers_rise_and_what_is_answered_is_acknowledged() {
        let mut stamps = OwnSessions::default();
        open(&mut stamps, 7);
        let mut stamp = || stamps.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        let (one, two, three) = (stamp(), stamp(), stamp());
        assert_eq!((one.sequence, two.sequence, three.acknowledged_below), (1, 2, 1));
        stamps.release(&two);
        stamps.release(&one);
        assert!(stamps.actions.is_empty());
        let mut stamp = || stamps.current.as_mut().map(|own| own.stamp(Instant::ZERO)).unwrap_or_default();
        assert_eq!((stamp().acknowledged_below, stamp().sequence), (3, 5));
    }

    // R2.25: one write that waits for long does not fill the session.
    #[test]
    fn a_session_with_a_wide_span_is_replaced_and_ends_with_its_last_write() {
        let mut stamps = OwnSessions::default();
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
        let actions: Vec<SessionAction> = stamps.actions.drain(..).collect();
        assert!(matches!(actions.as_slice(), [SessionAction::Close(9, _), SessionAction::Close(7, _)]), "{actions:?}");
        assert!(stamps.retiring.is_empty() && stamps.current.as_ref().is_some_and(|own| own.id == 9));
        stamps.forget(9);
        assert!(stamps.current.is_none());
    }
}
