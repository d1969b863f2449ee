//! Drives the renewal of this process's certificate, and follows a server's standing in its cluster.

use std::collections::BTreeSet;

use log::Level;

use crate::api::enrolment::lacks_authority_key;
use crate::base::health::Condition;
use crate::base::time::{Instant, format_rfc3339};
use crate::conn::Protocol;
use crate::server::Server;
use crate::server::conns::ConnOrigin;
use crate::server::context::leader::Standing;
use crate::server::context::{Next, context};
use crate::server::enrolment::renewal::{ClusterView, Source};
use crate::server::io::{Output, RenewalError, RenewalErrorKind, RenewalOrder, Renewed};
use crate::server::streams::ServedStreams;
use crate::wire::certificate::server_hosts;
use crate::wire::enrolment::RESTORE_CA_KEY;
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::first_byte::FirstByte;

impl Server {
    /// Starts a renewal if there is a reason for one.
    pub(super) fn drive_renewal(&mut self, now: Instant) {
        self.update_expiry_waiver();
        let Some(mut view) = self.enrolled.is_some().then(|| self.cluster_view(now)) else { return };
        let Some(renewer) = self.enrolled.as_mut().map(|enrolled| &mut enrolled.renewer) else { return };
        let Some(source) = renewer.step(now, self.ctx.wall, &view) else { return };
        let settings = &self.settings;
        // The handshakes of a fleet are spread over the servers.
        let first = settings.seed.checked_rem(view.servers.len() as u64).unwrap_or(0);
        view.servers.rotate_left(usize::try_from(first).unwrap_or(0));
        let known = [&view.servers, &renewer.held.servers, settings.relay_servers(), &settings.join];
        let mut seen = BTreeSet::new();
        let mut servers: Vec<String> = known.into_iter().flatten().cloned().collect();
        // A server that is cut off would give itself the same CA again.
        seen.extend(view.is_cut_off.then(|| settings.advertise_rpc.clone()));
        servers.retain(|address| seen.insert(address.clone()));
        let expiry_waiver = settings.rpc_security.expiry_waiver.clone();
        let mut order =
            RenewalOrder { servers, server_id: String::new(), hosts: Vec::new(), own_state: None, expiry_waiver };
        if self.relay.is_none() {
            order.hosts = server_hosts([&settings.advertise_rpc, &settings.advertise_http], &settings.name);
            order.hosts.extend_from_slice(&renewer.further_names);
            order.server_id.clone_from(&settings.server_id);
            order.own_state = (source == Source::OwnState).then(|| self.current_state.load_full());
        }
        self.outputs.output(Output::Renew(Box::new(order)));
    }

    /// Accepts expired certificates of servers only while this one can make no new ones, or they keep their old ones.
    pub(super) fn update_expiry_waiver(&self) {
        if self.enrolled.is_some() && self.relay.is_none() {
            let (state, waiver) = (self.current_state.load(), &self.settings.rpc_security.expiry_waiver);
            if !lacks_authority_key(&state, &self.ctx) && !self.is_in_handover() {
                return waiver.withdraw();
            }
            let servers = state.enrolments().filter(|row| row.role == EnrolledRole::Server && row.revoked_at.is_none());
            waiver.grant(state.enrolments_index().0, || servers.map(|row| row.id.clone()).collect());
        }
    }

    fn is_in_handover(&self) -> bool {
        let state = self.current_state.load();
        state.authorities().is_some_and(|present| present.handover(self.ctx.wall.unix_seconds()).is_some())
    }

    /// Reports a handover, which only an operator can end before the servers' certificates have expired.
    pub(super) fn handover_condition(&self) -> Option<Condition> {
        let cause = "the CA is replaced, but the servers still use certificates of the old one, whose key is lost";
        let remedy = "unless \"holdfast ca rotate --compromised\" is still running, repeat it with --force, as root \
                      on a server";
        self.is_in_handover().then(|| Condition::degraded("ca_handover", cause, remedy))
    }

    fn cluster_view(&mut self, now: Instant) -> ClusterView {
        let mut view = if let Some(relay) = &self.relay {
            let is_cut_off = !relay.discovery.reaches_a_server(&self.forwarding.servers);
            let has_leader = !is_cut_off && !relay.discovery.lacks_leader();
            ClusterView {
                generation: relay.discovery.generation,
                servers: if self.settings.has_fixed_servers() { Vec::new() } else { relay.discovery.addresses() },
                has_leader,
                is_cut_off,
                is_turned_away: is_cut_off && relay.discovery.is_turned_away,
                serves_state: false,
            }
        } else {
            let has_leader = self.reaches_leader(now);
            let members = self.ctx.servers.iter().filter(|server| server.is_member && !server.rpc_addr.is_empty());
            ClusterView {
                generation: self.current_state.load().authorities().map_or(0, |present| present.generation),
                servers: members.map(|server| server.rpc_addr.clone()).collect(),
                has_leader,
                is_cut_off: !has_leader,
                is_turned_away: false,
                serves_state: self.peers.is_member(self.settings.replica.0),
            }
        };
        view.servers.sort();
        view.servers.dedup();
        view
    }

    fn reaches_leader(&mut self, now: Instant) -> bool {
        self.leader.serves() || self.peers.is_linked_to_leader(context!(self, now))
    }

    /// Brings this process's standing up to date, and ends the streams and waiting calls that it no longer allows.
    pub(super) fn note_standing(&mut self, now: Instant) {
        let is_refused = self.enrolled.as_ref().is_some_and(|enrolled| enrolled.renewer.is_refused);
        // Any server that shares the log is as current as a member.
        let follows_members = self.enrolled.is_some() || (!self.settings.shares_log && self.peers.members.is_some());
        // A cluster that keeps its connections accepts the key, as after a recovery.
        let standing = if is_refused && self.cluster_view(now).is_cut_off {
            Standing::Revoked
        } else if self.relay.is_some() || !follows_members {
            Standing::Member
        } else if self.peers.machine.is_removed() || !self.peers.is_member(self.settings.replica.0) {
            Standing::Outside
        } else {
            Standing::Member
        };
        if std::mem::replace(&mut self.leader.standing, standing) == standing {
            return;
        }
        match standing {
            Standing::Member => {}
            Standing::Outside => self.with_streams(now, ServedStreams::end_subscriptions),
            // The streams of an agent are looking for a server, and get the error at their next attempt.
            Standing::Revoked if self.relay.is_some() => {}
            Standing::Revoked => {
                let text = "this server's enrolment is revoked, so it serves only health and metrics";
                self.outputs.log(Level::Error, text.to_owned());
                self.with_streams(now, ServedStreams::end_all);
            }
        }
        for id in self.calls.ids() {
            if self.parking.unpark(context!(self, now), id) {
                self.calls.resume(id, Next::Route);
            }
        }
        self.calls.retry_held();
    }

    /// Puts a new certificate to use. Open connections stay, unless the CA has changed.
    pub(super) fn on_renewed(&mut self, now: Instant, result: Result<Renewed, RenewalError>) {
        let Some(renewer) = self.enrolled.as_mut().map(|enrolled| &mut enrolled.renewer) else { return };
        let renewed = match result {
            Ok(renewed) => renewed,
            Err(error) => {
                let level = if renewer.on_failed(now, self.ctx.wall, &error) { Level::Warn } else { Level::Debug };
                if error.kind == RenewalErrorKind::NotEnrolled {
                    self.on_relay_refused();
                }
                let lacks_key = lacks_authority_key(&self.current_state.load(), &self.ctx) && self.ctx.cipher.is_some();
                let remedy = lacks_key.then_some(RESTORE_CA_KEY).or(error.kind.remedy());
                let remedy = remedy.map(|remedy| format!("; {remedy}")).unwrap_or_default();
                self.outputs
                    .log(level, format!("certificate not renewed, trying again: error={:?}{remedy}", error.text));
                return self.note_standing(now);
            }
        };
        let expires = format_rfc3339(renewed.held.validity.ends, 0);
        let what = if renewed.held.kept_until.is_some() { "kept until the old CA is retired" } else { "renewed" };
        self.outputs.log(Level::Info, format!("certificate {what}: expires={expires}"));
        let has_new_authority = renewed.held.generation != renewer.held.generation;
        renewer.on_renewed(now, self.ctx.wall, renewed.held, renewed.is_recorded);
        (self.settings.rpc_security, self.settings.http_security) = (renewed.rpc_security, renewed.http_security);
        self.settings.dial_tls = renewed.dial_tls;
        self.update_expiry_waiver();
        if renewed.drops_authority {
            self.conns.recheck(now, self.ctx.wall, &self.settings, &mut self.outputs, false);
        }
        // Connections with certificates of the old CA end gracefully now, rather than abruptly when that is dropped.
        for id in self.conns.conn_ids().into_iter().filter(|_| has_new_authority) {
            let is_link =
                self.conns.table.get(id).is_some_and(|(conn, _)| conn.protocol() == Protocol::Rpc(FirstByte::Raft));
            if is_link || !matches!(self.conns.via(id), Some(ConnOrigin::Accepted(_))) {
                self.conns.with(now, id, |now, conn| conn.drain(now));
            }
        }
    }
}
