//! Bridges a streaming call to a node or another server, passing bytes both ways under flow control.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::ToNode;
use crate::base::id::{ConnId, StreamId};
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::forward::resumable::resumes;
use crate::forward::retry::{LOST_AFTER_SENT, no_connection, told};
use crate::server::waiting::holding::loss_limit;
use crate::wire::body::operator::RelayStream;
use crate::wire::body::query::route_fields;
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::streaming::{StreamErrWrapper, StreamError};

use super::super::conns::{Connections, StreamUse};
use super::context::StreamContext;
use super::{ServedStream, ServedStreams, StreamAction, StreamKind};

/// Time that another server gets to acknowledge a stream that cannot move, while other bytes arrive from it.
const ACK_LIMIT: Duration = Duration::from_secs(11);
/// Most bytes that a caller sends without credit, and the memory of a queued piece beyond its bytes.
const WINDOW_BYTES: usize = 256 * 1024;
const PIECE_OVERHEAD_BYTES: usize = 64;

/// The upstream half of a bridged stream. Buffering is bounded by the two streams' windows, because bytes are credited
/// only once they have been passed on.
pub(super) struct Bridge {
    /// The upstream stream.
    pub(super) to: (ConnId, StreamId),
    acked: bool,
    /// End of the [`ACK_LIMIT`] of a stream to another server.
    ack_by: Instant,
    argument: Arc<[u8]>,
    onward: VecDeque<(Arc<[u8]>, usize)>,
    /// For each item of `onward`, its length and the number of the caller's bytes in it. `None` if the bytes are passed
    /// on without framing.
    framed: Option<VecDeque<(usize, usize)>>,
    /// Bytes of the first frame that have been sent.
    framed_sent: usize,
    /// Whether the caller has closed its half, so that the upstream half is closed once everything is passed on.
    finishing: bool,
    /// Whether the upstream is another server rather than a node.
    to_server: bool,
    /// Whether the upstream has sent anything.
    received: bool,
    /// Total bytes received from upstream, of which `credited` have been credited back. Used for resumable streams.
    came: usize,
    credited: usize,
}

impl Bridge {
    fn new(to: (ConnId, StreamId), argument: Arc<[u8]>, to_server: bool) -> Bridge {
        Bridge {
            to,
            acked: false,
            ack_by: Instant::ZERO,
            argument,
            onward: VecDeque::new(),
            framed: None,
            framed_sent: 0,
            finishing: false,
            to_server,
            received: false,
            came: 0,
            credited: 0,
        }
    }

    /// Returns the size of the argument, until the stream is acknowledged.
    pub(super) fn argument_bytes(&self) -> usize {
        self.argument.len()
    }

    /// Returns the most memory that the caller's queued bytes may take.
    pub(super) fn onward_bytes_max(&self) -> usize {
        if self.onward.is_empty() { 0 } else { WINDOW_BYTES + self.onward.len() * PIECE_OVERHEAD_BYTES }
    }

    /// Notes the upstream's ack, and queues the argument ahead of the caller's bytes.
    pub(super) fn on_acked(&mut self) {
        self.acked = true;
        let argument = std::mem::take(&mut self.argument);
        if let Some(framed) = &mut self.framed {
            framed.push_front((argument.len(), 0));
        }
        self.onward.push_front((argument, 0));
    }

    /// Sends queued bytes upstream once the stream is acknowledged, and returns the credit to grant the caller.
    pub(super) fn send_onward(&mut self, cx: &mut StreamContext<'_>) -> usize {
        let sent = if self.acked { cx.send_queue(self.to, &mut self.onward) } else { 0 };
        self.credit(sent)
    }

    /// Queues bytes from the caller for the upstream, framing them if necessary.
    pub(super) fn take(&mut self, bytes: Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        let Some(framed) = &mut self.framed else { return self.onward.push_back((bytes.into(), 0)) };
        let raw = bytes.len();
        let frame = StreamErrWrapper { error: None, payload: Some(Bytes(bytes)) }.to_bytes();
        framed.push_back((frame.len(), raw));
        self.onward.push_back((frame.into(), 0));
    }

    /// Returns the credit to grant the upstream, given that `waiting` of its bytes are still buffered here.
    pub(super) fn passed_on(&mut self, waiting: usize) -> usize {
        let credit = self.came.saturating_sub(waiting).saturating_sub(self.credited);
        self.credited += credit;
        credit
    }

    /// Notes that the caller has finished sending, and queues the final frame of a framed upload.
    fn finish(&mut self) {
        if let Some(framed) = &mut self.framed
            && !self.finishing
        {
            let error = Some(StreamError { message: "EOF".to_owned(), code: None });
            let frame = StreamErrWrapper { error, payload: None }.to_bytes();
            framed.push_back((frame.len(), 0));
            self.onward.push_back((frame.into(), 0));
        }
        self.finishing = true;
    }

    /// Returns the credit to grant the caller after `sent` bytes were passed upstream.
    fn credit(&mut self, sent: usize) -> usize {
        let Some(framed) = &mut self.framed else { return sent };
        self.framed_sent += sent;
        let mut credit = 0;
        while let Some((frame, raw)) = framed.front()
            && *frame <= self.framed_sent
        {
            self.framed_sent -= frame;
            credit += raw;
            framed.pop_front();
        }
        credit
    }
}

impl ServedStreams {
    /// Bridges a streaming call to a node that is connected to this relay.
    pub(in crate::server) fn send_to_node(&mut self, cx: &mut StreamContext<'_>, key: Key, to_node: &ToNode) {
        let Some(ServedStream { kind: StreamKind::Starting { early, .. }, .. }) = self.by_key.get_mut(key) else {
            return;
        };
        let early = std::mem::take(early);
        self.bridge(cx, key, to_node, early);
    }

    /// Lists the streams that are bridged or are moving between servers.
    pub(in crate::server) fn list_bridged(&self, conns: &Connections) -> Vec<RelayStream> {
        let is_carried =
            |served: &&ServedStream| served.resumable.is_some() || matches!(served.kind, StreamKind::Bridge(_));
        let row = |served: &ServedStream| {
            let to =
                if let StreamKind::Bridge(bridge) = &served.kind { conns.server_of(bridge.to.0) } else { "".into() };
            RelayStream {
                client: conns.peer_of(served.conn),
                method: served.method.name.to_owned(),
                server: to.to_string(),
                moves: served.resumable.as_ref().is_some_and(|resumable| resumable.can_move()),
                index: served.resumable.as_ref().map_or(0, |resumable| resumable.seen()),
            }
        };
        self.by_key.iter().map(|(_, served)| served).filter(is_carried).map(row).collect()
    }

    /// Bridges a streaming call to a node over one of its connections here, or asks for a search of the other servers.
    pub(super) fn bridge(&mut self, cx: &mut StreamContext<'_>, key: Key, to_node: &ToNode, early: Vec<u8>) {
        let conns: Vec<ConnId> = cx.conns.nodes.of(&to_node.node_id).map(|(conn, _)| conn).collect();
        for conn in conns {
            let Some(Ok(stream)) = cx.with_conn(conn, |now, c| c.open_streaming(now, &to_node.method)) else {
                continue;
            };
            cx.conns.set_busy(conn, stream, Some(StreamUse::Stream(key)));
            if let Some(served) = self.by_key.get_mut(key) {
                let mut bridge = Bridge::new((conn, stream), to_node.body.clone(), false);
                bridge.take(early);
                served.kind = StreamKind::Bridge(Box::new(bridge));
            }
            return;
        }
        if let Some(ServedStream { kind: StreamKind::Starting { early: kept, .. }, .. }) = self.by_key.get_mut(key) {
            *kept = early;
        }
        self.actions.push_back(StreamAction::NoNode(key, to_node.clone()));
    }

    /// Bridges a streaming call to the stream that was opened to another server.
    pub(in crate::server) fn bridge_to_server(
        &mut self,
        cx: &mut StreamContext<'_>,
        key: Key,
        to: (ConnId, StreamId),
        argument: Arc<[u8]>,
        is_nomad: bool,
    ) {
        let mut bridge = Bridge::new(to, argument, true);
        let Some(served) = self.by_key.get_mut(key).filter(|served| !served.ending) else { return cx.release(to) };
        if served.method.row().events && route_fields(&bridge.argument, 0).is_ok_and(|it| resumes(&it)) {
            return self.try_candidate(cx, key, bridge, is_nomad);
        }
        let StreamKind::Starting { early, finished, .. } = &mut served.kind else { return cx.release(to) };
        let (early, finished) = (std::mem::take(early), *finished);
        let conn = served.conn;
        // An upload by HTTP is the bare archive; between servers it comes in frames.
        let uploads = served.http.is_some() && served.method.row().uploads;
        bridge.ack_by = cx.now + ACK_LIMIT;
        bridge.framed = uploads.then(VecDeque::new);
        bridge.take(early);
        if finished {
            bridge.finish();
        }
        served.kind = StreamKind::Bridge(Box::new(bridge));
        cx.conns.set_busy(to.0, to.1, Some(StreamUse::Stream(key)));
        self.set_due(key, Some(cx.now + ACK_LIMIT.min(loss_limit(cx.settings))));
        if uploads {
            cx.with_conn(conn, |now, c| c.http_continue(now));
        }
    }

    pub(in crate::server) fn on_acked(
        &mut self,
        cx: &mut StreamContext<'_>,
        conn: ConnId,
        stream: StreamId,
        error: &str,
    ) {
        let Some(StreamUse::Stream(key)) = cx.conns.busy(conn, stream) else { return };
        let Some(served) = self.by_key.get_mut(key) else { return };
        if served.is_candidate((conn, stream)) {
            return self.on_candidate_acked(cx, key, error);
        }
        if !error.is_empty() {
            cx.conns.set_busy(conn, stream, None);
            return self.refuse(cx, key, error);
        }
        if let StreamKind::Bridge(bridge) = &mut served.kind {
            bridge.on_acked();
            self.set_due(key, None);
        }
        self.pump_upstream(cx, key);
    }

    /// Ends a stream that another server has not acknowledged in time.
    pub(super) fn on_ack_overdue(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(ServedStream { kind: StreamKind::Bridge(bridge), .. }) = self.by_key.get(key) else { return };
        let received_at = cx.conns.table.conn(bridge.to.0).map_or(Instant::ZERO, |conn| conn.received_at);
        let deadline = bridge.ack_by.min(received_at + loss_limit(cx.settings));
        if cx.now < deadline {
            return self.set_due(key, Some(deadline));
        }
        self.actions.push_back(StreamAction::ServerFailed(cx.conns.server_of(bridge.to.0)));
        cx.release(bridge.to);
        self.refuse(cx, key, &no_connection("i/o timeout"));
    }

    /// Passes on bytes that arrived from the upstream (`from_far`) or from the caller.
    pub(super) fn on_bridge_bytes(&mut self, cx: &mut StreamContext<'_>, key: Key, from_far: bool, bytes: Vec<u8>) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let StreamKind::Bridge(bridge) = &mut served.kind else { return };
        if from_far {
            bridge.received = true;
            bridge.came += bytes.len();
            match &mut served.resumable {
                None => served.unsent.push_back((bytes.into(), 0)),
                Some(resumable) => {
                    let taken = resumable.take(&bytes, cx.settings.conn.max_message_bytes);
                    // The server cannot serve the stream at present, or sent something undecodable: try another.
                    let tries_another = resumable.is_refused() || taken.is_err();
                    let mut messages = taken.unwrap_or_default();
                    let error = messages.pop_if(|_| tries_another);
                    served.unsent.extend(messages.into_iter().map(|message| (message, 0)));
                    if tries_another && self.resume_elsewhere(cx, key) {
                        return self.pump(cx, key);
                    }
                    let Some(served) = self.by_key.get_mut(key) else { return };
                    served.unsent.extend(error.map(|message| (message, 0)));
                    if let Some(resumable) = served.resumable.as_ref().filter(|resumable| !resumable.can_move()) {
                        self.actions.push_back(StreamAction::EndedByServer(resumable.request()));
                        served.take_move(cx);
                        self.set_due(key, None);
                    }
                }
            }
            self.pump(cx, key);
            // A candidate may have been waiting for the old server to reach its first events.
            self.continue_move(cx, key);
        } else {
            bridge.take(bytes);
            self.pump_upstream(cx, key);
        }
    }

    /// Passes on the end of an upload, whose caller then waits for the reply.
    pub(super) fn on_bridged_upload(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        if let Some(ServedStream { kind: StreamKind::Bridge(bridge), .. }) = self.by_key.get_mut(key) {
            bridge.finish();
        }
        self.pump_upstream(cx, key);
    }

    /// Sends the caller's queued bytes upstream, and grants the caller credit for them.
    pub(super) fn pump_upstream(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let (conn, stream) = (served.conn, served.stream);
        let StreamKind::Bridge(bridge) = &mut served.kind else { return };
        let (to, credit) = (bridge.to, bridge.send_onward(cx));
        let over = bridge.acked && bridge.finishing && bridge.onward.is_empty();
        if credit > 0 {
            cx.with_conn(conn, |now, c| c.consumed(now, stream, credit));
        }
        if over {
            cx.with_conn(to.0, |now, c| c.finish(now, to.1));
        }
        self.count_backlog(cx, key);
    }

    /// Handles the loss of the upstream stream: resumes it elsewhere, or sends the method's error if the caller has
    /// received nothing from the server yet. Returns `false` if neither applies.
    pub(super) fn on_upstream_lost(&mut self, cx: &mut StreamContext<'_>, key: Key, ended: (ConnId, StreamId)) -> bool {
        let Some(served) = self.by_key.get(key) else { return false };
        let StreamKind::Bridge(bridge) = &served.kind else { return false };
        if bridge.to == ended {
            self.actions.push_back(StreamAction::ServerFailed(cx.conns.server_of(ended.0)));
            if self.resume_elsewhere(cx, key) {
                return true;
            }
        }
        let Some(served) = self.by_key.get(key) else { return false };
        let StreamKind::Bridge(bridge) = &served.kind else { return false };
        if !bridge.to_server || bridge.received || bridge.to != ended || served.ending {
            return false;
        }
        let restores = served.method.row().uploads;
        let text = if restores { LOST_AFTER_SENT.to_owned() } else { told("stream closed") };
        self.refuse(cx, key, &text);
        true
    }
}
