//! Finds the peers that send or read too slowly while other work waits for their memory.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::base::id::{ConnId, StreamId};
use crate::base::time::Instant;

use super::{Budget, Part};

/// Bytes that count as progress between two reviews.
const PROGRESS_BYTES: usize = 256 * 1024;
/// Reviews without progress after which a transfer may be ended.
const SLOW_REVIEWS_MAX: u8 = 2;
/// The same while other transfers of its connection make progress. A forwarder takes its answers one after the other.
const OVERTAKEN_REVIEWS_MAX: u8 = 10;

/// A granted request or a shared reply on its way.
pub(super) struct Transfer {
    part: Part,
    client: IpAddr,
    is_overdraft: bool,
    /// Bytes transferred at the last review.
    position: usize,
    /// Successive reviews without progress, of the connection and of this transfer.
    slow: (u8, u8),
}

impl Budget {
    /// Begins to measure a transfer that holds a claim of `client`.
    pub(in crate::server) fn watch(
        &mut self,
        now: Instant,
        at: (ConnId, StreamId),
        part: Part,
        client: IpAddr,
        is_overdraft: bool,
    ) {
        self.review_later(now);
        self.transfers.insert(at, Transfer { part, client, is_overdraft, position: 0, slow: (0, 0) });
    }

    /// Measures all transfers, and returns those to end. `position` is `None` for one that is over or paused.
    pub(in crate::server) fn take_slow(
        &mut self,
        position: impl Fn(ConnId, StreamId) -> Option<usize>,
    ) -> Vec<(ConnId, StreamId, Part)> {
        let count = |reviews: u8, moved: usize| if moved < PROGRESS_BYTES { reviews.saturating_add(1) } else { 0 };
        let mut by_conn: BTreeMap<ConnId, usize> = BTreeMap::new();
        self.transfers.retain(|&(conn, stream), transfer| {
            let (before, position) = (transfer.position, position(conn, stream));
            let moved =
                position.map_or(PROGRESS_BYTES, |at| at.abs_diff(std::mem::replace(&mut transfer.position, at)));
            *by_conn.entry(conn).or_default() += moved;
            // Many transfers that share a slow link each need several reviews for one step of progress.
            transfer.slow.1 = count(transfer.slow.1, before % PROGRESS_BYTES + moved);
            position.is_some()
        });
        let mut slow = Vec::new();
        for (&(conn, stream), transfer) in &mut self.transfers {
            transfer.slow.0 = count(transfer.slow.0, by_conn.get(&conn).copied().unwrap_or(0));
            if (transfer.slow.0 >= SLOW_REVIEWS_MAX || transfer.slow.1 >= OVERTAKEN_REVIEWS_MAX)
                && self.pools[transfer.part as usize].is_wanted(transfer.client, transfer.is_overdraft)
            {
                slow.push((conn, stream, transfer.part));
            }
        }
        slow
    }
}
