//! Finds out whether the servers that have this process's calls and streams still answer.
//!
//! **Invariant:** a process that waits for no server has no timer here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::time::Instant;
use crate::forward::outbound::{OutboundRequest, OutboundResult};
use crate::forward::reachability::{LATE, ProbeResult};
use crate::forward::servers::site_server;
use crate::server::conns::ConnOrigin;
use crate::server::context::ServerContext;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::{Forwarding, Purpose};

/// Time without a byte after which a server is probed, if it has only streams and calls that ask to wait.
const QUIET: Duration = Duration::from_secs(2);

impl Forwarding {
    /// Notes that a call or a stream has been forwarded or waits for a connection, so that its answer may become late.
    pub(in crate::server) fn expect_answer(&mut self, now: Instant) {
        self.check_by(now + LATE);
    }

    /// Asks for a check of the waiting calls at this time, or sooner.
    pub(super) fn check_by(&mut self, at: Instant) {
        self.check_at = Some(self.check_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Checks the calls and streams that wait for other servers if that is due, and sends the probes that are due.
    pub(in crate::server) fn check_servers(&mut self, cx: &mut ServerContext<'_>) {
        if self.check_at.take_if(|at| *at <= cx.now).is_some() {
            self.suspect_late_servers(cx);
            self.outbound.compare_connections(cx.now, &mut cx.conns.table);
            self.enforce_deadlines(cx);
        }
        while let Some((to, deadline)) = self.servers.reachability.begin_probe(cx.now) {
            let method = if self.fronts_nomad() { methods::StatusLeader::NAME } else { methods::StatusPing::NAME };
            let region = cx.settings.region.clone();
            let query = QueryOptions { region, allow_stale: true, ..QueryOptions::default() };
            let request = OutboundRequest::call(method, GenericRequest { query }.to_shared());
            self.call(cx, &to, Purpose::Liveness, request, Some(deadline));
        }
    }

    /// Asks for probes of the servers whose answers are late. A call that may wait needs one sign of life, and another
    /// whenever its server has been quiet. Any other call needs them until it is answered.
    fn suspect_late_servers(&mut self, cx: &mut ServerContext<'_>) {
        let (now, mut pause) = (cx.now, QUIET / 2);
        // Each server, with the time after which it must have answered a probe.
        let mut awaited: BTreeMap<&Arc<str>, Option<Instant>> = BTreeMap::new();
        for (purpose, to, since, waits) in self.outbound.purposes() {
            let (since, may_wait) = match purpose {
                Purpose::Call(_) if site_server(to).is_none() => (since, waits),
                Purpose::Stream(_) => (Instant::ZERO, false),
                _ => continue,
            };
            let (is_late, sign_after) = (since + LATE <= now, awaited.entry(to).or_default());
            *sign_after = (*sign_after).max(is_late.then_some(if may_wait { since } else { now }));
            if !is_late || !may_wait {
                // Not at each call's own time, since a check reads all calls.
                pause = LATE / 2;
            }
        }
        for (.., info) in cx.conns.table.iter() {
            if let ConnOrigin::Pool(to) = &info.via
                && info.is_busy()
            {
                awaited.entry(to).or_default();
            }
        }
        let is_waiting = !awaited.is_empty();
        for (to, sign_after) in awaited {
            let received_at = cx.conns.received_at(to);
            self.servers.reachability.note_awaited(now, to, received_at);
            if let Some(since) = (now.since(received_at) >= QUIET).then_some(now).or(sign_after) {
                self.servers.reachability.suspect(now, to, since);
            }
        }
        if is_waiting {
            self.check_by(now + pause);
        }
    }

    /// Handles the reply to a probe, or its failure. Returns whether the server has just fallen silent.
    pub(in crate::server) fn on_probed(
        &mut self,
        cx: &mut ServerContext<'_>,
        to: &Arc<str>,
        how: OutboundResult,
    ) -> bool {
        let polls = self.fronts_nomad();
        let leader = match &how {
            OutboundResult::Answered(Ok(body)) if polls => String::from_bytes(body).ok(),
            _ => None,
        };
        let result = match how {
            OutboundResult::Answered(_) => ProbeResult::Answered(leader.as_deref()),
            OutboundResult::TimedOut => ProbeResult::TimedOut,
            _ => ProbeResult::Failed,
        };
        if result == ProbeResult::TimedOut && self.servers.reachability.is_silent(to) {
            // After a second probe in vain, the fault may be the connection's.
            self.outbound.redial(cx.now, to);
        }
        let is_silent = self.servers.reachability.on_result(cx.now, to, result, polls);
        match is_silent {
            Some(true) => {
                let error = how.answer().err().map(|refusal| refusal.text).unwrap_or_default();
                cx.outputs.log(Level::Warn, format!("server does not answer: server={to} error={error:?}"));
                self.check_by(cx.now);
            }
            Some(false) => cx.outputs.log(Level::Info, format!("server answers again: server={to}")),
            None => {}
        }
        is_silent == Some(true)
    }
}
