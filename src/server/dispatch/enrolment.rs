//! Drives the renewal of this process's certificate, and guards a server against callers that enrol or were revoked.

use std::collections::BTreeSet;

use log::Level;

use crate::api::auth::certificates::Role;
use crate::api::enrolment::lacks_authority_key;
use crate::base::health::Condition;
use crate::base::id::{ConnId, StreamId};
use crate::base::time::{Instant, format_rfc3339};
use crate::conn::report::Cause;
use crate::conn::{Answer, Protocol, RpcCall};
use crate::server::Server;
use crate::server::conns::{ConnOrigin, StreamUse};
use crate::server::context::Next;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::context;
use crate::server::context::leader::Standing;
use crate::server::enrolment::is_revoked;
use crate::server::enrolment::renewal::{ClusterView, Source};
use crate::server::io::{Output, RenewalError, RenewalErrorKind, RenewalOrder, Renewed};
use crate::server::streams::ServedStreams;
use crate::wire::certificate::server_hosts;
use crate::wire::class::PERMISSION_DENIED;
use crate::wire::enrolment::{ENROL, RENEW, RESTORE_CA_KEY};
use crate::wire::entry::Command;
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::first_byte::FirstByte;
use crate::wire::patch::text_at;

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

    /// Brings an enrolled server's standing up to date, and ends the streams and waiting calls that it no longer allows.
    pub(super) fn note_standing(&mut self, now: Instant) {
        let Some(enrolled) = self.enrolled.as_ref().filter(|_| self.relay.is_none()) else { return };
        // A leader that keeps its link accepts the key, as after a recovery.
        let standing = if enrolled.renewer.is_refused && !self.reaches_leader(now) {
            Standing::Revoked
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
                let lacks_key = lacks_authority_key(&self.current_state.load(), &self.ctx) && self.ctx.sealer.is_some();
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

    /// Takes a step of the scan of enrolments, if this server leads.
    pub(super) fn scan_enrolments(&mut self) {
        let Some(enrolled) = &mut self.enrolled else { return };
        if !self.leader.serves() {
            return enrolled.scan = Default::default();
        }
        let node_ids = enrolled.scan.step(&self.current_state.load(), self.ctx.wall);
        if !node_ids.is_empty() {
            self.writes.propose_own(Command::NodeDeregister { node_ids }, OwnProposal::Other);
        }
    }

    /// Returns whether a call to an enrolled server may go on. If not, the call is answered.
    pub(super) fn guard_enrolment(&mut self, now: Instant, id: ConnId, call: &RpcCall) -> bool {
        let Some(enrolled) = &mut self.enrolled else { return true };
        let is_enrolling = self.conns.table.get(id).is_some_and(|(conn, _)| conn.is_enrolling());
        let Some(caller) = self.conns.caller_of(id) else { return false };
        let refusal = if enrolled.last_calls.contains(&id) {
            PERMISSION_DENIED
        } else if call.method == ENROL || call.method == RENEW {
            // A server has counted the calls that it forwards.
            let is_server = Role::of(&caller, &self.settings.region) == Role::Server;
            let is_known = |id: &&str| call.method == RENEW && self.current_state.load().enrolment_in_force(id).is_ok();
            if is_server || enrolled.admit(now, caller.peer.ip(), text_at(&call.body, &["ID"]).filter(is_known)) {
                return true;
            }
            let fields = format_args!(" error=\"too many calls to enrol or renew\"");
            self.outputs.refuse_client(now, caller.peer, Cause::OverLimit, ENROL, fields);
            "server is overloaded: this address enrols or renews too often; try again shortly"
        } else if is_enrolling {
            let fields = format_args!(" error=\"a connection without a certificate is only for enrolment\"");
            self.outputs.refuse_client(now, caller.peer, Cause::Certificate, ENROL, fields);
            PERMISSION_DENIED
        } else {
            return true;
        };
        self.conns
            .with(now, id, |now, c| c.reply(now, call.stream, call.seq, &call.method, Answer::LastError(refusal)));
        false
    }

    /// Closes those of these connections whose peer's enrolment is revoked.
    pub(super) fn close_revoked(&mut self, now: Instant, ids: &[ConnId]) {
        let state = self.current_state.load();
        for id in ids {
            let Some(caller) = self.conns.caller_of(*id) else { continue };
            if is_revoked(&state, caller.tls_names.as_deref().unwrap_or_default()) {
                let fields = format_args!(" error=\"its enrolment is revoked\"");
                self.outputs.refuse_client(now, caller.peer, Cause::Certificate, "revoked", fields);
                // A caller that has revoked its own profile still gets the answer.
                let is_revoking = matches!(self.conns.busy(*id, StreamId(0)), Some(StreamUse::Call(call))
                    if self.calls.active(call).is_some_and(|it| it.query.method.name == "Holdfast.EnrolmentRevoke"));
                if let Some(enrolled) = self.enrolled.as_mut().filter(|_| is_revoking) {
                    enrolled.last_calls.retain(|other| self.conns.table.get(*other).is_some());
                    enrolled.last_calls.push(*id);
                }
                self.conns.with(now, *id, |now, conn| if is_revoking { conn.drain(now) } else { conn.close(now) });
            }
        }
    }
}
