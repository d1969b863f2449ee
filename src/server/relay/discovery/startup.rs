//! Finds the first server quickly, and remembers the servers for the next start.
//!
//! The watches ask two configured addresses at a time, and wait seconds for a silent one. So after a short head start
//! for them, all configured and remembered addresses are asked at once.
//!
//! Remembered servers count only for the `relay.servers` that led to them, and only if their table still has a
//! remembered ID: their addresses may belong to another cluster by now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{Discovery, REPLY_LIMIT, Terms};
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::forward::deadline::Deadline;
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::{KnownServers, Output, Relay};
use crate::wire::body::status::ServersResponse;
use crate::wire::msgpack::Msg;

/// Time for which only the watches ask.
const HEAD_START: Duration = Duration::from_millis(300);
/// Delay before an address is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// The state of the search for the first server.
#[derive(Debug, Default)]
pub(super) struct Startup {
    /// The contents of the state directory; `None` for a relay without one.
    known: Option<KnownServers>,
    /// The addresses of the search, each with the time at which to ask it, unless it is being asked.
    targets: BTreeMap<Arc<str>, Option<Instant>>,
}

impl Startup {
    pub(super) fn next(&self) -> Option<Instant> {
        self.targets.values().flatten().min().copied()
    }
}

impl Discovery {
    /// Returns the discovery of a relay that starts with these remembered servers.
    pub(in crate::server) fn starting(now: Instant, relay: &Relay, terms: Terms) -> Discovery {
        let mut discovery = Discovery { terms, ..Discovery::new(&relay.keys.servers) };
        discovery.startup.known.clone_from(&relay.known_servers);
        discovery.begin_search(now);
        discovery
    }

    /// Begins the search with the present configuration, unless a server has been found.
    pub(in crate::server) fn begin_search(&mut self, now: Instant) {
        let remembered = self.remembered().into_iter().flat_map(BTreeMap::keys).map(|address| address.as_str().into());
        let addresses = self.configured.iter().cloned().chain(remembered).filter(|_| self.listed.is_empty());
        self.startup.targets = addresses.map(|address| (address, Some(now + HEAD_START))).collect();
    }

    fn configured_set(&self) -> BTreeSet<String> {
        self.configured.iter().filter(|address| !self.joined.contains(address)).map(ToString::to_string).collect()
    }

    /// Returns the remembered IDs by address, unless `relay.servers` has changed since.
    fn remembered(&self) -> Option<&BTreeMap<String, String>> {
        self.startup
            .known
            .as_ref()
            .filter(|known| !known.ids.is_empty() && known.configured == self.configured_set())
            .map(|known| &known.ids)
    }

    /// Keeps a relay that has no configured server from returning to its cluster at its next start.
    pub(in crate::server) fn forget_joined_cluster(&mut self, cx: &mut ServerContext<'_>) {
        if self.configured_set().is_empty() && self.startup.known.take().is_some() {
            cx.outputs.output(Output::RememberServers(Box::default()));
        }
    }

    /// Whether a table has a server that is remembered from an earlier start.
    pub(super) fn remembers(&self, table: &ServersResponse) -> bool {
        let mut ids = self.startup.known.iter().flat_map(|known| known.ids.values());
        ids.any(|id| table.servers.iter().any(|row| row.id == *id))
    }

    /// Sends the search's next query. Returns `false` if none was due.
    pub(super) fn search_next(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) -> bool {
        let due = self.startup.targets.iter_mut().find(|(_, at)| at.is_some_and(|at| at <= cx.now));
        let Some((to, at)) = due else { return false };
        *at = None;
        let (to, deadline) = (Arc::clone(to), Some(Deadline::at(cx.now + REPLY_LIMIT)));
        forwarding.call(cx, &to, Purpose::Search, self.first_query(cx.settings), deadline);
        true
    }

    /// Handles the end of one of the search's queries. If the reply is of use, moves a watch to its server and returns
    /// that watch, as whose answer the reply must be handled.
    pub(in crate::server) fn on_searched(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        to: &Arc<str>,
        reply: Option<&[u8]>,
    ) -> Option<usize> {
        *self.startup.targets.get_mut(to)? = self.listed.is_empty().then_some(cx.now + ASK_AGAIN);
        let table = ServersResponse::from_bytes(reply?).ok()?;
        if table.servers.is_empty() || (table.leader.is_empty() && !self.listed.is_empty()) {
            return None;
        }
        if self.remembered().is_some() && !self.remembers(&table) {
            let text = format!("a server does not belong to the cluster that this relay remembers: server={to}");
            self.warn_once(cx.now, cx.outputs, Cause::OtherCluster, to, text);
            return None;
        }
        let nth = self.watches.iter().position(|watch| watch.server == *to).unwrap_or(0);
        self.give_up(cx, forwarding, nth);
        let watch = &mut self.watches[nth];
        (watch.server, watch.mark) = (Arc::clone(to), 0);
        Some(nth)
    }

    /// Ends the search and stores the adopted table's servers, if it names a leader. Nomad's servers only end the search.
    pub(in crate::server) fn remember(&mut self, cx: &mut ServerContext<'_>, are_nomad: bool) {
        if are_nomad || self.is_confirmed() {
            self.startup.targets.clear();
        }
        // After an edit of `relay.servers`, the relay may still be with the cluster that it is to leave.
        let is_wanted = self.is_known_cluster_configured() || self.remembered().is_some();
        if are_nomad || !self.is_confirmed() || !is_wanted {
            return;
        }
        // Behind fixed addresses, the servers' own are of no use.
        let listed = self.listed.iter().filter(|_| !cx.settings.has_fixed_servers());
        let ids = listed.map(|server| (server.address.to_string(), server.id.clone())).collect();
        let current = KnownServers { configured: self.configured_set(), ids };
        if let Some(known) = self.startup.known.as_mut().filter(|known| **known != current) {
            known.clone_from(&current);
            cx.outputs.output(Output::RememberServers(Box::new(current)));
        }
    }
}
