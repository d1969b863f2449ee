//! The budget for the memory of requests and replies in flight, sized by the table in `api/portions.rs`.
//!
//! The budget has a pool for each [`Part`]. Requests wait for replies and replies for answers, never the other way round,
//! so no wait is circular. A peer that holds up waiting work loses its transfer (`transfers.rs`). Small calls claim
//! nothing while there are few, and raft links never do.
//!
//! The working memory of handlers is limited where they run, in `edge/workers/working_memory.rs`.

mod fill;
pub(super) mod grant;
pub(super) mod growth;
pub(super) mod history;
pub(super) mod pool;
pub(super) mod replies;
pub(super) mod state;
mod transfers;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use crate::api::portions;
use crate::base::id::{CallId, ConnId, StreamId};
use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::base::words::words;
use crate::conn::Demand;

use self::fill::FillNotice;
use self::pool::{Claim, Pool, Waiter};
use self::replies::SharedReplies;
use self::state::StateMemory;
use self::transfers::Transfer;

/// Interval at which waits expire, transfers are measured and unused replies are dropped.
const REVIEW_INTERVAL: Duration = Duration::from_secs(3);

words! {
    /// A use of memory that has its own pool.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(super) enum Part {
        /// Large requests, from their head to their reply.
        Requests = "requests",
        /// Small calls, and all that wait for a change or a lock.
        Calls = "calls",
        /// Large replies, until they are read.
        Replies = "replies",
        /// Large answers of other servers, while they arrive.
        Answers = "answers",
        /// The small messages in the buffers of connections.
        Buffers = "buffers",
        /// The data that streaming calls have yet to pass on.
        Streams = "streams",
        /// A reserve for renewals, heartbeats and health checks, which may also use the parts of other calls.
        Vital = "vital",
    }
    pub(super) fn name;
}

impl Part {
    fn share(self) -> portions::Share {
        match self {
            Part::Requests => portions::REQUESTS,
            Part::Calls => portions::CALLS,
            Part::Replies => portions::REPLIES,
            Part::Answers => portions::ANSWERS,
            Part::Buffers => portions::BUFFERS,
            Part::Streams => portions::STREAMS,
            Part::Vital => portions::VITAL,
        }
    }
}

/// Work that waits for memory.
#[derive(Clone, Copy)]
pub(super) enum Paused {
    /// A message that is being received.
    Message(ConnId, Demand),
    /// A read whose reply was dropped, and which runs again.
    Read(CallId),
}

/// The budget of a server or relay.
pub(super) struct Budget {
    pools: [Pool<Paused>; 7],
    pub(super) fill: FillNotice,
    pub(super) replies: SharedReplies,
    pub(super) state: StateMemory,
    transfers: BTreeMap<(ConnId, StreamId), Transfer>,
    /// The clients that have lost the overdraft of replies since it was last idle, the latest first.
    displaced: VecDeque<IpAddr>,
    buffers: BTreeMap<ConnId, Claim>,
    /// Time of the next review; `None` while there is no waiter, transfer or shared reply.
    review_at: Option<Instant>,
}

impl Budget {
    pub(super) fn new(memory_bytes: usize) -> Budget {
        Budget {
            pools: Part::ALL.map(|part| Pool::new(part.share().of(memory_bytes, 0))),
            fill: FillNotice::default(),
            replies: SharedReplies::default(),
            state: StateMemory::default(),
            transfers: BTreeMap::new(),
            displaced: VecDeque::new(),
            buffers: BTreeMap::new(),
            review_at: None,
        }
    }

    /// Sizes the pools from what data and connections leave. Existing claims stay.
    pub(super) fn resize(&mut self, memory_bytes: usize, taken_bytes: usize) {
        for part in Part::ALL {
            self.pool(part).limit_bytes = part.share().of(memory_bytes, taken_bytes);
        }
    }

    pub(super) fn pool(&mut self, part: Part) -> &mut Pool<Paused> {
        &mut self.pools[part as usize]
    }

    /// Queues a waiter, or returns it if too many wait.
    pub(super) fn wait(&mut self, part: Part, waiter: Waiter<Paused>) -> Result<(), Waiter<Paused>> {
        self.review_later(waiter.since);
        self.pool(part).wait(waiter)
    }

    fn review_later(&mut self, now: Instant) {
        self.review_at.get_or_insert(now + REVIEW_INTERVAL);
    }

    /// Returns the time at which to call [`Budget::begin_review`] and to serve the waiters.
    pub(super) fn next(&self) -> Option<Instant> {
        let review_at = self.review_at?;
        Some(if self.pools.iter().any(Pool::has_news) || self.can_free_replies() { Instant::ZERO } else { review_at })
    }

    fn can_free_replies(&self) -> bool {
        self.pools[Part::Replies as usize].waiting > 0 && self.replies.has_unused()
    }

    /// Frees the replies that are no longer worth keeping. Returns whether the transfers are due to be measured.
    pub(super) fn begin_review(&mut self, now: Instant) -> bool {
        let is_due = self.review_at.take_if(|at| *at <= now).is_some();
        if is_due || self.can_free_replies() {
            self.replies.drop_unused();
        }
        if !self.transfers.is_empty() || !self.replies.is_empty() || self.pools.iter().any(|pool| pool.waiting > 0) {
            self.review_later(now);
        }
        is_due
    }

    /// Records the size of a connection's buffers.
    pub(super) fn count_buffers(&mut self, conn: ConnId, client: IpAddr, bytes: usize) {
        let claim = self.pool(Part::Buffers).force(client, bytes);
        self.buffers.insert(conn, claim);
    }

    pub(super) fn forget_buffers(&mut self, conn: ConnId) {
        self.buffers.remove(&conn);
    }

    /// Returns a connection to close while the buffers exceed their pool: the largest of the client that has most.
    pub(super) fn pop_overflowing(&mut self) -> Option<ConnId> {
        let pool = self.pool(Part::Buffers);
        if pool.bytes() <= pool.limit_bytes {
            return None;
        }
        let (&conn, _) = self.buffers.iter().max_by_key(|(_, claim)| (claim.client_bytes(), claim.bytes()))?;
        self.forget_buffers(conn);
        Some(conn)
    }

    /// Returns the HTTP status and the text that refuse `bytes` to a client.
    pub(super) fn refusal(&self, part: Part, client: IpAddr, bytes: usize) -> (u16, String) {
        let pool = &self.pools[part as usize];
        // Work that exceeds a whole share has waited for the overdraft, which any client may hold.
        let is_own_fault = part != Part::Answers && bytes <= pool.limit_bytes / 2 && !pool.fits_share(client, bytes);
        let (status, who) =
            if is_own_fault { (429, "this client has used up its half of") } else { (503, "clients have used up") };
        let (mib, name) = (pool.limit_bytes >> 20, part.name());
        (
            status,
            format!("no memory to spare: {who} the {mib} MiB that limits.memory allows for {name}; try again later"),
        )
    }

    pub(super) fn count(&self, metrics: &mut Metrics) {
        for (part, pool) in Part::ALL.into_iter().zip(&self.pools) {
            metrics.set_labelled(Id::BudgetBytes, part.name(), pool.bytes() as f64);
        }
        metrics.set(Id::BudgetWaiting, self.pools.iter().map(|pool| pool.waiting).sum::<usize>() as f64);
    }
}
