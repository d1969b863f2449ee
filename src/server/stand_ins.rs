//! Nodes that a relay stands for: each that is connected to it has a session of its own at a server, so that the server
//! reaches it as if it were connected there (R4.21). When that server ends, another one gets the session.
//!
//! Knows no connections but by their ids.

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

use super::conns::Via;
use super::forwarding::Purpose;
use super::reach::Reach;

/// Before a node's session is begun anew after a failure; doubled each time.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// What a server is told of a node that is gone.
pub(super) const NO_PATH: &str = "No path to node";

/// The session of one node.
#[derive(Debug)]
struct StandIn {
    secret_id: Arc<str>,
    /// While it is open, or on its way.
    conn: Option<ConnId>,
    /// Where it leads.
    to: Arc<str>,
    /// When it is begun, unless it is under way.
    due: Option<Instant>,
    failures: u32,
}

/// All of them.
#[derive(Debug, Default)]
pub(super) struct StandIns {
    by_node: BTreeMap<Arc<str>, StandIn>,
    due: BTreeSet<(Instant, Arc<str>)>,
}

impl StandIns {
    /// When a session is to be begun.
    pub(super) fn next(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// A node has proven itself on a connection to the relay.
    fn enter(&mut self, now: Instant, node_id: &Arc<str>, secret_id: &Arc<str>) {
        if let Some(one) = self.by_node.get_mut(node_id) {
            one.secret_id = Arc::clone(secret_id);
            return;
        }
        let one = StandIn { secret_id: Arc::clone(secret_id), conn: None, to: "".into(), due: None, failures: 0 };
        self.by_node.insert(Arc::clone(node_id), one);
        self.set_due(node_id, Some(now));
    }

    /// The node is connected no longer. Gives the connection that stood for it.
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

    /// There is a connection for a node's session.
    pub(super) fn is_dialled(&mut self, node_id: &Arc<str>, conn: ConnId) {
        if let Some(one) = self.by_node.get_mut(node_id) {
            one.conn = Some(conn);
        }
    }

    /// The next node whose session is to be begun.
    fn pop_due(&mut self, now: Instant) -> Option<Arc<str>> {
        let (_, node_id) = self.due.first().filter(|(at, _)| *at <= now)?.clone();
        self.set_due(&node_id, None);
        Some(node_id)
    }

    /// Its session has ended, or could not be begun.
    fn failed(&mut self, now: Instant, node_id: &Arc<str>) {
        let Some(one) = self.by_node.get_mut(node_id) else { return };
        one.conn = None;
        let wait = RETRY_MIN.saturating_mul(1 << one.failures.min(8)).min(RETRY_MAX);
        one.failures = one.failures.saturating_add(1);
        self.set_due(node_id, Some(now + wait));
    }

    /// Sessions at one server.
    pub(super) fn at(&self, server: &str) -> usize {
        self.by_node.values().filter(|one| one.conn.is_some() && *one.to == *server).count()
    }

    /// Open sessions.
    pub(super) fn len(&self) -> usize {
        self.by_node.values().filter(|one| one.conn.is_some()).count()
    }
}

// Their connections.
impl StandIns {
    /// A connection of a node: where this is a relay, a server is to know the way to it.
    pub(super) fn stand_for(&mut self, r: &mut Reach<'_>, conn: ConnId, node_id: &Arc<str>) {
        if !r.settings.is_relay() || !r.conns.nodes.of(node_id).any(|(its, _)| its == conn) {
            return;
        }
        let proven = r.conns.caller_of(conn).and_then(|caller| caller.proven_node.clone());
        if let Some(proven) = proven.filter(|proven| proven.id == *node_id) {
            self.enter(r.now, node_id, &proven.secret_id);
        }
    }

    /// A connection of a node has ended.
    pub(super) fn node_left(&mut self, r: &mut Reach<'_>, node_id: &Arc<str>) {
        if r.settings.is_relay()
            && r.conns.nodes.of(node_id).next().is_none()
            && let Some(conn) = self.leave(node_id)
        {
            r.with(conn, |now, c| c.close(now));
        }
    }

    /// Begins sessions that are due.
    pub(super) fn on_due(&mut self, r: &mut Reach<'_>, servers: &mut Servers) {
        while let Some(node_id) = self.pop_due(r.now) {
            let Some(to) = servers.alive_drawn(r.rng).pop() else {
                self.failed(r.now, &node_id);
                continue;
            };
            if let Some(one) = self.by_node.get_mut(&node_id) {
                one.to = Arc::clone(&to);
            }
            r.dial(Via::Node(node_id, to));
        }
    }

    /// A session has ended, or could not be dialled.
    pub(super) fn on_failed(&mut self, now: Instant, node_id: &Arc<str>, conn: Option<ConnId>) {
        // One that was given up for another says nothing of that.
        if self.by_node.get(node_id).is_some_and(|one| one.conn == conn) {
            self.failed(now, node_id);
        }
    }

    /// A session is open: the server learns whose it is by the query that each node makes.
    pub(super) fn on_ready(
        &mut self,
        r: &mut Reach<'_>,
        outbound: &mut Outbound<Purpose>,
        conn: ConnId,
        node_id: &Arc<str>,
    ) {
        let region = r.settings.region.clone();
        let Some(one) = self.by_node.get_mut(node_id) else {
            r.with(conn, |now, c| c.close(now));
            return;
        };
        let secret_id = one.secret_id.to_string();
        let query = QueryOptions { region, auth_token: secret_id.clone(), ..QueryOptions::default() };
        let request = NodeSpecificRequest { node_id: node_id.to_string(), secret_id, query };
        let (body, purpose) = (request.to_bytes(), Purpose::Introduced(Arc::clone(node_id), conn));
        outbound.call_over(r.now, &mut r.conns.table, conn, purpose, ("Node.GetClientAllocs", &body));
    }

    /// The server knows the node now, or does not want to.
    pub(super) fn on_introduced(&mut self, r: &mut Reach<'_>, node_id: &Arc<str>, conn: ConnId, how: outbound::Ended) {
        match how.answer() {
            Ok(_) => {
                if let Some(one) = self.by_node.get_mut(node_id) {
                    one.failures = 0;
                }
            }
            Err(_) => drop(r.with(conn, |now, c| c.close(now))),
        }
    }

    /// Sessions at servers of this kind go elsewhere.
    pub(super) fn leave_servers(&mut self, r: &mut Reach<'_>, is_left: impl Fn(&str) -> bool) {
        let left = self.by_node.values().filter(|one| is_left(&one.to));
        for conn in left.filter_map(|one| one.conn).collect::<Vec<_>>() {
            r.with(conn, |now, c| c.close(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_one_session_and_gets_another_when_that_ends() {
        let (mut all, now) = (StandIns::default(), Instant::ZERO);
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
