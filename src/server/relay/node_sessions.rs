//! A relay's yamux sessions on behalf of its nodes (R4.21).
//!
//! Each node connected to the relay gets its own session at a server, which can then reach the node as if it were
//! connected directly. If that server goes away, the session is reopened at another. Connections are known only by ID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::forward::outbound::{self, Outbound};
use crate::forward::servers::Servers;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::msgpack::Msg;

use crate::server::conns::ConnOrigin;
use crate::server::context::ServerContext;
use crate::server::forwarding::Purpose;

/// Bounds of the exponential backoff before a node's session is reopened after a failure.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Error returned to a server that calls a node that is gone.
pub(in crate::server) const NO_PATH: &str = "No path to node";

/// The session of one node.
#[derive(Debug)]
struct NodeSession {
    secret_id: Arc<str>,
    /// The session's connection, from when it is dialled until it ends.
    conn: Option<ConnId>,
    /// Address of the session's server.
    to: Arc<str>,
    /// Time at which to dial; `None` while the session is being dialled or is open.
    due: Option<Instant>,
    failures: u32,
}

/// The sessions of all nodes behind this relay.
#[derive(Debug, Default)]
pub(in crate::server) struct NodeSessions {
    by_node: BTreeMap<Arc<str>, NodeSession>,
    due: BTreeSet<(Instant, Arc<str>)>,
}

impl NodeSessions {
    /// Returns the time at which the next session is due to be dialled.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Adds a node that has authenticated to the relay and schedules its session, or updates a known node's secret.
    fn enter(&mut self, now: Instant, node_id: &Arc<str>, secret_id: &Arc<str>) {
        if let Some(one) = self.by_node.get_mut(node_id) {
            one.secret_id = Arc::clone(secret_id);
            return;
        }
        let one = NodeSession { secret_id: Arc::clone(secret_id), conn: None, to: "".into(), due: None, failures: 0 };
        self.by_node.insert(Arc::clone(node_id), one);
        self.set_due(node_id, Some(now));
    }

    /// Removes a node that has disconnected, and returns its session's connection.
    fn leave(&mut self, node_id: &str) -> Option<ConnId> {
        self.set_due(&Arc::from(node_id), None);
        self.by_node.remove(node_id)?.conn
    }

    fn set_due(&mut self, node_id: &Arc<str>, at: Option<Instant>) {
        let Some(one) = self.by_node.get_mut(node_id) else { return };
        if let Some(old) = std::mem::replace(&mut one.due, at) {
            self.due.remove(&(old, Arc::clone(node_id)));
        }
        self.due.extend(at.map(|at| (at, Arc::clone(node_id))));
    }

    /// Records the connection that was dialled for a node's session.
    pub(in crate::server) fn on_dialled(&mut self, node_id: &Arc<str>, conn: ConnId) {
        if let Some(one) = self.by_node.get_mut(node_id) {
            one.conn = Some(conn);
        }
    }

    /// Pops the next node whose session is due to be dialled.
    fn pop_due(&mut self, now: Instant) -> Option<Arc<str>> {
        let (_, node_id) = self.due.first().filter(|(at, _)| *at <= now)?.clone();
        self.set_due(&node_id, None);
        Some(node_id)
    }

    /// Schedules a retry, with backoff, for a session that has ended or could not be opened.
    fn failed(&mut self, now: Instant, node_id: &Arc<str>) {
        let Some(one) = self.by_node.get_mut(node_id) else { return };
        one.conn = None;
        let wait = RETRY_MIN.saturating_mul(1 << one.failures.min(8)).min(RETRY_MAX);
        one.failures = one.failures.saturating_add(1);
        self.set_due(node_id, Some(now + wait));
    }

    /// Returns the number of sessions at a server.
    pub(in crate::server) fn at(&self, server: &str) -> usize {
        self.by_node.values().filter(|one| one.conn.is_some() && *one.to == *server).count()
    }

    /// Returns the number of open sessions.
    pub(in crate::server) fn len(&self) -> usize {
        self.by_node.values().filter(|one| one.conn.is_some()).count()
    }
}

// Driving the sessions' connections.
impl NodeSessions {
    /// Ensures, on a relay, that a node that has proven itself on `conn` has a session at a server.
    pub(in crate::server) fn ensure_session(&mut self, cx: &mut ServerContext<'_>, conn: ConnId, node_id: &Arc<str>) {
        if !cx.settings.is_relay() || !cx.conns.nodes.of(node_id).any(|(its, _)| its == conn) {
            return;
        }
        let proven = cx.conns.caller_of(conn).and_then(|caller| caller.proven_node.clone());
        if let Some(proven) = proven.filter(|proven| proven.id == *node_id) {
            self.enter(cx.now, node_id, &proven.secret_id);
        }
    }

    /// Closes a node's session once its last connection to the relay has ended.
    pub(in crate::server) fn node_left(&mut self, cx: &mut ServerContext<'_>, node_id: &Arc<str>) {
        if cx.settings.is_relay()
            && cx.conns.nodes.of(node_id).next().is_none()
            && let Some(conn) = self.leave(node_id)
        {
            cx.with_conn(conn, |now, c| c.close(now));
        }
    }

    /// Dials the sessions that are due.
    pub(in crate::server) fn on_due(&mut self, cx: &mut ServerContext<'_>, servers: &mut Servers) {
        while let Some(node_id) = self.pop_due(cx.now) {
            let Some(to) = servers.alive_drawn(cx.rng).pop() else {
                self.failed(cx.now, &node_id);
                continue;
            };
            if let Some(one) = self.by_node.get_mut(&node_id) {
                one.to = Arc::clone(&to);
            }
            cx.dial(ConnOrigin::Node(node_id, to));
        }
    }

    /// Schedules a retry after a session's connection has ended or could not be dialled.
    pub(in crate::server) fn on_failed(&mut self, now: Instant, node_id: &Arc<str>, conn: Option<ConnId>) {
        // Ignore a connection that has already been replaced.
        if self.by_node.get(node_id).is_some_and(|one| one.conn == conn) {
            self.failed(now, node_id);
        }
    }

    /// Identifies the node on a newly opened session, by making the query that every node makes.
    pub(in crate::server) fn on_ready(
        &mut self,
        cx: &mut ServerContext<'_>,
        outbound: &mut Outbound<Purpose>,
        conn: ConnId,
        node_id: &Arc<str>,
    ) {
        let region = cx.settings.region.clone();
        let Some(one) = self.by_node.get_mut(node_id) else {
            cx.with_conn(conn, |now, c| c.close(now));
            return;
        };
        let secret_id = one.secret_id.to_string();
        let query = QueryOptions { region, auth_token: secret_id.clone(), ..QueryOptions::default() };
        let request = NodeSpecificRequest { node_id: node_id.to_string(), secret_id, query };
        let (body, purpose) = (request.to_bytes(), Purpose::NodeSession(Arc::clone(node_id), conn));
        outbound.call_over(cx.now, &mut cx.conns.table, conn, purpose, ("Node.GetClientAllocs", &body));
    }

    /// Handles the reply to that identifying query: resets the backoff, or closes the session if the query failed.
    pub(in crate::server) fn on_introduced(
        &mut self,
        cx: &mut ServerContext<'_>,
        node_id: &Arc<str>,
        conn: ConnId,
        how: outbound::OutboundResult,
    ) {
        match how.answer() {
            Ok(_) => {
                if let Some(one) = self.by_node.get_mut(node_id) {
                    one.failures = 0;
                }
            }
            Err(_) => drop(cx.with_conn(conn, |now, c| c.close(now))),
        }
    }

    /// Closes the sessions at servers that match `is_left`, so that they are reopened elsewhere.
    pub(in crate::server) fn leave_servers(&mut self, cx: &mut ServerContext<'_>, is_left: impl Fn(&str) -> bool) {
        let left = self.by_node.values().filter(|one| is_left(&one.to));
        for conn in left.filter_map(|one| one.conn).collect::<Vec<_>>() {
            cx.with_conn(conn, |now, c| c.close(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_one_session_and_gets_another_when_that_ends() {
        let (mut all, now) = (NodeSessions::default(), Instant::ZERO);
        let (node, secret): (Arc<str>, Arc<str>) = ("n".into(), "s".into());
        all.enter(now, &node, &secret);
        all.enter(now, &node, &secret);
        assert_eq!((all.next(), all.pop_due(now), all.pop_due(now)), (Some(now), Some(Arc::clone(&node)), None));
        all.failed(now, &node);
        all.failed(now, &node);
        assert_eq!(all.next(), Some(now + 2 * RETRY_MIN));
        assert_eq!(all.leave("n"), None);
        assert_eq!((all.next(), all.len()), (None, 0));
    }
}
