//! Claims the memory of requests from the budget, resumes the work that waits for it, and refuses the rest.

use std::net::{IpAddr, SocketAddr};

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::http::reply::text_reply;
use crate::api::memory::{answer_bytes_max, state_bytes};
use crate::api::portions;
use crate::base::id::{CallId, ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::network::is_localhost;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::conn::large::UNASKED_BYTES;
use crate::conn::report::Cause;
use crate::conn::{Answer, Demand, Protocol, RpcCall};
use crate::server::Server;
use crate::server::budget::grant::MessageGrant;
use crate::server::budget::pool::{Claim, Waiter};
use crate::server::budget::{Part, Paused};
use crate::server::calls::accounting;
use crate::server::conns::{ConnOrigin, StreamUse};
use crate::server::context::Next;
use crate::server::context::context;
use crate::server::forwarding::caller_of_stream;
use crate::server::io::Listener;
use crate::wire::class::{Class, ErrorKind, with_status};

/// Copies of a message that exist at once: as it arrived, decoded or patched, and in a log entry or on its way.
const COPIES: usize = 3;
/// Estimated memory of a call without its request, in bytes.
const CALL_BYTES: usize = 512;
/// Number of calls, and size of each in bytes, up to which calls claim nothing.
const FREE_CALLS: usize = 1024;
const FREE_BYTES: usize = 2048;
/// Size of a request that is received however short memory is, in bytes.
const REQUEST_BYTES_MIN: usize = 4 * 1024 * 1024;
/// The least limit of connections, and the divisor that gives the part of it for servers and operators.
const CONNECTIONS_MIN: usize = 1024;
const RESERVE_DIVISOR: usize = 32;

/// Returns the number of connections at which clients are refused, and that at which everybody is.
fn connection_limits(memory_bytes: usize) -> (usize, usize) {
    let all = (portions::CONNECTIONS.of(memory_bytes) / portions::CONNECTION_BYTES).max(CONNECTIONS_MIN);
    (all - all / RESERVE_DIVISOR, all)
}

impl Server {
    fn connection_count(&self) -> usize {
        self.conns.table.len() + self.dns.streams.count()
    }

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

    /// Whether there is memory for a new connection. The reserve is for this host and the region's servers.
    pub(super) fn has_room_for_conn(&self, listener: Listener, peer: SocketAddr) -> bool {
        let (count, (of_clients, all)) = (self.connection_count(), connection_limits(self.settings.memory_bytes));
        let is_server = || {
            let advertised = self.ctx.servers.iter().filter_map(|it| it.rpc_addr.parse::<SocketAddr>().ok());
            // A server that advertises a host name is known by the link to it.
            let links = self.peers.machine.links.usable().into_iter();
            let linked = links.filter_map(|conn| self.conns.peer_of(conn).parse::<SocketAddr>().ok());
            listener == Listener::Rpc
                && advertised.chain(linked).any(|it| it.ip().to_canonical() == peer.ip().to_canonical())
        };
        count < of_clients || (count < all && (listener == Listener::Local || is_localhost(peer.ip()) || is_server()))
    }

    /// Closes a new connection for which there is no memory.
    pub(super) fn refuse_conn(&mut self, now: Instant, conn: ConnId, peer: SocketAddr) {
        let (limit, _) = connection_limits(self.settings.memory_bytes);
        let text = format!("no memory to spare: limits.memory allows {limit} connections");
        self.outputs.metrics.count(Id::BudgetRefused);
        self.outputs.refuse_client(now, peer, Cause::OverBudget, "", format_args!(" error={text:?}"));
        self.conns.table.refuse(conn, None);
    }

    /// Returns the status and text of a refusal for lack of memory. The answer of a
    /// call or stream attributes it to its client; any other needs [`Server::attribute_refusal`].
    pub(super) fn refuse_memory(&mut self, part: Part, client: IpAddr, bytes: usize) -> (u16, String) {
        self.outputs.metrics.count(Id::BudgetRefused);
        self.budget.refusal(part, client, bytes)
    }

    /// Counts a refusal outside a call against the peer of a connection, and logs the first.
    fn attribute_refusal(&mut self, now: Instant, conn: ConnId, text: &str) {
        if let Some(caller) = self.conns.caller_of(conn) {
            self.outputs.refuse_client(now, caller.peer, Cause::OverBudget, "", format_args!(" error={text:?}"));
        }
    }

    /// Claims the memory of a routable call with a request of `bytes`. Returns `false` if the call has been refused.
    #[inline]
    pub(super) fn charge_call(&mut self, now: Instant, id: CallId, bytes: usize) -> bool {
        (bytes <= FREE_BYTES && self.calls.len() <= FREE_CALLS) || self.claim_for_call(now, id, bytes)
    }

    fn claim_for_call(&mut self, now: Instant, id: CallId, bytes: usize) -> bool {
        let Some(active) = self.calls.active(id) else { return false };
        let (client, waits) = (active.query.caller.peer.ip(), active.may_wait());
        let is_vital = bytes <= UNASKED_BYTES && active.query.method.row().is_vital();
        let cost = CALL_BYTES + COPIES * bytes;
        // A call that may wait for minutes must not keep others from being received.
        let claim = match self.calls.set_claim(id, None) {
            _ if waits => self.budget.pool(Part::Calls).take(client, cost),
            None if is_vital => {
                let reserved = self.budget.pool(Part::Vital).take_sparingly(client, cost);
                reserved.or_else(|| self.claim_received(client, bytes))
            }
            None => self.claim_received(client, bytes),
            held => held,
        };
        if claim.is_none() {
            let (status, text) = self.refuse_memory(Part::Calls, client, cost);
            self.calls.fail(id, with_status(status, text));
            return false;
        }
        self.calls.set_claim(id, claim);
        true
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
        let (status, text) = self.refuse_memory(Part::Calls, client, cost);
        let text = with_status(status, text);
        accounting::count_stream(context!(self, now), &mut self.streams, key, Some(&text));
        self.with_streams(now, |streams, cx| streams.refuse(cx, key, &text));
        false
    }

    /// Claims the memory of a request that has arrived. A large one takes the place of the grants that it has returned.
    fn claim_received(&mut self, client: IpAddr, bytes: usize) -> Option<Claim> {
        let (cost, requests) = (CALL_BYTES + COPIES * bytes, self.budget.pool(Part::Requests));
        let claim =
            if bytes > SMALL_BODY_BYTES { requests.take_any(client, cost, true) } else { requests.take(client, cost) };
        claim.or_else(|| self.budget.pool(Part::Calls).take(client, cost))
    }

    /// Claims the memory of an RPC that has yet to be parsed, or refuses it.
    pub(super) fn claim_unparsed(
        &mut self,
        now: Instant,
        conn: ConnId,
        client: IpAddr,
        call: &RpcCall,
    ) -> Option<Claim> {
        let claim = self.claim_received(client, call.body.len());
        if claim.is_none() {
            let (status, text) = self.refuse_memory(Part::Requests, client, COPIES * call.body.len());
            self.attribute_refusal(now, conn, &text);
            let text = with_status(status, text);
            // Only the body tells whether an earlier attempt may have been applied, so the class leaves that open.
            let answer = Answer::Coded(&text, Class::NotSent, ErrorKind::OverBudget);
            self.conns.with(now, conn, |now, c| c.reply(now, call.stream, call.seq, &call.method, answer));
        }
        claim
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
            None if !is_crowded => self.await_memory(now, part, waiter),
            claim => self.end_wait(now, part, &waiter, claim),
        }
    }

    pub(super) fn await_memory(&mut self, now: Instant, part: Part, waiter: Waiter<Paused>) {
        if let Err(waiter) = self.budget.wait(part, waiter) {
            self.end_wait(now, part, &waiter, None);
        }
    }

    /// Resumes work with its claim, or refuses it if it has none.
    fn end_wait(&mut self, now: Instant, part: Part, waiter: &Waiter<Paused>, claim: Option<Claim>) {
        let is_there = match waiter.work {
            Paused::Message(conn, demand) => self.conns.table.conn(conn).is_some_and(|c| c.still_demands(demand)),
            Paused::Read(id) => self.calls.active(id).is_some(),
        };
        match (waiter.work, claim) {
            _ if !is_there => {}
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
            (Paused::Read(id), claim @ Some(_)) => {
                if let Some(active) = self.calls.active(id) {
                    active.restart_clock(now);
                    active.reply_claim = claim;
                }
                self.calls.resume(id, Next::Route);
            }
            (work, None) => {
                let (status, text) = self.refuse_memory(part, waiter.client, waiter.bytes);
                match work {
                    Paused::Read(id) => self.calls.fail(id, with_status(status, text)),
                    Paused::Message(conn, demand) => self.deny_message(now, (conn, demand), status, &text),
                }
            }
        }
    }

    fn deny_message(&mut self, now: Instant, (conn, demand): (ConnId, Demand), status: u16, text: &str) {
        if self.conns.table.conn(conn).is_some_and(|c| c.protocol() != Protocol::Http) {
            // The refusal of a server's answer counts against the client whose call fails.
            if matches!(self.conns.via(conn), Some(ConnOrigin::Accepted(_))) {
                self.attribute_refusal(now, conn, text);
            }
            self.conns.with(now, conn, |now, c| c.deny(now, demand, &with_status(status, text)));
        } else if let Some(StreamUse::Call(id)) = self.conns.busy(conn, StreamId(0)) {
            self.calls.fail(id, with_status(status, text));
        } else {
            self.attribute_refusal(now, conn, text);
            let is_consul = self.conns.via(conn) == Some(ConnOrigin::Accepted(Listener::Consul));
            self.stream_context(now).1.send_dated(conn, &text_reply(if is_consul { 500 } else { status }, text));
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
                self.note_cut_off(now, conn, part);
                self.conns.with(now, conn, |now, c| c.reset(now, stream));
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
                self.note_cut_off(now, largest, Part::Buffers);
                self.conns.with(now, largest, |now, c| c.close(now));
            }
            for demand in paused {
                let (status, text) = self.refuse_memory(Part::Buffers, client, 0);
                self.deny_message(now, (largest, demand), status, &text);
            }
        }
    }

    pub(super) fn note_cut_off(&mut self, now: Instant, conn: ConnId, part: Part) {
        if let Some(caller) = self.conns.caller_of(conn) {
            let (_, text) = self.refuse_memory(part, caller.peer.ip(), 0);
            self.attribute_refusal(now, conn, &text);
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ten_thousand_agents_with_two_connections_fit_into_a_gibibyte() {
        assert!(super::connection_limits(1 << 30).0 > 21_000);
    }
}
