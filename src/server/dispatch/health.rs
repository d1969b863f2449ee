//! Checks the server's health, and passes the list of conditions to everything that reports it.

use crate::base::health::{Condition, Severity};
use crate::base::time::Instant;
use crate::forward::route::after_hold;
use crate::server::Server;
use crate::server::context::context;
use crate::server::context::leader::Standing;
use crate::server::io::Input;
use crate::server::report::health::symptoms::{Observations, Subjects, Symptom};
use crate::server::streams::ServedStreams;
use crate::server::tasks::history;
use crate::server::waiting::holding::loss_limit;

/// The effect of an input on the checks of health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum HealthEffect {
    /// The input changes nothing.
    None,
    /// The input is a timeout, which must not cause another.
    Timeout,
    /// The input may change health, which the next regular check finds out.
    Later,
    /// Health is to be checked right after the input.
    AtOnce,
}

impl HealthEffect {
    pub(super) fn of(input: &Input<'_>) -> HealthEffect {
        match input {
            Input::Heard(_) | Input::LogLine(_) => HealthEffect::None,
            Input::Timeout => HealthEffect::Timeout,
            Input::Process(_) | Input::Stop | Input::Leave | Input::DumpMetrics => HealthEffect::AtOnce,
            _ => HealthEffect::Later,
        }
    }
}

impl Server {
    /// Checks health after an input if that is due, and probes the leader if necessary.
    pub(super) fn watch_health(&mut self, now: Instant, effect: HealthEffect) {
        if effect == HealthEffect::None {
            return;
        }
        let is_due = self.health.is_due(now);
        if is_due {
            self.resize_budget();
            self.health.outages.probe(context!(self, now), &mut self.forwarding);
        }
        if self.health.take_urgency() || is_due || effect == HealthEffect::AtOnce {
            self.check_health(now);
        }
        if effect != HealthEffect::Timeout || !is_due {
            self.health.arm();
        }
    }

    /// Leaves stale reads and events to the leader while this server is behind for lack of disk space, which may last for
    /// good. On a slow link it serves them itself, since forwarding would load that link.
    fn note_lag(&mut self, now: Instant) {
        let is_behind = self.health.observations.lag.behind_since.is_some();
        let stays_behind = is_behind && (self.leader.is_stuck || self.space.holds_back_log());
        self.leader.is_stuck = !self.leader.known.is_self && (stays_behind || self.space.refuses_entries());
        if self.leader.is_stuck && self.forwarding.known_leader(context!(self, now)).elsewhere {
            self.parking.reroute_reads();
            self.with_streams(now, ServedStreams::end_subscriptions);
        }
    }

    /// Ends the event streams of a server that lacks news, and has the relays told if it is behind.
    fn note_news(&mut self, now: Instant) {
        let Observations { news, lag, .. } = &mut self.health.observations;
        let progress = (self.notified_index, lag.awaits_entries());
        let limit = loss_limit(&self.settings).max(2 * self.settings.sign_interval);
        let lacks_news = news.is_lacking(now, limit, &self.leader, progress);
        let is_behind = lacks_news || lag.behind_since.is_some();
        self.leader.lacks_news = lacks_news;
        if lacks_news {
            let error = after_hold(self.leader.view());
            self.with_streams(now, |streams, cx| streams.end_current_subscriptions(cx, error));
        }
        if std::mem::replace(&mut self.leader.is_behind, is_behind) != is_behind && !self.peers.is_alone() {
            self.peers.broadcast_status(context!(self, now));
            self.refresh_servers(now);
        }
    }

    /// Brings the list of conditions and the unit's status up to date.
    pub(super) fn check_health(&mut self, now: Instant) {
        self.drive_renewal(now);
        self.note_standing(now);
        self.health.outages.check(now, &mut self.calls);
        let subjects = Subjects {
            peers: &self.peers,
            forwarding: &self.forwarding,
            relay: self.relay.as_ref(),
            lookups: &self.lookups,
            backups_fail: self.tasks.backups.is_failing(),
            keys: [self.tasks.reencryption.condition(), self.keys.files.condition()],
        };
        let mut symptoms = self.health.observations.gather(context!(self, now), &subjects);
        symptoms.extend(self.budget.state.check(&self.current_state.load(), &self.ctx).map(Symptom::Certain));
        symptoms.extend(self.budget.fill.check(&self.current_state.load(), &self.ctx).map(Symptom::Certain));
        symptoms.extend(history::condition(&self.current_state.load(), self.ctx.wall).map(Symptom::Certain));
        symptoms.extend(self.dns.conditions(now, &self.settings).map(Symptom::Certain));
        symptoms.extend(self.http.registrations.condition(now).map(Symptom::Certain));
        symptoms.extend(self.recovery_key_condition().map(Symptom::Certain));
        let of_sites = self.forwarding.site_conditions(&self.settings.datacenter, &self.current_state.load());
        symptoms.extend(of_sites.map(Symptom::Certain));
        symptoms.extend(self.capacity_condition().map(Symptom::Certain));
        if let Some(enrolled) = &self.enrolled {
            let mut own = enrolled.renewer.condition();
            if let Some(refusal) = own.take_if(|_| self.leader.standing == Standing::Revoked) {
                symptoms.insert(0, Symptom::Certain(Condition { severity: Severity::Unavailable, ..refusal }));
            }
            let departures = self.tasks.departures.condition(&self.current_state.load());
            let conditions = [own, enrolled.scan.condition(), self.handover_condition(), departures];
            symptoms.extend(conditions.into_iter().flatten().map(|one| Symptom::IfLasting(one.name, one)));
        }
        self.note_lag(now);
        if self.relay.is_none() {
            self.note_news(now);
        }
        let is_busy = self.writes.stalled_since().is_some();
        if self.health.update(now, symptoms, is_busy, &mut self.outputs) {
            self.peers.conditions = self.health.to_wire();
            self.share_conditions();
            if let Some(relay) = &mut self.relay {
                relay.agent.set_conditions(&self.peers.conditions);
            }
        }
        // The last status of a process says why it ends.
        if !self.shutdown.has_ended() {
            self.status.report(context!(self, now), self.health.conditions());
        }
    }
}
