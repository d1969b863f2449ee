//! Applies backpressure to large replies, and enforces each client's limit of unread bytes.
//!
//! A connection buffers only a few large replies. A further one is dropped, and its call runs again once there is
//! space. No call therefore waits before the size of its reply is known, and a small reply never waits for a large one.

use crate::api::Access;
use crate::api::outcome::ReplyResult;
use crate::base::id::{CallId, ConnId, StreamId};
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::server::outputs::Outputs;
use crate::server::tables::calls::{Calls, Origin, Phase};
use crate::server::tables::parked::Query;

use super::Connections;
use super::unread::{COUNTED_BYTES_MIN, READING, UNREAD_BYTES_MAX, UnreadVerdict};

/// Replies up to this size are always kept.
const SMALL_BYTES: usize = 64 * 1024;

/// The calls of one connection whose replies were dropped for lack of buffer space.
#[derive(Debug, Default)]
pub(super) struct DeferredCalls {
    /// The calls, oldest first, each with the size of its dropped reply. The next run's reply may differ in size.
    waiting: Vec<(CallId, StreamId, usize)>,
    /// The call that is currently running again.
    running: Option<CallId>,
}

impl Connections {
    /// Drops a read's reply if the connection has no space for it, and queues the call to run again. Returns whether it
    /// did.
    ///
    /// Writes never run twice: their replies are small and always kept. `seen` is the last index that the parked
    /// queries have been notified of.
    pub(in crate::server) fn defer_large_reply(
        &mut self,
        now: Instant,
        calls: &mut Calls,
        seen: u64,
        id: CallId,
        parked: Option<&Query>,
        result: &ReplyResult,
    ) -> bool {
        let ReplyResult::Body(body) = result else { return false };
        if body.len() <= SMALL_BYTES {
            return false;
        }
        let Some(call) = calls.get(id) else { return false };
        let Origin::Rpc { conn, stream, .. } = call.origin else { return false };
        let query = if let Phase::Active(active) = &call.phase { Some(&active.query) } else { parked };
        let Some(query) = query else { return false };
        if !matches!(query.method.access, Access::Read | Access::LocalRegion) {
            return false;
        }
        let query = query.clone();
        if self.can_buffer(now, conn, stream, body.len()) {
            return false;
        }
        // The query has finished blocking, so its next run must not wait.
        calls.reactivate(id, now, query, seen, now);
        if let Some(info) = self.info_mut(conn) {
            let late = info.deferred.get_or_insert_default();
            late.running = late.running.filter(|running| *running != id);
            late.waiting.push((id, stream, body.len()));
        }
        true
    }

    /// Returns a deferred call whose reply would fit by now. Only one runs at a time, since each may use all the space.
    fn next_deferred(&mut self, now: Instant, calls: &Calls, conn: ConnId) -> Option<CallId> {
        let mut late = self.info_mut(conn)?.deferred.take()?;
        late.waiting.retain(|(id, _, _)| calls.get(*id).is_some());
        late.running = late.running.filter(|id| calls.get(*id).is_some());
        let mut next = None;
        if late.running.is_none() {
            let fits = late.waiting.iter().position(|(_, stream, bytes)| self.can_buffer(now, conn, *stream, *bytes));
            next = fits.map(|at| late.waiting.remove(at).0);
            late.running = next;
        }
        if (late.running.is_some() || !late.waiting.is_empty())
            && let Some(info) = self.info_mut(conn)
        {
            info.deferred = Some(late);
        }
        next
    }

    /// Checks a connection's unread bytes once its events have been handled. Returns a deferred call to run again, if
    /// any.
    pub(in crate::server) fn on_settled(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        calls: &Calls,
        id: ConnId,
    ) -> Option<CallId> {
        let (conn, info) = self.table.get(id)?;
        if !info.has_unread && info.deferred.is_none() && info.unread_bytes(conn) < COUNTED_BYTES_MIN {
            return None;
        }
        self.count_unread(now, outputs, id);
        self.next_deferred(now, calls, id)
    }

    /// Returns whether a connection accepts a reply of this size.
    ///
    /// A connection that is not being read accepts replies until its client exceeds the limit, by one reply at most,
    /// and loses its longest-unread connection. Deferring them all would hold up all of its further requests.
    fn can_buffer(&mut self, now: Instant, id: ConnId, stream: StreamId, bytes: usize) -> bool {
        let Some((conn, info)) = self.table.get(id) else { return true };
        // Many calls may come at once: what the first ones got counts for the next.
        let own = info.unread_bytes(conn);
        let spare = |place| self.unread.spare_bytes(place, id, own);
        if conn.has_room(stream, bytes, info.client_key.as_ref().map_or(usize::MAX, spare)) {
            return true;
        }
        let Some(place) = info.client_key.clone() else { return false };
        // The latest data may not have reached the socket yet, so wait longer if the client's whole limit would be
        // used.
        let timeout = if own.saturating_add(bytes) <= UNREAD_BYTES_MAX { READING } else { READING * 2 };
        let at = self.unread.unread_since(&place, id).unwrap_or(now) + timeout;
        if at <= now {
            // A connection is closed only after the whole batch of calls, which may be thousands.
            return !self.unread.is_over(&place, id, own);
        }
        // Check the connection again at that time, even if nothing else happens on it.
        self.table.look_at(at, id);
        false
    }

    /// Records that a streaming call's queued bytes, such as those of a snapshot, changed from `before` to `now`.
    pub(in crate::server) fn count_stream_bytes(&mut self, conn: ConnId, before: usize, now: usize) {
        if before != now
            && let Some(info) = self.info_mut(conn)
        {
            info.stream_bytes = info.stream_bytes.saturating_sub(before).saturating_add(now);
        }
    }

    /// Records a connection's unread bytes, and closes its client's connections while the client is over the limit.
    pub(super) fn count_unread(&mut self, now: Instant, outputs: &mut Outputs, id: ConnId) {
        let Some((conn, info)) = self.table.get(id) else { return };
        let (bytes, (_, taken)) = (info.unread_bytes(conn), conn.unread());
        if (bytes < COUNTED_BYTES_MIN && !info.has_unread) || info.carries_raft(conn) {
            return;
        }
        info.has_unread = bytes >= COUNTED_BYTES_MIN;
        let Some(place) = info.client_key.clone() else { return };
        self.unread.note(now, &place, id, bytes, taken);
        loop {
            let (other, all) = match self.unread.check(now, &place) {
                UnreadVerdict::Fine => return,
                UnreadVerdict::LookAgain(other, at) => return self.table.look_at(at, other),
                UnreadVerdict::Close(other, all) => (other, all),
            };
            self.unread.forget(&place, other);
            let Some(peer) = self.info_mut(other).map(|info| info.peer) else { continue };
            let (cause, key) = (Cause::Unread, place.to_string());
            let fields = format_args!(" unread_bytes={all} limit_bytes={UNREAD_BYTES_MAX} key={key:?}");
            outputs.refuse_client(now, peer, cause, &key, fields);
            self.with(now, other, |now, c| c.close(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::UNREAD_BYTES_MAX;
    use crate::base::id::ConnId;
    use crate::server::io::Input;
    use crate::server::tests::rig::{Rig, node_id, registration, settings};
    use crate::state::State;
    use crate::wire::body::node_call::NodeSpecificRequest;
    use crate::wire::body::query::QueryOptions;
    use crate::wire::msgpack::Msg;
    use crate::wire::rpc::RequestHead;
    use crate::wire::yamux::{FrameType, HEADER_BYTES, Header, SYN};

    const LARGE: usize = 900_000;

    /// Returns a server that buffers about 2 MiB of replies per connection, and has a node of 0.9 MB.
    fn rig() -> Rig {
        let mut settings = settings();
        settings.conn.max_unsent_bytes = 100_000;
        let mut rig = Rig::with(settings, State::new(), BTreeMap::new());
        rig.call("Node.Register", &registration(1, &"n".repeat(LARGE)));
        rig
    }

    fn frame(frame_type: FrameType, flags: u16, stream: u32, payload: &[u8], length: usize) -> Vec<u8> {
        let header = Header { frame_type, flags, stream, length: u32::try_from(length).unwrap() };
        [&header.encode()[..], payload].concat()
    }

    fn ask(rig: &mut Rig, conn: ConnId, stream: u32, method: &str) {
        rig.say(conn, &call(stream, method));
    }

    fn call(stream: u32, method: &str) -> Vec<u8> {
        let head = RequestHead { seq: 1, service_method: method.to_owned() };
        let query = QueryOptions { region: "global".to_owned(), ..QueryOptions::default() };
        let body = NodeSpecificRequest { node_id: node_id(1), query, ..NodeSpecificRequest::default() };
        let call = [head.to_bytes(), body.to_bytes()].concat();
        frame(FrameType::Data, SYN, stream, &call, call.len())
    }

    /// Adds the bytes received on each stream to `received`.
    fn hear(rig: &mut Rig, conn: ConnId, received: &mut BTreeMap<u32, usize>) {
        let bytes = rig.received(conn);
        let mut rest = bytes.as_slice();
        while let Some((head, after)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let header = Header::decode(head).unwrap();
            let length = if header.frame_type == FrameType::Data { header.length as usize } else { 0 };
            *received.entry(header.stream).or_default() += length;
            rest = &after[length..];
        }
    }

    #[test]
    fn large_reply_over_the_unread_cap_is_rebuilt_later() {
        let mut rig = rig();
        let (conn, mut received) = (rig.dial(3), BTreeMap::new());
        let streams = [1, 3, 5, 7, 9, 11];
        for stream in streams {
            ask(&mut rig, conn, stream, "Node.GetNode");
        }
        hear(&mut rig, conn, &mut received);
        let begun =
            |received: &BTreeMap<u32, usize>| streams.map(|stream| received.get(&stream).is_some_and(|len| *len > 0));
        assert_eq!(begun(&received), [true, true, true, false, false, false]);
        assert_eq!(rig.server.calls.len(), 3);
        // Small ones pass.
        ask(&mut rig, conn, 13, "Status.Ping");
        hear(&mut rig, conn, &mut received);
        assert!(received[&13] > 0);
        // Each that is read makes room for one.
        for (round, stream) in streams.into_iter().enumerate() {
            rig.say(conn, &frame(FrameType::WindowUpdate, 0, stream, &[], LARGE));
            hear(&mut rig, conn, &mut received);
            assert!(received[&stream] > LARGE, "{received:?}");
            assert_eq!(begun(&received).iter().filter(|begun| **begun).count(), (round + 4).min(6));
        }
        assert_eq!(rig.server.calls.len(), 0);
    }

    #[test]
    fn burst_of_calls_stays_within_the_unread_cap() {
        let mut rig = Rig::new();
        rig.call("Node.Register", &registration(1, &"n".repeat(LARGE)));
        let conn = rig.dial(3);
        let calls: Vec<u8> = (0..120).flat_map(|nth| call(2 * nth + 1, "Node.GetNode")).collect();
        rig.say(conn, &calls);
        let (unread, _) = rig.server.conns.table.conn(conn).unwrap().unread();
        assert!((UNREAD_BYTES_MAX / 2..=UNREAD_BYTES_MAX).contains(&unread), "{unread}");
    }

    #[test]
    fn deferred_calls_finish_even_if_the_client_reads_nothing() {
        for gone in [false, true] {
            let mut rig = rig();
            let (conn, mut received) = (rig.dial(3), BTreeMap::new());
            for nth in 0..20 {
                ask(&mut rig, conn, 2 * nth + 1, "Node.GetNode");
            }
            assert_eq!(rig.server.calls.len(), 17);
            if gone {
                rig.feed(Input::Eof { conn });
            } else {
                rig.wait(Duration::from_secs(1));
                hear(&mut rig, conn, &mut received);
                assert!((0..20).all(|nth| received[&(2 * nth + 1)] == 256 * 1024), "{received:?}");
            }
            assert_eq!(rig.server.calls.len(), 0);
        }
    }

    // R6.9
    #[test]
    fn the_cap_holds_within_a_batch_of_calls_after_a_pause() {
        let mut rig = Rig::new();
        rig.call("Node.Register", &registration(1, &"n".repeat(LARGE)));
        let conn = rig.dial(3);
        let calls = |range: std::ops::Range<u32>| range.flat_map(|nth| call(2 * nth + 1, "Node.GetNode")).collect();
        let (first, rest): (Vec<u8>, Vec<u8>) = (calls(0..5), calls(5..1_000));
        rig.say(conn, &first);
        rig.wait(Duration::from_millis(2_500));
        rig.say(conn, &rest);
        let mut most = rig.server.conns.table.conn(conn).map_or(0, |conn| conn.unread().0);
        rig.wait(Duration::from_secs(5));
        let line = rig.lines.iter().find(|line| line.contains("too many unread replies")).unwrap();
        let logged = line.split_once("unread_bytes=").unwrap().1.split(' ').next().unwrap();
        most = most.max(logged.parse().unwrap());
        assert!(most <= UNREAD_BYTES_MAX + LARGE + 1_000, "{most}");
        assert!(rig.server.conns.table.conn(conn).is_none() && rig.server.calls.len() == 0);
    }
}
