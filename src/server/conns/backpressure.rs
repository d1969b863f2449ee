//! Measures the buffers of connections for the memory budget, and enforces each client's limit of unread bytes.

use std::net::IpAddr;

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::large::PIECE_BYTES;
use crate::conn::report::Cause;
use crate::server::outputs::Outputs;

use super::unread::{COUNTED_BYTES_MIN, UNREAD_BYTES_MAX, UnreadVerdict};
use super::{ConnOrigin, Connections};

/// Most bytes that a connection may buffer without being counted: a piece of a shared reply, also inside TLS.
const FREE_BYTES: usize = PIECE_BYTES + 1024;

impl Connections {
    /// Checks a connection once its events have been handled. Returns its client and the bytes to count for its buffers,
    /// unless those were and are 0.
    pub(in crate::server) fn on_settled(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        id: ConnId,
    ) -> Option<(IpAddr, usize)> {
        let free_bytes = (self.uncounted_bytes / self.table.len().max(1)).min(FREE_BYTES);
        let (conn, info) = self.table.get(id)?;
        let bytes = conn.buffered_bytes().saturating_sub(free_bytes);
        if bytes == 0 && info.stream_bytes == 0 && !info.has_unread && !info.has_buffers {
            return None;
        }
        info.has_buffers = bytes > 0;
        let counted = matches!(info.via, ConnOrigin::Accepted(_)).then_some((info.peer.ip(), bytes));
        self.count_unread(now, outputs, id);
        counted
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
