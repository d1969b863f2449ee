//! The one loop that drains the queues of the server's parts.
//!
//! No other method drains a queue, so a method that runs is never entered again.

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::dns::Client;
use crate::server::io::{ClusterOutput, Output};
use crate::server::relay::role::RelayRole;

use super::health::HealthEffect;

/// A part of an input's work that must wait until everything before it has had its effects.
pub(in crate::server) enum Stage {
    /// Tell the leader's tasks and the key files of the entries that have been applied.
    Noticed,
    /// Continue the work that needs the keys that have been loaded.
    KeysLoaded,
    /// Close a half-closed connection if it waits for a long reply.
    HalfClosed(ConnId),
    /// Remove a connection whose socket has failed.
    Failed(ConnId),
    /// Handle one of the DNS messages that have arrived together on a connection.
    DnsMessage(ConnId, Vec<u8>),
    /// Move a relay's reads to Nomad's new leader.
    NomadLeader,
    /// Handle the deadlines of calls.
    CallsDue,
    /// Handle the deadlines of streams, the leader's tasks, keys, other servers and outbound calls.
    ClusterDue,
    /// Handle the deadlines of forwarded calls, and send the batches.
    ForwardingDue,
    /// Continue at most this number of the queries that move or wait for an equal one.
    QueriesDue(usize),
    /// Give old results to the lookups that are late.
    LookupsDue,
    /// Handle the remaining deadlines, and take a step of the parked queries and the subscribers.
    OthersDue,
    /// End the streams and connections of a server that drains.
    Drained,
    /// Check health, send an overdue ping, and stop the agent of a relay that has drained.
    End(HealthEffect),
}

impl Server {
    /// Drains all queues, always the first of these that is not empty:
    ///
    /// 1. The changes of the server itself: the events of other servers, then the actions of the space monitor, the
    ///    leader's tasks, the key ring and restores. A call therefore sees the newest members and keys, and locks get
    ///    their grace before the renewals that waited for a leader.
    /// 2. The outputs of outbound calls, then a relay's events, its agent's steps and the actions of streams.
    /// 3. The steps of calls.
    /// 4. The notices of the consensus thread. A writer is answered before the queries that its write wakes, because
    ///    those run in a later input.
    /// 5. The events of connections, one connection after another. They follow the notices, so that the replies to one
    ///    batch of entries are sent together.
    /// 6. The input's stages.
    /// 7. The requests of this server's own sessions.
    /// 8. The outbound calls that queue for a stream.
    ///
    /// The loop ends, because whatever is tried again waits for a timer or for another input.
    pub(in crate::server) fn settle(&mut self, now: Instant) {
        loop {
            if let Some(event) = self.peers.poll_event() {
                self.on_peer_event(now, event);
            } else if let Some(action) = self.space.poll_action() {
                self.on_space_action(now, action);
            } else if let Some(action) = self.tasks.poll_action() {
                self.on_task_action(now, action);
            } else if let Some(action) = self.keys.poll_action() {
                self.on_keyring_action(now, action);
            } else if let Some(action) = self.restores.poll_action() {
                self.on_restore_action(now, action);
            } else if let Some(output) = self.forwarding.outbound.poll_output() {
                self.on_outbound_output(now, output);
            } else if let Some(event) = self.relay.as_mut().and_then(RelayRole::poll_event) {
                self.on_relay_event(now, event);
            } else if let Some((id, step)) = self.relay.as_mut().and_then(|relay| relay.agent.changes.poll_step()) {
                self.on_agent_step(now, id, step);
            } else if let Some(action) = self.streams.poll_action() {
                self.on_stream_action(now, action);
            } else if let Some((id, next)) = self.calls.poll_step() {
                self.advance_call(now, id, next);
            } else if let Some(notice) = self.notices.pop_front() {
                self.on_notice(now, notice);
            } else if let Some((id, event)) = self.conns.table.poll_event() {
                self.on_event(now, id, event);
            } else if let Some(stage) = self.stages.pop_front() {
                self.on_stage(now, stage);
            // The key of a session that is opened now would follow the conversion of secrets in the log.
            } else if self.forwarding.stamps.has_action() && !self.tasks.conversion.is_in_flight {
                self.drive_own_sessions(now);
            } else if !self.forwarding.outbound.send_queued(now, &mut self.conns.table) {
                break;
            }
        }
        self.watch_dials(now);
        // Bytes leave last, so that the audit line of a call precedes its reply.
        while let Some(output) = self.conns.table.poll_output() {
            self.outputs.output(super::conns::socket_output(output));
        }
        if let Some(inputs) = self.writes.take_inputs() {
            self.outputs.output(ClusterOutput::Consensus(inputs));
        }
        if let Some(proposals) = self.writes.take(now) {
            self.outputs.output(Output::Propose(proposals));
        }
        self.exit_when_drained(now);
    }

    fn on_stage(&mut self, now: Instant, stage: Stage) {
        match stage {
            Stage::Noticed => self.on_noticed(now),
            Stage::KeysLoaded => self.on_keys_loaded(now),
            Stage::HalfClosed(conn) => self.close_if_endless(now, conn),
            Stage::Failed(conn) => {
                self.on_closed(now, conn, false);
                self.conns.table.forget(conn);
            }
            Stage::DnsMessage(conn, message) => self.on_dns_message(now, Client::Tcp(conn), &message),
            Stage::NomadLeader => {
                for id in self.forwarding.forwarded_to(|_| true) {
                    self.forward(now, id, |forwarding, cx| forwarding.repeat_at_leader(cx, id));
                }
            }
            Stage::CallsDue => self.on_calls_due(now),
            Stage::ClusterDue => self.on_cluster_due(now),
            Stage::ForwardingDue => self.on_forwarding_due(now),
            Stage::QueriesDue(left) => self.on_queries_due(now, left),
            Stage::LookupsDue => self.on_lookups_due(now),
            Stage::OthersDue => self.on_others_due(now),
            Stage::Drained => self.end_streams_and_conns(now),
            Stage::End(effect) => self.on_input_end(now, effect),
        }
    }
}
