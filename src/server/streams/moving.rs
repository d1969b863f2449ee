//! Moves an event stream to another server, and finds the first server of a new one.
//!
//! A move opens a stream at a *candidate* server while the old stream, if there still is one, keeps serving the client.
//! The candidate takes over once it has acknowledged the stream and shown that it can continue where the client is.
//! Otherwise the next server is tried after a backoff, until the transfer timeout ends the move. A stream of services
//! that has lost its server keeps trying for as long as its client stays.
//!
//! **Invariant:** the client gets no byte from a candidate, and the stream's timer belongs to the move while it lasts.

use std::sync::Arc;
use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::id::{ConnId, StreamId};
use crate::base::rng::Rng;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::forward::preview::{Defect, Preview};
use crate::forward::resumable::ResumableStream;
use crate::server::conns::StreamUse;
use crate::server::moves::{Move, MoveKind, MoveResult, attempt_limit};

use super::bridge::Bridge;
use super::context::StreamContext;
use super::{ServedStream, ServedStreams, StreamAction, StreamKind, events};

/// Bounds of the exponential backoff between two attempts.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Time for which a candidate is watched after its first message, because a gap or an error may follow at once.
const PROBATION: Duration = Duration::from_millis(250);
/// Time after its ack in which a Nomad server would refuse a stream. It need not send anything on a quiet one.
const SILENT_PROBATION: Duration = Duration::from_secs(1);

/// Why a stream needs a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum MoveReason {
    /// The stream is new. Not counted as a move.
    Opening,
    /// The old server works, and keeps the stream if the move fails.
    Voluntary,
    /// The old server has failed, so the stream ends with an error if the move fails, unless it is persistent.
    Forced,
}

/// The state of a stream that needs a server.
pub(super) struct Moving {
    record: Move,
    reason: MoveReason,
    deadline: Instant,
    /// The servers that have been tried, the most recent last.
    tried: Vec<Arc<str>>,
    /// The servers that were rejected for a defect that a forced move accepts if no server is better.
    passed_over: Vec<Arc<str>>,
    backoff: Backoff,
    last_error: String,
    step: Step,
}

enum Step {
    /// Waiting until this time before the next attempt.
    Backoff(Instant),
    /// Waiting for a stream to be opened with this request, which resumes after this index.
    Opening(Arc<[u8]>, u64),
    Trying(Box<Candidate>),
}

/// A stream at a server that may take over.
struct Candidate {
    bridge: Bridge,
    server: Arc<str>,
    request_bytes: usize,
    is_nomad: bool,
    preview: Preview,
    /// End of the probation, once that has begun.
    trusted_at: Option<Instant>,
    /// End of the attempt.
    deadline: Instant,
}

/// The decision about a candidate.
enum Verdict {
    /// Decide at this time, or when more bytes arrive.
    Wait(Instant),
    Accept,
    Reject(Defect),
}

impl Moving {
    fn new(cx: &StreamContext<'_>, reason: MoveReason, from: Arc<str>) -> Moving {
        Moving {
            tried: vec![Arc::clone(&from)],
            record: Move { kind: MoveKind::Stream, from, since: cx.now },
            reason,
            deadline: cx.now + cx.settings.transfer_timeout(),
            passed_over: Vec::new(),
            backoff: Backoff::default(),
            last_error: "no other server is available".to_owned(),
            step: Step::Backoff(cx.now),
        }
    }

    /// Returns the request for the next server, while a stream is to be opened.
    pub(super) fn request(&self) -> Option<&Arc<[u8]>> {
        if let Step::Opening(request, _) = &self.step { Some(request) } else { None }
    }

    /// Returns the bridge to the candidate, if there is one.
    pub(super) fn bridge_mut(&mut self) -> Option<&mut Bridge> {
        if let Step::Trying(candidate) = &mut self.step { Some(&mut candidate.bridge) } else { None }
    }

    fn candidate_at(&self) -> Option<(ConnId, StreamId)> {
        if let Step::Trying(candidate) = &self.step { Some(candidate.bridge.to) } else { None }
    }

    /// Decides about the candidate, for a client that has everything up to the entry at index `seen`.
    fn check(&self, now: Instant, candidate: &Candidate, seen: u64) -> Verdict {
        let preview = &candidate.preview;
        let trusted_at = candidate.trusted_at.filter(|_| {
            // The old server proves that nothing is skipped by reaching the candidate's first events.
            self.reason != MoveReason::Voluntary || !preview.may_skip(seen)
        });
        let due = trusted_at.map_or(candidate.deadline, |at| at.min(candidate.deadline));
        match (preview.defect(), self.reason) {
            (Some(defect @ Defect::Unusable(_)), _) => Verdict::Reject(defect),
            (_, MoveReason::Opening) if preview.has_begun() => Verdict::Accept,
            (None, MoveReason::Forced) if preview.has_news(seen) => Verdict::Accept,
            (None | Some(Defect::Lags), _) if now < due => Verdict::Wait(due),
            (None, _) if trusted_at.is_some() => Verdict::Accept,
            (None, _) if preview.has_begun() => Verdict::Reject(Defect::Gap),
            (None, _) => Verdict::Reject(Defect::Unusable("no answer in time".to_owned())),
            (Some(defect), MoveReason::Forced) if self.passed_over.contains(&candidate.server) => {
                // A lagging server is worth waiting for, since it ends the stream if it does not catch up.
                let is_late = now.since(self.record.since) >= self.deadline.since(now);
                if defect != Defect::Lags || is_late { Verdict::Accept } else { Verdict::Reject(defect) }
            }
            (Some(defect), _) => Verdict::Reject(defect),
        }
    }
}

impl ServedStream {
    /// Returns whether this is the stream at a candidate.
    pub(super) fn is_candidate(&self, end: (ConnId, StreamId)) -> bool {
        self.moving.as_ref().is_some_and(|moving| moving.candidate_at() == Some(end))
    }

    /// Counts and logs the result of an attempt to move this stream.
    fn report(&self, cx: &mut StreamContext<'_>, moving: &Moving, result: MoveResult<'_>) {
        if moving.reason != MoveReason::Opening {
            let (client, stream) = (cx.conns.peer_of(self.conn), self.stream.0);
            moving.record.report(cx.outputs, cx.now, format_args!("remote_addr={client} stream={stream}"), result);
        }
    }

    /// Resets the stream at the current server, if there is one.
    fn release_upstream(&mut self, cx: &mut StreamContext<'_>) {
        if let StreamKind::Bridge(bridge) = &self.kind {
            cx.release(bridge.to);
            self.kind = StreamKind::Starting { body: Arc::default(), base: 0, early: Vec::new(), finished: false };
        }
    }

    /// Ends the move, if there is one, and resets the stream at its candidate.
    pub(super) fn take_move(&mut self, cx: &mut StreamContext<'_>) -> Option<Box<Moving>> {
        let moving = self.moving.take()?;
        if let Some(end) = moving.candidate_at() {
            cx.release(end);
        }
        Some(moving)
    }
}

// Beginning a move.
impl ServedStreams {
    /// Returns whether a stream's attempts at servers are governed by a move.
    pub(in crate::server) fn is_moving(&self, key: Key) -> bool {
        self.by_key.get(key).is_some_and(|served| served.moving.is_some())
    }

    /// Adapts a list of servers, of which the last is tried first, to a stream's move: every server gets its turn
    /// before any is tried again, and a voluntary move does not return to its server.
    pub(in crate::server) fn rank_servers(&self, key: Key, servers: &mut Vec<Arc<str>>) {
        let Some(moving) = self.by_key.get(key).and_then(|served| served.moving.as_ref()) else { return };
        servers.retain(|server| moving.reason != MoveReason::Voluntary || *server != moving.record.from);
        servers.sort_by_key(|server| std::cmp::Reverse(moving.tried.iter().position(|tried| tried == server)));
    }

    /// Moves the event streams off a connection, and gives up the attempts to move others onto it.
    pub(in crate::server) fn move_off(&mut self, cx: &mut StreamContext<'_>, conn: ConnId, reason: MoveReason) {
        for key in self.by_key.keys() {
            let Some(served) = self.by_key.get(key) else { continue };
            let is_served = matches!(&served.kind, StreamKind::Bridge(bridge) if bridge.to.0 == conn);
            if served.moving.as_ref().and_then(|moving| moving.candidate_at()).is_some_and(|at| at.0 == conn) {
                self.reject(cx, key, &Defect::Unusable("the server is being left".to_owned()));
            }
            if is_served {
                self.begin_move(cx, key, reason);
            }
        }
    }

    /// Moves an event stream whose upstream stream is of no further use. Returns `false` if it cannot be resumed.
    pub(super) fn resume_elsewhere(&mut self, cx: &mut StreamContext<'_>, key: Key) -> bool {
        let moves = self.begin_move(cx, key, MoveReason::Forced);
        if let Some(served) = self.by_key.get_mut(key).filter(|_| moves) {
            served.release_upstream(cx);
        }
        moves
    }

    /// Begins to move a bridged event stream, unless it is moving already. Returns `false` if it cannot be resumed.
    fn begin_move(&mut self, cx: &mut StreamContext<'_>, key: Key, reason: MoveReason) -> bool {
        let Some(served) = self.by_key.get_mut(key) else { return false };
        let (StreamKind::Bridge(bridge), Some(resumable)) = (&served.kind, &served.resumable) else { return false };
        if served.ending || cx.conns.is_draining || !resumable.can_move() {
            return false;
        }
        let mut moving = Box::new(Moving::new(cx, reason, cx.conns.server_of(bridge.to.0)));
        match served.moving.take() {
            // The time that a voluntary move has used does not count against the forced one that follows it.
            Some(earlier) if earlier.reason == MoveReason::Voluntary && reason == MoveReason::Forced => {
                if matches!(earlier.step, Step::Trying(_)) {
                    moving.step = earlier.step;
                }
            }
            Some(earlier) => moving = earlier,
            None => {}
        }
        served.moving = Some(moving);
        // The timer continues the move, so that the caller can release the old stream first.
        self.set_due(key, Some(cx.now));
        true
    }
}

// Attempts.
impl ServedStreams {
    /// Makes a stream that was opened for an event stream its candidate.
    pub(super) fn try_candidate(&mut self, cx: &mut StreamContext<'_>, key: Key, bridge: Bridge, is_nomad: bool) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        if let (StreamKind::Starting { body, .. }, None) = (&served.kind, &served.resumable) {
            served.resumable = Some(Box::new(ResumableStream::new(Arc::clone(body))));
            let step = Step::Opening(Arc::clone(body), 0);
            served.moving = Some(Box::new(Moving { step, ..Moving::new(cx, MoveReason::Opening, "".into()) }));
        }
        let Some(moving) = &mut served.moving else { return cx.release(bridge.to) };
        let Step::Opening(_, after) = moving.step else { return cx.release(bridge.to) };
        cx.conns.set_busy(bridge.to.0, bridge.to.1, Some(StreamUse::Stream(key)));
        moving.step = Step::Trying(Box::new(Candidate {
            server: cx.conns.server_of(bridge.to.0),
            request_bytes: bridge.argument_bytes(),
            bridge,
            is_nomad,
            preview: Preview::new(after),
            trusted_at: None,
            deadline: moving.deadline.min(cx.now + attempt_limit(cx.settings)),
        }));
        self.continue_move(cx, key);
    }

    /// Handles a candidate's ack, which carries an error if the server does not know the method.
    pub(super) fn on_candidate_acked(&mut self, cx: &mut StreamContext<'_>, key: Key, error: &str) {
        let Some(moving) = self.by_key.get_mut(key).and_then(|served| served.moving.as_mut()) else { return };
        let Step::Trying(candidate) = &mut moving.step else { return };
        if !error.is_empty() {
            return match moving.reason {
                MoveReason::Opening => self.refuse(cx, key, error),
                _ => self.reject(cx, key, &Defect::Unusable(error.to_owned())),
            };
        }
        candidate.bridge.on_acked();
        candidate.bridge.send_onward(cx);
        candidate.trusted_at = candidate.is_nomad.then(|| cx.now + SILENT_PROBATION);
        self.continue_move(cx, key);
    }

    /// Handles bytes from a candidate.
    pub(super) fn on_candidate_bytes(&mut self, cx: &mut StreamContext<'_>, key: Key, bytes: &[u8]) {
        let Some(moving) = self.by_key.get_mut(key).and_then(|served| served.moving.as_mut()) else { return };
        let Step::Trying(candidate) = &mut moving.step else { return };
        let had_begun = candidate.preview.has_begun();
        candidate.preview.take(bytes, cx.settings.conn.max_message_bytes);
        if !had_begun && candidate.preview.has_begun() {
            candidate.trusted_at = Some(cx.now + PROBATION);
        }
        self.continue_move(cx, key);
    }

    /// Handles the end of the stream at a candidate.
    pub(super) fn on_candidate_lost(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        self.reject(cx, key, &Defect::Unusable("stream closed".to_owned()));
    }

    /// Takes the step of a move that is due, and sets the stream's timer for the next.
    pub(super) fn continue_move(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let (Some(moving), Some(resumable)) = (&mut served.moving, &served.resumable) else { return };
        let next = match &moving.step {
            Step::Trying(candidate) => match moving.check(cx.now, candidate, resumable.seen()) {
                Verdict::Wait(until) => until,
                Verdict::Accept => return self.accept(cx, key),
                Verdict::Reject(defect) => return self.reject(cx, key, &defect),
            },
            _ if moving.deadline <= cx.now && moving.reason == MoveReason::Forced && resumable.is_persistent() => {
                moving.deadline = cx.now + cx.settings.transfer_timeout();
                // The heartbeat keeps proxies from closing the connection, and reveals a client that has gone.
                if served.unsent.is_empty() {
                    served.unsent.push_back((events::heartbeat_message(), 0));
                }
                self.pump(cx, key);
                cx.now
            }
            _ if moving.deadline <= cx.now => return self.refuse_without_leader(cx, key),
            Step::Backoff(until) if cx.now < *until => moving.deadline.min(*until),
            Step::Backoff(_) => {
                moving.step = Step::Opening(resumable.request(), resumable.seen());
                self.actions.push_back(StreamAction::Route(key));
                moving.deadline
            }
            Step::Opening(..) => moving.deadline,
        };
        self.set_due(key, Some(next));
    }

    /// Gives up the candidate and schedules the next attempt.
    fn reject(&mut self, cx: &mut StreamContext<'_>, key: Key, defect: &Defect) {
        let Some(moving) = self.by_key.get_mut(key).and_then(|served| served.moving.as_mut()) else { return };
        let Step::Trying(candidate) = &moving.step else { return };
        let server = Arc::clone(&candidate.server);
        cx.release(candidate.bridge.to);
        if matches!(defect, Defect::Unusable(_)) {
            self.actions.push_back(StreamAction::ServerFailed(Arc::clone(&server)));
        } else if !moving.passed_over.contains(&server) {
            moving.passed_over.push(Arc::clone(&server));
        }
        self.on_attempt_failed(cx, key, &server, defect.text());
    }

    /// Records a failed attempt at a server, and schedules the next.
    pub(in crate::server) fn on_attempt_failed(
        &mut self,
        cx: &mut StreamContext<'_>,
        key: Key,
        server: &Arc<str>,
        error: &str,
    ) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let Some(mut moving) = served.moving.take() else { return };
        served.report(cx, &moving, MoveResult::Retried { to: server, error });
        moving.tried.retain(|tried| tried != server);
        moving.tried.push(Arc::clone(server));
        // The streams of many clients fail at once.
        let mut rng = Rng::from_seed(cx.now.as_nanos() ^ served.conn.0.rotate_left(32));
        moving.step = Step::Backoff(cx.now + moving.backoff.next_delay(RETRY_MIN..=RETRY_MAX, &mut rng));
        moving.last_error = format!("{server}: {error}");
        served.moving = Some(moving);
        self.continue_move(cx, key);
    }
}

// Ending a move.
impl ServedStreams {
    /// Lets the candidate take over: releases the old stream, and passes on what the candidate has sent.
    fn accept(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let Some(mut moving) = served.moving.take() else { return };
        let Step::Trying(candidate) = std::mem::replace(&mut moving.step, Step::Backoff(cx.now)) else { return };
        let Candidate { mut bridge, server, request_bytes, preview, .. } = *candidate;
        match preview.defect() {
            Some(Defect::Refused(error)) => served.report(cx, &moving, MoveResult::Fatal { error: &error }),
            _ => served.report(cx, &moving, MoveResult::Arrived { to: &server, bytes: request_bytes }),
        }
        served.release_upstream(cx);
        if let StreamKind::Starting { early, .. } = &mut served.kind {
            bridge.take(std::mem::take(early));
        }
        served.kind = StreamKind::Bridge(Box::new(bridge));
        if let Some(resumable) = &mut served.resumable {
            resumable.restart();
        }
        self.set_due(key, None);
        self.pump_upstream(cx, key);
        self.on_bridge_bytes(cx, key, true, preview.into_bytes());
    }

    /// Gives up a stream's move, if it has one, because of `error` or else of its last attempt. Returns `true` if the
    /// old server keeps the stream.
    pub(super) fn give_up_move(&mut self, cx: &mut StreamContext<'_>, key: Key, error: Option<&str>) -> bool {
        let Some(served) = self.by_key.get_mut(key) else { return false };
        let Some(moving) = served.take_move(cx) else { return false };
        let error = error.unwrap_or(&moving.last_error);
        let stays = moving.reason == MoveReason::Voluntary;
        if stays {
            let error = format!("given up, the stream stays: {error}");
            served.report(cx, &moving, MoveResult::Stayed { error: &error });
        } else {
            served.report(cx, &moving, MoveResult::Fatal { error });
            served.release_upstream(cx);
        }
        self.set_due(key, None);
        stays
    }
}
