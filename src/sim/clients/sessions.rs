//! Clients that write exactly once. Each opens a session, numbers its writes, and retries a write with the same
//! sequence number, at any server, if the reply is lost. Some stay silent for longer than their session's TTL. Other
//! clients replay writes they have seen, or write in sessions that are not theirs.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::body::query::GenericResponse;
use crate::wire::body::session::{KEY_BYTES, SessionKey, SessionOpenRequest, SessionReply, SessionRequest, WriteStamp};
use crate::wire::class::Class;
use crate::wire::entry::var::VarOpKind;
use crate::wire::msgpack::Msg;
use crate::wire::patch::{Patch, patched};

use super::keepers::write;
use super::requests::{nanos, write_request};
use super::variables::{self, FIRST_LOCK, VarRequest};
use super::workload::ChannelAction;
use crate::sim::context::SimContext;
use crate::sim::history::{Outcome, Reply, Request};
use crate::sim::mutants::fault::Mutant;

/// Number of recent writes kept for clients that replay them.
const SENT_KEPT: usize = 24;
/// Interval at which a channel checks whether its session is open.
const LOOKS: Duration = Duration::from_millis(300);

/// A write with a session ID and sequence number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamped {
    /// The session ID, key and sequence numbers.
    pub stamp: WriteStamp,
    /// The write.
    pub write: VarRequest,
    /// Whether the sender does not know the session's key.
    pub(crate) stranger: bool,
}

/// A request about a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionOp {
    /// Session.Open.
    Open {
        /// The session expires after this long without activity.
        ttl: Duration,
    },
    /// Session.KeepAlive.
    KeepAlive {
        /// ID of the session.
        id: u64,
        /// The session's key.
        key: SessionKey,
    },
    /// Session.Close.
    Close {
        /// ID of the session.
        id: u64,
        /// The session's key.
        key: SessionKey,
    },
}

/// Returns the method and encoded body of a session request.
pub(crate) fn request(request: &SessionOp) -> (&'static str, Vec<u8>) {
    let write = write_request();
    let of = |id: &u64, key: &SessionKey, write| SessionRequest { id: *id, key: key.clone(), write }.to_bytes();
    match request {
        SessionOp::Open { ttl } => {
            let (ttl, name) = (nanos(*ttl), "sim".to_owned());
            ("Session.Open", SessionOpenRequest { ttl, name, write, ..SessionOpenRequest::default() }.to_bytes())
        }
        SessionOp::KeepAlive { id, key } => ("Session.KeepAlive", of(id, key, write)),
        SessionOp::Close { id, key } => ("Session.Close", of(id, key, write)),
    }
}

/// Returns the method and encoded body of a write in a session.
pub(crate) fn stamped_request(stamped: &Stamped) -> (&'static str, Vec<u8>) {
    let (method, body) = variables::request(&stamped.write);
    let patch = Patch { stamp: Some(&stamped.stamp), ..Patch::default() };
    (method, patched(&body, &patch).unwrap_or_default())
}

/// Decodes the reply to a session request.
///
/// # Errors
/// Says why the body is not a valid reply to this request.
pub(crate) fn answer(request: &SessionOp, body: &[u8]) -> Result<Reply, String> {
    let undecodable = |error: crate::wire::msgpack::DecodeError| format!("the answer to {request:?}: {error}");
    match request {
        SessionOp::Open { .. } => {
            let reply = SessionReply::from_bytes(body).map_err(undecodable)?;
            let right = reply.id == reply.meta.index && reply.key.0.len() == KEY_BYTES;
            if right { Ok(Reply::Session(reply.id, reply.key)) } else { Err(format!("{request:?} gave {reply:?}")) }
        }
        SessionOp::KeepAlive { id, .. } => {
            let reply = SessionReply::from_bytes(body).map_err(undecodable)?;
            let right = reply.id == *id && reply.key.0.is_empty();
            if right { Ok(Reply::Written(reply.meta.index)) } else { Err(format!("{request:?} gave {reply:?}")) }
        }
        SessionOp::Close { .. } => {
            GenericResponse::from_bytes(body).map(|reply| Reply::Written(reply.meta.index)).map_err(undecodable)
        }
    }
}

/// One client's session; its channels share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientSession {
    /// ID and key of the open session, if any.
    place: Option<(u64, SessionKey)>,
    ttl: Duration,
    next: u64,
    /// Numbers of writes that are not acknowledged.
    open: BTreeSet<u64>,
    /// The client stays silent until this time.
    silent_until: Instant,
    /// The most recently sent writes, whatever their outcome.
    sent: VecDeque<Stamped>,
}

impl ClientSession {
    /// Creates a holder without a session.
    pub(crate) fn new(ttl: Duration) -> ClientSession {
        ClientSession { ttl, ..ClientSession::default() }
    }

    fn begin(&mut self, id: u64, key: SessionKey) {
        (self.place, self.next) = (Some((id, key)), 0);
        self.open.clear();
    }

    fn is_in(&self, id: u64) -> bool {
        self.place.as_ref().is_some_and(|(own, _)| *own == id)
    }

    fn end(&mut self, id: u64) {
        self.place.take_if(|(own, _)| *own == id);
    }

    fn lowest(&self) -> u64 {
        self.open.first().copied().unwrap_or(self.next + 1)
    }

    /// Allocates the sequence number for a new write. Returns `None` without a session.
    fn stamp(&mut self) -> Option<WriteStamp> {
        let (id, key) = self.place.clone()?;
        self.next += 1;
        self.open.insert(self.next);
        Some(WriteStamp { id, key, sequence: self.next, acknowledged_below: self.lowest() })
    }

    fn sending(&mut self, stamped: &Stamped) {
        self.sent.push_back(stamped.clone());
        if self.sent.len() > SENT_KEPT {
            self.sent.pop_front();
        }
    }

    fn acknowledge(&mut self, stamp: &WriteStamp) {
        if self.is_in(stamp.id) {
            self.open.remove(&stamp.sequence);
        }
    }

    fn silence(&self, now: Instant) -> Option<Duration> {
        (self.silent_until > now).then(|| self.silent_until.since(now))
    }
}

/// A channel's role in the session workload.
#[derive(Clone, Debug)]
pub(crate) enum SessionRole {
    /// Opens a session, keeps it alive, lets it end.
    Keep {
        /// Index of the session's holder.
        of: usize,
    },
    /// Writes in a session.
    Write {
        /// Index of the session's holder.
        of: usize,
        /// The write that may be sent again, and whether it was already answered.
        pending: Option<(Stamped, bool)>,
    },
    /// Sends what others have sent, or writes in their sessions.
    Echo,
}

impl SessionRole {
    /// Chooses the next action.
    pub(crate) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        match self {
            SessionRole::Keep { of } => keep(cx, *of),
            SessionRole::Write { of, pending } => next_write(cx, *of, pending),
            SessionRole::Echo => echo(cx),
        }
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(crate) fn learn(&mut self, cx: &mut SimContext, request: &Request, outcome: &Outcome) -> Duration {
        match (self, request) {
            (SessionRole::Keep { of }, Request::Session(request)) => {
                let Some(holder) = cx.holders.get_mut(*of) else { return LOOKS };
                match (request, outcome) {
                    (_, Outcome::Done(Reply::Session(id, key))) => holder.begin(*id, key.clone()),
                    // Nobody may count on a session that was perhaps closed.
                    (SessionOp::Close { id, .. }, _) => holder.end(*id),
                    (SessionOp::KeepAlive { id, .. }, Outcome::Refused(text)) if is_over(text) => holder.end(*id),
                    _ => {}
                }
                let third = holder.ttl / 3;
                cx.rng.jitter(third)
            }
            (SessionRole::Write { of, pending }, Request::Stamped(_)) => {
                learn_write(cx, *of, pending, outcome);
                cx.rng.jitter(Duration::from_millis(400))
            }
            _ => cx.rng.jitter(Duration::from_millis(600)),
        }
    }
}

fn is_over(text: &str) -> bool {
    Class::of_text(text) == Class::SessionExpired
}

fn keep(cx: &mut SimContext, of: usize) -> ChannelAction {
    let (now, draw, many) = (cx.now, cx.rng.below(100), cx.rng.below(4));
    let Some(holder) = cx.holders.get_mut(of) else { return ChannelAction::Sleep(LOOKS) };
    if let Some(left) = holder.silence(now) {
        return ChannelAction::Sleep(left);
    }
    let ttl = holder.ttl;
    let Some((id, key)) = holder.place.clone() else {
        return ChannelAction::Ask(Request::Session(SessionOp::Open { ttl }));
    };
    match draw {
        0..4 => ChannelAction::Ask(Request::Session(SessionOp::Close { id, key })),
        4..12 => {
            holder.silent_until = now + ttl * (u32::try_from(many).unwrap_or(0) + 1);
            ChannelAction::Sleep(ttl)
        }
        _ => ChannelAction::Ask(Request::Session(SessionOp::KeepAlive { id, key })),
    }
}

fn a_write(cx: &mut SimContext) -> VarRequest {
    let path = cx.rng.below(FIRST_LOCK as u64) as usize;
    let one = |cx: &mut SimContext, path| {
        let kind = match cx.rng.below(10) {
            0..6 => VarOpKind::Set,
            // Succeeds only if the variable does not exist, so it usually conflicts.
            6..9 => VarOpKind::Cas,
            _ => VarOpKind::Delete,
        };
        write(cx, kind, path)
    };
    if cx.rng.chance(1, 8) {
        let other = (path + 1) % FIRST_LOCK;
        return VarRequest::Txn(vec![one(cx, path), one(cx, other)]);
    }
    VarRequest::Apply(one(cx, path))
}

fn next_write(cx: &mut SimContext, of: usize, pending: &mut Option<(Stamped, bool)>) -> ChannelAction {
    let now = cx.now;
    let Some(holder) = cx.holders.get_mut(of) else { return ChannelAction::Sleep(LOOKS) };
    if let Some(left) = holder.silence(now) {
        return ChannelAction::Sleep(left);
    }
    // The outcome of a write in an ended session stays unknown (R2.28).
    pending.take_if(|(stamped, _)| !holder.is_in(stamped.stamp.id));
    if let Some((stamped, _)) = pending {
        stamped.stamp.acknowledged_below = holder.lowest();
        if cx.fault(Mutant::NewSequence, 100)
            && let Some(stamp) = cx.holders.get_mut(of).and_then(ClientSession::stamp)
        {
            stamped.stamp = stamp;
        }
        return ChannelAction::Ask(Request::Stamped(stamped.clone()));
    }
    if holder.place.is_none() {
        return ChannelAction::Sleep(LOOKS);
    }
    let write = a_write(cx);
    let Some(holder) = cx.holders.get_mut(of) else { return ChannelAction::Sleep(LOOKS) };
    let Some(stamp) = holder.stamp() else { return ChannelAction::Sleep(LOOKS) };
    let stamped = Stamped { stamp, write, stranger: false };
    holder.sending(&stamped);
    *pending = Some((stamped.clone(), false));
    ChannelAction::Ask(Request::Stamped(stamped))
}

fn learn_write(cx: &mut SimContext, of: usize, pending: &mut Option<(Stamped, bool)>, outcome: &Outcome) {
    let again = cx.rng.chance(1, 8);
    let Some(holder) = cx.holders.get_mut(of) else { return };
    let Some((stamped, was_answered)) = pending else { return };
    let settled = match outcome {
        // Some answered writes are sent once more.
        Outcome::Done(_) => !again || std::mem::replace(was_answered, true),
        Outcome::Refused(text) => match Class::of_text(text) {
            Class::SessionExpired => {
                holder.end(stamped.stamp.id);
                true
            }
            Class::Refused => true,
            _ => false,
        },
        _ => false,
    };
    if settled {
        holder.acknowledge(&stamped.stamp);
        *pending = None;
    }
}

fn echo(cx: &mut SimContext) -> ChannelAction {
    let of = cx.rng.below(cx.holders.len().max(1) as u64) as usize;
    let (nth, is_stranger, ahead) = (cx.rng.below(SENT_KEPT as u64) as usize, cx.rng.chance(1, 4), cx.rng.below(3));
    let wait = cx.rng.jitter(Duration::from_secs(1));
    let Some(mut stamped) = cx.holders.get(of).and_then(|holder| holder.sent.get(nth)).cloned() else {
        return ChannelAction::Sleep(wait);
    };
    if is_stranger {
        stamped.stranger = true;
        stamped.write = a_write(cx);
        stamped.stamp.sequence += ahead;
        // Using the real key imitates the mutant: a server that does not check keys.
        if !cx.fault(Mutant::AnyKey, 100) {
            let key = cx.rng.next_u64().to_be_bytes();
            stamped.stamp.key = SessionKey([key, key].concat());
        }
    }
    ChannelAction::Ask(Request::Stamped(stamped))
}
