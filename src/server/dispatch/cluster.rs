//! Passes changes of membership and leadership to the state machines that depend on them.

use std::sync::Arc;

use log::Level;

use crate::api::acl;
use crate::api::{ServerEntry, ServerInfo};
use crate::base::time::Instant;
use crate::consensus::Resolution;
use crate::consensus::lease::history::DatabaseStatus;
use crate::consensus::{self, Leadership, lease};
use crate::server::Server;
use crate::server::calls::handlers::use_keys;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::context;
use crate::server::context::leader::InitialToken;
use crate::server::io::Output;
use crate::server::peers::PeerEvent;
use crate::server::peers::keyring::KeyManager;
use crate::server::tasks;
use crate::state::node::NodeStatus;
use crate::wire::entry::Command;

impl Server {
    pub(super) fn on_peer_event(&mut self, now: Instant, news: PeerEvent) {
        match news {
            PeerEvent::Servers => self.refresh_servers(now),
            PeerEvent::Linked(address) => {
                // A search for a node asks each server once, and would miss one that has just restarted.
                self.forwarding.outbound.end_backoff(&address);
                self.lock_queue.order.resend();
            }
            PeerEvent::LockWaiters(term, waiters) => self.lock_queue.on_list(context!(self, now), term, waiters),
            PeerEvent::Regions(regions) => self.learn_regions(&regions),
            PeerEvent::Waits(text) => {
                self.health.observations.waits_for.clone_from(&text);
                self.outputs.log(Level::Info, text);
                self.health.check_soon();
            }
            PeerEvent::LeaderContact => self.leader.heard = Some(now),
            PeerEvent::Keys(signer, cipher) => {
                use_keys(&mut self.ctx, &self.current_state.load(), signer, cipher);
                self.begin_to_serve(now);
            }
            PeerEvent::KeyFiles(id, files) => self.restores.on_key_files(id, &files),

            PeerEvent::SpaceTransferEnded => self.space.on_led_elsewhere(),
            PeerEvent::Diverged => {
                self.leader.diverged = true;
                self.on_leadership(now, self.leader.known.clone());
            }
        }
    }

    /// Refreshes everything derived from the list of servers: the handlers' view, the routes and the leader's address.
    pub(super) fn refresh_servers(&mut self, now: Instant) {
        if self.leader.awaits_admission && self.peers.is_linked_to_leader(context!(self, now)) {
            self.leader.awaits_admission = false;
        }
        let mut entries = self.peers.entries(context!(self, now));
        let (lax, is_barred) = self.peers.compare_rules(context!(self, now), &mut entries);
        self.note_own_rules(lax, is_barred);
        // The table that relays watch also depends on these fields, which the routes do not.
        let shown =
            |one: &ServerEntry| (one.lacks_database(), one.is_behind, one.is_member || one.voter, one.may_be_foreign);
        if !entries.iter().map(shown).eq(self.ctx.servers.iter().map(shown)) {
            self.parking.wake_relays();
        }
        if *self.ctx.cluster_id != *self.peers.machine.cluster_id() {
            self.ctx.cluster_id = self.peers.machine.cluster_id().into();
            self.parking.wake_relays();
        }
        self.ctx.servers = entries.into();
        self.refresh_neighbours(now);
        let passes = self.peers.machine.passes();
        if *self.ctx.passes != passes {
            self.ctx.passes = passes.into();
        }
        self.check_space(now);
        self.note_standing(now);
        let address = self.peers.leader_rpc_addr(context!(self, now));
        if *self.ctx.leader_rpc_addr != *address {
            let known = !address.is_empty();
            self.ctx.leader_rpc_addr = address.into();
            if known {
                self.reroute_after_leader_change(now);
                self.begin_to_follow(now);
            }
        }
    }

    fn note_own_rules(&mut self, lax: Option<String>, is_barred: bool) {
        if lax != self.leader.lax {
            match &lax {
                Some(text) => self.outputs.log(Level::Error, text.clone()),
                None => {
                    self.outputs.log(Level::Info, "this server accepts no more than the others: it may lead".to_owned())
                }
            }
            self.leader.lax = lax;
            self.health.check_soon();
        }
        if is_barred != self.leader.is_barred {
            self.leader.is_barred = is_barred;
            self.ctx.is_leader = self.leader.serves();
            if !is_barred {
                self.calls.retry_held();
            }
        }
    }

    pub(in crate::server) fn refresh_neighbours(&mut self, now: Instant) {
        // On a relay the table of servers belongs to `Discovery`, which fills it again only when the servers change.
        if self.relay.is_some() {
            return;
        }
        // A Raft leader is known only through a link. A database names its leader to anybody, and a copy of the
        // database names the leader of the original.
        let is_admitted = !self.settings.shares_log || self.peers.is_linked_to_leader(context!(self, now));
        if self.forwarding.note_neighbours(context!(self, now), is_admitted) {
            self.parking.wake_relays();
        }
    }

    /// Records the regions and servers that another server reported.
    pub(in crate::server) fn learn_regions(&mut self, reported: &[(String, Vec<String>)]) {
        let is_new = self.forwarding.learn(reported);
        self.peers.machine.regions = self.forwarding.servers.table().into_iter().collect();
        if is_new {
            let regions = self.forwarding.servers.names();
            self.ctx.server = Arc::new(ServerInfo { regions, ..(*self.ctx.server).clone() });
        }
    }

    pub(super) fn on_leadership(&mut self, now: Instant, known: Leadership) {
        let news = self.leader.on_leadership(now, self.ctx.wall, known);
        let view = self.leader.view();
        self.refresh_neighbours(now);
        if news.is_another {
            self.forwarding.leader_changed();
            self.tasks.liveness.clock.on_leader(now, self.leader.is_another());
        }
        if self.settings.shares_log {
            self.peers.link_to_leader(now, &self.leader.known);
        }
        self.ctx.leader_rpc_addr = self.peers.leader_rpc_addr(context!(self, now)).into();
        self.ctx.is_leader = self.leader.serves();
        self.ctx.known_leader = self.leader.known.leader.is_some();
        if news.is_about_self {
            self.peers.on_leading(context!(self, now));
            self.parking.wake_relays();
        }
        if news.begins {
            let term = self.leader.known.term;
            self.outputs.log(Level::Info, format!("cluster leadership acquired: term={term}"));
            self.lock_queue.order.begin(now, term.0, self.settings.shares_log && !self.peers.is_alone());
            self.begin_to_lead(now);
        } else if news.is_about_self && !view.is_self {
            self.outputs.log(Level::Info, "cluster leadership lost".to_owned());
            self.tasks.heartbeat_expiry.heartbeats.clear_all();
            self.lock_queue.on_leadership_lost(context!(self, now));
            self.tasks.reencryption.stop();
            self.peers.keys.stop_spreading();
            self.peers.transfers(context!(self, now), |sent, _| sent.end_all());
        }
        self.drain_after_handover(now);
        if !self.peers.is_alone() {
            self.refresh_servers(now);
        }
        self.begin_to_follow(now);
        self.health.check_soon();
        if view.ready || news.is_about_self {
            self.calls.retry_held();
        }
    }

    /// Extends the lease, before whose end no other server can lead. Retries the calls that were held because the
    /// previous lease had expired.
    pub(super) fn on_lease(&mut self, now: Instant, until: Instant) {
        if until == Instant::ZERO {
            self.writes.send_input(consensus::Input::Lease(lease::io::Input::StoodDown));
        }
        if self.leader.on_lease(now, until) {
            self.health.check_soon();
            self.calls.retry_held();
        }
    }

    /// Records the replica's view of its database. Retries the calls that were held until the log was read.
    pub(super) fn on_database_status(&mut self, now: Instant, status: DatabaseStatus) {
        let before = std::mem::replace(&mut self.leader.database, status);
        self.health.check_soon();
        if status.timeline != before.timeline {
            self.peers.broadcast_status(context!(self, now));
        }
        if status.is_readable && !before.is_readable {
            self.calls.retry_held();
        }
    }

    pub(super) fn begin_to_lead(&mut self, now: Instant) {
        // Locks get their grace first: renewals that waited for a leader come behind it in the log.
        self.drive_tasks(now, tasks::Input::Begins);
        let state = self.current_state.load_full();
        let alive = state.nodes_from("").filter(|node| node.status != NodeStatus::Down);
        self.tasks.heartbeat_expiry.heartbeats.take_over(now, state.node_count(), alive.map(|node| &node.id));
        for node in state.nodes_from("").filter(|node| node.drain.is_some()) {
            let node_id = node.id.to_string();
            self.writes.propose_own(Command::NodeDrainComplete { node_id }, OwnProposal::Other);
        }
        self.drop_abandoned_restore();
        if self.peers.shares_keys() {
            return self.with_keyring(KeyManager::use_shared);
        }
        let key_id = state.signing_keys().last().map(|key| key.key_id.clone());
        self.outputs.output(Output::MakeSigningKey { key_id, fresh: false });
    }

    /// Starts serving as leader once the keys are loaded. Held calls are served then, so that no caller has to retry.
    pub(super) fn begin_to_serve(&mut self, now: Instant) {
        let Some(cipher) = &self.ctx.cipher else { return };
        if self.leader.awaits_keys(now, |key_id| cipher.has(key_id))
            || self.awaits_initial_token()
            || !self.leader.on_keys()
        {
            return;
        }
        self.ctx.is_leader = self.leader.serves();
        self.peers.look_at_secret(context!(self, now));
        self.status.report_ready(context!(self, now), self.forwarding.servers.neighbours().len());
        self.health.check_soon();
        self.calls.retry_held();
    }

    /// Proposes the token of `acl.initial_token_file`, once in a term. Returns whether that is unresolved, since the calls
    /// that have waited for a leader may need the token.
    fn awaits_initial_token(&mut self) -> bool {
        if self.leader.lacks_keys() && self.leader.initial_token == InitialToken::Unchecked {
            let (state, ctx) = (self.current_state.load_full(), self.own_ctx());
            let command = acl::initial_token(&self.settings.initial_token.0, &state, &ctx);
            self.leader.initial_token = if command.is_some() { InitialToken::Proposed } else { InitialToken::Settled };
            command.into_iter().for_each(|command| self.writes.propose_own(command, OwnProposal::InitialToken));
        }
        self.leader.initial_token == InitialToken::Proposed
    }

    /// Creates the token of `acl.initial_token_file` again if a restore has removed it. Calls wait for it meanwhile, as at
    /// the start of a term.
    pub(super) fn renew_initial_token(&mut self, now: Instant) {
        let (state, ctx) = (self.current_state.load_full(), self.own_ctx());
        if acl::initial_token(&self.settings.initial_token.0, &state, &ctx).is_some() {
            self.leader.prepare_to_serve();
            self.begin_to_serve(now);
        }
    }

    pub(super) fn on_initial_token(&mut self, now: Instant, resolution: &Resolution) {
        if let Resolution::Rejected(_, why) = resolution {
            self.outputs.log(Level::Error, format!("the initial management token was not created: error={why:?}"));
        }
        if self.leader.initial_token == InitialToken::Proposed {
            self.leader.initial_token = InitialToken::Settled;
            self.begin_to_serve(now);
        }
    }

    /// Reports readiness once another server leads and its address is known, so that calls can be forwarded.
    fn begin_to_follow(&mut self, now: Instant) {
        if self.leader.is_another() && !self.ctx.leader_rpc_addr.is_empty() {
            self.status.report_ready(context!(self, now), self.forwarding.servers.neighbours().len());
        }
    }
}
