//! The methods of [`Server`], which pass each input to the state machine that it concerns, and that machine's results
//! on to the next. No other module depends on `Server`.
//!
//! To follow a request, start at [`Server::handle_input`], then read `settle.rs`, `conns.rs` and `calls.rs`.

// `context!` always yields a mutable borrow, even for a function that only reads.
#![allow(clippy::unnecessary_mut_passed)]

mod budget;
mod calls;
mod capacity;
mod cluster;
mod conns;
mod dns;
mod enrolment;
mod gauges;
pub(super) mod halves;
mod health;
mod history;
mod jobs;
mod large_replies;
mod lookups;
mod notices;
mod outbound;
mod parked;
mod parsing;
mod relay;
mod restore;
pub(super) mod settle;
mod shutdown;
mod sites;
mod space;
mod streams;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::time::{Instant, WallTime};

use self::health::HealthEffect;
use self::settle::Stage;
use super::Server;
use super::context::context;
use super::dns::Client;
use super::forwarding::SHARED_A_STEP;
use super::io::{Input, Output, Reload, ServerOrder, TlsReload};
use super::lookups::Lookups;
use super::relay::role::RelayRole;
use super::report::stats;
use super::streams::ServedStreams;
use super::tasks::Input as TaskInput;
use super::tasks::liveness::LONG_OUTAGE;

impl Server {
    /// Handles one input. Afterwards, call [`Server::poll_output`] until it returns `None`.
    pub fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input<'_>) {
        let effect = HealthEffect::of(&input);
        self.conns.table.begin_step();
        self.accept(now, wall, input);
        if effect != HealthEffect::None || self.shutdown.is_draining() {
            self.stages.push_back(Stage::End(effect));
        }
        self.settle(now);
    }

    /// Passes an input to the part that it concerns.
    fn accept(&mut self, now: Instant, wall: WallTime, input: Input<'_>) {
        self.ctx.wall = wall;
        self.ctx.last_contact = self.leader.heard.map_or(Duration::MAX, |heard| now.since(heard));
        self.ctx.behind_for = self.health.observations.lag.behind_since.map(|since| now.since(since));
        self.ctx.health_unrecorded_for = self.space.unrecorded_for(now);
        self.detect_stall(now);
        match input {
            Input::Datagram { socket, peer, asked, bytes } => {
                self.on_dns_message(now, Client::Udp { socket, peer, asked }, bytes)
            }
            Input::FromRecursor { ticket, result } => self.dns.on_recursor(context!(self, now), ticket, result),
            Input::Accepted { conn, listener, peer } => self.on_accepted(now, conn, listener, peer),
            Input::Received { conn, bytes } if self.dns.streams.has(conn) => self.on_dns_bytes(now, conn, bytes),
            Input::Eof { conn } if self.dns.streams.has(conn) => self.dns.streams.end(context!(self, now), conn),
            Input::Failed { conn, .. } if self.dns.streams.has(conn) => {
                self.dns.streams.close(context!(self, now), conn)
            }
            Input::OwnerConnected { conn, uid } => self.conns.set_owner_uid(conn, uid),
            Input::Received { conn, bytes } => self.on_received(now, conn, bytes),
            Input::Eof { conn } => self.on_eof(now, conn),
            Input::Failed { conn, error } => self.on_failed(now, conn, &error),
            Input::Dialled { ticket, conn, peer } => self.on_dialled(now, ticket, conn, peer),
            Input::Resolved { ticket, addresses } => self.on_name_resolved(now, ticket, &addresses),
            Input::DialFailed { ticket, error } => self.on_dial_failed(now, ticket, &error),
            Input::ClusterKept => self.peers.on_cluster_kept(context!(self, now)),
            Input::SecretKept => self.peers.on_secret_kept(context!(self, now)),
            Input::SnapshotChunk { ticket, number, bytes, last } => {
                self.peers.transfers(context!(self, now), |sent, links| {
                    sent.on_chunk(now, links, ticket, (number, bytes, last))
                });
            }
            Input::SnapshotWhole { ticket, result } => {
                self.peers
                    .transfers(context!(self, now), |received, links| received.on_received(links, ticket, result));
            }
            Input::KeyFiles(files) => {
                self.peers.exchange(context!(self, now), |keys, ring, links| keys.on_files(ring, links, files))
            }
            Input::KeyKept { key_id, error } => self.on_key_kept(now, &key_id, error),
            Input::BackedUp(report) => self.drive_tasks(now, TaskInput::BackedUp(&report)),
            Input::Ran { job, outcome } => self.on_job_done(now, job, outcome),
            Input::Notices(notices) => self.on_notices(now, notices),
            Input::AuditSynced { ticket, is_durable } => self.on_audit_synced(now, ticket, is_durable),
            Input::SavedBeforeRestore { id, result } => self.on_saved_before_restore(id, result),
            Input::NotEnqueued { id } => self.on_not_enqueued(now, id),
            Input::Keys { signer, cipher } => self.on_keys(signer, cipher),
            Input::NoKey { error } => self.keys.on_no_key(&error),
            Input::LogLine(line) => self.with_streams(now, |streams, cx| streams.on_log_line(cx, &line)),
            Input::Reload(reload) => self.on_reload(now, *reload),
            Input::Certificates(tls) => self.on_certificates(now, *tls),
            Input::ReloadEnded(result) => {
                self.health.observations.has_refused_reload = result.is_err();
                self.health.check_soon();
                self.reloads.on_reload_ended(context!(self, now), result)
            }
            Input::ServicesReloaded(result) => self.on_node_setup(now, result),
            Input::KeysFetched(source, result) => {
                self.ctx.fetched_keys = self.key_fetches.on_fetched(context!(self, now), source, result);
            }
            Input::Renewed(result) => self.on_renewed(now, *result),
            Input::Stop => self.on_stop(now),
            Input::Leave => self.on_leave(now),
            Input::MachineStops => self.with_agent(now, |agent, cx, _| agent.withdraw(cx)),
            Input::Order(ServerOrder::Join(address)) => self.peers.join(context!(self, now), &address),
            Input::Order(ServerOrder::Leave) => self.give_up_vote(now),
            Input::Order(ServerOrder::Report { ticket, token }) => self.report_metrics(ticket, token),
            Input::FromOwnServer(report) => self.on_server_report(now, report),
            Input::Node(input) => self.with_agent(now, |agent, cx, links| agent.on_input(cx, links, input)),
            Input::DumpMetrics => {
                self.metrics();
                stats::dump_metrics(&mut self.outputs);
            }
            Input::Heard(until) => self.stalls.on_input_read(until),
            Input::Resume { is_same } => self.resume_deferred(now, is_same),
            Input::Timeout => self.on_timeout(now),
            Input::DiskSpace { free_bytes, surplus_bytes } => self.note_space(now, free_bytes, surplus_bytes),
            Input::Process(stats) => self.on_process(now, &stats),
        }
    }

    fn on_input_end(&mut self, now: Instant, effect: HealthEffect) {
        self.watch_health(now, effect);
        if self.relay.as_ref().is_some_and(|relay| relay.agent.has_overdue_ping(now, &self.forwarding)) {
            self.with_agent(now, |agent, cx, links| agent.ping(cx, links));
        }
        if self.relay.is_some() && self.shutdown.is_handing_over() {
            self.drain_after_handover(now);
        }
        // Unlike a server's sessions, those of a relay count towards the limits of clients until they expire.
        if self.relay.is_some() && self.shutdown.is_draining() {
            self.stop_agent_if_deserted(now);
            self.forwarding.stamps.close_idle();
        }
    }

    /// Returns the next output for the event loop to perform.
    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.poll_output()
    }

    /// Returns the time at which to deliver [`Input::Timeout`]. A time in the past means at once, after other pending
    /// inputs.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        // Every turn of the event loop asks, and this form compiles to fewer instructions than `filter_map` and `min`.
        let never = Instant::from_nanos(u64::MAX);
        let first = self.timers().iter().fold(never, |first, (_, at)| first.min(at.unwrap_or(never)));
        (first < never).then_some(first)
    }

    /// Returns each state machine's deadline by name, which helps to find one that keeps asking for a timeout.
    pub(super) fn timers(&self) -> [(&'static str, Option<Instant>); 31] {
        let goes_on = self.streams.has_pending_notifications().then_some(Instant::ZERO);
        let [heartbeats, ends, sessions, serf_health, versions, reencryption, recovery_key, backups, purge] =
            self.tasks.deadlines();
        let [links, servers, members, other_keys, snapshots] = self.peers.deadlines();
        let renewal = self.enrolled.as_ref().and_then(|enrolled| enrolled.renewer.next());
        let [draining, handing_over] = self.shutdown.deadlines();
        let [discovery, node_sessions, server_rules, agent] =
            self.relay.as_ref().map_or([None; 4], |relay| relay.deadlines(&self.forwarding));
        [
            ("listening", self.stalls.next()),
            ("wake-ups", goes_on.or_else(|| self.next_parked_step())),
            ("connections", self.conns.table.poll_timeout().into_iter().chain(self.budget.next()).min()),
            ("calls", self.calls.next().into_iter().chain(self.lookups.next()).chain(self.dns.next()).min()),
            ("sources", self.streams.next()),
            ("metrics", self.own_server.next()),
            heartbeats,
            ends,
            sessions,
            serf_health,
            versions,
            reencryption,
            recovery_key,
            backups,
            ("keys", self.keys.next()),
            ("links to servers", links),
            ("other servers", servers),
            ("members", members),
            ("keys of others", other_keys),
            ("snapshots", snapshots),
            ("forwarding", self.forwarding.next()),
            ("servers of a relay", discovery),
            ("sessions of nodes", node_sessions),
            draining,
            handing_over,
            ("health", self.health.next().into_iter().chain(renewal).min()),
            ("rules of the servers", server_rules),
            ("node agent", agent),
            purge,
            ("audit log", self.audit_gate.next()),
            ("order of lock waiters", self.lock_queue.order.next()),
        ]
    }

    fn on_timeout(&mut self, now: Instant) {
        self.shutdown.on_due();
        self.resume_deferred(now, false);
        // Expire deadlines only up to the time by which all input has been read: a reply may be waiting in a socket.
        let read_until = self.stalls.read_until(now);
        while let Some(id) = self.conns.table.pop_due(read_until) {
            self.conns.with(now, id, |now, c| c.handle_timeout(now));
        }
        self.stages.extend([Stage::CallsDue, Stage::ClusterDue, Stage::ForwardingDue]);
        self.stages.extend([Stage::QueriesDue(SHARED_A_STEP), Stage::LookupsDue, Stage::OthersDue]);
    }

    fn on_cluster_due(&mut self, now: Instant) {
        let read_until = self.stalls.read_until(now);
        while self.with_streams(now, ServedStreams::pop_due) {}
        self.drive_tasks(now, TaskInput::Due { silent_server: self.peers.silent_server(read_until) });
        self.keys.on_due(now);
        self.check_key_files(now);
        self.peers.on_due(context!(self, now), read_until);
        self.on_lock_order_due(now);
        self.on_shutdown_due(now);
        self.on_audit_due(now, read_until);
        self.forwarding.on_outbound_due(context!(self, now));
    }

    fn on_others_due(&mut self, now: Instant) {
        self.on_dns_due(now, self.stalls.read_until(now));
        self.with_relay(now, RelayRole::on_due);
        self.on_scrapes_due(now);
        self.on_budget_due(now);
        if self.enrolled.as_ref().and_then(|enrolled| enrolled.renewer.next()).is_some_and(|at| at <= now) {
            self.drive_renewal(now);
        }
        self.step_parked(now);
        self.with_streams(now, ServedStreams::notify_batch);
    }

    fn on_reload(&mut self, now: Instant, reload: Reload) {
        self.settings.config = self.settings.reloaded(&reload.config);
        Arc::make_mut(&mut self.ctx.server).config.clone_from(&self.settings.config);
        self.conns.set_limits(&self.settings);
        if let Some((old, new)) = self.settings.relay.as_mut().zip(reload.relay) {
            if old.token != new.token && self.forwarding.accepted_token.is_none() {
                self.forwarding.stamps.token_changed();
            }
            if !new.keys.stale_lookups {
                self.lookups = Lookups::default();
            }
            *old = new;
            self.with_relay(now, RelayRole::reload);
        }
        self.tasks.backups.set(now, self.settings.backup_every, self.settings.backup_keep);
        self.on_certificates(now, reload.tls);
        self.reload_keys(now);
        self.dns.recursors.on_reload();
        self.reload_dns_token(now, reload.dns_token, false);
        self.http.info.consul_token.0 = reload.consul_token.0;
        if let Some((enrolled, held)) = self.enrolled.as_mut().zip(reload.enrolment) {
            if self.relay.is_none() {
                Arc::make_mut(&mut self.http.info.visitors).names = self.settings.own_names(Some(&held));
            }
            enrolled.renewer.on_reload(now, held);
        }
    }

    fn on_certificates(&mut self, now: Instant, tls: TlsReload) {
        self.settings.rpc_security = tls.rpc_security;
        self.settings.http_security = tls.http_security;
        self.settings.consul_security = tls.consul_security;
        self.settings.dial_tls = tls.dial_tls;
        self.update_expiry_waiver();
        self.settings.certificates = tls.certificates;
        self.with_streams(now, ServedStreams::end_revoked);
        self.conns.recheck(now, self.ctx.wall, &self.settings, &mut self.outputs, tls.tls_changed);
        self.peers.machine.on_security(now, &self.settings.rpc_security);
    }

    /// Measures the time since the previous input, for all that must tell a stall of the process from silence. Runs
    /// before each input is handled.
    fn detect_stall(&mut self, now: Instant) {
        /// The longest gap that is too short for any state machine to take for a stall.
        const GAP_MIN: Duration = Duration::from_millis(100);
        let gap = now.since(self.stalls.last_input);
        if gap >= LONG_OUTAGE && !self.leader.known.is_self {
            // A follower is never idle for so long, and may be the next leader.
            self.tasks.liveness.clock.on_stall(now, gap, self.current_state.load().agents().len());
        }
        if gap > GAP_MIN {
            self.health.after_gap(now);
            if let Some(relay) = &mut self.relay {
                relay.agent.after_gap(now, &self.forwarding);
            }
        }
        let awaits = self.leader.known.is_self && self.tasks.awaits_somebody();
        let Some(time) = self.stalls.step(now, awaits) else { return };
        self.outputs
            .log(Level::Warn, format!("this process was paused, nothing expires because of that: time={time:?}"));
        self.peers.changes.on_stall(now);
        self.drive_tasks(now, TaskInput::Stalled(time));
    }
}
