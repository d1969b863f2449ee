//! Dispatch for the node agent of a relay.

use crate::api::agent::monitor_of_node;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::{ServerContext, context};
use crate::server::relay::agent::{Links, NodeAgent, unsupported};

impl Server {
    /// Runs `work` on the agent, then handles the outputs of the calls that it has made.
    pub(super) fn with_agent(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut NodeAgent, &mut ServerContext<'_>, &mut Links<'_>),
    ) {
        let mut links = Links { forwarding: &mut self.forwarding, sessions: &mut self.node_sessions };
        work(&mut self.agent, context!(self, now), &mut links);
        self.process_outbound(now);
    }

    /// Lets the agent do the work that is due, if there is any.
    pub(super) fn on_agent_due(&mut self, now: Instant) {
        if self.agent.next(&self.forwarding).is_some_and(|at| at <= now) {
            self.with_agent(now, NodeAgent::on_due);
        }
    }

    /// Takes over a streaming call if a server has made it to the relay's own node. Returns `false` for any other.
    pub(super) fn intercept_agent_stream(&mut self, now: Instant, key: Key) -> bool {
        let Some((conn, _, method, body)) = self.sources.starting(key) else { return false };
        if !self.conns.represented_node(conn).is_some_and(|node_id| self.node_sessions.is_own(&node_id)) {
            return false;
        }
        self.with_streams(now, |sources, cx| match method.name {
            "Agent.Monitor" => sources.on_outcome(cx, key, monitor_of_node(&body), 0),
            name => sources.refuse(cx, key, &unsupported(name)),
        });
        true
    }
}
