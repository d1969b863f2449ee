//! The state machines that only a relay has, and the flow of events between them.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::id::CallId;
use crate::base::metric::{Id, Metrics};
use crate::base::time::{Instant, WallTime};
use crate::forward::outbound::{OutboundResult, Ticket};
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::{Settings, Token};
use crate::server::lookups::Reach;
use crate::wire::body::status::ServersResponse;

use super::agent::{Links, NodeAgent};
use super::discovery::{Discovery, Terms};
use super::node_methods::NodeMethods;
use super::node_sessions::NodeSessions;
use super::server_rules::ServerRules;

/// A change in a relay's knowledge, to which the rest of the process must react.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) enum RelayEvent {
    /// The routing table has changed.
    ServersChanged,
    /// An inquiry about the servers' rules has ended.
    RulesChecked,
    /// A query for the table of servers has ended, which may change the relay's health.
    TableChecked,
    /// The servers belong to another cluster than before.
    ClusterChanged,
    /// A server has refused one of the relay's own calls with this token.
    TokenRefused(Token),
}

/// The state that a relay has and a server lacks.
#[derive(Debug)]
pub(in crate::server) struct RelayRole {
    pub(in crate::server) discovery: Discovery,
    pub(in crate::server) server_rules: ServerRules,
    pub(in crate::server) node_sessions: NodeSessions,
    pub(in crate::server) node_methods: NodeMethods,
    pub(in crate::server) agent: NodeAgent,
    /// The calls of `agent/join` that wait, each with the table of the server that it names.
    pub(in crate::server) join_calls: Vec<(CallId, ServersResponse)>,
    /// The calls of `agent/leave` that wait.
    pub(in crate::server) leave_calls: Vec<CallId>,
    events: VecDeque<RelayEvent>,
}

impl RelayRole {
    /// Creates the state of a relay. Returns `None` for the settings of a server.
    pub(in crate::server) fn new(now: Instant, wall: WallTime, settings: &Settings) -> Option<RelayRole> {
        settings.relay.as_ref().map(|relay| RelayRole {
            discovery: Discovery::starting(now, relay, Terms::of(settings)),
            server_rules: ServerRules::default(),
            node_sessions: NodeSessions::default(),
            node_methods: NodeMethods::default(),
            agent: NodeAgent::new(now, wall, settings),
            join_calls: Vec::new(),
            leave_calls: Vec::new(),
            events: VecDeque::new(),
        })
    }

    /// Returns the next event.
    pub(in crate::server) fn poll_event(&mut self) -> Option<RelayEvent> {
        self.events.pop_front()
    }

    /// Returns the deadlines of discovery, the nodes' sessions, the inquiry about the rules, and the agent.
    pub(in crate::server) fn deadlines(&self, forwarding: &Forwarding) -> [Option<Instant>; 4] {
        [
            self.discovery.next(),
            self.node_sessions.next(),
            self.server_rules.next(forwarding),
            self.agent.next(forwarding),
        ]
    }

    /// Returns the most that the relay is known to reach. Before it has found a server, nothing is known to fail.
    pub(in crate::server) fn reach(&self, forwarding: &Forwarding) -> Reach {
        if forwarding.servers.neighbours().is_empty() {
            Reach::Leader
        } else if !self.discovery.reaches_a_server(&forwarding.servers) {
            Reach::Nobody
        } else if forwarding.leaderless_since.is_some() || self.discovery.lacks_leader() {
            Reach::Followers
        } else {
            Reach::Leader
        }
    }

    /// Does the work that is due, apart from discovery.
    pub(in crate::server) fn on_due(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) {
        self.node_sessions.on_due(cx, forwarding);
        self.server_rules.on_due(cx, forwarding);
        if self.agent.next(forwarding).is_some_and(|at| at <= cx.now) {
            self.agent.on_due(cx, &mut Links { forwarding, sessions: &mut self.node_sessions });
        }
    }

    /// Passes the result of one of the relay's own calls to the state machine that made it.
    pub(in crate::server) fn on_result(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        (ticket, purpose, to): (Ticket, Purpose, &Arc<str>),
        how: OutboundResult,
    ) {
        match purpose {
            // One stalled server says nothing about the leader or the rules.
            Purpose::Table(nth) if how == OutboundResult::TimedOut => {
                forwarding.servers.reachability.suspect(cx.now, to, cx.now);
                self.discovery.on_table(cx.now, cx.outputs, &mut forwarding.servers, (nth, to), how.answer());
            }
            Purpose::Table(nth) => {
                if matches!(how, OutboundResult::Lost | OutboundResult::Unsent { had_connection: true, .. }) {
                    self.discovery.on_query_lost(nth);
                }
                self.discovery.is_turned_away |= matches!(how, OutboundResult::Unsent { is_turned_away: true, .. });
                let result = how.answer();
                if result.is_err() || !self.discovery.reaches_a_server(&forwarding.servers) {
                    // The server may come back with other rules.
                    self.server_rules.ask_soon();
                }
                if self.discovery.on_answer(cx, forwarding, (nth, to), result) {
                    self.events.push_back(RelayEvent::ServersChanged);
                } else if forwarding.servers.alive().next().is_some() {
                    self.events.push_back(RelayEvent::TableChecked);
                }
                if std::mem::take(&mut self.discovery.has_changed_cluster) {
                    self.events.push_front(RelayEvent::ClusterChanged);
                }
            }
            Purpose::Search => {
                let result = how.answer();
                if let Some(nth) = self.discovery.on_searched(cx, forwarding, to, result.as_deref().ok()) {
                    self.on_result(cx, forwarding, (ticket, Purpose::Table(nth), to), OutboundResult::Answered(result));
                }
            }
            Purpose::Liveness => {
                let has_changed = self.discovery.on_probed(cx, forwarding, to, how);
                self.events.extend(has_changed.then_some(RelayEvent::ServersChanged));
            }
            Purpose::Rules => {
                let result = how.answer();
                if result.as_ref().is_err_and(|refusal| refusal.kind.rejects_token()) {
                    self.events.push_back(RelayEvent::TokenRefused(self.server_rules.token.clone()));
                }
                self.server_rules.on_answer(cx, forwarding, result);
                self.events.push_back(RelayEvent::RulesChecked);
            }
            Purpose::NodeSession(node_id, conn) => self.node_sessions.on_introduced(cx, &node_id, conn, how),
            Purpose::NodeSessionCheck(node_id, conn) => {
                self.node_sessions.on_checked(cx, forwarding, &node_id, conn, how)
            }
            Purpose::Agent => {
                let links = &mut Links { forwarding, sessions: &mut self.node_sessions };
                self.events
                    .extend(self.agent.on_answer(cx, links, ticket, how).into_iter().map(RelayEvent::TokenRefused));
            }
            other => debug_assert!(false, "not a call of the relay: {other:?}"),
        }
    }

    /// Adopts the reloaded settings.
    pub(in crate::server) fn reload(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) {
        self.discovery.set_configured(cx.settings.relay_servers());
        self.discovery.begin_search(cx.now);
        self.discovery.remember(cx, forwarding.fronts_nomad());
        self.server_rules.ask_soon();
        self.agent.reload(cx, &mut Links { forwarding, sessions: &mut self.node_sessions });
    }

    /// Sets the relay's gauges.
    pub(in crate::server) fn count(&self, metrics: &mut Metrics) {
        metrics.set(Id::RelayNodes, self.node_sessions.len() as f64);
        self.agent.count(metrics);
    }
}
