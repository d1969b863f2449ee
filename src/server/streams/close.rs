//! Ends served streams: when the caller or the upstream closes or resets, or when the server shuts down.

use crate::base::id::{ConnId, StreamId};
use crate::base::slab::Key;
use crate::forward::resumable::resumes;
use crate::wire::body::query::route_fields;

use super::super::conns::StreamUse;
use super::context::StreamContext;
use super::{ServedStream, ServedStreams, StreamKind};

impl ServedStreams {
    /// Marks a stream to be half-closed once its queued messages have been sent.
    pub(super) fn end_after_sending(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        self.set_due(key, None);
        if let Some(served) = self.by_key.get_mut(key) {
            served.ending = true;
            served.take_move(cx);
        }
        self.pump(cx, key);
    }

    pub(super) fn close_stream(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(served) = self.by_key.remove(key) else { return };
        if let Some(at) = served.timer {
            self.timers.cancel(at, key);
        }
        let (conn, stream) = (served.conn, served.stream);
        cx.conns.count_stream_bytes(conn, served.counted_bytes, 0);
        cx.conns.set_busy(conn, stream, None);
        if let Some(http) = &served.http {
            http.answer_ended(cx, conn);
        }
        cx.with_conn(conn, |now, c| c.finish(now, stream));
        self.update_monitor_level(cx);
    }

    pub(in crate::server) fn on_finished(&mut self, cx: &mut StreamContext<'_>, conn: ConnId, stream: StreamId) {
        let Some(StreamUse::Stream(key)) = cx.conns.busy(conn, stream) else { return };
        let Some(served) = self.by_key.get_mut(key) else { return };
        if served.is_candidate((conn, stream)) {
            return self.on_candidate_lost(cx, key);
        }
        match &mut served.kind {
            // A snapshot call has a single reply, which a caller that half-closes still waits for.
            StreamKind::Starting { finished, .. } if served.method.row().is_of_snapshots() => {
                *finished = true;
                return;
            }
            StreamKind::Restore(_) => {
                return self.upload(cx, key, |restores, upload| restores.on_finished(key, upload));
            }
            StreamKind::Bridge(bridge) if served.method.row().is_of_snapshots() && bridge.to != (conn, stream) => {
                return self.on_bridged_upload(cx, key);
            }
            // A node behind a relay gets all that the server has sent, and decides itself when the call ends.
            StreamKind::Bridge(_) if cx.conns.represented_node(conn).is_some() => {
                return self.on_bridged_upload(cx, key);
            }
            _ => {}
        }
        if matches!(&served.kind, StreamKind::Bridge(bridge) if bridge.to == (conn, stream))
            && self.resume_elsewhere(cx, key)
        {
            return;
        }
        // A caller stops a stream by closing its half; a node ends one by closing its own.
        self.end_with_upstream(cx, key);
    }

    /// Half-closes a stream's upstream at once, if it has one, and the stream itself after its queued messages.
    fn end_with_upstream(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        if let Some(ServedStream { kind: StreamKind::Bridge(bridge), .. }) = self.by_key.get(key) {
            let (conn, stream) = bridge.to;
            cx.conns.set_busy(conn, stream, None);
            cx.with_conn(conn, |now, c| c.finish(now, stream));
        }
        self.end_after_sending(cx, key);
    }

    /// Handles the reset of a call's own or upstream stream, or the end of that stream's connection.
    pub(in crate::server) fn on_gone(&mut self, cx: &mut StreamContext<'_>, key: Key, conn: ConnId, stream: StreamId) {
        if self.by_key.get(key).is_some_and(|served| served.is_candidate((conn, stream))) {
            return self.on_candidate_lost(cx, key);
        }
        if self.on_upstream_lost(cx, key, (conn, stream)) {
            return;
        }
        self.remove_stream(cx, key, Some((conn, stream)));
    }

    /// Removes a served stream, and resets its own and its upstream stream except the one that has `ended`.
    pub(super) fn remove_stream(&mut self, cx: &mut StreamContext<'_>, key: Key, ended: Option<(ConnId, StreamId)>) {
        let Some(mut served) = self.by_key.remove(key) else { return };
        served.take_move(cx);
        if let Some(at) = served.timer {
            self.timers.cancel(at, key);
        }
        if matches!(served.kind, StreamKind::Restore(_)) {
            cx.restores.abandon(key);
        }
        cx.conns.count_stream_bytes(served.conn, served.counted_bytes, 0);
        let mut ends = vec![(served.conn, served.stream)];
        if let StreamKind::Bridge(bridge) = served.kind {
            ends.push(bridge.to);
        }
        ends.into_iter().filter(|end| Some(*end) != ended).for_each(|end| cx.release(end));
        self.update_monitor_level(cx);
    }

    /// Gracefully closes the event streams that this replica serves, so that relays and clients subscribe again.
    pub(in crate::server) fn end_subscriptions(&mut self, cx: &mut StreamContext<'_>) {
        for key in self.by_key.keys() {
            if self.by_key.get(key).is_some_and(|served| matches!(served.kind, StreamKind::Events { .. })) {
                self.end_with_upstream(cx, key);
            }
        }
    }

    /// Ends the event streams that this replica serves and that do not accept stale data. A forwarder that can resume its
    /// stream elsewhere gets no `error`.
    pub(in crate::server) fn end_current_subscriptions(&mut self, cx: &mut StreamContext<'_>, error: &str) {
        for key in self.by_key.keys() {
            let Some(ServedStream { kind: StreamKind::Events { .. }, granted: Some(request), ending: false, .. }) =
                self.by_key.get(key)
            else {
                continue;
            };
            match route_fields(request, 0).unwrap_or_default() {
                fields if fields.allow_stale => {}
                fields if resumes(&fields) => self.end_after_sending(cx, key),
                _ => self.close_subscription(cx, key, error),
            }
        }
    }

    /// Closes the streams gracefully, for shutdown.
    pub(in crate::server) fn end_all(&mut self, cx: &mut StreamContext<'_>) {
        for key in self.by_key.keys() {
            // Let a running restore report its result, and a snapshot download finish.
            if cx.restores.is_running(key) || self.by_key.get(key).is_some_and(is_half_saved) {
                continue;
            }
            cx.restores.abandon(key);
            self.end_with_upstream(cx, key);
        }
    }
}

/// Returns whether a snapshot download has begun. Its first part is useless without the rest.
fn is_half_saved(served: &ServedStream) -> bool {
    served.method.row().downloads && !matches!(served.kind, StreamKind::Starting { .. })
}
