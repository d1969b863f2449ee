//! Grants memory to connections, streams and paused messages, and refuses those for which there is none.

use std::net::IpAddr;

use crate::api::http::reply::text_reply;
use crate::api::memory::{answer_bytes_max, state_bytes};
use crate::api::portions;
use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::conn::{Demand, Protocol};
use crate::server::Server;
use crate::server::budget::grant::MessageGrant;
use crate::server::budget::pool::{Claim, Waiter};
use crate::server::budget::{Part, Paused};
use crate::server::calls::accounting;
use crate::server::calls::request_memory::{CALL_BYTES, COPIES};
use crate::server::conns::{ConnOrigin, StreamUse};
use crate::server::context::{Next, context};
use crate::server::forwarding::caller_of_stream;
use crate::wire::class::{ErrorKind, with_status};

/// Size of a request that is received however short memory is, in bytes.
const REQUEST_BYTES_MIN: usize = 4 * 1024 * 1024;

impl Server {
    /// Divides the memory that data and connections leave.
    pub(super) fn resize_budget(&mut self) {
        let state = self.current_state.load_full();
        // The size of a state that arrives is not known yet.
        let is_replaced =
            self.restores.is_under_way() || state.restore_under_way().is_some() || self.peers.transfers.is_receiving();
        let arriving = if is_replaced { 2 * portions::DATA.of(self.settings.memory_bytes) } else { 0 };
        let data_bytes = state_bytes(&state).saturating_mul(1 + self.streams.large_saves()).max(arriving);
        let taken_bytes = data_bytes.saturating_add(self.connection_count() * portions::CONNECTION_BYTES);
        self.ctx.taken_bytes = taken_bytes;
        self.conns.uncounted_bytes = portions::FIRST_BYTES.of(self.settings.memory_bytes, taken_bytes);
        self.budget.resize(self.settings.memory_bytes, taken_bytes);
    }

    /// Claims the memory of a streaming call, unless it has. Returns `false` if the call has been refused.
    pub(super) fn charge_stream(&mut self, now: Instant, key: Key) -> bool {
        let Some((conn, _, _, body)) = self.streams.starting(key) else { return true };
        let Some(caller) = caller_of_stream(context!(self, now), conn, &body) else { return true };
        let (client, cost) = (caller.peer.ip(), CALL_BYTES + COPIES * body.len());
        let Some(claim) = self.streams.unclaimed(key) else { return true };
        *claim = self.budget.pool(Part::Calls).take(client, cost);
        if claim.is_some() {
            return true;
        }
        let (status, text) = self.budget.refuse_memory(context!(self, now), Part::Calls, client, cost);
        let text = with_status(status, text);
        accounting::count_stream(context!(self, now), &mut self.streams, key, Some((ErrorKind::OverBudget, &text)));
        self.with_streams(now, |streams, cx| streams.refuse(cx, key, &text));
        false
    }

    /// Asks for the memory of an HTTP body that has not been read.
    pub(super) fn demand_body(&mut self, now: Instant, conn: ConnId) {
        if let Some((demand, _)) = self.conns.table.conn(conn).and_then(|c| c.pending_body(now)) {
            self.on_demand(now, conn, demand);
        }
    }

    /// Returns the size of the largest message that may arrive as the overdraft of this part.
    fn overdraft_bytes(&self, part: Part) -> usize {
        let (memory_bytes, taken_bytes) = (self.settings.memory_bytes, self.ctx.taken_bytes);
        match part {
            Part::Answers => answer_bytes_max(memory_bytes, taken_bytes),
            _ => (portions::LARGEST_REQUEST.of(memory_bytes, taken_bytes) / COPIES).max(REQUEST_BYTES_MIN),
        }
    }

    /// Grants memory to a paused message, or makes it wait.
    pub(super) fn on_demand(&mut self, now: Instant, conn: ConnId, demand: Demand) {
        let Some(client) = self.conns.caller_of(conn).map(|caller| caller.peer.ip()) else { return };
        let (part, bytes) = match self.conns.via(conn) {
            Some(ConnOrigin::Pool(_)) => (Part::Answers, demand.bytes),
            _ => (Part::Requests, CALL_BYTES + COPIES * demand.bytes),
        };
        let waiter = Waiter { client, bytes, since: now, work: Paused::Message(conn, demand) };
        let most = self.overdraft_bytes(part);
        if self.conns.table.conn(conn).and_then(|c| c.pending_body(now)?.1) > Some(most) {
            self.outputs.metrics.count(Id::BudgetRefused);
            let text = format!("no memory to spare: limits.memory now leaves {} MiB for one request", most >> 20);
            return self.deny_message(now, (conn, demand), 503, &text);
        }
        // Paused requests must leave room in their session for a renewal that arrives in two pieces.
        let is_crowded = part == Part::Requests && self.conns.table.conn(conn).is_some_and(|c| c.is_crowded());
        match self.budget.pool(part).take_any(client, bytes, false) {
            None if !is_crowded => {
                if let Err(waiter) = self.budget.wait(part, waiter) {
                    self.end_wait(now, part, &waiter, None);
                }
            }
            claim => self.end_wait(now, part, &waiter, claim),
        }
    }

    /// Resumes work with its claim, or refuses it if it has none.
    fn end_wait(&mut self, now: Instant, part: Part, waiter: &Waiter<Paused>, claim: Option<Claim>) {
        match (waiter.work, claim) {
            (Paused::Read(id), claim) => self.budget.end_read_wait(context!(self, now), id, waiter, claim),
            (Paused::Message(conn, demand), _)
                if !self.conns.table.conn(conn).is_some_and(|c| c.still_demands(demand)) => {}
            (Paused::Message(conn, demand), Some(claim)) => {
                // The deadline of its call limits the time that another server's answer takes.
                if part != Part::Answers {
                    self.budget.watch(now, (conn, demand.stream), part, waiter.client, claim.is_overdraft);
                }
                let bytes = if claim.is_overdraft { self.overdraft_bytes(part) } else { demand.bytes };
                let client = (part != Part::Answers).then_some(waiter.client);
                let grant = MessageGrant::new(now, claim, client, &mut self.outputs.usage);
                self.conns.with(now, conn, |now, c| c.grant(now, demand, bytes, Box::new(grant)));
            }
            (Paused::Message(conn, demand), None) => {
                let (status, text) = self.budget.refuse_memory(context!(self, now), part, waiter.client, waiter.bytes);
                self.deny_message(now, (conn, demand), status, &text)
            }
        }
    }

    fn deny_message(&mut self, now: Instant, (conn, demand): (ConnId, Demand), status: u16, text: &str) {
        if self.conns.table.conn(conn).is_some_and(|c| c.protocol() != Protocol::Http) {
            // The refusal of a server's answer counts against the client whose call fails.
            if matches!(self.conns.via(conn), Some(ConnOrigin::Accepted(_))) {
                self.budget.attribute_refusal(context!(self, now), conn, text);
            }
            self.conns.with(now, conn, |now, c| c.deny(now, demand, &with_status(status, text)));
        } else if let Some(StreamUse::Call(id)) = self.conns.busy(conn, StreamId(0)) {
            self.calls.resume(id, Next::refuse(ErrorKind::OverBudget, with_status(status, text)));
        } else {
            self.budget.attribute_refusal(context!(self, now), conn, text);
            let reply = text_reply(self.conns.status_at(conn, status), text);
            self.stream_context(now).1.send_dated(conn, &reply);
        }
    }

    /// Closes a connection whose memory others need.
    fn cut_off(&mut self, now: Instant, conn: ConnId, part: Part) {
        if let Some((status, text)) = self.budget.note_cut_off(context!(self, now), conn, part) {
            self.conns.refuse(now, conn, status, &text);
        }
    }

    /// Ends the transfers that hold up other work, and serves the waiters.
    pub(super) fn on_budget_due(&mut self, now: Instant) {
        if self.budget.next().is_none_or(|at| at > now) {
            return;
        }
        if self.budget.begin_review(now) {
            for (conn, stream, part) in
                self.budget.take_slow(|conn, stream| self.conns.table.conn(conn)?.transferred(stream))
            {
                // Stream 0 is a whole connection.
                if stream == StreamId(0) {
                    self.cut_off(now, conn, part);
                } else {
                    self.budget.note_cut_off(context!(self, now), conn, part);
                    self.conns.with(now, conn, |now, c| c.reset(now, stream));
                }
                // The message may have been a node's answer.
                self.forwarding.outbound.on_lost(now, conn, stream, true);
            }
        }
        for part in Part::ALL {
            while let Some((waiter, claim)) = self.budget.pool(part).pop(now) {
                self.end_wait(now, part, &waiter, claim);
            }
        }
    }

    /// Records the size of a connection's buffers, and frees buffers while all together are too large.
    ///
    /// A session first loses only its paused requests, because a forwarder's also carries the calls of other clients. It
    /// is counted again once it has settled.
    pub(super) fn count_buffers(&mut self, now: Instant, conn: ConnId, client: IpAddr, bytes: usize) {
        if bytes == 0 {
            return self.budget.forget_buffers(conn);
        }
        self.budget.count_buffers(conn, client, bytes);
        while let Some(largest) = self.budget.pop_overflowing() {
            let Some(client) = self.conns.caller_of(largest).map(|caller| caller.peer.ip()) else { continue };
            let paused = self.conns.table.conn(largest).map(|c| c.paused_requests()).unwrap_or_default();
            if paused.is_empty() {
                self.cut_off(now, largest, Part::Buffers);
            }
            for demand in paused {
                let (status, text) = self.budget.refuse_memory(context!(self, now), Part::Buffers, client, 0);
                self.deny_message(now, (largest, demand), status, &text);
            }
        }
    }
}
