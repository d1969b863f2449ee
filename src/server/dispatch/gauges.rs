//! Passes process statistics to the state machines, and collects the state machines' gauges into the metrics.

use std::time::Duration;

use crate::api::Ctx;
use crate::api::node::silence::silent_nodes;
use crate::api::operator::autopilot;
use crate::api::operator::status::data_fill;
use crate::api::service::read::listing_right;
use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::http::Scraper;
use crate::server::context::context;
use crate::server::io::ProcessStats;
use crate::server::report::stats;
use crate::state::State;
use crate::state::service::{Service, Status};
use crate::wire::entry::liveness::Contact;

/// Maximum number of services that have series of their own.
const SERVICE_SERIES_MAX: usize = 200;

fn set_service_gauges(metrics: &mut Metrics, state: &State) {
    for status in Status::ALL {
        metrics.set_labelled(Id::ServiceInstances, status.as_str(), state.instance_count(status) as f64);
    }
    let unavailable = state.impaired_services().take_while(|service| service.counts.healthy() == 0);
    metrics.set(Id::ServicesUnavailable, unavailable.count() as f64);
}

/// Sets the gauges that name services, for those that the caller may list. The unhealthy instances of all others are
/// summed up under `*`, so that every caller can alert on the total.
fn name_services(metrics: &mut Metrics, state: &State, may_list: impl Fn(&Service) -> bool) {
    metrics.clear_labelled(Id::ServiceUnlisted);
    metrics.clear_labelled(Id::ServiceListed);
    let mut unnamed: usize = state.impaired_services().map(|service| service.counts.unhealthy()).sum();
    for service in state.impaired_services().filter(|service| may_list(service)).take(SERVICE_SERIES_MAX) {
        let labels = format!("{},{}", service.namespace, service.name);
        metrics.set_labelled(Id::ServiceUnlisted, &labels, service.counts.unhealthy() as f64);
        metrics.set_labelled(Id::ServiceListed, &labels, service.counts.healthy() as f64);
        unnamed -= service.counts.unhealthy();
    }
    metrics.set_labelled(Id::ServiceUnlisted, "*,*", unnamed as f64);
}

impl Server {
    pub(super) fn on_process(&mut self, now: Instant, stats: &ProcessStats) {
        stats::note_process(&mut self.outputs.metrics, stats);
        self.ctx.acl_bootstrap_reset = stats.acl_bootstrap_reset;
        self.conns.capacity.by_descriptors = stats.connections_max.unwrap_or(usize::MAX);
        self.space.free_inodes = stats.free_inodes;
        self.dns.recursors.gateways.clone_from(&stats.gateways);
        self.dns.recursors.own_addresses.clone_from(&stats.own_addresses);
        if std::mem::replace(&mut self.space.is_gone, stats.data_dir_is_gone) != stats.data_dir_is_gone {
            self.check_space(now);
        }
        if let Some(free_bytes) = stats.disk_free_bytes {
            self.note_space(now, free_bytes, stats.disk_surplus_bytes);
        }
        self.quotas.check_namespaces(context!(self, now));
        self.status.note_certificates(&stats.certificates);
        self.health.observations.on_process(now, stats);
        self.restores.check_backup(now);
        if self.leader.gives_up_keys(now) {
            self.begin_to_serve(now);
        }
        if let Some(enrolled) = &mut self.enrolled {
            enrolled.scan_enrolments(context!(self, now));
        }
    }

    /// Updates all gauges to their current values.
    pub(super) fn refresh_gauges(&mut self) {
        self.conns.count(&mut self.outputs.metrics);
        self.budget.count(&mut self.outputs.metrics);
        let state = self.current_state.load_full();
        let leads = self.ctx.is_leader;
        for (id, value) in [
            (Id::Calls, self.calls.len()),
            (Id::Parked, self.parking.parked.waiters()),
            (Id::ParkedGroups, self.parking.parked.groups()),
            (Id::Held, self.calls.held()),
            (Id::ForwardedInFlight, self.forwarding.count(&mut self.outputs.metrics)),
            (Id::Subscribers, self.streams.subscribers()),
            (Id::EventsBuffered, self.streams.events.len()),
            (Id::EventsBufferedBytes, self.streams.events.bytes()),
            (Id::AgentsHeard, state.agent_count(Contact::Heard)),
            (Id::HeartbeatActive, self.tasks.heartbeat_expiry.heartbeats.len()),
            (Id::Nodes, state.node_count()),
            (Id::NodesReady, state.ready_node_count()),
            (Id::NodesSilent, silent_nodes(&state).count()),
            (Id::Variables, state.var_count()),
            (Id::Versions, state.version_count()),
            (Id::HistoryBytes, usize::try_from(state.history_bytes()).unwrap_or(usize::MAX)),
            (Id::VersionsDropped, usize::try_from(state.early_drops().count).unwrap_or(usize::MAX)),
            (Id::Locks, state.lock_count()),
            (Id::KvHeld, state.kv_held_count(None)),
            (Id::KvSessions, state.kv_session_count()),
            (Id::Sessions, state.session_count()),
            (Id::SessionAnswerBytes, state.session_answer_bytes()),
            (Id::LockWaiters, self.lock_queue.len()),
            (Id::NodeConns, self.conns.nodes.len()),
            (Id::Leader, usize::from(leads)),
        ] {
            self.outputs.metrics.set(id, value as f64);
        }
        match &self.relay {
            Some(relay) => {
                relay.count(&mut self.outputs.metrics);
                self.lookups.count(&mut self.outputs.metrics);
            }
            None => {
                set_service_gauges(&mut self.outputs.metrics, &state);
                let fill = data_fill(&state, &self.ctx);
                self.outputs.metrics.set(Id::DataBytes, fill.bytes as f64);
                self.outputs.metrics.set(Id::DataSpace, fill.room_bytes as f64);
                self.outputs.metrics.set(Id::DataFill, fill.ratio());
            }
        }
        self.outputs.metrics.set(Id::KvKeys, state.kv_usage().variables as f64);
        self.outputs.metrics.set(Id::KvBytes, state.kv_usage().bytes as f64);
        self.outputs.metrics.set(Id::RaftApplied, state.index().0 as f64);
        for (id, value) in self.tasks.backups.gauges(self.stalls.last_input) {
            self.outputs.metrics.set(id, value);
        }
        self.outputs.metrics.set(Id::RaftTerm, self.leader.known.term.0 as f64);
        self.outputs.metrics.clear_labelled(Id::MemberHealthy);
        // Only the leader knows how far each member's log reaches.
        if leads {
            let ctx = Ctx { raft: self.raft_status(), last_contact: Duration::ZERO, ..self.ctx.clone() };
            for (name, is_healthy) in autopilot::health_by_name(&state, &ctx) {
                self.outputs.metrics.set_labelled(Id::MemberHealthy, name, f64::from(is_healthy));
            }
        }
    }

    /// Leaves only those names of services in the gauges that a caller may know.
    pub(super) fn name_services_for(&mut self, scraper: &Scraper) {
        let (state, metrics) = (self.current_state.load(), &mut self.outputs.metrics);
        match &self.relay {
            None => name_services(metrics, &state, listing_right(&scraper.token, &state, &self.ctx)),
            // With an enrolment, every local program may look up services.
            Some(relay)
                if (scraper.is_local && self.settings.enrolment.is_some()) || relay.server_rules.lacks_acls() => {}
            Some(_) => metrics.sum_up(Id::RelayChecksFailing),
        }
    }

    /// Returns all metrics, with the gauges brought up to date.
    pub fn metrics(&mut self) -> &Metrics {
        self.refresh_gauges();
        if self.relay.is_none() {
            self.name_services_for(&Scraper::default());
        }
        &self.outputs.metrics
    }
}
