//! Bridges a streaming call to a node or another server, passing bytes both ways under flow control.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::api::outcome::ToNode;
use log::Level;

use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::forward::resumable::ResumableStream;
use crate::forward::retry::{LOST_AFTER_SENT, told};
use crate::wire::body::operator::RelayStream;
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::streaming::{StreamErrWrapper, StreamError};

use super::super::conns::{Connections, StreamUse};
use super::context::StreamContext;
use super::{ServedStream, ServedStreams, StreamKind};

/// The upstream half of a bridged stream. Buffering is bounded by the two streams' windows, because bytes are credited
/// only once they have been passed on.
pub(super) struct Bridge {
    /// The upstream stream.
    pub(super) to: (ConnId, StreamId),
    acked: bool,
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

    /// Queues bytes from the caller for the upstream, framing them if necessary.
    fn take(&mut self, bytes: Vec<u8>) {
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

/// Formats the log fields that describe a stream's move to another server.
pub(super) fn move_log_fields(cx: &StreamContext<'_>, source: &ServedStream, since: Instant, from: &str) -> String {
    let (client, stream, time) = (cx.conns.peer_of(source.conn), source.stream.0, cx.now.since(since));
    format!("remote_addr={client} stream={stream} from={from} time={time:?}")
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

    /// Returns whether a stream has been served by another server and can be resumed.
    pub(in crate::server) fn is_moving(&self, key: Key) -> bool {
        self.by_key.get(key).is_some_and(|source| source.resumable.is_some())
    }

    /// Lists the streams that are bridged or are moving between servers.
    pub(in crate::server) fn list_bridged(&self, conns: &Connections) -> Vec<RelayStream> {
        let is_carried =
            |source: &&ServedStream| source.resumable.is_some() || matches!(source.kind, StreamKind::Bridge(_));
        let row = |source: &ServedStream| {
            let to =
                if let StreamKind::Bridge(bridge) = &source.kind { conns.server_of(bridge.to.0) } else { "".into() };
            RelayStream {
                client: conns.peer_of(source.conn),
                method: source.method.name.to_owned(),
                server: to.to_string(),
                moves: source.resumable.as_ref().is_some_and(|carriage| carriage.can_move()),
                index: source.resumable.as_ref().map_or(0, |carriage| carriage.seen()),
            }
        };
        self.by_key.iter().map(|(_, source)| source).filter(is_carried).map(row).collect()
    }

    /// Moves the resumable event streams off a connection whose server is going away or has stalled.
    pub(in crate::server) fn leave_server(&mut self, cx: &mut StreamContext<'_>, conn: ConnId) {
        let leads_there =
            |source: &ServedStream| matches!(&source.kind, StreamKind::Bridge(bridge) if bridge.to.0 == conn);
        let streams = self.by_key.iter().filter(|(_, source)| source.resumable.is_some() && leads_there(source));
        for key in streams.map(|(key, _)| key).collect::<Vec<_>>() {
            self.resume_elsewhere(cx, key);
        }
    }

    /// Logs and counts a successful move, once the new server has begun to send.
    fn on_moved(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(source) = self.by_key.get_mut(key) else { return };
        let StreamKind::Bridge(bridge) = &source.kind else { return };
        let Some((since, from)) = source.moving.take() else { return };
        let to = cx.conns.server_of(bridge.to.0);
        cx.outputs.metrics.count(Id::Migrations);
        cx.outputs.metrics.count(Id::MigrationsDone);
        cx.outputs.metrics.observe(Id::MigrationTime, "success", cx.now.since(since));
        let line = move_log_fields(cx, source, since, &from);
        cx.outputs.log(Level::Info, format!("transfer successful: {line} to={to}"));
    }

    /// Reroutes an event stream so that another server resumes it. Returns `false` if it cannot be resumed.
    pub(super) fn resume_elsewhere(&mut self, cx: &mut StreamContext<'_>, key: Key) -> bool {
        let Some(source) = self.by_key.get_mut(key) else { return false };
        let (StreamKind::Bridge(bridge), Some(carriage)) = (&source.kind, &mut source.resumable) else { return false };
        if source.ending || cx.conns.is_draining || !carriage.can_move() {
            return false;
        }
        let ((conn, stream), body) = (bridge.to, carriage.go_on());
        cx.conns.set_busy(conn, stream, None);
        cx.with_conn(conn, |now, c| c.reset(now, stream));
        let at = cx.conns.server_of(conn);
        if let Some((since, from)) = source.moving.clone() {
            // The previous move had not completed.
            cx.outputs.metrics.count(Id::Migrations);
            cx.outputs.metrics.count(Id::MigrationsPut);
            let line = move_log_fields(cx, source, since, &from);
            cx.outputs.log(Level::Info, format!("transfer failed: connection recovered: {line} to={at}"));
        }
        source.moving.get_or_insert((cx.now, at));
        source.kind = StreamKind::Starting { body, base: 0, early: Vec::new(), finished: false };
        self.actions.push_back(super::StreamAction::Route(key));
        true
    }

    /// Bridges a streaming call to a node over one of its connections here, or asks for a search of the other servers.
    pub(super) fn bridge(&mut self, cx: &mut StreamContext<'_>, key: Key, to_node: &ToNode, early: Vec<u8>) {
        let conns: Vec<ConnId> = cx.conns.nodes.of(&to_node.node_id).map(|(conn, _)| conn).collect();
        for conn in conns {
            let Some(Ok(stream)) = cx.with_conn(conn, |now, c| c.open_streaming(now, &to_node.method)) else {
                continue;
            };
            cx.conns.set_busy(conn, stream, Some(StreamUse::Source(key)));
            if let Some(source) = self.by_key.get_mut(key) {
                let mut bridge = Bridge::new((conn, stream), to_node.body.clone(), false);
                bridge.take(early);
                source.kind = StreamKind::Bridge(Box::new(bridge));
            }
            return;
        }
        if let Some(ServedStream { kind: StreamKind::Starting { early: kept, .. }, .. }) = self.by_key.get_mut(key) {
            *kept = early;
        }
        self.actions.push_back(super::StreamAction::NoNode(key, to_node.clone()));
    }

    /// Bridges a streaming call to the stream that was opened to another server.
    pub(in crate::server) fn bridge_to_server(
        &mut self,
        cx: &mut StreamContext<'_>,
        key: Key,
        to: (ConnId, StreamId),
        argument: Arc<[u8]>,
    ) {
        let Some(source) = self.by_key.get_mut(key) else {
            cx.with_conn(to.0, |now, c| c.reset(now, to.1));
            return;
        };
        let StreamKind::Starting { early, finished, body, .. } = &mut source.kind else { return };
        let (early, finished) = (std::mem::take(early), *finished);
        if source.method.name == "Event.Stream" && source.resumable.is_none() && cx.settings.migrates() {
            source.resumable = Some(Box::new(ResumableStream::new(Arc::clone(body))));
        }
        let conn = source.conn;
        let mut bridge = Bridge::new(to, argument, true);
        // An upload by HTTP is the bare archive; between servers it comes in frames.
        let uploads = source.http.is_some() && source.method.name == "Operator.SnapshotRestore";
        bridge.framed = uploads.then(VecDeque::new);
        bridge.take(early);
        if finished {
            bridge.finish();
        }
        source.kind = StreamKind::Bridge(Box::new(bridge));
        cx.conns.set_busy(to.0, to.1, Some(StreamUse::Source(key)));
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
        let Some(StreamUse::Source(key)) = cx.conns.busy(conn, stream) else { return };
        if !error.is_empty() {
            cx.conns.set_busy(conn, stream, None);
            return self.refuse(cx, key, error);
        }
        if let Some(ServedStream { kind: StreamKind::Bridge(bridge), .. }) = self.by_key.get_mut(key) {
            bridge.acked = true;
            let argument = std::mem::take(&mut bridge.argument);
            if let Some(framed) = &mut bridge.framed {
                framed.push_front((argument.len(), 0));
            }
            bridge.onward.push_front((argument, 0));
        }
        self.pump_upstream(cx, key);
    }

    /// Passes on bytes that arrived from the upstream (`from_far`) or from the caller.
    pub(super) fn on_bridge_bytes(&mut self, cx: &mut StreamContext<'_>, key: Key, from_far: bool, bytes: Vec<u8>) {
        let Some(source) = self.by_key.get_mut(key) else { return };
        let StreamKind::Bridge(bridge) = &mut source.kind else { return };
        if from_far {
            bridge.received = true;
            bridge.came += bytes.len();
            match &mut source.resumable {
                None => source.unsent.push_back((bytes.into(), 0)),
                Some(carriage) => {
                    let taken = carriage.take(&bytes, cx.settings.conn.max_message_bytes);
                    // The server cannot serve the stream at present, or sent something undecodable: try another.
                    if (carriage.is_refused() || taken.is_err()) && self.resume_elsewhere(cx, key) {
                        return;
                    }
                    let Some(source) = self.by_key.get_mut(key) else { return };
                    source.unsent.extend(taken.into_iter().flatten().map(|message| (message, 0)));
                }
            }
            self.on_moved(cx, key);
            self.pump(cx, key);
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
        let Some(source) = self.by_key.get_mut(key) else { return };
        let (conn, stream) = (source.conn, source.stream);
        let StreamKind::Bridge(bridge) = &mut source.kind else { return };
        if !bridge.acked {
            return;
        }
        let to = bridge.to;
        let mut waiting = std::mem::take(&mut bridge.onward);
        let sent = cx.send_queue(to, &mut waiting);
        let Some(ServedStream { kind: StreamKind::Bridge(bridge), .. }) = self.by_key.get_mut(key) else { return };
        bridge.onward = waiting;
        let (credit, over) = (bridge.credit(sent), bridge.finishing && bridge.onward.is_empty());
        if credit > 0 {
            cx.with_conn(conn, |now, c| c.consumed(now, stream, credit));
        }
        if over {
            cx.with_conn(to.0, |now, c| c.finish(now, to.1));
        }
    }

    /// Handles the loss of the upstream stream: resumes it elsewhere, or sends the method's error if the caller has
    /// received nothing from the server yet. Returns `false` if neither applies.
    pub(super) fn on_upstream_lost(&mut self, cx: &mut StreamContext<'_>, key: Key, ended: (ConnId, StreamId)) -> bool {
        let Some(source) = self.by_key.get(key) else { return false };
        let StreamKind::Bridge(bridge) = &source.kind else { return false };
        if bridge.to == ended && self.resume_elsewhere(cx, key) {
            return true;
        }
        let Some(source) = self.by_key.get(key) else { return false };
        let StreamKind::Bridge(bridge) = &source.kind else { return false };
        if !bridge.to_server || bridge.received || bridge.to != ended || source.ending {
            return false;
        }
        let restores = source.method.name == "Operator.SnapshotRestore";
        let text = if restores { LOST_AFTER_SENT.to_owned() } else { told("stream closed") };
        self.refuse(cx, key, &text);
        true
    }
}
