//! Carries out the effects that a handler's reply has on its connection and on this server.

use std::time::Duration;

use crate::api::outcome::Effect;
use crate::base::id::{CallId, ConnId};
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::context;
use crate::server::forwarding::{count_node_session, node_proof};
use crate::server::io::Output;
use crate::server::tables::calls::Phase;

impl Server {
    #[inline]
    pub(in crate::server::dispatch) fn effects_for(&mut self, now: Instant, id: CallId, effects: Vec<Effect>) {
        if !effects.is_empty() {
            self.apply_effects(now, id, effects);
        }
    }

    fn apply_effects(&mut self, now: Instant, id: CallId, effects: Vec<Effect>) {
        let Some(call) = self.calls.get(id) else { return };
        let Some(conn) = call.origin.conn() else { return };
        let (passed_on, registers, ttl) = match &call.phase {
            Phase::Active(active) => (active.fields.hop, active.query.method.row().registers, active.heartbeat_ttl),
            Phase::Parked { .. } => Default::default(),
        };
        let is_forwarded = matches!(&call.phase, Phase::Active(active) if active.fields.forwarded);
        for effect in effects {
            let effect = match effect {
                // The stored outcome of a repeated write has the effects of its first call, which may have been direct.
                Effect::ProveNode(_) | Effect::BindNode(_) if is_forwarded => continue,
                Effect::ProveNode(node) if node.lacks_secret() => {
                    let caller = self.conns.caller_of(conn);
                    let known = caller.as_ref().and_then(|caller| caller.proven_node.as_ref());
                    let query = self.calls.active(id).map(|active| &active.query);
                    Effect::ProveNode(crate::server::forwarding::with_shown_secret(node, known, query))
                }
                effect => effect,
            };
            self.on_effect(now, conn, (passed_on, registers, ttl), effect);
        }
    }

    fn on_effect(
        &mut self,
        now: Instant,
        conn: ConnId,
        (passed_on, registers, ttl): (bool, bool, Duration),
        effect: Effect,
    ) {
        match effect {
            Effect::ProveNode(node) => {
                // Replies to a node's calls reach a relay in any order, so it may know a better credential already.
                let caller = self.conns.caller_of(conn).filter(|_| self.relay.is_some() && !registers);
                let known = caller.as_ref().and_then(|caller| caller.proven_node.as_ref());
                if !known.is_some_and(|known| node_proof::is_better(known, &node)) {
                    self.conns.prove_node(conn, node);
                }
            }
            Effect::BindNode(node_id) => {
                self.conns.bind_node(conn, &node_id, self.ctx.wall);
                match &mut self.relay {
                    Some(relay) => relay.node_sessions.ensure_session(context!(self, now), conn, &node_id, registers),
                    None => count_node_session(context!(self, now), conn),
                }
            }
            Effect::ResetHeartbeat(node_id) => self.note_heartbeat(now, &node_id, ttl, passed_on),
            Effect::ClearHeartbeat(node_id) => self.tasks.heartbeat_expiry.heartbeats.clear(&node_id),
            Effect::ShortenHeartbeat(node_id) => {
                self.tasks.heartbeat_expiry.heartbeats.shorten(now, &node_id);
                self.tasks.liveness.on_leaving(now, &node_id);
            }
            Effect::RemoveIfSilent(node_id) => self.tasks.liveness.dismiss(now, &node_id),
            Effect::Ping(ping) => self.tasks.liveness.on_ping(now, &ping),
            Effect::Propose(command) => self.writes.propose_own(command, OwnProposal::Other),
            Effect::Reload => self.outputs.output(Output::Reload),
            // The caller is answered before the server stops.
            Effect::Drain => self.outputs.output(Output::Stop),
            Effect::Reseal | Effect::ForgetKey(_) | Effect::ReportUsage => {}
        }
    }
}
