//! The links to other sites, as one server uses them.
//!
//! The replicated state says which links there are. This module watches their servers (`watching`), sends calls across
//! (`calls`), judges the calls that arrive (`inbound`), and makes the links of `retry_join_wan` (`wan`).
//!
//! In the pool, the address of another site's server has that site's key before it. A connection therefore never serves
//! two sites, or a site and this cluster, even if they name the same address.

mod calls;
mod inbound;
mod wan;
mod watching;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::auth::site::pass_of;
use crate::api::site::own_seed;
use crate::base::id::{ConnId, Index};
use crate::base::time::Instant;
use crate::conn::site::SiteTls;
use crate::server::context::ServerContext;
use crate::wire::entry::site::{LinkStage, SiteLink};

use self::inbound::Inbound;
use self::wan::Wan;
use self::watching::Watched;
use super::Forwarding;

/// The purpose of one of this module's own calls.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::server) enum SiteCall {
    /// A ping, which was sent at this time, over the link with this ID.
    Ping(String, Instant),
    /// A greeting to the site of the row with this ID.
    Greeting(String),
    /// The last greeting to a site whose link has ended.
    Farewell,
    /// A greeting to this address of `retry_join_wan`.
    Introduction(String),
    /// A request to the leader for this site's key.
    Prepare,
}

/// The state of the links in this process.
#[derive(Default)]
pub(in crate::server) struct Sites {
    /// Index of the links that were last read; `None` if this site's key could not be loaded then.
    seen: Option<Index>,
    /// This site's key and its pass.
    own: Option<(String, String)>,
    /// The links and the invitations in use, by [`SiteLink::id`].
    watched: BTreeMap<String, Watched>,
    inbound: BTreeMap<ConnId, Inbound>,
    wan: Wan,
    /// Time of the next round of pings and greetings, while there is anything to do.
    round_at: Option<Instant>,
    /// Whether a call has been sent to another site, so that answers need a look.
    has_called: bool,
    /// Whether [`Forwarding::site_reaches`] has changed.
    pub(in crate::server) has_news: bool,
}

impl std::fmt::Debug for Sites {
    /// Never shows the pass.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sites").finish_non_exhaustive()
    }
}

/// Returns the pool's name for an address of the site with this key. A connection that begins before the other site has
/// the link keeps a guest's limits, so it gets another name.
fn pooled(key: &str, is_guest: bool, address: &str) -> Arc<str> {
    format!("{key}{}@{address}", if is_guest { "?" } else { "" }).into()
}

impl Sites {
    pub(super) fn new(settings: &crate::server::io::Settings) -> Sites {
        let is_wanted = settings.takes_wan && !settings.wan_join.is_empty() && !settings.is_relay();
        Sites { seen: Some(Index(0)), round_at: is_wanted.then_some(Instant::ZERO), ..Sites::default() }
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.round_at
    }

    /// Whether the links at this index have yet to be read.
    pub(in crate::server) fn is_behind(&self, index: Index) -> bool {
        self.seen != Some(index)
    }
}

impl Forwarding {
    /// Follows a change of the links, or of the keys that decrypt this site's own.
    pub(in crate::server) fn read_links(&mut self, cx: &mut ServerContext<'_>) {
        let state = cx.current_state.load_full();
        let is_in_use = |link: &&SiteLink| matches!(link.stage, LinkStage::Linked | LinkStage::Joining);
        let mut former = std::mem::take(&mut self.sites.watched);
        let mut gone = Vec::new();
        for link in state.site_links().filter(is_in_use) {
            let id = link.id();
            let is_same = |old: &Watched| (&old.link.key, old.link.create_index) == (&link.key, link.create_index);
            let mut watched = if former.get(&id).is_some_and(is_same) { former.remove(&id) } else { None };
            gone.extend(watched.get_or_insert_default().follow(link));
            self.sites.watched.extend(watched.map(|watched| (id, watched)));
        }
        for old in former.into_values() {
            // A link that is made again keeps its connections.
            if !self.sites.watched.values().any(|new| new.link.key == old.link.key && !new.link.is_pending()) {
                self.take_leave(cx, &old);
            }
        }
        gone.into_iter().for_each(|to| self.drop_site_server(cx, &to));
        let wanted = state.site_identity().map(|identity| &identity.key);
        if self.sites.own.as_ref().map(|(key, _)| key) != wanted {
            let loaded = own_seed(&state, cx.ctx).and_then(|seed| Some((SiteTls::new(&seed).ok()?, seed)));
            self.sites.own = loaded.as_ref().map(|(_, seed)| (seed.key(), pass_of(seed)));
            cx.conns.site_tls = loaded.map(|(tls, _)| Arc::new(tls));
        }
        if let Some(tls) = &mut cx.conns.site_tls {
            Arc::make_mut(tls).linked = self.sites.watched.values().map(|it| it.link.key.clone()).collect();
        }
        self.close_unlinked(cx);
        self.sites.seen = (self.sites.own.is_some() == wanted.is_some()).then(|| state.sites_index());
        self.sites.has_news = true;
        if !self.sites.watched.is_empty() {
            self.sites.round_at = Some(cx.now);
        }
    }
}
