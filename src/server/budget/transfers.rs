//! Finds the peers that send or read too slowly while other work waits for their memory.
//!
//! Stalled transfers end together. Of those that still move, one ends per review, because they may share a link.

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
/// Bytes between two reviews below which a connection is stalled, and from which a reader keeps the overdraft.
const STALLED_BYTES: usize = 1024;
const FAST_BYTES: usize = 8 * 1024 * 1024;
/// Reviews for which a slower reader may keep others from the overdraft. They pass before a wait expires.
const BLOCKING_REVIEWS_MAX: u8 = 4;
/// Number of clients that are remembered to have lost the overdraft.
const DISPLACED_MAX: usize = 64;

/// A granted request or a shared reply on its way.
pub(super) struct Transfer {
    part: Part,
    client: IpAddr,
    is_overdraft: bool,
    /// Bytes transferred at the last review.
    position: usize,
    /// Successive reviews without progress, of the connection and of this transfer.
    slow: (u8, u8),
    /// Successive reviews at which the connection was stalled.
    stalled: u8,
    /// Reviews at which this reply kept others from the overdraft.
    blocking: u8,
}

impl Transfer {
    fn is_overdrawn_reply(&self) -> bool {
        self.is_overdraft && self.part == Part::Replies
    }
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
        self.transfers
            .insert(at, Transfer { part, client, is_overdraft, position: 0, slow: (0, 0), stalled: 0, blocking: 0 });
    }

    /// Measures all transfers, and returns those to end. `position` is `None` for one that is over or paused.
    pub(in crate::server) fn take_slow(
        &mut self,
        position: impl Fn(ConnId, StreamId) -> Option<usize>,
    ) -> Vec<(ConnId, StreamId, Part)> {
        let count = |reviews: u8, moved: usize| if moved < PROGRESS_BYTES { reviews.saturating_add(1) } else { 0 };
        // A displaced client displaces nobody, or slow readers that retry would end each other's replies for ever.
        let replies = &self.pools[Part::Replies as usize];
        let is_contested = replies.waiting_clients().any(|client| !self.displaced.contains(client));
        let mut by_conn: BTreeMap<ConnId, usize> = BTreeMap::new();
        self.transfers.retain(|&(conn, stream), transfer| {
            let (before, position) = (transfer.position, position(conn, stream));
            let moved =
                position.map_or(PROGRESS_BYTES, |at| at.abs_diff(std::mem::replace(&mut transfer.position, at)));
            *by_conn.entry(conn).or_default() += moved;
            // Many transfers that share a slow link each need several reviews for one step of progress.
            transfer.slow.1 = count(transfer.slow.1, before % PROGRESS_BYTES + moved);
            if is_contested && transfer.is_overdrawn_reply() && moved < FAST_BYTES {
                transfer.blocking = transfer.blocking.saturating_add(1);
            }
            position.is_some()
        });
        if replies.waiting == 0 && !self.transfers.values().any(Transfer::is_overdrawn_reply) {
            self.displaced.clear();
        }
        let (mut ended, mut slow) = (Vec::new(), Vec::new());
        for (&(conn, stream), transfer) in &mut self.transfers {
            let moved = by_conn.get(&conn).copied().unwrap_or(0);
            transfer.slow.0 = count(transfer.slow.0, moved);
            transfer.stalled = if moved < STALLED_BYTES { transfer.stalled.saturating_add(1) } else { 0 };
            if !self.pools[transfer.part as usize].is_wanted(transfer.client, transfer.is_overdraft) {
                continue;
            }
            if transfer.stalled >= SLOW_REVIEWS_MAX {
                ended.push((conn, stream, transfer.part));
            } else if transfer.slow.0 >= SLOW_REVIEWS_MAX
                || transfer.slow.1 >= OVERTAKEN_REVIEWS_MAX
                || transfer.blocking >= BLOCKING_REVIEWS_MAX
            {
                slow.push((conn, stream, &*transfer));
            }
        }
        // The overdraft serves any waiter. Otherwise the transfer that has come least far loses least.
        if let Some((conn, stream, transfer)) =
            slow.into_iter().min_by_key(|(_, _, it)| (!it.is_overdraft, it.position))
        {
            ended.push((conn, stream, transfer.part));
            if transfer.is_overdrawn_reply() {
                self.displaced.truncate(DISPLACED_MAX - 1);
                self.displaced.push_front(transfer.client);
            }
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::CallId;
    use crate::server::budget::Paused;
    use crate::server::budget::pool::Waiter;

    fn client() -> IpAddr {
        [10, 0, 0, 1].into()
    }

    fn with_waiter() -> Budget {
        let mut budget = Budget::new(1 << 20);
        let waiter = Waiter { client: client(), bytes: 1 << 20, since: Instant::ZERO, work: Paused::Read(CallId(1)) };
        assert!(budget.wait(Part::Replies, waiter).is_ok());
        budget
    }

    #[test]
    fn a_steady_reader_loses_the_overdraft_but_not_to_a_displaced_client() {
        let mut budget = with_waiter();
        for expected in [Some(4), None] {
            budget.watch(Instant::ZERO, (ConnId(1), StreamId(0)), Part::Replies, client(), true);
            let end = (1..20_usize).find(|&nth| !budget.take_slow(|_, _| Some(nth * PROGRESS_BYTES)).is_empty());
            assert_eq!(end, expected);
        }
    }

    #[test]
    fn only_stalled_transfers_end_together() {
        for (bytes, expected) in [(50_000_usize, 1), (0, 5)] {
            let mut budget = with_waiter();
            for nth in 0..5 {
                budget.watch(Instant::ZERO, (ConnId(nth), StreamId(0)), Part::Replies, client(), false);
            }
            assert!(budget.take_slow(|_, _| Some(bytes)).is_empty());
            assert_eq!(budget.take_slow(|_, _| Some(2 * bytes)).len(), expected);
        }
    }
}
