//! A relay's yamux sessions on behalf of its nodes (R4.21).
//!
//! Each node connected to the relay gets its own session at a server, which can then reach the node as if it were
//! connected directly. If that server goes away, the session is reopened at another. `session` makes the decisions for
//! one node. This module keeps the table of sessions and carries those decisions out.

mod session;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::ProvenNode;
use crate::base::health::Condition;
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::forward::outbound::OutboundResult;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use self::session::{Action, NodeSession, Step};
use crate::server::conns::ConnOrigin;
use crate::server::context::ServerContext;
use crate::server::forwarding::node_proof::is_better;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::moves::MoveResult;

/// Interval at which replaced connections are checked for calls in progress.
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// Error returned to a server that calls a node that is gone.
pub(in crate::server) const NO_PATH: &str = "No path to node";

/// The sessions of all nodes behind this relay.
#[derive(Debug, Default)]
pub(in crate::server) struct NodeSessions {
    by_node: BTreeMap<Arc<str>, NodeSession>,
    due: BTreeSet<(Instant, Arc<str>)>,
    /// Replaced connections that still carry calls. They get no GoAway, because a server prefers its own connection to
    /// a node over a newer one elsewhere, and would fail further calls.
    retired: BTreeSet<ConnId>,
    sweep_at: Option<Instant>,
    /// The connections on which a node is to be introduced.
    introductions: Vec<(Arc<str>, ConnId)>,
    /// The ID of the relay's own node, while that has a session. The agent opens and closes it, not a connection.
    own: Option<Arc<str>>,
}

impl NodeSessions {
    /// Returns the time at which to call [`NodeSessions::on_due`].
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        let at_once = (!self.introductions.is_empty()).then_some(Instant::ZERO);
        [self.due.first().map(|(at, _)| *at), self.sweep_at, at_once].into_iter().flatten().min()
    }

    /// Returns the number of open sessions at a server.
    pub(in crate::server) fn at(&self, server: &str) -> usize {
        self.by_node.values().filter(|one| one.server().is_some_and(|to| **to == *server)).count()
    }

    /// Returns the number of open sessions.
    pub(in crate::server) fn len(&self) -> usize {
        self.by_node.values().filter(|one| one.server().is_some()).count()
    }

    /// Returns the condition of a relay with nodes that no server can reach.
    pub(in crate::server) fn condition(&self) -> Option<Condition> {
        let cause = "the servers cannot call some nodes behind this relay";
        let remedy = "see the log for the reason why their sessions cannot be opened";
        let is_failing = self.by_node.values().any(NodeSession::is_failing);
        is_failing.then(|| Condition::degraded("nodes_unreachable", cause, remedy))
    }

    /// Passes an event to a node's session, and performs the resulting actions.
    fn step(
        &mut self,
        cx: &mut ServerContext<'_>,
        node_id: &Arc<str>,
        event: impl FnOnce(&mut NodeSession, &mut Step<'_>),
    ) {
        let Some(one) = self.by_node.get_mut(node_id) else { return };
        let transfer_timeout = cx.settings.transfer_timeout();
        let mut step = Step { now: cx.now, rng: cx.rng, transfer_timeout, actions: Vec::new() };
        if let Some(at) = one.due() {
            self.due.remove(&(at, Arc::clone(node_id)));
        }
        event(one, &mut step);
        self.due.extend(one.due().map(|at| (at, Arc::clone(node_id))));
        for action in step.actions {
            self.perform(cx, node_id, action);
        }
    }

    fn perform(&mut self, cx: &mut ServerContext<'_>, node_id: &Arc<str>, action: Action) {
        match action {
            Action::Dial(to) => cx.dial(ConnOrigin::Node(Arc::clone(node_id), to)),
            Action::Introduce(conn) => self.introductions.push((Arc::clone(node_id), conn)),
            Action::Close(conn) => drop(cx.with_conn(conn, |now, c| c.close(now))),
            Action::Retire(conn) => self.retire(cx, conn),
            Action::Failed { moving: Some(moving), to, error } => {
                let result = MoveResult::Retried { to: &to, error: &error };
                moving.report(cx.outputs, cx.now, format_args!("node_id={node_id}"), result);
            }
            Action::Failed { moving: None, to, error } => {
                let text = format!("a node's session cannot be opened: node_id={node_id} server={to} error={error:?}");
                cx.outputs.log_limited(cx.now, Cause::Dialled, Level::Warn, text);
            }
            Action::Arrived { moving, to } => {
                let bytes = self.by_node.get(node_id).map_or(0, |one| introduction(cx, &one.node, false).len());
                let result = MoveResult::Arrived { to: &to, bytes };
                moving.report(cx.outputs, cx.now, format_args!("node_id={node_id}"), result);
            }
        }
    }

    /// Closes a replaced connection, or keeps it for the next sweep if it carries calls.
    fn retire(&mut self, cx: &mut ServerContext<'_>, conn: ConnId) {
        if cx.conns.is_busy(conn) {
            self.retired.insert(conn);
            self.sweep_at.get_or_insert(cx.now + SWEEP_EVERY);
        } else {
            cx.with_conn(conn, |now, c| c.drain(now));
        }
    }

    /// Ensures that a node that has proven itself on `conn` has a session at a server. `has_registered` is
    /// true if the proof was a registration.
    pub(in crate::server) fn ensure_session(
        &mut self,
        cx: &mut ServerContext<'_>,
        conn: ConnId,
        node_id: &Arc<str>,
        has_registered: bool,
    ) {
        if self.is_own(node_id) || !cx.conns.nodes.of(node_id).any(|(its, _)| its == conn) {
            return;
        }
        let Some(node) = proven_on(cx, conn).filter(|proven| proven.id == *node_id) else { return };
        let known = self.by_node.get(node_id).filter(|_| !has_registered);
        // A server that lacks the node accepts any secret, so its reply cannot contest a recent registration.
        let is_contested = known.is_some_and(|one| one.node != node && cx.now < one.registration_counts_until);
        if is_contested && cx.conns.nodes.of(node_id).nth(1).is_some() {
            cx.conns.unbind_node(conn, node_id);
            return;
        }
        if !known.is_some_and(|one| is_better(&one.node, &node)) {
            unbind_others(cx, &node);
        }
        if !self.by_node.contains_key(node_id) {
            self.by_node.insert(Arc::clone(node_id), NodeSession::new(cx.now, node.clone()));
        }
        self.step(cx, node_id, |one, step| {
            if has_registered {
                one.node = node;
                one.on_registered(step);
            } else {
                one.on_proven(step, node);
            }
        });
    }

    /// Closes a node's session once its last connection to the relay has ended.
    pub(in crate::server) fn node_left(&mut self, cx: &mut ServerContext<'_>, node_id: &Arc<str>) {
        if cx.conns.nodes.of(node_id).next().is_none() && !self.is_own(node_id) {
            self.close(cx, node_id);
        }
    }

    /// Returns whether a session with this node ID is that of the relay's own node.
    pub(in crate::server) fn is_own(&self, node_id: &str) -> bool {
        self.own.as_deref() == Some(node_id)
    }

    /// Ensures that the relay's own node, which has just registered, has a session at a server.
    pub(in crate::server) fn open_own(&mut self, cx: &mut ServerContext<'_>, node: ProvenNode) {
        let node_id = Arc::clone(&node.id);
        if !self.is_own(&node_id) {
            self.close(cx, &node_id);
            self.own = Some(Arc::clone(&node_id));
            self.by_node.insert(Arc::clone(&node_id), NodeSession::new(cx.now, node));
        }
        self.step(cx, &node_id, NodeSession::on_registered);
    }

    /// Closes the session of the relay's own node, if it has one.
    pub(in crate::server) fn close_own(&mut self, cx: &mut ServerContext<'_>) {
        if let Some(node_id) = self.own.take() {
            self.close(cx, &node_id);
        }
    }

    fn close(&mut self, cx: &mut ServerContext<'_>, node_id: &Arc<str>) {
        if let Some(one) = self.by_node.remove(node_id) {
            if let Some(at) = one.due() {
                self.due.remove(&(at, Arc::clone(node_id)));
            }
            one.conns().for_each(|conn| self.retire(cx, conn));
        }
    }

    /// Dials the sessions that are due, fails overdue attempts, sends introductions and closes replaced connections.
    pub(in crate::server) fn on_due(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) {
        if cx.shutdown.is_draining() {
            // Servers prefer a node's newest session, so one from this process would hide that of its successor.
            *self = NodeSessions::default();
        }
        while let Some((_, node_id)) = self.due.first().filter(|(at, _)| *at <= cx.now).cloned() {
            let alive = forwarding.servers.alive_drawn(cx.rng);
            self.step(cx, &node_id, |one, step| one.on_due(step, &alive));
        }
        for (node_id, conn) in std::mem::take(&mut self.introductions) {
            // The introduction has the node's secret, which no other cluster may get.
            if !forwarding.checks_cluster() {
                self.introduce(cx, forwarding, &node_id, conn);
            } else if !forwarding.ask_cluster(cx, conn, Purpose::NodeSessionCheck(Arc::clone(&node_id), conn)) {
                self.on_ended(cx, &node_id, conn);
            }
        }
        if self.sweep_at.take_if(|at| *at <= cx.now).is_some() {
            std::mem::take(&mut self.retired).into_iter().for_each(|conn| self.retire(cx, conn));
        }
    }

    /// Handles the answer that tells which cluster a session's connection leads to.
    pub(in crate::server) fn on_checked(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        node_id: &Arc<str>,
        conn: ConnId,
        how: OutboundResult,
    ) {
        match forwarding.check_cluster_reply(how) {
            Ok(()) => self.introduce(cx, forwarding, node_id, conn),
            Err(why) => self.step(cx, node_id, |one, step| one.on_introduced(step, conn, Err(&why))),
        }
    }

    fn introduce(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, node_id: &Arc<str>, conn: ConnId) {
        let Forwarding { servers, outbound, .. } = forwarding;
        let Some(one) = self.by_node.get(node_id) else { return };
        // A stale read needs no leader, which may have been lost together with the session. A holdfast server that
        // lags would answer one without tying the connection to the node, where Nomad refuses it.
        let body = introduction(cx, &one.node, servers.are_nomad && one.is_moving());
        let purpose = Purpose::NodeSession(Arc::clone(node_id), conn);
        if outbound
            .call_over(cx.now, &mut cx.conns.table, conn, purpose, (methods::NodeGetClientAllocs::NAME, &body))
            .is_none()
        {
            self.on_ended(cx, node_id, conn);
        }
    }

    /// Records the connection that was dialled to the server `to` for a node's session.
    pub(in crate::server) fn on_dialled(
        &mut self,
        cx: &mut ServerContext<'_>,
        node_id: &Arc<str>,
        to: &str,
        conn: ConnId,
    ) {
        if self.by_node.contains_key(node_id) {
            self.step(cx, node_id, |one, step| one.on_dialled(step, to, conn));
        } else {
            cx.with_conn(conn, |now, c| c.close(now));
        }
    }

    /// Handles a failed dial to the server `to`.
    pub(in crate::server) fn on_dial_failed(
        &mut self,
        cx: &mut ServerContext<'_>,
        node_id: &Arc<str>,
        to: &str,
        error: &str,
    ) {
        self.step(cx, node_id, |one, step| one.on_dial_failed(step, to, error));
    }

    /// Handles a dialled connection that can carry calls.
    pub(in crate::server) fn on_ready(&mut self, cx: &mut ServerContext<'_>, node_id: &Arc<str>, conn: ConnId) {
        self.step(cx, node_id, |one, step| one.on_ready(step, conn));
    }

    /// Handles the reply to an introduction, or its failure.
    pub(in crate::server) fn on_introduced(
        &mut self,
        cx: &mut ServerContext<'_>,
        node_id: &Arc<str>,
        conn: ConnId,
        how: OutboundResult,
    ) {
        let answer = how.answer();
        let result = answer.as_ref().map(drop).map_err(|refusal| refusal.text.as_str());
        self.step(cx, node_id, |one, step| one.on_introduced(step, conn, result));
    }

    /// Replaces a connection that has closed, or whose server is going away.
    pub(in crate::server) fn on_ended(&mut self, cx: &mut ServerContext<'_>, node_id: &Arc<str>, conn: ConnId) {
        self.step(cx, node_id, |one, step| one.on_ended(step, conn, "connection closed"));
    }

    /// Moves the sessions at servers that match `is_left`. Each stays open until another server has taken over.
    pub(in crate::server) fn leave_servers(&mut self, cx: &mut ServerContext<'_>, is_left: impl Fn(&str) -> bool) {
        let is_there = |one: &NodeSession| one.server().into_iter().chain(one.target()).any(|to| is_left(to));
        let there = self.by_node.iter().filter(|(_, one)| is_there(one)).map(|(node_id, _)| Arc::clone(node_id));
        for node_id in there.collect::<Vec<_>>() {
            self.step(cx, &node_id, |one, step| one.leave(step, &is_left));
        }
    }
}

/// Returns the body of the query by which a server learns which node a connection leads to. Every node makes this
/// query, and it changes nothing.
fn introduction(cx: &ServerContext<'_>, node: &ProvenNode, allow_stale: bool) -> Vec<u8> {
    let (region, secret_id) = (cx.settings.region.clone(), node.secret_id.to_string());
    let query = QueryOptions { region, allow_stale, auth_token: secret_id.clone(), ..QueryOptions::default() };
    NodeSpecificRequest { node_id: node.id.to_string(), secret_id, query }.to_bytes()
}

fn proven_on(cx: &mut ServerContext<'_>, conn: ConnId) -> Option<ProvenNode> {
    cx.conns.caller_of(conn)?.proven_node.clone()
}

/// Unbinds the connections that have shown another credential than the one that the node's session is about to use.
/// Those connections may belong to a previous holder of the ID, or have claimed it before it existed.
fn unbind_others(cx: &mut ServerContext<'_>, node: &ProvenNode) {
    for conn in cx.conns.nodes.of(&node.id).map(|(conn, _)| conn).collect::<Vec<_>>() {
        if proven_on(cx, conn).as_ref() != Some(node) {
            cx.conns.unbind_node(conn, &node.id);
        }
    }
}
