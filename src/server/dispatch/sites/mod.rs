//! Passes the links to other sites, and the names of sites, to the parts that use them.

use std::sync::Arc;

use crate::api::auth::stored::for_log;
use crate::api::site::missing_identity;
use crate::api::site::names::SiteNames;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::context;
use crate::wire::entry::site::SitesChange;
use crate::wire::entry::{Command, CommandTag};

impl Server {
    /// Follows the links in the state, if they have changed.
    pub(super) fn follow_links(&mut self, now: Instant) {
        let state = self.current_state.load();
        if self.relay.is_some() || !self.forwarding.sites.is_behind(state.sites_index()) {
            return;
        }
        self.set_site_names(&self.settings.datacenter.clone(), state.site_names());
        self.forwarding.read_links(context!(self, now));
        self.publish_site_news();
    }

    /// Takes the names of the servers' site and of the linked ones.
    pub(super) fn set_site_names(&mut self, of_servers: &str, linked: Vec<String>) {
        let names = SiteNames::new(&self.settings.datacenter, Some(of_servers), linked);
        if *self.settings.sites != names {
            self.settings.sites = Arc::new(names);
            Arc::make_mut(&mut self.http.info.agent).sites = Arc::clone(&self.settings.sites);
            self.relay.iter_mut().for_each(|relay| relay.agent.follow_site(&self.settings));
        }
    }

    /// Shows the handlers what this server has found out about the other sites.
    pub(super) fn publish_site_news(&mut self) {
        if std::mem::take(&mut self.forwarding.sites.has_news) {
            self.ctx.sites = Arc::new(self.forwarding.site_reaches());
        }
    }

    pub(super) fn on_sites_due(&mut self, now: Instant) {
        self.follow_links(now);
        self.forwarding.on_sites_due(context!(self, now));
        if !self.forwarding.take_wish_for_site_key() {
            return;
        }
        let (state, ctx) = (self.current_state.load_full(), self.own_ctx());
        if state.stores_digests() && self.peers.check_all_support(&state, CommandTag::SitesEnd as u64).is_ok() {
            let change = Box::new(SitesChange { identity: missing_identity(&state, &ctx), ..SitesChange::default() });
            self.writes.propose_own(for_log(Command::SitesChange { change }, &state, &ctx), OwnProposal::Other);
        }
    }
}
