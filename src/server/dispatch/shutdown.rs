//! Drives graceful shutdown: passes each stage to the state machines that still hold calls or connections.

use log::Level;

use crate::base::time::Instant;
use crate::forward::route::after_hold;
use crate::server::Server;
use crate::server::context::reach;
use crate::server::context::shutdown;
use crate::server::io::Output;
use crate::server::peers::Peers;
use crate::server::streams::Sources;

impl Server {
    /// Begins a graceful shutdown: stops accepting, answers waiting calls and exits. A second request exits at once.
    pub(super) fn on_stop(&mut self, now: Instant) {
        let has_heir = !self.ending.is_leaving() && self.peers.hand_over(reach!(self, now));
        let act = self.ending.on_stop(now, has_heir);
        self.end_by(now, act);
    }

    /// Advances the shutdown from handover to draining, if another server has become leader.
    pub(super) fn end_when_led_elsewhere(&mut self, now: Instant) {
        let act = self.ending.on_leader(now, self.leader.is_another());
        self.end_by(now, act);
    }

    pub(super) fn end_when_drained(&mut self, now: Instant) {
        let conns = &self.conns;
        let act = self.ending.look(now, || conns.accepted() == 0 && !conns.table.has_parting());
        self.end_by(now, act);
    }

    /// Performs the next stage of the shutdown.
    pub(super) fn end_by(&mut self, now: Instant, act: Option<shutdown::Act>) {
        match act {
            None => {}
            Some(shutdown::Act::HandOver) => {
                self.with_peers(now, Peers::say_how_it_is);
                self.backups_lead(now);
            }
            Some(shutdown::Act::Drain) => self.drain(now),
            Some(shutdown::Act::Exit { status, in_time }) => {
                if !in_time {
                    let (open, calls) = (self.conns.table.len(), self.calls.len());
                    let text = format!("drain timeout: closing what is left: connections={open} calls={calls}");
                    self.voice.log(Level::Warn, text);
                }
                self.voice.output(Output::Exit { status });
            }
        }
    }

    fn drain(&mut self, now: Instant) {
        self.voice.log(Level::Info, "closing server RPC connection: draining".to_owned());
        self.conns.is_draining = true;
        self.backups_lead(now);
        self.voice.output(Output::StopAccepting);
        // HTTP responses from here on announce that their connection closes.
        self.conns.drain_http(now);
        self.answer_all_parked(now);
        self.streams(now, Sources::end_all);
        self.with_peers(now, Peers::say_how_it_is);
        self.conns.drain(now);
    }

    /// Answers all parked, queued and held calls with the current state, for shutdown.
    fn answer_all_parked(&mut self, now: Instant) {
        for id in self.calls.ids() {
            let parked = self.parking.cut_short(reach!(self, now), id);
            self.forward(now, id, |forwarding, r| parked.unwrap_or_else(|| forwarding.recall_query(r, id)));
        }
        self.run_lines(now, true);
        // After a successful handover, the held calls go to the new leader.
        if self.forwarding.known_leader(reach!(self, now)).elsewhere {
            return self.retry_held(now);
        }
        for id in self.calls.all_held() {
            let leader = self.leader.view();
            self.answer_error(now, id, after_hold(leader));
        }
    }
}
