//! The one loop that drains the queues of the server's parts.
//!
//! No other method drains a queue or takes a call's next step, so a method that runs is never entered again.

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::io::{ClusterOutput, Output};
use crate::server::relay::role::RelayRole;

use super::health::HealthEffect;

/// A part of an input's work that must wait until everything before it has had its effects.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum Stage {
    /// The notices of the consensus thread have been handled.
    Noticed,
    /// The keys of an input are in use.
    KeysLoaded,
    /// The events of a connection whose peer has closed its sending half have been handled.
    HalfClosed(ConnId),
    /// The events of a connection whose socket has failed have been handled.
    Failed(ConnId),
    /// Handle the deadlines of streams, the leader's tasks, keys, other servers and outbound calls.
    ClusterDue,
    /// Handle the deadlines of forwarded calls, and send the batches.
    ForwardingDue,
    /// Continue at most this number of the queries that wait for an equal one.
    SharedDue(usize),
    /// Give old results to the lookups that are late.
    LookupsDue,
    /// Handle the remaining deadlines, and take a step of the parked queries and the subscribers.
    OthersDue,
    /// The calls that waited when the drain began have been answered.
    Drained,
    /// The input has been handled.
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
            } else {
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
            Stage::ClusterDue => self.on_cluster_due(now),
            Stage::ForwardingDue => self.on_forwarding_due(now),
            Stage::SharedDue(left) => self.on_shared_due(now, left),
            Stage::LookupsDue => self.on_lookups_due(now),
            Stage::OthersDue => self.on_others_due(now),
            Stage::Drained => self.end_streams_and_conns(now),
            Stage::End(effect) => self.on_input_end(now, effect),
        }
    }
}
