//! Drives graceful shutdown: passes each stage to the state machines that still hold calls or connections.

use log::Level;

use crate::api::Access;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::forward::outbound;
use crate::server::Server;
use crate::server::context::{Next, context, shutdown};
use crate::server::io::{LEFT, Output};
use crate::server::streams::ServedStreams;
use crate::server::tables::calls::Step;
use crate::wire::methods::acquires_lock;

use super::settle::Stage;

impl Server {
    /// Begins a graceful shutdown: stops accepting, answers waiting calls and exits. A second request exits at once.
    pub(super) fn on_stop(&mut self, now: Instant) {
        self.stop_agent_if_deserted(now);
        self.with_agent(now, |agent, cx, links| agent.announce_stop(cx, links));
        let has_heir = !self.shutdown.is_stopping() && self.peers.hand_over(context!(self, now));
        let action = self.shutdown.on_stop(now, has_heir);
        self.apply_shutdown_action(now, action);
    }

    /// Like [`Server::on_stop`], but a node agent first leaves its cluster. A repetition changes nothing.
    pub(super) fn on_leave(&mut self, now: Instant) {
        if self.relay.is_none() {
            self.on_stop(now);
        } else if !self.shutdown.is_stopping() {
            self.shutdown.on_leave(now);
            self.begin_departure(now);
        }
    }

    /// Asks the leader to remove this server. With a shared log, votes count for nothing and no server could return.
    pub(super) fn give_up_vote(&mut self, now: Instant) {
        if !self.settings.shares_log {
            self.shutdown.give_up_vote();
            self.peers.broadcast_status(context!(self, now));
            self.peers.attend_to_leavers(context!(self, now));
        }
    }

    /// Stops the agent of a relay that is shutting down, once it has no clients. Until then no other process can take
    /// its place, so it goes on checking and pinging.
    pub(super) fn stop_agent_if_deserted(&mut self, now: Instant) {
        if self.relay.as_ref().is_some_and(|relay| relay.agent.is_active()) && self.conns.accepted() == 0 {
            self.with_agent(now, |agent, cx, links| agent.stop(cx, links, true));
        }
    }

    /// Advances the shutdown from handover to draining, if another server has become leader or an agent has left.
    pub(super) fn drain_after_handover(&mut self, now: Instant) {
        let is_departure = self.relay.is_some() && self.shutdown.is_handing_over();
        let action =
            self.shutdown.on_leader(now, if is_departure { self.has_departed() } else { self.leader.is_another() });
        if is_departure && action.is_some() {
            self.end_departure(now);
        }
        self.apply_shutdown_action(now, action);
    }

    pub(super) fn on_shutdown_due(&mut self, now: Instant) {
        self.drain_after_handover(now);
        let action = self.shutdown.take_hand_back(now);
        self.apply_shutdown_action(now, action);
    }

    pub(super) fn exit_when_drained(&mut self, now: Instant) {
        // A closed port refuses questions, so resolvers need not wait for their timeout.
        if self.conns.is_draining && self.dns.close_if_idle() {
            self.outputs.output(Output::CloseDns);
        }
        let is_active =
            || self.relay.as_ref().is_some_and(|relay| relay.agent.is_active() || self.forwarding.is_closing_session());
        let is_deserted =
            || self.conns.accepted() == 0 && !self.conns.table.has_parting() && !is_active() && self.dns.is_idle();
        let action = self.shutdown.poll_exit(now, is_deserted);
        self.apply_shutdown_action(now, action);
    }

    /// Performs the next stage of the shutdown.
    pub(super) fn apply_shutdown_action(&mut self, now: Instant, action: Option<shutdown::ShutdownAction>) {
        match action {
            None => {}
            Some(shutdown::ShutdownAction::HandOver) => {
                self.lock_queue.order.end_pause();
                self.on_lock_order_due(now);
                self.peers.broadcast_status(context!(self, now));
            }
            Some(shutdown::ShutdownAction::Drain) => self.drain(now),
            Some(shutdown::ShutdownAction::HandBack(arrived_by)) => self.hand_back(now, arrived_by),
            Some(shutdown::ShutdownAction::Exit { status, in_time }) => {
                if !in_time {
                    let (open, calls) = (self.conns.table.len(), self.calls.len());
                    let text = format!("drain timeout: closing what is left: connections={open} calls={calls}");
                    self.outputs.log(Level::Warn, text);
                }
                let has_left = self.shutdown.is_leaving() && self.relay.is_some();
                self.outputs.output(Output::Exit { status: if has_left && status == 0 { LEFT } else { status } });
            }
        }
    }

    fn drain(&mut self, now: Instant) {
        self.outputs.log(Level::Info, "closing server RPC connection: draining".to_owned());
        self.conns.is_draining = true;
        self.outputs.output(Output::StopAccepting);
        // HTTP responses from here on announce that their connection closes.
        self.conns.drain_http(now);
        self.forwarding.forward_due_batches(context!(self, now));
        self.end_waits(now);
        self.stages.push_back(Stage::Drained);
    }

    pub(super) fn end_streams_and_conns(&mut self, now: Instant) {
        self.with_streams(now, ServedStreams::end_all);
        self.peers.broadcast_status(context!(self, now));
        self.conns.drain(now);
    }

    /// Ends the waits of all parked, queued and held calls, here or at another server, so that they are answered with
    /// the current state.
    fn end_waits(&mut self, now: Instant) {
        for id in self.calls.ids() {
            let parked = self.parking.cut_short(context!(self, now), id);
            self.forward(now, id, |forwarding, cx| parked.unwrap_or_else(|| forwarding.recall_query(cx, id)));
            self.end_lock_wait(now, id);
        }
        self.with_agent(now, |agent, cx, links| {
            agent.changes.end_waits(now);
            agent.advance_changes(cx, links);
        });
        // After a successful handover, the held calls go to the new leader.
        if self.forwarding.known_leader(context!(self, now)).elsewhere {
            return self.calls.retry_held();
        }
        for id in self.calls.all_held() {
            let leader = self.leader.view();
            self.calls.resume(id, Next::after_hold(leader));
        }
    }

    /// Ends a call's wait for a lock.
    fn end_lock_wait(&mut self, now: Instant, id: CallId) {
        let Some(active) = self.calls.active(id) else { return };
        let is_waiter = active.fields.wait_time > 0 && acquires_lock(active.query.method.name);
        match active.step() {
            // The server or relay that forwarded the call retries it elsewhere for the remaining time.
            Step::Queued { .. } if active.fields.caller.is_some() => self.calls.resume(id, Next::no_leader()),
            Step::Queued { .. } => self.lock_queue.run_turn(context!(self, now), id, true),
            // Only the leader knows whether it has just granted the lock. It is asked again under the same sequence
            // number, without a wait, and its answer also settles the first attempt.
            Step::Forwarded(_) if is_waiter && active.stamp.is_some() => {
                self.take_back(now, id);
                self.calls.resume(id, Next::Route);
            }
            _ => {}
        }
    }

    /// Fails the calls that arrived by the given time and still only wait: for a leader, for a connection, or for a
    /// server that should have ended their wait.
    fn hand_back(&mut self, now: Instant, arrived_by: Instant) {
        for id in self.calls.ids() {
            let is_unsent = self.is_unsent(id);
            let Some(active) = self.calls.active(id).filter(|active| active.since <= arrived_by) else { continue };
            let only_waits = match active.step() {
                Step::Held { .. } | Step::CatchingUp { .. } => true,
                Step::Forwarded(_) | Step::Sharing { .. } => is_unsent || active.may_wait(),
                _ => false,
            };
            if only_waits {
                self.take_back(now, id);
                self.calls.resume(id, Next::no_leader());
            }
        }
    }

    /// Whether a call waits for a connection to another server.
    fn is_unsent(&mut self, id: CallId) -> bool {
        let forwarded = self.calls.active(id).and_then(|active| active.forwarded_mut());
        matches!(forwarded.and_then(|it| self.forwarding.outbound.stage(it.ticket)), Some(outbound::Stage::Waiting(_)))
    }

    /// Stops forwarding a call. A write that has left may still be applied, so an error then reports an unknown outcome.
    fn take_back(&mut self, now: Instant, id: CallId) {
        let has_left = !self.is_unsent(id);
        if self.forwarding.cancel_forward(context!(self, now), id).is_some()
            && let Some(active) = self.calls.active(id)
        {
            active.maybe_applied |= has_left && active.query.method.access == Access::Write;
        }
    }
}
