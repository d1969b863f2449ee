//! Passes process statistics to the state machines, and collects the state machines' gauges into the metrics.

use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::reach;
use crate::server::io::ProcessFacts;
use crate::server::report::stats;

impl Server {
    pub(super) fn on_process(&mut self, now: Instant, facts: &ProcessFacts) {
        stats::note_process(&mut self.voice.metrics, facts);
        self.ctx.acl_bootstrap_reset = facts.acl_bootstrap_reset;
        self.note_space(now, facts.disk_free_bytes);
        self.watched.look(reach!(self, now));
        self.status.note_certificates(&facts.certificates);
        self.status.say(reach!(self, now));
    }

    /// Updates all gauges to their current values.
    pub(super) fn refresh_gauges(&mut self) {
        self.conns.count(&mut self.voice.metrics);
        let state = self.root.load_full();
        let leads = self.ctx.is_leader;
        for (id, value) in [
            (Id::Calls, self.calls.len()),
            (Id::Parked, self.parking.parked.waiters()),
            (Id::ParkedGroups, self.parking.parked.groups()),
            (Id::Held, self.calls.held()),
            (Id::ForwardedInFlight, self.forwarding.count(&mut self.voice.metrics)),
            (Id::Subscribers, self.sources.subscribers()),
            (Id::EventsBuffered, self.sources.events.len()),
            (Id::EventsBufferedBytes, self.sources.events.bytes()),
            (Id::HeartbeatActive, self.chores.silence.heartbeats.len()),
            (Id::Nodes, state.node_count()),
            (Id::Variables, state.var_count()),
            (Id::Locks, state.lock_count()),
            (Id::Sessions, state.session_count()),
            (Id::SessionAnswerBytes, state.session_answer_bytes()),
            (Id::LockWaiters, self.lock_queue.len()),
            (Id::NodeConns, self.conns.nodes.len()),
            (Id::Leader, usize::from(leads)),
            (Id::RelayNodes, self.stand_ins.len()),
        ] {
            self.voice.metrics.set(id, value as f64);
        }
        self.voice.metrics.set(Id::RaftApplied, state.index().0 as f64);
        for (id, value) in self.chores.backups.gauges(self.ctx.wall) {
            self.voice.metrics.set(id, value);
        }
        self.voice.metrics.set(Id::RaftTerm, self.leader.known.term.0 as f64);
    }

    /// Returns all metrics, with the gauges brought up to date.
    pub fn metrics(&mut self) -> &Metrics {
        self.refresh_gauges();
        &self.voice.metrics
    }
}
