//! The nodes of Consul's view: the registered ones and the servers. A server and an agent with one name are one node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::api::dns::is_below;
use crate::api::service::checks::{CheckRow, node_rows, serf_row};
use crate::api::{Ctx, ServerEntry, ServerStatus};
use crate::state::State;
use crate::state::node::{Node, NodeStatus};
use crate::state::service::{Instance, Status};
use crate::wire::entry::liveness::Contact;

/// Returns whether a node has an agent. Only such a node has the check `serfHealth`, and is in `agent/members`.
pub(super) fn has_agent(node: &Node) -> bool {
    !node.is_agentless()
}

fn members(ctx: &Ctx) -> impl Iterator<Item = &ServerEntry> {
    ctx.servers.iter().filter(|it| it.is_member && !it.name.is_empty() && !it.may_be_foreign)
}

/// A node, a server, or both.
#[derive(Clone, Copy)]
pub(super) struct Machine<'a> {
    pub(super) node: Option<&'a Node>,
    pub(super) server: Option<&'a ServerEntry>,
}

impl<'a> Machine<'a> {
    /// Returns a node without the server that may have its name.
    pub(super) fn of_node(node: &'a Node) -> Machine<'a> {
        Machine { node: Some(node), server: None }
    }

    pub(super) fn of(instance: &Instance, state: &'a State) -> Machine<'a> {
        Machine { node: state.node(&instance.node.id).map(|node| &**node), server: None }
    }

    /// Returns the servers of the cluster, each with the node that has its name, if there is one.
    pub(super) fn servers(state: &'a State, ctx: &'a Ctx) -> Vec<Machine<'a>> {
        members(ctx).map(|server| Machine::best(&server.name, Some(server), state)).collect()
    }

    /// Returns the best machine with this name.
    pub(super) fn named(name: &str, state: &'a State, ctx: &'a Ctx) -> Option<Machine<'a>> {
        let best = Machine::best(name, members(ctx).find(|it| it.name.eq_ignore_ascii_case(name)), state);
        (best.node.is_some() || best.server.is_some()).then_some(best)
    }

    /// Pairs a server, if there is one, with the best node of this name. A server has only a node with an agent.
    fn best(name: &str, server: Option<&'a ServerEntry>, state: &'a State) -> Machine<'a> {
        let nodes = state.nodes_named(name).filter(|it| server.is_none() || has_agent(it));
        let best = nodes.map(|node| Machine { node: Some(node), server }).max_by_key(|it| it.rank(state));
        best.unwrap_or(Machine { node: None, server })
    }

    /// Whether the name of a machine is below this one in DNS.
    pub(super) fn exists_below(name: &str, state: &State, ctx: &Ctx) -> bool {
        members(ctx).any(|it| is_below(it.name.as_bytes(), name.as_bytes()))
            || state.has_node_ending_in(&format!(".{name}"))
    }

    /// Whether the node is dead and a better one has its name, as after a new installation. Clients join checks and
    /// instances by that name, so no list has such a node or its instances.
    pub(super) fn is_replaced(self, state: &'a State) -> bool {
        let is_better = |node: &Node| Machine::of_node(node).rank(state) > self.rank(state);
        self.status(state) != ServerStatus::Alive && state.nodes_named(self.name()).any(|node| is_better(node))
    }

    /// Returns these nodes apart from the replaced ones, and the servers that have no node.
    pub(super) fn among<I: Iterator<Item = &'a Arc<Node>>>(
        nodes: I,
        state: &'a State,
        ctx: &'a Ctx,
    ) -> impl Iterator<Item = Machine<'a>> + use<'a, I> {
        let (paired, alone): (Vec<_>, Vec<_>) =
            Machine::servers(state, ctx).into_iter().partition(|it| it.node.is_some());
        let nodes = nodes.map(|node| Machine::of_node(node));
        let current = nodes.filter(|it| !it.is_replaced(state));
        current.map(move |one| paired.iter().find(|it| it.id() == one.id()).copied().unwrap_or(one)).chain(alone)
    }

    /// Orders the machines that share a name, as after a new installation. One that runs holdfast is the best, then a
    /// live one, then the one that was alive last, then a new one.
    fn rank(self, state: &State) -> (bool, i64, u64) {
        let end_of = |node: &Node| match state.agent(&node.id) {
            Some(agent) if agent.contact != Contact::Heard => agent.since,
            _ => node.status_updated_at.saturating_mul(1_000_000_000),
        };
        let alive_until =
            if self.status(state) == ServerStatus::Alive { i64::MAX } else { self.node.map_or(0, end_of) };
        (self.node.is_none_or(has_agent), alive_until, self.node.map_or(0, |node| node.create_index))
    }

    fn text(self, of_node: fn(&Node) -> &str, of_server: fn(&ServerEntry) -> &str) -> &'a str {
        self.node.map(of_node).or(self.server.map(of_server)).unwrap_or_default()
    }

    pub(super) fn id(self) -> &'a str {
        self.text(|node| &node.id, |server| &server.id)
    }

    pub(super) fn name(self) -> &'a str {
        self.text(|node| &node.name, |server| &server.name)
    }

    /// Returns the address or the host name, and the port of the server's RPC or else of the node's HTTP API. An agent
    /// chooses its own address, so it must not decide where a server's name leads.
    pub(super) fn address(self) -> (&'a str, u16) {
        let of_node = || self.node.map_or("", |node| &node.http_addr);
        split_port(self.server.map_or_else(of_node, |server| &server.rpc_addr))
    }

    /// Returns the indexes at which the machine was added and last changed.
    pub(super) fn indexes(self, state: &State) -> [u64; 2] {
        let of_server = || state.server(&self.server?.id).map(|it| [it.create_index, it.modify_index]);
        self.node.map(|node| [node.create_index, node.modify_index]).or_else(of_server).unwrap_or([1; 2])
    }

    pub(super) fn meta(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.pairs("Meta")
    }

    /// Returns the tagged addresses of a node without an agent, which are the ones that it was given.
    pub(super) fn given_addresses(self) -> Option<impl Iterator<Item = (&'a str, &'a str)>> {
        self.node.is_some_and(Node::is_agentless).then(|| self.pairs("TaggedAddresses"))
    }

    fn pairs(self, field: &'static str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.node.into_iter().flat_map(move |node| node.pairs(field))
    }

    pub(super) fn has_meta(self, wanted: &BTreeMap<String, String>) -> bool {
        wanted.iter().all(|(key, value)| self.meta().any(|pair| pair == (key, value)))
    }

    /// Returns the liveness of the agent or, if there is none, of the server.
    pub(super) fn status(self, state: &State) -> ServerStatus {
        let Some(node) = self.node else { return self.server.map_or(ServerStatus::Left, |server| server.status) };
        match state.agent(&node.id).map_or(Contact::Heard, |agent| agent.contact) {
            Contact::Heard if node.status == NodeStatus::Ready => ServerStatus::Alive,
            Contact::Stopped => ServerStatus::Left,
            _ => ServerStatus::Failed,
        }
    }

    /// Returns `serfHealth` and the node's own checks.
    ///
    /// A silent node passes while one of its instances gets traffic. Fabio would otherwise drop the instances that are
    /// kept during a mass silence.
    pub(super) fn checks(self, state: &'a State) -> impl Iterator<Item = CheckRow<'a>> {
        let (is_alive, indexes) = (self.status(state) == ServerStatus::Alive, self.indexes(state));
        let instances = self.node.into_iter().filter(|_| !is_alive).flat_map(|node| state.instances_on(&node.id));
        let kept = instances.map(|it| it.health(state.stands_in(it))).find(|(status, _)| *status == Status::Passing);
        let serf = serf_row(self.name(), is_alive || kept.is_some(), kept.map_or("", |(_, reason)| reason));
        let serf = self.node.is_none_or(has_agent).then_some(CheckRow { indexes: Some(indexes), ..serf });
        serf.into_iter().chain(self.own_checks(state))
    }

    /// Returns the checks that the node's agent reports.
    fn own_checks(self, state: &'a State) -> impl Iterator<Item = CheckRow<'a>> {
        let report = self.node.and_then(|node| Some((node, state.node_report(&node.id)?)));
        report
            .into_iter()
            .flat_map(|(node, report)| node_rows(&node.name, &report.checks, [node.create_index, node.modify_index]))
    }

    /// Returns the one check of the server as an instance of `consul`. Those of an agent with its name do not count.
    pub(super) fn server_check(self) -> CheckRow<'a> {
        serf_row(self.name(), self.is_live_server(), "")
    }

    pub(super) fn is_live_server(self) -> bool {
        self.server.is_some_and(|server| server.status == ServerStatus::Alive)
    }
}

/// Splits `host:port`. The port is 0 if there is none.
fn split_port(text: &str) -> (&str, u16) {
    match text.rsplit_once(':') {
        Some((host, _)) if host.contains(':') && text.parse::<IpAddr>().is_ok() => (text, 0),
        Some((host, port)) => (host.trim_matches(['[', ']']), port.parse().unwrap_or(0)),
        None => (text, 0),
    }
}
