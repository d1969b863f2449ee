//! Runs the node agent ([`crate::agent`]) in a relay.
//!
//! This module sends the agent's calls over the relay's pooled connections, and keeps the node's session at a server, on
//! which `served` answers the servers' calls. `pings` shows the leader every second that the machine is alive.

mod departure;
mod pings;
mod served;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::agent::changes::Changes;
use crate::agent::checks::Checks;
use crate::agent::machine::Agent;
use crate::agent::node::not_registered;
use crate::agent::requests::HostSettings;
use crate::agent::step::{Action, Channel, Step};
use crate::api::ProvenNode;
use crate::api::methods::Row;
use crate::base::health::Condition;
use crate::base::id::ConnId;
use crate::base::metric::{Id, Metrics};
use crate::base::rng::Rng;
use crate::base::service::CheckStatus;
use crate::base::time::{Instant, WallTime};
use crate::conn::RpcCall;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{OutboundRequest, OutboundResult, Ticket};
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::{NodeInput, NodeOutput, Output, Settings, Token};
use crate::wire::body::health::HealthCondition;
use crate::wire::body::node_agent::{MaintenanceRequest, NodeHolderRequest};
use crate::wire::body::query::QueryMeta;
use crate::wire::class::with_status;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;
use crate::wire::patch::text_at;

use self::departure::Departure;
use self::pings::Pings;
use self::served::{ReplyTo, StatsCalls};
use super::node_sessions::{NO_PATH, NodeSessions};

pub(in crate::server) use self::served::unsupported;

/// Time over which a fleet spreads its first heartbeats to a new leader that may be too old for pings.
const FIRST_HEARTBEAT_SPREAD: Duration = Duration::from_secs(5);

/// The conditions that an outage of the servers causes. A whole fleet would publish them just as they end.
const UNPUBLISHED_CONDITIONS: [&str; 8] = [
    "calls_failing",
    "calls_refused",
    "dns_stale",
    "no_session",
    "node_not_registered",
    "nodes_unreachable",
    "services_unpublished",
    "stale_lookups",
];

/// The parts of the relay through which the agent acts.
pub(in crate::server) struct Links<'a> {
    pub(in crate::server) forwarding: &'a mut Forwarding,
    pub(in crate::server) sessions: &'a mut NodeSessions,
}

/// A call of the agent that has not ended.
#[derive(Debug)]
struct InFlight {
    ticket: Ticket,
    to: Arc<str>,
    token: Token,
}

/// The agent with its calls. Idle on a relay without a node.
#[derive(Debug, Default)]
pub(in crate::server) struct NodeAgent {
    /// `None` if there is no node, or the agent has stopped.
    agent: Option<Agent>,
    /// The checks that a stopped agent has left for the next.
    idle_checks: Checks,
    calls: BTreeMap<Channel, InFlight>,
    stats: StatsCalls,
    pings: Pings,
    departure: Departure,
    /// The operators' calls that are in the queue of changes, by ticket.
    orders: BTreeMap<u64, ReplyTo>,
    last_order: u64,
    pub(in crate::server) changes: Changes,
}

/// Returns whether there is a leader to call, if only through another server. Nomad's servers name none.
fn can_call(forwarding: &Forwarding) -> bool {
    let servers = &forwarding.servers;
    let is_direct = servers.leader().is_some_and(|leader| servers.is_alive(leader));
    let is_indirect = forwarding.leaderless_since.is_none() && servers.alive().next().is_some();
    (is_direct || is_indirect) && !forwarding.fronts_nomad()
}

fn host_settings(settings: &Settings) -> HostSettings {
    let port = settings.advertise_http.rsplit(':').next().and_then(|port| port.parse().ok());
    HostSettings {
        region: settings.region.clone(),
        datacenter: settings.datacenter.clone(),
        version: settings.version.clone(),
        http_port: port.unwrap_or(0),
        has_https: settings.http_security.tls.is_some(),
    }
}

impl NodeAgent {
    /// Gives the agent the name by which this process calls its site.
    pub(in crate::server) fn follow_site(&mut self, settings: &Settings) {
        self.agent.iter_mut().for_each(|agent| agent.site.clone_from(&settings.sites.shown));
    }

    pub(in crate::server) fn new(now: Instant, wall: WallTime, settings: &Settings) -> NodeAgent {
        let setup = settings.relay.as_ref().and_then(|relay| relay.node.clone());
        let checks = Checks::resume(now, wall, &settings.registrations);
        let agent = setup.map(|setup| Agent::new(now, host_settings(settings), setup, checks));
        let agent = agent.map(|agent| agent.with_permissions(settings.registrations.0.permissions.clone()));
        NodeAgent { agent, ..NodeAgent::default() }
    }

    /// Returns the time at which to call [`NodeAgent::on_due`].
    pub(in crate::server) fn next(&self, forwarding: &Forwarding) -> Option<Instant> {
        let own = self.agent.as_ref().and_then(|agent| agent.due(can_call(forwarding)));
        let is_stranded = self.stranded(forwarding).next().is_some();
        [
            is_stranded.then_some(Instant::ZERO),
            own,
            self.stats.due(),
            self.departure.retry_at,
            self.changes.due(self.agent.as_ref()),
            self.next_ping(forwarding),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns the calls whose server has fallen silent or leaves. The last call stays unless there is a better server.
    fn stranded(&self, Forwarding { servers, .. }: &Forwarding) -> impl Iterator<Item = Ticket> {
        let may_move = |channel: &Channel| *channel != Channel::Leave || servers.alive().next().is_some();
        let calls = self.calls.iter().filter(move |(channel, call)| !servers.is_alive(&call.to) && may_move(channel));
        calls.map(|(_, call)| call.ticket)
    }

    fn next_ping(&self, forwarding: &Forwarding) -> Option<Instant> {
        let is_wanted = self.agent.as_ref().is_some_and(Agent::sends_pings);
        let has_servers = !forwarding.servers.neighbours().is_empty() && !forwarding.fronts_nomad();
        (is_wanted && has_servers).then(|| self.pings.due())
    }

    /// Returns the time at which the last ping was sent that a leader has accepted.
    pub(in crate::server) fn accepted_ping(&self) -> Option<Instant> {
        self.pings.accepted_at
    }

    /// Returns the node's address, once it has been found.
    pub(in crate::server) fn node_address(&self) -> Option<IpAddr> {
        self.agent.as_ref()?.node_address()
    }

    /// Whether the agent has yet to stop, its last heartbeat has not been answered, or its last saves have not ended.
    pub(in crate::server) fn is_active(&self) -> bool {
        self.agent.is_some()
            || !self.calls.is_empty()
            || self.departure.retry_at.is_some()
            || self.changes.has_last_saves()
    }

    /// Passes an event to the agent, and performs the resulting actions.
    fn step<R>(
        &mut self,
        cx: &mut ServerContext<'_>,
        links: &mut Links<'_>,
        event: impl FnOnce(&mut Agent, &mut Step<'_>) -> R,
    ) -> Option<R> {
        self.step_with_changes(cx, links, |agent, _, step| Some(event(agent?, step)))
    }

    /// Does the work that follows from a new call or a verdict that the queue of changes has been given.
    pub(in crate::server) fn advance_changes(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        self.step(cx, links, |_, _| {});
    }

    /// Drops Nomad's instances of a token that has logged out.
    pub(in crate::server) fn on_logout(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>, token: &str) {
        self.step(cx, links, |agent, step| agent.on_logout(step.now, token));
    }

    fn step_with_changes<R>(
        &mut self,
        cx: &mut ServerContext<'_>,
        links: &mut Links<'_>,
        event: impl FnOnce(Option<&mut Agent>, &mut Changes, &mut Step<'_>) -> R,
    ) -> R {
        let mut step = Step { now: cx.now, wall: cx.ctx.wall, rng: cx.rng, actions: Vec::new() };
        let result = event(self.agent.as_mut(), &mut self.changes, &mut step);
        self.changes.advance(&mut step, self.agent.as_mut());
        for action in step.actions {
            self.perform(cx, links, action);
        }
        result
    }

    fn perform(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>, action: Action) {
        let given = self.agent.as_ref().and_then(|agent| agent.setup().address);
        match action {
            Action::Call { channel, method, body, limit } => {
                // If all servers leave too, none counts as alive, but their leader still serves.
                let best = self.pings.best_server(cx, links.forwarding);
                let leader = || links.forwarding.servers.leader().filter(|_| channel == Channel::Leave).cloned();
                let Some(to) = best.or_else(leader) else { return };
                let token = Token(text_at(&body, &["AuthToken"]).unwrap_or_default().to_owned());
                let (request, deadline) = (OutboundRequest::call(method, body), Deadline::at(cx.now + limit));
                let ticket = links.forwarding.call(cx, &to, Purpose::Agent, request, Some(deadline));
                self.calls.insert(channel, InFlight { ticket, to, token });
            }
            Action::FindAddress => match (given, server_address(cx, links.forwarding)) {
                (Some(address), _) => {
                    self.step(cx, links, |agent, step| agent.on_address(step, Ok(address)));
                }
                (None, Some(towards)) => cx.outputs.output(Output::Node(NodeOutput::FindAddress { towards })),
                (None, None) => {
                    let error = "the IP address of no server is known".to_owned();
                    self.step(cx, links, |agent, step| agent.on_address(step, Err(error)));
                }
            },
            Action::Io(output) => cx.outputs.output(Output::Node(output)),
            Action::OpenSession => {
                if let Some(setup) = self.agent.as_ref().map(Agent::setup) {
                    let (id, secret_id) = (setup.id.as_str().into(), setup.secret.0.as_str().into());
                    links.sessions.open_own(cx, ProvenNode { id, secret_id, abroad: None });
                }
            }
            Action::CloseSession => links.sessions.close_own(cx),
            Action::AnswerOrder { ticket, error } => {
                if let Some(to) = self.orders.remove(&ticket) {
                    to.send(
                        cx,
                        methods::ServiceMaintenance::NAME,
                        &error.map_or_else(|| Ok(QueryMeta::default().to_bytes()), Err),
                    );
                }
            }
            Action::CountProbe { passed } => {
                cx.outputs.metrics.count_labelled(Id::RelayProbes, if passed { "passed" } else { "failed" })
            }
            Action::Log(level, text) => cx.outputs.log(level, text),
        }
    }

    /// Makes up for a stall, if the time without input that has just ended was one.
    pub(in crate::server) fn after_gap(&mut self, now: Instant, forwarding: &Forwarding) {
        let pings = self.accepted_ping().and(self.next_ping(forwarding)).is_some();
        match &mut self.agent {
            Some(agent) if pings && self.pings.schedule.has_paused(now) => agent.on_paused(now),
            Some(agent) => agent.after_gap(now),
            None => {}
        }
    }

    /// Ends the calls whose server has fallen silent, and starts the work that is due.
    pub(in crate::server) fn on_due(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        self.stats.on_due(cx);
        for ticket in self.stranded(links.forwarding).collect::<Vec<_>>() {
            links.forwarding.outbound.time_out(cx.now, &mut cx.conns.table, ticket);
        }
        if self.departure.retry_at.is_some_and(|at| at <= cx.now) {
            self.attempt_departure(cx, links);
        }
        let can_call = can_call(links.forwarding);
        self.step(cx, links, |agent, step| agent.on_due(step, can_call));
        self.ping(cx, links);
    }

    /// Whether a burst of calls holds up the timer of a ping, so that [`NodeAgent::ping`] is to be called without it.
    pub(in crate::server) fn has_overdue_ping(&self, now: Instant, forwarding: &Forwarding) -> bool {
        self.pings.is_overdue(now) && self.next_ping(forwarding).is_some()
    }

    /// Sends the pings that are due.
    pub(in crate::server) fn ping(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        if self.next_ping(links.forwarding).is_some_and(|at| at <= cx.now)
            && let Some(mut ping) = self.agent.as_ref().map(|agent| agent.ping(cx.shutdown.is_stopping()))
        {
            ping.agent.withdraws = self.departure.withdraws;
            self.pings.on_due(cx, links.forwarding, ping);
        }
    }

    fn give_up(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>, channel: Channel) {
        if let Some(call) = self.calls.remove(&channel) {
            links.forwarding.outbound.give_up(cx.now, &mut cx.conns.table, call.ticket);
        }
    }

    /// Handles the result of one of the agent's calls. Returns the tokens that the server has refused.
    pub(in crate::server) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        links: &mut Links<'_>,
        ticket: Ticket,
        how: OutboundResult,
    ) -> Vec<Token> {
        let accepted_at = self.pings.accepted_at;
        if self.pings.on_result(cx.now, ticket, &how) {
            self.step(cx, links, |agent, step| agent.hasten_heartbeat(step.now));
        }
        if self.pings.accepted_at != accepted_at {
            links.forwarding.confirm_leader(cx.now);
        }
        let Some((channel, call)) = self.calls.extract_if(.., |_, call| call.ticket == ticket).next() else {
            return Vec::new();
        };
        let result = how.answer();
        if channel == Channel::Leave {
            self.on_departure_answer(cx.now, result.as_ref().err());
        }
        self.step(cx, links, |agent, step| agent.on_answer(step, channel, result.as_deref()));
        if channel == Channel::Services && self.agent.as_ref().is_some_and(Agent::may_be_listed) {
            self.pings.on_published(cx.now);
        }
        match (result, &self.agent) {
            (Err(refusal), _) if refusal.kind.rejects_token() => vec![call.token],
            (Ok(_), Some(agent)) if channel == Channel::Services => agent.refused_tokens(),
            _ => Vec::new(),
        }
    }

    /// Handles the result of I/O that the agent has asked for.
    pub(in crate::server) fn on_input(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>, input: NodeInput) {
        match input {
            NodeInput::Warned { ticket, output } => {
                self.step(cx, links, |agent, step| agent.on_probed(step, ticket, (CheckStatus::Warning, &output)));
            }
            NodeInput::Probed { ticket, result } => {
                let result =
                    result.as_ref().map_or_else(|why| (CheckStatus::Critical, &**why), |()| (CheckStatus::Passing, ""));
                self.step(cx, links, |agent, step| agent.on_probed(step, ticket, result));
            }
            NodeInput::Passed { ticket, output } => {
                self.step(cx, links, |agent, step| agent.on_probed(step, ticket, (CheckStatus::Passing, &output)));
            }
            NodeInput::Address(result) => {
                self.step(cx, links, |agent, step| agent.on_address(step, result));
            }
            NodeInput::HostStats(sample) => self.stats.on_sample(cx, sample),
            NodeInput::MaintenanceSaved(result) | NodeInput::RegistrationsSaved(result) => {
                self.step_with_changes(cx, links, |agent, changes, step| changes.on_saved(step, agent, result));
            }
            NodeInput::Resolved(host, result) => {
                self.step_with_changes(cx, links, |agent, changes, step| {
                    changes.on_resolved(step, agent, &host, result)
                });
            }
            NodeInput::Replaced => {
                self.changes.on_replaced();
                self.stop(cx, links, false);
            }
        }
    }

    /// Notes a new pooled connection to a server.
    pub(in crate::server) fn on_connected(&mut self, now: Instant, address: &Arc<str>) {
        self.pings.on_connected(address);
        if let Some(agent) = &mut self.agent {
            agent.on_connected(now);
        }
    }

    /// Greets a new leader, which does not know yet which agents are alive.
    pub(in crate::server) fn on_new_leader(&mut self, now: Instant, rng: &mut Rng) {
        self.pings.schedule.restart(now);
        if let Some(agent) = self.agent.as_mut().filter(|_| self.pings.accepted_at.is_none()) {
            agent.hasten_heartbeat(now + rng.jitter(FIRST_HEARTBEAT_SPREAD));
        }
    }

    /// Answers a server's call to the relay's own node.
    pub(in crate::server) fn on_call(
        &mut self,
        cx: &mut ServerContext<'_>,
        links: &mut Links<'_>,
        conn: ConnId,
        call: &RpcCall,
    ) {
        let to = ReplyTo::of(conn, call);
        let result = match Row::of(&call.method) {
            row if row.is(methods::ServiceMaintenance) => match MaintenanceRequest::from_bytes(&call.body) {
                Ok(request) => {
                    self.last_order += 1;
                    self.orders.insert(self.last_order, to);
                    self.changes.on_order(cx.now, self.last_order, request);
                    return self.advance_changes(cx, links);
                }
                Err(error) => Err(with_status(400, error)),
            },
            row if row.is(methods::ClientStatsStats) => return self.stats.on_call(cx, to),
            row if row.is(methods::NodeHolder) => {
                let claimant = NodeHolderRequest::from_bytes(&call.body).unwrap_or_default().claimant;
                let holder = self.step(cx, links, |agent, step| agent.on_claim(step, &claimant)).flatten();
                holder.map(|holder| holder.to_bytes()).ok_or_else(|| NO_PATH.to_owned())
            }
            _ => Err(unsupported(&call.method)),
        };
        to.send(cx, &call.method, &result);
    }

    /// Adopts the reloaded settings, which may also start or stop the agent.
    pub(in crate::server) fn reload(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        let setup = cx.settings.relay.as_ref().and_then(|relay| relay.node.clone());
        let Some(setup) = setup.filter(|_| !cx.shutdown.is_stopping()) else { return self.stop(cx, links, true) };
        if let Some(agent) = self.agent.as_mut().filter(|agent| agent.setup().id == setup.id) {
            agent.configure(cx.now, setup);
            self.changes.on_reload();
            return self.advance_changes(cx, links);
        }
        self.stop(cx, links, false);
        self.give_up(cx, links, Channel::Leave);
        let checks = std::mem::take(&mut self.idle_checks);
        self.agent = Some(Agent::new(cx.now, host_settings(cx.settings), setup, checks));
        self.follow_site(cx.settings);
    }

    /// Tells the servers that the relay is shutting down, since a drain that times out leaves no time for that.
    pub(in crate::server) fn announce_stop(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        self.step(cx, links, |agent, step| agent.announce_stop(step));
    }

    /// Ends the heartbeats, probes and publications. The services are not withdrawn. If `leaves` is true, the servers
    /// are asked to mark the node down unless another process sends a heartbeat soon.
    pub(in crate::server) fn stop(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>, leaves: bool) {
        let Some(mut agent) = self.agent.take() else { return };
        self.give_up(cx, links, Channel::Node);
        self.give_up(cx, links, Channel::Services);
        self.give_up(cx, links, Channel::Alias);
        links.sessions.close_own(cx);
        let mut step = Step { now: cx.now, wall: cx.ctx.wall, rng: cx.rng, actions: Vec::new() };
        self.changes.on_stop(&mut step, &mut agent);
        self.idle_checks = agent.stop(&mut step, leaves);
        self.changes.advance(&mut step, None);
        for action in step.actions {
            self.perform(cx, links, action);
        }
    }

    /// Returns the conditions that will last until an operator acts.
    pub(in crate::server) fn faults(&self, now: Instant, forwarding: &Forwarding) -> Vec<Condition> {
        match &self.agent {
            Some(_) if forwarding.fronts_nomad() => {
                let cause = "the servers are Nomad's, which would place allocations on the node";
                vec![not_registered(cause, "set node.enabled to false, and run Nomad's agent on this machine")]
            }
            Some(agent) => agent.faults(now).into_iter().chain(self.changes.fault()).collect(),
            None => Vec::new(),
        }
    }

    /// Returns the conditions that may end by themselves. See [`Agent::delays`].
    pub(in crate::server) fn delays(
        &self,
        forwarding: &Forwarding,
        has_begun: impl Fn(&str) -> bool,
    ) -> Vec<Condition> {
        self.agent.as_ref().map_or_else(Vec::new, |agent| agent.delays(can_call(forwarding), has_begun))
    }

    /// Passes the health conditions of the process to the agent, which publishes those of its own machine.
    pub(in crate::server) fn set_conditions(&mut self, all: &[HealthCondition]) {
        let is_own = |one: &&HealthCondition| !one.is_unavailable() && !UNPUBLISHED_CONDITIONS.contains(&&*one.name);
        if let Some(agent) = &mut self.agent {
            agent.set_conditions(all.iter().filter(is_own).cloned().collect());
        }
    }

    /// Sets the agent's gauges.
    pub(in crate::server) fn count(&self, metrics: &mut Metrics) {
        metrics.set(Id::RelayNodeRegistered, f64::from(self.agent.as_ref().is_some_and(Agent::is_holder)));
        let mut failing: BTreeMap<String, u32> = BTreeMap::new();
        for instance in self.agent.iter().flat_map(Agent::instances) {
            let label = format!("{}/{}", instance.definition.namespace, instance.definition.name);
            *failing.entry(label).or_default() += u32::from(instance.is_failing());
        }
        metrics.clear_labelled(Id::RelayChecksFailing);
        for (label, count) in failing {
            metrics.set_labelled(Id::RelayChecksFailing, &label, f64::from(count));
        }
    }
}

/// Returns the IP address of the server towards which the machine's own is looked up.
///
/// The choice does not depend on the leader, and prefers a server on another machine, so that the result is stable.
fn server_address(cx: &ServerContext<'_>, forwarding: &Forwarding) -> Option<IpAddr> {
    let parse = |address: &str| address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical());
    let of_server = |address: &Arc<str>| {
        let connected = || cx.conns.pooled(|to| *to == **address).first().map(|conn| cx.conns.peer_of(*conn));
        parse(address).or_else(|| parse(&connected()?))
    };
    let known = forwarding.servers.neighbours().iter().filter_map(|server| of_server(&server.address));
    // Servers may advertise names, to which no connection is open yet.
    let any = || cx.conns.pooled(|_| true).first().and_then(|conn| parse(&cx.conns.peer_of(*conn)));
    known.min_by_key(|address| (address.is_loopback(), *address)).or_else(any)
}
