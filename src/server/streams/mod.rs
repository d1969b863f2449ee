//! The streaming calls being served: event streams, log monitors, uploads, and bridges to a node or another server.
//!
//! This module works on the connections directly, and asks the server for everything else through actions.
//! The file is long because it has every step that tells all kinds of stream apart.

mod backlog;
mod bridge;
mod close;
pub(super) mod context;
mod download;
pub(crate) mod events;
pub(super) mod http;
pub(super) mod http_stream;
mod monitor;
mod moving;
mod permissions;
mod subscribers;
mod timers;
mod usage;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::operator::archive_stream::ArchiveStream;
use crate::api::outcome::{EventFilter, MonitorOptions, StreamOutcome, ToNode};
use crate::api::stream_error;
use crate::api::{self, StreamingMethod};
use crate::base::bounded::Queue;
use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::progress::extended;
use crate::base::slab::{Key, Slab};
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::conn::report::Cause;
use crate::forward::resumable::{self, ResumableStream};
use crate::server::budget::pool::Claim;
use crate::wire::body::operator::SnapshotRestoreRequest;
use crate::wire::body::query::route_fields;
use crate::wire::class::NO_LEADER;
use crate::wire::msgpack::Msg;

use self::context::StreamContext;
use self::download::Download;
use self::events::{EventBuffer, Next};
use self::http_stream::HttpStream;
use super::conns::StreamUse;
use super::io::LogLine;
use super::tasks::restore::{Restores, UPLOAD_IDLE, Upload};
use super::usage::Account;

use self::bridge::Bridge;
pub(super) use self::moving::MoveReason;
use self::moving::Moving;
use self::subscribers::NotifyRound;

/// Interval between the heartbeats of an event stream (Nomad `nomad/event_endpoint.go`).
const EVENT_HEARTBEAT: Duration = Duration::from_secs(30);
/// Time allowed for this server to catch up with a subscriber that has seen a later index on another server.
const AHEAD_MAX: Duration = Duration::from_secs(5);
/// Number of entries by which a leader's state is never behind another server's.
const FAR_AHEAD: u64 = 65_536;
/// Interval between the heartbeats of a monitor.
const MONITOR_HEARTBEAT: Duration = Duration::from_secs(1);
/// Time for which log lines are collected into one batch.
const MONITOR_BATCH: Duration = Duration::from_millis(200);
/// Error that ends a subscription and invites the client to resubscribe.
const SUBSCRIPTION_CLOSED: &str = "subscription closed by server, client should resubscribe";
/// Maximum number of log lines queued for a slow reader. Further ones are dropped, and their number is reported.
const MONITOR_LINES: usize = 512;

/// A streaming call being served.
pub(super) struct ServedStream {
    conn: ConnId,
    stream: StreamId,
    method: &'static StreamingMethod,
    /// Deadline of the stream's own next task: a heartbeat, a batch of log lines, a timeout or a step of a move.
    due: Option<Instant>,
    /// Time for which the stream's timer is set: the earlier of `due` and the timeout of a blocked reader.
    timer: Option<Instant>,
    /// Set when its messages are the body of an HTTP reply.
    http: Option<Box<HttpStream>>,
    /// Bytes of messages that the peer has no credit for yet.
    unsent: VecDeque<(Arc<[u8]>, usize)>,
    /// Number of queued bytes last counted towards the client's unread bytes.
    counted_bytes: usize,
    /// Set while a snapshot is being sent.
    download: Option<Box<Download>>,
    /// Whether the stream closes once its queued messages are sent.
    ending: bool,
    /// For an event stream from another server, the state needed to resume it elsewhere.
    resumable: Option<Box<ResumableStream>>,
    /// Set while an event stream needs a server. Its old server, if any, stays in `kind` until another takes over.
    moving: Option<Box<Moving>>,
    /// The request that was authorized, kept for rechecking the caller's permission.
    granted: Option<Arc<[u8]>>,
    /// The account of the client, unless another server serves the stream.
    account: Option<Arc<Account>>,
    /// The claim for the memory of the stream and its argument.
    claim: Option<Claim>,
    /// The claim for the data that waits to be passed on.
    backlog: Option<Claim>,
    kind: StreamKind,
}

impl ServedStream {
    fn new(conn: ConnId, stream: StreamId, method: &'static StreamingMethod, kind: StreamKind) -> ServedStream {
        let unsent = VecDeque::new();
        ServedStream {
            conn,
            stream,
            method,
            due: None,
            timer: None,
            http: None,
            unsent,
            counted_bytes: 0,
            download: None,
            ending: false,
            resumable: None,
            moving: None,
            granted: None,
            account: None,
            claim: None,
            backlog: None,
            kind,
        }
    }
}

enum StreamKind {
    /// The header was acknowledged.
    AwaitsArgument,
    /// The argument has arrived, and the call waits for its handler or for another server to serve it. Bytes that
    /// arrive meanwhile are kept in `early`; they earn no credit, so they never exceed one window.
    Starting { body: Arc<[u8]>, base: u64, early: Vec<u8>, finished: bool },
    Events {
        filter: EventFilter,
        position: u64,
        seen: u64,
        /// Index of the state when the subscription began.
        since: u64,
        heartbeat_at: Instant,
    },
    Monitor {
        options: MonitorOptions,
        lines: Queue<Arc<LogLine>>,
        dropped: u64,
        send_at: Option<Instant>,
        heartbeat_at: Instant,
    },
    /// An archive is being uploaded and restored.
    Restore(Upload),
    /// The call is bridged to a node or another server, over another connection.
    Bridge(Box<Bridge>),
}

/// Returns the number of entries that the state, at `index`, lacks before the one at which a subscriber wants to start.
pub(super) fn lead(wanted: i64, index: u64) -> u64 {
    u64::try_from(wanted).map_or(0, |wanted| wanted.saturating_sub(index + 1))
}

/// An action that a served stream asks the server to perform.
pub(super) enum StreamAction {
    /// Route the call, whose argument has arrived.
    Route(Key),
    /// Search other servers for the call's node, which is not connected here.
    NoNode(Key, ToNode),
    /// Compress the next piece of the call's archive.
    Compress(Key, ArchiveStream),
    /// Report that a stream of this connection was ended for lack of memory.
    CutOff(ConnId),
    /// Avoid the server at this address, which has closed a stream or stayed silent.
    ServerFailed(Arc<str>),
    /// Check the token of this request, whose stream another server has ended with an error.
    EndedByServer(Arc<[u8]>),
}

/// All streaming calls that are being served.
pub(super) struct ServedStreams {
    by_key: Slab<ServedStream>,
    timers: Timers<Key>,
    notifying: NotifyRound,
    /// The buffer that event subscribers read from.
    pub(super) events: EventBuffer,
    pub(super) monitor_level: Option<Level>,
    save_turns: download::SaveTurns,
    actions: VecDeque<StreamAction>,
}

impl ServedStreams {
    /// Creates an empty table that serves events from this buffer.
    pub(super) fn new(events: EventBuffer) -> ServedStreams {
        ServedStreams {
            by_key: Slab::default(),
            timers: Timers::default(),
            notifying: NotifyRound::default(),
            events,
            monitor_level: None,
            save_turns: download::SaveTurns::default(),
            actions: VecDeque::new(),
        }
    }

    /// Returns the next action.
    pub(super) fn poll_action(&mut self) -> Option<StreamAction> {
        self.actions.pop_front()
    }

    /// Returns the place for the claim of a stream that has none.
    pub(super) fn unclaimed(&mut self, key: Key) -> Option<&mut Option<Claim>> {
        self.by_key.get_mut(key).map(|served| &mut served.claim).filter(|claim| claim.is_none())
    }

    /// Returns the earliest timer of any stream.
    pub(super) fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    pub(super) fn on_streaming(
        &mut self,
        cx: &mut StreamContext<'_>,
        conn: ConnId,
        stream: StreamId,
        method: Result<&'static StreamingMethod, api::UnknownMethod>,
    ) {
        match method {
            Ok(method) => {
                cx.outputs.metrics.count(Id::StreamingRequest);
                let key = self.by_key.insert(ServedStream::new(conn, stream, method, StreamKind::AwaitsArgument));
                cx.conns.set_busy(conn, stream, Some(StreamUse::Stream(key)));
                cx.with_conn(conn, |now, c| c.streaming_ack(now, stream, ""));
            }
            Err(unknown) => {
                cx.outputs.metrics.count(Id::StreamingRequestError);
                if let Some(caller) = cx.conns.caller_of(conn) {
                    let fields = format_args!(" error={:?}", unknown.0);
                    cx.outputs.refuse_client(cx.now, caller.peer, Cause::StreamingRpc, &unknown.0, fields);
                }
                cx.with_conn(conn, |now, c| c.streaming_ack(now, stream, &unknown.0));
            }
        }
    }

    pub(super) fn on_argument(
        &mut self,
        cx: &mut StreamContext<'_>,
        conn: ConnId,
        stream: StreamId,
        body: Box<[u8]>,
        base: u64,
    ) {
        let Some(StreamUse::Stream(key)) = cx.conns.busy(conn, stream) else { return };
        let Some(served) = self.by_key.get_mut(key) else { return };
        let StreamKind::AwaitsArgument = served.kind else { return };
        served.kind = StreamKind::Starting { body: body.into(), base, early: Vec::new(), finished: false };
        self.actions.push_back(StreamAction::Route(key));
    }

    /// Starts serving a stream according to its handler's outcome. `since` is the state's index at that time.
    pub(super) fn on_outcome(&mut self, cx: &mut StreamContext<'_>, key: Key, outcome: StreamOutcome, since: u64) {
        let end = self.events.end();
        let Some(served) = self.by_key.get_mut(key) else { return };
        let (conn, stream) = (served.conn, served.stream);
        let (early, finished, is_passed_on, resumes) = match &mut served.kind {
            StreamKind::Starting { body, base, early, finished } => {
                let fields = route_fields(body, *base).unwrap_or_default();
                served.granted = (!matches!(outcome, StreamOutcome::Refuse(..))).then(|| Arc::clone(body));
                // Only a server of this region sets the hop flag; relays and other regions are recognized by the caller
                // note.
                (std::mem::take(early), *finished, fields.hop || fields.caller.is_some(), resumable::resumes(&fields))
            }
            _ => (Vec::new(), false, false, false),
        };
        if !matches!(outcome, StreamOutcome::Restore | StreamOutcome::ToNode(_)) && !early.is_empty() {
            cx.with_conn(conn, |now, c| c.consumed(now, stream, early.len()));
        }
        match outcome {
            StreamOutcome::Refuse(message, _) => self.send_last(cx, key, message.into()),
            StreamOutcome::Events(filter) => {
                let (position, gap) = self.events.begin(filter.index);
                let seen = self.events.index_before(position).unwrap_or_default();
                let first = match resumes {
                    true => {
                        // An index below the requested one tells the forwarder that this server lags.
                        let applied =
                            u64::try_from(filter.index).map_or(0, |wanted| wanted.saturating_sub(1).min(since));
                        resumable::beginning(self.events.last_before((position, gap)).max(applied))
                    }
                    false => events::heartbeat_message(),
                };
                served.unsent.push_back((first, 0));
                if let Some((from, to)) = gap {
                    cx.outputs.metrics.count(Id::EventsGap);
                    served.unsent.push_back((events::gap_message(from, to), 0));
                }
                debug_assert!(position <= end);
                let heartbeat_at = match lead(filter.index, since) {
                    0 => cx.now + EVENT_HEARTBEAT,
                    FAR_AHEAD.. if cx.is_leader => cx.now,
                    _ => cx.now + AHEAD_MAX,
                };
                served.kind = StreamKind::Events { filter, position, seen, since, heartbeat_at };
                self.set_due(key, Some(heartbeat_at));
                self.pump(cx, key);
            }
            StreamOutcome::Monitor(options) => {
                let heartbeat_at = cx.now + MONITOR_HEARTBEAT;
                let lines = Queue::new(MONITOR_LINES);
                if options.plain && is_passed_on {
                    // A plain monitor has no heartbeats, so tell the forwarder that the stream has begun.
                    served.unsent.push_back((monitor::begun(), 0));
                }
                served.kind = StreamKind::Monitor { options, lines, dropped: 0, send_at: None, heartbeat_at };
                self.set_due(key, Some(heartbeat_at));
                self.update_monitor_level(cx);
                self.begin_reply(cx, key);
                self.pump(cx, key);
            }
            StreamOutcome::ToNode(to_node) => self.bridge(cx, key, &to_node, early),
            StreamOutcome::Send(messages) => self.begin_download(cx, key, messages, None),
            StreamOutcome::Download(first, archive) => self.begin_download(cx, key, vec![first], Some(archive)),
            StreamOutcome::Restore => {
                let max_frame = served.http.is_none().then_some(cx.settings.conn.max_message_bytes);
                served.kind = StreamKind::Restore(Upload::new(max_frame));
                let args = served.granted.as_deref().and_then(|body| SnapshotRestoreRequest::from_bytes(body).ok());
                if let Err((code, text)) = cx.begin_restore(key, args.unwrap_or_default().into()) {
                    return self.send_last(cx, key, stream_error::response(code, &text).into());
                }
                self.abort_large_downloads(cx);
                self.set_due(key, Some(cx.now + UPLOAD_IDLE));
                cx.with_conn(conn, |now, c| c.http_continue(now));
                self.take_upload(cx, key, &early);
                if finished {
                    self.on_finished(cx, conn, stream);
                }
            }
        }
    }

    // Uploads.

    /// Runs `work` on a stream's upload, if it has one.
    fn upload(&mut self, cx: &mut StreamContext<'_>, key: Key, work: impl FnOnce(&mut Restores, &mut Upload)) {
        if let Some(ServedStream { kind: StreamKind::Restore(upload), .. }) = self.by_key.get_mut(key) {
            work(cx.restores, upload);
        }
    }

    /// Consumes bytes of an upload, and grants the sender credit for as many.
    fn take_upload(&mut self, cx: &mut StreamContext<'_>, key: Key, bytes: &[u8]) {
        self.upload(cx, key, |restores, upload| restores.on_bytes(key, upload, bytes));
        let Some(served) = self.by_key.get(key) else { return };
        let (conn, stream) = (served.conn, served.stream);
        served.charge(cx, bytes.len(), 0);
        let idle = !served.ending && !cx.restores.is_running(key);
        let due = served.due.map_or(cx.now + UPLOAD_IDLE, |due| extended(due, cx.now, bytes.len(), UPLOAD_IDLE));
        self.set_due(key, idle.then_some(due));
        cx.with_conn(conn, |now, c| c.consumed(now, stream, bytes.len()));
    }

    /// Sends a stream's last message.
    pub(super) fn send_last(&mut self, cx: &mut StreamContext<'_>, key: Key, message: Arc<[u8]>) {
        if let Some(served) = self.by_key.get_mut(key) {
            served.unsent.push_back((message, 0));
        }
        self.end_after_sending(cx, key);
    }

    /// Ends a stream with an error, in the wrapper of its method. During a voluntary move, ends only the move.
    pub(super) fn refuse(&mut self, cx: &mut StreamContext<'_>, key: Key, text: &str) {
        self.end_with(cx, key, text, Some(text));
    }

    /// Like [`Self::refuse`]. A move keeps the error of its last attempt as its cause.
    pub(super) fn refuse_without_leader(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        self.end_with(cx, key, NO_LEADER, None);
    }

    fn end_with(&mut self, cx: &mut StreamContext<'_>, key: Key, text: &str, cause: Option<&str>) {
        let stays = self.give_up_move(cx, key, cause);
        let Some(served) = self.by_key.get(key).filter(|_| !stays) else { return };
        self.send_last(cx, key, stream_error(served.method.name, text).into());
    }

    pub(super) fn on_bytes(&mut self, cx: &mut StreamContext<'_>, conn: ConnId, stream: StreamId, bytes: Vec<u8>) {
        let Some(StreamUse::Stream(key)) = cx.conns.busy(conn, stream) else { return };
        let Some(served) = self.by_key.get_mut(key) else { return };
        if served.is_candidate((conn, stream)) {
            return self.on_candidate_bytes(cx, key, &bytes);
        }
        let from_node = (served.conn, served.stream) != (conn, stream);
        match &mut served.kind {
            StreamKind::Bridge(_) => self.on_bridge_bytes(cx, key, from_node, bytes),
            StreamKind::Starting { early, .. } => {
                early.extend(bytes);
                self.count_backlog(cx, key);
            }
            StreamKind::Restore(_) => self.take_upload(cx, key, &bytes),
            // Nothing is expected from the caller of the other kinds; what comes is dropped.
            _ => _ = cx.with_conn(conn, |now, c| c.consumed(now, stream, bytes.len())),
        }
    }

    // Sending to the caller.

    /// Sends a stream's pending data, as far as flow control allows.
    fn pump(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        loop {
            let Some(served) = self.by_key.get_mut(key) else { return };
            let to = (served.conn, served.stream);
            let ServedStream { unsent, http, .. } = served;
            let (sent, over) = match http {
                Some(http) => http.send(cx, to.0, unsent),
                None => (cx.send_queue(to, unsent), false),
            };
            let blocked = !unsent.is_empty() || http.as_ref().is_some_and(|http| !http.out.is_empty());
            let queues = unsent.iter().chain(http.iter().flat_map(|http| &http.out));
            let unsent_bytes = if blocked { queues.map(|(bytes, sent)| bytes.len() - sent).sum() } else { 0 };
            let counted = served.download.as_mut().map_or(unsent_bytes, |it| it.advance(cx.now, unsent_bytes));
            let before = std::mem::replace(&mut served.counted_bytes, counted);
            cx.conns.count_stream_bytes(to.0, before, counted);
            served.charge(cx, 0, sent);
            if over {
                // The HTTP response has ended before the stream's messages did.
                cx.conns.set_busy(to.0, to.1, None);
                return self.remove_stream(cx, key, Some(to));
            }
            if blocked || !served.is_plain_subscriber() {
                self.count_backlog(cx, key);
            }
            self.set_timer(key);
            let Some(served) = self.by_key.get_mut(key) else { return };
            if let Some(download) = served.download.as_mut().filter(|download| download.has_more()) {
                return self.actions.extend(download.poll_piece().map(|archive| StreamAction::Compress(key, archive)));
            }
            if served.ending {
                if !blocked {
                    self.close_stream(cx, key);
                }
                return;
            }
            match &mut served.kind {
                StreamKind::Bridge(bridge) => {
                    let (conn, stream) = bridge.to;
                    let credit = match &served.resumable {
                        None => sent,
                        // A message may be larger than the window, so a part of one earns credit unless the client is
                        // behind.
                        Some(_) if unsent_bytes == 0 => bridge.passed_on(0),
                        Some(resumable) => bridge.passed_on(unsent_bytes + resumable.held()),
                    };
                    if credit > 0 {
                        cx.with_conn(conn, |now, c| c.consumed(now, stream, credit));
                    }
                    return;
                }
                StreamKind::Events { filter, position, seen, .. } if !blocked => {
                    let message = match self.events.next(*position, *seen, filter) {
                        Next::Nothing => return,
                        Next::Skipped(to) => {
                            *position = to;
                            continue;
                        }
                        Next::Message(message, to) => {
                            *position = to;
                            *seen = self.events.index_before(to).unwrap_or(*seen);
                            message
                        }
                        Next::Gap { from, to, position: first } => {
                            (*position, *seen) = (first, to);
                            cx.outputs.metrics.count(Id::EventsGap);
                            events::gap_message(from, to)
                        }
                    };
                    served.unsent.push_back((message, 0));
                }
                _ => return,
            }
        }
    }

    pub(super) fn on_writable(&mut self, cx: &mut StreamContext<'_>, conn: ConnId, stream: StreamId) {
        let Some(StreamUse::Stream(key)) = cx.conns.busy(conn, stream) else { return };
        let Some(served) = self.by_key.get_mut(key) else { return };
        if (served.conn, served.stream) == (conn, stream) {
            self.pump(cx, key);
        } else if served.is_candidate((conn, stream)) {
            if let Some(bridge) = served.moving.as_mut().and_then(|moving| moving.bridge_mut()) {
                bridge.send_onward(cx);
            }
        } else {
            self.pump_upstream(cx, key);
        }
    }

    /// Returns the offset of a streaming call's argument in its stream, for the decoder's error messages.
    pub(super) fn base_of(&self, key: Key) -> u64 {
        match self.by_key.get(key).map(|served| &served.kind) {
            Some(StreamKind::Starting { base, .. }) => *base,
            _ => 0,
        }
    }

    /// Returns the connection, transport name, method and argument of a stream that waits to be routed.
    pub(super) fn starting(&self, key: Key) -> Option<(ConnId, &'static str, &'static StreamingMethod, Arc<[u8]>)> {
        let served = self.by_key.get(key)?;
        let via = if served.http.is_some() { "http" } else { "rpc" };
        let body = match (&served.moving, &served.kind) {
            (Some(moving), _) => moving.request()?,
            (None, StreamKind::Starting { body, .. }) if served.resumable.is_none() => body,
            _ => return None,
        };
        Some((served.conn, via, served.method, Arc::clone(body)))
    }
}
